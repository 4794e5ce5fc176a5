//! HTTP routes for Nexus calls, by endpoint or by task queue.

use std::time::Duration;

use actix_web::{
    HttpRequest, HttpResponse, HttpResponseBuilder,
    http::{
        StatusCode,
        header::{HeaderName, HeaderValue},
    },
    web,
};
use bytes::Bytes;
use everspan_clock::now;
use everspan_execution::nexus::handler_error;
use everspan_memory::Urgency;
use everspan_nexus_http::{
    content, failure,
    protocol::{
        CALLBACK_PREFIX, FAILURE_SOURCE, FAILURE_SUPPORT, LINK, OF_WORKER, REQUEST_ID,
        REQUEST_TIMEOUT, STATE, TOKEN, UNSUCCESSFUL, add_links, duration, get, links, millis, set,
    },
};
use everspan_proto::{
    failure::{Failure, failure::FailureInfo},
    nexus_api::{
        CancelOperationRequest, Request, Response, StartOperationRequest,
        request::{Capabilities, Variant},
        response, start_operation_response as outcome,
    },
    workflowservice::PollNexusTaskQueueRequest,
};
use everspan_rpcs::CallerIdentity;
use everspan_types::{
    QueueKey, TaskKind,
    rpc::{Needs, Request as _},
};
use http::HeaderMap;
use prost::Message;
use serde_json::json;
use tonic::Code;
use url::Url;
use uuid::Uuid;

use super::{NexusError, bad, failure_of, header_of, part};
use crate::{
    Frontend,
    audit::{CallSubject, PendingRecord},
    http::request::{BodyLimit, read_body, who},
    nexus_calls::CallRoute,
    quotas::{CALL, MeteredCall},
};

/// Default and longest time for a worker's response, as in the Temporal server.
const TIME_MAX: Duration = Duration::from_secs(60);
/// Time before the caller's timeout at which it gets the error that no worker responded, as in the Temporal server.
const MARGIN: Duration = Duration::from_secs(1);
/// Headers between servers and proxies, which workers do not get, as in the Temporal server.
const HOP_FIELDS: [&str; 5] = [
    "accept-encoding",
    FAILURE_SUPPORT,
    "x-forwarded-for",
    "xdc-redirection",
    "xdc-redirection-api",
];

/// The operation and the task queue of a call.
struct CallTarget {
    queue: QueueKey,
    /// Name of the endpoint; empty for a call by task queue.
    endpoint: String,
    service: String,
    operation: String,
    is_cancel: bool,
}

/// Handles `POST /nexus/endpoints/{endpoint}/services/{service}/{operation}` and
/// `/namespaces/{namespace}/task-queues/{task_queue}/nexus-services/{service}/{operation}`. With the suffix
/// `/cancel`, they cancel an operation.
pub(crate) async fn operation(
    request: HttpRequest,
    body: web::Payload,
    frontend: web::Data<Frontend>,
    limit: web::Data<BodyLimit>,
) -> HttpResponse {
    let header = header_of(&request);
    let who = who(&request, frontend.guard()).await;
    let path = CallPath::of(&request);
    let mut entry = frontend.audit().begin(&who, path.rpc(), path.about());
    let call = CALL.scope(MeteredCall::new(PollNexusTaskQueueRequest::RPC, true, now()), async {
        let called = resolve_target(&frontend, &path, &who, &mut entry)?;
        super::check_role(&frontend)?;
        let namespace = frontend.meta().snapshot().by_id.get(&called.queue.namespace).cloned();
        let gone = || handler_error("NOT_FOUND", "namespace not found");
        frontend.charge(&*namespace.ok_or_else(gone)?).map_err(|e| failure_of(&e))?;
        let limit = frontend.request_bytes_max(limit.0, None);
        let body = read_body((&request, Urgency::Normal), body, limit).await?;
        let (for_worker, time) =
            worker_request(&called, &header, request.query_string(), body, &frontend)?;
        let route = CallRoute {
            node: frontend.peers().me(),
            meta: frontend.meta(),
            brokers: frontend.brokers(),
        };
        let call = frontend.calls().call(route, called.queue, for_worker, time);
        call.await.map_err(NexusError::from)
    });
    let (outcome, answer) = match call.await {
        Ok(Ok(response)) => (Code::Ok, answer(response, &header)),
        Ok(Err(failure)) => {
            let refused = NexusError::from(failure);
            (refused.code(), worker_error_response(&refused, &header))
        }
        Err(refused) => (refused.code(), refused.answer(&header)),
    };
    entry.end(outcome).await;
    answer
}

