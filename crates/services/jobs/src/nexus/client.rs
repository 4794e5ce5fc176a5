//! Sends Nexus requests to external addresses, and interprets the responses.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use everspan_execution::{
    message::Completion,
    nexus::{CompletionResult, handler_error, link},
};
use everspan_nexus_http::{
    content, failure as nexus_failure,
    protocol::{
        CALLBACK_PREFIX, CLOSE_TIME, FAILURE_SUPPORT, OPERATION_TOKEN_MAX, REQUEST_ID,
        REQUEST_TIMEOUT, RETRYABLE, START_TIME, STATE, TOKEN, UNSUCCESSFUL, add_links, get,
        http_date, kind_of, links, millis, set,
    },
};
use everspan_outbound::{Error as CallError, HttpTarget};
use everspan_proto::{
    enums::NexusHandlerErrorRetryBehavior as RetryBehavior,
    failure::{Failure, failure::FailureInfo},
    nexus_api::{
        CancelOperationRequest, CancelOperationResponse, Response, StartOperationRequest,
        StartOperationResponse, UnsuccessfulOperationError, response,
        start_operation_response::{Async, Sync, Variant},
    },
};
use everspan_types::{NamespaceId, Time};
use http::HeaderMap;
use serde::Deserialize;
use url::Url;

use super::{
    Outbound,
    targets::{Destination, RequestOutcome},
};

/// Most bytes to read of a response without a result.
const ANSWER_MAX: usize = 256 << 10;
/// A timeout below this says nothing about the target's health.
const MEANINGFUL_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// The `user-agent` of requests.
const AGENT: &str = concat!("everspan/", env!("CARGO_PKG_VERSION"));

/// Response body of an operation that was started asynchronously.
#[derive(Deserialize)]
struct StartedOperation {
    #[serde(default)]
    token: String,
    #[serde(default)]
    state: String,
}

/// A retryable failure.
fn retryable_failure(message: String) -> Failure {
    Failure { message, ..Failure::default() }
}

/// A handler error that is not retried.
fn permanent_failure(kind: &str, message: &str) -> Failure {
    let mut failure = handler_error(kind, message);
    if let Some(FailureInfo::NexusHandlerFailureInfo(info)) = &mut failure.failure_info {
        info.retry_behavior = RetryBehavior::NonRetryable as i32;
    }
    failure
}

fn call_failure(error: &CallError) -> Failure {
    match error {
        CallError::TooLarge => permanent_failure("INTERNAL", &error.to_string()),
        // Retry, because an operator may still allow the address.
        _ => retryable_failure(error.to_string()),
    }
}

/// What a response says about the target's health.
fn outcome(answer: &Result<http::Response<Bytes>, CallError>) -> RequestOutcome {
    match answer {
        Ok(answer) => match answer.status().as_u16() {
            // The target is overloaded, or a proxy in front could not reach it.
            408 | 429 | 502..=504 | 520 => RequestOutcome::Unanswered,
            _ => RequestOutcome::Answered,
        },
        Err(CallError::TooLarge) => RequestOutcome::Answered,
        Err(CallError::Refused(_)) => RequestOutcome::Unsent,
        Err(CallError::TimedOut(time)) if *time < MEANINGFUL_TIMEOUT_MIN => RequestOutcome::Unsent,
        Err(CallError::TimedOut(_) | CallError::Failed(_)) => RequestOutcome::Unanswered,
    }
}

/// The handler error for a response with an error status.
fn error_of(answer: &http::Response<Bytes>) -> Failure {
    let (status, header) = (answer.status(), answer.headers());
    let reported = nexus_failure::from_json(answer.body()).and_then(nexus_failure::of_failure).ok();
    if let Some(failure) = &reported
        && matches!(failure.failure_info, Some(FailureInfo::NexusHandlerFailureInfo(_)))
    {
        return failure.clone();
    }
    let message = reported.as_ref().map_or("", |failure| failure.message.as_str());
    let Some(kind) = kind_of(status.as_u16()) else {
        let mut text = format!("unexpected response status: {:?}", status.to_string());
        if !message.is_empty() {
            text = format!("{text}: {message}");
        }
        if status.is_redirection() {
            text += ", and redirects are not followed";
        }
        return retryable_failure(text);
    };
    let mut failure = handler_error(kind, message);
    if let Some(FailureInfo::NexusHandlerFailureInfo(info)) = &mut failure.failure_info {
        info.retry_behavior = match get(header, RETRYABLE) {
            "true" => RetryBehavior::Retryable,
            "false" => RetryBehavior::NonRetryable,
            _ => RetryBehavior::Unspecified,
        } as i32;
    }
    failure.cause = reported.map(Box::new);
    failure
}

