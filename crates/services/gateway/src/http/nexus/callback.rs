//! Receives completions of operations that external endpoints started.

use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;
use everspan_clock::now;
use everspan_execution::{
    message::{Body, Completion, Message},
    nexus::{callback::TOKEN_HEADER, handler_error},
    standalone::id_of,
    state::Parent,
};
use everspan_memory::Urgency;
use everspan_nexus_http::{
    content, failure,
    protocol::{
        CLOSE_TIME, OPERATION_TOKEN_MAX, START_TIME, STATE, TOKEN, event_links, get,
        parse_http_date,
    },
};
use everspan_proto::{
    common::{Payload, Payloads},
    enums::EventType,
    failure::Failure,
    history::{
        HistoryEvent, WorkflowExecutionCompletedEventAttributes,
        WorkflowExecutionFailedEventAttributes, history_event::Attributes,
    },
    nexus_api::{
        Response, StartOperationResponse, UnsuccessfulOperationError, response,
        start_operation_response::{Sync, Variant},
    },
    workflowservice::RespondNexusTaskCompletedRequest,
};
use everspan_rpcs::CallerIdentity;
use everspan_shard::call::{Request, ShardCall};
use everspan_types::{
    CallbackToken, Error, OWN_NAMESPACE, RunId, Time, rpc::Request as _, size_limits::ExceededSize,
};
use http::HeaderMap;
use tonic::Code;
use uuid::Uuid;

use super::{NexusError, bad, failure_of, header_of, part};
use crate::{
    Frontend,
    audit::{CallSubject, PendingRecord},
    http::request::{BodyLimit, read_body},
    quotas::{CALL, MeteredCall},
};

/// Timeout for recording a completion.
const TIME_MAX: std::time::Duration = std::time::Duration::from_secs(10);

/// Handles `POST /namespaces/{namespace}/nexus/callback` and `/nexus/callback`.
pub(crate) async fn callback(
    request: HttpRequest,
    body: web::Payload,
    frontend: web::Data<Frontend>,
    limit: web::Data<BodyLimit>,
) -> HttpResponse {
    let header = header_of(&request);
    let namespace = part(&request, "namespace");
    let mut entry = frontend.audit().begin(
        &CallerIdentity::Anyone,
        "CompleteNexusOperation",
        CallSubject::default(),
    );
    let completing = async {
        // Without a valid token, the body is not read.
        let token = admit(&frontend, namespace.as_deref(), &header, &mut entry)?;
        let limit = frontend.request_bytes_max(limit.0, namespace.as_deref());
        let body = read_body((&request, Urgency::FinishesWork), body, limit).await?;
        complete(&frontend, token, &header, body).await.map_err(NexusError::from)
    };
    // Charge it like a completion from the cluster's own workers.
    let call = MeteredCall::new(RespondNexusTaskCompletedRequest::RPC, false, now());
    let done = CALL.scope(call, completing).await;
    entry.end(done.as_ref().map_or_else(NexusError::code, |()| Code::Ok)).await;
    match done {
        Ok(()) => HttpResponse::Ok().finish(),
        Err(refused) => refused.answer(&header),
    }
}

/// The one answer to a token that names no open operation. Anybody can make up tokens, so it does not say whether
/// the namespace or the execution exists.
fn not_found() -> Failure {
    handler_error("NOT_FOUND", "operation not found")
}

/// Checks that a completion has the token of an operation. It is the sender's only credential.
fn admit(
    frontend: &Frontend,
    namespace: Option<&str>,
    header: &HeaderMap,
    entry: &mut PendingRecord,
) -> Result<CallbackToken, Failure> {
    let token = CallbackToken::from_text(get(header, TOKEN_HEADER));
    let token = token.map_err(|_| bad("invalid callback token"))?;
    super::check_role(frontend)?;
    let known = frontend.meta().snapshot().by_id.get(&token.namespace).cloned();
    let known = known.filter(|known| namespace.is_none_or(|name| name == known.name));
    let known = known.ok_or_else(not_found)?;
    entry.set_about(CallSubject {
        namespace: known.name.clone(),
        execution: id_of(&token.workflow_id).to_owned(),
        run: token.run_id.to_string(),
        ..CallSubject::default()
    });
    frontend.charge(&known).map_err(|e| failure_of(&e))?;
    Ok(token)
}

