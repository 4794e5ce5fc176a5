//! Applies the changes that callers and workers request to deployments. Error messages are those of the
//! Temporal server.

use std::{collections::BTreeSet, sync::Arc};

use everspan_proto::{
    deployment::VersionMetadata,
    enums::{ResourceExhaustedCause, ResourceExhaustedScope},
};
use everspan_storage::Batch;
use everspan_types::{Error, Result, Time, Version, wire};
use serde::{Deserialize, Serialize};

use super::{
    DEPLOYMENTS_MAX, Deployment, DeploymentName, DeploymentVersion, Drainage, METADATA_MAX,
    VERSION_QUEUES_MAX, VERSIONS_MAX,
};
use crate::state::{Meta, Snapshot};

/// Options that several kinds of [`DeploymentOrder`] share.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub identity: String,
    /// The conflict token that the caller saw. The change applies only if it still matches. Empty for no check.
    pub token: Vec<u8>,
    /// True if a missing deployment or version should be created.
    pub allow_no_pollers: bool,
}

/// A requested change of a worker deployment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DeploymentOrder {
    /// A worker with this build ID polls a queue, given by name and `TaskQueueType`.
    Register(String, (String, i32)),
    /// Make the version with this build ID current. None for unversioned workers.
    SetCurrent(Option<String>, Settings),
    /// Ramp up a version to this percentage of workflow IDs. The outer `None` ends the ramp, the inner one
    /// stands for unversioned workers.
    SetRamping(Option<Option<String>>, f32, Settings),
    /// Create the deployment: identity, request ID.
    Create(String, String),
    /// Create a version: build ID, identity, request ID.
    CreateVersion(String, String, String),
    /// Delete a version: build ID, identity, and true if it may still have open runs.
    DeleteVersion(String, String, bool),
    Delete,
    /// Change the metadata of a version.
    Attach {
        build_id: String,
        /// Entries to add or replace.
        #[serde(with = "wire::message")]
        upsert: VersionMetadata,
        /// Entries to remove.
        remove: Vec<String>,
        identity: String,
    },
    /// Set the only identity that may change the deployment. Empty for all.
    SetManager(String, Settings),
    /// Record a check for open pinned runs of a version: build ID, and true if there are none.
    Drainage(String, bool),
}

fn limit_error(message: String) -> Error {
    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::WorkerDeploymentLimits,
        scope: ResourceExhaustedScope::Namespace,
        message,
    }
}

fn precondition_error<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::FailedPrecondition(message.into()))
}

/// A working copy of a deployment, to which one change is applied.
struct DeploymentEdit<'a> {
    name: &'a DeploymentName,
    now: Time,
    deployment: Deployment,
}

impl Meta {
    /// Applies a change to a worker deployment. Writes nothing if it has no effect.
    ///
    /// # Errors
    /// `NOT_FOUND` if something does not exist, `ALREADY_EXISTS` if it does, `FAILED_PRECONDITION` if the current state
    /// forbids the change, `RESOURCE_EXHAUSTED` over a limit.
    pub fn deploy(
        &mut self,
        now: Time,
        name: &DeploymentName,
        order: DeploymentOrder,
    ) -> Result<Batch> {
        if !self.snapshot.by_id.contains_key(&name.namespace) {
            return Err(Error::not_found("the namespace of the deployment no longer exists"));
        }
        let known = self.snapshot.deployments.get(name).cloned();
        if let DeploymentOrder::Create(identity, request_id) = order {
            return match known {
                Some(known) if known.head.request_id == request_id => Ok(Batch::default()),
                Some(known) => Err(Error::AlreadyExists(exists(&name.name, &known))),
                None => {
                    let mut deployment = self.found_deployment(now, name)?;
                    (deployment.head.request_id, deployment.head.modifier) = (request_id, identity);
                    Ok(self.put_deployment(name, Some(deployment)))
                }
            };
        }
        let is_made = match &order {
            DeploymentOrder::Register(..) => true,
            DeploymentOrder::SetCurrent(_, settings)
            | DeploymentOrder::SetRamping(.., settings) => settings.allow_no_pollers,
            _ => false,
        };
        let deployment = match known {
            Some(known) => (*known).clone(),
            None if is_made => self.found_deployment(now, name)?,
            None if matches!(order, DeploymentOrder::Delete) => return Ok(Batch::default()),
            None => {
                return Err(Error::not_found(format!(
                    "no Worker Deployment found with name '{}'; does your Worker Deployment have \
                     pollers?",
                    name.name
                )));
            }
        };
        if matches!(order, DeploymentOrder::Delete) {
            if !deployment.versions.is_empty() {
                return precondition_error("deployment has versions, can't be deleted");
            }
            return Ok(self.put_deployment(name, None));
        }
        let mut change = DeploymentEdit { name, now, deployment };
        change.apply(order)?;
        if self.snapshot.deployments.get(name).is_some_and(|old| **old == change.deployment) {
            return Ok(Batch::default());
        }
        Ok(self.put_deployment(name, Some(change.deployment)))
    }

