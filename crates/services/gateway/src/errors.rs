//! The table that maps errors to gRPC statuses with the API's details.
//!
//! A status travels in headers, which contain its text twice: alone, and in the details. SDKs built on Rust accept
//! 16 kB of headers, the default of hyper, and abort a call with more. So this module truncates long texts, such as
//! the failure of a query.

use bytes::Bytes;
use everspan_execution::convert::truncate_failure;
use everspan_proto::{enums::NamespaceState, errordetails as details, google::rpc};
use everspan_types::Error;
use prost::{Message, Name};
use tonic::{Code, Status};

/// Longest text of a status or a failure, in bytes of a header.
const TEXT_MAX: usize = 3_500;
const FAILURE_MAX: usize = 4_000;
/// The same for each operation of a multi-operation call.
const PART_MAX: usize = 1_000;

/// Truncates a text to `max` bytes of a header, where each byte that is not plain ASCII takes three.
fn short(text: &str, max: usize) -> &str {
    let mut size = 0;
    let end = text.char_indices().find(|(_, c)| {
        let is_plain = matches!(c, ' '..='~') && *c != '%';
        size += if is_plain { 1 } else { 3 * c.len_utf8() };
        size > max
    });
    end.map_or(text, |(end, _)| &text[..end])
}

/// The status that clients expect for an error.
pub(crate) fn status(error: &Error) -> Status {
    let text = short(&error.to_string(), TEXT_MAX).to_owned();
    match error {
        Error::InvalidArgument(_) => plain(Code::InvalidArgument, text),
        Error::NotFound(_) => with(Code::NotFound, text, &details::NotFoundFailure::default()),
        Error::NamespaceNotFound(name) => {
            let detail = details::NamespaceNotFoundFailure { namespace: name.clone() };
            with(Code::NotFound, text, &detail)
        }
        Error::NamespaceInvalidState { namespace, is_deleted, takes_deprecated } => {
            let state =
                if *is_deleted { NamespaceState::Deleted } else { NamespaceState::Deprecated };
            let mut allowed_states = vec![NamespaceState::Registered as i32];
            allowed_states.extend(takes_deprecated.then_some(NamespaceState::Deprecated as i32));
            let detail = details::NamespaceInvalidStateFailure {
                namespace: namespace.clone(),
                state: state as i32,
                allowed_states,
            };
            with(Code::FailedPrecondition, text, &detail)
        }
        Error::NamespaceSoftDeleted(namespace) => {
            let detail = details::NamespaceInvalidStateFailure {
                namespace: namespace.clone(),
                state: NamespaceState::SoftDeleted as i32,
                allowed_states: vec![NamespaceState::Registered as i32],
            };
            with(Code::FailedPrecondition, text, &detail)
        }
        Error::NamespaceAlreadyExists(_) => {
            with(Code::AlreadyExists, text, &details::NamespaceAlreadyExistsFailure {})
        }
        Error::AlreadyStarted { start_request_id, run_id, first_run_id, .. } => {
            let detail = details::WorkflowExecutionAlreadyStartedFailure {
                start_request_id: start_request_id.clone(),
                run_id: run_id.clone(),
                first_execution_run_id: first_run_id.clone(),
            };
            with(Code::AlreadyExists, text, &detail)
        }
        Error::ActivityAlreadyStarted { start_request_id, run_id } => {
            let detail = details::ActivityExecutionAlreadyStartedFailure {
                start_request_id: start_request_id.clone(),
                run_id: run_id.clone(),
            };
            with(Code::AlreadyExists, text, &detail)
        }
        Error::OperationAlreadyStarted { start_request_id, run_id } => {
            let detail = details::NexusOperationExecutionAlreadyStartedFailure {
                start_request_id: start_request_id.clone(),
                run_id: run_id.clone(),
            };
            with(Code::AlreadyExists, text, &detail)
        }
        Error::AlreadyExists(_) => plain(Code::AlreadyExists, text),
        Error::QueryFailed { failure, .. } => {
            let failure = failure.as_deref().map(|f| truncate_failure(f, FAILURE_MAX));
            let detail = details::QueryFailedFailure { failure };
            with(Code::InvalidArgument, text, &detail)
        }
        Error::FailedPrecondition(_) => plain(Code::FailedPrecondition, text),
        Error::WorkflowNotReady(_) => {
            with(Code::FailedPrecondition, text, &details::WorkflowNotReadyFailure {})
        }
        Error::ResourceExhausted { cause, scope, .. } => {
            let detail =
                details::ResourceExhaustedFailure { cause: *cause as i32, scope: *scope as i32 };
            with(Code::ResourceExhausted, text, &detail)
        }
        Error::PermissionDenied(_) => {
            with(Code::PermissionDenied, text, &details::PermissionDeniedFailure::default())
        }
        Error::Unavailable(_)
        | Error::OutcomeUnknown
        | Error::Moved { .. }
        | Error::Elsewhere { .. } => plain(Code::Unavailable, text),
        Error::Unimplemented(_) => plain(Code::Unimplemented, text),
        Error::DeadlineExceeded(_) => plain(Code::DeadlineExceeded, text),
        Error::MultiOperation(errors) => multi_operation(text, errors.as_slice()),
        Error::OperationAborted => {
            with(Code::Aborted, text, &everspan_proto::failure::MultiOperationExecutionAborted {})
        }
        Error::PagesLost(_) => {
            with(Code::Aborted, text, &details::WorkflowTaskCompletionBufferLostFailure {})
        }
        Error::Internal(_) | Error::Damaged(_) => plain(Code::Internal, text),
    }
}