async fn complete(
    frontend: &Frontend,
    token: CallbackToken,
    header: &HeaderMap,
    body: Bytes,
) -> Result<(), Failure> {
    let bytes_max = frontend.limits_of(token.namespace).blob_size_max;
    let completion = completion(header, body, &token, bytes_max)?;
    let message = Message {
        namespace: token.namespace,
        workflow_id: token.workflow_id.clone(),
        run_id: Some(token.run_id),
        sender: Parent {
            namespace: OWN_NAMESPACE,
            namespace_name: String::new(),
            workflow_id: String::new(),
            run_id: RunId(Uuid::nil()),
            initiated_event_id: token.scheduled_event_id,
        },
        body: Body::Complete(Box::new(completion)),
    };
    let payload = Payload { data: message.to_bytes().into(), ..Payload::default() };
    let done = Variant::SyncSuccess(Sync { payload: Some(payload), links: Vec::new() });
    let start = StartOperationResponse { variant: Some(done) };
    let call = RespondNexusTaskCompletedRequest {
        task_token: token.to_bytes(),
        response: Some(Response { variant: Some(response::Variant::StartOperation(start)) }),
        ..Default::default()
    };
    let request =
        Request::new(token.namespace, token.workflow_id, call.into_call(), now() + TIME_MAX);
    frontend.shards().call(request).await.map(drop).map_err(|error| match error {
        Error::NotFound(_) => not_found(),
        error => failure_of(&error),
    })
}

/// Converts a completion request to the message that a workflow of this cluster would send when it closes.
fn completion(
    header: &HeaderMap,
    body: Bytes,
    token: &CallbackToken,
    bytes_max: usize,
) -> Result<Completion, Failure> {
    let operation = get(header, TOKEN);
    if operation.len() > OPERATION_TOKEN_MAX {
        let length = operation.len();
        return Err(bad(format!(
            "operation token length exceeds allowed limit ({length}/{OPERATION_TOKEN_MAX})"
        )));
    }
    let start_time = match get(header, START_TIME) {
        "" => now(),
        text => parse_http_date(text)
            .ok_or_else(|| bad("failed to parse operation start time header"))?,
    };
    let close_time = match get(header, CLOSE_TIME) {
        "" => now(),
        text => {
            let time = text.parse::<prost_types::Timestamp>();
            let time = time.map_err(|_| bad("failed to parse operation close time header"))?;
            Time::from_proto(&time)
        }
    };
    let state = get(header, STATE);
    let (event_type, attributes) = match state {
        "succeeded" => {
            let result = content::read(header, body).map_err(|_| bad("invalid result content"))?;
            let bytes = prost::Message::encoded_len(&result);
            if let Some(exceeded) = ExceededSize::of_payload(bytes, bytes_max) {
                return Err(bad(exceeded.message("result exceeds size limit", "NAME")));
            }
            let attributes = WorkflowExecutionCompletedEventAttributes {
                result: Some(Payloads { payloads: vec![result] }),
                ..Default::default()
            };
            (
                EventType::WorkflowExecutionCompleted,
                Attributes::WorkflowExecutionCompletedEventAttributes(attributes),
            )
        }
        "failed" | "canceled" => {
            let unread = |_| bad("failed to decode Failure from request body");
            let failure = failure::from_json(&body).map_err(unread)?;
            let error = UnsuccessfulOperationError {
                operation_state: state.into(),
                failure: Some(failure),
            };
            let failure = failure::of_operation(error).map_err(unread)?;
            let attributes = WorkflowExecutionFailedEventAttributes {
                failure: Some(failure),
                ..Default::default()
            };
            // The event type marks the cancellation, and the attributes keep the failure.
            let event_type = if state == "canceled" {
                EventType::WorkflowExecutionCanceled
            } else {
                EventType::WorkflowExecutionFailed
            };
            (event_type, Attributes::WorkflowExecutionFailedEventAttributes(attributes))
        }
        _ => return Err(bad(format!("invalid request operation state: {state:?}"))),
    };
    let links = event_links(header);
    Ok(Completion {
        callback: 0,
        request_id: token.request_id.clone(),
        token: operation.to_owned(),
        start_time,
        link: links.first().cloned(),
        event: HistoryEvent {
            event_time: Some(close_time.to_proto()),
            event_type: event_type as i32,
            links,
            attributes: Some(attributes),
            ..HistoryEvent::default()
        },
    })
}
