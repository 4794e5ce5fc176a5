//! Deduplicates requests. One without a run ID takes effect once for its workflow ID, as long as the run that applied
//! it is stored.
//!
//! Each run knows its own requests. They enter an index when another run becomes the latest, so a workflow with one run
//! writes nothing for it. The rows of the index move and vanish with their run.
//!
//! A request that names a run is deduplicated only against that run, except for a reset. Of requests that write no
//! event, a run remembers at least the last 1,000 of each kind.

use everspan_execution::{
    State,
    requests::{RequestKind, older_key},
    state::Info,
};
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Result, RunId};
use everspan_visibility::Query;
use serde::{Deserialize, Serialize};

use crate::{
    call::{Call, multi_operation},
    rows::{
        ReadRows,
        request::{self, RequestKey},
    },
    run_key::RunKey,
    store::ShardStore,
};

/// Most earlier runs of a workflow ID that are searched for a request ID, in case they ended before the cluster had an
/// index of request IDs.
const UNINDEXED_RUNS_MAX: usize = 16;

/// Asks which run of a workflow ID applied a signal, a cancel request or a reset.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestQuery {
    pub namespace: NamespaceId,
    pub workflow_id: String,
    pub request_id: String,
}

/// The key by which a call is deduplicated, if it has one.
pub(crate) fn key_of(call: &Call) -> Option<RequestKey> {
    let id = match call {
        Call::ExecuteMultiOperation(r) => multi_operation::start_of(r).ok()?.request_id.as_str(),
        Call::ResetWorkflowExecution(r) => r.request_id.as_str(),
        Call::PauseWorkflowExecution(r) => r.request_id.as_str(),
        Call::UnpauseWorkflowExecution(r) => r.request_id.as_str(),
        call => call.request_id(),
    };
    Some(match call {
        _ if id.is_empty() => return None,
        Call::StartWorkflowExecution(_)
        | Call::ExecuteMultiOperation(_)
        | Call::StartActivityExecution(_)
        | Call::StartNexusOperationExecution(_) => RequestKey::Start(id.to_owned()),
        Call::ResetWorkflowExecution(_) => RequestKey::Reset(id.to_owned()),
        Call::SignalWorkflowExecution(_) | Call::SignalWithStartWorkflowExecution(_) => {
            RequestKey::Change(id.to_owned())
        }
        Call::RequestCancelWorkflowExecution(_) => RequestKey::Change(RequestKind::Cancel.key(id)),
        Call::PauseWorkflowExecution(_) => RequestKey::Change(RequestKind::Pause.key(id)),
        Call::UnpauseWorkflowExecution(_) => RequestKey::Change(RequestKind::Unpause.key(id)),
        _ => return None,
    })
}

impl ShardStore {
    /// Adds the request IDs that a closed run has applied to the deduplication index, once another run is the latest of
    /// its workflow ID.
    pub(crate) fn index_requests(&self, state: &State, batch: &mut Batch) {
        let run = RunKey::of(&state.info);
        RequestKey::all(state).for_each(|key| batch.put(key.row(run), Vec::<u8>::new()));
    }

    /// Adds the request IDs of the closed run that precedes run `new` to the deduplication index. If the previous run
    /// is still open, the change that closes it does this.
    pub(crate) fn index_predecessor(&self, new: &Info, batch: &mut Batch) {
        // An unreadable run could answer no repetition, and must not block its workflow ID.
        if let Ok(Some(current)) = self.current(new.namespace, &new.workflow_id)
            && !current.is_running()
            && let Ok(Some(run)) = self.find(RunKey::of(new).with_run(current.run_id))
        {
            self.index_requests(&run.state, batch);
        }
    }

    /// The keys of a run's rows in the index that deduplicates request IDs.
    pub(crate) fn indexed_requests(&self, state: &State) -> Result<Vec<Vec<u8>>> {
        let run = RunKey::of(&state.info);
        let start = RequestKey::Start(state.info.start_request_id.clone());
        if state.info.close_time.is_none() || self.get(&start.row(run))?.is_none() {
            return Ok(Vec::new());
        }
        Ok(RequestKey::all(state).map(|key| key.row(run)).collect())
    }

