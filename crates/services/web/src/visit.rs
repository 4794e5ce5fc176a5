//! The context of one web UI request: the user's identity, and RPCs on their behalf.

use std::{collections::HashMap, sync::Arc, time::Duration};

use actix_web::{HttpRequest, web};
use everspan_access::{AccessError, IdentityClaims};
use everspan_admin_api::BackupStatus;
use everspan_proto::common::{Execution, Payloads};
use everspan_rpcs::{
    LimitVerdicts, LocalChannel, PageBackend, PassiveRole, QueueListing, ReaderCredentials, Sender,
};
use everspan_types::{
    Time,
    error_text::RATE_LIMIT,
    near_limit::NearLimit,
    rpc::{Needs, Request, RpcClass, RpcSubject},
    run_report::ActivityErrors,
    stuck::{RunVerdict, StuckListing},
};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use maud::Html;
use parking_lot::Mutex;
use tonic::{Code, Status};
use uuid::Uuid;

use crate::{
    paths,
    pieces::{
        encoded,
        form::{FormFields, FormToken},
    },
    run::{RunName, cache::SharedHistory},
    session::{self, SessionCookie},
    site::Site,
};

/// Most attempts of a call that a namespace's rate limit refuses, such as that on lists. The attempts are
/// [`LIMITED_PAUSE`] apart.
const LIMITED_TRIES: usize = 8;
const LIMITED_PAUSE: Duration = Duration::from_millis(100);
/// How long a live update waits for the details of a row. It can wait longer than a first render, since the user
/// already has the page.
const DETAILS_WAIT: Duration = Duration::from_secs(2);
/// The query parameter with which a page requests live updates. Its value is the page's render time, in milliseconds.
const LIVE: &str = "live";

type SharedVerdicts = Shared<BoxFuture<'static, Arc<LimitVerdicts>>>;

/// The context of one web UI request. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Visit {
    backend: Arc<dyn PageBackend>,
    pub(crate) site: web::Data<Site>,
    sender: Sender,
    credentials: ReaderCredentials,
    /// Time of the request.
    pub(crate) now: Time,
    /// The CSRF token and form ID for this page's forms.
    pub(crate) form_token: FormToken,
    request_id: Uuid,
    /// True if the browser does not have the CSRF cookie yet.
    pub(crate) is_new: bool,
    pub(crate) is_secure: bool,
    /// Path and query string, without the parameter [`LIVE`].
    pub(crate) address: String,
    /// Host by which the browser reaches the server, without the port.
    pub(crate) host: String,
    /// For a request for live updates: the time at which the page was rendered.
    pub(crate) live: Option<Time>,
    /// Caches, by namespace, the server's reports of stalled or deadlocked concurrency limits that this request has
    /// fetched.
    limit_verdicts: Arc<Mutex<HashMap<String, SharedVerdicts>>>,
}

/// True if a rate limit refused the call, which therefore had no effect.
fn is_rate_limit(class: RpcClass, status: &Status) -> bool {
    status.code() == Code::ResourceExhausted
        && (class == RpcClass::List || status.message().contains(RATE_LIMIT))
}

fn data<T: ?Sized + 'static>(request: &HttpRequest) -> Option<web::Data<T>> {
    request.app_data::<web::Data<T>>().cloned()
}

/// Splits off the parameter [`LIVE`]: returns the rest of the query string, and that parameter's value.
fn without_live(query: &str) -> (String, Option<Time>) {
    let (live, rest): (Vec<&str>, Vec<&str>) =
        query.split('&').partition(|pair| pair.split('=').next() == Some(LIVE));
    let live = live.first().and_then(|pair| pair.split_once('=')?.1.parse().ok());
    (rest.join("&"), live.map(Time::from_millis))
}

fn host_name(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    }
}

impl Visit {
    /// Fetches the stuck executions of a namespace. Empty unless the cluster is a primary, since only there should they
    /// progress.
    pub(crate) async fn stuck(&self, namespace: &str) -> StuckListing {
        if self.role().is_some() {
            return StuckListing::default();
        }
        self.backend.stuck(&self.sender, namespace).await
    }

