//! Makes a starting or stopping node wait. It polls the other nodes until [`crate::restart`] finds no blocker.

use std::time::{Duration, Instant};

use everspan_peers::StopStage;
use everspan_types::{Error, Result, incarnation::former};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::{
    driver::Placement,
    restart::{MetaReport, RestartBlockers, RestartMemory, RestartReport, first_in_need_of},
};

/// Interval between two rounds of requests.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for this node's own log, whose disk may hang.
const RAFT_LOG_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a wait is worth a log message, and the interval between further ones.
const FIRST_REMINDER_DELAY: Duration = Duration::from_secs(1);
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);
/// Most shards that a log message names.
const SHARDS_SHOWN_MAX: usize = 16;

/// When the next log message about a wait is due.
struct Reminder(Instant);

impl Reminder {
    fn new() -> Self {
        Self(Instant::now() + FIRST_REMINDER_DELAY)
    }

    fn is_due(&mut self) -> bool {
        let is_due = Instant::now() >= self.0;
        if is_due {
            self.0 = Instant::now() + REMINDER_INTERVAL;
        }
        is_due
    }
}

/// The shards of a log message.
fn format_shards(blockers: &RestartBlockers) -> String {
    let shards = blockers.shards.iter().take(SHARDS_SHOWN_MAX);
    let names = shards.map(|shard| if shard.0 == 0 { "meta".into() } else { shard.to_string() });
    let names = names.collect::<Vec<String>>().join(",");
    match blockers.shards.len().saturating_sub(SHARDS_SHOWN_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

impl Placement {
    /// Checks that all shards can do without a node's log. One that is only unmounted is void after a new incarnation.
    ///
    /// # Errors
    /// `UNAVAILABLE` names a shard that cannot.
    pub async fn check_spare(&self, node: u64) -> Result<()> {
        let statuses = self.statuses().await;
        let shards = self.routes.shards().filter(|id| self.routes.replicas(*id).contains(&node));
        first_in_need_of(node, shards, &statuses).map_or(Ok(()), |shard| {
            Err(Error::unavailable(format!("shard {shard} has no majority without node {node}")))
        })
    }

    /// Waits until this node's replicas have caught up, and the other nodes reach it. That requires a quorum of
    /// the metadata Raft group.
    pub async fn await_caught_up(&self) {
        if self.peers.is_alone() {
            return;
        }
        let mut reminder = Reminder::new();
        while let Err(reason) = self.meta.catch_up().await {
            if reminder.is_due() {
                info!(%reason, "not ready yet: waiting for the metadata Raft group");
            }
            sleep(ROUND_INTERVAL).await;
        }
        let mut memory = RestartMemory::default();
        loop {
            let report = self.restart_report().await;
            let blockers = memory.before_ready(Instant::now(), &report);
            let votes = timeout(RAFT_LOG_TIMEOUT, self.meta.votes()).await.unwrap_or_default();
            if blockers.is_empty() && !votes.has(former(report.me)) {
                return;
            }
            if reminder.is_due() {
                info!(
                    shards = format_shards(&blockers),
                    nodes = ?blockers.nodes,
                    "not ready yet: waiting until these shards have caught up here, and these nodes reach this one"
                );
            }
            sleep(ROUND_INTERVAL).await;
        }
    }

    /// Waits until this node can stop without any group losing its quorum, but no longer than `at_most`. The
    /// node works as usual meanwhile. It has to stop afterwards, because the others no longer count on it.
    pub async fn await_dispensable(&self, at_most: Duration) {
        let mut last = RestartBlockers::default();
        let is_waiting = !self.peers.is_alone() && !at_most.is_zero();
        if is_waiting && timeout(at_most, self.negotiate_stop(at_most, &mut last)).await.is_err() {
            warn!(
                shards = format_shards(&last),
                nodes = ?last.nodes,
                "stopping after cluster.stop_wait_ms_max, although shards may lose their majority"
            );
        }
        self.peers.set_stop_stage(StopStage::Leaves);
    }

    /// For a stop that can wait. True if the node can stop now, and no other one stops; then it has to. Nodes that
    /// waited together would take that for the stop of the whole cluster.
    pub async fn try_leave(&self) -> bool {
        if self.peers.is_alone() {
            return true;
        }
        let mut memory = RestartMemory::default();
        // The first round only looks, and tells how far the others have to catch up.
        for stage in [StopStage::Stays, StopStage::Leaves] {
            self.peers.set_stop_stage(stage);
            let (report, meta) = tokio::join!(self.restart_report(), self.meta_report());
            let others_stay =
                report.presences.values().flatten().all(|other| other.stop == StopStage::Stays);
            let is_spare = memory.before_stop(Instant::now(), &report, &meta).is_empty();
            if !others_stay || (stage == StopStage::Leaves && !is_spare) {
                self.peers.set_stop_stage(StopStage::Stays);
                // Two nodes must not meet again and again.
                sleep(ROUND_INTERVAL * u32::try_from(self.peers.me() % 16).unwrap_or(0)).await;
                return false;
            }
            if stage == StopStage::Stays {
                sleep(ROUND_INTERVAL).await;
            }
        }
        true
    }

    /// A node announces that it leaves before it polls the others. So if two decide at the same time, at least
    /// one sees the other's announcement.
    async fn negotiate_stop(&self, at_most: Duration, last: &mut RestartBlockers) {
        let (mut memory, mut reminder) = (RestartMemory::default(), Reminder::new());
        let mut stage = StopStage::Leaves;
        self.peers.set_stop_stage(stage);
        loop {
            let (report, meta) = tokio::join!(self.restart_report(), self.meta_report());
            *last = memory.before_stop(Instant::now(), &report, &meta);
            if last.is_empty() && stage == StopStage::Leaves {
                return;
            }
            stage = if last.is_empty() { StopStage::Leaves } else { StopStage::Waits };
            self.peers.set_stop_stage(stage);
            if stage == StopStage::Waits {
                if reminder.is_due() {
                    info!(
                        shards = format_shards(last),
                        nodes = ?last.nodes,
                        wait_ms_max = at_most.as_millis(),
                        "not stopping yet: these shards would lose their majority; waiting until these nodes are \
                         back and have caught up"
                    );
                }
                sleep(ROUND_INTERVAL).await;
            }
        }
    }

    async fn restart_report(&self) -> RestartReport {
        let me = self.peers.me();
        let (own, mut statuses, presences) = tokio::join!(
            timeout(RAFT_LOG_TIMEOUT, self.shards.local_statuses()),
            self.shards.statuses(self.peers.statuses().into_keys()),
            self.peers.presences(),
        );
        statuses.extend(own.ok().map(|own| (me, own)));
        let has_lost_log = self.meta.snapshot().incarnation(me) > 0;
        let desired = self
            .desired_replicas()
            .into_iter()
            .filter(|(_, nodes)| has_lost_log && nodes.contains(&me));
        let assigned = desired.map(|(shard, nodes)| (shard, nodes.len())).collect();
        RestartReport { me, statuses, presences, assigned }
    }

    async fn meta_report(&self) -> MetaReport {
        let votes = timeout(RAFT_LOG_TIMEOUT, self.meta.votes()).await.unwrap_or_default();
        let voters = &votes.now | &votes.before;
        MetaReport { caught_up: self.meta.caught_up_of(&voters).await, voters }
    }
}