    fn found_deployment(&self, now: Time, name: &DeploymentName) -> Result<Deployment> {
        if self.snapshot.deployments_of(name.namespace).count() >= DEPLOYMENTS_MAX {
            let what = format!("reached maximum deployments in namespace ({DEPLOYMENTS_MAX})");
            return Err(limit_error(what));
        }
        let mut deployment = Deployment::default();
        (deployment.head.created, deployment.head.token) = (now, now.as_nanos());
        Ok(deployment)
    }
}

impl Snapshot {
    /// Checks whether a change of a deployment would succeed now, without applying it.
    ///
    /// # Errors
    /// See [`Meta::deploy`].
    pub fn would_deploy(
        &self,
        now: Time,
        name: &DeploymentName,
        order: DeploymentOrder,
    ) -> Result<()> {
        Meta { snapshot: self.clone() }.deploy(now, name, order).map(drop)
    }
}

fn exists(name: &str, known: &Deployment) -> String {
    let by =
        if known.head.request_id.is_empty() { " (auto-created from worker polls)" } else { "" };
    format!("Worker Deployment with name \"{name}\" already exists{by}")
}

impl DeploymentEdit<'_> {
    fn version(&self, build_id: &str) -> Version {
        Version { deployment: self.name.name.clone(), build_id: build_id.to_owned() }
    }

    fn apply(&mut self, order: DeploymentOrder) -> Result<()> {
        match order {
            DeploymentOrder::Register(build_id, queue) => self.register(&build_id, queue),
            DeploymentOrder::SetCurrent(build_id, settings) => {
                self.set_current(build_id, &settings)
            }
            DeploymentOrder::SetRamping(ramping, percentage, settings) => {
                self.set_ramping(ramping, percentage, &settings)
            }
            DeploymentOrder::CreateVersion(build_id, identity, request_id) => {
                match self.deployment.versions.get(&build_id) {
                    Some(known) if known.request_id == request_id => return Ok(()),
                    Some(_) => {
                        let version = Version::old_text(Some(&self.version(&build_id)));
                        let what =
                            format!("Worker Deployment Version \"{version}\" already exists");
                        return Err(Error::AlreadyExists(what));
                    }
                    None => {}
                }
                let version = self.add_version(&build_id)?;
                (version.request_id, version.modifier) = (request_id, identity);
                Ok(())
            }
            DeploymentOrder::DeleteVersion(build_id, identity, drains) => {
                self.delete_version(&build_id, identity, drains)
            }
            DeploymentOrder::Attach { build_id, upsert, remove, identity } => {
                let version = self.known_version(&build_id)?;
                let entries = &mut version.metadata.entries;
                entries.extend(upsert.entries);
                for name in &remove {
                    entries.remove(name);
                }
                if entries.len() > METADATA_MAX {
                    let what =
                        format!("a version can have at most {METADATA_MAX} entries of metadata");
                    return Err(Error::invalid(what));
                }
                version.modifier = identity;
                Ok(())
            }
            DeploymentOrder::SetManager(manager, settings) => {
                let head = &self.deployment.head;
                if head.manager == manager && head.modifier == settings.identity {
                    return Ok(());
                }
                self.check_token(&settings)?;
                self.deployment.head.manager = manager;
                self.record_modifier(&settings);
                Ok(())
            }
            DeploymentOrder::Drainage(build_id, is_drained) => {
                self.record_drainage(&build_id, is_drained);
                Ok(())
            }
            // Already handled above.
            DeploymentOrder::Create(..) | DeploymentOrder::Delete => Ok(()),
        }
    }

    fn known_version(&mut self, build_id: &str) -> Result<&mut DeploymentVersion> {
        let name = &self.name.name;
        let version = self.deployment.versions.get_mut(build_id).ok_or_else(|| {
            Error::not_found(format!(
                "build ID '{build_id}' not found in Worker Deployment '{name}'"
            ))
        })?;
        Ok(Arc::make_mut(version))
    }

    fn add_version(&mut self, build_id: &str) -> Result<&mut DeploymentVersion> {
        let versions = &self.deployment.versions;
        if !versions.contains_key(build_id) && versions.len() >= VERSIONS_MAX {
            let version = Version::old_text(Some(&self.version(build_id)));
            return Err(limit_error(format!(
                "cannot add version {version} since maximum number of versions ({VERSIONS_MAX}) have \
                 been registered in the deployment"
            )));
        }
        let new = || Arc::new(DeploymentVersion { created: self.now, ..Default::default() });
        let version = self.deployment.versions.entry(build_id.to_owned()).or_insert_with(new);
        Ok(Arc::make_mut(version))
    }

    fn register(&mut self, build_id: &str, queue: (String, i32)) -> Result<()> {
        let version = self.add_version(build_id)?;
        let names: BTreeSet<&String> = version.queues.iter().map(|(name, _)| name).collect();
        if names.len() >= VERSION_QUEUES_MAX && !names.contains(&queue.0) {
            return Err(limit_error(format!(
                "cannot add task queue {} since maximum number of task queues ({VERSION_QUEUES_MAX}) \
                 have been registered in deployment",
                queue.0
            )));
        }
        version.queues.insert(queue);
        Ok(())
    }

    fn check_token(&self, settings: &Settings) -> Result<()> {
        let token = self.deployment.head.token.to_be_bytes();
        if !settings.token.is_empty() && settings.token != token {
            return precondition_error("conflict token mismatch");
        }
        Ok(())
    }

    fn check_manager(&self, identity: &str) -> Result<()> {
        let manager = &self.deployment.head.manager;
        if !manager.is_empty() && manager != identity {
            return precondition_error(format!(
                "ManagerIdentity '{manager}' is set and does not match user identity '{identity}'; to \
                 proceed, set your own identity as the ManagerIdentity, remove the ManagerIdentity, or \
                 wait for the other client to do so"
            ));
        }
        Ok(())
    }

    /// Records who changed the deployment.
    fn record_modifier(&mut self, settings: &Settings) {
        let head = &mut self.deployment.head;
        head.modifier.clone_from(&settings.identity);
        head.token = self.now.as_nanos().max(head.token + 1);
    }

    /// Checks that the version with this build ID exists. Creates it if `settings.allow_no_pollers` is set.
    fn ensure_version(&mut self, build_id: Option<&String>, settings: &Settings) -> Result<()> {
        match build_id {
            Some(build_id) if settings.allow_no_pollers => self.add_version(build_id).map(drop),
            Some(build_id) => self.known_version(build_id).map(drop),
            None => Ok(()),
        }
    }

    fn set_current(&mut self, build_id: Option<String>, settings: &Settings) -> Result<()> {
        let head = &self.deployment.head;
        let is_same = head.routing.current == build_id;
        // This also holds the first time: unversioned workers are the default, so nothing changes.
        if is_same && head.modifier == settings.identity {
            return Ok(());
        }
        self.check_token(settings)?;
        self.check_manager(&settings.identity)?;
        self.ensure_version(build_id.as_ref(), settings)?;
        self.record_modifier(settings);
        if is_same {
            return Ok(());
        }
        let now = self.now;
        let routing = &mut self.deployment.head.routing;
        let before = std::mem::replace(&mut routing.current, build_id.clone());
        routing.current_changed = Some(now);
        routing.revision += 1;
        if routing.ramping.as_ref() == Some(&build_id) {
            (routing.ramping, routing.percentage) = (None, 0.0);
            (routing.ramping_changed, routing.percentage_changed) = (Some(now), Some(now));
        }
        self.follow(before);
        self.follow(build_id);
        Ok(())
    }

    fn set_ramping(
        &mut self,
        ramping: Option<Option<String>>,
        percentage: f32,
        settings: &Settings,
    ) -> Result<()> {
        let head = &self.deployment.head;
        let is_same = head.routing.ramping == ramping;
        let has_part = head.routing.percentage.to_bits() == percentage.to_bits();
        if is_same && has_part && head.modifier == settings.identity {
            return Ok(());
        }
        self.check_token(settings)?;
        if let Some(build_id) = &ramping
            && *build_id == self.deployment.head.routing.current
        {
            let version = build_id.as_ref().map(|build_id| self.version(build_id));
            let version = Version::old_text(version.as_ref());
            return precondition_error(format!(
                "requested ramping version {version} is already current"
            ));
        }
        self.check_manager(&settings.identity)?;
        self.ensure_version(ramping.as_ref().and_then(Option::as_ref), settings)?;
        self.record_modifier(settings);
        if is_same && has_part {
            return Ok(());
        }
        let now = self.now;
        let routing = &mut self.deployment.head.routing;
        let before = std::mem::replace(&mut routing.ramping, ramping.clone());
        routing.percentage = percentage;
        routing.percentage_changed = Some(now);
        routing.revision += 1;
        if !is_same {
            routing.ramping_changed = Some(now);
        }
        self.follow(before.flatten());
        self.follow(ramping.flatten());
        Ok(())
    }

    /// Updates the timestamps and the drainage status of the version with this build ID after the deployment's routing
    /// changed.
    fn follow(&mut self, build_id: Option<String>) {
        let Some(build_id) = build_id else { return };
        let (now, routing) = (self.now, self.deployment.head.routing.clone());
        let Some(version) = self.deployment.versions.get_mut(&build_id) else { return };
        let version = Arc::make_mut(version);
        let is_current = routing.current.as_ref() == Some(&build_id);
        let is_ramping = routing.ramping.as_ref() == Some(&Some(build_id));
        let since = |is: bool, before: Option<Time>| is.then(|| before.unwrap_or(now));
        version.routing_changed = Some(now);
        version.current_since = since(is_current, version.current_since);
        version.ramping_since = since(is_ramping, version.ramping_since);
        if is_current {
            version.last_current = Some(now);
        }
        if is_current || is_ramping {
            version.first_active = version.first_active.or(Some(now));
            (version.last_inactive, version.drainage) = (None, None);
        } else {
            version.last_inactive = Some(now);
            version.drainage = Some(Drainage { is_drained: false, changed: now, checked: now });
        }
    }

    fn delete_version(&mut self, build_id: &str, identity: String, drains: bool) -> Result<()> {
        let Some(version) = self.deployment.versions.get(build_id) else { return Ok(()) };
        let shown = self.version(build_id);
        if version.current_since.is_some() || version.ramping_since.is_some() {
            return precondition_error(format!(
                "version '{shown}' cannot be deleted since it is current or ramping"
            ));
        }
        self.check_manager(&identity)?;
        if !drains && version.drainage.is_some_and(|drainage| !drainage.is_drained) {
            return precondition_error(format!(
                "version '{shown}' cannot be deleted since it is draining"
            ));
        }
        self.deployment.versions.remove(build_id);
        self.deployment.head.modifier = identity;
        Ok(())
    }

    fn record_drainage(&mut self, build_id: &str, is_drained: bool) {
        let now = self.now;
        let Some(version) = self.deployment.versions.get_mut(build_id) else { return };
        if version.current_since.is_some() || version.ramping_since.is_some() {
            // The version became current or ramping after the check.
            return;
        }
        let changed = match version.drainage {
            Some(drainage) if drainage.is_drained == is_drained => drainage.changed,
            // The version never had pinned runs.
            None if is_drained => return,
            _ => now,
        };
        Arc::make_mut(version).drainage = Some(Drainage { is_drained, changed, checked: now });
    }
}

/// Task queues of the current version that the workers of the version `build_id` do not poll.
#[must_use]
pub fn missing_queues(deployment: &Deployment, build_id: &str) -> Vec<(String, i32)> {
    let of = |build_id: &str| deployment.versions.get(build_id).map(|version| &version.queues);
    let current = deployment.head.routing.current.as_deref().and_then(of);
    let new = of(build_id);
    let is_missing = |queue: &&(String, i32)| new.is_none_or(|new| !new.contains(*queue));
    current.into_iter().flatten().filter(is_missing).cloned().collect()
}
