//! The common path of all RPCs: deadline, metrics, error mapping.

use std::time::Duration;

use ::http::Response;
use bytes::Bytes;
use everspan_clock::monotonic_time;
use everspan_rpcs::CallerIdentity;
use everspan_shard::is_overload_error;
use everspan_types::{
    Error, Result,
    panics::{Contained, failpoint},
};
use futures::{FutureExt, future::Either};
use tokio::time::error::Elapsed;
use tonic::{Code, Status};

use super::{
    CallContext, Frontend,
    late_values::UnreadableValues,
    message::{FramedMessage, MessageBody},
    methods::{DecodedCall, Method},
};
use crate::{
    audit::CallSubject,
    errors,
    flooding::{Flood, FloodGuard},
    namespace_metrics::NamespaceLabel,
    observer::AnsweredCall,
    quotas, spans,
};

/// Refuses a call before its request is read.
pub(crate) async fn refuse(
    frontend: &Frontend,
    method: &Method,
    who: &CallerIdentity,
    error: &Error,
) -> Status {
    let status = errors::status(error);
    frontend.audit().begin_rpc(who, method.rpc, CallSubject::default()).end(status.code()).await;
    method.metrics().record(&NamespaceLabel::default(), false, Duration::ZERO, Some(status.code()));
    tracing::debug!(method = method.rpc.name, %error, "a call was rejected");
    status
}

/// Returns the rejection of a call if it is part of a flood, and counts it like any other call.
pub(super) fn reject_flood(
    frontend: &Frontend,
    method: &Method,
    (cx, guard): (&CallContext, &FloodGuard),
    request: &[u8],
) -> Option<Response<MessageBody>> {
    let flood = guard.flood_of(monotonic_time, (method.rpc, cx.deadline.since(cx.now)), request)?;
    if !cx.who.may(method.rpc.needs, Some(&flood.namespace)) {
        return None;
    }
    let traffic = frontend.shards().traffic();
    traffic.record_call(monotonic_time(), flood.namespace_id, &flood.client, request.len());
    flood.label.record_overload_rejection();
    method.metrics().record(&flood.label, false, Duration::ZERO, Some(Code::ResourceExhausted));
    let mut response = Response::default();
    response.headers_mut().clone_from(&flood.response);
    Some(response)
}

/// Serves a call of the server itself: without the access check, the limits of its namespace, and its traces in the
/// metrics and the audit log.
pub(crate) async fn serve_own(
    frontend: &Frontend,
    method: &Method,
    cx: CallContext,
    request: Bytes,
) -> Result<FramedMessage, Status> {
    let wait = cx.wait();
    let begun = (method.begin)(frontend, cx, request);
    let begun = begun.map_err(|e| Status::internal(e.to_string()))?;
    let answer = tokio::time::timeout(wait, catch_panic(begun.answer)).await.unwrap_or_else(late);
    answer.map_err(|error| errors::status(&error))
}

/// Turns a handler's panic into an error, which metrics and the audit log record like any other.
fn catch_panic<T>(
    answer: impl Future<Output = Result<T>> + Unpin,
) -> impl Future<Output = Result<T>> {
    Contained(answer).map(|answer| answer?)
}

/// The outcome of a call that was not answered in time.
pub(crate) fn late<T>(_: Elapsed) -> Result<T> {
    Err(Error::DeadlineExceeded("context deadline exceeded".into()))
}

/// Serves a client's call. On a server for tests, it may meet a fault on its way to the method.
///
/// # Errors
/// If the request is no message of the method.
pub(crate) fn serve<'f>(
    frontend: &'f Frontend,
    method: &'static Method,
    cx: CallContext,
    request: Bytes,
) -> Result<impl Future<Output = Result<FramedMessage, Status>> + Send + use<'f>, Status> {
    match frontend.faults() {
        Some(faults) => Ok(Either::Left(faults.serve(frontend, method, cx, request).boxed())),
        None => run(frontend, method, cx, request).map(Either::Right),
    }
}

