//! Standalone activities in the form of the API.

use everspan_proto::{
    activity::{
        ActivityExecutionInfo, ActivityExecutionOutcome, activity_execution_outcome::Value,
    },
    common::{self, ActivityType, ResolvedPrincipal},
    enums::{ActivityExecutionStatus, TimeoutType, WorkflowExecutionStatus as Status},
    failure::{Failure, failure::FailureInfo},
    history::{HistoryEvent, history_event::Attributes},
    workflowservice::{DescribeActivityExecutionRequest, DescribeActivityExecutionResponse},
};
use everspan_types::{Principal, Time};

use crate::{
    activity::StandaloneStatus,
    convert::{proto_duration, some_duration},
    nexus::link,
    outcome::{activity_outcome, without_source},
    standalone::LongPollToken,
    standalone_id::id_of,
    state::{Activity, State},
};

/// Converts the status of the execution to the API's activity status.
#[must_use]
pub fn status(of: Status) -> ActivityExecutionStatus {
    match of {
        Status::Running | Status::ContinuedAsNew => ActivityExecutionStatus::Running,
        Status::Completed => ActivityExecutionStatus::Completed,
        Status::Failed => ActivityExecutionStatus::Failed,
        Status::Canceled => ActivityExecutionStatus::Canceled,
        Status::Terminated => ActivityExecutionStatus::Terminated,
        Status::TimedOut => ActivityExecutionStatus::TimedOut,
        Status::Paused => ActivityExecutionStatus::Paused,
        Status::Unspecified => ActivityExecutionStatus::Unspecified,
    }
}

/// The failure of the last failed attempt, which may have closed the activity.
fn last_failure(
    activity: &Activity,
    outcome: Option<&ActivityExecutionOutcome>,
) -> Option<Failure> {
    let is_of_attempt = |failure: &&Failure| match &failure.failure_info {
        Some(FailureInfo::TimeoutFailureInfo(info)) => {
            matches!(info.timeout_type(), TimeoutType::StartToClose | TimeoutType::Heartbeat)
        }
        Some(FailureInfo::CanceledFailureInfo(_) | FailureInfo::TerminatedFailureInfo(_)) => false,
        _ => true,
    };
    match outcome.and_then(|outcome| outcome.value.as_ref()) {
        Some(Value::Failure(failure)) if is_of_attempt(&failure) => Some(failure.clone()),
        _ => activity.last_failure.clone().map(without_source),
    }
}

/// The response to DescribeActivityExecution at `now`. `events` is the whole history of the activity.
#[must_use]
pub fn describe(
    state: &State,
    events: &[HistoryEvent],
    now: Time,
    request: &DescribeActivityExecutionRequest,
) -> DescribeActivityExecutionResponse {
    let run_id = state.info.run_id.to_string();
    let outcome = events.last().and_then(|last| activity_outcome(state, last));
    let scheduled = match events.first().and_then(|event| event.attributes.as_ref()) {
        Some(Attributes::ActivityTaskScheduledEventAttributes(a)) => Some(a),
        _ => None,
    };
    let mut info = describe_info(state, now);
    info.header = scheduled.and_then(|a| a.header.clone());
    info.user_metadata = events.first().and_then(|event| event.user_metadata.clone());
    info.links = link::of_history(events);
    let principal = |event: Option<&HistoryEvent>| event?.principal.clone().map(resolved_principal);
    info.started_by_principal = principal(events.first());
    info.closed_by_principal = principal(events.last().filter(|_| !state.is_running()));
    if let Some(activity) = state.the_activity() {
        if request.include_heartbeat_details {
            info.heartbeat_details.clone_from(&activity.heartbeat_details);
        }
        if request.include_last_failure {
            info.last_failure = last_failure(activity, outcome.as_ref());
        }
    }
    if let Some(Attributes::ActivityTaskCompletedEventAttributes(a)) =
        events.last().and_then(|event| event.attributes.as_ref())
    {
        info.last_worker_identity.clone_from(&a.identity);
    }
    let seen = LongPollToken { run_id: state.info.run_id, transitions: state.info.transitions };
    DescribeActivityExecutionResponse {
        run_id,
        info: Some(info),
        input: scheduled.filter(|_| request.include_input).and_then(|a| a.input.clone()),
        outcome: outcome.filter(|_| request.include_outcome),
        long_poll_token: if state.is_running() { seen.to_bytes() } else { bytes::Bytes::new() },
        callbacks: state.callbacks_of_activity(),
    }
}

