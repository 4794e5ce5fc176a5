//! Reads runs from a namespace's archive, after their shards have deleted them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use everspan_archive_format::{ColumnSet, MicrosRange, RunKey, Table, description_of, record_of};
use everspan_archiver::{
    ArchiveReader, ArchivedEvents, ArchivedRun, EventRange, NamespaceReader, ScanRequest,
};
use everspan_execution::import::RESET_REQUEST_FEATURE;
use everspan_meta::Namespace;
use everspan_proto::{
    common::WorkflowExecution,
    enums::{EventType, HistoryEventFilterType},
    history::History,
    workflowservice as api,
};
use everspan_shard::HistoryToken;
use everspan_types::{
    Error, Result, RunId, Time, decode, encode,
    error_text::{ARCHIVED_WITHOUT_HISTORY, NO_VISIBILITY_ARCHIVAL, is_unknown_run},
    rpc::{Request, Rpc, Scope},
};
use futures::{FutureExt, future::BoxFuture};
use serde::{Deserialize, Serialize};

use super::{
    CallContext, Frontend,
    message::FramedMessage,
    visibility::{info, shows_failures},
};

const TOKEN_VERSION: u8 = 1;
/// Longest search for a page's first run. After it, the client gets an empty page with a token.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(3);
/// Longest delay of a refusal while the archive is searched for its reason.
const REASON_TIME_MAX: Duration = Duration::from_millis(500);

/// RPCs that need a run on its shard, and that people call long after it has closed.
const NEED_LIVE_RUN: [&Rpc; 10] = [
    api::SignalWorkflowExecutionRequest::RPC,
    api::QueryWorkflowRequest::RPC,
    api::UpdateWorkflowExecutionRequest::RPC,
    api::PollWorkflowExecutionUpdateRequest::RPC,
    api::ResetWorkflowExecutionRequest::RPC,
    api::RequestCancelWorkflowExecutionRequest::RPC,
    api::TerminateWorkflowExecutionRequest::RPC,
    api::PauseWorkflowExecutionRequest::RPC,
    api::UnpauseWorkflowExecutionRequest::RPC,
    api::UpdateWorkflowExecutionOptionsRequest::RPC,
];

/// A reader's position in the list of archived runs. It names no file, so it outlives merges.
#[derive(Debug, Serialize, Deserialize)]
struct ArchiveListToken {
    /// The checksum of the filter.
    query: u32,
    /// The time of `NOW()` in the filter.
    now: Time,
    before: RunKey,
}

/// The run of a request that only a run on its shard can serve.
pub(super) struct LiveRunName {
    namespace: String,
    workflow_id: String,
    run_id: String,
}

/// The workflow ID and the run that a request names. The shard has refused an invalid run ID before.
fn execution_ids(execution: Option<&WorkflowExecution>) -> (&str, Option<RunId>) {
    execution.map_or(("", None), |e| (&e.workflow_id, e.run_id.parse().ok().map(RunId)))
}

fn format_error(error: everspan_archive_format::FormatError) -> Error {
    Error::internal(error.to_string())
}

impl Frontend {
    /// Reads archives. None if the settings allow no store for them, and no namespace has one.
    #[must_use]
    pub fn archive_reader(&self) -> Option<&ArchiveReader> {
        let reader = &self.inner.archive_reader;
        (reader.has_stores() || !self.meta().snapshot().archives.is_empty()).then_some(reader)
    }

    /// Finds a run in a namespace's archive. Without a run ID, the one that closed last.
    pub(crate) async fn find_archived(
        &self,
        namespace: &Namespace,
        workflow_id: &str,
        run: Option<RunId>,
    ) -> Result<Option<ArchivedRun>> {
        self.inner.archive_reader.find(namespace, workflow_id, run).await
    }

    pub(crate) async fn describe_workflow_execution(
        &self,
        cx: CallContext,
        r: api::DescribeWorkflowExecutionRequest,
    ) -> Result<api::DescribeWorkflowExecutionResponse> {
        let shows_reset = cx.client.has(RESET_REQUEST_FEATURE);
        let response: Result<api::DescribeWorkflowExecutionResponse> =
            self.forward(cx, r.clone()).await;
        let missing = match response {
            Err(missing @ Error::NotFound(_)) => missing,
            Ok(mut described) if !shows_reset => {
                if let Some(info) = &mut described.workflow_extended_info {
                    info.request_id_infos
                        .retain(|_, request| request.event_type() != EventType::WorkflowTaskFailed);
                }
                return Ok(described);
            }
            response => return response,
        };
        let namespace = self.meta().snapshot().namespace(&r.namespace)?;
        let (workflow_id, run) = execution_ids(r.execution.as_ref());
        let found = self.find_archived(&namespace, workflow_id, run).await?.ok_or(missing)?;
        description_of(namespace.id, &found.row).map_err(format_error)
    }

