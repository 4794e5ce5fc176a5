//! RPCs by which operators describe and configure task queues.

use std::{collections::HashMap, net::SocketAddr, sync::Arc};

use everspan_broker::{BacklogCounts, PollerInfo, QueueConfig, QueueConfigs, QueueStatus};
use everspan_clock::skipping::skipped_time;
use everspan_meta::{MetaHandle, Namespace, QueueName};
use everspan_proto::{
    common::WorkerVersionCapabilities,
    enums::{BuildIdTaskReachability, DescribeTaskQueueMode, TaskQueueKind, TaskQueueType},
    taskqueue::{self, TaskIdBlock, TaskQueueStats},
    workflowservice::{self as api, describe_task_queue_response::EffectiveRateLimit},
};
use everspan_types::{
    Error, PRIORITY_DEFAULT, QueueKey, QueueRoute, RESERVED_QUEUE, Result, TaskKind, Time, Version,
    plain_queue,
};

use super::{CallContext, Frontend};
use crate::validate;

/// Rate limit shown for a poller that sets none, as in the Temporal server.
const RATE_DEFAULT: f64 = 100_000.0;
/// The first day of the year 1, in seconds from the epoch. The Temporal server shows it for unset times.
const NEVER: prost_types::Timestamp = prost_types::Timestamp { seconds: -62_135_596_800, nanos: 0 };

/// Reads task queue configurations from the cluster's metadata.
#[derive(Debug)]
pub struct MetaQueueConfigs {
    meta: MetaHandle,
}

impl MetaQueueConfigs {
    /// Reads configurations from `meta`.
    #[must_use]
    pub fn new(meta: MetaHandle) -> Self {
        Self { meta }
    }
}

/// Name of a task queue partition. The first has the name of the queue itself.
fn partition_name(queue: &str, number: usize) -> String {
    match number {
        0 => queue.to_owned(),
        _ => format!("{RESERVED_QUEUE}{queue}/{number}"),
    }
}

/// Splits a partition's name into queue and number.
fn parse_partition(name: &str) -> Option<(&str, u32)> {
    let (queue, number) = name.strip_prefix(RESERVED_QUEUE)?.rsplit_once('/')?;
    Some((queue, number.parse().ok()?))
}

pub(super) fn api_type(kind: TaskKind) -> TaskQueueType {
    match kind {
        TaskKind::Workflow => TaskQueueType::Workflow,
        TaskKind::Activity => TaskQueueType::Activity,
        TaskKind::Nexus => TaskQueueType::Nexus,
    }
}

pub(super) fn task_kind(kind: TaskQueueType) -> Option<TaskKind> {
    match kind {
        TaskQueueType::Workflow => Some(TaskKind::Workflow),
        TaskQueueType::Activity => Some(TaskKind::Activity),
        TaskQueueType::Nexus => Some(TaskKind::Nexus),
        _ => None,
    }
}

/// The task kind for the number of an API type.
pub(super) fn kind_of(kind: i32) -> Option<TaskKind> {
    task_kind(TaskQueueType::try_from(kind).ok()?)
}

impl QueueConfigs for MetaQueueConfigs {
    fn config(&self, queue: &QueueKey) -> Arc<QueueConfig> {
        let snapshot = self.meta.snapshot();
        if snapshot.queue_configs.is_empty() {
            return Arc::default();
        }
        let name = QueueName {
            namespace: queue.namespace,
            kind: api_type(queue.kind) as i32,
            name: plain_queue(&queue.name).to_owned(),
        };
        let Some(config) = snapshot.queue_configs.get(&name) else { return Arc::default() };
        Arc::new(QueueConfig {
            rate: config.rate_limit.as_ref().and_then(|l| l.per_second),
            fairness_key_rate: config.fairness_keys_rate_limit.as_ref().and_then(|l| l.per_second),
            weights: config.weights.clone(),
        })
    }
}

