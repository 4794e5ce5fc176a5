//! Pauses and resumes work through its concurrency limit, for callers with a role in its namespace.

use std::sync::Arc;

use everspan_admin_api as admin;
use everspan_gateway::TenantCall;
use everspan_meta::{ConcurrencyAction, ConcurrencyChange, Namespace, PauseAction};
use everspan_types::{
    Error, NamespaceId, Result,
    concurrency::{ConcurrencyLimit, ConcurrencyScope, StartRate},
    wire::Tagged,
};
use tokio::time::timeout;
use tonic::{Request, Status};

use super::{
    AdminService,
    concurrency::{COUNTING_WAIT, USAGE_WAIT, message, usage},
};

pub(super) async fn pause(
    service: &AdminService,
    request: &Request<admin::PauseWorkRequest>,
) -> Result<admin::PausedWork, Status> {
    let (r, meta) = (request.get_ref(), &service.placement.meta);
    let caller = everspan_rpcs::caller_name(request.extensions()).unwrap_or_default();
    let serve = |namespace: Arc<Namespace>| async move {
        let scope = scope_of(r.scope.as_ref())?;
        let change = ConcurrencyChange {
            reason: r.reason.clone(),
            identity: if r.identity.is_empty() { caller } else { &r.identity }.to_owned(),
            ..change_of(&scope, PauseAction::Pause)
        };
        meta.change_concurrency(namespace.id, change).await?;
        let limit = meta.counted_concurrency_limit(namespace.id, &scope, COUNTING_WAIT).await;
        let unseen =
            || Error::unavailable("the work was paused, but this node does not show it now");
        let limit = with_usage(service, namespace.id, &*limit.ok_or_else(unseen)?).await;
        Ok(admin::PausedWork { limit: Some(limit) })
    };
    service.frontend.serve_tenant(call!(request, "PauseWork", is_change: true), serve).await
}

pub(super) async fn resume(
    service: &AdminService,
    request: &Request<admin::ResumeWorkRequest>,
) -> Result<admin::PausedWork, Status> {
    let (r, meta) = (request.get_ref(), &service.placement.meta);
    let serve = |namespace: Arc<Namespace>| async move {
        let scope = scope_of(r.scope.as_ref())?;
        let rate = r.rate.map(|rate| StartRate::from(rate).validate()).transpose()?;
        let snapshot = meta.snapshot_if_led().await?;
        let found = snapshot.concurrency_limit(namespace.id, &scope);
        let Some(paused) = found.filter(|limit| limit.pause.is_some()) else {
            return Ok(admin::PausedWork::default());
        };
        let limit = Some(with_usage(service, namespace.id, paused).await);
        meta.change_concurrency(namespace.id, change_of(&scope, PauseAction::Resume(rate))).await?;
        Ok(admin::PausedWork { limit })
    };
    service.frontend.serve_tenant(call!(request, "ResumeWork", is_change: true), serve).await
}

fn scope_of(scope: Option<&admin::ConcurrencyScope>) -> Result<ConcurrencyScope> {
    let scope = scope.and_then(|scope| scope.read().ok()).filter(|scope| !scope.is_by_key());
    scope.ok_or_else(|| {
        Error::invalid("name one activity type, task queue or workflow type, without keys")
    })
}

fn change_of(scope: &ConcurrencyScope, action: PauseAction) -> ConcurrencyChange {
    let action = ConcurrencyAction::Pause(action, Tagged(()));
    ConcurrencyChange::new(everspan_clock::now(), scope.clone(), action)
}

/// The limit, without its usage if a shard does not respond.
async fn with_usage(
    service: &AdminService,
    namespace: NamespaceId,
    limit: &ConcurrencyLimit,
) -> admin::ConcurrencyLimit {
    let totals = service.placement.shards.busiest_gates(namespace, limit.number, 0);
    let totals = timeout(USAGE_WAIT, totals).await.ok().and_then(Result::ok);
    message(limit, totals.as_ref().map(usage))
}