    pub(crate) async fn get_workflow_execution_history_reverse(
        &self,
        cx: CallContext,
        r: api::GetWorkflowExecutionHistoryReverseRequest,
    ) -> Result<api::GetWorkflowExecutionHistoryReverseResponse> {
        let missing = match self.forward(cx.clone(), r.clone()).await {
            Err(missing @ Error::NotFound(_)) => missing,
            response => return response,
        };
        let namespace = self.meta().snapshot().namespace(&r.namespace)?;
        let Some(archive) = self.inner.archive_reader.open(&namespace)? else {
            return Err(missing);
        };
        let read = || async {
            let token = history_token(&r.next_page_token)?;
            let id = token.as_ref().map_or(i64::MAX, |token| token.to);
            let range = EventRange::Before { id, most: self.events_max(r.maximum_page_size) };
            let page = read_events(&archive, r.execution.as_ref(), token, range).await?;
            let (run, ArchivedEvents { events, .. }) = page.ok_or_else(|| missing.clone())?;
            let run_id = run.key.run_id;
            let next = events.last().map(|event| event.event_id).filter(|to| *to > 1);
            let next = next.map(|to| HistoryToken { run_id, from: 1, to, is_running: false });
            Ok(api::GetWorkflowExecutionHistoryReverseResponse {
                history: Some(History { events }),
                next_page_token: next.map(|token| token.to_bytes()).unwrap_or_default(),
            })
        };
        Box::pin(cx.memory.read((namespace.id, None), read)).await
    }

    /// A page of a history that the shard does not have. `missing` is the shard's error.
    pub(super) async fn archived_history(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        r: &api::GetWorkflowExecutionHistoryRequest,
        missing: Error,
    ) -> Result<api::GetWorkflowExecutionHistoryResponse> {
        let wants_close = r.history_event_filter_type() == HistoryEventFilterType::CloseEvent;
        // SDKs set the flag whenever they wait, because Temporal's archive cannot return a result. This one can.
        if r.skip_archival && !wants_close && !r.wait_new_event {
            return Err(missing);
        }
        let Some(archive) = self.inner.archive_reader.open(namespace)? else {
            return Err(missing);
        };
        let read = || async {
            let token = history_token(&r.next_page_token)?;
            let range = if wants_close {
                EventRange::Before { id: i64::MAX, most: 1 }
            } else {
                let id = token.as_ref().map_or(1, |token| token.from);
                EventRange::From { id, most: self.events_max(r.maximum_page_size) }
            };
            let page = read_events(&archive, r.execution.as_ref(), token, range).await?;
            let (run, ArchivedEvents { events, end }) = page.ok_or_else(|| missing.clone())?;
            let (run_id, described) = (run.key.run_id, description_of(namespace.id, &run.row));
            let extended =
                described.map_err(format_error)?.workflow_extended_info.unwrap_or_default();
            let next = events.last().map(|event| event.event_id + 1).filter(|from| *from < end);
            let next = next.map(|from| HistoryToken { run_id, from, to: end, is_running: false });
            Ok(api::GetWorkflowExecutionHistoryResponse {
                history: Some(History { events }),
                next_page_token: next.map(|token| token.to_bytes()).unwrap_or_default(),
                archived: true,
                propagated_nexus_serialization_context: extended
                    .propagated_nexus_serialization_context,
                ..Default::default()
            })
        };
        cx.memory.read((namespace.id, None), read).await
    }

    fn events_max(&self, requested: i32) -> usize {
        let most = self.limits().history_page_default;
        usize::try_from(requested).ok().filter(|n| *n > 0).map_or(most, |n| n.min(most))
    }

