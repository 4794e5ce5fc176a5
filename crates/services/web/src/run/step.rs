//! Collects the input, result, attempts and last error of one step, which are spread over several events.

use everspan_history::{RunStep, RunSteps, StepKind, StepOutcome};
use everspan_proto::{
    common::Payload,
    enums::PendingActivityState,
    failure::Failure,
    history::{HistoryEvent, MarkerRecordedEventAttributes, history_event::Attributes},
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::Time;

use super::{event::event_text, state::is_open};
use crate::pieces::{payload, time};

/// The status, input, result and attempts of one step of a run, such as an activity or child workflow.
#[derive(Debug, Default)]
pub(crate) struct StepDetails<'s> {
    pub(crate) status: &'static str,
    /// The step's input; `None` if its history events do not record it.
    pub(crate) input: Option<&'s [Payload]>,
    pub(crate) result: &'s [Payload],
    /// The failure that ended the step.
    pub(crate) failure: Option<&'s Failure>,
    /// The failure of the last attempt that was retried.
    pub(crate) retried_failure: Option<&'s Failure>,
    /// The number of the current or last attempt, if the server knows it.
    pub(crate) attempt: Option<i64>,
    pub(crate) next_attempt: Option<Time>,
    pub(crate) started: Option<Time>,
    pub(crate) worker: &'s str,
    /// The step's task queue, timeouts and retry policy, as display texts.
    pub(crate) options: Vec<String>,
}

/// The IDs of the history events that scheduled, started and ended a step, such as an activity.
pub(crate) fn event_ids(step: &RunStep) -> Vec<i64> {
    let mut ids = vec![step.first, step.started_event, step.last];
    ids.retain(|id| *id > 0);
    ids.dedup();
    ids
}

fn status(step: &RunStep) -> &'static str {
    match (step.outcome, step.kind) {
        (None, StepKind::Timer) => "Waiting",
        (None, _) => "Running",
        (Some(StepOutcome::Completed), StepKind::Timer) => "Fired",
        (Some(StepOutcome::Completed), StepKind::Signal) => "Received",
        (Some(StepOutcome::Completed), StepKind::SentSignal) => "Sent",
        (Some(StepOutcome::Completed), _) => "Completed",
        (Some(StepOutcome::Failed), _) => "Failed",
        (Some(StepOutcome::StartFailed), _) => "Failed to start",
        (Some(StepOutcome::TimedOut), _) => "Timed out",
        (Some(StepOutcome::Canceled), _) => "Canceled",
        (Some(StepOutcome::Terminated), _) => "Terminated",
    }
}

impl<'s> StepDetails<'s> {
    /// Collects a step's details. `events` must be those that [`event_ids`] lists.
    pub(crate) fn new(
        step: &'s RunStep,
        events: &'s [HistoryEvent],
        run: &'s DescribeWorkflowExecutionResponse,
    ) -> Self {
        let mut details = Self {
            status: status(step),
            attempt: step.worker.as_ref().map(|_| step.attempts.into()),
            started: step.started,
            worker: step.worker.as_deref().unwrap_or_default(),
            ..Self::default()
        };
        for event in events {
            details.add_event(step, event);
        }
        if step.is_open() {
            details.add_pending(step, run);
            if !run.workflow_execution_info.as_ref().is_some_and(|info| is_open(info.status())) {
                details.status = "Unfinished when the workflow closed";
                details.next_attempt = None;
            }
        } else if step.kind == StepKind::Update && details.failure.is_some() {
            details.status = "Failed";
        }
        details
    }

    fn add_event(&mut self, step: &RunStep, event: &'s HistoryEvent) {
        let text = event_text(event, &RunSteps::default());
        match &event.attributes {
            Some(Attributes::MarkerRecordedEventAttributes(marker)) => self.add_marker(marker),
            // After a reset, an earlier event has the request.
            Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a))
                if a.accepted_request.is_none() => {}
            Some(Attributes::StartChildWorkflowExecutionFailedEventAttributes(_)) => {
                self.options.insert(0, text.extra);
            }
            _ if event.event_id == step.first => {
                (self.input, self.options) = (Some(text.data), text.facts);
            }
            _ if event.event_id == step.last => {
                (self.result, self.failure) = (text.data, text.failure);
            }
            _ => self.retried_failure = text.failure,
        }
    }

    /// Adds the details in a local activity's marker, whose format depends on the SDK.
    fn add_marker(&mut self, marker: &'s MarkerRecordedEventAttributes) {
        self.input = marker.details.get("input").map(|input| input.payloads.as_slice());
        self.result = payload::list(marker.details.get("result"));
        self.failure = marker.failure.as_ref();
        self.attempt = payload::list(marker.details.get("data")).first().and_then(|data| {
            let data: serde_json::Value = serde_json::from_slice(&data.data).ok()?;
            data["attempt"].as_i64().or(data["Attempt"].as_i64())
        });
    }

    /// Adds the current attempt of a pending activity or Nexus operation from the run's description, since attempts
    /// write no events until their step ends.
    fn add_pending(&mut self, step: &RunStep, run: &'s DescribeWorkflowExecutionResponse) {
        let activity = run.pending_activities.iter().find(|info| info.activity_id == *step.id);
        if let Some(info) = activity.filter(|_| step.kind == StepKind::Activity) {
            self.attempt = Some(info.attempt.into());
            self.retried_failure = info.last_failure.as_ref();
            self.next_attempt =
                time::read(info.next_attempt_schedule_time.as_ref()).filter(|_| !info.paused);
            self.started = time::read(info.last_started_time.as_ref());
            self.worker = &info.last_worker_identity;
            self.status = match info.state() {
                PendingActivityState::Started | PendingActivityState::PauseRequested => "Running",
                PendingActivityState::CancelRequested => "Cancel requested",
                _ if info.paused => "Paused",
                _ if self.next_attempt.is_some() => "Waiting to retry",
                _ => "Scheduled",
            };
        }
        let mut operations = run.pending_nexus_operations.iter();
        if let Some(info) = operations.find(|info| info.scheduled_event_id == step.first) {
            self.attempt = Some(info.attempt.max(1).into());
            self.retried_failure = info.last_attempt_failure.as_ref();
            self.next_attempt = time::read(info.next_attempt_schedule_time.as_ref());
            if self.next_attempt.is_some() {
                self.status = "Waiting to retry";
            }
        }
    }
}
