//! Copies the settings of the namespace, and names what a restore cannot copy.

use bytes::Bytes;
use everspan_admin_api::{ListNamespaceLimitsRequest, SetNamespaceLimitsRequest};
use everspan_proto::{
    nexus_api::endpoint_target::Variant, operatorservice as operator, workflowservice as api,
};

use super::{Copying, ReportItem, selection::Selected};
use crate::{error::Result, remote::Remote};

pub(super) const PAGE: i32 = 100;

/// Calls `page` with each token that it returns, until one is empty.
pub(super) async fn pages(page: impl AsyncFn(Bytes) -> Result<Bytes>) -> Result<()> {
    let mut token = page(Bytes::new()).await?;
    while !token.is_empty() {
        token = page(token).await?;
    }
    Ok(())
}

impl Copying<'_> {
    /// Copies what runs depend on: raised size limits, search attributes and concurrency limits.
    pub(super) async fn copy_settings(&self) -> Result<()> {
        let (from, to) = (self.from, self.to);
        let sizes = from.remote.own_size_limits(from.namespace).await?;
        to.remote.raise_size_limits(to.namespace, sizes).await?;
        let attributes = async |remote: &Remote, namespace: &str| {
            let request = operator::ListSearchAttributesRequest { namespace: namespace.into() };
            remote.list_search_attributes(request).await.map(|found| found.custom_attributes)
        };
        let mut search_attributes = attributes(from.remote, from.namespace).await?;
        let known = attributes(to.remote, to.namespace).await?;
        search_attributes.retain(|name, _| !known.contains_key(name));
        if !search_attributes.is_empty() {
            let namespace = to.namespace.into();
            let request = operator::AddSearchAttributesRequest { search_attributes, namespace };
            to.remote.add_search_attributes(request).await?;
        }
        self.copy_limits_without_permits().await
    }

    /// Copies all of the namespace's own limits. Quotas and lowered limits come last, because they would hold the restore back.
    pub(super) async fn copy_limits(&self) -> Result<()> {
        let namespace = self.from.namespace.into();
        let request = ListNamespaceLimitsRequest { namespace, include_defaults: false };
        let all = self.from.remote.list_namespace_limits(request).await?.namespaces;
        let own = all.into_iter().find_map(|limits| limits.own);
        if own.is_some_and(|own| own != <_>::default()) {
            let namespace = self.to.namespace.into();
            let request = SetNamespaceLimitsRequest { namespace, set: own, reset: Vec::new() };
            self.to.remote.set_namespace_limits(request).await?;
        }
        Ok(())
    }

    /// Names all that the backup has of the namespace, and that stays behind.
    pub(super) async fn name_the_rest(&self, selected: &Selected) -> Result<()> {
        if selected.is_whole() {
            self.name_inactive_copies().await?;
        }
        let (remote, namespace) = (self.from.remote, || self.from.namespace.to_owned());
        let warn = |kind, id: &str, reason: &str| {
            self.record(|report| report.warn(ReportItem::new(kind, id, reason)));
        };
        pages(async |next_page_token| {
            let request = api::ListWorkerDeploymentsRequest {
                namespace: namespace(),
                page_size: PAGE,
                next_page_token,
            };
            let page = remote.list_worker_deployments(request).await?;
            for deployment in &page.worker_deployments {
                let reason = "make a version current once its workers poll the new namespace";
                warn("worker deployment", &deployment.name, reason);
            }
            Ok(page.next_page_token)
        })
        .await?;
        pages(async |next_page_token| {
            let request = operator::ListNexusEndpointsRequest {
                page_size: PAGE,
                next_page_token,
                ..Default::default()
            };
            let page = remote.list_nexus_endpoints(request).await?;
            for spec in page.endpoints.iter().filter_map(|endpoint| endpoint.spec.as_ref()) {
                if let Some(Variant::Worker(worker)) =
                    spec.target.as_ref().and_then(|target| target.variant.as_ref())
                    && worker.namespace == self.from.namespace
                {
                    warn("Nexus endpoint", &spec.name, "it does not target the new namespace");
                }
            }
            Ok(page.next_page_token)
        })
        .await
    }
}
