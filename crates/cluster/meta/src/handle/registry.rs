//! Changes of what users manage: namespaces, search attributes, task queues, endpoints, deployments and batch
//! operations.

use std::sync::Arc;

use everspan_proto::{taskqueue::TaskQueueConfig, workflowservice as api};
use everspan_types::{
    Error, NamespaceId, Principal, Result, Time,
    wire::{self, Tagged},
};
use uuid::Uuid;

use super::MetaHandle;
use crate::{
    change::Change,
    namespace::{AttributeTypes, Namespace},
    queue_config::QueueName,
    state::{
        archive::{ArchivalRequest, ArchiveChange},
        batch::{BatchFailure, BatchName, BatchOrder, BatchProgress},
        deployment::{DeploymentName, DeploymentOrder},
        endpoint::EndpointSpec,
        retention_delay::UpdateOptions,
    },
};

impl MetaHandle {
    /// Registers a namespace, unless the cluster already has `max` of them.
    ///
    /// # Errors
    /// See [`crate::Meta::register`].
    pub async fn register(&self, r: &api::RegisterNamespaceRequest, max: usize) -> Result<()> {
        let id = NamespaceId(Uuid::new_v4());
        self.change(Change::Register(id, Box::new(r.clone()), max as u64)).await
    }

    /// Registers a namespace with the given retention period, unless one with this name exists.
    ///
    /// # Errors
    /// See [`crate::Meta::ensure`].
    pub async fn ensure(&self, name: &str, retention: std::time::Duration) -> Result<()> {
        // A node that restarts needs no leader for a namespace that exists.
        if self.snapshot().namespace(name).is_ok() {
            return Ok(());
        }
        let request = api::RegisterNamespaceRequest {
            namespace: name.to_owned(),
            workflow_execution_retention_period: retention.try_into().ok(),
            ..Default::default()
        };
        match self.register(&request, usize::MAX).await {
            // Another node was first. This change does nothing, but waits until this node sees the namespace.
            Err(everspan_types::Error::NamespaceAlreadyExists(_)) => {
                self.change(Change::Ensure(NamespaceId(Uuid::new_v4()), name.to_owned())).await
            }
            other => other,
        }
    }

    /// Changes a namespace, and its archive if there is an `archival`.
    ///
    /// # Errors
    /// See [`crate::Meta::update_namespace`].
    pub async fn update(
        &self,
        r: &api::UpdateNamespaceRequest,
        archival: Option<ArchivalRequest>,
        options: UpdateOptions,
    ) -> Result<Arc<Namespace>> {
        let request = Box::new(r.clone());
        match archival {
            _ if self.protocol() >= wire::RETENTION_DELAYS => {
                self.change(Change::UpdateNamespace(request, archival, Tagged(options))).await?;
            }
            Some(archival) => {
                let id = self.snapshot().namespace(&r.namespace)?.id;
                self.change_archive(id, ArchiveChange::Update(request, archival)).await?;
            }
            None => self.change(Change::Update(request)).await?,
        }
        self.snapshot().namespace(&r.namespace)
    }

    /// Marks a namespace as deprecated.
    ///
    /// # Errors
    /// See [`crate::Meta::deprecate`].
    pub async fn deprecate(&self, name: &str) -> Result<()> {
        self.change(Change::Deprecate(name.to_owned())).await
    }

    /// Changes the configuration of a task queue.
    ///
    /// # Errors
    /// See [`crate::Meta::configure_queue`].
    pub async fn configure_queue(
        &self,
        now: Time,
        queue: QueueName,
        r: &api::UpdateTaskQueueConfigRequest,
        id_length_max: usize,
    ) -> Result<TaskQueueConfig> {
        let name = queue.clone();
        let (request, id_length_max) = (Box::new(r.clone()), id_length_max as u64);
        self.change(Change::ConfigureQueue { now, queue, request, id_length_max }).await?;
        Ok(self.snapshot().queue_config(&name).unwrap_or_default())
    }

    /// Makes this handle and its later clones refuse to delete the namespaces with these names.
    #[must_use]
    pub fn with_protected_namespaces(self, names: Vec<String>) -> Self {
        Self { protected: names.into(), ..self }
    }

    pub(super) fn check_unprotected(&self, id: NamespaceId) -> Result<()> {
        match self.snapshot().by_id.get(&id).map(|namespace| &namespace.name) {
            Some(name) if self.protected.contains(name) => Err(Error::FailedPrecondition(format!(
                "namespace {name} is protected from deletion"
            ))),
            _ => Ok(()),
        }
    }

