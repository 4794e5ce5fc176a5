//! The second phase of a start: the node opens its shards and brokers, and follows the cluster's decisions.

use std::{sync::Arc, time::Duration};

use everspan_broker::{Brokers, PartitionLimits};
use everspan_execution::nexus::{
    Endpoint, EndpointQuery, Endpoints,
    system::{SYSTEM_ENDPOINT, system_endpoint},
};
use everspan_gateway::{GatewayTaskSource, MetaQueueConfigs};
use everspan_meta::{GROUP as META_GROUP, MetaHandle};
use everspan_placement::{Placement, SplitPolicy, update_routes, update_slots};
use everspan_shard::{ListEpochs, ReplicaServices, Routes, ShardTasks, Shards, Tally};
use everspan_storage::FilterBudget;
use everspan_types::Limits;

use super::{JoinedCluster, Network, StartContext, no_thread};
use crate::{
    cluster_view::LiveClusterView,
    data_dir::RowGenerations,
    node::{Error, state, threads::run_on},
    node_usage,
    suspensions::MetaCatchUp,
    versions,
};

/// Limit for waiting until the node's shards have leaders. After that, the node accepts calls anyway.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(3);

impl StartContext<'_> {
    /// Opens the brokers and this node's replicas of the shards.
    pub(super) async fn open_shards(
        &self,
        joined: &JoinedCluster,
        limits: &Arc<Limits>,
    ) -> Result<(Brokers, Placement), Error> {
        let (config, founded) = (self.config, self.data.identity().shards);
        let JoinedCluster {
            network: Network { peers, initial_members, .. },
            log,
            database,
            meta,
            ..
        } = joined;
        let arbiters = self.threads.arbiters();
        let tasks = ShardTasks::default();
        let partitions = PartitionLimits {
            max: config.queues.partitions_max,
            tasks_per_second: f64::from(config.queues.partition_tasks_per_second),
        };
        // A rounded rate does not matter here.
        let rate_max = limits.queue_tasks_per_second_max as f64;
        let configs = Arc::new(MetaQueueConfigs::new(meta.clone()));
        let source = GatewayTaskSource {
            tasks: tasks.clone(),
            calls: self.calls.clone(),
            peers: peers.clone(),
        };
        let source = Arc::new(source);
        let brokers =
            Brokers::start(peers.clone(), &arbiters, source, configs, rate_max, partitions)
                .await
                .map_err(state)?;

        let routes = Routes::new(peers.clone(), initial_members.clone(), founded);
        update_routes(&routes, &meta.snapshot());
        let endpoints = meta.clone();
        let tally = Tally::default();
        // Only single nodes could go back to a release that did not maintain the totals.
        let generations = if config.cluster.is_set() {
            RowGenerations::default()
        } else {
            self.data.generations()
        };
        let worker_commands = everspan_gateway::WorkerCommands {
            node: peers.me(),
            calls: self.calls.clone(),
            meta: meta.clone(),
            brokers: brokers.clone(),
        };
        let options = everspan_shard::ShardOptions {
            worker_commands: worker_commands.start(&self.threads.calls),
            view: Arc::new(LiveClusterView {
                meta: meta.clone(),
                routes: routes.clone(),
                peers: peers.clone(),
                catch_up: MetaCatchUp::start(meta, peers),
                notifications_max: config.notifications.backlog_max,
            }),
            endpoints: Endpoints::new(move |query| endpoint(&endpoints, query)),
            routing: versions::routing(meta.clone()),
            concurrency: meta.concurrency_lookup(),
            admission: everspan_gateway::admission(
                meta.clone(),
                routes.clone(),
                limits.clone(),
                tally.clone(),
            )
            .with_epoch(generations.usage),
            tally,
            list_epochs: ListEpochs {
                totals: generations.lists,
                extra_index: generations.extra_index,
                value_index: generations.value_index,
            },
            recovered_at: self.data.recovery_times().map_err(state)?,
            limits: limits.clone(),
            checkpoint_every: config.storage.checkpoint_interval_ms,
            checkpoint_bytes: config.storage.checkpoint_bytes,
            table_bytes_max: config.storage.table_bytes_max,
            filter_budget: FilterBudget::new(self.memory.filter_bytes_max),
            calls_without_turn: std::num::NonZero::new(config.limits.calls_without_turn),
        };
        let services = ReplicaServices {
            arbiters,
            store: database.clone(),
            log: log.handle(),
            brokers: brokers.clone(),
            options,
            tasks,
        };
        let shards = Shards::start(founded, routes.clone(), services).await.map_err(state)?;
        update_slots(&shards, &meta.snapshot(), false);
        let _ = self.parts.shards.set(shards.clone());
        let _ = self.parts.brokers.set(brokers.clone());
        let placement = Placement {
            meta: meta.clone(),
            shards,
            routes,
            peers: peers.clone(),
            initial_members: initial_members.clone(),
            founded,
            replicas: config.cluster.replicas,
            replace_after: config.cluster.replace_after_ms,
            splits: SplitPolicy {
                is_on: config.shards.auto_split,
                is_count_chosen: config.chosen_shards().is_some(),
                bytes_min: config.shards.bytes_min,
                bytes_max: config.shards.bytes_max,
                calm: config.shards.split_after_ms,
            },
        };
        Ok((brokers, placement))
    }

    /// Makes the node follow the cluster's decisions from here on. In a cluster, waits until the local shards
    /// have leaders, because earlier calls would wait for elections.
    pub(super) async fn follow_cluster(
        &self,
        brokers: &Brokers,
        placement: &Placement,
        log: everspan_replication::Handle,
    ) -> Result<(), Error> {
        let (brokers, placement) = (brokers.clone(), placement.clone());
        let Placement { meta, shards, peers, .. } = placement.clone();
        let is_cluster = self.config.cluster.is_set();
        let dir = self.data.path().to_owned();
        let slow_delay = self.config.cluster.slow_delay_ms;
        let oversleep =
            is_cluster.then(crate::health::watch_scheduler).transpose().map_err(no_thread)?;
        let health = oversleep.map(|oversleep| {
            crate::health::follow(
                peers.clone(),
                log.clone(),
                self.data.log_path(),
                slow_delay,
                oversleep,
            )
        });
        let (tasks, heartbeats) = (self.tasks.clone(), self.tasks.on(&self.threads.peers));
        let integrity_check_interval = self.config.storage.patrol_interval_ms;
        let scrub_interval = self.config.storage.scrub_interval_ms;
        let reserve = self.config.storage.reserve_bytes;
        let retained_bytes_max = self.config.cluster.lag_disk_bytes_max;
        let is_alone = !crate::cluster::names_others(self.config);
        let following = async move {
            if is_alone {
                let shards = shards.clone();
                tasks.spawn(async move {
                    shards.check_structure(1).await;
                });
            }
            tasks.spawn(crate::integrity_check::run(
                placement.clone(),
                dir.clone(),
                integrity_check_interval,
            ));
            tasks.spawn_loop("node usage", node_usage::follow(peers.clone(), dir.clone()));
            tasks.spawn_loop(
                "disk space",
                crate::disk_space::follow(
                    placement.clone(),
                    log.clone(),
                    dir.clone(),
                    reserve,
                    retained_bytes_max,
                ),
            );
            tasks.spawn_loop("worker versions", versions::follow(meta.clone(), shards.clone()));
            let namespaces = meta.clone();
            let exists = move |id| namespaces.snapshot().mode_of(id).rules().exists;
            tasks.spawn_loop("statistics", shards.clone().keep_statistics(exists));
            tasks.spawn_loop("clock jumps", shards.clone().follow_clock());
            tasks.spawn_loop("cluster role", placement.clone().keep_role());
            // Only a cluster's node has one.
            let Some(health) = health else { return };
            tasks.spawn_loop(
                "standby marker",
                crate::data_dir::standby_mark::follow(meta.clone(), dir),
            );
            tasks.spawn_loop("placement", placement.run());
            tasks.spawn_loop(
                "log retention",
                crate::log_retention::follow(shards.clone(), log, scrub_interval),
            );
            tasks.spawn_loop("disk failover", shards.clone().lead_elsewhere_while_rows_fail());
            tasks.spawn_loop(
                "slow node failover",
                shards.clone().lead_elsewhere_while_slow(META_GROUP),
            );
            heartbeats.spawn_loop("slowness", health);
            tasks.spawn_loop("broker membership", brokers.clone().follow_nodes());
            tasks.spawn_loop("shard membership", shards.clone().follow_nodes());
            tasks.spawn_loop("namespace usage", shards.clone().follow_usage());
            shards.await_leaders(LEADERS_TIMEOUT).await;
            peers.open(true);
            tasks.spawn_loop("queue settings", async move {
                loop {
                    // Subscribe before reading, so that no change is missed.
                    let changed = meta.changed();
                    brokers.reconfigure_all();
                    changed.await;
                }
            });
        };
        run_on(&self.threads.grpc, following).await
    }
}

/// Finds the target of a Nexus endpoint.
fn endpoint(meta: &MetaHandle, query: EndpointQuery<'_>) -> Option<Endpoint> {
    if matches!(query, EndpointQuery::Name(SYSTEM_ENDPOINT)) {
        return Some(system_endpoint());
    }
    let snapshot = meta.snapshot();
    let found = match query {
        EndpointQuery::Name(name) => snapshot.endpoint_named(name),
        EndpointQuery::Id(id) => id.parse().ok().and_then(|id| snapshot.endpoints.get(&id)),
        EndpointQuery::Namespace(name) => {
            let found = snapshot.namespace(name).ok()?;
            return Some(Endpoint::new("", found.id, ""));
        }
    }?;
    let spec = &found.spec;
    Some(Endpoint {
        id: found.id.to_string(),
        namespace: spec.namespace,
        queue: spec.queue.clone(),
    })
}
