//! Standalone Nexus operations in the form of the API.

use everspan_proto::{
    enums::{
        NexusOperationExecutionStatus, NexusOperationWaitStage as Stage,
        PendingNexusOperationState, WorkflowExecutionStatus as Status,
    },
    history::{HistoryEvent, history_event::Attributes},
    nexus_api::{NexusOperationExecutionCancellationInfo, NexusOperationExecutionInfo},
    workflow::NexusOperationCancellationInfo,
    workflowservice::{
        DescribeNexusOperationExecutionRequest, DescribeNexusOperationExecutionResponse,
        PollNexusOperationExecutionResponse,
        describe_nexus_operation_execution_response::Outcome as Described,
        poll_nexus_operation_execution_response::Outcome as Polled,
    },
};
use everspan_types::Time;

use crate::{
    convert::proto_duration,
    nexus::link,
    outcome::{OperationOutcome, operation_outcome},
    standalone::LongPollToken,
    standalone_id::id_of,
    state::State,
};

/// Converts the status of the execution to the API's operation status.
#[must_use]
pub fn status(of: Status) -> NexusOperationExecutionStatus {
    match of {
        Status::Running | Status::Paused | Status::ContinuedAsNew => {
            NexusOperationExecutionStatus::Running
        }
        Status::Completed => NexusOperationExecutionStatus::Completed,
        Status::Failed => NexusOperationExecutionStatus::Failed,
        Status::Canceled => NexusOperationExecutionStatus::Canceled,
        Status::Terminated => NexusOperationExecutionStatus::Terminated,
        Status::TimedOut => NexusOperationExecutionStatus::TimedOut,
        Status::Unspecified => NexusOperationExecutionStatus::Unspecified,
    }
}

/// The stage of an operation; unspecified before its start.
#[must_use]
pub fn stage(state: &State) -> Stage {
    if !state.is_running() {
        return Stage::Closed;
    }
    let is_started = state.the_operation().is_some_and(|o| o.started_time.is_some());
    if is_started { Stage::Started } else { Stage::Unspecified }
}

/// The response to PollNexusOperationExecution. `last` is the last event of the operation's history.
#[must_use]
pub fn poll(state: &State, last: &HistoryEvent) -> PollNexusOperationExecutionResponse {
    PollNexusOperationExecutionResponse {
        run_id: state.info.run_id.to_string(),
        wait_stage: stage(state) as i32,
        operation_token: state.the_operation().map(|o| o.token.clone()).unwrap_or_default(),
        outcome: operation_outcome(state, last).map(|outcome| match outcome {
            OperationOutcome::Result(result) => Polled::Result(result),
            OperationOutcome::Failure(failure) => Polled::Failure(*failure),
        }),
        propagated_nexus_serialization_context: state.the_operation().map(|o| {
            everspan_proto::nexus_api::PropagatedSerializationContext {
                endpoint: o.endpoint.clone(),
                service: o.service.clone(),
                operation: o.operation.clone(),
            }
        }),
    }
}

/// The response to DescribeNexusOperationExecution at `now`. `events` is the whole history of the operation.
#[must_use]
pub fn describe(
    state: &State,
    events: &[HistoryEvent],
    now: Time,
    request: &DescribeNexusOperationExecutionRequest,
) -> DescribeNexusOperationExecutionResponse {
    let scheduled = match events.first().and_then(|event| event.attributes.as_ref()) {
        Some(Attributes::NexusOperationScheduledEventAttributes(a)) => Some(a),
        _ => None,
    };
    let mut info = describe_info(state, now);
    info.nexus_header = scheduled.map(|a| a.nexus_header.clone()).unwrap_or_default();
    info.user_metadata = events.first().and_then(|event| event.user_metadata.clone());
    info.links = link::of_history(events);
    let outcome = events.last().filter(|_| request.include_outcome);
    let seen = LongPollToken { run_id: state.info.run_id, transitions: state.info.transitions };
    DescribeNexusOperationExecutionResponse {
        run_id: state.info.run_id.to_string(),
        info: Some(info),
        input: scheduled.filter(|_| request.include_input).and_then(|a| a.input.clone()),
        outcome: outcome.and_then(|last| outcome_of(state, last)),
        long_poll_token: if state.is_running() { seen.to_bytes() } else { bytes::Bytes::new() },
        completion_callbacks: state.callbacks_of_operation(),
    }
}

fn outcome_of(state: &State, last: &HistoryEvent) -> Option<Described> {
    operation_outcome(state, last).map(|outcome| match outcome {
        OperationOutcome::Result(result) => Described::Result(result),
        OperationOutcome::Failure(failure) => Described::Failure(*failure),
    })
}

/// The part of the description that does not need the history.
fn describe_info(state: &State, now: Time) -> NexusOperationExecutionInfo {
    let i = &state.info;
    let standalone = state.standalone_operation.as_ref().cloned().unwrap_or_default();
    let operation = state.the_operation().cloned().unwrap_or_default();
    let shown = operation.describe();
    let status = status(Status::try_from(i.status).unwrap_or_default());
    let state_of_running = if state.is_running() { shown.state } else { 0 };
    let waits = [PendingNexusOperationState::BackingOff, PendingNexusOperationState::Blocked]
        .iter()
        .any(|state| *state as i32 == state_of_running);
    let (reason, cancel) = (standalone.endings.cancel, operation.cancel.as_ref());
    let cancellation = shown.cancellation_info.zip(cancel).map(|(info, cancel)| {
        let reason = reason.map(|cancel| cancel.reason).unwrap_or_default();
        describe_cancellation(info, cancel.request.started_attempts(), reason)
    });
    let expiration = (!operation.schedule_to_close.is_zero())
        .then(|| (i.start_time + operation.schedule_to_close).to_proto());
    NexusOperationExecutionInfo {
        operation_id: id_of(&i.workflow_id).to_owned(),
        run_id: i.run_id.to_string(),
        endpoint: shown.endpoint,
        service: shown.service,
        operation: shown.operation,
        status: status as i32,
        state: state_of_running,
        schedule_to_close_timeout: shown.schedule_to_close_timeout,
        schedule_to_start_timeout: shown.schedule_to_start_timeout,
        start_to_close_timeout: shown.start_to_close_timeout,
        attempt: operation.start.started_attempts(),
        schedule_time: Some(i.start_time.to_proto()),
        expiration_time: expiration,
        close_time: i.close_time.map(Time::to_proto),
        last_attempt_complete_time: shown.last_attempt_complete_time,
        last_attempt_failure: shown.last_attempt_failure,
        next_attempt_schedule_time: shown.next_attempt_schedule_time.filter(|_| waits),
        execution_duration: Some(proto_duration(i.close_time.unwrap_or(now).since(i.start_time))),
        cancellation_info: cancellation,
        blocked_reason: shown.blocked_reason,
        request_id: operation.request_id,
        operation_token: operation.token,
        state_transition_count: i.transitions,
        search_attributes: Some(state.shown_attributes()),
        identity: standalone.identity,
        state_size_bytes: i.history_bytes,
        ..NexusOperationExecutionInfo::default()
    }
}

fn describe_cancellation(
    info: NexusOperationCancellationInfo,
    attempt: i32,
    reason: String,
) -> NexusOperationExecutionCancellationInfo {
    NexusOperationExecutionCancellationInfo {
        requested_time: info.requested_time,
        state: info.state,
        attempt,
        last_attempt_complete_time: info.last_attempt_complete_time,
        last_attempt_failure: info.last_attempt_failure,
        next_attempt_schedule_time: info.next_attempt_schedule_time,
        blocked_reason: info.blocked_reason,
        reason,
    }
}
