//! Starts runs, and handles starts that find an open run.

use everspan_execution::{
    Ctx,
    signal::start_of,
    standalone::{StandaloneKind, activity, operation},
};
use everspan_proto::{
    enums::{WorkflowExecutionStatus as Status, WorkflowIdConflictPolicy},
    workflowservice as api,
};
use everspan_types::{Error, Result, Time};

use crate::{
    call::{
        Call, Reply, multi_operation,
        named_run::reset_base,
        start::{terminates, terminates_open_run},
    },
    decisions::{
        multi_operation::start_multi,
        new_run::{StartParams, begin_run, client_start},
        schedule::create_schedule,
        standalone::start_standalone,
        workflow_task::decode_task,
    },
    outcome::{Effect, Outcome},
    run::Run,
    shard::Shard,
};

/// Starts a new run. [`crate::ShardStore::route`] must have returned
/// [`CallRoute::Start`](crate::store::route::CallRoute::Start).
///
/// # Errors
/// `INVALID_ARGUMENT` for invalid settings, or a run that is too large. Nothing changes then.
pub fn start_run(
    shard: &mut Shard,
    start_params: StartParams,
    call: &Call,
) -> Result<(Run, Outcome)> {
    let StartParams { now, id, namespace, new_run, .. } = start_params;
    let mut out = Outcome::default();
    match call {
        Call::StartWorkflowExecution(r) => {
            let start = client_start(namespace, new_run, r, None);
            let mut run = begin_run(shard, now, start, &mut out)?;
            let reply = run.start_reply_with_eager_task(shard, r, &out)?;
            out.effects.push(Effect::Reply(id, Ok(reply)));
            Ok((run, out))
        }
        Call::SignalWithStartWorkflowExecution(r) => {
            let request = start_of(r);
            let start = client_start(namespace, new_run, &request, Some(r));
            let run = begin_run(shard, now, start, &mut out)?;
            let reply = Reply::SignalWithStartWorkflowExecution(Box::new(
                api::SignalWithStartWorkflowExecutionResponse {
                    run_id: new_run.to_string(),
                    first_execution_run_id: new_run.to_string(),
                    started: true,
                    ..Default::default()
                },
            ));
            out.effects.push(Effect::Reply(id, Ok(reply)));
            Ok((run, out))
        }
        Call::ExecuteMultiOperation(r) => start_multi(shard, start_params, r),
        Call::CreateSchedule(r) => create_schedule(shard, now, id, namespace, new_run, r),
        Call::StartActivityExecution(r) => {
            let begin = |ctx: Ctx<'_>| activity::start(ctx, namespace, new_run, r);
            let (mut run, mut out) =
                start_standalone(shard, now, id, namespace, StandaloneKind::Activity, begin)?;
            if r.request_eager_execution {
                let mut task = run.start_eagerly(shard, now, r, &mut out);
                for effect in &mut out.effects {
                    if let Effect::Reply(_, Ok(Reply::StartActivityExecution(reply))) = effect {
                        reply.eager_activity_task = task.take();
                    }
                }
            }
            Ok((run, out))
        }
        Call::StartNexusOperationExecution(r) => {
            start_standalone(shard, now, id, namespace, StandaloneKind::Operation, |ctx| {
                operation::start(ctx, namespace, new_run, r)
            })
        }
        other => Err(Error::internal(format!("{} cannot start a run", other.name()))),
    }
}

impl Run {
    /// Answers a start request that finds this run open, or that repeats the request which started it.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` with the run's details if the conflict policy is to fail.
    pub(crate) fn answer_repeated_start(
        &mut self,
        shard: &mut Shard,
        now: Time,
        r: &api::StartWorkflowExecutionRequest,
        out: &mut Outcome,
    ) -> Result<Option<Reply>> {
        let info = &self.state.info;
        if info.start_request_id == r.request_id {
            return self.start_reply_with_eager_task(shard, r, out).map(Some);
        }
        if self.state.attached_requests.contains(&r.request_id) {
            return Ok(Some(start_reply(self, false)));
        }
        match r.workflow_id_conflict_policy() {
            WorkflowIdConflictPolicy::UseExisting => {
                if r.on_conflict_options.is_some() {
                    self.change(shard, now, out, |tx| tx.attach_start(r))?;
                }
                let mut reply = start_reply(self, false);
                if let Reply::StartWorkflowExecution(response) = &mut reply {
                    // The run is open, and this reply has no details.
                    response.status = Status::Running as i32;
                }
                Ok(Some(reply))
            }
            _ => Err(Error::AlreadyStarted {
                message: format!(
                    "Workflow execution is already running. WorkflowId: {}, RunId: {}.",
                    info.workflow_id, info.first_run_id
                ),
                start_request_id: info.start_request_id.clone(),
                run_id: info.run_id.to_string(),
                first_run_id: info.first_run_id.to_string(),
            }),
        }
    }

