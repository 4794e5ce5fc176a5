//! The parameters of a seed, drawn before it starts.

use std::{sync::Arc, time::Duration};

use everspan_broker::PartitionLimits;
use everspan_types::{Limits, NamespaceId};
use uuid::Uuid;

use crate::rng::Rng;

/// The namespace of all workflows.
pub(crate) const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));
/// The task queue of all workflows and activities.
pub(crate) const QUEUE: &str = "work";
/// The type of all workflows that no schedule starts.
pub(crate) const WORKFLOW_TYPE: &str = "simulated";
/// The fairness keys of the clients' workflows.
pub(crate) const FAIRNESS_KEYS: [&str; 2] = ["even", "odd"];
/// Time after the faults in which everything finishes that needs no caller.
pub(crate) const SETTLED: Duration = Duration::from_secs(60);

/// A planted bug, to test that the checker finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// Effects happen before their changes are committed.
    EffectsBeforeCommit,
    /// Reads and refusals are answered before the state that they saw is committed.
    ReadsBeforeCommit,
    /// The server ignores a signal's request ID.
    ForgetDedupe,
    /// The log's fsync does nothing.
    SkipFsync,
    /// The store's flush does nothing, but the log is truncated anyway.
    SkipFlush,
    /// Damaged rows count as missing.
    SkipChecksums,
    /// Runs wake up slightly too early.
    EarlyTimers,
    /// Changes that were refused stay in the shard's table.
    KeepStaged,
    /// Some wake-ups are lost.
    ForgetWakes,
    /// Wake-ups keep the times that refused changes gave them.
    KeepWakes,
    /// Brokers are not notified that a shard has a new leader.
    ForgetOffers,
    /// Loaded runs are kept when their term ends.
    KeepRuns,
    /// The log accepts proposals from any term.
    AnyTerm,
    /// A worker gets an activity before its start is recorded.
    ForgetStarts,
    /// A new leader forgets messages to other shards that its predecessor did not deliver.
    ForgetMessages,
    /// A shard that sent messages is not notified that they may be lost.
    ForgetReceipts,
    /// When slots move, the tasks of their runs are not offered again.
    ForgetAdopted,
    /// Shards do not propagate a backup's cut.
    IgnoreCuts,
    /// A deposed leader answers reads.
    StaleReads,
    /// A node that others could not reach is not notified of that afterwards.
    ForgetAbsence,
    /// A replica is removed before the shard has moved.
    LeaveEarly,
    /// A new leader does not load due timers.
    ForgetTimers,
    /// A node still counts the usage of namespaces on shards that it no longer leads.
    KeepUsage,
    /// A new leader treats workflow IDs as unused if it has not seen them itself.
    ForgetWorkflowIds,
    /// A schedule applies a repeated patch twice.
    RepeatPatches,
    /// Partitions of a queue do not learn which others have tasks but no polls.
    ForgetWants,
    /// Workers get tasks of other worker versions.
    MixVersions,
    /// A node sometimes misses a change of the meta group's state.
    ForgetShows,
    /// Tasks that wait for a queue's rate limit count as load.
    CountHeldTasks,
    /// A shard that moves several times needs a quorum of all nodes that ever had it.
    CountAllMoves,
    /// A call finds a loaded run by its run ID alone.
    FindByRunId,
    /// A call that a node repeats goes to the latest run, although an earlier one handled it.
    RepeatOnLatestRun,
    /// A termination that a node retries mistakes another caller's termination for its own.
    AnyTermination,
    /// A worker's answer to a query without history counts, although the run has changed since.
    TrustCaches,
    /// A shard that is held for a cut still replies.
    ReplyWhileHeld,
    /// A deposed leader confirms that it held its shard.
    ReleaseWithoutLease,
    /// A cut counts although a shard went on before all were held.
    TrustBrokenHolds,
    /// A base counts at a cut that is older than some of its rows.
    EarlyBases,
    /// A segment lacks the first entry of its range.
    SkipEntries,
    /// A shard's leader does not notice that concurrency limits have changed.
    IgnoreChangedLimits,
    /// Gates lose their holders and waiters when their slots move.
    ForgetGates,
    /// A new concurrency limit does not count what runs already.
    IgnoreClaims,
    /// Gates lose some releases.
    IgnoreReleases,
}