#[allow(deprecated)]
fn poller(p: &PollerInfo) -> taskqueue::PollerInfo {
    taskqueue::PollerInfo {
        // Brokers use real time for polls, so add the skipped time.
        last_access_time: Some((p.last_access + skipped_time()).to_proto()),
        identity: p.identity.clone(),
        rate_per_second: p.tasks_per_second_max.unwrap_or(RATE_DEFAULT),
        worker_version_capabilities: p.worker_version.as_ref().map(|v| WorkerVersionCapabilities {
            build_id: v.build_id.clone(),
            use_versioning: v.use_versioning,
            ..Default::default()
        }),
        deployment_options: p.deployment_options.clone(),
    }
}

/// Routing of a task queue's tasks to versions.
#[allow(deprecated)]
fn versioning_info(route: Option<&QueueRoute>) -> taskqueue::TaskQueueVersioningInfo {
    let current = route.and_then(|route| route.current.version.as_ref());
    let ramp = route.and_then(|route| route.ramp.as_ref());
    let changed = route.and_then(|route| route.changed);
    taskqueue::TaskQueueVersioningInfo {
        current_version: Version::old_text(current),
        current_deployment_version: current.map(Version::to_proto),
        ramping_version: ramp
            .map(|ramp| Version::old_text(ramp.target.version.as_ref()))
            .unwrap_or_default(),
        ramping_deployment_version: ramp
            .and_then(|ramp| ramp.target.version.as_ref().map(Version::to_proto)),
        ramping_version_percentage: ramp.map_or(0.0, |ramp| ramp.percentage),
        update_time: Some(changed.map_or(NEVER, Time::to_proto)),
    }
}

fn empty_stats() -> TaskQueueStats {
    TaskQueueStats {
        approximate_backlog_age: Some(prost_types::Duration::default()),
        ..Default::default()
    }
}

/// Statistics by priority key: the default one, and all that had tasks.
#[allow(clippy::cast_possible_truncation, reason = "rates are shown in single precision")]
fn stats_by_priority(
    now: Time,
    status: &QueueStatus,
    backlog: &BacklogCounts,
) -> HashMap<i32, TaskQueueStats> {
    let mut all = HashMap::new();
    for (index, rates) in status.rates.iter().enumerate() {
        let count = backlog.counts[index];
        let key = index as i32 + 1;
        if count == 0 && rates.is_none() && key != i32::from(PRIORITY_DEFAULT) {
            continue;
        }
        let age = backlog.oldest[index].map_or_else(Default::default, |at| now.since(at));
        let (added, dispatched) = rates.unwrap_or_default();
        let stats = TaskQueueStats {
            approximate_backlog_count: i64::try_from(count).unwrap_or(i64::MAX),
            approximate_backlog_age: Some(everspan_execution::convert::proto_duration(age)),
            tasks_add_rate: added as f32,
            tasks_dispatch_rate: dispatched as f32,
            rate_limiting_active: status.is_rate_limited,
        };
        all.insert(key, stats);
    }
    all
}

pub(super) fn sum<'a>(all: impl Iterator<Item = &'a TaskQueueStats>) -> TaskQueueStats {
    let seconds = |d: &Option<prost_types::Duration>| d.map_or((0, 0), |d| (d.seconds, d.nanos));
    all.fold(empty_stats(), |mut sum, one| {
        sum.approximate_backlog_count += one.approximate_backlog_count;
        sum.tasks_add_rate += one.tasks_add_rate;
        sum.tasks_dispatch_rate += one.tasks_dispatch_rate;
        sum.rate_limiting_active |= one.rate_limiting_active;
        if seconds(&one.approximate_backlog_age) > seconds(&sum.approximate_backlog_age) {
            sum.approximate_backlog_age = one.approximate_backlog_age;
        }
        sum
    })
}

impl Frontend {
    pub(crate) fn grpc_address(&self) -> Option<SocketAddr> {
        self.inner.address.get().copied()
    }

    pub(crate) fn set_address(&self, address: SocketAddr) {
        // The gateway only starts once.
        let _ = self.inner.address.set(address);
    }