    /// Deletes a namespace and returns its new name. DescribeNamespace finds it under that name at least until
    /// `kept_until`.
    ///
    /// # Errors
    /// See [`crate::Meta::delete`]; `FAILED_PRECONDITION` for a protected one.
    pub async fn delete(&self, id: NamespaceId, kept_until: Time) -> Result<String> {
        self.check_unprotected(id)?;
        let expected = {
            let snapshot = self.snapshot();
            snapshot.by_id.get(&id).map(|namespace| snapshot.name_of_deleted(namespace))
        };
        self.change(Change::Delete(id, kept_until)).await?;
        let namespace = self.snapshot().by_id.get(&id).cloned();
        // The namespace may already be removed.
        Ok(namespace.map(|n| n.name.clone()).or(expected).unwrap_or_default())
    }

    /// Removes a deleted namespace once it has no executions left.
    ///
    /// # Errors
    /// See [`crate::Meta::purge`].
    pub async fn purge(&self, id: NamespaceId, now: Time) -> Result<()> {
        self.change(Change::Purge(id, now)).await
    }

    /// Forgets the IDs of these purged namespaces (deleted ones whose data has been removed).
    ///
    /// # Errors
    /// `UNAVAILABLE` if the group has no leader.
    pub async fn forget_purged(&self, ids: Vec<NamespaceId>) -> Result<()> {
        self.change(Change::ForgetPurged(ids)).await
    }

    /// Adds custom search attributes to a namespace.
    ///
    /// # Errors
    /// See [`crate::Meta::add_attributes`].
    pub async fn add_attributes(&self, namespace: &str, new: &AttributeTypes) -> Result<()> {
        self.change(Change::AddAttributes(namespace.to_owned(), new.clone())).await
    }

    /// Removes custom search attributes of a namespace.
    ///
    /// # Errors
    /// See [`crate::Meta::remove_attributes`].
    pub async fn remove_attributes(&self, namespace: &str, names: &[String]) -> Result<()> {
        self.change(Change::RemoveAttributes(namespace.to_owned(), names.to_vec())).await
    }

    /// Adds a Nexus endpoint.
    ///
    /// # Errors
    /// See [`crate::Meta::create_endpoint`].
    pub async fn create_endpoint(&self, now: Time, spec: EndpointSpec) -> Result<Uuid> {
        let id = Uuid::new_v4();
        self.change(Change::CreateEndpoint(now, id, spec)).await?;
        Ok(id)
    }

    /// Changes a Nexus endpoint, if it still has the version that the caller saw.
    ///
    /// # Errors
    /// See [`crate::Meta::update_endpoint`].
    pub async fn update_endpoint(
        &self,
        now: Time,
        id: Uuid,
        version: i64,
        spec: EndpointSpec,
    ) -> Result<()> {
        self.change(Change::UpdateEndpoint(now, id, version, spec)).await
    }

    /// Removes a Nexus endpoint.
    ///
    /// # Errors
    /// See [`crate::Meta::delete_endpoint`].
    pub async fn delete_endpoint(&self, id: Uuid) -> Result<()> {
        self.change(Change::DeleteEndpoint(id)).await
    }

    /// Applies a change to a worker deployment.
    ///
    /// # Errors
    /// See [`crate::Meta::deploy`].
    pub async fn deploy(
        &self,
        now: Time,
        name: DeploymentName,
        order: DeploymentOrder,
    ) -> Result<()> {
        self.change(Change::Deploy(now, name, order)).await
    }

    /// Starts a batch operation.
    ///
    /// # Errors
    /// See [`crate::Meta::start_batch`].
    pub async fn start_batch(
        &self,
        name: BatchName,
        order: BatchOrder,
        running_max: usize,
        creator: Option<Principal>,
    ) -> Result<()> {
        let change = match creator {
            Some(creator) => Change::StartBatchAs(name, order, running_max as u64, creator),
            None => Change::StartBatch(name, order, running_max as u64),
        };
        self.change(change).await
    }

    /// Records the progress and the first failures of a batch operation. Other nodes see them a little later.
    ///
    /// # Errors
    /// See [`crate::Meta::record_batch_progress`].
    pub async fn record_batch_progress(
        &self,
        name: &BatchName,
        id: Uuid,
        progress: BatchProgress,
        failures: &[BatchFailure],
    ) -> Result<()> {
        let change = if failures.is_empty() {
            Change::RecordBatchProgress(name.clone(), id, progress)
        } else {
            Change::RecordBatchFailures(name.clone(), id, Box::new(progress), failures.to_vec())
        };
        self.decide(change).await.map(drop)
    }

    /// Stops a batch operation.
    ///
    /// # Errors
    /// See [`crate::Meta::stop_batch`].
    pub async fn stop_batch(&self, now: Time, name: BatchName) -> Result<()> {
        self.change(Change::StopBatch(now, name)).await
    }

    /// Removes batch operations that ended long ago.
    ///
    /// # Errors
    /// `UNAVAILABLE`.
    pub async fn forget_batches(&self, now: Time) -> Result<()> {
        self.decide(Change::ForgetBatches(now)).await.map(drop)
    }
}
