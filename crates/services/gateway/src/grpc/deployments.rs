//! Worker deployments and their versions.

// The API still has the text form of versions, now deprecated. Older SDKs send it.
#![allow(deprecated)]

use std::{sync::Arc, time::Duration};

use everspan_meta::{
    Deployment, DeploymentName, DeploymentOrder, Namespace, Settings, Snapshot, missing_queues,
};
use everspan_proto::{
    deployment::{VersionMetadata, WorkerDeploymentVersion},
    workflowservice::{
        self as api, describe_worker_deployment_version_response::VersionTaskQueue,
        set_worker_deployment_manager_request::NewManagerIdentity,
    },
};
use everspan_types::{Error, QueueKey, Result, Time, UNVERSIONED, Version};
use futures::future::join_all;

use super::{
    CallContext, Frontend, scaling_groups,
    task_queues::{self, sum, task_kind},
};
use crate::{paging::take_page, validate};

/// Longest time to query a version's pollers, for all its queues together.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

fn not_found(name: &str) -> Error {
    Error::not_found(format!(
        "no Worker Deployment found with name '{name}'; does your Worker Deployment have pollers?"
    ))
}

pub(super) fn no_version(version: &Version) -> Error {
    let Version { deployment, build_id } = version;
    Error::not_found(format!("build ID '{build_id}' not found in Worker Deployment '{deployment}'"))
}

/// The version in a request: from the current field, or from the deprecated one.
pub(super) fn requested_version(
    version: Option<&WorkerDeploymentVersion>,
    text: &str,
) -> Result<Version> {
    match version {
        Some(version) => Ok(Version::from_proto(version)),
        None if text.is_empty() => Err(Error::invalid("deployment version cannot be empty")),
        None => Version::from_text(text).ok_or_else(|| {
            Error::invalid(format!(
                "invalid version string \"{text}\", expected format is \"<deployment_name>.<build_id>\""
            ))
        }),
    }
}

/// The build ID in a routing request. `None` stands for unversioned workers. Older clients send the whole version.
fn build_id(deployment: &str, build_id: &str, text: &str) -> Result<Option<String>> {
    if !build_id.is_empty() {
        return Ok(Some(build_id.to_owned()));
    }
    if text.is_empty() || text == UNVERSIONED {
        return Ok(None);
    }
    let version = requested_version(None, text)?;
    if version.deployment != deployment {
        return Err(Error::invalid(format!(
            "invalid version string '{text}' does not match deployment name '{deployment}'"
        )));
    }
    Ok(Some(version.build_id))
}

impl Frontend {
    fn deployment_name(&self, namespace: &Namespace, name: &str) -> Result<DeploymentName> {
        validate::deployment(name, self.limits())?;
        Ok(DeploymentName { namespace: namespace.id, name: name.to_owned() })
    }

    pub(super) fn version_name(
        &self,
        namespace: &Namespace,
        version: &Version,
    ) -> Result<DeploymentName> {
        validate::build_id(&version.build_id, self.limits())?;
        self.deployment_name(namespace, &version.deployment)
    }

    /// Looks up a deployment.
    pub(super) fn deployment(&self, name: &DeploymentName) -> Result<Arc<Deployment>> {
        let snapshot = self.inner.meta.snapshot();
        let known = snapshot.deployment(name.namespace, &name.name);
        known.cloned().ok_or_else(|| not_found(&name.name))
    }

