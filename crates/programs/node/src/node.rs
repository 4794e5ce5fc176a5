//! One node. It starts the store, the log, the shards and the gateway in this order, and stops them in
//! reverse.

mod archive;
mod backup;
mod database;
mod log;
mod notify;
mod ports;
mod security;
pub(crate) mod sled_move;
mod standby;
mod start;
mod threads;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use everspan_backup::continuous::ContinuousBackup;
use everspan_broker::Brokers;
use everspan_gateway::Gateway;
use everspan_jobs::Jobs;
use everspan_meta::GROUP as META_GROUP;
use everspan_peers::{PeerListener, Peers};
use everspan_placement::Placement;
use everspan_replication::Runner;
use everspan_storage::Store;
use everspan_worker_faults::FaultPlan;
use tracing::warn;

use crate::{DataDir, crash_loop::StartCount, tasks::BackgroundTasks};
use everspan_admin::drills::DrillMember;
use everspan_config::Config;
use ports::ClientPorts;
use threads::{NodeThreads, run_on};
pub use threads::{machine_cores, requested_shards};

/// How long a stopping node still answers other nodes.
const STOP_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// Errors while a node starts or stops.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node cannot listen on an address.
    #[error("{0}")]
    Listen(String),
    /// The log, the store or a shard does not open or close.
    #[error("{0}")]
    State(String),
    /// The data directory has the cluster's values now, and the next start uses them.
    #[error("the cluster was created with other values")]
    OtherFounding,
}

/// A running node.
#[derive(Debug)]
pub struct Node {
    gateway: Gateway,
    jobs: Jobs,
    drills: DrillMember,
    backup: ContinuousBackup,
    archive: everspan_archiver::ArchiveWriter,
    peers: Peers,
    /// Listener for other nodes; `None` without a cluster.
    listening: Option<PeerListener>,
    brokers: Brokers,
    placement: Placement,
    scrub: crate::scrub::ScrubThread,
    log: Runner,
    log_dir: std::path::PathBuf,
    database: Arc<dyn Store>,
    threads: NodeThreads,
    tasks: BackgroundTasks,
    shutdown_timeout: Duration,
    stop_wait_max: Duration,
    starts: StartCount,
}

/// Interval between checks for a permanent failure of the log.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn state(e: impl std::fmt::Display) -> Error {
    Error::State(e.to_string())
}

/// Free disk space below which a failed start may be due to a full disk, in bytes.
const LITTLE_ROOM: u64 = 16 << 20;
/// Interval between checks of the free disk space.
const FREE_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Free disk space for the data directory, in bytes; `u64::MAX` if unknown.
fn room(data: &DataDir) -> u64 {
    rustix::fs::statvfs(data.path())
        .map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

impl Node {
    /// Returns the reason once this node must restart to be useful: a sync failed, so the state of its disk is unknown,
    /// its directory is gone, or other nodes cannot reach it.
    pub(crate) async fn is_unfit(&self, data: &DataDir) -> String {
        let log = self.log.handle();
        let failed = async {
            loop {
                if log.has_failed() || self.database.has_failed() {
                    return "this node's disk failed";
                }
                if self.listening.as_ref().is_some_and(PeerListener::has_ended) {
                    return "the listener for peer connections stopped";
                }
                tokio::time::sleep(DISK_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            reason = failed => reason.into(),
            () = data.await_removal() => "the data directory or its lock file was deleted".into(),
        }
    }

    /// See [`crate::authentication::watch`].
    pub(crate) async fn watch_authentication(&self, config: &Config, reports: bool) -> String {
        crate::authentication::watch(config, &self.placement.meta, reports).await
    }

    /// Like [`Node::start`], but if the start fails and the disk is nearly full, waits for more space and
    /// retries. The node injects `faults` into the calls of its clients and workers.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn start_once_there_is_room(
        config: &Config,
        data: &DataDir,
        faults: Option<FaultPlan>,
    ) -> Result<Self, Error> {
        let ports = ClientPorts::open(config)?;
        loop {
            let error = match Self::start_on(&ports, config, data, faults.clone()).await {
                Err(error @ Error::State(_)) if room(data) < LITTLE_ROOM => error,
                started => return started,
            };
            let left = room(data);
            warn!(%error, left, "the disk is nearly full: the node waits for free space, and then starts");
            while room(data) <= left {
                actix_rt::time::sleep(FREE_SPACE_CHECK_INTERVAL).await;
            }
        }
    }

    /// Address of the gRPC API, with the real port if 0 was configured.
    #[must_use]
    pub fn grpc_address(&self) -> SocketAddr {
        self.gateway.grpc()
    }

    /// Address of the HTTP API, with the real port if 0 was configured.
    #[must_use]
    pub fn http_address(&self) -> SocketAddr {
        self.gateway.http()
    }

    /// The records of injected faults, which outlive the node; `None` unless it injects any.
    #[must_use]
    pub fn fault_records(&self) -> Option<everspan_gateway::FaultRecords> {
        self.gateway.fault_records()
    }

    /// Waits until the node's replicas have caught up, and reports from then on that it is ready. The node serves
    /// calls before that.
    pub(crate) async fn become_ready(&self) {
        self.placement.await_caught_up().await;
        self.gateway.set_ready(true);
    }

    /// Reports that the node is no longer ready, and serves until it can stop without any group losing its
    /// quorum (for `cluster.stop_wait_ms_max` at most).
    pub(crate) async fn await_dispensable(&self) {
        self.gateway.set_ready(false);
        self.placement.await_dispensable(self.stop_wait_max).await;
    }

    /// Stops accepting calls, waits for running ones (for `node.shutdown_timeout_ms` at most), and writes all
    /// committed rows to the store.
    ///
    /// # Errors
    /// If some rows could not be written. The log still has them.
    pub async fn shutdown(self) -> Result<(), Error> {
        let Self {
            gateway, jobs, drills, peers, listening, brokers, placement, log, threads, ..
        } = self;
        self.archive.stop();
        let shards = placement.shards;
        let (shutdown_timeout, backup) = (self.shutdown_timeout, self.backup);
        let (leaving, groups) = (shards.clone(), log.handle());
        let stopped = run_on(&threads.grpc, async move {
            if listening.is_some() {
                leaving.send_all_statistics().await;
                backup.flush().await;
                // From here on, new work goes to other nodes.
                drills.leave();
                peers.open(false);
                groups.resign(META_GROUP);
                leaving.hand_over().await;
            }
            jobs.stop();
            gateway.unready().await;
            // Otherwise polls would wait for tasks until their deadlines.
            brokers.release_all();
            gateway.stop(shutdown_timeout).await;
            leaving.await_confirmations().await;
            // In a cluster, the last restore point is written already.
            if listening.is_none() {
                leaving.send_all_statistics().await;
            }
            backup.stop().await;
            if let Some(listening) = &listening {
                // A task that was matched with a poll would be lost if the poll got no answer.
                listening.settle(STOP_GRACE_PERIOD).await;
            }
            listening
        });
        let listening = stopped.await?;
        self.tasks.stop().await;
        drop(self.scrub);
        shards.stop().await;
        let closed = log.handle();
        log.stop();
        if !closed.has_failed()
            && let Err(error) = everspan_replication::record_end(&self.log_dir)
        {
            tracing::info!(%error, "the end of the log cannot be recorded");
        }
        if let Some(listening) = listening {
            listening.stop();
        }
        self.database.close();
        self.starts.reset();
        Ok(())
    }
}
