//! Worker deployments: their versions, and which of them get tasks.
//!
//! The first poll of a worker creates its deployment, or a caller does. The [routing](DeploymentRouting) of a
//! deployment names the current and the ramping version. [`route`] combines all deployments to find the
//! versions that get a queue's tasks. [`order`] applies and refuses changes, and [`describe`] builds the API's
//! messages.

mod describe;
mod order;
mod route;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use everspan_proto::deployment::VersionMetadata;
use everspan_storage::Batch;
use everspan_types::{EnvelopeError, NamespaceId, Time, Version, decode, encode, wire};
use serde::{Deserialize, Serialize};

use super::{Meta, Snapshot, VERSION};
use crate::queue_config::QueueName;

pub use order::{DeploymentOrder, Settings, missing_queues};

/// Maximum number of worker deployments in a namespace. As in the Temporal server.
pub(crate) const DEPLOYMENTS_MAX: usize = 100;
/// Maximum number of versions of a worker deployment. As in the Temporal server.
pub const VERSIONS_MAX: usize = 100;
/// Maximum number of task queues of a worker deployment version. As in the Temporal server.
pub(crate) const VERSION_QUEUES_MAX: usize = 100;
/// Maximum number of metadata entries of a worker deployment version.
const METADATA_MAX: usize = 1_000;

/// Identifies a deployment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeploymentName {
    pub namespace: NamespaceId,
    /// The deployment's name, unique within its namespace.
    pub name: String,
}

/// Which versions of a deployment get tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeploymentRouting {
    /// Build ID of the current version. None for unversioned workers.
    pub current: Option<String>,
    /// When the current version last changed.
    pub current_changed: Option<Time>,
    /// The ramping version, if there is one: its build ID, or none for unversioned workers.
    pub ramping: Option<Option<String>>,
    /// Percentage of workflow IDs that go to the ramping version, 0 to 100.
    pub percentage: f32,
    /// When the ramping version last changed.
    pub ramping_changed: Option<Time>,
    /// When the ramping version or its percentage last changed.
    pub percentage_changed: Option<Time>,
    /// A counter that increases with each change of the routing.
    pub revision: i64,
}

/// The properties of a worker deployment, without its versions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeploymentHead {
    /// When the deployment was created.
    pub created: Time,
    /// Request ID of the call that created the deployment. Empty if a poll did.
    pub request_id: String,
    /// Identity of the last caller that changed the deployment.
    pub modifier: String,
    /// The only identity that may change the deployment. Empty if all may.
    pub manager: String,
    /// The conflict token, which differs after each change. A caller sends it back to detect concurrent
    /// changes.
    pub token: u64,
    pub routing: DeploymentRouting,
}

/// Whether a version still has open pinned runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drainage {
    /// True if the last check found no open run pinned to the version.
    pub is_drained: bool,
    /// When `is_drained` last changed.
    pub changed: Time,
    /// When the version was last checked for open pinned runs.
    pub checked: Time,
}

/// A version of a deployment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeploymentVersion {
    /// When the version was created.
    pub created: Time,
    /// Request ID of the call that created the version. Empty if a poll did.
    pub request_id: String,
    /// Identity of the last caller that changed the metadata.
    pub modifier: String,
    /// When the version first became current or ramping.
    pub first_active: Option<Time>,
    /// When the version last became current.
    pub last_current: Option<Time>,
    /// When the version stopped being current or ramping. None while it is either.
    pub last_inactive: Option<Time>,
    /// When the version's share of tasks (its routing) last changed.
    pub routing_changed: Option<Time>,
    /// Since when the version is current, if it is.
    pub current_since: Option<Time>,
    /// Since when the version is ramping, if it is.
    pub ramping_since: Option<Time>,
    /// Whether the version still has open pinned runs. Set once it is no longer current or ramping.
    pub drainage: Option<Drainage>,
    #[serde(with = "wire::message")]
    pub metadata: VersionMetadata,
    /// The task queues that the version's workers polled, by name and `TaskQueueType`.
    pub queues: BTreeSet<(String, i32)>,
}

/// A worker deployment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Deployment {
    pub head: DeploymentHead,
    /// Versions by build ID.
    pub versions: BTreeMap<String, Arc<DeploymentVersion>>,
}

impl Deployment {
    /// The newest version.
    #[must_use]
    pub fn latest(&self) -> Option<(&String, &Arc<DeploymentVersion>)> {
        self.versions.iter().max_by_key(|(_, version)| version.created)
    }
}

