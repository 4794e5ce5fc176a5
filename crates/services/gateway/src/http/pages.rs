//! Endpoints for monitoring: health checks and metrics.
//!
//! Health checks need no credentials and no certificate, because supervisors have none.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use actix_web::{FromRequest, Handler, HttpRequest, HttpResponse, Responder, web};
use everspan_types::rpc::Needs;
use prometheus::{Encoder, TextEncoder};

use super::request::who;
use crate::Frontend;

/// The answer of a process that runs.
pub(super) const ALIVE: &str = "ok\n";
/// The answer of a node that is not ready.
pub(super) const UNREADY: &str = "starting or stopping\n";

/// The health checks that a supervisor can request.
#[derive(Clone, Copy, Debug)]
pub(super) enum HealthCheck {
    /// Whether the process runs.
    Liveness,
    /// Whether the node has caught up, does not stop, and is neither slow nor diverged.
    Readiness,
    /// Whether the node is ready, and reaches a majority and a shard's leader.
    Quorum,
    /// The same, and whether its cluster takes changes.
    Primary,
}

impl HealthCheck {
    /// The check with this path, if there is one.
    pub(super) fn at(path: &str) -> Option<Self> {
        let path = path.strip_suffix('/').unwrap_or(path);
        [Self::Liveness, Self::Readiness, Self::Quorum, Self::Primary]
            .into_iter()
            .find(|check| check.path() == path)
    }

    fn path(self) -> &'static str {
        match self {
            Self::Liveness => "/healthz",
            Self::Readiness => "/readyz",
            Self::Quorum => "/quorumz",
            Self::Primary => "/primaryz",
        }
    }
}

/// True if the node is ready. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Readiness(Arc<AtomicBool>);

impl Readiness {
    pub(super) fn set(&self, is_ready: bool) {
        self.0.store(is_ready, Ordering::Release);
    }

    fn own_blocker(&self, frontend: &Frontend) -> Option<&'static str> {
        if self.0.load(Ordering::Acquire) { frontend.meta().impairment() } else { Some(UNREADY) }
    }

    /// Why balancers should send no clients here.
    async fn blocker(&self, frontend: &Frontend) -> Option<&'static str> {
        if let Some(blocker) = self.own_blocker(frontend) {
            return Some(blocker);
        }
        if !frontend.meta().reaches_majority().await {
            return Some("no majority\n");
        }
        if !frontend.shards().reaches_a_leader().await {
            return Some("no shard has a leader\n");
        }
        frontend.has_outage().then_some("no shard accepts changes\n")
    }
}

/// Adds the health checks.
pub(super) fn add_health(app: &mut web::ServiceConfig, readiness: &Readiness) {
    page(app, HealthCheck::Liveness.path(), || async { HttpResponse::Ok().body(ALIVE) });
    let of_quorum = readiness.clone();
    page(app, HealthCheck::Quorum.path(), move |frontend: web::Data<Frontend>| {
        let readiness = of_quorum.clone();
        async move {
            match readiness.blocker(&frontend).await {
                None => HttpResponse::Ok().body("ready\n"),
                Some(blocker) => HttpResponse::ServiceUnavailable().body(blocker),
            }
        }
    });
    let of_primary = readiness.clone();
    page(app, HealthCheck::Primary.path(), move |frontend: web::Data<Frontend>| {
        let readiness = of_primary.clone();
        let mode = frontend.mode();
        let is_primary = mode.takes_changes() && frontend.meta().invites_clients();
        let name = match mode.takes_changes() && !is_primary {
            true => "not the writer of its backup storage\n".to_owned(),
            false => format!("{}\n", mode.name()),
        };
        async move {
            match (readiness.blocker(&frontend).await, is_primary) {
                (None, true) => HttpResponse::Ok().body(name),
                (None, false) => HttpResponse::ServiceUnavailable().body(name),
                (Some(blocker), _) => HttpResponse::ServiceUnavailable().body(blocker),
            }
        }
    });
    let readiness = readiness.clone();
    page(app, HealthCheck::Readiness.path(), move |frontend: web::Data<Frontend>| {
        // The check passes all the same, since a repeated restore must get through balancers.
        let is_restoring = frontend.mode() == everspan_meta::ClusterMode::Restoring;
        let blocker = readiness.own_blocker(&frontend);
        async move {
            match blocker {
                None => {
                    HttpResponse::Ok().body(if is_restoring { "restoring\n" } else { "ready\n" })
                }
                Some(blocker) => HttpResponse::ServiceUnavailable().body(blocker),
            }
        }
    });
}

/// Adds the metrics, in the text format of Prometheus.
pub(super) fn add_metrics(app: &mut web::ServiceConfig) {
    page(app, "/metrics", metrics);
}

/// Adds a page for GET and HEAD, with and without a trailing slash. Monitors use all of these forms.
fn page<F, Args>(app: &mut web::ServiceConfig, path: &str, handler: F)
where
    F: Handler<Args>,
    Args: FromRequest + 'static,
    F::Output: Responder + 'static,
{
    for path in [path.to_owned(), format!("{path}/")] {
        app.route(&path, web::get().to(handler.clone()));
        app.route(&path, web::head().to(handler.clone()));
    }
}

async fn metrics(request: HttpRequest, frontend: web::Data<Frontend>) -> HttpResponse {
    let guard = frontend.guard();
    if !guard.has_open_metrics()
        && let Err(error) = who(&request, guard).await.check(Needs::Read, None)
    {
        return HttpResponse::Forbidden().body(format!("{error}\n"));
    }
    let mut text = Vec::new();
    match TextEncoder::new().encode(&frontend.metrics(), &mut text) {
        Ok(()) => HttpResponse::Ok().content_type("text/plain; version=0.0.4").body(text),
        Err(error) => HttpResponse::InternalServerError().body(format!("{error}\n")),
    }
}