    /// Asks the server which of a namespace's concurrency limits are stalled or deadlocked. All rows of a list share
    /// one round of requests.
    pub(crate) async fn limit_verdicts(&self, namespace: &str) -> Arc<LimitVerdicts> {
        if self.role().is_some() {
            return Arc::default();
        }
        let request = |namespace: &String| {
            let (backend, sender, namespace) =
                (self.backend.clone(), self.sender.clone(), namespace.clone());
            async move { Arc::new(backend.limit_verdicts(&sender, &namespace).await) }
                .boxed()
                .shared()
        };
        let verdicts = {
            let mut all = self.limit_verdicts.lock();
            all.entry(namespace.to_owned()).or_insert_with_key(request).clone()
        };
        verdicts.await
    }

    /// Asks the server why one execution is not progressing. `run` is its ID and its run ID.
    pub(crate) async fn run_verdicts(
        &self,
        namespace: &str,
        subject: RpcSubject,
        run: (&str, &str),
    ) -> Vec<RunVerdict> {
        if self.role().is_some() {
            return Vec::new();
        }
        self.backend.run_verdicts(&self.sender, namespace, subject, run).await
    }

    /// Fetches the errors of the earlier attempts of a workflow's activity. `activity` is the ID of its scheduled
    /// event.
    pub(crate) async fn activity_errors(
        &self,
        namespace: &str,
        run: (&str, &str),
        activity: i64,
    ) -> Option<ActivityErrors> {
        self.backend.activity_errors(&self.sender, namespace, run, activity).await
    }

    /// The limit that a run will soon reach, if any.
    pub(crate) async fn near_limit(&self, namespace: &str, run: (&str, &str)) -> Option<NearLimit> {
        self.backend.near_limit(&self.sender, namespace, run).await
    }

    /// The advice for a payload that an SDK found too large for a namespace.
    pub(crate) fn payload_advice(&self, namespace: &str) -> String {
        self.backend.payload_advice(namespace)
    }

    /// The task queues of a namespace that workers poll, or in which tasks wait, by name.
    ///
    /// # Errors
    /// Those of [`PageBackend::task_queues`].
    pub(crate) async fn task_queues(&self, namespace: &str) -> Result<QueueListing, Status> {
        self.backend.task_queues(&self.sender, namespace).await
    }

    pub(crate) fn batch_failures(&self, namespace: &str, job_id: &str) -> Vec<(Execution, String)> {
        self.backend.batch_failures(&self.sender, namespace, job_id)
    }

    /// Identifies the sender of a request, who may be unauthenticated. `None` if the HTTP port lacks the web UI's
    /// application data.
    ///
    /// Handlers take an extractor of [`crate::extract`] instead, which also refuses unauthenticated users.
    pub(crate) async fn identify(request: &HttpRequest) -> Option<Self> {
        let backend = data::<dyn PageBackend>(request)?.into_inner();
        let credentials = ReaderCredentials::of(request, SessionCookie::Key.of(request).as_deref());
        let sender = backend.authenticate(&credentials).await;
        let known = SessionCookie::Form.of(request);
        let (query, live) = without_live(request.query_string());
        let path = paths::with_prefix(request.uri().path());
        let address = if query.is_empty() { path } else { format!("{path}?{query}") };
        Some(Self {
            backend,
            site: data(request)?,
            sender,
            credentials,
            now: everspan_clock::now(),
            is_new: known.is_none(),
            form_token: FormToken::new(known),
            request_id: Uuid::new_v4(),
            is_secure: session::is_secure(request),
            address,
            host: host_name(request.connection_info().host()).to_owned(),
            live,
            limit_verdicts: Arc::default(),
        })
    }

    /// Derives the request ID from the submitted form, so that a duplicate submission gets the same one.
    pub(crate) fn with_form(self, sent: &FormFields) -> Self {
        Self { request_id: sent.request_id(&self.address).unwrap_or(self.request_id), ..self }
    }

    /// The request ID for the change that a form makes. A form that arrives twice has the same one, on any node.
    pub(crate) fn request_id(&self) -> String {
        self.request_id.to_string()
    }

    /// Copies the request's context for redisplaying a form whose change may already have been applied. The copy keeps
    /// the form's ID, so submitting the form again is deduplicated.
    pub(crate) fn for_resubmission(&self, sent: &FormFields) -> Self {
        Self { form_token: self.form_token.for_resubmission(sent), ..self.clone() }
    }