/// The status of a multi-operation call. Its code is that of the first operation that failed by itself. The details
/// contain each operation's own status.
fn multi_operation(text: String, errors: &[Option<Error>]) -> Status {
    use details::multi_operation_execution_failure::OperationStatus;
    let statuses: Vec<OperationStatus> = errors
        .iter()
        .map(|error| {
            let Some(error) = error else { return OperationStatus::default() };
            let status = status(error);
            let raw = rpc::Status::decode(status.details()).unwrap_or_default();
            OperationStatus {
                code: status.code() as i32,
                message: short(status.message(), PART_MAX).to_owned(),
                details: raw.details,
            }
        })
        .collect();
    let own = |e: &&Error| **e != Error::OperationAborted;
    let code = errors.iter().flatten().find(own).map_or(Code::Aborted, |e| status(e).code());
    with(code, text, &details::MultiOperationExecutionFailure { statuses })
}

fn plain(code: Code, text: String) -> Status {
    Status::new(code, text)
}

fn with<M: Message + Name>(code: Code, text: String, detail: &M) -> Status {
    let any = prost_types::Any {
        type_url: format!("type.googleapis.com/{}", M::full_name()),
        value: detail.encode_to_vec(),
    };
    let status = rpc::Status { code: code as i32, message: text.clone(), details: vec![any] };
    Status::with_details(code, text, Bytes::from(status.encode_to_vec()))
}

#[cfg(test)]
mod tests {
    use everspan_proto::failure::Failure;

    use super::*;

    #[test]
    fn long_failure_is_truncated_to_fit_grpc_headers() {
        for word in ["x", "\n", "ü", "%"] {
            let message = word.repeat(20_000);
            let failure = Failure {
                message: message.clone(),
                stack_trace: message.clone(),
                ..Failure::default()
            };
            let error = Error::QueryFailed { message, failure: Some(Box::new(failure)) };
            let status = status(&error);
            let headers = status.clone().into_http::<()>().headers().clone();
            let size: usize = headers.iter().map(|(k, v)| k.as_str().len() + v.len() + 32).sum();
            assert!((8_000..15_000).contains(&size), "{word:?}: {size}");
            assert!(!status.message().is_empty());
        }
        assert_eq!(short("ab%üc", 5), "ab%");
        assert_eq!(short("ab%üc", 12), "ab%üc");
    }
}
