//! Turns the driver's view of the cluster into facts for the plan, and into updates for the metadata Raft group. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use everspan_meta::{Copysets, MemberState, Snapshot};
use everspan_peers::View;
use everspan_shard::ReplicaStatus;
use everspan_types::{ShardId, SlotMove, wire::PROTOCOL_OLDEST};

use crate::{
    copysets::{assign_copysets, copysets},
    facts::{NodeFacts, PlacementAction, ShardFacts},
    load::Loads,
    plan::plan,
};

/// Delay before a leadership transfer to the same node is retried.
const TRANSFER_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The status of the replicas on each reachable node.
pub(crate) type Statuses = BTreeMap<u64, Vec<ReplicaStatus>>;

/// The cluster, as the driver sees it.
#[derive(Debug)]
pub(crate) struct ClusterView<'a> {
    pub(crate) statuses: &'a Statuses,
    /// The state of the metadata Raft group.
    pub(crate) snapshot: &'a Snapshot,
    /// The reachable nodes.
    pub(crate) view: &'a View,
    /// The newest protocol of each node, as far as it is known.
    pub(crate) speaks: BTreeMap<u64, u8>,
    /// The nodes that should have each shard's replicas.
    pub(crate) desired: BTreeMap<ShardId, Vec<u64>>,
    pub(crate) initial_members: &'a [u64],
    /// Replicas that each shard should have.
    pub(crate) replicas: usize,
    /// How long a node may be unreachable before its replicas move to other nodes.
    pub(crate) replace_after: Duration,
}

/// A fact for the metadata Raft group to record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MetaUpdate {
    /// The slots arrived at their new shard.
    SlotsMoved(SlotMove),
    /// These nodes have been unreachable for so long that their replicas move to other nodes.
    Lost(BTreeSet<u64>),
    /// The replicas of these shards are where they should be.
    Settled(Vec<(ShardId, Vec<u64>)>),
    /// All nodes speak this protocol.
    Protocol(u8),
    /// The nodes form other copysets than `before`.
    Copysets { before: Copysets, after: Copysets },
}

/// The result of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) updates: Vec<MetaUpdate>,
    /// Actions, in order.
    pub(crate) actions: Vec<PlacementAction>,
    /// True if there is nothing to do and nothing under way.
    pub(crate) is_quiet: bool,
    /// True if all shards have leaders, and no replicas move.
    pub(crate) is_settled: bool,
}

/// What the driver remembers while its node leads the metadata Raft group.
#[derive(Debug, Default)]
pub(crate) struct DriverMemory {
    /// Since when each unreachable node has been away.
    away: BTreeMap<u64, Instant>,
    /// Time of the last attempt to transfer each shard's leadership to each node.
    tried: BTreeMap<(ShardId, u64), Instant>,
    loads: Loads,
}

impl DriverMemory {
    /// Decides what to do now.
    pub(crate) fn decide(&mut self, now: Instant, cluster: &ClusterView<'_>) -> Decision {
        let leaders = leaders(cluster.statuses);
        let mut shards = shard_facts(cluster.statuses, &cluster.desired);
        for (shard, (_, status)) in &leaders {
            self.loads.record(now, *shard, status.committed);
            if let Some(facts) = shards.get_mut(shard) {
                facts.load = self.loads.of(*shard);
            }
        }
        let mut nodes = self.node_facts(now, cluster);
        let before = &cluster.snapshot.copysets;
        let after = copysets(before, &nodes, &shards, cluster.replicas);
        assign_copysets(&mut nodes, &after);
        self.tried.retain(|_, at| now.saturating_duration_since(*at) < TRANSFER_RETRY_DELAY);
        let actions =
            plan(&nodes, &shards, &self.tried.keys().copied().collect(), cluster.replicas);
        let is_settled = shards.values().all(|shard| shard.is_settled && shard.leader != 0)
            && !actions.iter().any(|action| matches!(action, PlacementAction::Place { .. }));
        let is_quiet = is_settled && actions.is_empty();
        let mut updates = match cluster.snapshot.mode().takes_changes() {
            true => moved_slots(&cluster.snapshot.moves, &leaders),
            false => Vec::new(),
        };
        updates.extend(lost_nodes(cluster, &nodes));
        updates.extend(settled_shards(cluster, &shards));
        updates.extend(newer_protocol(cluster, &nodes));
        if after != *before {
            updates.push(MetaUpdate::Copysets { before: before.clone(), after });
        }
        Decision { updates, actions, is_quiet, is_settled }
    }