    /// Copies the request's context for a user who has agreed that a shorter retention deletes runs at once.
    pub(crate) fn with_confirmed_retention(&self) -> Self {
        let mut visit = self.clone();
        let feature = everspan_types::retention::CONFIRMED_FEATURE.to_owned();
        visit.sender.metadata.insert(0, ("supported-features".to_owned(), feature));
        visit
    }

    /// The payloads of a submitted JSON field.
    ///
    /// # Errors
    /// If its text is not valid JSON, or is plain although the server has a codec.
    pub(crate) fn payloads(
        &self,
        sent: &FormFields,
        name: &str,
    ) -> Result<Option<Payloads>, String> {
        if self.site.options.codec.is_some() && sent.is_plain(name) {
            return Err("The codec server must encode this value, which needs JavaScript. Nothing was stored".into());
        }
        sent.payloads(name)
    }

    /// Rejects a duplicate submission, for changes whose RPC has no request ID.
    ///
    /// # Errors
    /// If this node has received the same form before.
    pub(crate) fn check_first_submission(&self) -> Result<(), Status> {
        const REPEATED: &str = "This form arrived twice, and the duplicate was ignored. Check the result before you submit it again.";
        let is_first = self.site.submissions.insert(self.request_id);
        if is_first { Ok(()) } else { Err(Status::failed_precondition(REPEATED)) }
    }

    /// Renders markup to the HTML for the browser, with embedded payloads resolved.
    pub(crate) fn html(&self, markup: Html) -> String {
        encoded::resolve(markup.into_string(), self.site.options.codec.is_some())
    }

    /// The user's token or API key, as the value of a header.
    pub(crate) fn authorization(&self) -> Option<&str> {
        std::str::from_utf8(self.credentials.authorization.as_ref()?).ok()
    }

    /// The deadline for fetching details that a live update could also deliver later: `wait` from now for a first
    /// render, and [`DETAILS_WAIT`] for a live update.
    pub(crate) fn details_until(&self, wait: Duration) -> tokio::time::Instant {
        tokio::time::Instant::now() + if self.live.is_some() { DETAILS_WAIT } else { wait }
    }

    /// Authenticates the user again and refreshes the time, for the next live update. `None` if the server now refuses
    /// them.
    pub(crate) async fn later(&self) -> Option<Self> {
        let sender = self.backend.authenticate(&self.credentials).await;
        let is_welcome = sender.refusal().is_none();
        is_welcome.then(|| Self {
            sender,
            now: everspan_clock::now(),
            limit_verdicts: Arc::default(),
            ..self.clone()
        })
    }

    /// Why the server would not accept a key or a token, if it would not.
    pub(crate) async fn refusal_of(&self, token: &str) -> Option<String> {
        self.backend.authenticate(&ReaderCredentials::of_token(token)).await.refusal()
    }

    /// Why a token grants no access at all; `None` if it grants some.
    pub(crate) async fn why_useless(&self, token: &str) -> Option<String> {
        let sender = self.backend.authenticate(&ReaderCredentials::of_token(token)).await;
        sender.refusal().or_else(|| sender.why_none().map(str::to_owned))
    }

    /// Validates the ID token of a user who is signing in.
    ///
    /// # Errors
    /// Why it is not accepted.
    pub(crate) async fn check_identity(
        &self,
        token: &str,
        claims: IdentityClaims<'_>,
    ) -> Result<(), String> {
        let checked = self.backend.check_identity(token, claims).await;
        checked.map_err(|error| match error {
            AccessError::UnknownKey => format!("{error}, which auth.jwt_keys does not have"),
            other => other.to_string(),
        })
    }

    /// Calls an RPC on the user's behalf, and retries it briefly if it is rate-limited.
    ///
    /// # Errors
    /// The same errors that the user's own client would get.
    pub(crate) async fn call<R: Request>(&self, request: &R) -> Result<R::Response, Status> {
        for _ in 1..LIMITED_TRIES {
            match self.backend.call(request, &self.sender).await {
                Err(status) if is_rate_limit(R::RPC.class, &status) => {
                    tokio::time::sleep(LIMITED_PAUSE).await;
                }
                answer => return answer.map_err(|status| self.final_if_by_role(status)),
            }
        }
        self.backend.call(request, &self.sender).await
    }

