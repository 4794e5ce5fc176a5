//! Applies the events that pause and unpause a run.

use everspan_proto::{
    enums::WorkflowExecutionStatus, history::WorkflowExecutionPausedEventAttributes,
};
use everspan_types::Time;

use crate::state::{State, pause::Pause};

/// Applies a paused event.
pub(super) fn apply_paused(
    state: &mut State,
    a: &WorkflowExecutionPausedEventAttributes,
    time: Time,
) {
    state.info.status = WorkflowExecutionStatus::Paused as i32;
    state.info.paused = Some(Pause {
        time,
        identity: a.identity.clone(),
        reason: a.reason.clone(),
        request_id: a.request_id.clone(),
    });
}

/// Applies an unpaused event.
pub(super) fn apply_unpaused(state: &mut State) {
    state.info.status = WorkflowExecutionStatus::Running as i32;
    state.info.paused = None;
}
