//! Applies the events of activities: scheduled, cancel requested and closed.

use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    history::{ActivityTaskCancelRequestedEventAttributes, ActivityTaskScheduledEventAttributes},
};
use everspan_types::Time;

use crate::{
    convert::duration,
    retry::RetryPolicy,
    state::{Activity, State},
};

pub(super) fn apply_scheduled(
    state: &mut State,
    id: i64,
    a: &ActivityTaskScheduledEventAttributes,
    time: Time,
) {
    let retry = a.retry_policy.as_ref().map(|p| RetryPolicy {
        initial_interval: duration(p.initial_interval.as_ref()),
        backoff_coefficient: p.backoff_coefficient,
        maximum_interval: duration(p.maximum_interval.as_ref()),
        maximum_attempts: p.maximum_attempts,
        non_retryable_error_types: p.non_retryable_error_types.clone(),
    });
    let schedule_to_close = duration(a.schedule_to_close_timeout.as_ref());
    let activity = Activity {
        scheduled_event_id: id,
        activity_id: a.activity_id.clone(),
        activity_type: a.activity_type.clone().unwrap_or_default().name,
        task_queue: a.task_queue.clone().unwrap_or_default().name,
        schedule_to_close,
        schedule_to_start: duration(a.schedule_to_start_timeout.as_ref()),
        start_to_close: duration(a.start_to_close_timeout.as_ref()),
        heartbeat: duration(a.heartbeat_timeout.as_ref()),
        retry: retry.unwrap_or_default(),
        scheduled_time: time,
        retry_expiration: (!schedule_to_close.is_zero()).then(|| time + schedule_to_close),
        attempt_scheduled_time: time,
        attempt: 1,
        stamp: 1,
        priority: a.priority.clone(),
        ..Activity::default()
    };
    state.activities.insert(id, activity);
}

pub(super) fn cancel_requested(
    state: &mut State,
    id: i64,
    a: &ActivityTaskCancelRequestedEventAttributes,
) {
    if let Some(activity) = state.activities.get_mut(&a.scheduled_event_id) {
        activity.cancel_requested = true;
        activity.cancel_requested_event_id = id;
    }
}

impl State {
    /// Applies the event that closes an activity. An activity of a workflow is removed from the state. A standalone
    /// activity closes its execution, and is kept so that it can be described.
    pub(super) fn close_activity(&mut self, id: i64, status: Status, time: Time) {
        if self.standalone_activity().is_some() {
            self.close_standalone(status, time);
        } else {
            self.activities.remove(&id);
        }
    }
}
