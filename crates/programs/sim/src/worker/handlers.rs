//! Workers that handle Nexus operations. Some handlers answer at once;
//! others start a workflow, whose close completes the operation.

use everspan_execution::nexus::{callback::SYSTEM_URL, handler_error, link};
use everspan_proto::{
    common::{Callback, Payload, WorkflowExecution, WorkflowType, callback},
    enums::{EventType, WorkflowIdConflictPolicy as Conflict},
    nexus_api::{
        CancelOperationResponse, Response, StartOperationRequest, StartOperationResponse,
        request::Variant as Request,
        response::Variant,
        start_operation_response::{Async, Sync, Variant as Outcome},
    },
    workflowservice as api,
};
use everspan_shard::call::Call;
use everspan_types::NexusToken;

use super::{WorkerContext, Workers, calls};
use crate::{
    commands::{failure, nexus::handler_workflow_id},
    payload,
    setup::QUEUE,
    violation::Check,
    workload::queue,
};

/// A worker's answer to a Nexus request.
fn nexus_response(task_token: bytes::Bytes, name: &str, variant: Variant) -> Call {
    Call::RespondNexusTaskCompleted(Box::new(api::RespondNexusTaskCompletedRequest {
        task_token,
        identity: name.to_owned(),
        response: Some(Response { variant: Some(variant) }),
        ..Default::default()
    }))
}

fn start_response(outcome: Outcome) -> Variant {
    Variant::StartOperation(StartOperationResponse { variant: Some(outcome) })
}

impl Workers {
    /// Handles a Nexus request.
    pub(crate) fn take_request(
        &mut self,
        cx: &mut WorkerContext<'_>,
        worker: usize,
        task: &api::PollNexusTaskQueueResponse,
    ) {
        let Ok(caller) = NexusToken::from_bytes(&task.task_token) else {
            return cx.record.fail(Check::TaskContent, "a Nexus request's token does not decode");
        };
        if cx.is_lazy() {
            return;
        }
        let (by, wait, caller) = (self.by(worker), cx.think(), caller.workflow_id);
        let token = task.task_token.clone();
        match task.request.as_ref().and_then(|request| request.variant.as_ref()) {
            Some(Request::StartOperation(start)) => {
                self.start_operation(cx, worker, &caller, token, start);
            }
            Some(Request::CancelOperation(cancel)) => {
                let begun = cancel.operation_token.clone();
                cx.respond(by, &calls::END_OPERATION, &begun, wait, |name| {
                    let workflow_id = begun.clone();
                    let execution = WorkflowExecution { workflow_id, run_id: String::new() };
                    Call::RequestCancelWorkflowExecution(Box::new(
                        api::RequestCancelWorkflowExecutionRequest {
                            workflow_execution: Some(execution),
                            identity: name.to_owned(),
                            request_id: name.to_owned(),
                            ..Default::default()
                        },
                    ))
                });
                cx.respond(by, &calls::ANSWER_REQUEST, &caller, wait, |name| {
                    let done = Variant::CancelOperation(CancelOperationResponse::default());
                    nexus_response(token, name, done)
                });
            }
            None => cx.record.fail(Check::TaskContent, "a Nexus request asks for nothing"),
        }
    }

    fn start_operation(
        &mut self,
        cx: &mut WorkerContext<'_>,
        worker: usize,
        caller: &str,
        token: bytes::Bytes,
        start: &StartOperationRequest,
    ) {
        let (by, wait) = (self.by(worker), cx.think());
        let answer = |cx: &mut WorkerContext<'_>, outcome: Outcome| {
            let token = token.clone();
            cx.respond(by, &calls::ANSWER_REQUEST, caller, wait, |name| {
                nexus_response(token, name, start_response(outcome))
            });
        };
        match cx.sched.rng.below(if cx.is_winding_down { 8 } else { 11 }) {
            0..=2 => {
                let payload = Some(Payload { data: "done".into(), ..Payload::default() });
                let done = Sync { payload, ..Sync::default() };
                return answer(cx, Outcome::SyncSuccess(done));
            }
            10 => {
                let failure = failure("no", true).unwrap_or_default();
                return answer(cx, Outcome::Failure(failure));
            }
            8..=9 => {
                let kind = if cx.sched.rng.chance(20) { "NOT_FOUND" } else { "UNAVAILABLE" };
                return cx.respond(by, &calls::ANSWER_REQUEST, caller, wait, |name| {
                    Call::RespondNexusTaskFailed(Box::new(api::RespondNexusTaskFailedRequest {
                        task_token: token,
                        identity: name.to_owned(),
                        failure: Some(handler_error(kind, "simulated")),
                        ..Default::default()
                    }))
                });
            }
            _ => {}
        }
        // The ID derives from the operation, so that a repeated request starts no second workflow.
        let workflow_id = handler_workflow_id(&start.request_id);
        // Only one header field, without the handler's name: the order of a map's fields on the wire is
        // random, whatever the seed.
        let header = start.callback_header.clone();
        let to_caller = callback::Nexus { url: SYSTEM_URL.into(), header };
        self.beginning.insert(workflow_id.clone(), token);
        cx.respond(by, &calls::BEGIN_OPERATION, &workflow_id, wait, |name| {
            Call::StartWorkflowExecution(Box::new(api::StartWorkflowExecutionRequest {
                namespace: "simulated".into(),
                workflow_id: workflow_id.clone(),
                workflow_type: Some(WorkflowType { name: "simulated".into() }),
                task_queue: queue(QUEUE),
                input: payload::text(name),
                identity: name.to_owned(),
                request_id: start.request_id.clone(),
                workflow_id_conflict_policy: Conflict::Fail as i32,
                completion_callbacks: vec![Callback {
                    variant: Some(callback::Variant::Nexus(to_caller)),
                    ..Callback::default()
                }],
                ..Default::default()
            }))
        });
    }

    /// Notifies the caller that the operation's workflow has started.
    pub(crate) fn notify_operation_started(
        &mut self,
        cx: &mut WorkerContext<'_>,
        worker: usize,
        workflow_id: &str,
        run_id: &str,
    ) {
        let Some(token) = self.beginning.remove(workflow_id) else { return };
        let Ok(caller) = NexusToken::from_bytes(&token) else { return };
        if cx.is_lazy() {
            return;
        }
        let (by, wait) = (self.by(worker), cx.think());
        let operation_token = workflow_id.to_owned();
        let link = link::to_event(
            "simulated",
            workflow_id,
            run_id,
            1,
            EventType::WorkflowExecutionStarted,
        );
        let links = link::to_nexus(&link).into_iter().collect();
        cx.respond(by, &calls::ANSWER_REQUEST, &caller.workflow_id, wait, |name| {
            let begun = Async { operation_token, links, ..Async::default() };
            nexus_response(token, name, start_response(Outcome::AsyncSuccess(begun)))
        });
    }
}
