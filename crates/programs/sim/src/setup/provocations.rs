//! Changes of a seed's parameters that make planted bugs show within few seeds.

use std::{sync::Arc, time::Duration};

use everspan_broker::PartitionLimits;

use super::{FOREVER, Setup};
use crate::rng::Rng;

/// Calls and commands that often meet in a seed with contention.
const THEMES: &[&[&str]] = &[
    &["reset", "child", "continue", "complete"],
    &["reset", "child", "delete"],
    &["reset", "signal-other", "cancel-other", "continue"],
    &["reset", "operation", "complete"],
    &["update", "update-with-start", "continue", "delete"],
    &["query", "pause", "unpause", "reset"],
    &["activity"],
];

impl Setup {
    /// Where every provocation begins: one node, busy clients, a short time and no faults.
    pub(super) fn plain(&mut self) -> &mut Self {
        (self.nodes, self.skew, self.shards, self.spare_shards) = (1, Duration::ZERO, 2, 0);
        (self.drives, self.moves_slots, self.meddles) = (false, false, false);
        (self.link_loss, self.answer_loss, self.loss, self.duplication) = (0, 0, 0, 0);
        (self.hiccup_every, self.kept_bytes_max, self.table_bytes_max) = (0, 0, 64 << 20);
        (self.keepers, self.versions, self.queue_rate) = (0, 0, None);
        (self.clients, self.think_ms, self.workflow_ids, self.workers) = (3, 300, 4, 2);
        self.faults = Some(&[]);
        (self.slow_syncs, self.lost_offers) = (0, 0);
        (self.retention, self.upgrade) = (FOREVER, None);
        self.seconds(10)
    }

    pub(super) fn with(&mut self, change: fn(&mut Self)) -> &mut Self {
        change(self);
        self
    }

    pub(super) fn seconds(&mut self, turmoil: u64) -> &mut Self {
        self.turmoil = Duration::from_secs(turmoil);
        self
    }

