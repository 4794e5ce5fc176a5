//! Why a migration stops.

use tonic::{Code, Status};

/// An error of a migration. Its text is for the user.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A server refused a call, or did not answer.
    #[error("{address}: {call}: {message}")]
    Call {
        address: String,
        /// Name of the RPC.
        call: &'static str,
        code: Code,
        message: String,
    },
    /// The command is invalid, or cannot continue.
    #[error("{0}")]
    Invalid(String),
    /// A workflow cannot move until a worker of the old server has finished its activity.
    #[error(
        "the activity {activity_type:?} of the workflow {workflow_id:?} is running: repeat the command when it has \
         finished, or pass --async-activity {activity_type:?} if another service completes it"
    )]
    RunningActivity { workflow_id: String, activity_type: String },
    #[error("{path}: {reason}")]
    File { path: String, reason: String },
}

impl Error {
    pub(crate) fn call(address: &str, call: &'static str, status: &Status) -> Self {
        let message = match status.message() {
            "" => format!("{:?}", status.code()),
            _ if status.code() == Code::NotFound => everspan_client::connect::message_of(status),
            text => text.to_owned(),
        };
        Self::Call { address: address.to_owned(), call, code: status.code(), message }
    }

    pub(crate) fn file(path: &std::path::Path, reason: impl std::fmt::Display) -> Self {
        Self::File { path: path.display().to_string(), reason: reason.to_string() }
    }

    /// True if the server does not have what the call names.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Call { code: Code::NotFound, .. })
    }

    /// True if a run cannot be imported because another run has its run ID.
    pub(crate) fn is_run_id_taken(&self) -> bool {
        matches!(self, Self::Call { code: Code::AlreadyExists, .. })
    }

    /// True if the server does not support the call or this use of it, or denies it to all users.
    pub(crate) fn is_unsupported(&self) -> bool {
        matches!(
            self,
            Self::Call {
                code: Code::Unimplemented | Code::InvalidArgument | Code::PermissionDenied,
                ..
            }
        )
    }

    /// True if the call has had no effect, and never will.
    pub(crate) fn is_definite(&self) -> bool {
        match self {
            Self::Call { code, .. } => matches!(
                code,
                Code::InvalidArgument
                    | Code::NotFound
                    | Code::FailedPrecondition
                    | Code::PermissionDenied
            ),
            _ => true,
        }
    }

    /// True if the whole migration has to stop, since other runs would fail in the same way.
    #[must_use]
    pub fn is_of_all(&self) -> bool {
        matches!(
            self,
            Self::Call {
                code: Code::Unavailable
                    | Code::DeadlineExceeded
                    | Code::PermissionDenied
                    | Code::Unauthenticated
                    | Code::Unimplemented,
                ..
            }
        )
    }
}

/// A result of this crate.
pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Turns the error for a missing entity into `None`.
pub(crate) fn none_if_missing<T>(answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Err(error) if error.is_not_found() => Ok(None),
        answer => answer.map(Some),
    }
}