fn parse(url: &str) -> Result<Url, Failure> {
    Url::parse(url).map_err(|e| permanent_failure("BAD_REQUEST", &format!("invalid url: {e}")))
}

/// Builds the URL for an operation.
fn operation_url(base: &str, parts: &[&str]) -> Result<Url, Failure> {
    let mut url = parse(base)?;
    if parts.iter().any(|part| ["", ".", ".."].contains(part)) {
        return Err(permanent_failure(
            "BAD_REQUEST",
            "the service or operation name cannot be used in a URL",
        ));
    }
    if let Ok(mut path) = url.path_segments_mut() {
        path.pop_if_empty().extend(parts);
    }
    Ok(url)
}

/// The external handler of an operation, and its request settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handler<'a> {
    pub(super) namespace: NamespaceId,
    /// The endpoint's URL.
    pub(super) base: &'a str,
    /// Headers from the caller.
    pub(super) given: &'a HashMap<String, String>,
    /// Timeout for the response.
    pub(super) time: Duration,
}

impl Handler<'_> {
    fn destination(&self) -> Destination {
        Destination { namespace: self.namespace, address: self.base.to_owned() }
    }
}

impl Outbound {
    async fn post(
        &self,
        to: Destination,
        url: &Url,
        header: HeaderMap,
        body: Bytes,
        bytes_max: usize,
        time: Duration,
    ) -> Result<http::Response<Bytes>, Failure> {
        let permit = self.breakers.begin(to);
        let mut permit = permit.map_err(|(why, wait)| why.failure(wait))?;
        let answer = self.client.post(url, header, body, bytes_max, time).await;
        permit.outcome = outcome(&answer);
        answer.map_err(|error| call_failure(&error))
    }

    /// Sends an operation's completion to a callback URL.
    ///
    /// # Errors
    /// The reason for a failed delivery, and whether to retry it.
    pub(super) async fn complete(
        &self,
        namespace: NamespaceId,
        url: &str,
        given: &HashMap<String, String>,
        completion: &Completion,
        time: Duration,
    ) -> Result<Response, Failure> {
        let url = parse(url)?;
        let mut header = HeaderMap::new();
        let body = completion_of(completion, &mut header)?;
        // The caller's headers for the callback override the server's.
        for (name, value) in given {
            set(&mut header, name, value);
        }
        let address = HttpTarget::of(&url).map(|target| target.to_string()).unwrap_or_default();
        let to = Destination { namespace, address };
        let answer = self.post(to, &url, header, body, ANSWER_MAX, time).await?;
        if !answer.status().is_success() {
            return Err(error_of(&answer));
        }
        let taken = StartOperationResponse { variant: Some(Variant::SyncSuccess(Sync::default())) };
        Ok(Response { variant: Some(response::Variant::StartOperation(taken)) })
    }

