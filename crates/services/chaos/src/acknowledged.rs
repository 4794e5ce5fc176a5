//! Derives from the server's responses which effects it has acknowledged.

use everspan_proto::{
    common::WorkflowExecution,
    enums::UpdateWorkflowExecutionLifecycleStage as Stage,
    update::outcome,
    workflowservice::{
        self as api, execute_multi_operation_request::operation::Operation,
        execute_multi_operation_response::response::Response,
    },
};
use everspan_types::{TaskRef, TaskToken, Time, checksum};
use prost::{DecodeError, Message};
use serde::{Deserialize, Serialize};

/// Start of the workflow IDs of executions that are no workflows, and whose histories clients cannot read.
const OF_THE_SERVER: &str = "temporal-sys-";

/// What an answer has promised about a workflow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    pub namespace: String,
    /// Workflow ID; empty if the promise is about the whole namespace.
    pub workflow_id: String,
    /// Run ID; empty for whichever run was open.
    pub run_id: String,
    pub promise: Promise,
}

/// A promise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Promise {
    /// The run exists.
    Started,
    /// The signal with this request ID is in the history.
    Signaled(String),
    /// The update with this ID is accepted.
    UpdateAccepted(String),
    /// The update with this ID is completed.
    UpdateCompleted(String),
    /// The workflow was asked to cancel, or had closed.
    CancelRequested,
    Terminated,
    /// The activity of this event is completed.
    ActivityCompleted(i64),
    /// A worker got an attempt of the activity of this event. The second number identifies the attempt even after a
    /// reset, and the third is the attempt's own.
    ActivityGiven(i64, u32, i32),
    /// Somebody deletes the workflow. Nothing else is promised then.
    Deleted,
}

