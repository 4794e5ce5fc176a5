//! The status of a standalone activity, with the names of the Temporal server.

use std::fmt;

use everspan_proto::enums::{PendingActivityState, WorkflowExecutionStatus as Status};
use everspan_types::Error;

use crate::state::State;

/// Status of a standalone activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StandaloneStatus {
    /// The activity waits for a worker, or for its backoff or start delay to end.
    Scheduled,
    /// A worker is running an attempt.
    Started,
    /// A worker is running an attempt, and a client has requested cancellation.
    CancelRequested,
    /// The activity is paused, and no attempt is running.
    Paused,
    /// A worker is running an attempt, after which the activity pauses.
    PauseRequested,
    /// A worker is running an attempt, after which the activity restarts at attempt 1.
    ResetRequested,
    Closed(Status),
}

impl StandaloneStatus {
    pub(crate) fn of(state: &State) -> Self {
        let activity = state.the_activity().filter(|_| state.is_running());
        let Some(activity) = activity else {
            return StandaloneStatus::Closed(
                Status::try_from(state.info.status).unwrap_or_default(),
            );
        };
        let is_reset = state.standalone_activity().is_some_and(|s| s.reset.is_some());
        match (&activity.started, &activity.paused) {
            (Some(_), _) if activity.cancel_requested => StandaloneStatus::CancelRequested,
            (Some(_), _) if is_reset => StandaloneStatus::ResetRequested,
            (Some(_), Some(_)) => StandaloneStatus::PauseRequested,
            (Some(_), None) => StandaloneStatus::Started,
            (None, Some(_)) => StandaloneStatus::Paused,
            (None, None) => StandaloneStatus::Scheduled,
        }
    }

    /// The error for a call that this status does not allow.
    pub(crate) fn refuse(self, what: &str) -> Error {
        Error::FailedPrecondition(format!("{what} {self}"))
    }

    /// Converts the status to the API's form. Only the response to the next heartbeat shows a pending reset.
    pub(crate) fn run_state(self, is_paused: bool) -> PendingActivityState {
        match self {
            StandaloneStatus::Scheduled => PendingActivityState::Scheduled,
            StandaloneStatus::ResetRequested if is_paused => PendingActivityState::PauseRequested,
            StandaloneStatus::Started | StandaloneStatus::ResetRequested => {
                PendingActivityState::Started
            }
            StandaloneStatus::CancelRequested => PendingActivityState::CancelRequested,
            StandaloneStatus::Paused => PendingActivityState::Paused,
            StandaloneStatus::PauseRequested => PendingActivityState::PauseRequested,
            StandaloneStatus::Closed(_) => PendingActivityState::Unspecified,
        }
    }
}

impl fmt::Display for StandaloneStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StandaloneStatus::Closed(status) => write!(f, "{status:?}"),
            other => write!(f, "{other:?}"),
        }
    }
}
