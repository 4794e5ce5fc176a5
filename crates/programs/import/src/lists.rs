//! Lists of runs, and their filters.

use bytes::Bytes;
use everspan_execution::state::import::DIVISION;
use everspan_history::Standstill;
use everspan_proto::{
    common::WorkflowExecution, workflow::WorkflowExecutionInfo, workflowservice as api,
};
use everspan_types::filter::quote;
use futures::{StreamExt, stream};

use crate::{error::Result, remote::Remote};

/// Runs on a page of a list.
const PAGE: i32 = 200;
/// Listed runs that are worked on at the same time.
const AT_ONCE: usize = 8;

/// A page of a list, and the token of the next page.
pub(crate) async fn page(
    remote: &Remote,
    namespace: &str,
    query: &str,
    token: Bytes,
) -> Result<(Vec<WorkflowExecutionInfo>, Bytes)> {
    let request = api::ListWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        page_size: PAGE,
        next_page_token: token,
        query: query.to_owned(),
    };
    let page = remote.list_workflow_executions(request).await?;
    Ok((page.executions, page.next_page_token))
}

/// The same of the archive.
pub(crate) async fn archived_page(
    remote: &Remote,
    namespace: &str,
    query: &str,
    token: Bytes,
) -> Result<(Vec<WorkflowExecutionInfo>, Bytes)> {
    let request = api::ListArchivedWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        page_size: PAGE,
        next_page_token: token,
        query: query.to_owned(),
    };
    let page = remote.list_archived_workflow_executions(request).await?;
    Ok((page.executions, page.next_page_token))
}

/// A whole list.
pub(crate) async fn all(
    remote: &Remote,
    namespace: &str,
    query: &str,
) -> Result<Vec<WorkflowExecutionInfo>> {
    let (mut runs, mut token) = (Vec::new(), Bytes::new());
    loop {
        let (more, next) = page(remote, namespace, query, token).await?;
        runs.extend(more);
        token = next;
        if token.is_empty() {
            return Ok(runs);
        }
    }
}

/// Calls `visit` for each run of a list, for several at once.
pub(crate) async fn for_each(
    remote: &Remote,
    namespace: &str,
    query: &str,
    visit: &impl AsyncFn(WorkflowExecution) -> Result<()>,
) -> Result<()> {
    walk(remote, namespace, query, CopyRule::Visit, visit).await.map(drop)
}

/// What a walk through a list does with inactive copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyRule {
    Visit,
    Skip,
}

/// Returns the number of skipped runs.
async fn walk(
    remote: &Remote,
    namespace: &str,
    query: &str,
    copies: CopyRule,
    visit: &impl AsyncFn(WorkflowExecution) -> Result<()>,
) -> Result<u64> {
    let (mut token, mut skipped) = (Bytes::new(), 0);
    loop {
        let (listed, next) = page(remote, namespace, query, token).await?;
        let mut runs = Vec::new();
        for info in listed {
            if copies == CopyRule::Skip && Standstill::of(&info) == Some(Standstill::InactiveCopy) {
                skipped += 1;
            } else {
                runs.extend(info.execution);
            }
        }
        visit_all(runs, visit).await?;
        token = next;
        if token.is_empty() {
            return Ok(skipped);
        }
    }
}

/// Calls `visit` for each open run that a user's filter matches. Returns the number of skipped copies.
pub(crate) async fn for_each_open(
    remote: &Remote,
    namespace: &str,
    query: &str,
    copies: CopyRule,
    visit: &impl AsyncFn(WorkflowExecution) -> Result<()>,
) -> Result<u64> {
    let skipped = walk(remote, namespace, &with_status(query, "Running"), copies, visit).await?;
    let paused = with_status(query, "Paused");
    match page(remote, namespace, &paused, Bytes::new()).await {
        // Older servers do not know this status.
        Err(error) if error.is_unsupported() => Ok(skipped),
        Err(error) => Err(error),
        Ok((runs, next)) if runs.is_empty() && next.is_empty() => Ok(skipped),
        Ok(_) => Ok(skipped + walk(remote, namespace, &paused, copies, visit).await?),
    }
}

/// Calls `visit` for each of these runs, for several at once.
pub(crate) async fn visit_all(
    runs: Vec<WorkflowExecution>,
    visit: &impl AsyncFn(WorkflowExecution) -> Result<()>,
) -> Result<()> {
    let mut visits = stream::iter(runs).map(|run| visit(run)).buffer_unordered(AT_ONCE);
    while let Some(visited) = visits.next().await {
        visited?;
    }
    Ok(())
}

/// The filter for runs whose import to this server is incomplete.
pub(crate) fn incomplete_imports() -> String {
    format!("TemporalNamespaceDivision = '{DIVISION}'")
}

/// The filter for all runs of a workflow ID.
pub(crate) fn runs_of(workflow_id: &str) -> String {
    format!("WorkflowId = {}", quote(workflow_id))
}

/// Narrows a filter to a status.
pub(crate) fn with_status(query: &str, status: &str) -> String {
    with(query, &format!("ExecutionStatus = '{status}'"))
}

/// Narrows a filter to closed runs.
pub(crate) fn only_closed(query: &str) -> String {
    with(query, "CloseTime IS NOT NULL")
}

fn with(query: &str, condition: &str) -> String {
    match query.trim() {
        "" => condition.to_owned(),
        query => format!("({query}) AND {condition}"),
    }
}
