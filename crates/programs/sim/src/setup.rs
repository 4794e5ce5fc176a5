//! The parameters of a seed, drawn before it starts.

mod mutations;
mod provocations;

use std::{sync::Arc, time::Duration};

use everspan_broker::PartitionLimits;
use everspan_execution::State;
use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_types::{Limits, NamespaceId, retention::Retention};
use uuid::Uuid;

pub use self::mutations::{MUTATIONS, Mutation};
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
pub(crate) const SETTLE_PERIOD: Duration = Duration::from_secs(60);
/// The type of the activities that workflows schedule.
pub(crate) const ACTIVITY_TYPE: &str = "simulated";
/// A retention that is longer than any seed.
pub(crate) const FOREVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// How long the checks expect a closed run to stay. It does not call the rule that they check.
pub(crate) fn expected_retention(retention: Retention, state: &State) -> Duration {
    match (Status::try_from(state.info.status), retention.completed) {
        (Ok(Status::Terminated), Some(completed)) if state.is_replaced() => completed,
        (Ok(Status::Completed | Status::ContinuedAsNew), Some(completed)) => completed,
        _ => retention.closed,
    }
}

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
    /// Bytes of older entries that are retained for them on disk.
    pub(crate) retained_bytes_max: u64,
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
    /// How long closed runs are kept.
    pub(crate) retention: Duration,
    /// If the nodes begin with an earlier protocol: the time until the last one is upgraded.
    pub(crate) upgrade: Option<Duration>,
    /// Whether slots move between shards.
    pub(crate) moves_slots: bool,
    pub(crate) limits: Arc<Limits>,
    /// Longest time a message waits in a mailbox, in microseconds.
    pub(crate) dispatch_delay_us: u64,
    /// One of this many messages waits for seconds; 0 for none.
    pub(crate) hiccup_every: usize,
    /// Longest time that the log collects proposals, in microseconds.
    pub(crate) log_delay_us: u64,
    /// Syncs of a cluster's logs that take up to half a second, of a hundred.
    pub(crate) slow_syncs: u32,
    /// Offers that are followed by one whose change was never committed, of a hundred.
    pub(crate) lost_offers: u32,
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
    /// Most faults of the seed.
    pub(crate) faults_max: u32,
    /// Names of the faults that strike. None for all.
    pub(crate) faults: Option<&'static [&'static str]>,
    /// True if one gray fault is all that goes wrong, so that the cluster must heal in time.
    pub(crate) has_lone_fault: bool,
    /// Lost packets of clients and workers, of a hundred.
    pub(crate) loss: u32,
    /// Duplicated packets of clients and workers, of a hundred.
    pub(crate) duplication: u32,
    pub(crate) clients: usize,
    /// Longest pause of a client between calls, in milliseconds.
    pub(crate) think_ms: u64,
    /// Names of the calls that clients make. None for all.
    pub(crate) calls: Option<&'static [&'static str]>,
    pub(crate) workflow_ids: usize,
    pub(crate) workers: usize,
    /// Tasks that workers drop without an answer, of a hundred.
    pub(crate) laziness: u32,
    /// How much longer workers take for a query than for other tasks.
    pub(crate) query_delay: Duration,
    /// Whether clients also make the calls of `MEDDLING`.
    pub(crate) meddles: bool,
    /// Names of calls and commands that are more frequent than their weights say.
    pub(crate) favored: &'static [&'static str],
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
    /// Log reports after which its coordinator pauses for seconds, of a hundred.
    pub(crate) backup_pauses: u32,
    /// Whether an operator sets and changes concurrency limits.
    pub(crate) has_concurrency_limits: bool,
    /// Whether each of those limits has a rate.
    pub(crate) has_rates: bool,
    /// True if the only limit is one on all workflows, which never changes. Workflows of clients only run children.
    pub(crate) limits_only_workflows: bool,
    /// That limit is by fairness key.
    pub(crate) limits_by_key: bool,
    /// Whether limits on workflows may keep only the newest run.
    pub(crate) debounces: bool,
    /// Whether shards write random keys into tiny segments.
    pub(crate) has_segments: bool,
    /// True if the only limit is one on all activities, which never changes. Attempts last until they time out.
    pub(crate) limits_only_activities: bool,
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

    /// The weight of a kind of call or command in this seed.
    pub(crate) fn weight(&self, name: &str, usual: u32) -> u32 {
        if self.favored.contains(&name) { 8 * usual } else { usual }
    }

    /// How many shards there are.
    pub(crate) fn all_shards(&self) -> u32 {
        self.shards + self.spare_shards
    }

    /// Half of the seeds with a short retention keep completed runs for less time. An upgrade forbids that.
    pub(crate) fn retention_by_outcome(&self) -> Retention {
        let is_split = self.retention < FOREVER
            && self.upgrade.is_none()
            && self.retention.as_millis().is_multiple_of(2);
        let completed = (self.retention / 3).max(Duration::from_secs(5));
        Retention { closed: self.retention, completed: is_split.then_some(completed) }
    }

    /// Draws the parameters. For a planted bug they are such that it can have an effect.
    pub(crate) fn draw(rng: &mut Rng, mutation: Option<Mutation>) -> Self {
        let mut setup = Self::draw_any(rng, mutation);
        // Each version needs a worker.
        setup.workers = setup.workers.max(if setup.versions > 0 { setup.versions + 1 } else { 1 });
        if setup.keepers > 0 {
            // Schedules cause enough work by themselves.
            setup.clients = 1;
            setup.turmoil = setup.turmoil.min(Duration::from_secs(30));
        }
        if let Some(mutation) = mutation {
            mutation.provocation()(setup.plain());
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
            retained_bytes_max: [0, 32 << 10, 64 << 20][rng.below(3)],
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
            faults: None,
            faults_max: u32::MAX,
            backup_pauses: 10,
            query_delay: Duration::ZERO,
            calls: None,
            has_lone_fault: false,
            loss: [0, 2, 15][rng.below(3)],
            duplication: [0, 2, 15][rng.below(3)],
            clients: 1 + rng.below(4),
            think_ms: rng.between(50, 4_000),
            workflow_ids: 1 + rng.below(5),
            workers: 1 + rng.below(3),
            laziness: [0, 5, 20][rng.below(3)],
            favored: &[],
            meddles: rng.chance(30),
            spare_shards: rng.below(3) as u32,
            moves_slots: rng.chance(50),
            drives: nodes > 1 && rng.chance(50),
            retention: if rng.chance(15) { rng.millis(5_000, 60_000) } else { FOREVER },
            upgrade: rng.chance(20).then(|| rng.millis(5_000, 40_000)),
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
            slow_syncs: if nodes > 1 && rng.chance(30) { 2 } else { 0 },
            lost_offers: [0, 0, 0, 10][rng.below(4)],
            limits_only_workflows: false,
            limits_by_key: false,
            debounces: false,
            has_segments: false,
            limits_only_activities: false,
            has_concurrency_limits: false,
            has_rates: false,
        }
    }
}