    pub(crate) fn query_request(&self, query: &RequestQuery) -> Result<Option<RunId>> {
        let (namespace, workflow_id, id) =
            (query.namespace, &*query.workflow_id, &query.request_id);
        self.check_owns(namespace, workflow_id)?;
        let Some(current) = self.current(namespace, workflow_id)? else { return Ok(None) };
        let latest = RunKey { namespace, workflow_id, run_id: current.run_id };
        let keys = [
            RequestKey::Change(id.clone()),
            RequestKey::Change(RequestKind::Cancel.key(id)),
            RequestKey::Reset(id.clone()),
        ];
        let find = |key| self.find_request(latest, current.first_run_id, key).transpose();
        keys.iter().find_map(find).transpose()
    }

    /// Finds the run that applied a request: `latest` if it did, and otherwise the oldest that did. `first` is the
    /// first run of the latest chain.
    pub(crate) fn find_request(
        &self,
        latest: RunKey<'_>,
        first: RunId,
        key: &RequestKey,
    ) -> Result<Option<RunId>> {
        if self.has_taken(latest, key)? {
            return Ok(Some(latest.run_id));
        }
        self.find_earlier_request(latest, first, key)
    }

    /// Like [`crate::ShardStore::find_request`], for a caller who knows that the latest run lacks the request.
    pub(crate) fn find_earlier_request(
        &self,
        latest: RunKey<'_>,
        first: RunId,
        key: &RequestKey,
    ) -> Result<Option<RunId>> {
        let indexed = self.table.rows_under(&key.prefix(latest), 1)?;
        let indexed = indexed.iter().filter_map(|(row, _)| request::parse_run(row));
        for run in indexed.chain(self.unindexed_runs(latest, first, key)?) {
            if run != latest.run_id && self.has_taken(latest.with_run(run), key)? {
                return Ok(Some(run));
            }
        }
        Ok(None)
    }

    /// The runs to search for a request ID that the deduplication index may lack, as releases without that index would.
    /// Frequent kinds of requests search the fewest runs.
    fn unindexed_runs(
        &self,
        latest: RunKey<'_>,
        first: RunId,
        key: &RequestKey,
    ) -> Result<Vec<RunId>> {
        let mut runs = vec![first];
        if matches!(key, RequestKey::Start(_) | RequestKey::Reset(_)) {
            runs.extend(self.newest_runs(latest)?);
        } else if first != latest.run_id {
            let before = self.head(latest)?.and_then(|head| head.continued_run_id.parse().ok());
            runs.extend(before.map(RunId));
        }
        Ok(runs)
    }

    fn newest_runs(&self, latest: RunKey<'_>) -> Result<Vec<RunId>> {
        let query = Query::runs_of(latest.workflow_id);
        let page = self.list(latest.namespace, &query, None, 1 + UNINDEXED_RUNS_MAX)?;
        Ok(page.records.iter().rev().map(|record| record.run_id).collect())
    }

    /// Searches the newest runs of a workflow ID for a request that the deduplication index may lack. It covers as many
    /// runs as the search for a start request does.
    pub(crate) fn find_unindexed_request(
        &self,
        latest: RunKey<'_>,
        key: &RequestKey,
    ) -> Result<Option<RunId>> {
        for run in self.newest_runs(latest)? {
            if self.has_taken(latest.with_run(run), key)? {
                return Ok(Some(run));
            }
        }
        Ok(None)
    }

    /// True if a run's stored rows show that it applied a request.
    pub(crate) fn has_taken(&self, run: RunKey<'_>, key: &RequestKey) -> Result<bool> {
        let has_row = |row: Vec<u8>| self.run_row(run, &row).map(|raw| raw.is_some());
        Ok(match key {
            RequestKey::Start(id) => {
                let has_it = |head: Info| {
                    head.start_request_id == *id || head.attached_requests.contains_key(id)
                };
                self.head(run)?.is_some_and(has_it) || has_row(State::attached_request_row(id))?
            }
            RequestKey::Reset(id) => self.head(run)?.is_some_and(|h| h.reset_request_id == *id),
            RequestKey::Change(key) => {
                let is_cancel = key.starts_with(&RequestKind::Cancel.key(""));
                has_row(State::request_row(key))?
                    || (is_cancel && has_row(State::request_row(&older_key(key)))?)
            }
            RequestKey::Update(id) => has_row(State::update_row(id))?,
        })
    }
}
