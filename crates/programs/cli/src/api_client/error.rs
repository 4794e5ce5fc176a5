//! Why a command over Temporal's API fails.

use std::{io, time::Duration};

use everspan_client::connect;
use tonic::Status;

pub(crate) type Result<T> = std::result::Result<T, ClientError>;

/// The messages are for the user.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// Flags that do not go together. The process ends with exit code 2, as after other wrong flags.
    #[error("{0}")]
    Usage(&'static str),
    /// A mistake in flags, variables or files. Nothing was changed.
    #[error("{0}")]
    Input(String),
    #[error("{0}")]
    Connect(String),
    #[error("{}", connect::message_of(.0))]
    Call(Status),
    /// The server answered, but not with what the user hoped for.
    #[error("{0}")]
    Outcome(String),
    #[error("{0} took longer than {1:?}")]
    Timeout(&'static str, Duration),
    /// The reader of the output has had enough. The process ends quietly.
    #[error("the output is closed")]
    ClosedPipe,
    #[error("cannot write the output: {0}")]
    Write(io::Error),
    #[error("cannot write JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
}

impl ClientError {
    /// True for a refusal by the server with this code.
    pub(crate) fn has_code(&self, code: tonic::Code) -> bool {
        matches!(self, Self::Call(status) if status.code() == code)
    }
}
