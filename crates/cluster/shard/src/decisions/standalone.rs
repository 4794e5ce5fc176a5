//! Standalone executions, which are not workflows. Turns decisions of `everspan_execution::standalone` into
//! rows and replies. This module has the code that all kinds share; `watch.rs` has their long polls.

use everspan_execution::{
    Ctx, State, Transition,
    standalone::{SCHEDULED_EVENT_ID, StandaloneKind, id_of, not_found_error},
};
use everspan_proto::{history::HistoryEvent, workflowservice as api};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, RunId, Time};

use crate::{
    call::{
        Call, CallId, Reply,
        standalone::{StandaloneStart, already_started},
    },
    decisions::context::{CallCx, CallResult},
    outcome::{Effect, Outcome},
    run::Run,
    shard::Shard,
};

fn start_reply(kind: StandaloneKind, run: RunId, is_new: bool) -> Reply {
    let run_id = run.to_string();
    match kind {
        StandaloneKind::Activity => {
            Reply::StartActivityExecution(Box::new(api::StartActivityExecutionResponse {
                run_id,
                started: is_new,
                ..Default::default()
            }))
        }
        StandaloneKind::Operation => Reply::StartNexusOperationExecution(Box::new(
            api::StartNexusOperationExecutionResponse { run_id, started: is_new },
        )),
    }
}

/// Starts the standalone execution that `begin` creates.
pub(crate) fn start_standalone(
    shard: &mut Shard,
    now: Time,
    id: CallId,
    namespace: NamespaceId,
    kind: StandaloneKind,
    begin: impl FnOnce(Ctx<'_>) -> (State, Transition),
) -> Result<(Run, Outcome)> {
    let mut out = Outcome::default();
    let (limits, concurrency) = (shard.limits_of(namespace), shard.gates.limits(namespace));
    let ctx = shard.ctx(now, namespace, &limits, &concurrency);
    let (state, transition) = begin(ctx);
    state.check_sizes(ctx.limits)?;
    let mut run = Run::new(state);
    shard.record_start(&run.state, &mut out.batch);
    run.record(shard, &transition, &mut out);
    out.effects.push(Effect::Reply(id, Ok(start_reply(kind, run.id(), true))));
    Ok((run, out))
}

impl Run {
    /// Answers a call that is meant for a workflow, but whose ID belongs to this standalone execution.
    pub(crate) fn answer_as_standalone(
        &mut self,
        cx: CallCx<'_>,
        kind: StandaloneKind,
        call: Call,
    ) -> CallResult {
        match call {
            // The deletion of a namespace uses this for all of its executions.
            Call::DeleteWorkflowExecution(_) => self.delete(cx.shard, cx.now, cx.out),
            Call::StartWorkflowExecution(_)
            | Call::SignalWithStartWorkflowExecution(_)
            | Call::ExecuteMultiOperation(_) => {
                let info = &self.state.info;
                let (name, id) = (kind.name(), id_of(self.workflow_id()));
                Err(Error::AlreadyStarted {
                    message: format!("the workflow ID is in use by {name} {id:?}"),
                    start_request_id: info.start_request_id.clone(),
                    run_id: info.run_id.to_string(),
                    first_run_id: info.run_id.to_string(),
                })
            }
            _ => {
                Err(Error::not_found(format!("workflow not found for ID: {}", self.workflow_id())))
            }
        }
    }

    /// The error for a call that is meant for a standalone execution, but whose ID belongs to another kind of
    /// execution.
    pub(crate) fn refuse_standalone(&self, call: &Call) -> Error {
        match call.standalone_start() {
            Some(start) => self.standalone_already_started(start.kind),
            None => not_found_error(self.workflow_id()),
        }
    }

    fn standalone_already_started(&self, kind: StandaloneKind) -> Error {
        already_started(kind, &self.state.info.start_request_id, self.id())
    }

    /// Answers a start request that finds this standalone execution open, or that repeats the request which started it.
    pub(crate) fn answer_repeated_standalone_start(
        &mut self,
        cx: CallCx<'_>,
        start: &StandaloneStart<'_>,
    ) -> CallResult {
        let CallCx { shard, now, out, .. } = cx;
        if self.state.info.start_request_id == start.request_id
            || self.state.attached_requests.contains(start.request_id)
        {
            return Ok(Some(start_reply(start.kind, self.id(), false)));
        }
        if !start.uses_existing {
            return Err(self.standalone_already_started(start.kind));
        }
        self.change(shard, now, out, |tx| {
            tx.attach_to_standalone(start.request_id, start.options, start.links, start.callbacks)
        })?;
        Ok(Some(start_reply(start.kind, self.id(), false)))
    }

    /// The execution's history, including events that `batch` is about to add.
    pub(crate) fn all_events(&self, shard: &Shard, batch: &Batch) -> Result<Vec<HistoryEvent>> {
        let end = self.state.info.next_event_id;
        shard.store.events_with(batch, self.id(), SCHEDULED_EVENT_ID..end, usize::MAX)
    }

    /// The execution's last event. `batch` may be about to add it.
    pub(crate) fn last_event(&self, shard: &Shard, batch: &Batch) -> Result<HistoryEvent> {
        shard.store.event_with(batch, self.id(), self.state.info.next_event_id - 1)
    }
}