    pub(crate) async fn describe_task_queue(
        &self,
        cx: CallContext,
        r: api::DescribeTaskQueueRequest,
    ) -> Result<api::DescribeTaskQueueResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let name = validate::task_queue(r.task_queue.as_ref(), false, self.limits())?;
        #[allow(deprecated)]
        if r.api_mode() == DescribeTaskQueueMode::Enhanced {
            return self.describe_versions(&cx, &namespace, &name, &r).await;
        }
        let is_partition = name.starts_with(RESERVED_QUEUE);
        if is_partition && r.report_stats {
            return Err(Error::invalid(
                "DescribeTaskQueue stats are only supported for the root partition",
            ));
        }
        let api_type = match r.task_queue_type() {
            TaskQueueType::Unspecified => TaskQueueType::Workflow,
            other => other,
        };
        let mut response = api::DescribeTaskQueueResponse::default();
        if r.report_config {
            let queue =
                QueueName { namespace: namespace.id, kind: api_type as i32, name: name.clone() };
            response.config = self.inner.meta.snapshot().queue_config(&queue);
        }
        let is_sticky = r.task_queue.as_ref().is_some_and(|q| q.kind() == TaskQueueKind::Sticky);
        let Some(kind) = task_kind(api_type) else {
            if !is_sticky {
                response.versioning_info = Some(versioning_info(None));
            }
            if r.report_stats {
                response.stats = Some(empty_stats());
            }
            return Ok(response);
        };
        let key = QueueKey { namespace: namespace.id, kind, name };
        if !is_sticky {
            let snapshot = self.inner.meta.snapshot();
            response.versioning_info = Some(versioning_info(snapshot.route(&key).map(|r| &**r)));
        }
        let status = match parse_partition(&key.name) {
            Some((queue, number)) => {
                let queue = QueueKey { name: queue.to_owned(), ..key.clone() };
                self.inner.brokers.describe_partition(queue, number).await?
            }
            None => self.describe_whole(&key).await?,
        };
        response.pollers = status.pollers.iter().map(poller).collect();
        #[allow(clippy::cast_possible_truncation, reason = "shown in single precision")]
        let requests_per_second = status.rate_limit as f32;
        response.effective_rate_limit = Some(EffectiveRateLimit {
            requests_per_second,
            rate_limit_source: status.rate_limit_source as i32,
        });
        #[allow(deprecated)]
        let wants_status = r.include_task_queue_status;
        if r.report_stats || wants_status {
            let mut backlog = self.inner.brokers.backlog(&key).await?;
            for version in self.versions_of(&key) {
                let own = QueueKey { name: version.queue(&key.name), ..key.clone() };
                backlog.add(&self.inner.brokers.backlog(&own).await?);
            }
            if r.report_stats {
                response.stats_by_priority_key = stats_by_priority(cx.now, &status, &backlog);
                response.stats = Some(sum(response.stats_by_priority_key.values()));
            }
            #[allow(deprecated)]
            if wants_status {
                response.task_queue_status = Some(taskqueue::TaskQueueStatus {
                    backlog_count_hint: i64::try_from(backlog.total()).unwrap_or(i64::MAX),
                    rate_per_second: status.rate_limit,
                    task_id_block: Some(TaskIdBlock::default()),
                    ..Default::default()
                });
            }
        }
        Ok(response)
    }

    /// The API mode that describes versions. Worker deployments' versions are named `NAME:BUILD_ID`. Other versions
    /// are not stored.
    #[allow(deprecated)]
    async fn describe_versions(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        name: &str,
        r: &api::DescribeTaskQueueRequest,
    ) -> Result<api::DescribeTaskQueueResponse> {
        if r.task_queue.as_ref().is_some_and(|q| q.kind() == TaskQueueKind::Sticky) {
            return Err(Error::invalid(
                "Enhanced DescribeTaskQueue is not valid for a sticky queue, use \
                 api_mode=UNSPECIFIED or a normal queue.",
            ));
        }
        if name.starts_with(RESERVED_QUEUE) {
            return Err(Error::invalid(format!("invalid task queue partition name {name}")));
        }
        let mut types: Vec<TaskQueueType> = r.task_queue_types().collect();
        if types.is_empty() {
            types = vec![TaskQueueType::Workflow, TaskQueueType::Activity];
        }
        let mut build_ids: Vec<String> = match &r.versions {
            None => vec![String::new()],
            Some(v) => v.build_ids.clone(),
        };
        if r.versions.as_ref().is_some_and(|v| v.unversioned || v.all_active) {
            build_ids.push(String::new());
        }
        if r.versions.as_ref().is_some_and(|v| v.all_active) {
            for kind in types.iter().filter_map(|kind| task_kind(*kind)) {
                let key = QueueKey { namespace: namespace.id, kind, name: name.to_owned() };
                build_ids.extend(self.versions_of(&key).iter().map(ToString::to_string));
            }
        }
        build_ids.sort_unstable();
        build_ids.dedup();
        types.sort_unstable();
        types.dedup();
        let mut versions_info = HashMap::new();
        for build_id in build_ids {
            let version = Version::from_text(&build_id);
            let mut types_info = HashMap::new();
            let mut is_led_to = false;
            for kind in &types {
                let is_known = build_id.is_empty() || version.is_some();
                let info = match task_kind(*kind).filter(|_| is_known) {
                    Some(kind) => {
                        let key = QueueKey { namespace: namespace.id, kind, name: name.to_owned() };
                        let snapshot = self.inner.meta.snapshot().clone();
                        is_led_to |= match snapshot.route(&key) {
                            Some(route) => route.leads_to(version.as_ref()),
                            None => version.is_none(),
                        };
                        self.type_info(cx, &key, version.as_ref(), r).await?
                    }
                    None => taskqueue::TaskQueueTypeInfo {
                        stats: r.report_stats.then(empty_stats),
                        ..Default::default()
                    },
                };
                types_info.insert(*kind as i32, info);
            }
            let reachability = match (r.report_task_reachability, is_led_to) {
                (false, _) => BuildIdTaskReachability::Unspecified,
                (true, true) => BuildIdTaskReachability::Reachable,
                (true, false) => BuildIdTaskReachability::Unreachable,
            };
            let info = taskqueue::TaskQueueVersionInfo {
                types_info,
                task_reachability: reachability as i32,
            };
            // Callers look for the text that they sent. A build ID such as `1.0` only looks like a version.
            versions_info.insert(build_id, info);
        }
        Ok(api::DescribeTaskQueueResponse { versions_info, ..Default::default() })
    }

    #[allow(deprecated)]
    async fn type_info(
        &self,
        cx: &CallContext,
        key: &QueueKey,
        version: Option<&Version>,
        r: &api::DescribeTaskQueueRequest,
    ) -> Result<taskqueue::TaskQueueTypeInfo> {
        let mut info = taskqueue::TaskQueueTypeInfo::default();
        if r.report_pollers {
            let name = version.map_or_else(|| key.name.clone(), |v| v.queue(&key.name));
            let status = self.inner.brokers.describe(QueueKey { name, ..key.clone() }).await?;
            info.pollers = status.pollers.iter().map(poller).collect();
        }
        if r.report_stats {
            info.stats = Some(sum(self.version_stats(cx.now, key, version).await?.values()));
        }
        Ok(info)
    }

    /// True if workers of a version polled a queue for workflow tasks.
    pub(super) fn has_version(
        &self,
        namespace: &Namespace,
    ) -> impl Fn(&str, &Version) -> bool + '_ {
        let namespace = namespace.id;
        move |queue: &str, version: &Version| {
            let key = QueueKey { namespace, kind: TaskKind::Workflow, name: queue.to_owned() };
            let snapshot = self.inner.meta.snapshot();
            snapshot.route(&key).is_some_and(|route| route.versions.contains(version))
        }
    }

    /// Versions whose workers polled a queue, which is given by its unversioned name.
    pub(super) fn versions_of(&self, queue: &QueueKey) -> Vec<Version> {
        let snapshot = self.inner.meta.snapshot();
        let route = snapshot.route(queue);
        route.map(|route| route.versions.iter().cloned().collect()).unwrap_or_default()
    }

    /// Describes a queue, with the queues of all its versions added.
    async fn describe_whole(&self, queue: &QueueKey) -> Result<QueueStatus> {
        let mut whole = self.inner.brokers.describe(queue.clone()).await?;
        for version in self.versions_of(queue) {
            let own = QueueKey { name: version.queue(&queue.name), ..queue.clone() };
            let mut status = self.inner.brokers.describe(own).await?;
            // Workers of two versions may have the same identity.
            let pollers = std::mem::take(&mut status.pollers);
            whole.add(status);
            whole.pollers.extend(pollers);
        }
        whole.pollers.sort_by_key(|p| std::cmp::Reverse(p.last_access));
        Ok(whole)
    }

    /// Statistics of the tasks for one version, or for unversioned workers: those of pinned runs, and its share of
    /// the others.
    pub(super) async fn version_stats(
        &self,
        now: Time,
        queue: &QueueKey,
        version: Option<&Version>,
    ) -> Result<HashMap<i32, TaskQueueStats>> {
        let snapshot = self.inner.meta.snapshot().clone();
        let part = snapshot.route(queue).map_or_else(
            || if version.is_none() { 1.0 } else { 0.0 },
            |route| route.part_of(version),
        );
        let name = version.map_or_else(|| queue.name.clone(), |v| v.queue(&queue.name));
        let own = QueueKey { name, ..queue.clone() };
        let status = self.inner.brokers.describe(own.clone()).await?;
        let mut backlog = self.inner.brokers.backlog(queue).await?;
        backlog.keep_part(part);
        if version.is_some() {
            backlog.add(&self.inner.brokers.backlog(&own).await?);
        }
        Ok(stats_by_priority(now, &status, &backlog))
    }

    pub(crate) async fn list_task_queue_partitions(
        &self,
        _: CallContext,
        r: api::ListTaskQueuePartitionsRequest,
    ) -> Result<api::ListTaskQueuePartitionsResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let name = validate::task_queue(r.task_queue.as_ref(), false, self.limits())?;
        if name.starts_with(RESERVED_QUEUE) {
            return Err(Error::invalid(format!("invalid task queue partition name {name}")));
        }
        let members = &self.inner.meta.snapshot().members;
        let own = self.inner.address.get().map_or_else(String::new, SocketAddr::to_string);
        let list = |kind| {
            let queue = QueueKey { namespace: namespace.id, kind, name: name.clone() };
            let nodes = self.inner.brokers.partitions(&queue).into_iter().enumerate();
            let partition = |(number, node)| taskqueue::TaskQueuePartitionMetadata {
                key: partition_name(&name, number),
                // A single-node cluster has no address for other nodes, so show the one for clients.
                owner_host_name: members.get(&node).map_or(&own, |m| &m.address).clone(),
            };
            nodes.map(partition).collect()
        };
        Ok(api::ListTaskQueuePartitionsResponse {
            activity_task_queue_partitions: list(TaskKind::Activity),
            workflow_task_queue_partitions: list(TaskKind::Workflow),
        })
    }

    pub(crate) async fn update_task_queue_config(
        &self,
        cx: CallContext,
        r: api::UpdateTaskQueueConfigRequest,
    ) -> Result<api::UpdateTaskQueueConfigResponse> {
        let namespace = self.namespace(&r.namespace)?;
        if r.task_queue.starts_with(RESERVED_QUEUE) {
            let text = format!("invalid task queue partition name {}", r.task_queue);
            return Err(Error::invalid(text));
        }
        let max = self.limits().id_length_max;
        if r.task_queue.len() > max {
            return Err(Error::invalid("taskQueue length exceeds limit"));
        }
        let queue = QueueName {
            namespace: namespace.id,
            kind: r.task_queue_type,
            name: r.task_queue.clone(),
        };
        let config = self.inner.meta.configure_queue(cx.now, queue, &r, max).await?;
        if let Some(kind) = task_kind(r.task_queue_type()) {
            let key = QueueKey { namespace: namespace.id, kind, name: r.task_queue };
            for version in self.versions_of(&key) {
                let name = version.queue(&key.name);
                self.inner.brokers.reconfigure(QueueKey { name, ..key.clone() });
            }
            self.inner.brokers.reconfigure(key);
        }
        Ok(api::UpdateTaskQueueConfigResponse { config: Some(config) })
    }
}