    /// Forgets all but the absences of `nodes`, in a round in which another node leads. Every node times them, so a new
    /// leader does not restart the wait before a node is replaced.
    pub(crate) fn follow(
        &mut self,
        now: Instant,
        nodes: impl IntoIterator<Item = u64>,
        view: &View,
    ) {
        let since = |node| (node, self.away.get(&node).copied().unwrap_or(now));
        let away = nodes.into_iter().filter(|node| !view.has(*node)).map(since).collect();
        *self = Self { away, ..Self::default() };
    }

    /// Takes the absences that began before this process, so that a restart does not prolong the wait either.
    pub(crate) fn backdate(&mut self, now: Instant, silences: BTreeMap<u64, Duration>) {
        for (node, silence) in silences {
            self.away.insert(node, now.checked_sub(silence).unwrap_or(now));
        }
    }

    /// Records an attempt to transfer a shard's leadership to a node.
    pub(crate) fn record_transfer_attempt(&mut self, now: Instant, shard: ShardId, to: u64) {
        self.tried.insert((shard, to), now);
    }

    fn node_facts(&mut self, now: Instant, cluster: &ClusterView<'_>) -> BTreeMap<u64, NodeFacts> {
        let ClusterView { statuses, snapshot, view, .. } = cluster;
        self.away.retain(|node, _| !view.has(*node));
        let facts = |(node, state)| {
            let is_reachable = view.has(node);
            // The previous leader of the metadata Raft group may have recorded the loss.
            let mut is_away = || {
                let since = *self.away.entry(node).or_insert(now);
                let is_long = now.saturating_duration_since(since) >= cluster.replace_after;
                is_long || snapshot.lost.contains(&node)
            };
            let is_lost = !is_reachable && is_away();
            let all = statuses.get(&node);
            let can_take = all.is_some_and(|all| all.iter().all(|s| s.can_write));
            let is_full = all.is_some_and(|all| all.iter().any(|s| !s.can_write));
            let zone = snapshot.members.get(&node).map(|m| m.zone.clone()).unwrap_or_default();
            (
                node,
                NodeFacts {
                    state,
                    is_reachable,
                    can_take,
                    is_full,
                    is_lost,
                    is_slow: view.is_slow(node),
                    zone,
                    copyset: 0,
                },
            )
        };
        snapshot.states(cluster.initial_members).into_iter().map(facts).collect()
    }
}

/// The leader of each shard and its status. If several nodes claim to lead, the latest term counts.
#[must_use]
pub fn leaders(
    statuses: &BTreeMap<u64, Vec<ReplicaStatus>>,
) -> BTreeMap<ShardId, (u64, &ReplicaStatus)> {
    let all = statuses.iter().flat_map(|(node, all)| all.iter().map(move |s| (*node, s)));
    let mut leaders: BTreeMap<ShardId, (u64, &ReplicaStatus)> = BTreeMap::new();
    for (node, status) in all.filter(|(node, s)| s.leader == *node) {
        let known = leaders.entry(status.shard).or_insert((node, status));
        if status.term > known.1.term {
            *known = (node, status);
        }
    }
    leaders
}

/// The facts about each shard, from its leader's status. `desired` lists the nodes that should have replicas.
pub(crate) fn shard_facts(
    statuses: &Statuses,
    desired: &BTreeMap<ShardId, Vec<u64>>,
) -> BTreeMap<ShardId, ShardFacts> {
    let leaders = leaders(statuses);
    let all = statuses.iter().flat_map(|(node, all)| all.iter().map(move |s| (*node, s)));
    let unfit: BTreeSet<(u64, ShardId)> =
        all.filter(|(_, s)| !s.can_lead()).map(|(node, s)| (node, s.shard)).collect();
    let facts = |(id, desired): (&ShardId, &Vec<u64>)| {
        let leader = leaders.get(id);
        let caught_up = leader.into_iter().flat_map(|(_, s)| s.caught_up.iter().copied());
        let facts = ShardFacts {
            desired: desired.clone(),
            leader: leader.map_or(0, |(node, _)| *node),
            is_settled: leader.is_some_and(|(_, s)| s.is_settled_on(desired)),
            caught_up: caught_up.filter(|node| !unfit.contains(&(*node, *id))).collect(),
            load: None,
        };
        (*id, facts)
    };
    desired.iter().map(facts).collect()
}

/// Slot moves that are complete.
pub(crate) fn moved_slots(
    moves: &[SlotMove],
    leaders: &BTreeMap<ShardId, (u64, &ReplicaStatus)>,
) -> Vec<MetaUpdate> {
    let has = |shard| leaders.get(&shard).and_then(|(_, status)| status.slots);
    let is_done = |order: &&SlotMove| {
        let SlotMove { slots, from, to } = **order;
        has(from).is_some_and(|own| own.intersection(slots).is_empty())
            && has(to).is_some_and(|own| own.has_all(slots))
    };
    moves.iter().filter(is_done).copied().map(MetaUpdate::SlotsMoved).collect()
}

