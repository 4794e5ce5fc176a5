//! Decides whether a reset restores a terminated run as it was, and finds the event to reset to.
//!
//! A reset drops a workflow task and all later events, and a worker runs that task again. The old server reapplies
//! signals and updates, but not the outcomes of updates. All other dropped events must be harmless to repeat.

use everspan_proto::{
    activity::ActivityOptions,
    common::RetryPolicy,
    enums::{EventType, PendingActivityState},
    history::{ActivityTaskScheduledEventAttributes, HistoryEvent, history_event::Attributes},
    taskqueue::TaskQueue,
    workflow::PendingActivityInfo,
    workflowservice::DescribeWorkflowExecutionResponse,
};

/// Markers by which SDKs record the version of the code. Others hold the results of local activities and side effects.
const VERSION_MARKERS: [&str; 2] = ["core_patch", "Version"];

/// Why no reset restores a run.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UndoError {
    #[error("no workflow task has begun, so the old server cannot reset it")]
    NoTask,
    #[error("a reset would lose or repeat event {0} ({1})")]
    Event(i64, &'static str),
}

/// The point of a reset that restores a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UndoPoint {
    pub event_id: i64,
    /// True if a timer or a timeout gets its whole duration again.
    pub restarts_timer: bool,
}

/// True if a worker runs the activity, or if it waits for an asynchronous completion.
pub fn is_started(activity: &PendingActivityInfo) -> bool {
    matches!(
        activity.state(),
        PendingActivityState::Started
            | PendingActivityState::CancelRequested
            | PendingActivityState::PauseRequested
    )
}

/// Why a reset would repeat work, judged by the description of a run.
pub fn blocker(description: &DescribeWorkflowExecutionResponse) -> Option<String> {
    let activity = description
        .pending_activities
        .iter()
        .find(|activity| is_started(activity) || activity.attempt > 1 || activity.paused)?;
    Some(format!("a reset would start its activity {:?} again", activity.activity_id))
}

/// Names an activity whose options have changed since it was scheduled. A reset takes them from the history.
pub fn changed_activity(
    description: &DescribeWorkflowExecutionResponse,
    scheduled: &[HistoryEvent],
) -> Option<String> {
    let changed = description.pending_activities.iter().find(|activity| {
        let original = scheduled.iter().rev().find_map(|event| match &event.attributes {
            Some(Attributes::ActivityTaskScheduledEventAttributes(a)) => {
                Some(a).filter(|a| a.activity_id == activity.activity_id)
            }
            _ => None,
        });
        original.zip(activity.activity_options.as_ref()).is_some_and(|(a, b)| !has_options(a, b))
    })?;
    Some(format!("a reset would drop the new options of its activity {:?}", changed.activity_id))
}

fn has_options(a: &ActivityTaskScheduledEventAttributes, b: &ActivityOptions) -> bool {
    let queue = |queue: &Option<TaskQueue>| queue.clone().unwrap_or_default().name;
    let retries = |policy: &Option<RetryPolicy>| {
        let policy = policy.clone().unwrap_or_default();
        let intervals = [policy.initial_interval, policy.maximum_interval];
        let intervals = intervals.map(Option::unwrap_or_default);
        (intervals, policy.backoff_coefficient.to_bits(), policy.maximum_attempts)
    };
    let timeouts = [
        (a.schedule_to_close_timeout, b.schedule_to_close_timeout),
        (a.schedule_to_start_timeout, b.schedule_to_start_timeout),
        (a.start_to_close_timeout, b.start_to_close_timeout),
        (a.heartbeat_timeout, b.heartbeat_timeout),
    ];
    queue(&a.task_queue) == queue(&b.task_queue)
        && retries(&a.retry_policy) == retries(&b.retry_policy)
        && timeouts.iter().all(|(a, b)| a.unwrap_or_default() == b.unwrap_or_default())
}

/// A search for the reset point, from the last event backwards.
#[derive(Debug, Default)]
pub struct UndoPointSearch {
    /// ID of the event after the next one to inspect.
    later: Option<i64>,
    restarts_timer: bool,
}

