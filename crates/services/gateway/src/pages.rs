//! The gateway's backend for the web UI on the HTTP port.

use std::{fmt, net::SocketAddr};

use ::http::{Request, Response};
use actix_web::{HttpRequest, web::Payload};
use bytes::Bytes;
use everspan_access::{AccessError, IdentityClaims};
use everspan_memory::Urgency;
use everspan_proto::common::Execution;
use everspan_rpcs::{
    CLIENT_NAME, LimitVerdicts, PAGE_CLIENT, PageBackend, PassiveRole, QueueListing,
    ReaderCredentials, Rpcs, Sender,
};
use everspan_types::{
    near_limit::NearLimit,
    rpc::{Needs, RpcSubject},
    run_report::ActivityErrors,
    stuck::{RunVerdict, StuckListing},
};
use futures::future::{BoxFuture, LocalBoxFuture};
use tonic::{Status, body::Body};

use crate::{Services, errors, guard::GuardedRoutes, http::request::read_body};

/// All gRPC services, for calls from within the process.
#[derive(Clone)]
pub(crate) struct LocalServices {
    pub(crate) api: Services,
    pub(crate) others: GuardedRoutes,
}

impl fmt::Debug for LocalServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalServices")
    }
}

impl PageBackend for LocalServices {
    fn authenticate<'a>(&'a self, credentials: &'a ReaderCredentials) -> BoxFuture<'a, Sender> {
        Box::pin(async move {
            let ReaderCredentials { authorization, certificate } = credentials;
            let who = self.api.frontend.guard().who(authorization.as_deref(), certificate.as_ref());
            Sender::client(who.await, vec![(CLIENT_NAME.to_owned(), PAGE_CLIENT.to_owned())])
        })
    }

    fn check_identity<'a>(
        &'a self,
        token: &'a str,
        claims: IdentityClaims<'a>,
    ) -> BoxFuture<'a, Result<(), AccessError>> {
        Box::pin(self.api.frontend.guard().check_identity(token, claims))
    }

    fn read_body<'a>(
        &self,
        request: &'a HttpRequest,
        body: Payload,
        bytes_max: usize,
    ) -> LocalBoxFuture<'a, Result<Bytes, (u16, String)>> {
        Box::pin(read_body((request, Urgency::Normal), body, bytes_max))
    }

    fn call_api<'a>(
        &'a self,
        rpc: &'a str,
        message: Bytes,
        sender: &'a Sender,
    ) -> BoxFuture<'a, Result<Bytes, Status>> {
        Box::pin(self.api.call_encoded(rpc, message, sender))
    }

    fn call_service<'a>(
        &'a self,
        request: Request<Body>,
        sender: &'a Sender,
    ) -> BoxFuture<'a, Response<Body>> {
        Box::pin(self.others.call(sender.identity().clone(), request))
    }

    fn stuck<'a>(&'a self, sender: &'a Sender, namespace: &'a str) -> BoxFuture<'a, StuckListing> {
        Box::pin(async move {
            if !sender.may(Needs::Read, Some(namespace)) {
                return StuckListing::default();
            }
            let unchecked = |_| StuckListing { is_cut: true, ..StuckListing::default() };
            self.api.frontend.diagnosis().stuck(namespace).await.unwrap_or_else(unchecked)
        })
    }

    fn limit_verdicts<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
    ) -> BoxFuture<'a, LimitVerdicts> {
        Box::pin(async move {
            if !sender.may(Needs::Read, Some(namespace)) {
                return LimitVerdicts::default();
            }
            self.api.frontend.diagnosis().limit_verdicts(namespace).await
        })
    }

    fn activity_errors<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
        run: (&'a str, &'a str),
        activity: i64,
    ) -> BoxFuture<'a, Option<ActivityErrors>> {
        Box::pin(async move {
            if !sender.may(Needs::Read, Some(namespace)) {
                return None;
            }
            self.api
                .frontend
                .diagnosis()
                .run_report(namespace, run, Some(activity))
                .await
                .ok()?
                .errors
                .pop()
        })
    }

    fn near_limit<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
        run: (&'a str, &'a str),
    ) -> BoxFuture<'a, Option<NearLimit>> {
        Box::pin(async move {
            if !sender.may(Needs::Read, Some(namespace)) {
                return None;
            }
            let size = self.api.frontend.diagnosis().run_size(namespace, run).await.ok()??;
            self.api.frontend.limits_in(namespace).near_limit(&size)
        })
    }

    fn payload_advice(&self, namespace: &str) -> String {
        self.api.frontend.limits_in(namespace).payload_advice(namespace)
    }

    fn run_verdicts<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
        subject: RpcSubject,
        run: (&'a str, &'a str),
    ) -> BoxFuture<'a, Vec<RunVerdict>> {
        Box::pin(async move {
            if !sender.may(Needs::Read, Some(namespace)) {
                return Vec::new();
            }
            self.api
                .frontend
                .diagnosis()
                .run_verdicts(namespace, subject, run)
                .await
                .unwrap_or_default()
        })
    }

    fn batch_failures(
        &self,
        sender: &Sender,
        namespace: &str,
        job_id: &str,
    ) -> Vec<(Execution, String)> {
        let allowed = sender.check(Needs::Read, Some(namespace)).ok();
        allowed
            .and_then(|()| self.api.frontend.batch_failures(namespace, job_id))
            .unwrap_or_default()
    }

    fn task_queues<'a>(
        &'a self,
        sender: &'a Sender,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<QueueListing, Status>> {
        Box::pin(async move {
            sender.check(Needs::Read, Some(namespace))?;
            let queues = self.api.frontend.task_queues(namespace).await;
            queues.map_err(|error| errors::status(&error))
        })
    }

    fn namespace_id(&self, name: &str) -> Option<everspan_types::NamespaceId> {
        Some(self.api.frontend.meta().snapshot().namespace(name).ok()?.id)
    }

    fn role(&self) -> Option<PassiveRole> {
        let frontend = &self.api.frontend;
        Some(PassiveRole { name: frontend.mode().name(), reason: frontend.mode_reason()? })
    }

    fn grpc_address(&self) -> Option<SocketAddr> {
        self.api.frontend.grpc_address()
    }

    fn stopping(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let never = std::future::pending::<everspan_types::Result<()>>();
            let _ = self.api.frontend.unless_stopping(never).await;
        })
    }
}
