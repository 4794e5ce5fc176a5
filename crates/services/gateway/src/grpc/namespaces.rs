//! RPCs for namespaces and search attributes.

use std::{sync::Arc, time::Duration};

use everspan_execution::convert::checked_duration;
use everspan_meta::{AttributeTypes, CLUSTER, Namespace};
use everspan_proto::{
    enums::IndexedValueType,
    namespace::{NamespaceInfo, namespace_info},
    operatorservice as operator, workflowservice as api,
};
use everspan_types::{Error, NamespaceId, Result, rpc::Needs};
use uuid::Uuid;

use super::{CallContext, Frontend};
use crate::paging::take_page;

/// Default page size.
const PAGE_DEFAULT: usize = 100;
/// Longest time for which a deleted namespace can be described.
const DELETE_DELAY_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

impl Frontend {
    pub(crate) async fn register_namespace(
        &self,
        _: CallContext,
        r: api::RegisterNamespaceRequest,
    ) -> Result<api::RegisterNamespaceResponse> {
        self.register_with_archive(r).await?;
        Ok(api::RegisterNamespaceResponse::default())
    }

    pub(crate) async fn describe_namespace(
        &self,
        _: CallContext,
        r: api::DescribeNamespaceRequest,
    ) -> Result<api::DescribeNamespaceResponse> {
        if !r.id.is_empty() && !r.namespace.is_empty() {
            return Err(Error::invalid(
                "GetNamespace operation failed. Both ID and Name specified in request.",
            ));
        }
        let snapshot = self.inner.meta.snapshot_if_led().await?;
        if r.id.is_empty() {
            let namespace = snapshot.namespace(&r.namespace)?;
            return Ok(self.namespace_description(&namespace));
        }
        let missing = || Error::NamespaceNotFound(r.id.clone());
        let id = Uuid::parse_str(&r.id).map_err(|_| missing())?;
        Ok(self.namespace_description(snapshot.by_id.get(&NamespaceId(id)).ok_or_else(missing)?))
    }

    /// Describes a namespace with its effective limits.
    fn namespace_description(&self, namespace: &Namespace) -> api::DescribeNamespaceResponse {
        let mut response = namespace.describe();
        self.add_archival(namespace.id, response.config.as_mut());
        self.add_limits(response.namespace_info.as_mut());
        response
    }

    fn add_limits(&self, info: Option<&mut NamespaceInfo>) {
        let Some(info) = info else { return };
        let limits = self.limits_in(&info.name);
        let bytes = |limit: usize| i64::try_from(limit).unwrap_or(i64::MAX);
        info.limits = Some(namespace_info::Limits {
            blob_size_limit_error: bytes(limits.blob_size_max),
            memo_size_limit_error: bytes(limits.memo_size_max),
            workflow_task_completion_size_limit_error: bytes(
                limits.workflow_task_completion_bytes_max,
            ),
        });
        if let Some(capabilities) = &mut info.capabilities {
            capabilities.standalone_activities = true;
            capabilities.standalone_activity_start_delay = true;
            capabilities.standalone_activity_operator_commands = true;
            capabilities.standalone_activity_batch_operations = true;
            capabilities.standalone_nexus_operation = true;
            capabilities.standalone_nexus_operation_batch_operations = true;
            capabilities.workflow_task_completion_pagination = true;
            capabilities.workflow_update_callbacks = true;
            capabilities.worker_commands = self.sends_worker_commands();
        }
    }

    pub(crate) async fn list_namespaces(
        &self,
        cx: CallContext,
        r: api::ListNamespacesRequest,
    ) -> Result<api::ListNamespacesResponse> {
        let size = usize::try_from(r.page_size).ok().filter(|n| *n > 0).unwrap_or(PAGE_DEFAULT);
        let after = std::str::from_utf8(&r.next_page_token)
            .map_err(|_| Error::invalid("Invalid NextPageToken."))?;
        let snapshot = self.inner.meta.snapshot_if_led().await?;
        let is_listed = |(name, n): &(&String, &Arc<Namespace>)| {
            name.as_str() > after
                && snapshot.mode_of(n.id).rules().exists
                && cx.who.may(Needs::ReadOrWorker, Some(name))
        };
        let left = snapshot.by_name.iter().filter(is_listed);
        let (page, next) = take_page(left, size, |(name, _)| name.as_bytes().to_vec());
        Ok(api::ListNamespacesResponse {
            namespaces: page.into_iter().map(|(_, n)| self.namespace_description(n)).collect(),
            next_page_token: next.into(),
        })
    }

    pub(crate) async fn update_namespace(
        &self,
        cx: CallContext,
        r: api::UpdateNamespaceRequest,
    ) -> Result<api::UpdateNamespaceResponse> {
        let mut response = self.update_with_archive(&cx, &r).await?;
        self.add_limits(response.namespace_info.as_mut());
        Ok(response)
    }

    pub(crate) async fn deprecate_namespace(
        &self,
        _: CallContext,
        r: api::DeprecateNamespaceRequest,
    ) -> Result<api::DeprecateNamespaceResponse> {
        self.inner.meta.deprecate(&r.namespace).await?;
        Ok(api::DeprecateNamespaceResponse::default())
    }

