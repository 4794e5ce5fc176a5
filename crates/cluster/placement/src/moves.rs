//! The moves of replicas in one round, and the limits on them. Pure.
//!
//! A new replica copies its shard from the leader. So a copy keeps two nodes busy, and the limits apply to each node.

use std::collections::BTreeMap;

use everspan_types::ShardId;

use crate::facts::{NodeFacts, PlacementAction, ShardFacts};

/// Most copies that a node sends or receives at a time. An idle node may send all new replicas of one shard.
pub const COPIES_MAX: usize = 3;
/// The same for moves that only improve the placement.
const OPTIONAL_COPIES_MAX: usize = 2;
/// Optional moves start while fewer shards move than one for this many nodes, or than two.
const NODES_PER_MOVE: usize = 4;

/// Why replicas move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The shard lacks a replica, or a node must be emptied.
    Repair,
    Optional,
}

/// The moves under way, and those that this round adds.
#[derive(Debug)]
pub(crate) struct Moves<'a> {
    pub(crate) nodes: &'a BTreeMap<u64, NodeFacts>,
    /// The replicas of each node that may have more, after these moves.
    pub(crate) counts: BTreeMap<u64, usize>,
    /// The copies that each node sends or receives.
    copies: BTreeMap<u64, usize>,
    /// The number of shards that move.
    moving: usize,
    pub(crate) actions: Vec<PlacementAction>,
    /// True if a move waits for others to end.
    is_waiting: bool,
}

impl<'a> Moves<'a> {
    pub(crate) fn new(
        nodes: &'a BTreeMap<u64, NodeFacts>,
        shards: &BTreeMap<ShardId, ShardFacts>,
    ) -> Self {
        let takers = nodes.iter().filter(|(_, facts)| facts.may_have_more());
        let mut counts: BTreeMap<u64, usize> = takers.map(|(node, _)| (*node, 0)).collect();
        for node in shards.values().flat_map(|shard| &shard.desired) {
            counts.entry(*node).and_modify(|count| *count += 1);
        }
        let (copies, actions) = (BTreeMap::new(), Vec::new());
        let mut moves = Self { nodes, counts, copies, moving: 0, actions, is_waiting: false };
        // Shards without a leader, or on their way to a node that takes nothing now, wait for their nodes. They do
        // not count, so that other shards need not wait for them.
        for shard in shards.values().filter(|shard| !shard.is_settled && shard.leader != 0) {
            let targets = moves.receivers(shard);
            if !targets.is_empty() || shard.desired.iter().all(|node| moves.takes(*node)) {
                moves.record_copies(shard.leader, &targets);
            }
        }
        moves
    }

    fn takes(&self, node: u64) -> bool {
        self.nodes.get(&node).is_some_and(|facts| facts.is_reachable && facts.can_take)
    }

    /// The nodes that copy a shard now.
    fn receivers(&self, shard: &ShardFacts) -> Vec<u64> {
        let is_behind = |node: &u64| !shard.is_settled && !shard.caught_up.contains(node);
        shard.desired.iter().copied().filter(|node| is_behind(node) && self.takes(*node)).collect()
    }

    fn record_copies(&mut self, source: u64, targets: &[u64]) {
        self.moving += 1;
        *self.copies.entry(source).or_default() += targets.len().max(1);
        for target in targets {
            *self.copies.entry(*target).or_default() += 1;
        }
    }

    /// The replicas of a node; 0 if it may have no more.
    pub(crate) fn count(&self, node: u64) -> usize {
        self.counts.get(&node).copied().unwrap_or(0)
    }

    /// True if a node may take part in `more` copies.
    pub(crate) fn has_room(&self, node: u64, more: usize, urgency: Urgency) -> bool {
        let most = if urgency == Urgency::Repair { COPIES_MAX } else { OPTIONAL_COPIES_MAX };
        self.copies.get(&node).is_none_or(|copies| copies + more <= most)
    }

    /// True if so many shards move that no optional move starts.
    pub(crate) fn is_full(&self) -> bool {
        self.moving >= (self.counts.len() / NODES_PER_MOVE).max(2)
    }

    /// True if this round starts moves, or some have to wait. Less urgent changes then wait for a later round.
    pub(crate) fn has_work(&self) -> bool {
        self.is_waiting || !self.actions.is_empty()
    }

    /// Moves a shard's replicas to these nodes, if the limits allow it now.
    pub(crate) fn start(
        &mut self,
        id: ShardId,
        shard: &ShardFacts,
        replicas: Vec<u64>,
        urgency: Urgency,
    ) -> bool {
        let targets = without(&replicas, &shard.desired);
        // A copy that only changes its target needs no more of the leader.
        let ended = without(&self.receivers(shard), &replicas).len();
        let more = targets.len().max(1).saturating_sub(ended);
        let may = (urgency == Urgency::Repair || !self.is_full())
            && (more == 0 || self.has_room(shard.leader, more, urgency))
            && targets.iter().all(|node| self.has_room(*node, 1, urgency));
        if !may {
            self.is_waiting = true;
            return false;
        }
        self.record_copies(shard.leader, &targets);
        for node in targets {
            self.counts.entry(node).and_modify(|count| *count += 1);
        }
        for node in without(&shard.desired, &replicas) {
            self.counts.entry(node).and_modify(|count| *count -= 1);
        }
        self.actions.push(PlacementAction::Place {
            shard: id,
            before: shard.desired.clone(),
            replicas,
        });
        true
    }
}

/// The nodes that are not among `others`.
pub(crate) fn without(nodes: &[u64], others: &[u64]) -> Vec<u64> {
    nodes.iter().copied().filter(|node| !others.contains(node)).collect()
}
