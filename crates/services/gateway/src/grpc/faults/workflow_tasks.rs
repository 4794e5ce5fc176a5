//! Workflow tasks whose workers evict the workflow, are busy, or answer too late, and runs that are reset.

use bytes::Bytes;
use everspan_execution::convert::timeout_failure;
use everspan_proto::{
    command::{Command, command::Attributes},
    common::WorkflowExecution,
    enums::{CommandType, EventType, HistoryEventFilterType, TimeoutType, WorkflowTaskFailedCause},
    history::{
        HistoryEvent, WorkflowExecutionContinuedAsNewEventAttributes as ContinuedAsNew,
        history_event::Attributes as EventAttributes,
    },
    workflow::WorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_types::{RunId, TaskToken};
use everspan_worker_faults::{FaultTarget, InjectedFault, TaskFaults, TaskSummary, WorkflowKey};
use prost::Message;
use tonic::Status;
use uuid::Uuid;

use super::{FaultHit, FaultInjector, IDENTITY, InterceptedCall, fault_label, task_gone_status};
use crate::errors;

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

fn summary(token: &TaskToken, r: &api::RespondWorkflowTaskCompletedRequest) -> TaskSummary {
    let commands = || r.commands.iter().map(Command::command_type);
    let has = |kind| commands().any(|command| command == kind);
    TaskSummary {
        is_retry: token.attempt > 1,
        closes_run: commands().any(ends_run),
        sleeps: has(CommandType::StartTimer) && !has(CommandType::CancelTimer),
        has_local_activities: r.commands.iter().any(|command| local_activity(command).is_some()),
    }
}

/// The type of the local activity whose result a command records. Each SDK has its own format.
fn local_activity(command: &Command) -> Option<String> {
    let Some(Attributes::RecordMarkerCommandAttributes(marker)) = &command.attributes else {
        return None;
    };
    if !matches!(marker.marker_name.as_str(), "core_local_activity" | "LocalActivity") {
        return None;
    }
    let field = |name: &str| -> Option<serde_json::Value> {
        serde_json::from_slice(&marker.details.get(name)?.payloads.first()?.data).ok()
    };
    let (data, kind) = (field("data").unwrap_or_default(), field("type").unwrap_or_default());
    let names = [&data["activity_type"], &data["ActivityType"], &kind];
    Some(names.into_iter().find_map(serde_json::Value::as_str).unwrap_or("unnamed").to_owned())
}

fn hit<'h>(key: &'h WorkflowKey, token: &TaskToken) -> FaultHit<'h> {
    FaultHit { key, run_id: Some(token.run_id), target: FaultTarget::WorkflowTask }
}

impl FaultInjector {
    pub(super) async fn complete_workflow_task(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let read = call.read::<api::RespondWorkflowTaskCompletedRequest>(&request);
        let Some(mut r) = read else { return call.pass(request).await };
        let Some((token, key)) = call.task(&r.task_token) else { return call.pass(request).await };
        self.record_activities(&key, &token, &r);
        self.check_commands(call, (&key, token.run_id), &r.commands);
        // With the last one, the worker only requests more time: it runs local activities.
        if r.intermediate_page || r.force_create_new_workflow_task {
            return self.pass_completion(call, token.run_id, &r).await;
        }
        let (hit, task) = (hit(&key, &token), summary(&token, &r));
        let TaskFaults { is_busy, discard, resets, evicts } = self.decider().task(&key, task);
        if is_busy {
            self.fire_unmarked(call.frontend, hit, InjectedFault::MessageBurst);
            self.wait(&key, InjectedFault::MessageBurst).await;
        }
        if let Some(fault) = discard {
            return Err(self.discard_workflow_task(call, (hit, fault), &r).await);
        }
        if evicts || resets {
            evict(&mut r);
        }
        if evicts {
            self.fire_unmarked(call.frontend, hit, InjectedFault::NoCache);
        }
        if !task.closes_run
            && let Some(fault) = self.change_version(&key)
        {
            // The next task goes to the queue that all versions poll.
            (r.sticky_attributes, r.return_new_workflow_task) = (None, false);
            self.fire_unmarked(call.frontend, hit, fault);
        }
        self.mark_identity(call.frontend, &key, &mut r.identity);
        let answer = self.pass_completion(call, token.run_id, &r).await?;
        if resets && self.reset(call, &key, &token).await {
            return Err(task_gone_status(InjectedFault::Reset, "the run was reset"));
        }
        if evicts {
            // SDKs drop a workflow from their cache if they do not know whether its task was completed.
            let what = "the task was completed, and the worker forgets the workflow";
            return Err(task_gone_status(InjectedFault::NoCache, what));
        }
        Ok(answer)
    }

