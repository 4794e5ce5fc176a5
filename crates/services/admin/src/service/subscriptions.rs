//! Checks the callers of `everspan notify`. A subscription outlasts its creator's key, so a change needs `admin`.

use std::sync::Arc;

use everspan_admin_api as admin;
use everspan_gateway::TenantCall;
use everspan_meta::{Namespace, SubscriptionChange};
use tonic::{Request, Status};

use super::AdminService;

pub(super) async fn add(
    AdminService { frontend, notifier, .. }: &AdminService,
    request: &Request<admin::AddSubscriptionRequest>,
) -> Result<admin::AddedSubscription, Status> {
    let (r, call) = (request.get_ref(), call!(request, "AddSubscription", is_change: true));
    let creator = everspan_rpcs::caller_name(request.extensions()).unwrap_or_default();
    frontend
        .serve_tenant_with_filter(call, &r.filter, |namespace| async move {
            let added = notifier.add(&namespace, r, creator).await?;
            if let Some(admin::SubscriptionInfo { name, origin, .. }) = &added.subscription {
                tracing::info!(namespace = %namespace.name, subscription = %name, %origin, creator, "a subscription was added");
            }
            Ok(added)
        })
        .await
}

pub(super) async fn list(
    AdminService { frontend, notifier, .. }: &AdminService,
    request: &Request<admin::ListSubscriptionsRequest>,
) -> Result<admin::SubscriptionList, Status> {
    let call = call!(request, "ListSubscriptions", is_change: false);
    let list = |namespace: Arc<Namespace>| notifier.list(namespace.id, &request.get_ref().urls);
    frontend.serve_tenant_even_if_soft_deleted(call, list).await
}

pub(super) async fn remove(
    AdminService { frontend, notifier, .. }: &AdminService,
    request: &Request<admin::SubscriptionRequest>,
) -> Result<admin::Done, Status> {
    let (name, call) =
        (&request.get_ref().name, call!(request, "RemoveSubscription", is_change: true));
    frontend
        .serve_tenant_even_if_soft_deleted(call, |namespace| async move {
            notifier.meta.change_subscriptions(SubscriptionChange::Remove(namespace.id, name.clone())).await?;
            tracing::info!(namespace = %namespace.name, subscription = %name, "a subscription was removed");
            Ok(admin::Done {})
        })
        .await
}

pub(super) async fn test(
    AdminService { frontend, notifier, .. }: &AdminService,
    request: &Request<admin::SubscriptionRequest>,
) -> Result<admin::NotificationDelivery, Status> {
    let (name, call) =
        (&request.get_ref().name, call!(request, "TestSubscription", is_change: true));
    frontend.serve_tenant_with_filter(call, "", |namespace| notifier.test(namespace.id, name)).await
}
