//! Routes each call of the gRPC port to its service.
//!
//! ```text
//! Http2 ─▶ Dispatcher ─▶ Guard::who ─┬─▶ Services      the API
//!                                    └─▶ GuardedRoutes ─ tonic  health, reflection, the operators' commands
//! ```

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use ::http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, ORIGIN},
    request::Parts,
};
use bytes::Bytes;
use everspan_listen::Permit;
use everspan_rpcs::{CallerIdentity, TIMEOUT, parse_timeout};
use everspan_types::panics::{Contained, PanicScope, contain};
use futures::{StreamExt, TryFutureExt, future::BoxFuture};
use http_body::Frame;
use http_body_util::{BodyExt, Either, StreamBody};
use hyper::body::Incoming;
use tokio::time::timeout;
use tonic::{Code, Status, body::Body};

use crate::{
    Services, call_tracking,
    connections::ConnectionInfo,
    grpc::{MessageBody, Method, find_method},
    guard::GuardedRoutes,
    stop::StopSignal,
};

/// Path prefix of the operator's commands, which may take hours.
const OPERATORS: &str = "/everspan.";
/// Path prefix of gRPC reflection, whose streams last as long as the client wants.
const REFLECTION: &str = "/grpc.reflection.";
/// Stands for the missing content type of a browser's request.
static NO_TYPE: ::http::HeaderValue = ::http::HeaderValue::from_static("empty");
/// Prefix of the content type of a gRPC call.
const GRPC: &str = "application/grpc";

/// Takes calls to their services.
pub(crate) struct Dispatcher {
    pub(crate) services: Services,
    /// The services beside the API's.
    pub(crate) others: GuardedRoutes,
    pub(crate) stop: StopSignal,
}

