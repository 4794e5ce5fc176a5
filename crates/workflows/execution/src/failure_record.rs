//! Builds the [`FailureRecord`] that summarizes why a run failed.

use everspan_proto::{
    enums::RetryState,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::failure::FailureRecord;

use crate::{
    external::CLOSED_BY_PARENT,
    finish::close::{DELETED, REPLACED_BY_NEW_RUN},
    state::State,
    transaction::SERVER_IDENTITY,
};

/// The failure record of a workflow that `events` closed. `None` if it neither failed nor timed out.
#[must_use]
pub fn failure_record(state: &State, events: &[HistoryEvent]) -> Option<FailureRecord> {
    Some(with_running_steps(state, events.iter().rev().find_map(FailureRecord::of_close)?))
}

/// The failure record of a workflow that the server terminated for exceeding a limit. `None` for any other close.
#[must_use]
pub fn exceeded_limit_record(state: &State, events: &[HistoryEvent]) -> Option<FailureRecord> {
    let terminated = events.iter().rev().find_map(|event| match &event.attributes {
        Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a)) => Some(a),
        _ => None,
    })?;
    let reason = terminated.reason.as_str();
    let is_requested = terminated.identity != SERVER_IDENTITY
        || [CLOSED_BY_PARENT, DELETED, REPLACED_BY_NEW_RUN].contains(&reason);
    (!is_requested).then(|| with_running_steps(state, FailureRecord::of_exceeded_limit(reason)))
}

/// True if `events` close a run, and its retry policy starts another. The next run of a cron schedule is not a retry.
#[must_use]
pub fn will_retry(events: &[HistoryEvent]) -> bool {
    let is_retry =
        |state: RetryState, next: &str| state == RetryState::InProgress && !next.is_empty();
    events.iter().any(|event| match &event.attributes {
        Some(Attributes::WorkflowExecutionFailedEventAttributes(a)) => {
            is_retry(a.retry_state(), &a.new_execution_run_id)
        }
        Some(Attributes::WorkflowExecutionTimedOutEventAttributes(a)) => {
            is_retry(a.retry_state(), &a.new_execution_run_id)
        }
        _ => false,
    })
}

fn with_running_steps(state: &State, mut record: FailureRecord) -> FailureRecord {
    state.activities.values().for_each(|activity| record.add_running(&activity.activity_type));
    state.children.values().for_each(|child| record.add_running(&child.workflow_type));
    state.nexus.values().for_each(|operation| record.add_running(&operation.full_name()));
    record
}
