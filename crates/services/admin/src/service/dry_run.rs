//! Judges a series of calls with the handlers that would serve them, and changes nothing.

use everspan_admin_api as admin;
use everspan_gateway::{Frontend, TenantCall, decode_planned, is_system_attribute};
use everspan_meta::SubscriptionChange;
use everspan_rpcs::CallerIdentity;
use everspan_types::{Result, rpc::Needs};
use tonic::{Request, Status};

use super::{AdminService, concurrency, limits, task_queues};

const SERVICE: &str = "/everspan.admin.v1.Admin/";

pub(super) async fn check(
    service: &AdminService,
    request: &Request<admin::CheckCallsRequest>,
) -> Result<admin::CheckedCalls, Status> {
    let (r, meta) = (request.get_ref(), &service.placement.meta);
    let who = request.extensions().get::<CallerIdentity>();
    let who = who.ok_or_else(|| Status::permission_denied("the caller is not known"))?;
    let run = || meta.dry_run(is_system_attribute, check_all(service, who, r));
    if meta.snapshot().by_name.contains_key(&r.namespace) {
        let call = call!(request, "CheckCalls", is_change: false);
        return service.frontend.serve_tenant(call, |_| run()).await;
    }
    // The first call may create the namespace.
    who.check(Needs::Read, Some(&r.namespace)).map_err(admin::status)?;
    run().await.map_err(admin::status)
}

async fn check_all(
    service: &AdminService,
    who: &CallerIdentity,
    r: &admin::CheckCallsRequest,
) -> admin::CheckedCalls {
    let mut problems = Vec::new();
    for (index, call) in (0..).zip(&r.calls) {
        let outcomes = [
            (check_role(who, &r.namespace, &call.method), true),
            (check_call(service, r.namespace.clone(), call).await, false),
        ];
        problems.extend(outcomes.into_iter().filter_map(|(outcome, is_denied)| {
            let message = admin::status(outcome.err()?).message().to_owned();
            Some(admin::CallProblem { index, message, is_denied })
        }));
        // No call waits for anything, and there may be thousands.
        tokio::task::yield_now().await;
    }
    admin::CheckedCalls { problems }
}

fn check_role(who: &CallerIdentity, namespace: &str, path: &str) -> Result<()> {
    match path.strip_prefix(SERVICE) {
        None => Frontend::check_planned_role(who, namespace, path),
        Some("AddSubscription" | "RemoveSubscription") => who.check(Needs::Admin, Some(namespace)),
        Some("SetConcurrencyLimit" | "RemoveConcurrencyLimit" | "UpdateTaskQueue") => {
            who.check(Needs::Write, Some(namespace))
        }
        Some(_) => who.check(admin::needs(path).unwrap_or(Needs::Admin), None),
    }
}

async fn check_call(
    service: &AdminService,
    namespace: String,
    call: &admin::PlannedCall,
) -> Result<()> {
    let (meta, request) = (&service.placement.meta, &call.request[..]);
    let found = || meta.snapshot().namespace(&namespace);
    match call.method.strip_prefix(SERVICE) {
        Some("SetNamespaceLimits") => {
            let r = admin::SetNamespaceLimitsRequest { namespace, ..decode_planned(request)? };
            limits::set(service, r).await.map(drop)
        }
        Some("SetConcurrencyLimit") => {
            concurrency::store(service, found()?.id, &decode_planned(request)?, "").await.map(drop)
        }
        Some("RemoveConcurrencyLimit") => {
            concurrency::delete(service, found()?.id, &decode_planned(request)?).await.map(drop)
        }
        Some("UpdateTaskQueue") => {
            task_queues::store(service, found()?.id, &decode_planned(request)?).await.map(drop)
        }
        Some("AddSubscription") => {
            service.notifier.add(&*found()?, &decode_planned(request)?, "").await.map(drop)
        }
        Some("RemoveSubscription") => {
            let admin::SubscriptionRequest { name, .. } = decode_planned(request)?;
            meta.change_subscriptions(SubscriptionChange::Remove(found()?.id, name)).await
        }
        _ => service.frontend.check_planned_call(&namespace, &call.method, request).await,
    }
}