/// Decodes the request of a client's call, runs the method, encodes the response. Returns a future that has
/// only what the call needs while it waits.
///
/// # Errors
/// If the request is no message of the method.
pub(super) fn run<'f>(
    frontend: &'f Frontend,
    method: &'f Method,
    mut cx: CallContext,
    request: Bytes,
) -> Result<impl Future<Output = Result<FramedMessage, Status>> + Send + use<'f>, Status> {
    let (flood_guard, timeout) = (cx.flood_guard.take(), cx.deadline.since(cx.now));
    let (wait, now, arrived, who) = (cx.wait(), cx.now, cx.arrived, cx.who.clone());
    let unreadable = UnreadableValues::to(&cx.client);
    let observer = frontend.inner.observer.as_ref().map(|observer| (observer, request.clone()));
    failpoint("rpc", method.rpc.name);
    let (client, request_bytes) = (cx.client.clone(), request.len());
    let begun = (method.begin)(frontend, cx, request);
    // The same code as tonic's.
    let DecodedCall { waits, about, identity, answer } =
        begun.map_err(|e| Status::internal(e.to_string()))?;
    let entry = frontend.audit().begin_rpc(&who, method.rpc, about);
    let client = if identity.is_empty() { client.description() } else { identity };
    let call = quotas::MeteredCall::new(method.rpc, waits, now).sent_by(client, request_bytes);
    Ok(async move {
        let in_flight = method.metrics().begin();
        let (answer, namespace) = {
            let mut metered = std::pin::pin!(quotas::CALL.scope(call, catch_panic(answer)));
            let answer = tokio::time::timeout(wait, metered.as_mut()).await.unwrap_or_else(late);
            let call = metered.take_value();
            let namespace = call.as_ref().map(quotas::MeteredCall::namespace).unwrap_or_default();
            match (&flood_guard, &answer) {
                (Some(guard), Ok(_)) => guard.record_success(method.rpc),
                (Some(guard), Err(error)) if is_overload_error(error) => {
                    let flood = || {
                        let (id, client) = call?.into_sender()?;
                        let name = frontend.meta().snapshot().by_id.get(&id)?.name.clone();
                        Some(Flood::new((id, name), namespace.clone(), client))
                    };
                    guard.record_rejection(monotonic_time(), (method.rpc, timeout), flood);
                }
                _ => {}
            }
            (answer, namespace)
        };
        drop(in_flight);
        if frontend.audit().is_on() {
            let code =
                answer.as_ref().map_or_else(|error| errors::status(error).code(), |_| Code::Ok);
            entry.end(code).await;
        }
        if let Some((observer, request)) = observer {
            let answer = answer.as_ref().map(FramedMessage::as_message);
            let answer = answer.map_err(|error| errors::status(error).code());
            let (rpc, took) = (method.rpc, arrived.elapsed());
            observer.answered(&AnsweredCall { rpc, request: &request, answer, waits, took });
        }
        match answer {
            Ok(message) => {
                method.metrics().record(&namespace, waits, arrived.elapsed(), None);
                Ok(unreadable.replace_in(method.response, message))
            }
            Err(error) => {
                if is_overload_error(&error) {
                    namespace.record_overload_rejection();
                }
                let status = log_failure(method, &error);
                method.metrics().record(&namespace, waits, arrived.elapsed(), Some(status.code()));
                Err(status)
            }
        }
    })
}

/// Logs why a call failed, and returns the status for its client.
fn log_failure(method: &Method, error: &Error) -> Status {
    let (status, name) = (errors::status(error), method.rpc.name);
    spans::record_status(status.code());
    if status.code() == Code::Internal {
        tracing::error!(method = name, %error, "a call failed");
    } else {
        tracing::debug!(method = name, %error, "a call was rejected");
    }
    status
}