    /// This request names no namespace. The response has the attributes of all that the caller may read.
    pub(crate) async fn get_search_attributes(
        &self,
        cx: CallContext,
        _: api::GetSearchAttributesRequest,
    ) -> Result<api::GetSearchAttributesResponse> {
        let snapshot = self.inner.meta.snapshot_if_led().await?;
        let shown = snapshot.by_name.values().filter(|n| cx.who.may(Needs::Read, Some(&n.name)));
        let custom = shown.flat_map(|n| n.attributes.clone());
        let keys = custom.chain(system_attributes()).collect();
        Ok(api::GetSearchAttributesResponse { keys })
    }

    /// The namespace of a request about search attributes.
    fn namespace_of_attributes(&self, name: &str) -> Result<Arc<Namespace>> {
        if name.is_empty() {
            return Err(Error::invalid("Namespace is not set on request."));
        }
        self.namespace(name)
    }

    pub(crate) async fn add_search_attributes(
        &self,
        _: CallContext,
        r: operator::AddSearchAttributesRequest,
    ) -> Result<operator::AddSearchAttributesResponse> {
        let namespace = self.namespace_of_attributes(&r.namespace)?;
        let new: AttributeTypes = r.search_attributes.into_iter().collect();
        self.inner.meta.add_attributes(&namespace.name, &new).await?;
        Ok(operator::AddSearchAttributesResponse::default())
    }

    pub(crate) async fn remove_search_attributes(
        &self,
        _: CallContext,
        r: operator::RemoveSearchAttributesRequest,
    ) -> Result<operator::RemoveSearchAttributesResponse> {
        let namespace = self.namespace_of_attributes(&r.namespace)?;
        self.inner.meta.remove_attributes(&namespace.name, &r.search_attributes).await?;
        Ok(operator::RemoveSearchAttributesResponse::default())
    }

    pub(crate) async fn list_search_attributes(
        &self,
        _: CallContext,
        r: operator::ListSearchAttributesRequest,
    ) -> Result<operator::ListSearchAttributesResponse> {
        self.inner.meta.snapshot_if_led().await?;
        let namespace = self.namespace_of_attributes(&r.namespace)?;
        Ok(operator::ListSearchAttributesResponse {
            custom_attributes: namespace.attributes.clone().into_iter().collect(),
            system_attributes: system_attributes().collect(),
            ..Default::default()
        })
    }

    /// The namespace, in any state, that a request names by either its name or its ID.
    pub(super) fn namespace_id(&self, name: &str, id: &str) -> Result<NamespaceId> {
        let snapshot = self.inner.meta.snapshot();
        match (name, id) {
            ("", "") => Err(Error::invalid("Namespace not set on request.")),
            ("", id) => {
                let missing = || Error::NamespaceNotFound(id.to_owned());
                let id = NamespaceId(Uuid::parse_str(id).map_err(|_| missing())?);
                Ok(snapshot.by_id.get(&id).ok_or_else(missing)?.id)
            }
            (name, "") => Ok(snapshot.namespace(name)?.id),
            _ => Err(Error::invalid("Only one of namespace name or Id should be set on request.")),
        }
    }

    /// Deletes a namespace. Its executions are deleted in the background; see [`crate::reclaim`].
    pub(crate) async fn delete_namespace(
        &self,
        cx: CallContext,
        r: operator::DeleteNamespaceRequest,
    ) -> Result<operator::DeleteNamespaceResponse> {
        let id = self.namespace_id(&r.namespace, &r.namespace_id)?;
        let delay = checked_duration(r.namespace_delete_delay.as_ref())
            .map_err(|e| Error::invalid(format!("invalid NamespaceDeleteDelay: {e}")))?;
        if delay > DELETE_DELAY_MAX {
            return Err(Error::invalid("NamespaceDeleteDelay must be less than 30 days"));
        }
        let deleted_namespace = self.inner.meta.delete(id, cx.now + delay).await?;
        Ok(operator::DeleteNamespaceResponse { deleted_namespace })
    }

    /// Lists the one cluster.
    pub(crate) async fn list_clusters(
        &self,
        _: CallContext,
        _: operator::ListClustersRequest,
    ) -> Result<operator::ListClustersResponse> {
        let cluster = operator::ClusterMetadata {
            cluster_name: CLUSTER.into(),
            cluster_id: self.inner.meta.snapshot().cluster_id.to_string(),
            address: self.inner.address.get().map(ToString::to_string).unwrap_or_default(),
            initial_failover_version: 1,
            history_shard_count: i32::try_from(self.inner.shard_count).unwrap_or(i32::MAX),
            is_connection_enabled: true,
            ..Default::default()
        };
        Ok(operator::ListClustersResponse { clusters: vec![cluster], ..Default::default() })
    }
}

fn system_attributes() -> impl Iterator<Item = (String, i32)> {
    everspan_visibility::system_attributes().map(|(name, kind)| {
        let kind = match kind {
            everspan_visibility::AttributeType::Keyword => IndexedValueType::Keyword,
            everspan_visibility::AttributeType::Text => IndexedValueType::Text,
            everspan_visibility::AttributeType::KeywordList => IndexedValueType::KeywordList,
            everspan_visibility::AttributeType::Int => IndexedValueType::Int,
            everspan_visibility::AttributeType::Double => IndexedValueType::Double,
            everspan_visibility::AttributeType::Bool => IndexedValueType::Bool,
            everspan_visibility::AttributeType::Datetime => IndexedValueType::Datetime,
        };
        (name.to_owned(), kind as i32)
    })
}
