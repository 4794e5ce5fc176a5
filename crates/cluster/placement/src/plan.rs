//! Chooses the next replicas and leaders to move. Pure.
//!
//! Replicas on drained, removed or lost nodes move first. Then replicas move into different zones and into one copyset,
//! and are spread evenly by number (`spread.rs`). Each node takes part in few copies at a time (`moves.rs`). A leader
//! must have all entries of its shard, and each node leads its share of shards. Once that holds, leaders swap places to
//! balance the load (`load.rs`).

use std::collections::{BTreeMap, BTreeSet};

use everspan_types::ShardId;

use crate::{
    facts::{NodeFacts, PlacementAction, ShardFacts},
    load::level,
    moves::{Moves, Urgency, without},
    spread::spread,
    zones::{neighbours, same_zone_pairs},
};

/// At most one of this many shards changes its leader at a time.
const LEADS_SHARE: usize = 100;

/// The next steps towards `count` replicas of each shard. Empty if everything is in place or under way. `tried` lists
/// the targets of recent leadership transfers. The plan does not retry them at once, because each attempt interrupts
/// the shard for a moment.
#[must_use]
pub fn plan(
    nodes: &BTreeMap<u64, NodeFacts>,
    shards: &BTreeMap<ShardId, ShardFacts>,
    tried: &BTreeSet<(ShardId, u64)>,
    count: usize,
) -> Vec<PlacementAction> {
    let mut moves = Moves::new(nodes, shards);
    repair(&mut moves, shards, count);
    if !moves.has_work() && !moves.is_full() {
        spread(&mut moves, shards);
    }
    if moves.has_work() || moves.is_full() {
        return moves.actions;
    }
    let actions = lead(nodes, shards, tried);
    if !actions.is_empty() {
        return actions;
    }
    level(&moves.counts.into_keys().filter(|node| nodes[node].may_lead()).collect(), shards, tried)
}

/// Replaces the replicas that must go, and brings each shard to `count` replicas.
fn repair(moves: &mut Moves<'_>, shards: &BTreeMap<ShardId, ShardFacts>, count: usize) {
    let nodes = moves.nodes;
    let is_lost = |node: &u64| nodes.get(node).is_none_or(|facts| facts.is_lost);
    // Without a leader, a shard cannot get new replicas. And the unreachable nodes may have the only copy of
    // its data.
    let mut led: Vec<_> = shards.iter().filter(|(_, shard)| shard.leader != 0).collect();
    led.sort_by_cached_key(|(_, shard)| shard.desired.iter().filter(|n| !is_lost(n)).count());
    for (id, shard) in led {
        // If a shard cannot settle because a node is gone or full, do not wait for that node.
        let must_go = |node: &u64| {
            let is_behind = !shard.is_settled && !shard.caught_up.contains(node);
            nodes.get(node).is_none_or(|n| n.is_to_be_left() || (n.is_full && is_behind))
        };
        let staying = shard.desired.iter().copied().filter(|node| !must_go(node)).collect();
        let is_weak = shard.desired.iter().any(is_lost);
        if let Some(replicas) = repaired_replicas(moves, shard, staying, is_weak, count) {
            moves.start(*id, shard, replicas, Urgency::Repair);
        }
    }
}

/// The shard's nodes after adding others to the `replicas` that stay, if there are enough. With more nodes than
/// `count`, some give their replicas up. A shard that `is_weak` has lost a replica. It does not wait for a busy node of
/// its copyset, and returns there later.
fn repaired_replicas(
    moves: &Moves<'_>,
    shard: &ShardFacts,
    mut replicas: Vec<u64>,
    is_weak: bool,
    count: usize,
) -> Option<Vec<u64>> {
    let nodes = moves.nodes;
    while replicas.len() < count {
        let others = moves.counts.keys().copied();
        let others =
            others.filter(|node| !shard.desired.contains(node) && !replicas.contains(node));
        let rank = |node: &u64| {
            let is_busy = !moves.has_room(*node, 1, Urgency::Repair);
            let strangers = replicas.iter().filter(|n| nodes[n].copyset != nodes[node].copyset);
            let near = (is_weak && is_busy, strangers.count());
            (neighbours(nodes, &replicas, *node), near, moves.count(*node), *node)
        };
        let Some(node) = others.min_by_key(rank) else { break };
        replicas.push(node);
    }
    while replicas.len() > count {
        let rank = |node: &u64| {
            let pairs = same_zone_pairs(nodes, &without(&replicas, &[*node]));
            (pairs, usize::MAX - moves.count(*node), *node)
        };
        let spare = replicas.iter().copied().filter(|node| *node != shard.leader);
        let Some(node) = spare.min_by_key(rank) else { break };
        replicas.retain(|other| *other != node);
    }
    // A replica on a node that must go is better than none. But an even number of replicas tolerates no more
    // failures than one fewer.
    let (new, old) = (replicas.len(), shard.desired.len().min(count.max(1)));
    let is_worse = if new < old {
        !old.is_multiple_of(2) || new + 1 < old
    } else {
        new > old && new.is_multiple_of(2)
    };
    (replicas != shard.desired && !is_worse).then_some(replicas)
}

/// Moves leadership away from nodes that must go, and spreads it evenly. Few shards change leaders at a time,
/// because each one pauses for a moment.
fn lead(
    nodes: &BTreeMap<u64, NodeFacts>,
    shards: &BTreeMap<ShardId, ShardFacts>,
    tried: &BTreeSet<(ShardId, u64)>,
) -> Vec<PlacementAction> {
    let may = |node: &u64| nodes.get(node).is_some_and(NodeFacts::may_lead);
    let mut counts: BTreeMap<u64, usize> =
        nodes.keys().filter(|node| may(node)).map(|node| (*node, 0)).collect();
    for shard in shards.values() {
        if let Some(count) = counts.get_mut(&shard.leader) {
            *count += 1;
        }
    }
    // The best next leader of a shard, and how many more shards the current leader has.
    let successor = |counts: &BTreeMap<u64, usize>, id: ShardId, shard: &ShardFacts| {
        // Treat a node that must go as the busiest one.
        let many = counts.get(&shard.leader).copied().unwrap_or(usize::MAX);
        let is_new = |node: &u64| !tried.contains(&(id, *node));
        let successors =
            shard.desired.iter().filter(|n| shard.caught_up.contains(n) && may(n) && is_new(n));
        let successor =
            successors.filter(|n| **n != shard.leader).min_by_key(|n| (counts[n], **n))?;
        Some((many.saturating_sub(counts[successor]), *successor)).filter(|(gain, _)| *gain >= 2)
    };
    let led = || shards.iter().filter(|(_, s)| s.is_settled && s.leader != 0);
    let gains = led().filter_map(|(id, shard)| successor(&counts, *id, shard));
    let Some(most) = gains.map(|(gain, _)| gain).max() else { return Vec::new() };
    let at_once = (shards.len() / LEADS_SHARE).max(1);
    let mut actions = Vec::new();
    for (id, shard) in led() {
        let Some((gain, to)) = successor(&counts, *id, shard) else { continue };
        if gain < most - most / 4 {
            continue;
        }
        actions.push(PlacementAction::Lead { shard: *id, leader: shard.leader, to });
        if actions.len() == at_once {
            break;
        }
        counts.entry(to).and_modify(|count| *count += 1);
        counts.entry(shard.leader).and_modify(|count| *count -= 1);
    }
    actions
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