/// Returns the promises of a response. `rpc` is the name of the method; the messages are encoded.
///
/// # Errors
/// If a message is not one of this method.
pub fn acknowledged(
    rpc: &str,
    request: &[u8],
    answer: &[u8],
) -> Result<Vec<Acknowledgement>, DecodeError> {
    let mut found = Vec::new();
    let mut record = |namespace: &str, workflow_id: &str, run_id: &str, promise| {
        found.push(Acknowledgement {
            namespace: namespace.to_owned(),
            workflow_id: workflow_id.to_owned(),
            run_id: run_id.to_owned(),
            promise,
        });
    };
    match rpc {
        "StartWorkflowExecution" => {
            let (r, a) = pair::<
                api::StartWorkflowExecutionRequest,
                api::StartWorkflowExecutionResponse,
            >(request, answer)?;
            record(&r.namespace, &r.workflow_id, &a.run_id, Promise::Started);
        }
        "SignalWithStartWorkflowExecution" => {
            let (r, a) = pair::<
                api::SignalWithStartWorkflowExecutionRequest,
                api::SignalWithStartWorkflowExecutionResponse,
            >(request, answer)?;
            record(&r.namespace, &r.workflow_id, &a.run_id, Promise::Started);
            if !r.request_id.is_empty() {
                record(&r.namespace, &r.workflow_id, "", Promise::Signaled(r.request_id));
            }
        }
        "SignalWorkflowExecution" => {
            let r = api::SignalWorkflowExecutionRequest::decode(request)?;
            let WorkflowExecution { workflow_id, run_id } =
                r.workflow_execution.unwrap_or_default();
            // Without an ID, the signal cannot be distinguished from others.
            if !r.request_id.is_empty() {
                record(&r.namespace, &workflow_id, &run_id, Promise::Signaled(r.request_id));
            }
        }
        "UpdateWorkflowExecution" => {
            let (r, a) = pair::<
                api::UpdateWorkflowExecutionRequest,
                api::UpdateWorkflowExecutionResponse,
            >(request, answer)?;
            if let Some((promise, run)) = update_promise(a) {
                record(&r.namespace, &run.workflow_id, &run.run_id, promise);
            }
        }
        "ExecuteMultiOperation" => {
            let (r, a) = pair::<
                api::ExecuteMultiOperationRequest,
                api::ExecuteMultiOperationResponse,
            >(request, answer)?;
            let operations = r.operations.into_iter().map(|operation| operation.operation);
            let responses = a.responses.into_iter().map(|response| response.response);
            for pair in operations.zip(responses) {
                match pair {
                    (Some(Operation::StartWorkflow(start)), Some(Response::StartWorkflow(a))) => {
                        record(&r.namespace, &start.workflow_id, &a.run_id, Promise::Started);
                    }
                    (_, Some(Response::UpdateWorkflow(a))) => {
                        if let Some((promise, run)) = update_promise(a) {
                            record(&r.namespace, &run.workflow_id, &run.run_id, promise);
                        }
                    }
                    _ => {}
                }
            }
        }
        "RequestCancelWorkflowExecution" => {
            let r = api::RequestCancelWorkflowExecutionRequest::decode(request)?;
            let run = r.workflow_execution.unwrap_or_default();
            record(&r.namespace, &run.workflow_id, &run.run_id, Promise::CancelRequested);
        }
        "TerminateWorkflowExecution" => {
            let r = api::TerminateWorkflowExecutionRequest::decode(request)?;
            let run = r.workflow_execution.unwrap_or_default();
            record(&r.namespace, &run.workflow_id, &run.run_id, Promise::Terminated);
        }
        "ResetWorkflowExecution" => {
            let (r, a) = pair::<
                api::ResetWorkflowExecutionRequest,
                api::ResetWorkflowExecutionResponse,
            >(request, answer)?;
            let run = r.workflow_execution.unwrap_or_default();
            record(&r.namespace, &run.workflow_id, &a.run_id, Promise::Started);
        }
        "RespondActivityTaskCompleted" => {
            let r = api::RespondActivityTaskCompletedRequest::decode(request)?;
            if let Some((id, run, event)) = activity(&r.task_token) {
                record(&r.namespace, &id, &run, Promise::ActivityCompleted(event));
            }
        }
        "PollActivityTaskQueue" => {
            let (r, a) = pair::<
                api::PollActivityTaskQueueRequest,
                api::PollActivityTaskQueueResponse,
            >(request, answer)?;
            if let Some((id, run, event)) = activity(&a.task_token) {
                record(
                    &r.namespace,
                    &id,
                    &run,
                    Promise::ActivityGiven(event, attempt(&a), a.attempt),
                );
            }
        }
        "RespondWorkflowTaskCompleted" => {
            let (r, a) = pair::<
                api::RespondWorkflowTaskCompletedRequest,
                api::RespondWorkflowTaskCompletedResponse,
            >(request, answer)?;
            for task in a.activity_tasks {
                if let Some((id, run, event)) = activity(&task.task_token) {
                    let given = Promise::ActivityGiven(event, attempt(&task), task.attempt);
                    record(&r.namespace, &id, &run, given);
                }
            }
        }
        "DeleteWorkflowExecution" => {
            let r = api::DeleteWorkflowExecutionRequest::decode(request)?;
            let run = r.workflow_execution.unwrap_or_default();
            record(&r.namespace, &run.workflow_id, "", Promise::Deleted);
        }
        _ => {}
    }
    Ok(found)
}

fn pair<R: Message + Default, A: Message + Default>(
    request: &[u8],
    answer: &[u8],
) -> Result<(R, A), DecodeError> {
    Ok((R::decode(request)?, A::decode(answer)?))
}

/// What the answer to an update promises, and of which run. An update that a worker refused leaves no event, and looks
/// like one that failed.
fn update_promise(
    answer: api::UpdateWorkflowExecutionResponse,
) -> Option<(Promise, WorkflowExecution)> {
    let stage = answer.stage();
    let update = answer.update_ref?;
    let promise = match answer.outcome.and_then(|outcome| outcome.value) {
        Some(outcome::Value::Success(_)) => Promise::UpdateCompleted(update.update_id),
        None if stage == Stage::Accepted => Promise::UpdateAccepted(update.update_id),
        _ => return None,
    };
    Some((promise, update.workflow_execution?))
}

