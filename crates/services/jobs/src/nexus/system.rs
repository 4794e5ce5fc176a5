//! The operations of the system endpoint: API calls that a workflow makes.

use std::time::Duration;

use bytes::Bytes;
use everspan_api_json::input::message_from_json;
use everspan_execution::nexus::{handler_error, link};
use everspan_proto::{
    common::Payload,
    failure::Failure,
    nexus_api::{
        Response, StartOperationRequest, StartOperationResponse, response,
        start_operation_response::{Sync, Variant},
    },
    workflowservice::{
        SignalWithStartWorkflowExecutionRequest as Request,
        SignalWithStartWorkflowExecutionResponse as Done,
    },
};
use everspan_rpcs::{Rpcs, Sender};
use prost::{Message, Name};
use tonic::{Code, Status};

/// Signals a workflow in the caller's namespace, and starts it if needed. Idempotent by the request's ID.
///
/// # Errors
/// The handler's error.
pub(super) async fn start<R: Rpcs>(
    rpcs: &R,
    namespace: &str,
    start: StartOperationRequest,
    time: Duration,
    is_suspended: impl Fn() -> bool,
) -> Result<Response, Failure> {
    let mut request = read(&start.payload.unwrap_or_default()).map_err(bad)?;
    if request.namespace.is_empty() {
        namespace.clone_into(&mut request.namespace);
    }
    let refusal = if request.namespace != namespace {
        Some(format!(
            "Namespace in request {:?} does not match namespace in context {namespace:?}",
            request.namespace
        ))
    } else if !request.request_id.is_empty() {
        Some("RequestID should not be set on the request".into())
    } else if !request.links.is_empty() {
        Some("Links should not be set on the request".into())
    } else {
        None
    };
    if let Some(why) = refusal {
        return Err(bad(why));
    }
    request.request_id = start.request_id;
    request.links = start.links.iter().filter_map(link::from_nexus).collect();
    // A workflow may do this in its own namespace, just as it may start children there.
    let was_suspended = is_suspended();
    let done = rpcs.call(&request, &Sender::server(time)).await.map_err(|error| {
        if was_suspended || is_suspended() {
            // The call may have been refused for that. The shard retries it after a restore.
            return handler_error("UNAVAILABLE", error.message());
        }
        failure_of(&error)
    })?;
    let links = done.signal_link.iter().filter_map(link::to_nexus).collect();
    let success = Sync { payload: Some(write(&done)), links };
    let started = StartOperationResponse { variant: Some(Variant::SyncSuccess(success)) };
    Ok(Response { variant: Some(response::Variant::StartOperation(started)) })
}

fn bad(message: String) -> Failure {
    handler_error("BAD_REQUEST", &message)
}

/// Reads the workflow's input. SDKs encode messages in one of two forms.
fn read(payload: &Payload) -> Result<Request, String> {
    let text = |name: &str| {
        let value = payload.metadata.get(name).map_or(&[][..], |value| value);
        String::from_utf8_lossy(value).into_owned()
    };
    let (encoding, kind) = (text("encoding"), text("messageType"));
    if !kind.is_empty() && kind != Request::full_name() {
        return Err(format!("the operation takes a {}, not a {kind}", Request::full_name()));
    }
    let unread = |why: String| format!("failed to decode input payload: {why}");
    match encoding.as_str() {
        "binary/protobuf" => Request::decode(&payload.data[..]).map_err(|e| unread(e.to_string())),
        "json/protobuf" => message_from_json(&payload.data).map_err(|e| unread(e.to_string())),
        _ => Err(unread(format!("the encoding {encoding:?} is not a protobuf encoding"))),
    }
}

fn write(done: &Done) -> Payload {
    let metadata = [
        ("encoding".to_owned(), Bytes::from_static(b"binary/protobuf")),
        ("messageType".to_owned(), Done::full_name().into()),
    ];
    Payload { metadata: metadata.into(), data: done.encode_to_vec().into(), ..Payload::default() }
}

/// Converts a call's error to a handler error, by the Temporal server's table.
fn failure_of(error: &Status) -> Failure {
    let kind = match error.code() {
        Code::AlreadyExists
        | Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::OutOfRange => "BAD_REQUEST",
        Code::NotFound => "NOT_FOUND",
        Code::Unimplemented => "NOT_IMPLEMENTED",
        Code::PermissionDenied => "UNAUTHORIZED",
        Code::Unauthenticated => "UNAUTHENTICATED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::DeadlineExceeded => "UPSTREAM_TIMEOUT",
        Code::Aborted | Code::Unavailable => "UNAVAILABLE",
        _ => "INTERNAL",
    };
    handler_error(kind, error.message())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_proto::failure::failure::FailureInfo;
    use futures::FutureExt;

    use super::*;
    use crate::testing::ScriptedRpcs;

    const KIND: &str = "temporal.api.workflowservice.v1.SignalWithStartWorkflowExecutionRequest";

    fn payload(encoding: &'static str, kind: &'static str, data: Vec<u8>) -> Payload {
        let metadata =
            [("encoding".to_owned(), encoding.into()), ("messageType".to_owned(), kind.into())];
        Payload { metadata: metadata.into(), data: data.into(), ..Payload::default() }
    }

    #[test]
    fn system_request_is_read_from_binary_or_json_protobuf() {
        let request = Request {
            workflow_id: "order".into(),
            signal_name: "paid".into(),
            ..Request::default()
        };
        let binary = payload("binary/protobuf", KIND, request.encode_to_vec());
        assert_eq!(read(&binary), Ok(request.clone()));
        let json = br#"{"workflowId": "order", "signalName": "paid"}"#;
        assert_eq!(read(&payload("json/protobuf", KIND, json.to_vec())), Ok(request));
        for (encoding, kind, data) in [
            ("json/plain", "", &b"{}"[..]),
            ("json/protobuf", "", b"{"),
            ("binary/protobuf", "", b"\xff"),
            ("binary/protobuf", "temporal.api.common.v1.Payload", b""),
        ] {
            assert!(read(&payload(encoding, kind, data.to_vec())).is_err(), "{encoding} {data:?}");
        }
    }

    /// Starts an operation with this answer of the API. Returns the type of the handler's error.
    fn refusal(namespace: &str, answer: Status, is_suspended: bool) -> String {
        let request = Request { namespace: namespace.into(), ..Request::default() };
        let start = StartOperationRequest {
            payload: Some(payload("binary/protobuf", KIND, request.encode_to_vec())),
            ..Default::default()
        };
        let rpcs = ScriptedRpcs::new([("SignalWithStartWorkflowExecution", Err(answer))]);
        let done = super::start(&rpcs, "own", start, Duration::from_secs(1), || is_suspended);
        match done.now_or_never().unwrap().unwrap_err().failure_info {
            Some(FailureInfo::NexusHandlerFailureInfo(info)) => info.r#type,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn system_endpoint_retries_only_transient_errors() {
        assert_eq!(refusal("", Status::already_exists("started"), false), "BAD_REQUEST");
        assert_eq!(refusal("own", Status::unavailable("later"), false), "UNAVAILABLE");
        assert_eq!(refusal("another", Status::unavailable("never called"), false), "BAD_REQUEST");
    }

    #[test]
    fn failed_precondition_is_retryable_only_during_soft_deletion() {
        assert_eq!(refusal("own", Status::failed_precondition("no"), true), "UNAVAILABLE");
        assert_eq!(refusal("own", Status::failed_precondition("no"), false), "BAD_REQUEST");
    }
}
