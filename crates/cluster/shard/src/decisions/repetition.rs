//! Deduplicates calls that a node retries: a retry gets the reply of the attempt that took effect.
//!
//! The workflow ID may have other runs by then. So the shard searches the recent runs for the one that handled the
//! call. If there is none, no attempt took effect, and this one is handled as a new call. A deleted run cannot be
//! searched: after a deletion, the shard may have to report the outcome as unknown.
//!
//! First attempts pay nothing for this. [`crate::store::requests`] has the rule for calls that a client
//! repeats, which look like first attempts.

use std::time::Duration;

use everspan_execution::{requests::RequestKind, state::Info};
use everspan_proto::{
    enums::WorkflowExecutionStatus as Status, workflowservice::StartWorkflowExecutionResponse,
};
use everspan_storage::Batch;
use everspan_types::{Error, Result, RunId, Time, slot};
use everspan_visibility::Query;

use crate::{
    call::{Call, CallId, Reply, Request, multi_operation, named_run::named_run},
    outcome::{Effect, Outcome},
    rows::keys,
    run::{Run, waiters::UpdateCall},
    run_key::RunKey,
    shard::Shard,
    store::ShardStore,
};

/// How far the clock of an earlier leader may have been behind this one's.
const SKEW_MAX: Duration = Duration::from_secs(120);
/// Most runs of a workflow ID that are searched for an earlier attempt of a retried call.
const RUNS_MAX: usize = 64;

/// Finds the run that handled an earlier attempt of a request. The first attempt was sent at `since`. None if no
/// attempt took effect here.
///
/// # Errors
/// `UNAVAILABLE` if the shard cannot determine that.
pub(crate) fn find_handler(
    store: &ShardStore,
    now: Time,
    request: &Request,
    since: Time,
) -> Result<Option<RunId>> {
    let (runs, mut is_certain) = recent_runs(store, request, since)?;
    let (namespace, workflow_id) = (request.namespace, &*request.workflow_id);
    // The oldest comes first, since a reset copies requests into a later run.
    for run_id in runs.into_iter().rev() {
        let run = store.find(RunKey { namespace, workflow_id, run_id })?;
        let Some(run) = run.filter(|run| run.has_handled(request)) else { continue };
        // Callers may use one update ID for each of several runs.
        let closed = run.state.info.close_time.map(|at| run.state.wall_clock(at));
        if update_id(&request.call).is_some()
            && !request.call.names_run()
            && closed.is_some_and(|at| at < since)
        {
            is_certain = false;
            continue;
        }
        return Ok(Some(run_id));
    }
    if !is_certain {
        return Err(Error::OutcomeUnknown);
    }
    check_no_deletion(store, now, request, since).map(|()| None)
}

/// The runs that an earlier attempt may have reached, latest first, and whether that list is complete.
fn recent_runs(store: &ShardStore, request: &Request, since: Time) -> Result<(Vec<RunId>, bool)> {
    if let Some(run) = named_run(&request.call)? {
        return Ok((vec![run], true));
    }
    let query = Query::runs_of(&request.workflow_id);
    let (mut runs, mut after) = (Vec::new(), None);
    loop {
        let page = store.list(request.namespace, &query, after.as_ref(), RUNS_MAX / 8)?;
        for record in page.records {
            let closed = record.close_time.unwrap_or(Time::MAX);
            if closed < since - SKEW_MAX {
                return Ok((runs, true));
            }
            if runs.len() == RUNS_MAX {
                // So many runs leave no room for differing clocks.
                return Ok((runs, closed < since));
            }
            runs.push(record.run_id);
        }
        after = page.next;
        if after.is_none() {
            return Ok((runs, true));
        }
    }
}

/// Checks that no run in the request's hash slot was deleted since the request's first attempt, since a deleted run may
/// have handled it. The record of deletions stays on this shard when the slot moves, and a node retries a call here
/// first.
pub(crate) fn check_no_deletion(
    store: &ShardStore,
    now: Time,
    request: &Request,
    since: Time,
) -> Result<()> {
    // A run that expires leaves no row.
    if store
        .view
        .retention(request.namespace)
        .is_some_and(|kept| kept.shortest() <= now.since(since) + SKEW_MAX)
    {
        return Err(Error::OutcomeUnknown);
    }
    let key = keys::last_deletion(slot(request.namespace, &request.workflow_id));
    let Some(raw) = store.get(&key)? else { return Ok(()) };
    let at = keys::parse_deletion_time(&raw)
        .ok_or_else(|| Error::internal("the time of a deletion is not readable"))?;
    if at < since - SKEW_MAX { Ok(()) } else { Err(Error::OutcomeUnknown) }
}

/// Records the time at which a run is deleted before its retention has ended. A retried call then knows that the run
/// which handled it may be gone.
pub(crate) fn record_deletion(now: Time, info: &Info, batch: &mut Batch) {
    let key = keys::last_deletion(slot(info.namespace, &info.workflow_id));
    batch.put(key, keys::deletion_time(now));
}

fn update_id(call: &Call) -> Option<&str> {
    match call {
        Call::UpdateWorkflowExecution(_) => Some(call.request_id()),
        Call::ExecuteMultiOperation(r) => Some(multi_operation::update_id(r)),
        _ => None,
    }
}

