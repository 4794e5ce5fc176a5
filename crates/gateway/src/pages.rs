//! What another crate needs to serve pages for people on the HTTP port.

use std::{
    convert::Infallible,
    fmt,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use ::http::{Request, Response};
use actix_web::{HttpRequest, http::header::AUTHORIZATION, web::ServiceConfig};
use everspan_access::{AccessError, IdentityClaims};
use everspan_types::rpc::Needs;
use tonic::{Status, body::Body};
use tower::Service;

use crate::{
    QueueListing, Sender, Services, StuckListing,
    caller::{CallerIdentity, Certificate},
    errors,
    guard::Gate,
    rpcs::{CLIENT_NAME, CallOrigin, PAGE_CLIENT},
};

/// Routes that another crate adds to the HTTP port. Their handlers find [`Services`] and [`LocalServices`] in the
/// application's data.
#[derive(Clone)]
pub struct HttpRoutes(Arc<dyn Fn(&mut ServiceConfig) + Send + Sync>);

impl HttpRoutes {
    /// `add` runs once on each HTTP thread.
    pub fn new(add: impl Fn(&mut ServiceConfig) + Send + Sync + 'static) -> Self {
        Self(Arc::new(add))
    }

    pub(crate) fn add(&self, config: &mut ServiceConfig) {
        (self.0)(config);
    }
}

impl fmt::Debug for HttpRoutes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HttpRoutes")
    }
}

/// The gRPC services beside the API's, for calls from within the process. Each call passes the same gate as one from
/// outside: it needs the same permission, and appears in the audit log.
#[derive(Clone)]
pub struct LocalServices(pub(crate) Gate);

impl fmt::Debug for LocalServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalServices")
    }
}

impl LocalServices {
    /// A channel for the stubs of these services.
    #[must_use]
    pub fn on_behalf_of(&self, sender: &Sender) -> LocalChannel {
        let who = match &sender.origin {
            CallOrigin::Client(who) => who.clone(),
            CallOrigin::Server => CallerIdentity::Anyone,
        };
        LocalChannel { gate: self.0.clone(), who }
    }
}

/// A gRPC channel that ends in this process.
#[derive(Clone)]
pub struct LocalChannel {
    gate: Gate,
    who: CallerIdentity,
}

impl Service<Request<Body>> for LocalChannel {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { gate, who } = self.clone();
        Box::pin(async move { Ok(gate.call(who, request).await) })
    }
}

/// The credentials of somebody who reads pages. An answer that goes on for long has to look at them again.
#[derive(Clone)]
pub struct ReaderCredentials {
    authorization: Option<Vec<u8>>,
    certificate: Option<Certificate>,
}

impl fmt::Debug for ReaderCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReaderCredentials")
    }
}

impl ReaderCredentials {
    /// Those of a request, which may have its key or token elsewhere, such as in a cookie. The header comes first.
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

impl Services {
    /// The sender with these credentials.
    pub async fn sender_with(&self, credentials: &ReaderCredentials) -> Sender {
        let ReaderCredentials { authorization, certificate } = credentials;
        let who = self.frontend.guard().who(authorization.as_deref(), certificate.as_ref());
        let metadata = vec![(CLIENT_NAME.to_owned(), PAGE_CLIENT.to_owned())];
        Sender::client(who.await, metadata)
    }

    /// Checks an ID token of somebody who signs in just now.
    ///
    /// # Errors
    /// Why it is not accepted.
    pub async fn check_identity(
        &self,
        token: &str,
        claims: IdentityClaims<'_>,
    ) -> Result<(), String> {
        let checked = self.frontend.guard().check_identity(token, claims).await;
        checked.map_err(|error| match error {
            AccessError::UnknownKey => format!("{error}, which auth.jwt_keys does not have"),
            other => other.to_string(),
        })
    }

    /// Address of the gRPC port.
    #[must_use]
    pub fn grpc_address(&self) -> Option<SocketAddr> {
        self.frontend.grpc_address()
    }

    /// The stuck executions of a namespace. Empty if the sender may not see the namespace, or
    /// nobody knows now. Reads no executions.
    pub async fn stuck(&self, sender: &Sender, namespace: &str) -> StuckListing {
        if !sender.may(Needs::Read, Some(namespace)) {
            return StuckListing::default();
        }
        self.frontend.stuck(namespace).await.unwrap_or_default()
    }

    /// The task queues of a namespace that workers poll, or in which tasks wait, by name. Reads no executions.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the sender may not read the namespace, and those of [`crate::Frontend::task_queues`].
    pub async fn task_queues(
        &self,
        sender: &Sender,
        namespace: &str,
    ) -> Result<QueueListing, Status> {
        let may = sender.identity().check(Needs::Read, Some(namespace));
        may.map_err(|error| errors::status(&error))?;
        let queues = self.frontend.task_queues(namespace).await;
        queues.map_err(|error| errors::status(&error))
    }

    /// Returns once the server stops, when answers that wait for something must end.
    pub async fn stopping(&self) {
        let _ = self
            .frontend
            .unless_stopping(std::future::pending::<everspan_types::Result<()>>())
            .await;
    }
}

impl Sender {
    fn identity(&self) -> &CallerIdentity {
        match &self.origin {
            CallOrigin::Client(who) => who,
            CallOrigin::Server => &CallerIdentity::Anyone,
        }
    }

    /// The caller's name. `None` if access control is off.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.identity().caller().map(|caller| caller.name.as_str())
    }

    /// True if the caller has a role, in one namespace or in all.
    #[must_use]
    pub fn may(&self, needs: Needs, namespace: Option<&str>) -> bool {
        self.identity().may(needs, namespace)
    }

    /// Checks that the caller has a role, in one namespace or in all.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, with the name of the missing role.
    pub fn check(&self, needs: Needs, namespace: Option<&str>) -> Result<(), Status> {
        self.identity().check(needs, namespace).map_err(|error| errors::status(&error))
    }

    /// Why the caller's credentials give no permission at all, if the settings or the credentials may be wrong.
    #[must_use]
    pub fn why_none(&self) -> Option<&str> {
        self.identity().caller()?.why_none.as_deref()
    }

    /// Why the caller's credentials are not accepted, if they are not.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        match self.identity() {
            CallerIdentity::Stranger(refusal) => Some(refusal.to_string()),
            CallerIdentity::Anyone | CallerIdentity::Known(_) => None,
        }
    }
}
