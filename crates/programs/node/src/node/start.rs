//! Starts a node in phases. Each phase uses the results of the one before.

mod joining;
mod protocol;
mod serving;
mod shards;
mod stores;

use std::sync::Arc;

use everspan_admin::{drills::DrillMember, faults};
use everspan_backup::continuous::ContinuousOptions;
use everspan_config::Config;
use everspan_gateway::Calls;
use everspan_meta::MetaHandle;
use everspan_peers::{PeerListener, Peers};
use everspan_replication::Runner;
use everspan_storage::{Store, SwitchedStore};
use everspan_worker_faults::FaultPlan;

use self::stores::EarlierStarts;
use super::{
    Error, Node, archive, backup,
    database::{open_database, with_segments},
    log::open_log,
    ports::ClientPorts,
    standby, state,
    threads::{NodeThreads, ThreadCounts, machine_cores},
};
use crate::{
    DataDir, clocks::ClockWatch, cluster::NodeServices, crash_loop::StartCount, memory::MemoryPlan,
    tasks::BackgroundTasks,
};

/// Shared context of all phases.
struct StartContext<'a> {
    config: &'a Config,
    data: &'a DataDir,
    ports: &'a ClientPorts,
    memory: MemoryPlan,
    archive_stores: everspan_archiver::ArchiveStores,
    threads: NodeThreads,
    tasks: BackgroundTasks,
    /// The services that other nodes call.
    parts: NodeServices,
    /// Nexus calls from outside the cluster that wait for workers.
    calls: Calls,
}

/// The connections to the other nodes.
struct Network {
    peers: Peers,
    clocks: ClockWatch,
    /// Listener for other nodes; `None` without a cluster.
    listening: Option<PeerListener>,
    initial_members: Vec<u64>,
}

/// The parts of a node that has joined its cluster.
struct JoinedCluster {
    network: Network,
    log: Runner,
    database: Arc<dyn Store>,
    meta: MetaHandle,
}

fn no_thread(error: impl std::fmt::Display) -> Error {
    state(format!("cannot start a thread: {error}; raise the limit on threads"))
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
        let database = with_segments(database);
        let cores = machine_cores().min(memory.cores_max);
        let threads =
            NodeThreads::start(ThreadCounts::of(&config.threads, cores), config.cluster.is_set())?;
        let start = StartContext {
            config,
            data,
            ports,
            memory,
            archive_stores,
            tasks: BackgroundTasks::new(threads.grpc.clone()),
            threads,
            parts: NodeServices::default(),
            calls: Calls::default(),
        };
        let log = open_log(config, data, &start.memory, ports.tls.as_ref()).await?;
        let earlier = EarlierStarts::read(&log, data);
        let joined = start.join(log, database.clone()).await?;
        database.allow_segments();
        crate::authentication::check(config, &joined.meta).await.map_err(Error::Listen)?;
        if !crate::cluster::names_others(config) {
            let dir = data.path().to_owned();
            start.tasks.spawn_loop("clock record", crate::data_dir::clock_mark::follow(dir));
        }
        start.check_stores(&joined, &backup, earlier).await?;
        crate::concurrency::recount_after_recovery(&joined.meta, data).await;
        start.start_services(backup, faults, joined).await
    }
}

impl StartContext<'_> {
    /// Opens the shards, starts the background services, and serves clients.
    async fn start_services(
        self,
        backup: ContinuousOptions,
        faults: Option<FaultPlan>,
        joined: JoinedCluster,
    ) -> Result<Node, Error> {
        let Self { config, data, .. } = self;
        let limits = Arc::new(config.limits());
        let (brokers, placement) = self.open_shards(&joined, &limits).await?;
        let starts = StartCount::in_directory(data.path());
        // `dev --chaos` kills its nodes on purpose.
        if faults::observer().is_none() {
            self.tasks.spawn(starts.clone().record(placement.peers.clone()));
        }
        self.follow_cluster(&brokers, &placement, joined.log.handle()).await?;
        standby::take_first_role(config, &placement).await?;
        let _ = self.parts.placement.set(placement.clone());
        let drills = DrillMember::new(placement.clone(), joined.log.handle());
        let _ = self.parts.drills.set(drills.clone());
        let backup = backup::start(&self.threads.grpc, &placement, backup);
        let _ = self.parts.backup.set(backup.clone());
        let archive =
            archive::start(&self.threads.grpc, config, &placement, self.archive_stores.clone());
        let members = (drills.clone(), backup.clone(), faults);
        let (gateway, jobs) = self.serve(&brokers, placement.clone(), limits, members).await?;
        let JoinedCluster { network, log, database, .. } = joined;
        self.tasks.on(&self.threads.peers).spawn_loop(
            "stalled threads",
            crate::stalls::watch(network.peers.clone(), self.threads.arbiters()),
        );
        self.tasks.spawn_loop(
            "settings report",
            crate::setup::report(config, network.peers.clone(), self.ports.tls.clone()),
        );
        let (dir, interval) = (data.path().to_owned(), config.storage.scrub_interval_ms);
        let scrub = crate::scrub::ScrubThread::start(dir, interval, log.handle(), database.clone());
        Ok(Node {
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
            threads: self.threads,
            tasks: self.tasks,
            shutdown_timeout: config.node.shutdown_timeout_ms,
            stop_wait_max: config.cluster.stop_wait_ms_max,
            starts,
        })
    }
}