    /// Marks an error as non-retryable if the cluster refused the call because it is not the primary. Clients retry a
    /// standby's refusal, since their address may soon lead to the primary, but the web UI's address will not.
    fn final_if_by_role(&self, status: Status) -> Status {
        let is_by_role = self.role().is_some_and(|role| role.has_caused(&status));
        if is_by_role { Status::failed_precondition(status.message()) } else { status }
    }

    /// Reads a form's body within the node's budget of memory.
    pub(crate) async fn read_body(
        &self,
        request: &HttpRequest,
        body: web::Payload,
    ) -> Result<bytes::Bytes, (u16, String)> {
        self.backend.read_body(request, body, self.site.options.form_bytes_max).await
    }

    /// The cached part of a run's history.
    pub(crate) fn history(&self, run: &RunName) -> SharedHistory {
        self.site.histories.of(&(self.backend.namespace_id(&run.namespace), run.clone()))
    }

    /// The cluster's role, such as standby; `None` if it is the primary.
    pub(crate) fn role(&self) -> Option<PassiveRole> {
        self.backend.role()
    }

    /// The status of the continuous backup, from [`crate::backup_cache::BackupCache::get`]. Also `None` if the user may
    /// not see the cluster.
    pub(crate) async fn backup(&self, age: Duration, wait: Duration) -> Option<BackupStatus> {
        if !self.may(Needs::Read, None) {
            return None;
        }
        self.site.backup.get(self.admin(), age, wait).await
    }

    /// A client of the admin service that calls it on the user's behalf.
    pub(crate) fn admin(&self) -> everspan_admin_api::AdminClient<LocalChannel> {
        everspan_admin_api::AdminClient::new(LocalChannel::new(
            self.backend.clone(),
            self.sender.clone(),
        ))
    }

    /// True if the user has the role that `needs` names, in the given namespace or, for `None`, in all.
    pub(crate) fn may(&self, needs: Needs, namespace: Option<&str>) -> bool {
        self.sender.may(needs, namespace)
    }

    /// Checks that the user has a role, in one namespace or in all.
    ///
    /// # Errors
    /// What the user's client would get.
    pub(crate) fn check(&self, needs: Needs, namespace: Option<&str>) -> Result<(), Status> {
        self.sender.check(needs, namespace)
    }

    /// True if the user may change executions of a namespace.
    pub(crate) fn may_write(&self, namespace: &str) -> bool {
        self.may(Needs::Write, Some(namespace))
    }

    /// The user's name, if the server authenticates callers.
    pub(crate) fn reader(&self) -> Option<&str> {
        self.sender.name()
    }

    /// The name under which the user's changes are recorded.
    pub(crate) fn identity(&self) -> String {
        self.reader().map_or_else(|| "page".into(), |name| format!("{name} (page)"))
    }

    /// Why the user's authentication failed; `None` if it succeeded.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.sender.refusal()
    }

    /// The address of the gRPC port, as the user's programs would reach it.
    pub(crate) fn grpc_address(&self) -> String {
        let port = self.backend.grpc_address().map_or(7233, |address| address.port());
        format!("{}:{port}", self.host)
    }

    /// Returns once the server stops.
    pub(crate) async fn server_stops(&self) {
        self.backend.stopping().await;
    }
}

impl everspan_rpcs::counts::ApiCaller for Visit {
    async fn call<R: Request>(&self, request: &R) -> Result<R::Response, Status> {
        Self::call(self, request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_parameter_is_split_from_query_string() {
        let (query, live) = without_live("query=a%3D1&live=1500&state=open");
        assert_eq!(
            (query.as_str(), live),
            ("query=a%3D1&state=open", Some(Time::from_millis(1500)))
        );
        assert_eq!(without_live("lively=1"), ("lively=1".into(), None));
        assert_eq!(without_live("live=x").1, None);
    }

    #[test]
    fn host_name_strips_port() {
        assert_eq!(host_name("127.0.0.1:7243"), "127.0.0.1");
        assert_eq!(host_name("[::1]:7243"), "[::1]");
        assert_eq!(host_name("temporal.example.com"), "temporal.example.com");
    }
}
