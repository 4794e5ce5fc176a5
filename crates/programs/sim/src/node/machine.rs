//! A machine, with its disk and clock. It starts the server process, and may lose its power.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use everspan_peers::Nodes;
use everspan_replication::{Config, RaftNode as Log, RetentionBug, faulty::FaultyFs};
use everspan_shard::RANDOM_KEYS;
use everspan_storage::{SegmentSizes, SegmentedStore};
use everspan_types::{Time, incarnation::replica_id};

use super::{
    LOG_TICK, LogMessage, MailboxMessage, Mailboxes, NodeContext, NodeProcess, PURGE_INTERVAL,
    broker::{BrokerShell, new_broker},
    disk::DiskIdentity,
    members::{DepartingReplicas, Placements},
    meta::MetaShell,
    snapshot::SharedSnapshot,
};
use crate::{
    gray::WrongClock,
    message::NodeProcessId,
    sched::{Addr, NodeEvent, Scheduler},
    setup::{Mutation, Setup},
    store::SimStore,
};

/// A machine, which outlives the processes on it.
#[derive(Debug)]
pub(crate) struct Machine {
    /// Its number, from 1.
    pub(crate) id: u64,
    dir: tempfile::TempDir,
    pub(crate) fs: Arc<FaultyFs>,
    pub(crate) store: Arc<SimStore>,
    pub(crate) identity: DiskIdentity,
    pub(crate) clock_ahead: Duration,
    pub(crate) wrong_clock: Option<WrongClock>,
    pub(crate) versions: SharedSnapshot,
    /// Number of crashes so far. It identifies the current process.
    pub(crate) generation: u64,
    pub(crate) up: Option<NodeProcess>,
    /// Nothing happens on the machine until then.
    pub(crate) paused_until: Time,
    /// The power fails at the first disk error.
    pub(crate) dies_on_error: bool,
    /// Disk errors are expected now. A power cycle repairs the disk.
    pub(crate) is_broken: bool,
}

/// Why a log or a replica does not open.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("the log does not open: {0}")]
    Log(#[from] everspan_replication::Error),
    #[error("the rows of group {0} do not open: {1}")]
    Rows(u32, String),
}

/// Directory for the files of simulated machines, which are empty.
fn scratch_parent_dir() -> std::path::PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() }
}

impl Machine {
    pub(crate) fn new(id: u64, setup: &Setup) -> Result<Self, String> {
        let made =
            tempfile::Builder::new().prefix("everspan-sim-").tempdir_in(scratch_parent_dir());
        let made = made.or_else(|_| tempfile::tempdir());
        Ok(Self {
            id,
            dir: made.map_err(|e| format!("no directory for a simulated log: {e}"))?,
            fs: Arc::default(),
            store: Arc::default(),
            clock_ahead: setup.skew * (id as u32 - 1) / setup.nodes,
            versions: SharedSnapshot::default(),
            wrong_clock: None,
            generation: 0,
            identity: DiskIdentity::default(),
            up: None,
            paused_until: Time::ZERO,
            dies_on_error: false,
            is_broken: false,
        })
    }

    pub(crate) fn at(&self) -> NodeProcessId {
        NodeProcessId { node: self.id, generation: self.generation }
    }

    /// Directory of the machine's files.
    pub(crate) fn directory(&self) -> String {
        self.dir.path().display().to_string()
    }

    pub(crate) fn open_log(&self, setup: &Setup) -> everspan_replication::Result<Log<FaultyFs>> {
        let config = Config {
            file_bytes: setup.file_bytes,
            purge_bytes: setup.file_bytes * 2,
            node_id: replica_id(self.id, self.identity.incarnation),
            lag_bytes_max: setup.lag_bytes_max,
            kept_bytes_max: if setup.mutation == Some(Mutation::KeepNoEntries) {
                0
            } else {
                setup.kept_bytes_max
            },
            ..Config::new(self.dir.path().join("log"))
        };
        let mut log = Log::open_with(&config, self.fs.clone())?;
        log.set_retained_bytes_max(setup.retained_bytes_max);
        match setup.mutation {
            Some(Mutation::LoseRetainedData) => log.plant_bug(RetentionBug::LoseData),
            Some(Mutation::NeverSendRetained) => log.plant_bug(RetentionBug::NeverSend),
            Some(Mutation::NeverAdmitCopies) => log.plant_bug(RetentionBug::NeverAdmit),
            _ => {}
        }
        Ok(log)
    }

    /// Starts the server with the data on disk.
    pub(crate) fn start(
        &mut self,
        cx: &mut NodeContext<'_>,
        placing: Placements,
    ) -> Result<(), OpenError> {
        if self.identity.new_dir.is_some() || cx.sched.now < self.identity.absent_until {
            return Ok(());
        }
        let setup = cx.setup;
        if cx.has_mutation(Mutation::SkipFsync) {
            self.fs.skip_sync(true);
        }
        if cx.has_mutation(Mutation::SkipFlush) {
            self.store.skip_flushes();
        }
        if cx.has_mutation(Mutation::SkipChecksums) {
            self.store.skip_checksums();
        }
        let mut log = self.open_log(setup)?;
        log.set_waiting_bytes_max(setup.waiting_bytes_max);
        let mut post = Mailboxes::new(cx.at, setup, self.versions.clone(), new_broker(cx));
        post.routes.set_placed(placing);
        if !post.nodes.is_alone() {
            cx.after(LOG_TICK, NodeEvent::LogTick);
        }
        post.send(cx, Addr::Log, MailboxMessage::Log(LogMessage::Poll));
        cx.after(PURGE_INTERVAL, NodeEvent::Purge);
        let broker = BrokerShell::new(cx);
        let mut meta = MetaShell::open(&post, cx, &self.store, &mut log, self.versions.clone())?;
        meta.begin(&mut post, cx);
        let store = SegmentedStore::new(self.store.clone(), RANDOM_KEYS, SegmentSizes::TINY);
        if setup.has_segments {
            store.allow_segments();
        }
        let mut up = NodeProcess {
            store: Arc::new(store),
            shards: BTreeMap::new(),
            meta,
            broker,
            log,
            post,
            leaving: DepartingReplicas::new(),
            routing: self.versions.routing(),
            concurrency: self.versions.concurrency(),
            log_retries: false,
            log_write: None,
            is_tick_due: false,
            syncs_stall_until: Time::ZERO,
            has_forgotten: self.identity.has_forgotten,
            log_failed: false,
            log_hangs_until: Time::ZERO,
            rows_fail: false,
            drops_proposal: false,
            takes_any_term: cx.has_mutation(Mutation::AnyTerm),
        };
        up.open_replicas(cx)?;
        self.up = Some(up);
        Ok(())
    }

    /// Cuts the power. Data that was not synced is lost or torn.
    pub(crate) fn power_off(&mut self, sched: &mut Scheduler) {
        self.up = None;
        self.paused_until = Time::ZERO;
        (self.dies_on_error, self.is_broken) = (false, false);
        self.generation += 1;
        self.fs.crash(sched.rng.next());
        let kept = sched.rng.below(self.store.unflushed() + 1);
        self.store.crash_keeping(kept);
        let NodeProcessId { node, generation } = self.at();
        sched.log(|| format!("node {node} is down; life {generation} is to come"));
    }
}