    /// Starts an operation at an endpoint.
    ///
    /// # Errors
    /// The handler's error.
    pub(super) async fn start(
        &self,
        to: Handler<'_>,
        request: StartOperationRequest,
        namespace: &str,
        bytes_max: usize,
    ) -> Result<Response, Failure> {
        let Handler { base, given, time, .. } = to;
        let mut url = operation_url(base, &[&request.service, &request.operation])?;
        let mut header = HeaderMap::new();
        for (name, value) in given {
            set(&mut header, name, value);
        }
        let callback = self
            .public_url
            .as_ref()
            .map(|public| everspan_execution::nexus::callback::callback_url(public, namespace));
        if let Some(callback) = callback {
            url.query_pairs_mut().append_pair("callback", callback.as_str());
            for (name, value) in &request.callback_header {
                set(&mut header, &format!("{CALLBACK_PREFIX}{name}"), value);
            }
        }
        set(&mut header, "user-agent", AGENT);
        set(&mut header, FAILURE_SUPPORT, "true");
        set(&mut header, REQUEST_ID, &request.request_id);
        set(&mut header, REQUEST_TIMEOUT, &millis(time));
        add_links(&mut header, &request.links);
        let body = content::write(request.payload.as_ref(), &mut header);
        let answer = self.post(to.destination(), &url, header, body, bytes_max, time).await?;
        let links = links(answer.headers());
        let variant = match answer.status().as_u16() {
            200 => {
                let payload = content::read(answer.headers(), answer.body().clone());
                let payload = payload.map_err(|e| permanent_failure("INTERNAL", &e.to_string()))?;
                Variant::SyncSuccess(Sync { payload: Some(payload), links })
            }
            201 => {
                let begun: StartedOperation = serde_json::from_slice(answer.body())
                    .map_err(|e| retryable_failure(format!("invalid operation info: {e}")))?;
                if begun.token.is_empty() || begun.state != "running" {
                    let what = format!("invalid operation info: state {:?}", begun.state);
                    return Err(retryable_failure(what));
                }
                let length = begun.token.len();
                if length > OPERATION_TOKEN_MAX {
                    return Err(permanent_failure(
                        "INTERNAL",
                        &format!(
                            "operation token length exceeds allowed limit ({length}/{OPERATION_TOKEN_MAX})"
                        ),
                    ));
                }
                if self.public_url.is_none() {
                    return Err(self.give_up(to, &request, &begun.token).await);
                }
                #[allow(deprecated)]
                Variant::AsyncSuccess(Async {
                    operation_id: begun.token.clone(),
                    operation_token: begun.token,
                    links,
                })
            }
            UNSUCCESSFUL => {
                let failure = nexus_failure::from_json(answer.body())
                    .map_err(|e| retryable_failure(format!("invalid failure: {e}")))?;
                let state = get(answer.headers(), STATE).to_owned();
                let error =
                    UnsuccessfulOperationError { operation_state: state, failure: Some(failure) };
                let failure = nexus_failure::of_operation(error);
                let failure =
                    failure.map_err(|e| retryable_failure(format!("invalid failure: {e}")))?;
                Variant::Failure(failure)
            }
            _ => return Err(error_of(&answer)),
        };
        let start = StartOperationResponse { variant: Some(variant) };
        Ok(Response { variant: Some(response::Variant::StartOperation(start)) })
    }

    /// Cancels a started operation whose result cannot be delivered.
    async fn give_up(
        &self,
        to: Handler<'_>,
        request: &StartOperationRequest,
        token: &str,
    ) -> Failure {
        #[allow(deprecated)]
        let cancel = CancelOperationRequest {
            service: request.service.clone(),
            operation: request.operation.clone(),
            operation_id: token.to_owned(),
            operation_token: token.to_owned(),
        };
        // Ignore the outcome, because there is nothing left to do.
        let _ = self.cancel(to, &cancel).await;
        permanent_failure(
            "NOT_IMPLEMENTED",
            "the operation is asynchronous, and its result cannot come back: the server has no \
             nexus.public_url",
        )
    }

    /// Requests the cancellation of an operation at an endpoint.
    ///
    /// # Errors
    /// The handler's error.
    pub(super) async fn cancel(
        &self,
        to: Handler<'_>,
        request: &CancelOperationRequest,
    ) -> Result<Response, Failure> {
        let Handler { base, given, time, .. } = to;
        let url = operation_url(base, &[&request.service, &request.operation, "cancel"])?;
        let mut header = HeaderMap::new();
        for (name, value) in given {
            set(&mut header, name, value);
        }
        set(&mut header, "user-agent", AGENT);
        set(&mut header, FAILURE_SUPPORT, "true");
        set(&mut header, TOKEN, &request.operation_token);
        set(&mut header, REQUEST_TIMEOUT, &millis(time));
        let answer =
            self.post(to.destination(), &url, header, Bytes::new(), ANSWER_MAX, time).await?;
        if !answer.status().is_success() {
            return Err(error_of(&answer));
        }
        let canceled = response::Variant::CancelOperation(CancelOperationResponse::default());
        Ok(Response { variant: Some(canceled) })
    }
}