fn resolved_principal(principal: common::Principal) -> ResolvedPrincipal {
    ResolvedPrincipal { r#type: principal.r#type, name_at_write_time: principal.name }
}

/// The part of the description that does not need the history.
fn describe_info(state: &State, now: Time) -> ActivityExecutionInfo {
    let i = &state.info;
    let (standalone, activity) =
        (state.standalone_activity().cloned(), state.the_activity().cloned());
    let (standalone, a) = (standalone.unwrap_or_default(), activity.unwrap_or_default());
    let standing = StandaloneStatus::of(state);
    let waits = standing == StandaloneStatus::Scheduled;
    let next = Some(a.attempt_scheduled_time).filter(|at| waits && *at > now);
    let ended = a.last_attempt_complete_time.filter(|_| a.attempt > 1);
    let has_no_attempt = state.is_running() && a.started.is_none();
    let last_worker = state.activity_workers.last.as_ref().map(Principal::to_proto);
    let completed = (i.status == Status::Completed as i32).then_some(i.close_time).flatten();
    ActivityExecutionInfo {
        activity_id: id_of(&i.workflow_id).to_owned(),
        run_id: i.run_id.to_string(),
        activity_type: Some(ActivityType { name: a.activity_type.clone() }),
        status: status(state.activity_status()) as i32,
        run_state: standing.run_state(a.paused.is_some()) as i32,
        task_queue: a.task_queue.clone(),
        schedule_to_close_timeout: Some(proto_duration(a.schedule_to_close)),
        schedule_to_start_timeout: Some(proto_duration(a.schedule_to_start)),
        start_to_close_timeout: Some(proto_duration(a.start_to_close)),
        heartbeat_timeout: Some(proto_duration(a.heartbeat)),
        retry_policy: Some(a.retry.to_proto()),
        last_heartbeat_time: a.last_heartbeat_time.map(Time::to_proto),
        last_started_time: standalone.last_started.filter(|_| !has_no_attempt).map(Time::to_proto),
        attempt: a.attempt,
        execution_duration: i.close_time.map(|closed| proto_duration(closed.since(i.start_time))),
        schedule_time: Some(i.start_time.to_proto()),
        expiration_time: a.expiration().map(Time::to_proto),
        close_time: i.close_time.map(Time::to_proto),
        last_worker_identity: a.last_worker_identity.clone(),
        current_retry_interval: next.zip(ended).map(|(at, from)| proto_duration(at.since(from))),
        last_attempt_complete_time: completed.or(a.last_attempt_complete_time).map(Time::to_proto),
        next_attempt_schedule_time: next.map(Time::to_proto),
        priority: a.priority.clone(),
        state_transition_count: i.transitions,
        state_size_bytes: i.history_bytes,
        search_attributes: Some(state.shown_attributes()),
        canceled_reason: standalone.endings.cancel.map(|cancel| cancel.reason).unwrap_or_default(),
        total_heartbeat_count: standalone.heartbeats,
        start_delay: some_duration(standalone.start_delay),
        execution_time: Some(i.execution_time.to_proto()),
        sdk_name: state.worker_sdk.name.clone(),
        sdk_version: state.worker_sdk.version.clone(),
        propagated_nexus_serialization_context: state.nexus_context(),
        eager_execution_accepted: state.activity_workers.is_first_eager,
        last_worker_principal: last_worker.map(resolved_principal),
        ..ActivityExecutionInfo::default()
    }
}