/// Identifies an activity's attempt, even after a reset. Tokens cannot do that: each start has a different
/// one.
fn attempt(task: &api::PollActivityTaskQueueResponse) -> u32 {
    checksum(&(task.attempt, task.current_attempt_scheduled_time.as_ref().map(Time::from_proto)))
}

/// Workflow ID, run and scheduled event of a workflow's activity.
fn activity(token: &[u8]) -> Option<(String, String, i64)> {
    let TaskToken { workflow_id, run_id, task, .. } = TaskToken::from_bytes(token).ok()?;
    match task {
        TaskRef::Activity { scheduled_event_id, .. } if !workflow_id.starts_with(OF_THE_SERVER) => {
            Some((workflow_id, run_id.to_string(), scheduled_event_id))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::update::{Outcome, UpdateRef};
    use everspan_types::{NamespaceId, RunId};

    use super::*;

    fn promises(rpc: &str, request: &impl Message, answer: &impl Message) -> Vec<Promise> {
        let found = acknowledged(rpc, &request.encode_to_vec(), &answer.encode_to_vec());
        found.expect("they decode").into_iter().map(|one| one.promise).collect()
    }

    #[test]
    fn acknowledged_signal_is_identified_by_request_id() {
        let request = api::SignalWorkflowExecutionRequest {
            namespace: "shop".into(),
            workflow_execution: Some(WorkflowExecution {
                workflow_id: "order".into(),
                ..Default::default()
            }),
            request_id: "r".into(),
            ..Default::default()
        };
        let raw = request.encode_to_vec();
        let found = acknowledged("SignalWorkflowExecution", &raw, &[]).expect("it decodes");
        let expected = Acknowledgement {
            namespace: "shop".into(),
            workflow_id: "order".into(),
            run_id: String::new(),
            promise: Promise::Signaled("r".into()),
        };
        assert_eq!(found, [expected]);
    }

    #[test]
    fn only_accepted_or_successful_updates_count_as_acknowledged() {
        let update = |value, stage: Stage| api::UpdateWorkflowExecutionResponse {
            update_ref: Some(UpdateRef {
                update_id: "u".into(),
                workflow_execution: Some(WorkflowExecution::default()),
            }),
            outcome: Some(Outcome { value }),
            stage: stage.into(),
            ..Default::default()
        };
        let promises_of = |answer| {
            let request = api::UpdateWorkflowExecutionRequest::default();
            promises("UpdateWorkflowExecution", &request, &answer)
        };
        let done = update(Some(outcome::Value::Success(Default::default())), Stage::Completed);
        assert_eq!(promises_of(done), [Promise::UpdateCompleted("u".into())]);
        assert_eq!(
            promises_of(update(None, Stage::Accepted)),
            [Promise::UpdateAccepted("u".into())]
        );
        let failed = update(Some(outcome::Value::Failure(Default::default())), Stage::Completed);
        assert_eq!(promises_of(failed), []);
        assert_eq!(promises_of(update(None, Stage::Admitted)), []);
    }

    #[test]
    fn activity_poll_response_is_recorded_per_attempt() {
        let task = |workflow_id: &str, stamp, attempt| {
            let token = TaskToken {
                namespace: NamespaceId(Default::default()),
                workflow_id: workflow_id.into(),
                run_id: RunId(Default::default()),
                task: TaskRef::Activity { scheduled_event_id: 5, stamp },
                attempt,
                started_event_id: 0,
            };
            api::PollActivityTaskQueueResponse {
                task_token: token.to_bytes(),
                attempt,
                ..Default::default()
            }
        };
        let promises_of = |answer| {
            let request = api::PollActivityTaskQueueRequest::default();
            promises("PollActivityTaskQueue", &request, &answer)
        };
        let first = promises_of(task("order", 7, 1));
        assert!(matches!(first[..], [Promise::ActivityGiven(5, _, 1)]), "{first:?}");
        assert_eq!(promises_of(task("order", 8, 1)), first, "a second start of the same attempt");
        assert_ne!(promises_of(task("order", 7, 2)), first);
        assert_eq!(promises_of(task("temporal-sys-activity:a", 7, 1)), [], "it has no workflow");
        assert_eq!(promises_of(Default::default()), [], "the poll was in vain");
    }
}