    pub(crate) async fn set_worker_deployment_current_version(
        &self,
        cx: CallContext,
        r: api::SetWorkerDeploymentCurrentVersionRequest,
    ) -> Result<api::SetWorkerDeploymentCurrentVersionResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let name = self.deployment_name(&namespace, &r.deployment_name)?;
        let build_id = build_id(&name.name, &r.build_id, &r.version)?;
        if let Some(build_id) = &build_id {
            validate::build_id(build_id, self.limits())?;
        }
        let settings = Settings {
            identity: r.identity,
            token: r.conflict_token.to_vec(),
            allow_no_pollers: r.allow_no_pollers,
        };
        let order = DeploymentOrder::SetCurrent(build_id.clone(), settings);
        let before = self.inner.meta.snapshot().deployment(name.namespace, &name.name).cloned();
        let before = before.map(|deployment| deployment.head.routing.clone()).unwrap_or_default();
        let new = build_id.as_ref().filter(|new| before.current.as_ref() != Some(*new));
        if let Some(new) = new.filter(|_| !r.ignore_missing_task_queues) {
            self.check_missing(&cx, &name, new, "current", &order).await?;
        }
        self.inner.meta.deploy(cx.now, name.clone(), order).await?;
        let previous = before.to_proto(&name.name);
        Ok(api::SetWorkerDeploymentCurrentVersionResponse {
            conflict_token: self.deployment(&name)?.conflict_token().into(),
            previous_version: previous.current_version,
            previous_deployment_version: previous.current_deployment_version,
        })
    }

    pub(crate) async fn set_worker_deployment_ramping_version(
        &self,
        cx: CallContext,
        r: api::SetWorkerDeploymentRampingVersionRequest,
    ) -> Result<api::SetWorkerDeploymentRampingVersionResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let name = self.deployment_name(&namespace, &r.deployment_name)?;
        if !(0.0..=100.0).contains(&r.percentage) {
            return Err(Error::invalid("Percentage must be between 0 and 100 (inclusive)"));
        }
        let build_id = build_id(&name.name, &r.build_id, &r.version)?;
        if let Some(build_id) = &build_id {
            validate::build_id(build_id, self.limits())?;
        }
        // Unversioned workers at 0% mean that the ramp ends.
        let ramping = (build_id.is_some() || r.percentage > 0.0).then_some(build_id);
        let settings = Settings {
            identity: r.identity,
            token: r.conflict_token.to_vec(),
            allow_no_pollers: r.allow_no_pollers,
        };
        let order = DeploymentOrder::SetRamping(ramping.clone(), r.percentage, settings);
        let before = self.inner.meta.snapshot().deployment(name.namespace, &name.name).cloned();
        let before = before.map(|deployment| deployment.head.routing.clone()).unwrap_or_default();
        let new = ramping.clone().flatten().filter(|_| before.ramping != ramping);
        if let Some(new) = new.filter(|_| !r.ignore_missing_task_queues) {
            self.check_missing(&cx, &name, &new, "ramping", &order).await?;
        }
        self.inner.meta.deploy(cx.now, name.clone(), order).await?;
        let previous = before.to_proto(&name.name);
        Ok(api::SetWorkerDeploymentRampingVersionResponse {
            conflict_token: self.deployment(&name)?.conflict_token().into(),
            previous_version: previous.ramping_version,
            previous_deployment_version: previous.ramping_deployment_version,
            previous_percentage: previous.ramping_version_percentage,
        })
    }

    /// Refuses a version that lacks task queues of the current version, if these are in use and would fall back to
    /// unversioned workers. Reports other reasons to refuse the order first.
    async fn check_missing(
        &self,
        cx: &CallContext,
        name: &DeploymentName,
        build_id: &str,
        what: &str,
        order: &DeploymentOrder,
    ) -> Result<()> {
        let snapshot = self.inner.meta.snapshot().clone();
        snapshot.would_deploy(cx.now, name, order.clone())?;
        let Some(deployment) = snapshot.deployment(name.namespace, &name.name) else {
            return Ok(());
        };
        let version = Version { deployment: name.name.clone(), build_id: build_id.to_owned() };
        let current = deployment
            .head
            .routing
            .current
            .clone()
            .map(|build_id| Version { deployment: name.name.clone(), build_id });
        for (queue, kind) in missing_queues(deployment, build_id) {
            let Some(kind) = task_queues::kind_of(kind) else { continue };
            let key = QueueKey { namespace: name.namespace, kind, name: queue };
            let target = snapshot.route(&key).and_then(|route| route.current.version.clone());
            if target == current && self.is_in_use(cx.now, &key, current.as_ref()).await? {
                return Err(Error::FailedPrecondition(format!(
                    "proposed {what} version '{version}' is missing active task queues from the current \
                     version; these would become unversioned if it is set as the {what} version"
                )));
            }
        }
        Ok(())
    }

    /// True if a queue has tasks for a version, or had some in the last 30 seconds.
    async fn is_in_use(
        &self,
        now: Time,
        queue: &QueueKey,
        version: Option<&Version>,
    ) -> Result<bool> {
        let stats = self.version_stats(now, queue, version).await?;
        let stats = sum(stats.values());
        Ok(stats.approximate_backlog_count > 0 || stats.tasks_add_rate > 0.0)
    }

    pub(crate) async fn describe_worker_deployment(
        &self,
        _: CallContext,
        r: api::DescribeWorkerDeploymentRequest,
    ) -> Result<api::DescribeWorkerDeploymentResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let name = self.deployment_name(&namespace, &r.deployment_name)?;
        let deployment = self.deployment(&name)?;
        Ok(api::DescribeWorkerDeploymentResponse {
            conflict_token: deployment.conflict_token().into(),
            worker_deployment_info: Some(deployment.describe(&name.name)),
        })
    }

    pub(crate) async fn describe_worker_deployment_version(
        &self,
        cx: CallContext,
        r: api::DescribeWorkerDeploymentVersionRequest,
    ) -> Result<api::DescribeWorkerDeploymentVersionResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let version = requested_version(r.deployment_version.as_ref(), &r.version)?;
        let name = self.version_name(&namespace, &version)?;
        let missing = || Error::not_found("Worker Deployment Version not found");
        let deployment = self.deployment(&name).map_err(|_| missing())?;
        let info =
            deployment.describe_version(&name.name, &version.build_id).ok_or_else(missing)?;
        let mut queues = Vec::with_capacity(info.task_queue_infos.len());
        for queue in &info.task_queue_infos {
            let mut shown = VersionTaskQueue {
                name: queue.name.clone(),
                r#type: queue.r#type,
                ..Default::default()
            };
            if let Some(kind) = task_kind(queue.r#type()).filter(|_| r.report_task_queue_stats) {
                let key = QueueKey { namespace: namespace.id, kind, name: queue.name.clone() };
                shown.stats_by_priority_key =
                    self.version_stats(cx.now, &key, Some(&version)).await?;
                shown.stats = Some(sum(shown.stats_by_priority_key.values()));
            }
            queues.push(shown);
        }
        Ok(api::DescribeWorkerDeploymentVersionResponse {
            worker_deployment_version_info: Some(info),
            version_task_queues: queues,
        })
    }

    /// Lists a page of a namespace's deployments by name. The page token is the last name.
    pub(crate) async fn list_worker_deployments(
        &self,
        _: CallContext,
        r: api::ListWorkerDeploymentsRequest,
    ) -> Result<api::ListWorkerDeploymentsResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let max = self.limits().visibility_page_max;
        let size = usize::try_from(r.page_size).ok().filter(|n| *n > 0).unwrap_or(max).min(max);
        let after = std::str::from_utf8(&r.next_page_token)
            .map_err(|_| Error::invalid("invalid next page token"))?;
        let snapshot = self.inner.meta.snapshot();
        let is_left = |(name, _): &(&str, _)| after.is_empty() || *name > after;
        let left = snapshot.deployments_of(namespace.id).filter(is_left);
        let left = left.map(|(name, deployment)| deployment.summary(name));
        let (page, next) = take_page(left, size, |last| last.name.clone().into());
        Ok(api::ListWorkerDeploymentsResponse {
            next_page_token: next.into(),
            worker_deployments: page,
        })
    }

    pub(crate) async fn create_worker_deployment(
        &self,
        cx: CallContext,
        r: api::CreateWorkerDeploymentRequest,
    ) -> Result<api::CreateWorkerDeploymentResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let name = self.deployment_name(&namespace, &r.deployment_name)?;
        let mut request_id = r.request_id;
        validate::request_id(&mut request_id, self.limits())?;
        let order = DeploymentOrder::Create(r.identity, request_id);
        self.inner.meta.deploy(cx.now, name.clone(), order).await?;
        let conflict_token = self.deployment(&name)?.conflict_token().into();
        Ok(api::CreateWorkerDeploymentResponse { conflict_token })
    }

    pub(crate) async fn create_worker_deployment_version(
        &self,
        cx: CallContext,
        r: api::CreateWorkerDeploymentVersionRequest,
    ) -> Result<api::CreateWorkerDeploymentVersionResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let version = requested_version(r.deployment_version.as_ref(), "")?;
        let name = self.version_name(&namespace, &version)?;
        scaling_groups::check(&r.compute_config.unwrap_or_default().scaling_groups)?;
        let mut request_id = r.request_id;
        validate::request_id(&mut request_id, self.limits())?;
        let order = DeploymentOrder::CreateVersion(version.build_id, r.identity, request_id);
        self.inner.meta.deploy(cx.now, name, order).await?;
        Ok(api::CreateWorkerDeploymentVersionResponse::default())
    }

    pub(crate) async fn delete_worker_deployment_version(
        &self,
        cx: CallContext,
        r: api::DeleteWorkerDeploymentVersionRequest,
    ) -> Result<api::DeleteWorkerDeploymentVersionResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let version = requested_version(r.deployment_version.as_ref(), &r.version)?;
        let name = self.version_name(&namespace, &version)?;
        let order =
            DeploymentOrder::DeleteVersion(version.build_id.clone(), r.identity, r.skip_drainage);
        let snapshot = self.inner.meta.snapshot().clone();
        // Report other reasons to refuse the order first.
        snapshot.would_deploy(cx.now, &name, order.clone())?;
        if self.has_pollers(&snapshot, &name, &version).await? {
            return Err(Error::FailedPrecondition(format!(
                "version '{version}' cannot be deleted since it has active pollers"
            )));
        }
        self.inner.meta.deploy(cx.now, name, order).await?;
        Ok(api::DeleteWorkerDeploymentVersionResponse::default())
    }

    /// True if workers of a version polled in the last minutes, and did not announce their shutdown.
    pub(super) async fn has_pollers(
        &self,
        snapshot: &Snapshot,
        name: &DeploymentName,
        version: &Version,
    ) -> Result<bool> {
        let namespace = name.namespace;
        let deployment = snapshot.deployment(namespace, &name.name);
        let Some(known) = deployment.and_then(|d| d.versions.get(&version.build_id)) else {
            return Ok(false);
        };
        let descriptions = known.queues.iter().filter_map(|(queue, kind)| {
            let (kind, name) = (task_queues::kind_of(*kind)?, version.queue(queue));
            Some(self.inner.brokers.describe(QueueKey { namespace, kind, name }))
        });
        let descriptions = tokio::time::timeout(DESCRIBE_TIMEOUT, join_all(descriptions)).await;
        let all = descriptions
            .map_err(|_| Error::unavailable("the version's task queues do not respond"))?;
        for status in all {
            if !status?.pollers.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) async fn delete_worker_deployment(
        &self,
        cx: CallContext,
        r: api::DeleteWorkerDeploymentRequest,
    ) -> Result<api::DeleteWorkerDeploymentResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let name = self.deployment_name(&namespace, &r.deployment_name)?;
        self.inner.meta.deploy(cx.now, name, DeploymentOrder::Delete).await?;
        Ok(api::DeleteWorkerDeploymentResponse::default())
    }

    pub(crate) async fn update_worker_deployment_version_metadata(
        &self,
        cx: CallContext,
        r: api::UpdateWorkerDeploymentVersionMetadataRequest,
    ) -> Result<api::UpdateWorkerDeploymentVersionMetadataResponse> {
        let namespace = self.namespace(&r.namespace)?;
        if r.upsert_entries.is_empty() && r.remove_entries.is_empty() {
            let what = "At least one of remove_entries or upsert_entries must be provided";
            return Err(Error::invalid(what));
        }
        let version = requested_version(r.deployment_version.as_ref(), &r.version)?;
        let name = self.version_name(&namespace, &version)?;
        let upsert = VersionMetadata { entries: r.upsert_entries };
        self.check_blob(&r.namespace, Some(&upsert))?;
        let order = DeploymentOrder::Attach {
            build_id: version.build_id.clone(),
            upsert,
            remove: r.remove_entries,
            identity: r.identity,
        };
        self.inner.meta.deploy(cx.now, name.clone(), order).await?;
        let deployment = self.deployment(&name)?;
        let known = deployment.versions.get(&version.build_id);
        let metadata = known.ok_or_else(|| no_version(&version))?.metadata.clone();
        Ok(api::UpdateWorkerDeploymentVersionMetadataResponse { metadata: Some(metadata) })
    }

    pub(crate) async fn set_worker_deployment_manager(
        &self,
        cx: CallContext,
        r: api::SetWorkerDeploymentManagerRequest,
    ) -> Result<api::SetWorkerDeploymentManagerResponse> {
        let namespace = self.namespace(&r.namespace)?;
        if r.identity.is_empty() {
            return Err(Error::invalid("Identity is required"));
        }
        let name = self.deployment_name(&namespace, &r.deployment_name)?;
        let manager = match r.new_manager_identity {
            Some(NewManagerIdentity::Self_(true)) => r.identity.clone(),
            Some(NewManagerIdentity::ManagerIdentity(manager)) => manager,
            _ => String::new(),
        };
        validate::identity(&manager, self.limits())?;
        let previous = self.deployment(&name)?.head.manager.clone();
        let settings = Settings {
            identity: r.identity,
            token: r.conflict_token.to_vec(),
            allow_no_pollers: false,
        };
        let order = DeploymentOrder::SetManager(manager, settings);
        self.inner.meta.deploy(cx.now, name.clone(), order).await?;
        Ok(api::SetWorkerDeploymentManagerResponse {
            conflict_token: self.deployment(&name)?.conflict_token().into(),
            previous_manager_identity: previous,
        })
    }

    /// Registers a task queue with a version at the first poll of one of the version's workers.
    pub(super) async fn register_worker(
        &self,
        now: Time,
        queue: &QueueKey,
        version: &Version,
    ) -> Result<()> {
        let kind = task_queues::api_type(queue.kind) as i32;
        let known =
            everspan_meta::QueueName { namespace: queue.namespace, kind, name: queue.name.clone() };
        if self.inner.meta.snapshot().has_worker(version, &known) {
            return Ok(());
        }
        let name = DeploymentName { namespace: queue.namespace, name: version.deployment.clone() };
        let order = DeploymentOrder::Register(version.build_id.clone(), (queue.name.clone(), kind));
        let done = self.inner.meta.deploy(now, name.clone(), order.clone()).await;
        if matches!(done, Err(Error::ResourceExhausted { .. }))
            && self.make_room(now, &name).await?
        {
            return self.inner.meta.deploy(now, name, order).await;
        }
        done
    }

    /// Deletes a deployment's oldest unused version. Returns false if all are in use.
    async fn make_room(&self, now: Time, name: &DeploymentName) -> Result<bool> {
        let snapshot = self.inner.meta.snapshot().clone();
        let Some(deployment) = snapshot.deployment(name.namespace, &name.name) else {
            return Ok(false);
        };
        if deployment.versions.len() < everspan_meta::VERSIONS_MAX {
            return Ok(false);
        }
        let mut oldest: Vec<_> = deployment.versions.iter().collect();
        oldest.sort_by_key(|(_, version)| version.created);
        for (build_id, _) in oldest {
            let version = Version { deployment: name.name.clone(), build_id: build_id.clone() };
            let manager = deployment.head.manager.clone();
            let order = DeploymentOrder::DeleteVersion(build_id.clone(), manager, false);
            if snapshot.would_deploy(now, name, order.clone()).is_ok()
                && !self.has_pollers(&snapshot, name, &version).await?
            {
                self.inner.meta.deploy(now, name.clone(), order).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}
