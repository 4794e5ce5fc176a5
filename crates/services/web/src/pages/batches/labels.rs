//! Labels for the kinds of batch jobs, and icons for their states.

use everspan_proto::enums::{BatchOperationState as State, BatchOperationType as Kind};

use crate::pieces::mark::Mark;

/// Marks the ID of a job that retries workflows. The API reports its type as an update of options.
pub(crate) const RETRY_JOB_PREFIX: &str = "retry-now-";

/// What a batch job does, in words.
pub(super) fn operation_label(kind: Kind, job_id: &str) -> &'static str {
    #[allow(deprecated, reason = "jobs of earlier releases")]
    match kind {
        Kind::Terminate | Kind::TerminateWorkflow => "Terminates workflows",
        Kind::Cancel | Kind::CancelWorkflow => "Cancels workflows",
        Kind::Signal | Kind::SignalWorkflow => "Signals workflows",
        Kind::Delete | Kind::DeleteWorkflow => "Deletes workflows",
        Kind::Reset | Kind::ResetWorkflow => "Resets workflows",
        Kind::CancelActivity => "Cancels activities",
        Kind::TerminateActivity => "Terminates activities",
        Kind::DeleteActivity => "Deletes activities",
        Kind::CancelNexusOperation => "Cancels Nexus operations",
        Kind::TerminateNexusOperation => "Terminates Nexus operations",
        Kind::DeleteNexusOperation => "Deletes Nexus operations",
        Kind::UpdateWorkflowExecutionOptions if job_id.starts_with(RETRY_JOB_PREFIX) => {
            "Retries workflows"
        }
        _ => "Changes options",
    }
}

pub(super) fn mark(state: State) -> Mark {
    match state {
        State::Running | State::Unspecified => Mark::Works,
        State::Completed => Mark::Completed,
        State::Failed => Mark::Failed,
    }
}
