use everspan_proto::{
    enums::{ResourceExhaustedCause, ResourceExhaustedScope},
    failure::Failure,
};
use serde::{Deserialize, Serialize};

use crate::{ShardId, Slots, wire};

/// The error that answers a failed call. Each variant has one gRPC code and one detail type. The gateway
/// converts it to a status, in one table.
#[derive(Debug, Clone, PartialEq, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// INVALID_ARGUMENT: the request can never succeed as it is.
    #[error("{0}")]
    InvalidArgument(String),
    /// NOT_FOUND with `NotFoundFailure`.
    #[error("{0}")]
    NotFound(String),
    /// NOT_FOUND with `NamespaceNotFoundFailure`; holds the name.
    #[error("Namespace {0} is not found.")]
    NamespaceNotFound(String),
    /// FAILED_PRECONDITION with `NamespaceInvalidStateFailure`: the namespace is deprecated or deleted.
    #[error(
        "Namespace has invalid state: {}. Must be Registered{}.",
        if *is_deleted { "Deleted" } else { "Deprecated" },
        if *takes_deprecated { " or Deprecated" } else { "" }
    )]
    NamespaceInvalidState {
        namespace: String,
        /// True if it is deleted, false if it is deprecated.
        is_deleted: bool,
        /// True if the call also accepts a deprecated namespace.
        takes_deprecated: bool,
    },
    /// ALREADY_EXISTS with `NamespaceAlreadyExistsFailure`.
    #[error("{0}")]
    NamespaceAlreadyExists(String),
    /// ALREADY_EXISTS with `WorkflowExecutionAlreadyStartedFailure`.
    #[error("{message}")]
    AlreadyStarted {
        /// Names the workflow ID and the run ID.
        message: String,
        /// Request ID of the start that made the run.
        start_request_id: String,
        /// The existing run.
        run_id: String,
        /// The first run of its chain.
        first_run_id: String,
    },
    /// ALREADY_EXISTS without details.
    #[error("{0}")]
    AlreadyExists(String),
    /// INVALID_ARGUMENT with `QueryFailedFailure`: the worker answered with a failure.
    #[error("{message}")]
    QueryFailed {
        /// The worker's message.
        message: String,
        /// The worker's failure, if it sent one.
        #[serde(with = "wire::optional")]
        failure: Option<Box<Failure>>,
    },
    /// FAILED_PRECONDITION.
    #[error("{0}")]
    FailedPrecondition(String),
    /// FAILED_PRECONDITION with `WorkflowNotReadyFailure`.
    #[error("{0}")]
    WorkflowNotReady(String),
    /// RESOURCE_EXHAUSTED with `ResourceExhaustedFailure`.
    #[error("{message}")]
    ResourceExhausted {
        /// What was exhausted.
        #[serde(with = "wire::enumeration")]
        cause: ResourceExhaustedCause,
        /// The namespace or the whole system.
        #[serde(with = "wire::enumeration")]
        scope: ResourceExhaustedScope,
        message: String,
    },
    /// PERMISSION_DENIED with `PermissionDeniedFailure`.
    #[error("{0}")]
    PermissionDenied(String),
    /// UNAVAILABLE: another attempt may succeed. This one may have taken effect, so repeat only idempotent calls.
    #[error("{0}")]
    Unavailable(String),
    /// UNAVAILABLE: the replica does not lead the shard, and did nothing. The calling node searches for the leader.
    /// Callers see this error only if there is none for long.
    #[error("shard {shard} has no leader on this node")]
    Moved {
        shard: ShardId,
        /// The leader's node, as far as the replica knows; 0 if it does not.
        leader: u64,
    },
    /// UNAVAILABLE: the shard does not own the workflow's slot, and did nothing. The calling node retries at the owner.
    /// Callers see this error only if that takes too long.
    #[error("hash slots {slots} belong to shard {shard}")]
    Elsewhere {
        /// Slots around the workflow's.
        slots: Slots,
        /// The shard that owns them, or soon will, as far as the answering one knows.
        shard: ShardId,
    },
    /// UNIMPLEMENTED: this release does not support it; see docs/reference/compatibility.md.
    #[error("{0}")]
    Unimplemented(String),
    /// DEADLINE_EXCEEDED.
    #[error("{0}")]
    DeadlineExceeded(String),
    /// The code of the first error that is not [`Error::OperationAborted`], with
    /// `MultiOperationExecutionFailure`. It has one entry for each operation, `None` for a successful one.
    #[error("Update-with-Start could not be executed.")]
    MultiOperation(#[serde(deserialize_with = "wire::nested::<4, _, _>")] Box<[Option<Error>; 2]>),
    /// ABORTED with `MultiOperationExecutionAborted`: another operation of the same call failed.
    #[error("Operation was aborted.")]
    OperationAborted,
    /// INTERNAL: a bug or damaged data; the message says what was found.
    #[error("{0}")]
    Internal(String),
    /// INTERNAL: a row on the replica's disk is damaged, and the replica did nothing. Another replica should take the
    /// lead, so the calling node retries. Callers see this error only if no replica can answer.
    #[error("{0}")]
    Damaged(String),
    /// ALREADY_EXISTS with `ActivityExecutionAlreadyStartedFailure`.
    #[error("activity execution already started")]
    ActivityAlreadyStarted {
        /// Request ID of the start that made the activity.
        start_request_id: String,
        /// The existing activity.
        run_id: String,
    },
    /// ALREADY_EXISTS with `NexusOperationExecutionAlreadyStartedFailure`.
    #[error(
        "nexus operation execution already started: request_id={start_request_id}, run_id={run_id}"
    )]
    OperationAlreadyStarted {
        /// Request ID of the start that made the operation.
        start_request_id: String,
        /// The existing operation.
        run_id: String,
    },
    /// ABORTED with `WorkflowTaskCompletionBufferLostFailure`: pages of a worker's answer are missing. The
    /// worker sends all of them again.
    #[error("{0}")]
    PagesLost(String),
    /// FAILED_PRECONDITION with `NamespaceInvalidStateFailure`; holds the name.
    #[error(
        "Namespace {0} has invalid state: SoftDeleted. Must be Registered. RestoreNamespace restores it."
    )]
    NamespaceSoftDeleted(String),
    /// UNAVAILABLE: the shard cannot tell whether an earlier attempt took effect, so the server must not repeat the call.
    #[error("the shard's response was lost, and the call may have taken effect")]
    OutcomeUnknown,
}

impl Error {
    /// [`Error::InvalidArgument`] from anything printable.
    pub fn invalid(message: impl Into<String>) -> Self {
        Error::InvalidArgument(message.into())
    }
    /// [`Error::NotFound`] from anything printable.
    pub fn not_found(message: impl Into<String>) -> Self {
        Error::NotFound(message.into())
    }
    /// [`Error::Internal`] from anything printable.
    pub fn internal(message: impl Into<String>) -> Self {
        Error::Internal(message.into())
    }
    /// [`Error::Unavailable`] from anything printable.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Error::Unavailable(message.into())
    }
}

/// The outcome of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl From<crate::panics::ContainedPanic> for Error {
    fn from(panic: crate::panics::ContainedPanic) -> Self {
        Self::internal(panic.to_string())
    }
}
