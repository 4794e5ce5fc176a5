//! Decides when a starting node has caught up, and when a node can stop safely. Pure.
//!
//! These two checks preserve the quorum of every group during a rolling restart. Either check is sufficient
//! alone. So an upgrade is safe even if the stopping or the starting node runs an earlier release.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use everspan_peers::{Presence, StopStage};
use everspan_shard::ReplicaStatus;
use everspan_types::{ShardId, incarnation::former};

use crate::reconcile::{Statuses, leaders};

/// How long it counts that a replica had caught up. A leader forgets once a second which replicas answer, so it
/// may never report all of them at the same moment.
const CAUGHT_UP_TTL: Duration = Duration::from_secs(2);
/// How long a stopping node still expects a node to stay that fell silent. A busy node misses heartbeats.
const STAYING_TTL: Duration = Duration::from_secs(3);

/// What the nodes answered in one round.
#[derive(Clone, Debug, Default)]
pub(crate) struct RestartReport {
    pub(crate) me: u64,
    pub(crate) statuses: Statuses,
    /// The other reachable nodes; `None` for those that did not answer.
    pub(crate) presences: BTreeMap<u64, Option<Presence>>,
    /// The shards that are assigned to this node, with their desired numbers of replicas. Empty if it never lost its
    /// log.
    pub(crate) assigned: BTreeMap<ShardId, usize>,
}

/// The metadata Raft group, as a stopping node sees it.
#[derive(Clone, Debug, Default)]
pub(crate) struct MetaReport {
    pub(crate) voters: BTreeSet<u64>,
    /// The other nodes that have all changes which this one has.
    pub(crate) caught_up: BTreeSet<u64>,
}

/// What a node waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RestartBlockers {
    /// The shards that hold it up; 0 is the metadata Raft group.
    pub(crate) shards: BTreeSet<ShardId>,
    /// The nodes that are absent or behind.
    pub(crate) nodes: BTreeSet<u64>,
}

impl RestartBlockers {
    pub(crate) fn is_empty(&self) -> bool {
        self.shards.is_empty() && self.nodes.is_empty()
    }
}

/// What a node remembers between the rounds of one wait.
#[derive(Debug, Default)]
pub(crate) struct RestartMemory {
    /// What each shard had committed when its leader first answered. A replica has caught up once it has that
    /// much, and is close to its leader.
    goals: BTreeMap<ShardId, u64>,
    /// When each replica was last seen to have caught up.
    caught_up: BTreeMap<(ShardId, u64), Instant>,
    /// When each node was last reachable without an intention to stop.
    staying: BTreeMap<u64, Instant>,
    /// Shards that miss a replica which this node has lost. Only their leaders can report the end of that.
    unhealed: BTreeSet<ShardId>,
}

type Replicas<'a> = BTreeMap<(ShardId, u64), &'a ReplicaStatus>;

impl RestartMemory {
    /// What a starting node waits for: its replicas that vote and lag, and nodes that do not reach it yet.
    ///
    /// A shard whose other replicas are gone does not count. It would keep the node from serving all other shards.
    pub(crate) fn before_ready(&mut self, now: Instant, report: &RestartReport) -> RestartBlockers {
        let replicas = self.record(now, report);
        let leaders = leaders(&report.statuses);
        let lags = |(shard, voters): &(ShardId, &BTreeSet<u64>)| {
            let can_vote = |node| replicas.get(&(*shard, node)).is_some_and(|s| s.can_write);
            let works = leaders.contains_key(shard) || is_majority(voters, can_vote);
            works && !self.caught_up.contains_key(&(*shard, report.me))
        };
        let lagging = own_shards(report).into_iter().filter(lags).map(|(shard, _)| shard);
        let mut shards: BTreeSet<ShardId> = lagging.collect();
        // A recovery has removed the old incarnation. The new one votes only once all lost nodes are back.
        let lacks_copy = |ReplicaStatus { shard, voters, .. }: &ReplicaStatus| {
            report.assigned.get(shard).is_some_and(|desired| voters.len() < *desired)
                && !voters.contains(&report.me)
                && !self.caught_up.contains_key(&(*shard, report.me))
        };
        // Until its new incarnation votes, the shard cannot spare another node.
        let is_unhealed = |status: &ReplicaStatus| {
            status.voters.contains(&former(report.me)) || lacks_copy(status)
        };
        self.unhealed.extend(replicas.values().filter(|s| is_unhealed(s)).map(|s| s.shard));
        self.unhealed.retain(|shard| leaders.get(shard).is_none_or(|(_, s)| is_unhealed(s)));
        shards.extend(&self.unhealed);
        // A leader whose answer is late is not gone.
        let is_late = |node: u64| {
            report.presences.contains_key(&node) && !report.statuses.contains_key(&node)
        };
        let own = report.statuses.get(&report.me).into_iter().flatten();
        shards.extend(
            own.filter(|s| is_late(s.leader) && !leaders.contains_key(&s.shard)).map(|s| s.shard),
        );
        let misses_me = |presence: &Option<Presence>| presence.is_none_or(|p| p.misses_me);
        let mut nodes: BTreeSet<u64> =
            report.presences.iter().filter(|(_, p)| misses_me(p)).map(|(node, _)| *node).collect();
        if !report.statuses.contains_key(&report.me) {
            nodes.insert(report.me);
        }
        RestartBlockers { shards, nodes }
    }

