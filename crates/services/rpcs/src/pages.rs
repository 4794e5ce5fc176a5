//! The interface by which another crate serves web pages on the HTTP port.

use std::{
    convert::Infallible,
    fmt,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
};

use actix_web::{
    HttpRequest,
    http::header::AUTHORIZATION,
    web::{Payload, ServiceConfig},
};
use bytes::Bytes;
use everspan_access::{AccessError, IdentityClaims};
use everspan_proto::common::Execution;
use everspan_types::{
    near_limit::NearLimit,
    rpc::{Request, RpcSubject},
    run_report::ActivityErrors,
    stuck::{RunVerdict, StuckGroup, StuckListing},
};
use futures::future::{BoxFuture, LocalBoxFuture};
use tonic::{Status, body::Body};
use tower::Service;

use crate::{
    caller::Certificate,
    calls::{Sender, decode_response},
    queues::QueueListing,
};

/// The verdicts on the lines of a namespace's concurrency limits.
#[derive(Debug, Default)]
pub struct LimitVerdicts {
    /// One for each line that stands.
    pub groups: Vec<StuckGroup>,
    /// True if a part of the check failed, so that other lines may be stalled or deadlocked.
    pub is_partial: bool,
}

/// Routes that another crate adds to the HTTP port. Their handlers find a `Data<dyn PageBackend>` in the
/// application's data.
#[derive(Clone)]
pub struct HttpRoutes(Arc<dyn Fn(&mut ServiceConfig) + Send + Sync>);

impl HttpRoutes {
    /// `add` runs once on each HTTP thread.
    pub fn new(add: impl Fn(&mut ServiceConfig) + Send + Sync + 'static) -> Self {
        Self(Arc::new(add))
    }

    /// Adds the routes to an application.
    pub fn add(&self, config: &mut ServiceConfig) {
        (self.0)(config);
    }
}

impl fmt::Debug for HttpRoutes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HttpRoutes")
    }
}

/// The pages' only access to the server. Each call needs the same permission as one from outside, and appears in the
/// audit log.
pub trait PageBackend: fmt::Debug + Send + Sync {
    /// The sender with these credentials.
    fn authenticate<'a>(&'a self, credentials: &'a ReaderCredentials) -> BoxFuture<'a, Sender>;

    /// Checks the ID token of a user who is signing in.
    fn check_identity<'a>(
        &'a self,
        token: &'a str,
        claims: IdentityClaims<'a>,
    ) -> BoxFuture<'a, Result<(), AccessError>>;

    /// Reads a body once the node has memory for it, which it keeps while it exists. Fails with an HTTP status and its
    /// reason.
    fn read_body<'a>(
        &self,
        request: &'a HttpRequest,
        body: Payload,
        bytes_max: usize,
    ) -> LocalBoxFuture<'a, Result<Bytes, (u16, String)>>;

    /// Calls the API's `/service/method` with an encoded message. Fails with the status that a client would get.
    fn call_api<'a>(
        &'a self,
        rpc: &'a str,
        message: Bytes,
        sender: &'a Sender,
    ) -> BoxFuture<'a, Result<Bytes, Status>>;

    /// Calls a gRPC service that is not part of the API.
    fn call_service<'a>(
        &'a self,
        request: http::Request<Body>,
        sender: &'a Sender,
    ) -> BoxFuture<'a, http::Response<Body>>;

    /// The stuck executions of a namespace. Empty if the sender may not see the namespace, or nobody knows now. Reads
    /// no executions.
    fn stuck<'a>(&'a self, sender: &'a Sender, namespace: &'a str) -> BoxFuture<'a, StuckListing>;

    /// Checks the lines of a namespace's concurrency limits. Empty if the sender may not see the namespace.
    fn limit_verdicts<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
    ) -> BoxFuture<'a, LimitVerdicts>;

    /// Why one execution makes no progress. Empty if the sender may not see the namespace, or nobody knows now.
    fn run_verdicts<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
        subject: RpcSubject,
        run: (&'a str, &'a str),
    ) -> BoxFuture<'a, Vec<RunVerdict>>;

    /// The errors of the earlier attempts of a workflow's activity, by its scheduled event. None if it has none, if the
    /// sender may not see the namespace, or if nobody knows now.
    fn activity_errors<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
        run: (&'a str, &'a str),
        activity: i64,
    ) -> BoxFuture<'a, Option<ActivityErrors>>;

    /// The limit that a run will soon reach, if any. None if the sender may not read the namespace.
    fn near_limit<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
        run: (&'a str, &'a str),
    ) -> BoxFuture<'a, Option<NearLimit>>;

    /// The advice for a payload that an SDK found too large for a namespace.
    fn payload_advice(&self, namespace: &str) -> String;

    /// The task queues of a namespace that workers poll, or in which tasks wait, by name. Reads no executions. Fails
    /// with `PERMISSION_DENIED` if the sender may not read the namespace.
    fn task_queues<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<QueueListing, Status>>;

    /// The first executions for which a batch job failed, each with the reason. Empty if the sender may not read the
    /// namespace.
    fn batch_failures(
        &self,
        sender: &Sender,
        namespace: &str,
        job_id: &str,
    ) -> Vec<(Execution, String)>;

    /// The cluster's role, unless it is a primary.
    fn role(&self) -> Option<PassiveRole>;

    /// The ID of the namespace that has this name now. It checks no role, so it is only for the keys of caches.
    fn namespace_id(&self, name: &str) -> Option<everspan_types::NamespaceId>;

    /// Address of the gRPC port.
    fn grpc_address(&self) -> Option<SocketAddr>;

    /// Returns once the server stops. Responses that wait for something must end then.
    fn stopping(&self) -> BoxFuture<'_, ()>;
}