const HEAD_ROW: u8 = b'v';
const VERSION_ROW: u8 = b'u';

fn key(kind: u8, of: &DeploymentName, build_id: &str) -> Vec<u8> {
    let mut key = vec![kind];
    key.extend(of.namespace.0.as_bytes());
    // The length comes first to separate a deployment's rows from those of longer names.
    key.extend((of.name.len() as u64).to_be_bytes());
    key.extend(of.name.as_bytes());
    key.extend(build_id.as_bytes());
    key
}

impl Snapshot {
    /// The deployment with this name.
    #[must_use]
    pub fn deployment(&self, namespace: NamespaceId, name: &str) -> Option<&Arc<Deployment>> {
        self.deployments.get(&DeploymentName { namespace, name: name.to_owned() })
    }

    /// The deployments of a namespace by name.
    pub fn deployments_of(
        &self,
        namespace: NamespaceId,
    ) -> impl Iterator<Item = (&str, &Arc<Deployment>)> {
        let first = DeploymentName { namespace, name: String::new() };
        let all = self.deployments.range(first..);
        all.take_while(move |(name, _)| name.namespace == namespace)
            .map(|(name, deployment)| (name.name.as_str(), deployment))
    }

    /// True if workers of this deployment version have polled this task queue, and the version still exists.
    #[must_use]
    pub fn has_worker(&self, version: &Version, queue: &QueueName) -> bool {
        self.deployment(queue.namespace, &version.deployment)
            .and_then(|deployment| deployment.versions.get(&version.build_id))
            .is_some_and(|known| known.queues.contains(&(queue.name.clone(), queue.kind)))
    }
}

impl Meta {
    pub(crate) fn load_deployment(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (name, head): (DeploymentName, DeploymentHead) = decode(VERSION, value)?;
        let mut deployment = self.snapshot.deployments.remove(&name).unwrap_or_default();
        Arc::make_mut(&mut deployment).head = head;
        self.snapshot.deployments.insert(name, deployment);
        Ok(())
    }

    pub(crate) fn load_deployment_version(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (name, build_id, version): (DeploymentName, String, DeploymentVersion) =
            decode(VERSION, value)?;
        let mut deployment = self.snapshot.deployments.remove(&name).unwrap_or_default();
        Arc::make_mut(&mut deployment).versions.insert(build_id, Arc::new(version));
        self.snapshot.deployments.insert(name, deployment);
        Ok(())
    }

    /// Replaces or deletes a deployment, and writes the rows that changed.
    fn put_deployment(&mut self, name: &DeploymentName, new: Option<Deployment>) -> Batch {
        let mut batch = Batch::default();
        let old = self.snapshot.deployments.remove(name);
        if old.as_ref().map(|old| &old.head) != new.as_ref().map(|new| &new.head) {
            let row = new.as_ref().map(|new| encode(VERSION, &(name, &new.head)).into());
            batch.set(key(HEAD_ROW, name, ""), row);
        }
        let none = BTreeMap::new();
        let before = old.as_ref().map_or(&none, |old| &old.versions);
        let after = new.as_ref().map_or(&none, |new| &new.versions);
        for build_id in before.keys().filter(|build_id| !after.contains_key(*build_id)) {
            batch.set(key(VERSION_ROW, name, build_id), None);
        }
        for (build_id, version) in after {
            if before.get(build_id) != Some(version) {
                let row = encode(VERSION, &(name, build_id, &**version));
                batch.put(key(VERSION_ROW, name, build_id), row);
            }
        }
        let queues = |deployment: &Deployment| -> BTreeSet<(String, i32)> {
            deployment.versions.values().flat_map(|version| version.queues.clone()).collect()
        };
        let mut changed = old.as_deref().map(queues).unwrap_or_default();
        if let Some(new) = new {
            changed.extend(queues(&new));
            self.snapshot.deployments.insert(name.clone(), Arc::new(new));
        }
        self.update_routes(name.namespace, changed);
        batch
    }

    /// Deletes the deployments of a removed namespace.
    pub(crate) fn forget_deployments(&mut self, namespace: NamespaceId, batch: &mut Batch) {
        let names: Vec<String> =
            self.snapshot.deployments_of(namespace).map(|(name, _)| name.to_owned()).collect();
        for name in names {
            batch.ops.extend(self.put_deployment(&DeploymentName { namespace, name }, None).ops);
        }
    }
}