    /// Completes a task, and follows what that does to activities.
    async fn pass_completion(
        &self,
        call: &InterceptedCall<'_>,
        run_id: RunId,
        r: &api::RespondWorkflowTaskCompletedRequest,
    ) -> Result<Bytes, Status> {
        let cancelled = r.commands.iter().filter_map(|command| match &command.attributes {
            Some(Attributes::RequestCancelActivityTaskCommandAttributes(a)) => {
                Some(a.scheduled_event_id)
            }
            _ => None,
        });
        let cancelled: Vec<i64> = cancelled.collect();
        let _cancelling =
            if cancelled.is_empty() { None } else { Some(self.cancellations.write().await) };
        let answer = call.pass(r.encode_to_vec().into()).await?;
        if !cancelled.is_empty() {
            self.cancel_dead_attempts(call, run_id, &cancelled).await;
        }
        if let Ok(response) = api::RespondWorkflowTaskCompletedResponse::decode(answer.clone()) {
            // A task that a worker forces continues the local activities of the one before.
            let next = response.workflow_task.filter(|_| !r.force_create_new_workflow_task);
            if let Some((_, key)) = next.and_then(|task| call.task(&task.task_token)) {
                self.decider().begin_task(&key);
            }
            for task in &response.activity_tasks {
                self.begin_attempt(call, task);
            }
        }
        Ok(answer)
    }

    /// Records the activities that a workflow schedules, in the order of its commands.
    fn record_activities(
        &self,
        key: &WorkflowKey,
        token: &TaskToken,
        r: &api::RespondWorkflowTaskCompletedRequest,
    ) {
        let run_id = token.run_id.to_string();
        let mut decider = self.decider();
        for command in &r.commands {
            if let Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) = &command.attributes
            {
                let kind = a.activity_type.as_ref().map_or("", |kind| kind.name.as_str());
                decider.schedule(key, &run_id, (&a.activity_id, kind));
            }
        }
    }

    /// Fails a task as its timeout would, so that the next one follows at once. Returns the worker's answer.
    async fn discard_workflow_task(
        &self,
        call: &InterceptedCall<'_>,
        (hit, fault): (FaultHit<'_>, InjectedFault),
        r: &api::RespondWorkflowTaskCompletedRequest,
    ) -> Status {
        let what = match fault {
            InjectedFault::TaskTimeout => "the worker's answer came after the timeout",
            _ => "the history is replayed before the run closes",
        };
        let message = format!("{}: {what}", fault_label(fault));
        let failed = api::RespondWorkflowTaskFailedRequest {
            task_token: r.task_token.clone(),
            cause: WorkflowTaskFailedCause::Unspecified as i32,
            failure: Some(timeout_failure(message, TimeoutType::StartToClose)),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        match call.frontend.respond_workflow_task_failed(call.context(), failed).await {
            Ok(_) => {
                self.fire(call.frontend, hit, fault);
                if let Some(site) = self.site(call.frontend, hit.key, hit.run_id) {
                    for kind in r.commands.iter().filter_map(local_activity) {
                        self.records.journal().record_local_activity(site.clone(), fault, &kind);
                    }
                }
                task_gone_status(fault, what)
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
        self.decider().record_reset(key);
        let reset = api::ResetWorkflowExecutionRequest {
            namespace: key.namespace.clone(),
            workflow_execution: Some(execution),
            reason: fault_label(InjectedFault::Reset),
            // The event after the task's start is its completion.
            workflow_task_finish_event_id: token.started_event_id + 1,
            request_id: Uuid::new_v4().to_string(),
            ..Default::default()
        };
        match call.frontend.reset_workflow_execution(call.context(), reset).await {
            Ok(_) => {
                self.fire(call.frontend, hit(key, token), InjectedFault::Reset);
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
        if a.reason == fault_label(InjectedFault::Reset))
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
fn evict(r: &mut api::RespondWorkflowTaskCompletedRequest) {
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