    /// What a stopping node waits for: the groups that have a majority with it, and none without it.
    ///
    /// Nodes that stop too do not make a majority, so a whole cluster stops at once. If only some nodes stop, the
    /// one with the highest number goes first.
    pub(crate) fn before_stop(
        &mut self,
        now: Instant,
        report: &RestartReport,
        meta: &MetaReport,
    ) -> RestartBlockers {
        let (me, replicas) = (report.me, self.record(now, report));
        let mut blockers = RestartBlockers::default();
        // A node that cannot write is in no majority.
        if !report.statuses.get(&me).is_some_and(|own| own.iter().all(|s| s.can_write)) {
            return blockers;
        }
        // A fourth node would take over as the relay.
        let is_only_relay = report.presences.len() <= 2;
        let remains = |node: u64| {
            let presence = report.presences.get(&node).copied().flatten();
            let presence = presence.filter(|presence| !(is_only_relay && presence.needs_relay));
            presence.is_some_and(|presence| match presence.stop {
                StopStage::Stays => presence.takes_work,
                StopStage::Waits => presence.takes_work && node < me,
                StopStage::Leaves => false,
            })
        };
        let mut check = |shard, voters: &BTreeSet<u64>, has_caught_up: &dyn Fn(u64) -> bool| {
            let helps = |node| node != me && remains(node) && has_caught_up(node);
            let is_needed = !is_majority(voters, helps)
                && is_majority(voters, |node| node == me || self.staying.contains_key(&node))
                // Of one or two replicas, none can ever be spared.
                && is_majority(voters, |node| node != me);
            if is_needed {
                blockers.shards.insert(shard);
                blockers.nodes.extend(voters.iter().filter(|node| **node != me && !helps(**node)));
            }
        };
        if meta.voters.contains(&me) {
            check(ShardId(0), &meta.voters, &|node| meta.caught_up.contains(&node));
        }
        for (shard, voters) in own_shards(report) {
            check(shard, voters, &|node| {
                self.caught_up.contains_key(&(shard, node))
                    && replicas.get(&(shard, node)).is_some_and(|replica| replica.can_lead())
            });
        }
        blockers
    }

    /// Remembers a report, and returns its replicas by shard and node.
    fn record<'a>(&mut self, now: Instant, report: &'a RestartReport) -> Replicas<'a> {
        let nodes = report.statuses.iter();
        let replicas: Replicas<'a> =
            nodes.flat_map(|(node, all)| all.iter().map(|s| ((s.shard, *node), s))).collect();
        self.caught_up.retain(|_, at| now.saturating_duration_since(*at) < CAUGHT_UP_TTL);
        for (shard, (_, leader)) in leaders(&report.statuses) {
            let goal = self.goals.entry(shard).or_insert(leader.committed);
            // A shard that was renewed counts from the start.
            *goal = leader.committed.min(*goal);
            for node in &leader.caught_up {
                if replicas.get(&(shard, *node)).is_some_and(|replica| replica.committed >= *goal) {
                    self.caught_up.insert((shard, *node), now);
                }
            }
        }
        self.staying.retain(|_, at| now.saturating_duration_since(*at) < STAYING_TTL);
        for (node, presence) in &report.presences {
            match presence.map(|presence| presence.stop) {
                Some(StopStage::Waits | StopStage::Leaves) => self.staying.remove(node),
                Some(StopStage::Stays) | None => self.staying.insert(*node, now),
            };
        }
        replicas
    }
}

/// The first of these shards that has no leader or no majority among the other nodes that answered.
pub(crate) fn first_in_need_of(
    node: u64,
    mut shards: impl Iterator<Item = ShardId>,
    statuses: &Statuses,
) -> Option<ShardId> {
    let leaders = leaders(statuses);
    let helps = |voter| voter != node && statuses.contains_key(&voter);
    shards.find(|shard| leaders.get(shard).is_none_or(|(_, s)| !is_majority(&s.voters, helps)))
}

/// The shards in which the requesting node votes, with their voters. The leader knows them best.
fn own_shards(report: &RestartReport) -> BTreeMap<ShardId, &BTreeSet<u64>> {
    let own = report.statuses.get(&report.me).into_iter().flatten();
    let led = leaders(&report.statuses).into_values().map(|(_, leader)| leader);
    let mut shards: BTreeMap<_, _> = own.chain(led).map(|s| (s.shard, &s.voters)).collect();
    shards.retain(|_, voters| voters.contains(&report.me));
    shards
}

fn is_majority(voters: &BTreeSet<u64>, counts: impl Fn(u64) -> bool) -> bool {
    voters.iter().filter(|node| counts(**node)).count() * 2 > voters.len()
}

#[cfg(test)]
mod tests;