/// All planted bugs.
pub const MUTATIONS: [Mutation; 43] = [
    Mutation::EffectsBeforeCommit,
    Mutation::ReadsBeforeCommit,
    Mutation::ForgetDedupe,
    Mutation::SkipFsync,
    Mutation::SkipFlush,
    Mutation::SkipChecksums,
    Mutation::EarlyTimers,
    Mutation::KeepStaged,
    Mutation::ForgetWakes,
    Mutation::KeepWakes,
    Mutation::ForgetOffers,
    Mutation::KeepRuns,
    Mutation::AnyTerm,
    Mutation::ForgetStarts,
    Mutation::ForgetMessages,
    Mutation::ForgetReceipts,
    Mutation::ForgetAdopted,
    Mutation::IgnoreCuts,
    Mutation::StaleReads,
    Mutation::ForgetAbsence,
    Mutation::LeaveEarly,
    Mutation::ForgetTimers,
    Mutation::KeepUsage,
    Mutation::ForgetWorkflowIds,
    Mutation::RepeatPatches,
    Mutation::ForgetWants,
    Mutation::MixVersions,
    Mutation::ForgetShows,
    Mutation::CountHeldTasks,
    Mutation::CountAllMoves,
    Mutation::FindByRunId,
    Mutation::RepeatOnLatestRun,
    Mutation::AnyTermination,
    Mutation::TrustCaches,
    Mutation::ReplyWhileHeld,
    Mutation::ReleaseWithoutLease,
    Mutation::TrustBrokenHolds,
    Mutation::EarlyBases,
    Mutation::SkipEntries,
    Mutation::IgnoreChangedLimits,
    Mutation::ForgetGates,
    Mutation::IgnoreClaims,
    Mutation::IgnoreReleases,
];

/// The parameters of one seed.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) mutation: Option<Mutation>,
    /// How many nodes there are.
    pub(crate) nodes: u32,
    /// Largest difference between the nodes' clocks.
    pub(crate) skew: Duration,
    /// Bytes of log entries that are kept for slow replicas.
    pub(crate) lag_bytes_max: usize,
    /// Lost messages between nodes, of a thousand.
    pub(crate) link_loss: u32,
    /// Answers to clients' calls that are lost between nodes besides, of a hundred.
    pub(crate) answer_loss: u32,
    /// Duplicated messages between logs, of a hundred.
    pub(crate) link_duplication: u32,
    /// Shards that own slots from the start.
    pub(crate) shards: u32,
    /// Shards without slots at first.
    pub(crate) spare_shards: u32,
    /// Whether the placement driver decides where shards are.
    pub(crate) drives: bool,
    /// Whether nodes are in zones, so that replicas are spread over these.
    pub(crate) has_zones: bool,
    /// How long the placement driver waits before it replaces a missing node.
    pub(crate) replace_after: Duration,
    /// Whether slots move between shards.
    pub(crate) moves_slots: bool,
    pub(crate) limits: Arc<Limits>,
    /// Longest time a message waits in a mailbox, in microseconds.
    pub(crate) dispatch_delay_us: u64,
    /// One of this many messages waits for seconds; 0 for none.
    pub(crate) hiccup_every: usize,
    /// Longest time that the log collects proposals, in microseconds.
    pub(crate) log_delay_us: u64,
    pub(crate) checkpoint_every: Duration,
    pub(crate) checkpoint_bytes: usize,
    /// Rows per write of a checkpoint.
    pub(crate) checkpoint_ops: usize,
    /// Records that a list reads per step.
    pub(crate) records_at_once: usize,
    /// Ticks after which an unused run is unloaded.
    pub(crate) idle_ticks: u64,
    pub(crate) table_bytes_max: usize,
    pub(crate) waiting_bytes_max: usize,
    pub(crate) file_bytes: u64,
    /// Duration of the faults, before the settlement begins.
    pub(crate) turmoil: Duration,
    /// Longest time between two faults, in milliseconds.
    pub(crate) fault_every_ms: u64,
    /// Lost packets of clients and workers, of a hundred.
    pub(crate) loss: u32,
    /// Duplicated packets of clients and workers, of a hundred.
    pub(crate) duplication: u32,
    pub(crate) clients: usize,
    /// Longest pause of a client between calls, in milliseconds.
    pub(crate) think_ms: u64,
    pub(crate) workflow_ids: usize,
    pub(crate) workers: usize,
    /// Tasks that workers drop without an answer, of a hundred.
    pub(crate) laziness: u32,
    /// Whether clients also make the calls of `MEDDLING`.
    pub(crate) meddles: bool,
    /// Number of clients with a schedule.
    pub(crate) keepers: usize,
    /// Number of worker versions. Some workers have none.
    pub(crate) versions: usize,
    /// Limits for the partitions of a queue.
    pub(crate) partitions: PartitionLimits,
    /// Rate limit of each queue in tasks a second, until the faults stop. None for no limit.
    pub(crate) queue_rate: Option<f32>,
    /// Bytes of log entries that a node keeps for the continuous backup; 0 if there is none.
    pub(crate) kept_bytes_max: usize,
    /// Longest pause between two of its cuts, in milliseconds.
    pub(crate) cut_every_ms: u64,
    /// Whether an operator sets and changes concurrency limits.
    pub(crate) has_concurrency_limits: bool,
}