    /// Builds the response to the request that started this run. For an eager start, it contains the first workflow
    /// task. A repeated request gets that task again while it is still running.
    fn start_reply_with_eager_task(
        &mut self,
        shard: &Shard,
        r: &api::StartWorkflowExecutionRequest,
        out: &Outcome,
    ) -> Result<Reply> {
        let mut reply = start_reply(self, true);
        let is_first = self
            .state
            .started_workflow_task()
            .is_some_and(|t| t.started_event_id == 3 && t.attempt == 1);
        if r.request_eager_execution
            && is_first
            && let Reply::StartWorkflowExecution(response) = &mut reply
        {
            response.eager_workflow_task =
                Some(decode_task(self.workflow_task(shard, false, out)?)?);
        }
        Ok(reply)
    }

    /// True if this same request started the run, attached to it or signaled it.
    #[must_use]
    pub fn is_started_by(&self, call: &Call) -> bool {
        match call {
            Call::StartWorkflowExecution(r) => {
                r.request_id == self.state.info.start_request_id
                    || self.state.attached_requests.contains(&r.request_id)
            }
            Call::SignalWithStartWorkflowExecution(r) => {
                r.request_id == self.state.info.start_request_id
                    || self.state.has_request_key(&r.request_id)
            }
            Call::ExecuteMultiOperation(r) => {
                self.is_for(r)
                    || multi_operation::start_of(r).is_ok_and(|s| {
                        s.request_id == self.state.info.start_request_id
                            || self.state.attached_requests.contains(&s.request_id)
                    })
            }
            call => call.standalone_start().is_some_and(|start| {
                start.request_id == self.state.info.start_request_id
                    || self.state.attached_requests.contains(start.request_id)
            }),
        }
    }

    /// True if a call must be routed again: it has no run ID, and this run was closed or replaced since the call was
    /// sent here.
    #[must_use]
    pub fn is_overtaken(&self, shard: &Shard, call: &Call) -> bool {
        if !self.state.mode().rules().advances {
            return false;
        }
        let info = &self.state.info;
        match call {
            Call::StartWorkflowExecution(_)
            | Call::SignalWithStartWorkflowExecution(_)
            | Call::StartActivityExecution(_)
            | Call::StartNexusOperationExecution(_)
            | Call::ExecuteMultiOperation(_) => {
                !self.state.is_running() && !self.is_started_by(call)
            }
            // Once the latest run is deleted, a reset belongs to the run that it names.
            call if reset_base(call) == Some(self.id())
                && matches!(shard.store.current(info.namespace, &info.workflow_id), Ok(None)) =>
            {
                false
            }
            call => {
                !self.state.is_running()
                    && !call.names_run()
                    && self.is_replaced(shard)
                    && !self.has_taken(call)
            }
        }
    }

    /// True if this run is closed and no longer the latest of its workflow ID: a newer run exists, or existed and was
    /// deleted.
    #[must_use]
    pub fn is_replaced(&self, shard: &Shard) -> bool {
        let info = &self.state.info;
        !self.state.is_running()
            && shard
                .store
                .current(info.namespace, &info.workflow_id)
                .is_ok_and(|current| current.is_none_or(|current| current.run_id != info.run_id))
    }

    /// True if a start must terminate this run and replace it.
    #[must_use]
    pub fn is_replaced_by(&self, call: &Call) -> bool {
        if !self.state.is_running() || self.state.schedule.is_some() || self.state.is_standalone() {
            return false;
        }
        match call {
            Call::StartWorkflowExecution(r) => !self.is_started_by(call) && terminates(r),
            Call::SignalWithStartWorkflowExecution(r) => {
                let (conflict, reuse) =
                    (r.workflow_id_conflict_policy(), r.workflow_id_reuse_policy);
                !self.is_started_by(call) && terminates_open_run(conflict, reuse)
            }
            Call::ExecuteMultiOperation(r) => {
                !self.is_for(r) && multi_operation::start_of(r).is_ok_and(terminates)
            }
            _ => false,
        }
    }

    /// Terminates this run and starts its replacement, in one change.
    ///
    /// # Errors
    /// As for `start_run`. This run continues then.
    pub fn replace(
        &mut self,
        shard: &mut Shard,
        start_params: StartParams,
        call: &Call,
    ) -> Result<(Run, Outcome)> {
        let (run, started) = start_run(shard, start_params, call)?;
        let mut out = Outcome::default();
        let text = start_params.new_run.to_string();
        self.change(shard, start_params.now, &mut out, |tx| {
            tx.terminate_for_new_run(&text);
            Ok(())
        })?;
        shard.store.index_requests(&self.state, &mut out.batch);
        // The new run's rows come last, which makes it the latest run of its ID.
        out.append_earlier(started);
        Ok((run, out))
    }
}

fn start_reply(run: &Run, is_new: bool) -> Reply {
    Reply::StartWorkflowExecution(Box::new(api::StartWorkflowExecutionResponse {
        run_id: run.id().to_string(),
        first_execution_run_id: run.state.info.first_run_id.to_string(),
        started: is_new,
        status: run.state.info.status,
        ..Default::default()
    }))
}
