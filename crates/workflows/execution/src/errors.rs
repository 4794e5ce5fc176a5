//! Errors and failures that several features return. The texts are the Temporal server's.

use everspan_proto::{
    enums::{ResourceExhaustedCause, ResourceExhaustedScope},
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
};
use everspan_types::{Error, error_text::WORKFLOW_CLOSING};

/// The error for requests to a closed run.
pub(crate) fn run_closed_error() -> Error {
    Error::not_found("workflow execution already completed")
}

/// The retryable error for calls that arrive while the workflow is trying to close. A retry reaches the workflow's next
/// run, or learns that there is none.
pub(crate) fn workflow_closing() -> Error {
    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::BusyWorkflow,
        scope: ResourceExhaustedScope::Namespace,
        message: format!("workflow operation can not be applied because {WORKFLOW_CLOSING}"),
    }
}

/// The failure of an accepted update whose workflow closed first.
pub(crate) fn workflow_closed_failure() -> Failure {
    server_application_failure(
        "Workflow Update failed because the Workflow completed before the Update completed.",
        "AcceptedUpdateCompletedWorkflow",
    )
}

/// The generic failure for a rejected update whose original failure was not stored.
pub(crate) fn rejected_failure() -> Failure {
    server_application_failure("Workflow Update was rejected by the Workflow.", "UpdateRejected")
}

pub(crate) fn server_application_failure(message: &str, kind: &str) -> Failure {
    Failure {
        message: message.into(),
        source: "Server".into(),
        failure_info: Some(FailureInfo::ApplicationFailureInfo(ApplicationFailureInfo {
            r#type: kind.into(),
            non_retryable: true,
            ..ApplicationFailureInfo::default()
        })),
        ..Failure::default()
    }
}