impl Setup {
    /// The nodes that form the cluster at its start.
    pub(crate) fn nodes(&self) -> Vec<u64> {
        (1..=u64::from(self.nodes)).collect()
    }

    /// True if the cluster has a continuous backup.
    pub(crate) fn has_backup(&self) -> bool {
        self.kept_bytes_max > 0
    }

    /// How many shards there are.
    pub(crate) fn all_shards(&self) -> u32 {
        self.shards + self.spare_shards
    }

    /// Draws the parameters. For a planted bug they are such that it can have an effect.
    pub(crate) fn draw(rng: &mut Rng, mutation: Option<Mutation>) -> Self {
        let mut setup = Self::draw_any(rng, mutation);
        setup.drives &= mutation.is_none();
        if mutation.is_some() {
            setup.kept_bytes_max = 0;
        }
        // Each version needs a worker.
        setup.workers = setup.workers.max(if setup.versions > 0 { setup.versions + 1 } else { 1 });
        if setup.keepers > 0 {
            // Schedules cause enough work by themselves.
            setup.clients = 1;
            setup.turmoil = setup.turmoil.min(Duration::from_secs(30));
        }
        match mutation {
            None => {}
            Some(
                Mutation::StaleReads
                | Mutation::ForgetAbsence
                | Mutation::ForgetOffers
                | Mutation::SkipChecksums
                | Mutation::KeepUsage,
            ) => {
                setup.nodes = 3;
                setup.skew = Duration::ZERO;
                setup.think_ms = setup.think_ms.min(300);
                setup.fault_every_ms = setup.fault_every_ms.min(4_000);
            }
            Some(Mutation::RepeatOnLatestRun | Mutation::AnyTermination) => {
                // Many answers between nodes are lost, while runs of one ID follow each other quickly.
                (setup.nodes, setup.answer_loss, setup.link_loss) = (3, 50, 0);
                (setup.loss, setup.duplication, setup.hiccup_every) = (0, 0, 0);
                setup.fault_every_ms = 60_000;
                (setup.clients, setup.workflow_ids, setup.think_ms) = (4, 1, 100);
                setup.meddles = false;
            }
            Some(
                mutation @ (Mutation::ReplyWhileHeld
                | Mutation::ReleaseWithoutLease
                | Mutation::TrustBrokenHolds
                | Mutation::EarlyBases
                | Mutation::SkipEntries),
            ) => {
                let needs_peers = mutation == Mutation::ReleaseWithoutLease;
                (setup.nodes, setup.skew) = (if needs_peers { 3 } else { 1 }, Duration::ZERO);
                (setup.kept_bytes_max, setup.cut_every_ms) = (usize::MAX, 300);
                (setup.shards, setup.workflow_ids, setup.hiccup_every) = (2, 5, 0);
                setup.think_ms = setup.think_ms.min(300);
                setup.fault_every_ms = if needs_peers { 2_000 } else { 20_000 };
            }
            Some(
                mutation @ (Mutation::IgnoreChangedLimits
                | Mutation::ForgetGates
                | Mutation::IgnoreClaims
                | Mutation::IgnoreReleases),
            ) => {
                (setup.nodes, setup.skew, setup.has_concurrency_limits) = (1, Duration::ZERO, true);
                (setup.shards, setup.workflow_ids, setup.hiccup_every) = (2, 5, 0);
                setup.think_ms = setup.think_ms.min(300);
                setup.moves_slots = mutation == Mutation::ForgetGates;
                setup.fault_every_ms = if setup.moves_slots { 4_000 } else { 60_000 };
            }
            Some(Mutation::LeaveEarly | Mutation::CountAllMoves) => {
                setup.nodes = 5;
                setup.drives = true;
                setup.replace_after = Duration::from_secs(1);
                setup.skew = Duration::ZERO;
                setup.fault_every_ms = setup.fault_every_ms.min(2_000);
            }
            Some(mutation) => {
                setup.nodes = 1;
                setup.skew = Duration::ZERO;
                setup.moves_slots |= mutation == Mutation::ForgetAdopted;
                if mutation == Mutation::MixVersions {
                    setup.versions = 2;
                    setup.workers = 3;
                }
                if mutation == Mutation::ForgetWants {
                    setup.shards = setup.shards.max(2);
                    setup.hiccup_every = 0;
                    setup.partitions = PartitionLimits { max: 8, tasks_per_second: 0.3 };
                }
                if mutation == Mutation::CountHeldTasks {
                    setup.shards = setup.shards.max(2);
                    setup.think_ms = setup.think_ms.min(200);
                    setup.partitions = PartitionLimits { max: 8, tasks_per_second: 1.0 };
                    setup.queue_rate = Some(1.0);
                }
                if mutation == Mutation::TrustCaches {
                    (setup.clients, setup.workflow_ids, setup.think_ms) = (4, 1, 1_000);
                    setup.fault_every_ms = 60_000;
                }
                if mutation == Mutation::RepeatPatches {
                    setup.keepers = 2;
                    setup.think_ms = setup.think_ms.min(300);
                }
                if matches!(
                    mutation,
                    Mutation::ForgetReceipts | Mutation::ForgetAdopted | Mutation::IgnoreCuts
                ) {
                    // These bugs show if a crash interrupts messages between shards. Slots only move if the
                    // node stays up for some seconds.
                    setup.shards = setup.shards.max(2);
                    let most = if mutation == Mutation::ForgetAdopted { 4_000 } else { 1_000 };
                    setup.fault_every_ms = setup.fault_every_ms.min(most);
                }
            }
        }
        setup
    }