impl Run {
    /// True if an attempt of this request changed the run. Each call that nodes repeat needs a match arm in this
    /// function, and a case in `tests/repetitions.rs`.
    pub(crate) fn has_handled(&self, request: &Request) -> bool {
        let (state, call) = (&self.state, &request.call);
        let id = call.request_id();
        let has_update = |id| state.updates.get(id).is_some_and(|update| update.is_accepted());
        match call {
            Call::StartWorkflowExecution(_)
            | Call::SignalWithStartWorkflowExecution(_)
            | Call::StartActivityExecution(_)
            | Call::StartNexusOperationExecution(_) => self.is_started_by(call),
            Call::ExecuteMultiOperation(r) => {
                self.is_created_by(call) || has_update(multi_operation::update_id(r))
            }
            Call::SignalWorkflowExecution(r) => state.signal_requests.contains(&r.request_id),
            Call::UpdateWorkflowExecution(_) => has_update(id),
            Call::RequestCancelWorkflowExecution(_) => state.has_request(RequestKind::Cancel, id),
            Call::TerminateWorkflowExecution(_) => request.attempt.is_some_and(|attempt| {
                state.has_request(RequestKind::Terminate, &attempt.call.to_string())
            }),
            Call::CreateSchedule(_) => self.is_created_by(call),
            Call::UpdateSchedule(_) | Call::PatchSchedule(_) => state.has_schedule_request(id),
            Call::RequestCancelActivityExecution(_)
            | Call::TerminateActivityExecution(_)
            | Call::RequestCancelNexusOperationExecution(_)
            | Call::TerminateNexusOperationExecution(_) => state.has_end_request(id),
            Call::PauseActivityExecution(_) => state.has_request(RequestKind::PauseActivity, id),
            Call::UnpauseActivityExecution(_) => {
                state.has_request(RequestKind::UnpauseActivity, id)
            }
            Call::ResetActivityExecution(_) => state.has_request(RequestKind::ResetActivity, id),
            _ => false,
        }
    }

    /// True if this call created the run, as opposed to finding it open.
    fn is_created_by(&self, call: &Call) -> bool {
        let id = match call {
            Call::ExecuteMultiOperation(r) => {
                multi_operation::start_of(r).map_or("", |start| &start.request_id)
            }
            call => call.request_id(),
        };
        !id.is_empty() && id == self.state.info.start_request_id
    }

    /// Handles an attempt of a call that the run has not handled yet.
    pub(crate) fn handle_attempt(
        &mut self,
        shard: &mut Shard,
        now: Time,
        id: CallId,
        request: Request,
    ) -> Outcome {
        let Request { call, deadline, attempt, principal, options, .. } = request;
        let terminates =
            self.state.is_running() && matches!(call, Call::TerminateWorkflowExecution(_));
        let mut out = shard.on_behalf_of(principal, |shard| {
            self.handle_with(shard, now, id, call, deadline, options.as_deref())
        });
        if let Some(attempt) = attempt
            && terminates
            && !self.state.is_running()
            && !self.is_deleted
        {
            self.state.record_request(RequestKind::Terminate, &attempt.call.to_string());
            self.record_rows(shard, &mut out);
        }
        out
    }

    /// Answers a retry of a call that the run [has handled](Run::has_handled), with the same reply as the first time.
    pub(crate) fn answer_again(
        &mut self,
        shard: &mut Shard,
        now: Time,
        id: CallId,
        request: Request,
    ) -> Outcome {
        let plain = match request.call {
            Call::TerminateWorkflowExecution(_) => {
                Some(Reply::TerminateWorkflowExecution(Box::default()))
            }
            Call::UpdateSchedule(_) => Some(Reply::UpdateSchedule(Box::default())),
            Call::PatchSchedule(_) => Some(Reply::PatchSchedule(Box::default())),
            _ => None,
        };
        if let Some(reply) = plain {
            return Outcome::reply(id, Ok(reply));
        }
        let started = self.is_created_by(&request.call);
        let Request { call, deadline, principal, options, .. } = request;
        let mut out = shard.on_behalf_of(principal, |shard| {
            self.handle_with(shard, now, id, call, deadline, options.as_deref())
        });
        for effect in &mut out.effects {
            if let Effect::Reply(call, Ok(reply)) = effect
                && *call == id
            {
                as_first_reply(reply, started);
            }
        }
        for waiter in self.update_waiters.iter_mut().filter(|waiter| waiter.call == id) {
            if let UpdateCall::Multi(multi) = &mut waiter.update_call {
                as_first_start(&mut multi.start, started);
            }
        }
        out
    }
}

/// Makes the reply to a retried start report what the first attempt did, not the run's current state.
fn as_first_reply(reply: &mut Reply, started: bool) {
    match reply {
        Reply::StartWorkflowExecution(r) => as_first_start(r, started),
        Reply::ExecuteMultiOperation(r) => {
            if let Some(start) = multi_operation::start_reply_of(r) {
                as_first_start(start, started);
            }
        }
        Reply::SignalWithStartWorkflowExecution(r) => r.started = started,
        Reply::StartActivityExecution(r) => r.started = started,
        Reply::StartNexusOperationExecution(r) => r.started = started,
        _ => {}
    }
}

fn as_first_start(start: &mut StartWorkflowExecutionResponse, started: bool) {
    (start.started, start.status) = (started, Status::Running as i32);
    if started {
        start.first_execution_run_id.clone_from(&start.run_id);
    }
}