    pub(crate) async fn list_archived_workflow_executions(
        &self,
        cx: CallContext,
        r: api::ListArchivedWorkflowExecutionsRequest,
    ) -> Result<api::ListArchivedWorkflowExecutionsResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let Some(archive) = self.inner.archive_reader.open(&namespace)? else {
            // Code and messages as in the Temporal server.
            let lacks =
                if self.inner.archive_reader.has_stores() { "Namespace" } else { "Cluster" };
            let message = format!("{lacks} is {NO_VISIBILITY_ARCHIVAL}.");
            return Err(Error::invalid(message));
        };
        let token = (!r.next_page_token.is_empty()).then(|| {
            decode::<ArchiveListToken>(TOKEN_VERSION, &r.next_page_token)
                .map_err(|_| Error::invalid("Invalid NextPageToken."))
        });
        let token = token.transpose()?;
        let now = token.as_ref().map_or(cx.now, |token| token.now);
        let query = self.parse_at(&namespace, &r.query, now)?;
        let with_failure = shows_failures(&query);
        let checksum = query.checksum();
        if token.as_ref().is_some_and(|token| token.query != checksum) {
            return Err(Error::invalid("the page token belongs to another query"));
        }
        let max = self.limits().visibility_page_max;
        let size = usize::try_from(r.page_size).ok().filter(|n| *n > 0).unwrap_or(max).min(max);
        let table = Table::Workflows;
        let mut request = ScanRequest {
            table,
            query,
            columns: ColumnSet::RECORD,
            before: token.map(|token| token.before),
            closes: MicrosRange::ALL,
            // One more shows whether another page follows.
            rows_max: size + 1,
        };
        let until = Instant::now() + SEARCH_TIME_MAX.min(cx.wait() / 3);
        let mut page = archive.scan(&request).await?;
        while page.rows.is_empty() && page.next.is_some() && Instant::now() < until {
            request.before = page.next;
            page = archive.scan(&request).await?;
        }
        if page.rows.len() > size {
            page.rows.truncate(size);
            page.next = page.rows.last().and_then(|row| table.key(row));
        }
        let listed = |row: &Vec<_>| {
            Ok(info(record_of(namespace.id, row).map_err(format_error)?, &namespace, with_failure))
        };
        let next = page.next.map(|before| ArchiveListToken { query: checksum, now, before });
        Ok(api::ListArchivedWorkflowExecutionsResponse {
            executions: page.rows.iter().map(listed).collect::<Result<_>>()?,
            next_page_token: next.map(|t| encode(TOKEN_VERSION, &t).into()).unwrap_or_default(),
        })
    }

    /// The run of a request, if the request needs it on its shard and an archive may have it instead.
    pub(super) fn live_run_name<R: Request>(&self, request: &R) -> Option<LiveRunName> {
        if !self.inner.archive_reader.has_stores() || !NEED_LIVE_RUN.contains(&R::RPC) {
            return None;
        }
        let Scope::Namespace { name, .. } = request.scope() else { return None };
        let (workflow_id, run_id) = request.execution_ids();
        Some(LiveRunName { namespace: name.to_owned(), workflow_id, run_id })
    }

    /// The same answer, but its NOT_FOUND says so if the run is archived.
    pub(super) fn explain_archived<'f>(
        &'f self,
        run: LiveRunName,
        answer: BoxFuture<'f, Result<FramedMessage>>,
    ) -> BoxFuture<'f, Result<FramedMessage>> {
        let explained = async move {
            let message = match answer.await {
                Err(Error::NotFound(message)) if is_unknown_run(&message) => message,
                answer => return answer,
            };
            let namespace = self.meta().snapshot().namespace(&run.namespace).ok();
            let archive = namespace.and_then(|ns| self.inner.archive_reader.open(&ns).ok()?);
            let Some(archive) = archive else { return Err(Error::NotFound(message)) };
            let run_id = run.run_id.parse().ok().map(RunId);
            let search = archive.had_recently(&run.workflow_id, run_id);
            if tokio::time::timeout(REASON_TIME_MAX, search).await != Ok(true) {
                return Err(Error::NotFound(message));
            }
            let subject = if run_id.is_some() { "The run" } else { "A run of this workflow" };
            Err(Error::NotFound(format!(
                "{message}. {subject} has closed and is archived. You can describe an archived run and read \
                 its history, but not query, reset or change it."
            )))
        };
        explained.boxed()
    }
}

/// Tokens of shards are valid here, so a reader goes on while its run moves to the archive.
fn history_token(raw: &Bytes) -> Result<Option<HistoryToken>> {
    (!raw.is_empty()).then(|| HistoryToken::from_bytes(raw)).transpose()
}

/// A page of a history, and its run. None if the archive does not have the run.
async fn read_events(
    archive: &NamespaceReader,
    execution: Option<&WorkflowExecution>,
    token: Option<HistoryToken>,
    range: EventRange,
) -> Result<Option<(ArchivedRun, ArchivedEvents)>> {
    let (workflow_id, run) = execution_ids(execution);
    let of_token = token.as_ref().map(|token| token.run_id);
    if run.zip(of_token).is_some_and(|(run, of_token)| run != of_token) {
        return Err(Error::invalid("RunId in the request does not match the NextPageToken."));
    }
    match archive.history(workflow_id, run.or(of_token), range).await? {
        None => Ok(None),
        Some((run, Some(page))) => Ok(Some((run, page))),
        Some((run, None)) => Err(Error::not_found(format!(
            "run {} {ARCHIVED_WITHOUT_HISTORY}, because history archival was off",
            run.key.run_id
        ))),
    }
}
