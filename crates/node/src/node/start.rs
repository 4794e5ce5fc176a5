//! Starts a node in phases. Each phase uses the results of the one before.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use everspan_admin_api::DESCRIPTORS;
use everspan_backup::continuous::ContinuousBackup;
use everspan_broker::{Brokers, PartitionLimits};
use everspan_execution::nexus::{
    Endpoint, EndpointQuery, Endpoints,
    delivery::callbacks_endpoint,
    system::{SYSTEM_ENDPOINT, system_endpoint},
};
use everspan_gateway::{
    Backend, Calls, ExtraServices, Frontend, Gateway, GatewayTaskSource, MetaQueueConfigs,
};
use everspan_jobs::{JobContext, Jobs};
use everspan_meta::{GROUP as META_GROUP, MemberState, MetaHandle};
use everspan_outbound::{HttpClient, Policy};
use everspan_peers::{LineRuntimes, PeerListener, Peers};
use everspan_placement::{Placement, SplitPolicy, update_routes, update_slots};
use everspan_replication::{RaftNode as Log, Runner};
use everspan_rpcs::HttpRoutes;
use everspan_shard::{ListEras, ReplicaServices, Routes, ShardTasks, Shards, Tally};
use everspan_storage::{Store, SwitchedStore};
use everspan_types::{Limits, wire};
use everspan_web::{PageNodes, PageOptions};
use everspan_worker_faults::FaultPlan;
use tracing::warn;

use super::{
    Error, Node, archive, backup,
    database::open_database,
    log::{clear_superseded_meta, has_had_meta_group, open_log},
    notify,
    ports::ClientPorts,
    standby, state,
    threads::{NodeThreads, ThreadCounts, machine_cores, run_on},
};
use crate::{
    DataDir,
    cluster::{self, NodeServices},
    data_dir::Eras,
    memory::MemoryPlan,
    node_usage, rules, traces, versions,
};
use everspan_admin::AdminService;
use everspan_admin::drills::DrillMember;
use everspan_admin::faults;
use everspan_config::Config;

/// Limit for waiting until the node's shards have leaders. After that, the node accepts calls anyway.
const LEADERS_MAX: Duration = Duration::from_secs(3);

/// Shared context of all phases.
struct StartContext<'a> {
    config: &'a Config,
    data: &'a DataDir,
    ports: &'a ClientPorts,
    memory: MemoryPlan,
    archive_stores: everspan_archiver::ArchiveStores,
    threads: NodeThreads,
    /// The services that other nodes call.
    parts: NodeServices,
    /// Nexus calls from outside the cluster that wait for workers.
    calls: Calls,
}

/// The connections to the other nodes.
struct Network {
    peers: Peers,
    /// Listener for other nodes; `None` without a cluster.
    listening: Option<PeerListener>,
    founders: Vec<u64>,
}

/// The parts of a node that has joined its cluster.
struct JoinedCluster {
    network: Network,
    log: Runner,
    database: Arc<dyn Store>,
    meta: MetaHandle,
    /// Number of nodes, except those being removed.
    nodes_up: usize,
}

fn no_thread(error: impl std::fmt::Display) -> Error {
    state(format!("a thread does not start: {error}; raise the limit on threads"))
}

impl Node {
    /// Starts a node on the actix system of this thread, and returns once it serves.
    ///
    /// # Errors
    /// See [`Error`]. Everything that was already started is stopped again.
    pub async fn start(config: &Config, data: &DataDir) -> Result<Self, Error> {
        Self::start_on(&ClientPorts::open(config)?, config, data, None).await
    }