    fn draw_any(rng: &mut Rng, mutation: Option<Mutation>) -> Self {
        let defaults = Limits::default();
        let limits = Limits {
            history_page_default: [3, 20, defaults.history_page_default][rng.below(3)],
            buffered_events_max: [2, 10, defaults.buffered_events_max][rng.below(3)],
            history_events_max: [60, 1_000, defaults.history_events_max][rng.below(3)],
            ..defaults
        };
        let nodes = [1, 1, 3, 3, 5][rng.below(5)];
        Self {
            mutation,
            nodes,
            skew: [Duration::ZERO, Duration::from_millis(300)]
                [usize::from(nodes > 1 && rng.chance(25))],
            lag_bytes_max: [4 << 10, 64 << 10, 256 << 20][rng.below(3)],
            link_loss: [0, 0, 1, 20][rng.below(4)],
            answer_loss: [0, 0, 20][rng.below(3)],
            link_duplication: [0, 5][rng.below(2)],
            shards: 1 + rng.below(3) as u32,
            limits: Arc::new(limits),
            dispatch_delay_us: [20, 200, 5_000][rng.below(3)],
            hiccup_every: [0, 500, 50][rng.below(3)],
            log_delay_us: [200, 2_000, 50_000][rng.below(3)],
            checkpoint_every: rng.millis(300, 5_000),
            checkpoint_bytes: [4 << 10, 32 << 10, 1 << 20][rng.below(3)],
            checkpoint_ops: 1 + rng.below(40),
            records_at_once: 1 + rng.below(40),
            idle_ticks: 1 + rng.below(6) as u64,
            table_bytes_max: if rng.chance(10) { 32 << 10 } else { 64 << 20 },
            waiting_bytes_max: [0, 2 << 10, 64 << 20][rng.below(3)],
            file_bytes: [16 << 10, 64 << 10][rng.below(2)],
            turmoil: rng.millis(10_000, 60_000),
            fault_every_ms: rng.between(500, 20_000),
            loss: [0, 2, 15][rng.below(3)],
            duplication: [0, 2, 15][rng.below(3)],
            clients: 1 + rng.below(4),
            think_ms: rng.between(50, 4_000),
            workflow_ids: 1 + rng.below(5),
            workers: 1 + rng.below(3),
            laziness: [0, 5, 20][rng.below(3)],
            meddles: rng.chance(30),
            spare_shards: rng.below(3) as u32,
            moves_slots: rng.chance(50),
            drives: nodes > 1 && rng.chance(50),
            has_zones: rng.chance(30),
            replace_after: rng.millis(1_000, 20_000),
            versions: if rng.chance(15) { 1 + rng.below(2) } else { 0 },
            partitions: PartitionLimits {
                max: [1, 2, 8][rng.below(3)],
                tasks_per_second: [0.3, 1.0, 3.0][rng.below(3)],
            },
            keepers: if rng.chance(15) { 1 + rng.below(2) } else { 0 },
            queue_rate: if rng.chance(10) { Some(1.0 + rng.below(3) as f32) } else { None },
            kept_bytes_max: [0, 0, 0, 16 << 10, usize::MAX, usize::MAX][rng.below(6)],
            cut_every_ms: [300, 2_000, 5_000][rng.below(3)],
            has_concurrency_limits: false,
        }
    }
}