/// The lost nodes, if they changed.
fn lost_nodes(cluster: &ClusterView<'_>, nodes: &BTreeMap<u64, NodeFacts>) -> Option<MetaUpdate> {
    let is_lost = |facts: &NodeFacts| facts.is_lost && facts.state != MemberState::Removed;
    let lost = nodes.iter().filter(|(_, facts)| is_lost(facts));
    let lost: BTreeSet<u64> = lost.map(|(node, _)| *node).collect();
    (lost != cluster.snapshot.lost).then_some(MetaUpdate::Lost(lost))
}

/// Shards whose replicas arrived where they should be, if that is new.
fn settled_shards(
    cluster: &ClusterView<'_>,
    shards: &BTreeMap<ShardId, ShardFacts>,
) -> Option<MetaUpdate> {
    let was_moving = |id: &ShardId| {
        cluster.snapshot.placements.get(id).is_some_and(|placed| !placed.before.is_empty())
    };
    let settled = shards.iter().filter(|(id, shard)| shard.is_settled && was_moving(id));
    let settled: Vec<_> = settled.map(|(id, shard)| (*id, shard.desired.clone())).collect();
    (!settled.is_empty()).then_some(MetaUpdate::Settled(settled))
}

/// The newest protocol that every node speaks, if it is newer than the recorded one. All nodes must be
/// reachable.
fn newer_protocol(
    cluster: &ClusterView<'_>,
    nodes: &BTreeMap<u64, NodeFacts>,
) -> Option<MetaUpdate> {
    // A lost node that is being drained may never return, so it does not count.
    let stays = |facts: &NodeFacts| match facts.state {
        MemberState::Up => true,
        MemberState::Draining => !facts.is_lost,
        MemberState::Removed => false,
    };
    let stay = nodes.iter().filter(|(_, facts)| stays(facts));
    let all: Option<Vec<u8>> = stay.map(|(node, _)| cluster.speaks.get(node).copied()).collect();
    let newest = all?.into_iter().min()?;
    (newest > cluster.snapshot.protocol.max(PROTOCOL_OLDEST))
        .then_some(MetaUpdate::Protocol(newest))
}

#[cfg(test)]
mod tests {
    use everspan_types::{ShardPlacement, Slots};

    use super::*;

    /// Three nodes with two shards that node 1 leads. Only the nodes in `there` answer.
    struct Scene {
        statuses: Statuses,
        snapshot: Snapshot,
        there: View,
        speaks: BTreeMap<u64, u8>,
    }

    fn status(shard: u32) -> ReplicaStatus {
        let all: BTreeSet<u64> = [1, 2, 3].into();
        ReplicaStatus {
            shard: ShardId(shard),
            leader: 1,
            term: 1,
            committed: 9,
            voters: all.clone(),
            learners: BTreeSet::new(),
            is_settled: true,
            caught_up: all,
            can_write: true,
            is_damaged: false,
            slots: None,
            details: everspan_shard::ReplicaDetails::default(),
        }
    }

    impl Scene {
        fn new(there: &[u64]) -> Self {
            let on = |node: &u64| (*node, vec![status(1), status(2)]);
            Self {
                statuses: there.iter().map(on).collect(),
                snapshot: Snapshot::default(),
                there: View::of(there.iter().copied()),
                speaks: there.iter().map(|node| (*node, PROTOCOL_OLDEST)).collect(),
            }
        }

        fn decide(&self, memory: &mut DriverMemory, now: Instant) -> Decision {
            memory.decide(
                now,
                &ClusterView {
                    statuses: &self.statuses,
                    snapshot: &self.snapshot,
                    view: &self.there,
                    speaks: self.speaks.clone(),
                    desired: [1, 2].map(|id| (ShardId(id), vec![1, 2, 3])).into(),
                    initial_members: &[1, 2, 3],
                    replicas: 3,
                    replace_after: Duration::from_secs(600),
                },
            )
        }
    }