    /// Like [`Self::start`], on ports that are open.
    pub(super) async fn start_on(
        ports: &ClientPorts,
        config: &Config,
        data: &DataDir,
        faults: Option<FaultPlan>,
    ) -> Result<Self, Error> {
        let memory = MemoryPlan::apply(config).map_err(no_thread)?;
        let archive_stores = archive::stores(config)?;
        let backup = backup::options(config, &memory, data.path(), &archive_stores)?;
        let mut database = open_database(config, data, memory.cache_bytes)?;
        if let Some(switches) = faults::switches() {
            database = Arc::new(SwitchedStore::new(database, switches.disk.clone()));
        }
        let cores = machine_cores().min(memory.cores_max);
        let threads =
            NodeThreads::start(ThreadCounts::of(&config.threads, cores), config.cluster.is_set())?;
        let start = StartContext {
            config,
            data,
            ports,
            memory,
            archive_stores,
            threads,
            parts: NodeServices::default(),
            calls: Calls::default(),
        };
        let log = open_log(config, data, &start.memory, ports.tls.as_ref()).await?;
        let is_first_start = !has_had_meta_group(&log) && data.identity().incarnation == 0;
        let has_had_shards = data.identity().incarnation > 0
            || (1..=data.identity().shards).any(|shard| log.has_entries(shard.into()));
        let meta_index_min = clear_superseded_meta(&log, &*database)?;
        let (log, network) = start.run_log(log).await?;
        let meta = start.open_meta_group(&network, &log, &database).await?;
        let is_other = |own: String| own != meta.snapshot().cluster_id.to_string();
        if meta_index_min > 0 && data.cluster_id().is_some_and(is_other) {
            return Err(state("the other nodes belong to another cluster of the same name"));
        }
        if meta.applied() < meta_index_min {
            meta.retry_until_answered(async || meta.catch_up().await).await.map_err(state)?;
        }
        let nodes_up = tokio::select! {
            biased;
            joined = start.join_cluster(&network, &meta) => joined?,
            never = everspan_gateway::refuse_while_forming(&config.grpc.address, ports.tls.as_ref()) => match never {},
        };
        if config.cluster.speaks() >= everspan_types::wire::STORE_OWNERS {
            meta.require_heartbeats();
        }
        // An earlier start may have ended before its check of the store.
        let is_unchecked = !has_had_shards
            && !meta.snapshot().has_stored_role()
            && meta.snapshot().claims().next().is_none();
        let founds_with_store = (is_first_start || is_unchecked)
            && backup.store.is_some()
            && (!config.cluster.is_set() || network.founders.contains(&network.peers.me()));
        if founds_with_store && config.cluster.is_set() {
            standby::await_claims(
                &start.threads.grpc,
                &meta,
                &backup,
                &network.peers,
                &network.founders,
            )
            .await?;
        }
        // Another founder may have created the namespaces already.
        let is_empty = meta.snapshot().by_id.is_empty()
            || founds_with_store && !meta.snapshot().has_stored_role();
        let facts = everspan_backup::ownership::StartFacts {
            store_failure: standby::check_fence(&start.threads.grpc, &meta, &backup).await?,
            is_new: is_empty && meta.snapshot().restore.is_none(),
            is_recovered: data.pending_recovery().is_some(),
            peers: network.peers.clone(),
        };
        crate::declared::apply(&meta, config).await.map_err(state)?;
        standby::check_ownership(&start.threads.grpc, &meta, &backup, facts).await?;
        if founds_with_store {
            // A founder that serves already has made the check for this one.
            meta.retry_until_answered(async || meta.catch_up().await).await.map_err(state)?;
        }
        crate::concurrency::recount_after_recovery(&meta, data).await;
        let joined = JoinedCluster { network, log, database, meta, nodes_up };

        let limits = Arc::new(config.limits());
        let (brokers, placement) = start.open_shards(&joined, &limits).await?;
        start.follow_cluster(&brokers, &placement, joined.log.handle()).await?;
        standby::take_first_role(config, &placement).await?;
        let _ = start.parts.placement.set(placement.clone());
        let drills = DrillMember::new(placement.clone(), joined.log.handle());
        let _ = start.parts.drills.set(drills.clone());
        let backup = backup::start(&start.threads.grpc, &placement, backup);
        let _ = start.parts.backup.set(backup.clone());
        let archive =
            archive::start(&start.threads.grpc, config, &placement, start.archive_stores.clone());
        let members = (drills.clone(), backup.clone(), faults);
        let (gateway, jobs) = start.serve(&brokers, placement.clone(), limits, members).await?;
        let JoinedCluster { network, log, database, nodes_up, .. } = joined;
        let (dir, interval) = (data.path().to_owned(), config.storage.scrub_interval_ms);
        let scrub = crate::scrub::ScrubThread::start(dir, interval, log.handle(), database.clone());
        Ok(Self {
            scrub: scrub.map_err(state)?,
            gateway,
            jobs,
            drills,
            backup,
            archive,
            peers: network.peers,
            listening: network.listening,
            brokers,
            placement,
            log,
            database,
            log_dir: data.log_path(),
            threads: start.threads,
            shutdown_timeout: config.node.shutdown_timeout_ms,
            stop_wait_max: config.cluster.stop_wait_ms_max,
            nodes_up,
        })
    }
}