/// The parameters in a call's path.
struct CallPath {
    /// `None` if the path names a task queue.
    endpoint: Option<String>,
    namespace: String,
    task_queue: String,
    service: String,
    operation: String,
    is_cancel: bool,
}

impl CallPath {
    fn of(request: &HttpRequest) -> Self {
        let text = |name: &str| part(request, name).unwrap_or_default();
        Self {
            endpoint: part(request, "endpoint"),
            namespace: text("namespace"),
            task_queue: text("task_queue"),
            service: text("service"),
            operation: text("operation"),
            is_cancel: request.path().ends_with("/cancel") && !text("cancel").is_empty(),
        }
    }

    /// The Temporal server's name for such a call.
    fn rpc(&self) -> &'static str {
        match self.endpoint {
            Some(_) => "DispatchByEndpoint",
            None => "DispatchByNamespaceAndTaskQueue",
        }
    }

    /// The call's subject for the audit log.
    fn about(&self) -> CallSubject {
        let cancel = if self.is_cancel { "/cancel" } else { "" };
        let operation = format!("{}/{}{cancel}", self.service, self.operation);
        CallSubject { namespace: self.namespace.clone(), operation, ..CallSubject::default() }
    }
}

/// Resolves the task queue of a call, and checks the caller's permission.
fn resolve_target(
    frontend: &Frontend,
    path: &CallPath,
    who: &CallerIdentity,
    entry: &mut PendingRecord,
) -> Result<CallTarget, Failure> {
    who.check(Needs::Credentials, None).map_err(|e| failure_of(&e))?;
    let snapshot = frontend.meta().snapshot();
    let (namespace, name, endpoint) = if let Some(endpoint) = &path.endpoint {
        let id = endpoint.parse::<Uuid>().ok();
        let endpoint = id.and_then(|id| snapshot.endpoints.get(&id));
        let endpoint =
            endpoint.ok_or_else(|| handler_error("NOT_FOUND", "nexus endpoint not found"))?;
        if endpoint.spec.external_url().is_some() {
            return Err(bad("invalid endpoint target"));
        }
        let namespace = snapshot.by_id.get(&endpoint.spec.namespace);
        let namespace =
            namespace.ok_or_else(|| handler_error("NOT_FOUND", "invalid endpoint target"))?;
        entry.set_about(CallSubject { namespace: namespace.name.clone(), ..path.about() });
        who.check(Needs::Write, Some(&namespace.name)).map_err(|e| failure_of(&e))?;
        (namespace.clone(), endpoint.spec.queue.clone(), endpoint.spec.name.clone())
    } else {
        if path.namespace.len() > frontend.limits().id_length_max {
            return Err(bad("Namespace length exceeds limit."));
        }
        who.check(Needs::Write, Some(&path.namespace)).map_err(|e| failure_of(&e))?;
        let namespace = snapshot.namespace(&path.namespace).map_err(|e| failure_of(&e))?;
        (namespace, path.task_queue.clone(), String::new())
    };
    namespace.check(false).map_err(|error| match error {
        // The caller retries this until the restore.
        everspan_types::Error::NamespaceSoftDeleted(_) => {
            handler_error("UNAVAILABLE", &error.to_string())
        }
        error => failure_of(&error),
    })?;
    let queue = QueueKey { namespace: namespace.id, kind: TaskKind::Nexus, name };
    let (service, operation) = (path.service.clone(), path.operation.clone());
    Ok(CallTarget { queue, endpoint, service, operation, is_cancel: path.is_cancel })
}

