//! Failures of operations and requests, in the form of the Temporal server.

use everspan_proto::{
    enums::{NexusHandlerErrorRetryBehavior as RetryBehavior, TimeoutType},
    failure::{
        ApplicationFailureInfo, CanceledFailureInfo, Failure, NexusHandlerFailureInfo,
        NexusOperationFailureInfo, TerminatedFailureInfo, TimeoutFailureInfo, failure::FailureInfo,
    },
    history::{HistoryEvent, history_event::Attributes},
    update::outcome::Value,
};

use crate::state::nexus::Operation;

/// Handler error types that are not retryable.
/// (<https://github.com/nexus-rpc/api/blob/main/SPEC.md#predefined-handler-errors>)
const FINAL: [&str; 6] =
    ["BAD_REQUEST", "UNAUTHENTICATED", "UNAUTHORIZED", "NOT_FOUND", "NOT_IMPLEMENTED", "CONFLICT"];

fn failure(message: &str, info: FailureInfo) -> Failure {
    Failure { message: message.to_owned(), failure_info: Some(info), ..Failure::default() }
}

/// Builds a handler error from the server itself.
#[must_use]
pub fn handler_error(kind: &str, message: &str) -> Failure {
    let info = NexusHandlerFailureInfo { r#type: kind.to_owned(), retry_behavior: 0 };
    failure(message, FailureInfo::NexusHandlerFailureInfo(info))
}

/// The error for a handler that did not answer in time.
pub(crate) fn no_answer() -> Failure {
    handler_error("UPSTREAM_TIMEOUT", "upstream timeout")
}

/// True if a request with this failure may be retried.
pub(super) fn is_retryable(failure: &Failure) -> bool {
    let Some(FailureInfo::NexusHandlerFailureInfo(info)) = &failure.failure_info else {
        return true;
    };
    match info.retry_behavior() {
        RetryBehavior::Retryable => true,
        RetryBehavior::NonRetryable => false,
        RetryBehavior::Unspecified => !FINAL.contains(&info.r#type.as_str()),
    }
}

/// Wraps `cause` in the failure that the calling workflow receives for an unsuccessful operation.
#[allow(deprecated)]
pub(super) fn of_operation(operation: &Operation, cause: Failure) -> Failure {
    let info = NexusOperationFailureInfo {
        scheduled_event_id: operation.scheduled_event_id,
        endpoint: operation.endpoint.clone(),
        service: operation.service.clone(),
        operation: operation.operation.clone(),
        operation_id: operation.token.clone(),
        operation_token: operation.token.clone(),
    };
    Failure {
        cause: Some(Box::new(cause)),
        ..failure(
            "nexus operation completed unsuccessfully",
            FailureInfo::NexusOperationExecutionFailureInfo(info),
        )
    }
}

/// The failure cause for an operation that timed out.
pub(super) fn timed_out(kind: TimeoutType) -> Failure {
    let info = TimeoutFailureInfo { timeout_type: kind as i32, ..TimeoutFailureInfo::default() };
    failure("operation timed out", FailureInfo::TimeoutFailureInfo(info))
}

/// True if the failure means that the operation was cancelled.
pub(super) fn is_canceled(failure: &Failure) -> bool {
    matches!(failure.failure_info, Some(FailureInfo::CanceledFailureInfo(_)))
}

/// The failure cause for an operation whose handler workflow or update ended with this event. None if it succeeded.
pub(super) fn of_close(event: &HistoryEvent) -> Option<Failure> {
    Some(match event.attributes.as_ref()? {
        Attributes::WorkflowExecutionCompletedEventAttributes(_) => return None,
        Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
            match a.outcome.as_ref().and_then(|outcome| outcome.value.as_ref()) {
                Some(Value::Failure(failure)) => failure.clone(),
                _ => return None,
            }
        }
        Attributes::WorkflowExecutionFailedEventAttributes(a) => {
            a.failure.clone().unwrap_or_default()
        }
        Attributes::WorkflowExecutionCanceledEventAttributes(a) => failure(
            "operation canceled",
            FailureInfo::CanceledFailureInfo(CanceledFailureInfo {
                details: a.details.clone(),
                ..CanceledFailureInfo::default()
            }),
        ),
        Attributes::WorkflowExecutionTimedOutEventAttributes(_) => failure(
            "operation exceeded internal timeout",
            FailureInfo::TimeoutFailureInfo(TimeoutFailureInfo::default()),
        ),
        _ => failure(
            "operation terminated",
            FailureInfo::TerminatedFailureInfo(TerminatedFailureInfo::default()),
        ),
    })
}

/// Builds a non-retryable application failure.
pub(super) fn final_failure(kind: &str, message: &str) -> Failure {
    let info = ApplicationFailureInfo {
        r#type: kind.into(),
        non_retryable: true,
        ..ApplicationFailureInfo::default()
    };
    failure(message, FailureInfo::ApplicationFailureInfo(info))
}