/// The role of a cluster that takes no changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassiveRole {
    /// Its name in the admin service.
    pub name: &'static str,
    /// The message with which it refuses a change.
    pub reason: String,
}

impl PassiveRole {
    /// True if a status is this role's refusal. Both have their text from the same source, so it may be reworded.
    #[must_use]
    pub fn has_caused(&self, status: &Status) -> bool {
        status.code() == tonic::Code::Unavailable && status.message().contains(&self.reason)
    }
}

impl dyn PageBackend {
    /// Calls the RPC to which the request belongs.
    ///
    /// # Errors
    /// The status that a client would get.
    pub async fn call<R: Request>(
        &self,
        request: &R,
        sender: &Sender,
    ) -> Result<R::Response, Status> {
        let message = request.encode_to_vec().into();
        decode_response::<R>(self.call_api(R::RPC.path, message, sender).await?)
    }
}

/// An in-process gRPC channel to the services that are not part of the API.
#[derive(Clone)]
pub struct LocalChannel {
    backend: Arc<dyn PageBackend>,
    sender: Sender,
}

impl LocalChannel {
    /// A channel whose calls are made on behalf of `sender`.
    #[must_use]
    pub fn new(backend: Arc<dyn PageBackend>, sender: Sender) -> Self {
        Self { backend, sender }
    }
}

impl Service<http::Request<Body>> for LocalChannel {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Self { backend, sender } = self.clone();
        Box::pin(async move { Ok(backend.call_service(request, &sender).await) })
    }
}

/// The credentials of a user of the pages. A long-running response has to check them again.
#[derive(Clone)]
pub struct ReaderCredentials {
    /// The value of the header `authorization`.
    pub authorization: Option<Vec<u8>>,
    pub certificate: Option<Certificate>,
}

impl fmt::Debug for ReaderCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReaderCredentials")
    }
}

impl ReaderCredentials {
    /// The credentials of a request, which may have its key or token elsewhere, such as in a cookie. The header has
    /// precedence.
    #[must_use]
    pub fn of(request: &HttpRequest, token: Option<&str>) -> Self {
        let header = request.headers().get(AUTHORIZATION).map(|value| value.as_bytes().to_vec());
        Self {
            authorization: header.or_else(|| Self::of_token(token?).authorization),
            certificate: request.conn_data::<Certificate>().cloned(),
        }
    }

    /// A key or a token alone.
    #[must_use]
    pub fn of_token(token: &str) -> Self {
        let authorization = Some(format!("Bearer {token}").into_bytes());
        Self { authorization, certificate: None }
    }
}