/// Builds the request for the worker, and the time that the worker has.
fn worker_request(
    called: &CallTarget,
    header: &HeaderMap,
    query: &str,
    body: Bytes,
    frontend: &Frontend,
) -> Result<(Request, Duration), Failure> {
    let time = match get(header, REQUEST_TIMEOUT) {
        "" => TIME_MAX,
        text => duration(text).ok_or_else(|| bad("invalid request timeout header"))?.min(TIME_MAX),
    };
    let time = time.saturating_sub(MARGIN).max(time / 2);
    let parameter = |name: &str| {
        let url = Url::parse(&format!("http://_/?{query}")).ok()?;
        url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    };
    let (service, operation) = (called.service.clone(), called.operation.clone());
    let fields = |is_meant: &dyn Fn(&str) -> Option<String>| {
        let fields = header.iter().filter_map(|(name, value)| {
            Some((is_meant(name.as_str())?, value.to_str().ok()?.to_owned()))
        });
        fields.collect()
    };
    let variant = if called.is_cancel {
        let token = match get(header, TOKEN) {
            "" => parameter("token").unwrap_or_default(),
            token => token.to_owned(),
        };
        if token.is_empty() {
            return Err(bad("missing operation token"));
        }
        #[allow(deprecated)]
        Variant::CancelOperation(CancelOperationRequest {
            service,
            operation,
            operation_id: token.clone(),
            operation_token: token,
        })
    } else {
        let payload = content::read(header, body).map_err(|_| bad("invalid input"))?;
        let limits = frontend.limits_of(called.queue.namespace);
        if let Some(exceeded) = limits.exceeded_payload(payload.encoded_len()) {
            // The caller of an endpoint must not learn its namespace.
            return Err(bad(exceeded.message("input exceeds size limit", "NAME")));
        }
        let request_id = match get(header, REQUEST_ID) {
            "" => Uuid::new_v4().to_string(),
            id => id.to_owned(),
        };
        Variant::StartOperation(StartOperationRequest {
            service,
            operation,
            request_id,
            callback: parameter("callback").unwrap_or_default(),
            payload: Some(payload),
            callback_header: fields(&|name| {
                name.strip_prefix(CALLBACK_PREFIX).map(ToOwned::to_owned)
            }),
            links: links(header),
        })
    };
    let mut given: std::collections::HashMap<String, String> = fields(&|name| {
        let is_other = ["content-", CALLBACK_PREFIX].iter().any(|own| name.starts_with(own));
        (!is_other && name != LINK && !HOP_FIELDS.contains(&name)).then(|| name.to_owned())
    });
    given.insert(REQUEST_TIMEOUT.to_owned(), millis(time));
    let request = Request {
        header: given,
        scheduled_time: Some(now().to_proto()),
        capabilities: Some(Capabilities { temporal_failure_responses: true }),
        variant: Some(variant),
        endpoint: called.endpoint.clone(),
    };
    Ok((request, time))
}

/// Writes a worker's error as HTTP. `request_headers` is the header of the request.
fn worker_error_response(refused: &NexusError, request_headers: &HeaderMap) -> HttpResponse {
    let mut answer = refused.answer(request_headers);
    let source = (HeaderName::from_static(FAILURE_SOURCE), HeaderValue::from_static(OF_WORKER));
    answer.headers_mut().insert(source.0, source.1);
    answer
}

/// Writes a worker's response as HTTP. `request_headers` is the header of the request.
fn answer(response: Response, request_headers: &HeaderMap) -> HttpResponse {
    let empty = || {
        worker_error_response(&handler_error("INTERNAL", "empty outcome").into(), request_headers)
    };
    let mut header = HeaderMap::new();
    let (status, body) = match response.variant {
        Some(response::Variant::CancelOperation(_)) => (202, Bytes::new()),
        Some(response::Variant::StartOperation(start)) => match start.variant {
            Some(outcome::Variant::SyncSuccess(done)) => {
                add_links(&mut header, &done.links);
                (200, content::write(done.payload.as_ref(), &mut header))
            }
            Some(outcome::Variant::AsyncSuccess(begun)) => {
                add_links(&mut header, &begun.links);
                set(&mut header, "content-type", "application/json");
                let info = json!({ "token": begun.operation_token, "state": "running" });
                (201, info.to_string().into())
            }
            Some(outcome::Variant::Failure(failure)) => {
                let is_canceled =
                    matches!(failure.failure_info, Some(FailureInfo::CanceledFailureInfo(_)));
                set(&mut header, STATE, if is_canceled { "canceled" } else { "failed" });
                set(&mut header, FAILURE_SOURCE, OF_WORKER);
                set(&mut header, "content-type", "application/json");
                // The Go SDK wraps the reason in a failure without a message, and other callers read only that field.
                let is_wrapper =
                    failure.message.is_empty() && get(request_headers, FAILURE_SUPPORT) != "true";
                let reason = failure.cause.as_deref().filter(|_| is_wrapper);
                let json =
                    failure::to_json(reason.unwrap_or(&failure)).map(|json| json.to_string());
                (UNSUCCESSFUL, json.unwrap_or_default().into())
            }
            _ => return empty(),
        },
        None => return empty(),
    };
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut answer = HttpResponseBuilder::new(status);
    for (name, value) in &header {
        answer.append_header((name.as_str(), value.as_bytes()));
    }
    answer.body(body)
}