    /// Only these rows of `FAULTS` strike.
    pub(super) fn faults(&mut self, every_ms: u64, names: &'static [&'static str]) -> &mut Self {
        (self.fault_every_ms, self.faults) = (every_ms, Some(names));
        self
    }

    /// Clients make only these calls.
    pub(super) fn calls(&mut self, names: &'static [&'static str]) -> &mut Self {
        self.calls = Some(names);
        self
    }

    /// Messages wait long in mailboxes, so that others overtake them.
    pub(super) fn slow_steps(&mut self) -> &mut Self {
        self.dispatch_delay_us = 20_000;
        self
    }

    /// Tasks pile up in the queues.
    pub(super) fn backlog(&mut self) -> &mut Self {
        (self.queue_rate, self.workflow_ids, self.think_ms) = (Some(1.0), 100, 2_000);
        // A queue reads its backlog again if it is divided, or dropped in a second with little memory.
        self.partitions.max = 1;
        self.seconds(11).calls(&["start"])
    }

    /// The only worker's poll may take a detour to a broker that dies.
    pub(super) fn forwarded_polls(&mut self) -> &mut Self {
        (self.workers, self.faults_max, self.clients) = (1, 1, 1);
        self.cluster().backlog().seconds(15).faults(3_000, &["a broker dies behind a cut link"])
    }

    /// Replicas read their damaged rows soon.
    pub(super) fn damage(&mut self) -> &mut Self {
        (self.checkpoint_every, self.idle_ticks, self.shards) = (Duration::from_millis(300), 1, 1);
        self.cluster().faults(200, &["rows are damaged"])
    }

    /// A node misses more entries than the others keep in memory.
    pub(super) fn with_lagging_node(&mut self, retained_bytes_max: u64) -> &mut Self {
        (self.lag_bytes_max, self.retained_bytes_max, self.faults_max) = (1, retained_bytes_max, 1);
        self.checkpoint_every = Duration::from_millis(200);
        self.cluster().faults(2_000, &["a node is cut off"])
    }

    /// More copies overlap than a node runs at a time.
    pub(super) fn many_copies(&mut self) -> &mut Self {
        (self.shards, self.workflow_ids) = (12, 50);
        // A slow mailbox takes 100 messages a second. Eight partitions of two queues send each other that many
        // requests for polls, so polls would wait behind them.
        self.partitions.max = self.partitions.max.min(4);
        self.slow_steps()
    }

    /// Replicas catch up from retained entries or by copies, while leaders change and nodes crash.
    pub(crate) fn any_lag(&mut self) {
        let retained_bytes_max = self.retained_bytes_max;
        self.plain().with_lagging_node(retained_bytes_max).many_copies().seconds(20).faults_max = 6;
        self.faults(3_000, &["a node is cut off", "leaders move", "crash"]);
    }

    pub(super) fn crashes(&mut self) -> &mut Self {
        self.seconds(20).faults(6_000, &["crash", "crash while the log is written"])
    }

    /// Leaders often lose changes that they have proposed.
    pub(super) fn refusals(&mut self) -> &mut Self {
        self.log_delay_us = 50_000;
        self.faults(500, &["a proposal finds no room"])
    }

    pub(super) fn cluster(&mut self) -> &mut Self {
        self.nodes = 3;
        self
    }

    /// One of these gray faults strikes, and stays.
    pub(super) fn lone_fault(&mut self, names: &'static [&'static str]) -> &mut Self {
        (self.has_lone_fault, self.think_ms) = (true, 1_000);
        self.cluster().seconds(22).faults(5_000, names)
    }

    pub(crate) fn any_lone_fault(&mut self) {
        self.plain().lone_fault(&[
            "a link is down",
            "a node is slow",
            "all nodes are slow",
            "a broker dies after a start",
        ]);
    }

    /// Leaders are deposed without knowing it.
    pub(super) fn hanging_logs(&mut self) -> &mut Self {
        self.cluster().seconds(15).faults(6_000, &["a log hangs"])
    }

    /// So many shards and clients.
    pub(super) fn crowd(&mut self, count: u32) -> &mut Self {
        (self.shards, self.clients) = (count, count as usize);
        self.workflow_ids = 2 * self.clients;
        self
    }

    /// Leaders rarely have a proposal for which their reads must wait.
    pub(super) fn mostly_reads(&mut self) -> &mut Self {
        (self.workflow_ids, self.think_ms, self.laziness) = (self.clients, 500, 100);
        self.calls(&["signal-with-start", "describe", "history"]).favor(&["describe", "history"])
    }

    /// Few messages take each way between two shards, so that no later one repairs a loss.
    pub(super) fn messages(&mut self) -> &mut Self {
        self.crowd(8).seconds(3).calls(&["start"]).favor(&["signal-other", "cancel-other"])
    }

    /// Runs go on while workers have their queries.
    pub(super) fn late_queries(&mut self) -> &mut Self {
        (self.query_delay, self.clients, self.think_ms) = (Duration::from_secs(3), 8, 2_000);
        (self.laziness, self.workers, self.limits) = (0, 3, Arc::default());
        self.seconds(25).calls(&["signal-with-start", "query"]).favor(&["marker", "timer"])
    }

    pub(super) fn double_move(&mut self) -> &mut Self {
        (self.nodes, self.shards) = (5, 1);
        self.calls(&["describe"]).faults(3_000, &["a shard moves twice"])
    }

    /// Disks are lost one after the other, while leaders and members change.
    pub(crate) fn lose_disks(&mut self) {
        (self.nodes, self.upgrade) = (self.nodes.max(3), None);
        (self.clients, self.keepers, self.think_ms) = (1, 0, 1_000);
        let faults = &[
            "a disk is lost",
            "a log is damaged",
            "a disk goes back",
            "a way is cut",
            "a node is paused",
            "leaders move",
            "replicas move",
            "crash",
        ];
        self.seconds(50).faults(3_000, faults);
    }

    pub(super) fn moving_slots(&mut self) -> &mut Self {
        (self.moves_slots, self.spare_shards) = (true, 1);
        self.faults(2_000, &["slots move"])
    }

    /// Clients and workers repeat their calls.
    pub(super) fn repeats(&mut self) -> &mut Self {
        (self.loss, self.duplication) = (5, 30);
        self
    }

    /// Nodes repeat their calls.
    pub(super) fn lost_answers(&mut self) -> &mut Self {
        self.answer_loss = 50;
        self.cluster().seconds(30)
    }

    /// Runs of one ID follow each other quickly.
    pub(super) fn one_id(&mut self) -> &mut Self {
        (self.clients, self.workflow_ids, self.think_ms) = (4, 1, 100);
        self
    }

    /// Many calls race each other on a node that stays up. Under faults, most calls only wait.
    pub(crate) fn contend(&mut self, rng: &mut Rng) {
        self.favored = THEMES[rng.below(THEMES.len())];
        (self.nodes, self.skew, self.drives, self.kept_bytes_max) = (1, Duration::ZERO, false, 0);
        (self.loss, self.duplication, self.laziness, self.queue_rate) = (0, 20, 0, None);
        (self.clients, self.think_ms, self.table_bytes_max) =
            (4, 100 + self.think_ms / 4, 64 << 20);
        self.with_meddling().seconds(20).faults(10_000, &["a proposal finds no room"]);
    }

    pub(super) fn favor(&mut self, names: &'static [&'static str]) -> &mut Self {
        self.favored = names;
        self
    }

    pub(super) fn with_meddling(&mut self) -> &mut Self {
        self.meddles = true;
        self
    }

    pub(super) fn schedules(&mut self) -> &mut Self {
        (self.keepers, self.clients) = (2, 1);
        self
    }

    pub(super) fn versions(&mut self) -> &mut Self {
        (self.versions, self.workers) = (2, 3);
        self.faults(2_000, &["versions change"])
    }

    pub(super) fn partitions(&mut self, tasks_per_second: f64) -> &mut Self {
        self.partitions = PartitionLimits { max: 8, tasks_per_second };
        self.seconds(30)
    }

    pub(super) fn short_retention(&mut self) -> &mut Self {
        self.retention = Duration::from_secs(5);
        self
    }

    /// Keeps completed runs for 5 seconds, and others for 15.
    pub(super) fn split_retention(&mut self) -> &mut Self {
        self.retention = Duration::from_secs(15);
        self
    }

    pub(super) fn old_nodes(&mut self) -> &mut Self {
        self.upgrade = Some(self.turmoil);
        self.cluster()
    }

    pub(super) fn backup(&mut self) -> &mut Self {
        (self.kept_bytes_max, self.cut_every_ms) = (usize::MAX, 300);
        self
    }

    pub(super) fn families(&mut self) -> &mut Self {
        (self.has_concurrency_limits, self.limits_only_workflows, self.workflow_ids) =
            (true, true, 3);
        (self.clients, self.think_ms, self.laziness) = (2, 4_000, 0);
        self.seconds(20).calls(&["start"])
    }

    pub(super) fn long_queues(&mut self) -> &mut Self {
        self.families().with(|s| (s.workflow_ids, s.think_ms) = (10, 1_000))
    }

    pub(super) fn changing_keys(&mut self) -> &mut Self {
        self.long_queues().calls(&["start", "workflow-options"]).favor(&["workflow-options"])
    }

    pub(super) fn long_attempts(&mut self) -> &mut Self {
        (self.limits_only_activities, self.clients, self.think_ms, self.laziness) =
            (true, 2, 2_000, 0);
        self.concurrency().calls(&["start", "terminate"]).favor(&["activity"])
    }

    pub(super) fn concurrency(&mut self) -> &mut Self {
        (self.has_concurrency_limits, self.workflow_ids) = (true, 5);
        self.seconds(30)
    }
}
