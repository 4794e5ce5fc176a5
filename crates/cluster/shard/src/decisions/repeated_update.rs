//! Recognizes an update that a client repeats after the run that accepted it continued as new.
//!
//! The API scopes update IDs to a run, so callers may use one ID in each run of a chain. To answer a new update with an
//! old outcome would lose it. So only this counts as a repetition: the same ID, name and arguments, without a run ID,
//! soon after continue-as-new. A retry or the next cron run begins afresh, and gets the update.

use std::{collections::BTreeSet, time::Duration};

use everspan_execution::state::{Info, update::UpdateRecord};
use everspan_proto::{
    enums::WorkflowExecutionStatus as Status, history::history_event::Attributes, update::Request,
    workflowservice::UpdateWorkflowExecutionRequest,
};
use everspan_types::{Result, RunId, Time};
use uuid::Uuid;

use crate::{
    call::{Call, Request as ShardRequest, multi_operation},
    rows::request::RequestKey,
    run::Run,
    run_key::RunKey,
    shard::Shard,
    store::ShardStore,
};

/// How long after a continue-as-new the previous run's updates are still deduplicated. SDKs give up their retries much
/// sooner.
const DEDUPLICATION_WINDOW: Duration = Duration::from_secs(10 * 60);

impl Run {
    /// Finds the earlier run of the chain that accepted this same update. None if this run knows the update ID.
    pub(crate) fn find_acceptor(
        &self,
        shard: &Shard,
        now: Time,
        r: &UpdateWorkflowExecutionRequest,
    ) -> Result<Option<Run>> {
        let Some(request) = &r.request else { return Ok(None) };
        let id = request.meta.as_ref().map_or("", |meta| &meta.update_id);
        let names_run = r.workflow_execution.as_ref().is_some_and(|e| !e.run_id.is_empty());
        if names_run || self.state.update_status(id).is_some() {
            return Ok(None);
        }
        let since = self.state.clock(now) - DEDUPLICATION_WINDOW;
        let mut before = run_before(&self.state.info, since);
        let (first, request_key) =
            (self.state.info.first_run_id, RequestKey::Update(id.to_owned()));
        if before.is_none()
            || shard.store.find_earlier_request(self.key(), first, &request_key)?.is_none()
        {
            return Ok(None);
        }
        // Imported runs may name each other in a circle.
        let mut seen = BTreeSet::new();
        while let Some(run) = before.filter(|run| seen.insert(*run)) {
            let key = self.key().with_run(run);
            let head =
                shard.store.head(key)?.filter(|head| head.status == Status::ContinuedAsNew as i32);
            let Some(head) = head else { break };
            if has_accepted(&shard.store, key, id, request)? {
                return shard.store.find(key);
            }
            before = run_before(&head, since);
        }
        Ok(None)
    }
}

/// The ID of this run's predecessor. None if this run began before `since`.
fn run_before(info: &Info, since: Time) -> Option<RunId> {
    let began = info.original_start_time.unwrap_or(info.start_time);
    Uuid::parse_str(&info.continued_run_id).ok().filter(|_| began >= since).map(RunId)
}

/// Finds the run that already completed the update of a repeated update-with-start, if the workflow has closed since.
/// The repeated call must not start the workflow again.
pub(crate) fn find_closed_acceptor(
    shard: &Shard,
    now: Time,
    request: &ShardRequest,
) -> Result<Option<RunId>> {
    let Call::ExecuteMultiOperation(r) = &request.call else { return Ok(None) };
    let (namespace, workflow_id) = (request.namespace, &*request.workflow_id);
    let ended = shard.store.current(namespace, workflow_id)?;
    let ended = ended.filter(|last| !last.is_running() && last.run_id != last.first_run_id);
    let (Some(ended), Some(update)) = (ended, multi_operation::update_of(r)) else {
        return Ok(None);
    };
    let last = shard.store.load(RunKey { namespace, workflow_id, run_id: ended.run_id })?;
    Ok(last.find_acceptor(shard, now, update)?.filter(|run| run.is_for(r)).map(|run| run.id()))
}

/// True if a run accepted an update with this ID, name and arguments.
fn has_accepted(store: &ShardStore, run: RunKey<'_>, id: &str, request: &Request) -> Result<bool> {
    let record = store.update_record(run, id)?.filter(UpdateRecord::is_accepted);
    let Some(record) = record else { return Ok(false) };
    let event = store.event(run.run_id, record.accepted_event_id)?;
    let Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a)) = event.attributes
    else {
        return Ok(false);
    };
    // If a reset carried the update over, this event may lack its input. Then the ID decides.
    let Some(first) = a.accepted_request.and_then(|first| first.input) else { return Ok(true) };
    // Headers may differ between attempts, as those of traces do.
    Ok(request.input.as_ref().is_some_and(|new| new.name == first.name && new.args == first.args))
}