/// Writes the body of a completion, and adds its headers.
fn completion_of(completion: &Completion, header: &mut HeaderMap) -> Result<Bytes, Failure> {
    set(header, "user-agent", AGENT);
    if !completion.token.is_empty() {
        set(header, TOKEN, &completion.token);
    }
    set(header, START_TIME, &http_date(completion.start_time));
    if let Some(closed) = &completion.event.event_time {
        set(header, CLOSE_TIME, &Time::from_proto(closed).to_proto().to_string());
    }
    add_links(header, &completion.link.as_ref().and_then(link::to_nexus));
    match completion.result() {
        CompletionResult::Succeeded(result) => {
            set(header, STATE, "succeeded");
            Ok(content::write(Some(&result), header))
        }
        CompletionResult::Unsuccessful { failure, is_canceled } => {
            set(header, STATE, if is_canceled { "canceled" } else { "failed" });
            set(header, "content-type", "application/json");
            let json = nexus_failure::to_json(&failure);
            Ok(json.map_err(|e| permanent_failure("INTERNAL", &e.to_string()))?.to_string().into())
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_execution::nexus::link;
    use everspan_nexus_http::protocol::LINK;
    use everspan_proto::{
        common::{Payload, Payloads},
        enums::EventType,
        history::{
            HistoryEvent, WorkflowExecutionCanceledEventAttributes,
            WorkflowExecutionCompletedEventAttributes, history_event::Attributes,
        },
    };

    use super::*;

    fn completion(event_type: EventType, attributes: Attributes) -> Completion {
        let link = link::to_event("default", "w", "r", 1, EventType::WorkflowExecutionStarted);
        Completion {
            callback: 0,
            request_id: String::new(),
            token: "t".into(),
            start_time: Time::from_millis(1_000),
            link: Some(link),
            event: HistoryEvent {
                event_time: Some(Time::from_millis(2_500).to_proto()),
                event_type: event_type as i32,
                attributes: Some(attributes),
                ..HistoryEvent::default()
            },
        }
    }

    #[test]
    fn completion_callback_carries_result_and_nexus_headers() {
        let metadata = [("encoding".to_owned(), Bytes::from_static(b"json/plain"))].into();
        let result = Payload { metadata, data: "7".into(), ..Payload::default() };
        let attributes = WorkflowExecutionCompletedEventAttributes {
            result: Some(Payloads { payloads: vec![result] }),
            ..Default::default()
        };
        let attributes = Attributes::WorkflowExecutionCompletedEventAttributes(attributes);
        let mut header = HeaderMap::new();
        let done = completion(EventType::WorkflowExecutionCompleted, attributes);
        assert_eq!(completion_of(&done, &mut header).unwrap(), "7");
        for (name, value) in [
            (STATE, "succeeded"),
            (TOKEN, "t"),
            (START_TIME, "Thu, 01 Jan 1970 00:00:01 GMT"),
            (CLOSE_TIME, "1970-01-01T00:00:02.500Z"),
            ("content-type", "application/json"),
        ] {
            assert_eq!(get(&header, name), value, "{name}");
        }
        assert!(get(&header, LINK).contains("temporal:///namespaces/default/workflows/w/r"));
    }

    #[test]
    fn completion_callback_of_canceled_workflow_has_canceled_state() {
        let attributes = Attributes::WorkflowExecutionCanceledEventAttributes(
            WorkflowExecutionCanceledEventAttributes::default(),
        );
        let mut header = HeaderMap::new();
        let done = completion(EventType::WorkflowExecutionCanceled, attributes);
        let body = completion_of(&done, &mut header).unwrap();
        assert_eq!(get(&header, STATE), "canceled");
        let json: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(json["message"], "operation canceled");
        assert_eq!(json["metadata"]["type"], "temporal.api.failure.v1.Failure");
    }

    #[test]
    fn nexus_handler_error_responses_become_failures() {
        let answer = |status: u16, retryable: &str, body: &'static str| {
            let mut answer = http::Response::builder().status(status);
            if !retryable.is_empty() {
                answer = answer.header(RETRYABLE, retryable);
            }
            error_of(&answer.body(Bytes::from_static(body.as_bytes())).unwrap())
        };
        let info = |failure: Failure| match failure.failure_info {
            Some(FailureInfo::NexusHandlerFailureInfo(info)) => {
                (info.r#type, info.retry_behavior, failure.message)
            }
            _ => (String::new(), 0, failure.message),
        };
        let json = r#"{"message":"why"}"#;
        assert_eq!(info(answer(404, "", json)), ("NOT_FOUND".into(), 0, "why".into()));
        assert_eq!(info(answer(503, "false", "")), ("UNAVAILABLE".into(), 2, String::new()));
        let kind = r#"{"message":"m","metadata":{"type":"nexus.HandlerError"},
            "details":{"type":"CONFLICT","retryableOverride":true}}"#;
        assert_eq!(info(answer(500, "", kind)), ("CONFLICT".into(), 1, "m".into()));
        let unknown = info(answer(418, "", json));
        assert_eq!(unknown.0, "");
        assert!(unknown.2.contains("418") && unknown.2.ends_with(": why"), "{}", unknown.2);
    }

    #[test]
    fn operation_url_escapes_names_as_path_segments() {
        let url = operation_url("https://a/b/", &["a/b", "c d"]).unwrap();
        assert_eq!(url.as_str(), "https://a/b/a%2Fb/c%20d");
        assert!(operation_url("https://a", &["..", "c"]).is_err());
    }
}
