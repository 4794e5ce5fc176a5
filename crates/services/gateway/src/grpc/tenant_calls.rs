//! Namespace-scoped calls to the services outside Temporal's API.

use std::sync::Arc;

use everspan_meta::Namespace;
use everspan_proto::workflowservice::{
    DescribeTaskQueueRequest, UpdateNamespaceRequest, UpdateTaskQueueConfigRequest,
};
use everspan_rpcs::CallerIdentity;
use everspan_types::{
    Result,
    rpc::{Request, Rpc},
};
use tonic::{Code, Status};

use super::Frontend;
use crate::{
    audit::CallSubject,
    errors,
    quotas::{CALL, MeteredCall},
};

/// A call that is authorised, charged and audited like an RPC of the API.
#[derive(Clone, Copy, Debug)]
pub struct TenantCall<'c> {
    /// The request's extensions, which identify the caller.
    pub extensions: &'c tonic::Extensions,
    /// The method's path, for the audit log.
    pub path: &'static str,
    /// True if the call needs the role `write`, and false if `read`.
    pub is_change: bool,
    pub namespace: &'c str,
}

impl Frontend {
    /// Runs `serve` with the call's namespace, if the caller may make the call.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, `NOT_FOUND` for the namespace, `RESOURCE_EXHAUSTED` over its quota, or those of `serve`.
    pub async fn serve_tenant<T, F: Future<Output = Result<T>>>(
        &self,
        call: TenantCall<'_>,
        serve: impl FnOnce(Arc<Namespace>) -> F,
    ) -> Result<T, Status> {
        self.serve_tenant_with(Self::namespace, UpdateTaskQueueConfigRequest::RPC, call, "", serve)
            .await
    }

    /// Like [`Self::serve_tenant`], for settings that an operator must be able to change before a restore. A change
    /// needs the role `admin`.
    ///
    /// # Errors
    /// The same, except that a soft-deleted namespace passes.
    pub async fn serve_tenant_even_if_soft_deleted<T, F: Future<Output = Result<T>>>(
        &self,
        call: TenantCall<'_>,
        serve: impl FnOnce(Arc<Namespace>) -> F,
    ) -> Result<T, Status> {
        let change = UpdateNamespaceRequest::RPC;
        self.serve_tenant_with(Self::namespace_even_if_soft_deleted, change, call, "", serve).await
    }

    /// Like [`Self::serve_tenant`], with a filter for the audit log. A change needs the role `admin`.
    ///
    /// # Errors
    /// The same.
    pub async fn serve_tenant_with_filter<T, F: Future<Output = Result<T>>>(
        &self,
        call: TenantCall<'_>,
        filter: &str,
        serve: impl FnOnce(Arc<Namespace>) -> F,
    ) -> Result<T, Status> {
        self.serve_tenant_with(Self::namespace, UpdateNamespaceRequest::RPC, call, filter, serve)
            .await
    }

    async fn serve_tenant_with<T, F: Future<Output = Result<T>>>(
        &self,
        look_up: fn(&Self, &str) -> Result<Arc<Namespace>>,
        change: &'static Rpc,
        call: TenantCall<'_>,
        filter: &str,
        serve: impl FnOnce(Arc<Namespace>) -> F,
    ) -> Result<T, Status> {
        let TenantCall { extensions, path, is_change, namespace } = call;
        let like = if is_change { change } else { DescribeTaskQueueRequest::RPC };
        let who = extensions.get::<CallerIdentity>();
        let who = who.ok_or_else(|| Status::permission_denied("the caller is not known"))?;
        let about = CallSubject {
            namespace: namespace.into(),
            filter: filter.into(),
            ..CallSubject::default()
        };
        let record = self.audit().begin_rpc(who, &Rpc { name: path, ..*like }, about);
        let admitted = who.check(like.needs, Some(namespace)).and_then(|()| {
            let metered = MeteredCall::new(like, false, everspan_clock::now());
            CALL.sync_scope(metered, || look_up(self, namespace))
        });
        let outcome = match admitted {
            Ok(namespace) => self.unless_stopping(serve(namespace)).await,
            Err(error) => Err(error),
        };
        let outcome = outcome.map_err(|error| errors::status(&error));
        record.end(outcome.as_ref().map_or_else(Status::code, |_| Code::Ok)).await;
        outcome
    }
}