impl StartContext<'_> {
    /// Connects to the other nodes, and listens for them. `is_old` is true if the log has had the meta group,
    /// and `lacks_meta` if a recovery has superseded that.
    async fn connect(
        &self,
        log: &Runner,
        is_old: bool,
        lacks_meta: bool,
    ) -> Result<Network, Error> {
        let (config, data) = (self.config, self.data);
        if !config.cluster.is_set() {
            // Single nodes of 0.4.0 used all of its protocols, whatever the setting said.
            let speaks = config.cluster.speaks().max(everspan_types::wire::STORE_OWNERS - 1);
            return Ok(Network {
                peers: Peers::alone_up_to(speaks),
                listening: None,
                founders: vec![1],
            });
        }
        let mut options = cluster::options(config, data, is_old).map_err(Error::State)?;
        if lacks_meta {
            // Like a new node, it must accept a leader that its settings do not name.
            options.founded = None;
        }
        let questions = self.threads.calls.clone();
        options.line_runtimes = Some(LineRuntimes { log: log.runtime(), questions });
        let (address, service) = (config.cluster.address.clone(), self.parts.clone());
        let started = run_on(&self.threads.peers, async move {
            let peers = Peers::start(options)?;
            let listening = PeerListener::start(address, peers.clone(), service).await?;
            Ok::<_, everspan_peers::PeersError>((peers, Some(listening)))
        });
        let (peers, listening) = started.await?.map_err(|e| Error::Listen(e.to_string()))?;
        Ok(Network { peers, listening, founders: config.cluster.node_ids() })
    }

    /// Starts the log's thread and its connections, and waits until the node may take part in its cluster.
    async fn run_log(&self, log: Log) -> Result<(Runner, Network), Error> {
        let is_old = has_had_meta_group(&log);
        let lacks_meta = is_old && !log.has_entries(META_GROUP);
        // The log sends nothing until a group opens.
        let connected = Arc::new(OnceLock::<Peers>::new());
        let peers = connected.clone();
        let send = move |to, batch| peers.get().map_or((), |peers| peers.send(to, batch));
        let log = Runner::start(log, Box::new(send)).map_err(state)?;
        let network = self.connect(&log, is_old, lacks_meta).await?;
        let peers = connected.get_or_init(|| network.peers.clone());
        if self.config.cluster.is_set() {
            tokio::spawn(crate::twins::watch(peers.clone()));
            tokio::spawn(super::log::exit_if_replica_stops(log.handle().watch_restart_reason()));
            crate::reincarnation::watch(&log.handle(), peers.clone(), self.data);
            let (address, tls) = (&self.config.grpc.address, self.ports.tls.as_ref());
            tokio::select! {
                biased;
                entered = cluster::enter(peers, self.data, self.config) => entered.map_err(Error::State)?,
                adopted = crate::founding::adopt(peers, self.data, self.config.cluster.name.as_str()) => {
                    return Err(adopted.map_or_else(state, |()| Error::OtherFounding));
                }
                never = everspan_gateway::refuse_while_forming(address, tls) => match never {},
            }
        }
        let _ = self.parts.log.set(log.handle());
        Ok((log, network))
    }

    /// Opens the cluster's own state, and waits for most of the nodes.
    async fn open_meta_group(
        &self,
        network: &Network,
        log: &Runner,
        database: &Arc<dyn Store>,
    ) -> Result<MetaHandle, Error> {
        let (log, store) = (log.handle(), database.clone());
        let (peers, founders) = (network.peers.clone(), network.founders.clone());
        let is_system = everspan_gateway::is_system_attribute;
        let opening =
            async move { MetaHandle::open(log, store, peers, &founders, is_system).await };
        let meta = run_on(&self.threads.grpc, opening).await?.map_err(state)?;
        let protected = self.config.namespaces.protected.iter();
        let meta = meta.protecting(protected.map(|name| name.as_str().to_owned()).collect());
        let (protocol, speaks) = (meta.snapshot().protocol, network.peers.speaks());
        if protocol > speaks {
            return Err(Error::State(format!(
                "the cluster speaks protocol {protocol}, but cluster.protocol_max limits this node to \
                 protocol {speaks}"
            )));
        }
        let _ = self.parts.meta.set(meta.clone());
        // Older releases then refuse the directory, instead of failing on single rows.
        if network.peers.is_alone()
            && speaks >= everspan_types::wire::STORE_OWNERS
            && protocol < speaks
        {
            let meta = meta.clone();
            let raising = async move { meta.raise_protocol(speaks).await };
            run_on(&self.threads.grpc, raising).await?.map_err(state)?;
        }
        Ok(meta)
    }

    /// Records that the node takes part in its cluster. Returns the number of nodes, except those being
    /// removed.
    async fn join_cluster(&self, network: &Network, meta: &MetaHandle) -> Result<usize, Error> {
        let (config, data) = (self.config, self.data);
        if !config.cluster.is_set() {
            return Ok(1);
        }
        let cluster_id = meta.snapshot().cluster_id.to_string();
        if data.cluster_id().is_none() {
            data.join(&cluster_id).map_err(state)?;
        }
        network.peers.set_founded(cluster_id);
        let states = meta.snapshot().states(&network.founders);
        let nodes_up = states.into_values().filter(|state| *state == MemberState::Up).count();
        cluster::check_clock(&network.peers, nodes_up).await.map_err(Error::State)?;
        let address = config.cluster.own_address();
        let zone = config.cluster.zone.as_str();
        meta.joined(data.identity().node_id, &address, zone).await.map_err(state)?;
        // An older state would place shards here that have long left.
        while meta.snapshot().incarnation(config.cluster.node_id) < data.identity().incarnation {
            tokio::time::sleep(everspan_replication::TICK).await;
        }
        Ok(nodes_up)
    }

    /// Opens the brokers and this node's replicas of the shards.
    async fn open_shards(
        &self,
        joined: &JoinedCluster,
        limits: &Arc<Limits>,
    ) -> Result<(Brokers, Placement), Error> {
        let (config, founded) = (self.config, self.data.identity().shards);
        let JoinedCluster { network: Network { peers, founders, .. }, log, database, meta, .. } =
            joined;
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

        let routes = Routes::new(peers.clone(), founders.clone(), founded);
        update_routes(&routes, &meta.snapshot());
        let (namespaces, endpoints, others) = (meta.clone(), meta.clone(), peers.clone());
        let tally = Tally::default();
        // In a cluster, the protocol version determines whether all nodes maintain the sums. That never changes
        // back.
        let eras = if config.cluster.is_set() { Eras::default() } else { self.data.eras() };
        let worker_commands = everspan_gateway::WorkerCommands {
            node: peers.me(),
            calls: self.calls.clone(),
            meta: meta.clone(),
            brokers: brokers.clone(),
        };
        let options = everspan_shard::ShardOptions {
            worker_commands: worker_commands.start(&self.threads.calls),
            retention: crate::suspensions::retention(namespaces),
            endpoints: Endpoints::new(move |wanted| endpoint(&endpoints, &others, wanted)),
            routing: versions::routing(meta.clone(), peers.clone()),
            rules: rules::rules(meta.clone()),
            suspensions: crate::suspensions::suspensions(meta.clone(), peers),
            archival: archive::lookup(meta.clone()),
            subscriptions: everspan_notify::lookup(meta.clone(), config.notifications.backlog_max),
            concurrency: meta.concurrency_lookup(),
            role: everspan_placement::known_role(meta.clone()),
            admission: everspan_gateway::admission(
                meta.clone(),
                peers.clone(),
                limits.clone(),
                tally.clone(),
            )
            .since(eras.usage),
            tally,
            list_eras: ListEras {
                sums: eras.lists,
                extra_index: eras.extra_index,
                value_index: eras.value_index,
            },
            recovered_at: self.data.recovery_times().map_err(state)?,
            compression: crate::compression::permit(config, self.data),
            limits: limits.clone(),
            checkpoint_every: config.storage.checkpoint_interval_ms,
            checkpoint_bytes: config.storage.checkpoint_bytes,
            table_bytes_max: config.storage.table_bytes_max,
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
            founders: founders.clone(),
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
    async fn follow_cluster(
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
            crate::health::follow(peers.clone(), log, self.data.log_path(), slow_delay, oversleep)
        });
        let heartbeats = self.threads.peers.clone();
        let patrol_interval = self.config.storage.patrol_interval_ms;
        let following = async move {
            tokio::spawn(crate::patrol::run(placement.clone(), dir.clone(), patrol_interval));
            tokio::spawn(node_usage::follow(peers.clone(), dir.clone()));
            tokio::spawn(versions::follow(meta.clone(), shards.clone()));
            tokio::spawn(shards.clone().follow_clock());
            tokio::spawn(placement.clone().keep_role());
            // Only a cluster's node has one.
            let Some(health) = health else { return };
            tokio::spawn(crate::data_dir::standby_mark::follow(meta.clone(), dir));
            tokio::spawn(placement.run());
            tokio::spawn(shards.clone().lead_elsewhere_while_rows_fail());
            tokio::spawn(shards.clone().lead_elsewhere_while_slow(META_GROUP));
            heartbeats.spawn(health);
            tokio::spawn(brokers.clone().follow_nodes());
            tokio::spawn(shards.clone().follow_nodes());
            tokio::spawn(shards.clone().follow_usage());
            shards.await_leaders(LEADERS_MAX).await;
            peers.open(true);
            tokio::spawn(async move {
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

    /// The web page.
    fn page(&self, peers: Peers, has_faults: bool) -> HttpRoutes {
        let Config { cluster, http, limits, .. } = self.config;
        let nodes =
            self.parts.page.get_or_init(|| PageNodes::new(peers, self.ports.provider.clone()));
        everspan_web::routes(PageOptions {
            cluster_name: cluster.name.as_str().to_owned(),
            codec: http.codec_url.get().map(|url| everspan_web::CodecOptions {
                url: url.clone(),
                passes_token: http.codec_pass_token,
                includes_credentials: http.codec_include_credentials,
            }),
            public_url: http.public_url.get().cloned(),
            provider: self.ports.provider.clone(),
            nodes: nodes.clone(),
            history_events_max: limits.history_events_max,
            form_bytes_max: http.body_bytes_max,
            has_faults,
        })
    }

    /// Starts to accept calls, and the jobs that make their own.
    async fn serve(
        &self,
        brokers: &Brokers,
        placement: Placement,
        limits: Arc<Limits>,
        (drills, backup, injected): (DrillMember, ContinuousBackup, Option<FaultPlan>),
    ) -> Result<(Gateway, Jobs), Error> {
        let has_faults = injected.is_some();
        if let Some(faults) = &injected {
            warn!(%faults, "this server injects faults into the calls and tasks of its clients and workers");
        }
        let Config { cluster, grpc, http, nexus, queues, .. } = self.config;
        let Placement { meta, shards, peers, founded, .. } = placement.clone();
        let client = HttpClient::new(Policy::new(nexus.allowed_addresses.clone()));
        let frontend = Frontend::new(Backend {
            shards: shards.clone(),
            brokers: brokers.clone(),
            meta: meta.clone(),
            peers: peers.clone(),
            limits: limits.clone(),
            shard_count: founded,
            archive_stores: self.archive_stores.clone(),
            policy: client.policy().clone(),
            calls: self.calls.clone(),
            poll_max: queues.poll_ms_max,
            spans: traces::call_spans(),
            observer: faults::observer(),
            faults: injected,
        });
        let notifier =
            notify::notifier(self.config, &placement, client.clone(), self.ports.tls.is_some());
        let admin = AdminService {
            notifier: notifier.clone(),
            standby: standby::start(&self.threads.grpc, self.config, &placement, &backup),
            name: if cluster.is_set() { cluster.name.as_str().to_owned() } else { String::new() },
            founders: cluster
                .nodes
                .iter()
                .filter(|node| !node.address.is_empty())
                .map(ToString::to_string)
                .collect(),
            placement,
            frontend: frontend.clone(),
            limits: limits.clone(),
            drills,
            backup,
        };
        let others = ExtraServices {
            routes: admin.into_routes(),
            descriptors: DESCRIPTORS,
            needs: everspan_admin_api::needs,
            json_methods: everspan_admin_api::JSON_METHODS,
        };
        let _ = self.parts.frontend.set(frontend.clone());
        let options = everspan_gateway::Options {
            grpc: grpc.address.clone(),
            http: http.address.clone(),
            tls: self.ports.tls.clone(),
            access: self.ports.access.clone(),
            audit: super::security::audit(self.config),
            connection_age_max: grpc.connection_age_ms_max,
            connection_grace: grpc.connection_grace_ms,
            http_idle_max: http.idle_ms_max,
            allowed_hosts: http.allowed_hosts.clone(),
            message_bytes_max: grpc.message_bytes_max,
            body_bytes_max: http.body_bytes_max,
            pages: http.page.then(|| self.page(peers, has_faults)),
            http_threads: self.threads.counts.http,
            is_ready: !cluster.is_set(),
        };
        let port = self.ports.http.clone();
        let (brokers, drainage_interval) = (brokers.clone(), queues.drainage_interval_ms);
        let public_url = nexus.public_url.get().cloned();
        let measured = frontend.clone();
        let starting = async move {
            let gateway = Gateway::start(frontend, &options, others, port).await?;
            notifier.start(notify::stuck_source(measured.clone()));
            tokio::spawn(measured.measure());
            let rpcs = gateway.services().clone();
            let jobs = Jobs::start(JobContext {
                rpcs,
                meta,
                shards,
                brokers,
                limits,
                client,
                public_url,
                drainage_interval,
            });
            Ok::<_, everspan_types::Error>((gateway, jobs))
        };
        run_on(&self.threads.calls, starting).await?.map_err(|e| Error::Listen(e.to_string()))
    }
}

/// Finds the target of a Nexus endpoint.
fn endpoint(meta: &MetaHandle, peers: &Peers, wanted: EndpointQuery<'_>) -> Option<Endpoint> {
    if matches!(wanted, EndpointQuery::Name(SYSTEM_ENDPOINT)) {
        let is_known = peers.is_alone() || peers.protocol() >= wire::SYSTEM_ENDPOINT;
        return is_known.then(system_endpoint);
    }
    if matches!(wanted, EndpointQuery::Callbacks) {
        let is_known = peers.is_alone() || peers.protocol() >= wire::CALLBACK_TARGETS;
        return is_known.then(callbacks_endpoint);
    }
    let snapshot = meta.snapshot();
    let found = match wanted {
        EndpointQuery::Name(name) => snapshot.endpoint_named(name),
        EndpointQuery::Id(id) => id.parse().ok().and_then(|id| snapshot.endpoints.get(&id)),
        EndpointQuery::Callbacks => None,
        EndpointQuery::Namespace(name) => {
            let is_known = peers.is_alone() || peers.protocol() >= wire::CROSS_NAMESPACE_COMMANDS;
            let found = snapshot.namespace(name).ok().filter(|_| is_known)?;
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
