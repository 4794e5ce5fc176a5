//! Workflow tasks whose workers forget, are busy, or answer too late, and runs that are reset.

use std::time::Duration;

use bytes::Bytes;
use everspan_execution::convert::timeout_failure;
use everspan_proto::{
    command::command::Attributes,
    common::WorkflowExecution,
    enums::{CommandType, EventType, HistoryEventFilterType, TimeoutType, WorkflowTaskFailedCause},
    history::{
        HistoryEvent, WorkflowExecutionContinuedAsNewEventAttributes as ContinuedAsNew,
        history_event::Attributes as EventAttributes,
    },
    workflow::WorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_types::TaskToken;
use everspan_worker_faults::{InjectedFault, TaskFaults, WorkflowKey};
use prost::Message;
use tonic::Status;
use uuid::Uuid;

use super::{FaultInjector, IDENTITY, InterceptedCall, gone, key_of, named};
use crate::errors;

/// How long a busy worker keeps a workflow task.
const BUSY: Duration = Duration::from_millis(500);

/// True if a command ends the run.
fn ends_run(command: CommandType) -> bool {
    matches!(
        command,
        CommandType::CompleteWorkflowExecution
            | CommandType::FailWorkflowExecution
            | CommandType::CancelWorkflowExecution
            | CommandType::ContinueAsNewWorkflowExecution
    )
}

impl FaultInjector {
    pub(super) async fn complete_workflow_task(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let read = call.read::<api::RespondWorkflowTaskCompletedRequest>(&request);
        let Some(mut r) = read else { return call.pass(request).await };
        let Ok(token) = TaskToken::from_bytes(&r.task_token) else {
            return call.pass(request).await;
        };
        let Some(key) = key_of(call.frontend, &token) else { return call.pass(request).await };
        self.record_activities(&key, &token, &r);
        // With the last one, the worker only asks for more time: it runs local activities.
        if r.intermediate_page || r.force_create_new_workflow_task {
            return call.pass(request).await;
        }
        let TaskFaults { is_busy, times_out, resets, forgets } = self.courses().task(&key);
        if is_busy {
            self.strike_silently(&key, InjectedFault::MessageBurst);
            tokio::time::sleep(BUSY).await;
        }
        // Later attempts leave no event that could name the fault.
        if times_out && token.attempt == 1 {
            return Err(self.time_out_workflow_task(call, &key, &r).await);
        }
        let goes_on = !r.commands.iter().any(|command| ends_run(command.command_type()));
        let (forgets, resets) = (forgets && goes_on, resets && goes_on);
        if forgets || resets {
            forget(&mut r);
        }
        if forgets {
            self.strike_silently(&key, InjectedFault::NoCache);
        }
        if goes_on && let Some(fault) = self.change_version(&key) {
            // The next task goes to the queue that all versions poll.
            (r.sticky_attributes, r.return_new_workflow_task) = (None, false);
            self.strike_silently(&key, fault);
        }
        self.mark_identity(call.frontend, &key, &mut r.identity);
        let answer = call.pass(r.encode_to_vec().into()).await?;
        if let Ok(response) = api::RespondWorkflowTaskCompletedResponse::decode(answer.clone()) {
            for task in &response.activity_tasks {
                self.begin_attempt(call.frontend, task);
            }
        }
        if resets && self.reset(call, &key, &token).await {
            return Err(gone(InjectedFault::Reset, "the run was reset"));
        }
        if forgets {
            // SDKs drop a workflow from their cache if they do not know whether its task was completed.
            let what = "the task was completed, and the worker forgets the workflow";
            return Err(gone(InjectedFault::NoCache, what));
        }
        Ok(answer)
    }

    /// Notes the activities that a workflow schedules, in the order of its commands.
    fn record_activities(
        &self,
        key: &WorkflowKey,
        token: &TaskToken,
        r: &api::RespondWorkflowTaskCompletedRequest,
    ) {
        let run_id = token.run_id.to_string();
        let mut courses = self.courses();
        for command in &r.commands {
            if let Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) = &command.attributes
            {
                let kind = a.activity_type.as_ref().map_or("", |kind| kind.name.as_str());
                courses.schedule(key, &run_id, (&a.activity_id, kind));
            }
        }
    }

    /// Fails a task as its timeout would, so that the next one follows at once. Returns the worker's answer.
    async fn time_out_workflow_task(
        &self,
        call: &InterceptedCall<'_>,
        key: &WorkflowKey,
        r: &api::RespondWorkflowTaskCompletedRequest,
    ) -> Status {
        let fault = InjectedFault::TaskTimeout;
        let what = "the worker's answer came after the timeout";
        let message = format!("{}: {what}", named(fault));
        let failed = api::RespondWorkflowTaskFailedRequest {
            task_token: r.task_token.clone(),
            cause: WorkflowTaskFailedCause::Unspecified as i32,
            failure: Some(timeout_failure(message, TimeoutType::StartToClose)),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        match call.frontend.respond_workflow_task_failed(call.context(), failed).await {
            Ok(_) => {
                self.strike(key, fault);
                gone(fault, what)
            }
            Err(error) => errors::status(&error),
        }
    }

    /// Resets a run to the task that was just completed. Returns false if it stays as it is. Runs with a parent do,
    /// since the parent would take the reset for the end of its child.
    async fn reset(
        &self,
        call: &InterceptedCall<'_>,
        key: &WorkflowKey,
        token: &TaskToken,
    ) -> bool {
        let workflow_id = key.workflow_id.clone();
        let execution = WorkflowExecution { workflow_id, run_id: token.run_id.to_string() };
        let info = describe(call, key, execution.clone()).await;
        if info.is_none_or(|info| info.parent_execution.is_some()) {
            return false;
        }
        // The new run's first task may be completed before the reset is answered.
        self.courses().record_reset(key);
        let reset = api::ResetWorkflowExecutionRequest {
            namespace: key.namespace.clone(),
            workflow_execution: Some(execution),
            reason: named(InjectedFault::Reset),
            // The event after the task's start is its completion.
            workflow_task_finish_event_id: token.started_event_id + 1,
            request_id: Uuid::new_v4().to_string(),
            ..Default::default()
        };
        match call.frontend.reset_workflow_execution(call.context(), reset).await {
            Ok(_) => {
                self.strike(key, InjectedFault::Reset);
                true
            }
            Err(error) => {
                tracing::debug!(%error, workflow_id = key.workflow_id, "a run was not reset");
                false
            }
        }
    }

    /// Leads a client that waits for the result of a reset run to the run that took its place. Otherwise, it would
    /// learn that its run was terminated.
    pub(super) async fn lead_to_successor(
        &self,
        call: &InterceptedCall<'_>,
        key: &WorkflowKey,
        (request, answer): (&Bytes, Bytes),
    ) -> Bytes {
        let r = api::GetWorkflowExecutionHistoryRequest::decode(request.clone());
        let wants_close =
            r.is_ok_and(|r| r.history_event_filter_type() == HistoryEventFilterType::CloseEvent);
        let response = api::GetWorkflowExecutionHistoryResponse::decode(answer.clone());
        let Some(mut response) = response.ok().filter(|_| wants_close) else { return answer };
        let last = response.history.as_mut().and_then(|history| history.events.last_mut());
        let Some(last) = last.filter(|last| is_of_reset(last)) else { return answer };
        let latest =
            WorkflowExecution { workflow_id: key.workflow_id.clone(), run_id: String::new() };
        let info = describe(call, key, latest).await;
        let Some(next) = info.and_then(|info| info.execution) else { return answer };
        last.set_event_type(EventType::WorkflowExecutionContinuedAsNew);
        let next = ContinuedAsNew { new_execution_run_id: next.run_id, ..Default::default() };
        last.attributes =
            Some(EventAttributes::WorkflowExecutionContinuedAsNewEventAttributes(Box::new(next)));
        response.encode_to_vec().into()
    }
}

/// True if this event ended a run because a fault reset it.
fn is_of_reset(event: &HistoryEvent) -> bool {
    matches!(&event.attributes, Some(EventAttributes::WorkflowExecutionTerminatedEventAttributes(a))
        if a.reason == named(InjectedFault::Reset))
}

async fn describe(
    call: &InterceptedCall<'_>,
    key: &WorkflowKey,
    execution: WorkflowExecution,
) -> Option<WorkflowExecutionInfo> {
    let described = api::DescribeWorkflowExecutionRequest {
        namespace: key.namespace.clone(),
        execution: Some(execution),
    };
    call.frontend.forward(call.context(), described).await.ok()?.workflow_execution_info
}

/// Makes the worker's answer one of a worker without a cache.
fn forget(r: &mut api::RespondWorkflowTaskCompletedRequest) {
    r.sticky_attributes = None;
    // The worker will not read what would come with the answer.
    r.return_new_workflow_task = false;
    for command in &mut r.commands {
        if let Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) = &mut command.attributes
        {
            a.request_eager_execution = false;
        }
    }
}
