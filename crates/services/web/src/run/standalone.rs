//! The state of standalone activities and Nexus operations.

use everspan_proto::{
    activity::{
        ActivityExecutionInfo, ActivityExecutionOutcome, activity_execution_outcome::Value,
    },
    enums::{PendingActivityState, PendingNexusOperationState, WorkflowExecutionStatus as Status},
    failure::Failure,
    nexus_api::NexusOperationExecutionInfo,
};
use everspan_types::{Time, failure::is_benign};

use super::{
    failure,
    state::{RunState, bare, is_open},
};
use crate::{
    listing::{activity_status, operation_status},
    pieces::{line::Sentence, mark::Mark, time},
};

/// The state of an execution whose last attempt failed: the error, and the time of the next attempt.
fn failing_state(failure: &Failure, attempt: i32, next: Option<Time>, now: Time) -> RunState {
    let next = next.filter(|next| *next > now);
    let verb = if is_benign(failure) { "Waiting" } else { "Failing" };
    let line = Sentence::new(format!("{verb}: {}", failure::headline(failure)));
    let line = match next {
        Some(next) => line.plain(format!(". Attempt {attempt} {}", time::relative(next, now))),
        None => line,
    };
    RunState::new(Mark::Waits, line)
}

/// The state of a closed execution, with its failure or the reason for its cancellation.
fn closed_state(status: Status, failure: Option<&Failure>, reason: &str) -> RunState {
    let state = bare(status);
    let line = match (status, failure) {
        (Status::Failed, Some(failure)) => {
            state.line.plain(format!(": {}", failure::headline(failure)))
        }
        _ if reason.is_empty() => state.line,
        _ => state.line.plain(format!(": {reason}")),
    };
    RunState { line, ..state }
}

/// The failure in an activity's outcome.
pub(crate) fn failure_in(outcome: Option<&ActivityExecutionOutcome>) -> Option<&Failure> {
    match outcome?.value.as_ref()? {
        Value::Failure(failure) => Some(failure),
        Value::Result(_) => None,
    }
}

/// Describes the state of a standalone activity.
pub(crate) fn activity(
    info: &ActivityExecutionInfo,
    outcome: Option<&ActivityExecutionOutcome>,
    now: Time,
) -> RunState {
    let status = activity_status(info.status());
    if !is_open(status) {
        return closed_state(status, failure_in(outcome), &info.canceled_reason);
    }
    let next = time::read(info.next_attempt_schedule_time.as_ref());
    match info.run_state() {
        PendingActivityState::Paused | PendingActivityState::PauseRequested => {
            RunState::new(Mark::Paused, Sentence::new("Paused"))
        }
        PendingActivityState::Started => {
            let worker = info.last_worker_identity.as_str();
            let line = Sentence::new("Running");
            let line = if worker.is_empty() { line } else { line.plain(" on ").strong(worker) };
            RunState::new(Mark::Works, line)
        }
        PendingActivityState::CancelRequested => {
            RunState::new(Mark::Works, Sentence::new("Cancel requested"))
        }
        PendingActivityState::Scheduled | PendingActivityState::Unspecified => {
            match &info.last_failure {
                Some(failure) => failing_state(failure, info.attempt, next, now),
                None => {
                    let line =
                        Sentence::new("Waiting for a worker of queue ").strong(&info.task_queue);
                    RunState::new(Mark::Waits, line)
                }
            }
        }
    }
}

/// Describes the state of a standalone Nexus operation. `failure` is the outcome of a closed one.
pub(crate) fn operation(
    info: &NexusOperationExecutionInfo,
    failure: Option<&Failure>,
    now: Time,
) -> RunState {
    let status = operation_status(info.status());
    if !is_open(status) {
        let reason = info.cancellation_info.as_ref().map_or("", |c| c.reason.as_str());
        return closed_state(status, failure, reason);
    }
    let next = time::read(info.next_attempt_schedule_time.as_ref());
    match (info.state(), &info.last_attempt_failure) {
        (PendingNexusOperationState::Started, _) => {
            RunState::new(Mark::Works, Sentence::new("Running"))
        }
        (PendingNexusOperationState::Blocked, _) => {
            RunState::new(Mark::Waits, Sentence::new(format!("Waiting: {}", info.blocked_reason)))
        }
        (_, Some(failure)) => failing_state(failure, info.attempt, next, now),
        _ => {
            let line = Sentence::new("Waiting for endpoint ").strong(&info.endpoint);
            RunState::new(Mark::Waits, line)
        }
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::enums::ActivityExecutionStatus as ActivityStatus;

    use super::{super::step_labels::tests::at, *};

    fn connection_failure() -> Failure {
        Failure { message: "connection refused".into(), ..Failure::default() }
    }

    #[test]
    fn standalone_activity_status_shows_waiting_retrying_and_running() {
        let mut info = ActivityExecutionInfo {
            status: ActivityStatus::Running as i32,
            run_state: PendingActivityState::Scheduled as i32,
            task_queue: "stock".into(),
            ..Default::default()
        };
        let text = |info: &ActivityExecutionInfo| {
            let state = activity(info, None, at(0));
            (state.mark, state.line.text())
        };
        assert_eq!(text(&info), (Mark::Waits, "Waiting for a worker of queue stock".into()));
        info.last_failure = Some(connection_failure());
        info.attempt = 3;
        info.next_attempt_schedule_time = Some(at(60_000).to_proto());
        assert_eq!(
            text(&info),
            (Mark::Waits, "Failing: connection refused. Attempt 3 in 1 min".into())
        );
        info.set_run_state(PendingActivityState::Started);
        assert_eq!(text(&info), (Mark::Works, "Running".into()));
    }

    #[test]
    fn failed_standalone_activity_status_includes_failure_message() {
        let info =
            ActivityExecutionInfo { status: ActivityStatus::Failed as i32, ..Default::default() };
        let outcome = ActivityExecutionOutcome {
            value: Some(Value::Failure(connection_failure())),
            ..Default::default()
        };
        assert_eq!(
            activity(&info, Some(&outcome), at(0)).line.text(),
            "Failed: connection refused"
        );
    }
}