impl Dispatcher {
    /// Answers a call that arrived on a connection. The call has begun once this returns.
    pub(crate) fn answer(
        self: Arc<Self>,
        connection: Arc<ConnectionInfo>,
        call: Request<Incoming>,
    ) -> impl Future<Output = Response<ResponseBody>> + Send + use<> {
        let id = connection.connection();
        // Boxed, since hyper and tokio copy a future some twenty times until it runs.
        let answer: BoxFuture<'static, _> = match find_method(call.uri().path()) {
            Some(method) => {
                // Thousands of calls may wait at a time, each with what this future has.
                let (Parts { headers, .. }, body) = call.into_parts();
                let loss = connection.loss().clone();
                Box::pin(loss.scope(self.serve(connection, method, headers, body)))
            }
            None => Box::pin(self.serve_others(connection, call)),
        };
        let answer = match id {
            None => answer,
            Some(id) => Box::pin(call_tracking::track(id, answer)),
        };
        Contained(answer)
            .unwrap_or_else(|panic| refusal_response(Status::internal(panic.to_string())))
    }

    async fn serve(
        self: Arc<Self>,
        connection: Arc<ConnectionInfo>,
        method: &'static Method,
        headers: HeaderMap,
        mut body: Incoming,
    ) -> Response<ResponseBody> {
        let (who, permit) = match self.admit(&connection, &headers, false).await {
            Ok(admitted) => admitted,
            Err(refusal) => return refusal,
        };
        let answer = self.services.answer(method, (who, &connection), headers, &mut body).await;
        let answer = answer.unwrap_or_else(|status| {
            connection.end_if_requested(&status);
            if status.code() == Code::Unavailable && self.services.frontend.redirects_clients() {
                connection.retire();
            }
            status.into_http()
        });
        answer.map(|body| ResponseBody { body: Either::Left(body), _permit: permit })
    }

    async fn serve_others(
        self: Arc<Self>,
        connection: Arc<ConnectionInfo>,
        call: Request<Incoming>,
    ) -> Response<ResponseBody> {
        let is_open = self.others.is_open(call.uri().path());
        let (head, body) = call.into_parts();
        let (who, permit) = match self.admit(&connection, &head.headers, is_open).await {
            Ok(admitted) => admitted,
            Err(refusal) => return refusal,
        };
        let call = Request::from_parts(head, body);
        let answer = self.take_to_others(&connection, who, call).await;
        answer.map(|body| ResponseBody { body: Either::Right(body), _permit: permit })
    }

    /// Finds out who calls. Callers without credentials get one of a few permits on their connection. `is_open` is
    /// true if the call needs no credentials.
    async fn admit(
        &self,
        connection: &ConnectionInfo,
        headers: &HeaderMap,
        is_open: bool,
    ) -> Result<(CallerIdentity, Option<Permit>), Response<ResponseBody>> {
        let header = headers.get(AUTHORIZATION).filter(|_| !is_open).map(HeaderValue::as_bytes);
        let certificate = connection.certificate().filter(|_| !is_open);
        let who = self.others.guard.who(header, certificate).await;
        let mut permit = None;
        if matches!(who, CallerIdentity::Stranger(_)) {
            permit = connection.permit_for_stranger();
            if permit.is_none() {
                let what = "too many calls without credentials are in progress on this connection";
                return Err(refusal_response(Status::resource_exhausted(what)));
            }
        }
        check_content_type(headers)?;
        Ok((who, permit))
    }

    async fn take_to_others(
        &self,
        connection: &ConnectionInfo,
        who: CallerIdentity,
        call: Request<Incoming>,
    ) -> Response<Body> {
        let path = call.uri().path();
        if path.starts_with(OPERATORS) {
            connection.stay();
        }
        let ends_at_stop = path.starts_with(REFLECTION);
        let deadline = call.headers().get(TIMEOUT).and_then(|value| value.to_str().ok());
        let deadline = deadline.and_then(parse_timeout);
        let call = call.map(|body| {
            if !ends_at_stop {
                return Body::new(body);
            }
            // Otherwise the server would wait for the client's next request.
            let frames =
                body.into_data_stream().take_until(Box::pin(self.stop.clone().wait_for_stop()));
            Body::new(StreamBody::new(frames.map(|data| data.map(Frame::data))))
        });
        let answer = self.others.call(who, call);
        let Some(deadline) = deadline else { return answer.await };
        let late = |_| Status::deadline_exceeded("context deadline exceeded").into_http();
        timeout(deadline, answer).await.unwrap_or_else(late)
    }
}

fn refusal_response(status: Status) -> Response<ResponseBody> {
    let refusal = status.into_http::<MessageBody>();
    refusal.map(|body| ResponseBody { body: Either::Left(body), _permit: None })
}

/// Refuses a request whose content type is not gRPC's.
fn check_content_type(headers: &HeaderMap) -> Result<(), Response<ResponseBody>> {
    // Any web page may send a request without a content type to another origin.
    let Some(kind) = headers.get(CONTENT_TYPE).or_else(|| headers.get(ORIGIN).map(|_| &NO_TYPE))
    else {
        return Ok(());
    };
    let rest = kind.as_bytes().strip_prefix(GRPC.as_bytes());
    if rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';'))) {
        return Ok(());
    }
    let kind = String::from_utf8_lossy(kind.as_bytes());
    let what = format!("this port serves gRPC, whose content type is {GRPC} and not {kind}");
    let mut refusal = refusal_response(Status::invalid_argument(what));
    *refusal.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    Err(refusal)
}

/// The body of a response: that of the API or of another service.
pub(crate) struct ResponseBody {
    body: Either<MessageBody, Body>,
    /// The permit of a caller without credentials, until the response is sent.
    _permit: Option<Permit>,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        contain(PanicScope::Request, || Pin::new(&mut self.body).poll_frame(cx))?
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size<A, B, C, D, E, F: Future>(_: impl Fn(A, B, C, D, E) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn future_of_pending_call_stays_small() {
        // Each worker has some polls, and each caller may have a call that waits for a result.
        let size = size(Dispatcher::serve);
        assert!(size < 2_500, "{size} bytes");
    }
}
