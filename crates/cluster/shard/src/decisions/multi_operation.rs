//! ExecuteMultiOperation: starts a workflow or finds an open one, and sends it an update, in one
//! call.

use everspan_proto::{
    common::Link,
    enums::{WorkflowExecutionStatus as Status, WorkflowIdConflictPolicy as Conflict},
    workflowservice::{ExecuteMultiOperationRequest, StartWorkflowExecutionResponse},
};
use everspan_types::{Error, Result};

use crate::{
    call::multi_operation::{MultiOperation, reply, start_failed, start_of, update_id},
    decisions::{
        context::{CallCx, CallResult},
        new_run::{StartParams, begin_run, client_start},
    },
    outcome::Outcome,
    run::{Run, waiters::UpdateCall},
    shard::Shard,
};

/// Handles an update-with-start by starting a new run and admitting the update to it.
pub(crate) fn start_multi(
    shard: &mut Shard,
    StartParams { now, id, namespace, new_run, deadline }: StartParams,
    r: &ExecuteMultiOperationRequest,
) -> Result<(Run, Outcome)> {
    let mut out = Outcome::default();
    let request = start_of(r)?;
    let mut run = {
        let start = client_start(namespace, new_run, request, None);
        begin_run(shard, now, start, &mut out).map_err(start_failed)?
    };
    let start = StartWorkflowExecutionResponse {
        run_id: new_run.to_string(),
        first_execution_run_id: new_run.to_string(),
        started: true,
        status: Status::Running as i32,
        link: Some(Link::default()),
        ..Default::default()
    };
    let multi = MultiOperation { request: Box::new(r.clone()), start };
    // A new run has no other updates, so no limit applies.
    let cx = CallCx { shard, now, id, deadline, options: None, out: &mut out };
    run.admit_and_wait(cx, UpdateCall::Multi(multi))?;
    Ok((run, out))
}

impl Run {
    /// True if the update-with-start request uses this run instead of starting a new one.
    pub(crate) fn is_for(&self, r: &ExecuteMultiOperationRequest) -> bool {
        let id = update_id(r);
        let completed = self.state.updates.get(id).is_some_and(|u| u.completed_event_id > 0);
        completed
            || (self.state.is_running()
                && (self.state.update_status(id).is_some()
                    || start_of(r).is_ok_and(|s| {
                        s.request_id == self.state.info.start_request_id
                            || s.workflow_id_conflict_policy() == Conflict::UseExisting
                    })))
    }

    /// Handles an update-with-start on this existing run, which is open or has completed the requested update.
    pub(crate) fn multi_operation(
        &mut self,
        cx: CallCx<'_>,
        r: ExecuteMultiOperationRequest,
    ) -> CallResult {
        let start = start_of(&r)?;
        if !self.is_for(&r) {
            if start.request_id == self.state.info.start_request_id {
                return Err(start_failed(Error::unavailable(
                    "Workflow was not started: StartDeduped",
                )));
            }
            // A success means that the call has attached to this run before, which has closed since.
            self.answer_repeated_start(cx.shard, cx.now, start, cx.out).map_err(start_failed)?;
        }
        let mut response = StartWorkflowExecutionResponse {
            run_id: self.id().to_string(),
            started: false,
            status: self.state.info.status,
            ..Default::default()
        };
        let update_id = update_id(&r);
        let is_completed =
            self.state.updates.get(update_id).is_some_and(|u| u.completed_event_id > 0);
        if is_completed || !self.state.is_running() {
            let reached = self.update_reached(cx.shard, cx.out, update_id)?;
            let mut update = self.update_response(update_id, reached);
            update.link = None;
            return Ok(Some(reply(response, update)));
        }
        response.link = Some(Link::default());
        let multi = MultiOperation { request: Box::new(r), start: response };
        self.admit_and_wait(cx, UpdateCall::Multi(multi)).map_err(|e| match e {
            Error::MultiOperation(_) => e,
            e => Error::MultiOperation(Box::new([Some(Error::OperationAborted), Some(e)])),
        })
    }
}