impl UndoPointSearch {
    /// Begins the search for the run with this description.
    pub fn new(description: &DescribeWorkflowExecutionResponse) -> Self {
        let config = description.execution_config.clone().unwrap_or_default();
        let timeouts = [config.workflow_execution_timeout, config.workflow_run_timeout];
        let options = description.pending_activities.iter().flat_map(|a| &a.activity_options);
        let timeouts = timeouts.into_iter().chain(options.map(|a| a.schedule_to_close_timeout));
        let restarts_timer = timeouts.flatten().any(|timeout| timeout.seconds > 0);
        Self { later: None, restarts_timer }
    }

    /// Inspects the next event. Returns the reset point if that event gives one.
    ///
    /// # Errors
    /// With the reason, if a reset cannot drop this event.
    pub fn step_back(&mut self, event: &HistoryEvent) -> Result<Option<UndoPoint>, UndoError> {
        let later = self.later.replace(event.event_id);
        let event_id = match event.event_type() {
            EventType::WorkflowTaskCompleted
            | EventType::WorkflowTaskFailed
            | EventType::WorkflowTaskTimedOut => Some(event.event_id),
            // The run ended while a worker was about to get this task.
            EventType::WorkflowTaskScheduled | EventType::WorkflowTaskStarted => later,
            EventType::WorkflowExecutionStarted => return Err(UndoError::NoTask),
            EventType::TimerStarted => {
                self.restarts_timer = true;
                None
            }
            _ if can_drop(event) => None,
            kind => {
                let kind = kind.as_str_name().trim_start_matches("EVENT_TYPE_");
                return Err(UndoError::Event(event.event_id, kind));
            }
        };
        Ok(event_id.map(|event_id| UndoPoint { event_id, restarts_timer: self.restarts_timer }))
    }
}

fn can_drop(event: &HistoryEvent) -> bool {
    if let Some(Attributes::MarkerRecordedEventAttributes(a)) = &event.attributes {
        return VERSION_MARKERS.contains(&a.marker_name.as_str());
    }
    matches!(
        event.event_type(),
        EventType::WorkflowExecutionTerminated
            | EventType::WorkflowExecutionSignaled
            | EventType::WorkflowExecutionUpdateAdmitted
            | EventType::WorkflowExecutionUpdateAccepted
            | EventType::ActivityTaskScheduled
            // Its time has passed, so the new run fires it at once.
            | EventType::TimerFired
            | EventType::TimerCanceled
            | EventType::UpsertWorkflowSearchAttributes
            | EventType::WorkflowPropertiesModified
    )
}

#[cfg(test)]
mod tests {
    use EventType::*;

    use super::*;

    /// The reset point of a history that begins, has these events, and is terminated.
    fn point(kinds: &[EventType]) -> Result<(i64, bool), UndoError> {
        let kinds = [&[WorkflowExecutionStarted], kinds, &[WorkflowExecutionTerminated]].concat();
        let events = (1..).zip(kinds).map(|(event_id, kind)| HistoryEvent {
            event_id,
            event_type: kind as i32,
            ..HistoryEvent::default()
        });
        let mut search = UndoPointSearch::default();
        for event in events.collect::<Vec<_>>().iter().rev() {
            if let Some(point) = search.step_back(event)? {
                return Ok((point.event_id, point.restarts_timer));
            }
        }
        unreachable!("the first event ends the search")
    }

    #[test]
    fn undo_chooses_reset_point_that_loses_fewest_events() {
        let task = [WorkflowTaskScheduled, WorkflowTaskStarted, WorkflowTaskCompleted];
        assert_eq!(point(&task), Ok((4, false)));
        assert_eq!(point(&[&task[..], &[TimerStarted]].concat()), Ok((4, true)));
        assert_eq!(point(&[WorkflowTaskScheduled, WorkflowExecutionSignaled]), Ok((3, false)));
    }

    #[test]
    fn undo_error_names_event_that_reset_would_lose_or_repeat() {
        assert_eq!(point(&[]), Err(UndoError::NoTask));
        for kind in [
            ActivityTaskCompleted,
            MarkerRecorded,
            SignalExternalWorkflowExecutionInitiated,
            WorkflowExecutionCancelRequested,
            WorkflowExecutionPaused,
            WorkflowExecutionUpdateCompleted,
        ] {
            let refusal = point(&[WorkflowTaskScheduled, kind]).unwrap_err();
            assert!(refusal.to_string().contains("event 3"), "{kind:?}: {refusal}");
        }
    }
}