    #[test]
    fn node_is_marked_lost_after_a_long_absence_until_it_returns() {
        let (mut memory, began) = (DriverMemory::default(), Instant::now());
        let mut scene = Scene::new(&[1, 2]);
        let at = |seconds| began + Duration::from_secs(seconds);
        assert_eq!(scene.decide(&mut memory, at(0)).updates, []);
        assert_eq!(scene.decide(&mut memory, at(599)).updates, []);
        assert_eq!(scene.decide(&mut memory, at(600)).updates, [MetaUpdate::Lost([3].into())]);
        scene.snapshot.lost = [3].into();
        assert_eq!(scene.decide(&mut memory, at(601)).updates, []);
        // The next leader of the metadata Raft group relies on what this one recorded.
        assert_eq!(scene.decide(&mut DriverMemory::default(), at(602)).updates, []);
        let back = Scene { snapshot: scene.snapshot, ..Scene::new(&[1, 2, 3]) };
        assert_eq!(back.decide(&mut memory, at(603)).updates, [MetaUpdate::Lost(BTreeSet::new())]);
    }

    #[test]
    fn new_metadata_leader_keeps_the_timer_for_replacing_an_absent_node() {
        let (mut memory, began) = (DriverMemory::default(), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        let scene = Scene::new(&[1, 2]);
        memory.follow(at(0), 1..=3, &scene.there);
        memory.follow(at(50), 1..=3, &View::of(1..=3));
        memory.follow(at(100), 1..=3, &scene.there);
        assert_eq!(scene.decide(&mut memory, at(650)).updates, []);
        memory.follow(at(660), 1..=3, &scene.there);
        assert_eq!(scene.decide(&mut memory, at(700)).updates, [MetaUpdate::Lost([3].into())]);
    }

    #[test]
    fn protocol_version_rises_once_all_nodes_support_it() {
        let newer = PROTOCOL_OLDEST + 1;
        let updates =
            |scene: &Scene| scene.decide(&mut DriverMemory::default(), Instant::now()).updates;
        let mut scene = Scene::new(&[1, 2, 3]);
        scene.speaks = [(1, newer), (2, newer + 1), (3, PROTOCOL_OLDEST)].into();
        assert_eq!(updates(&scene), []);
        scene.speaks.insert(3, newer);
        assert_eq!(updates(&scene), [MetaUpdate::Protocol(newer)]);
        scene.speaks.remove(&3);
        assert_eq!(updates(&scene), [], "node 3 does not say what it speaks");
        let draining = everspan_meta::Member { state: MemberState::Draining, ..Default::default() };
        scene.snapshot.members.insert(3, draining);
        assert_eq!(updates(&scene), [], "it may come back");
        let mut gone = Scene::new(&[1, 2]);
        (gone.speaks, gone.snapshot) = (scene.speaks, scene.snapshot);
        gone.snapshot.lost = [3].into();
        assert_eq!(updates(&gone), [MetaUpdate::Protocol(newer)]);
    }

    #[test]
    fn completed_replica_and_slot_moves_are_recorded() {
        let updates =
            |scene: &Scene| scene.decide(&mut DriverMemory::default(), Instant::now()).updates;
        let mut scene = Scene::new(&[1, 2, 3]);
        let placed = ShardPlacement { desired: vec![1, 2, 3], before: vec![1, 2, 4] };
        scene.snapshot.placements.insert(ShardId(2), placed);
        assert_eq!(updates(&scene), [MetaUpdate::Settled(vec![(ShardId(2), vec![1, 2, 3])])]);
        scene.snapshot.placements.clear();
        let half = Slots { start: 0, end: 10 };
        let order = SlotMove { slots: half, from: ShardId(1), to: ShardId(2) };
        scene.snapshot.moves.push(order);
        let has = |scene: &mut Scene, slots: [Slots; 2]| {
            let led = scene.statuses.get_mut(&1).expect("node 1 leads");
            led.iter_mut().zip(slots).for_each(|(status, slots)| status.slots = Some(slots));
        };
        assert_eq!(updates(&scene), [], "nobody says who has them");
        has(&mut scene, [Slots { start: 5, end: 20 }, Slots { start: 0, end: 5 }]);
        assert_eq!(updates(&scene), []);
        has(&mut scene, [Slots { start: 10, end: 20 }, half]);
        assert_eq!(updates(&scene), [MetaUpdate::SlotsMoved(order)]);
    }

    #[test]
    fn leader_transfer_to_the_same_node_is_retried_only_after_a_delay() {
        let (mut memory, now) = (DriverMemory::default(), Instant::now());
        let scene = Scene::new(&[1, 2, 3]);
        let lead = |to| vec![PlacementAction::Lead { shard: ShardId(1), leader: 1, to }];
        assert_eq!(scene.decide(&mut memory, now).actions, lead(2));
        memory.record_transfer_attempt(now, ShardId(1), 2);
        assert_eq!(scene.decide(&mut memory, now).actions, lead(3));
        assert_eq!(scene.decide(&mut memory, now + TRANSFER_RETRY_DELAY).actions, lead(2));
    }
}
