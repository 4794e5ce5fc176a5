//! Chooses the next replicas and leaders to move. Pure.
//!
//! Replicas are spread evenly by number. Replicas on drained, removed or lost nodes move first. Few shards move
//! at a time, because each move copies a shard. Two replicas of a shard share a zone only if there is no other
//! way. A leader must have all entries of its shard, and each node leads its share of shards. Once that holds,
//! leaders swap places to balance the load (`load.rs`).

use std::collections::{BTreeMap, BTreeSet};

use everspan_types::ShardId;

use crate::{
    facts::{NodeFacts, PlacementAction, ShardFacts},
    load::level,
};

/// Most shards that move at a time.
const MOVES_MAX: usize = 2;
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
    // Shards without a leader, or on their way to a node that takes nothing now, wait for their nodes. They do
    // not count, so that other shards need not wait for them.
    let takes = |node: &u64| nodes.get(node).is_some_and(|node| node.is_reachable && node.can_take);
    let moves = |s: &&ShardFacts| !s.is_settled && s.leader != 0 && s.wanted.iter().all(takes);
    let moving = shards.values().filter(moves).count();
    let mut left = MOVES_MAX.saturating_sub(moving);
    let mut counts: BTreeMap<u64, usize> =
        nodes.iter().filter(|(_, n)| n.may_have_more()).map(|(id, _)| (*id, 0)).collect();
    for node in shards.values().flat_map(|shard| &shard.wanted) {
        if let Some(count) = counts.get_mut(node) {
            *count += 1;
        }
    }
    let mut actions = Vec::new();
    // Without a leader, a shard cannot get new replicas. And the unreachable nodes may have the only copy of
    // its data.
    for (id, shard) in shards.iter().filter(|(_, shard)| shard.leader != 0) {
        // If a shard cannot settle because a node is gone or full, do not wait for that node.
        let is_stuck = |node: u64| {
            let is_full = nodes.get(&node).is_some_and(|facts| facts.is_full);
            is_full && !shard.is_settled && !shard.caught_up.contains(&node)
        };
        let must_go: Vec<u64> =
            shard.wanted.iter().copied().filter(|n| is_left(nodes, *n) || is_stuck(*n)).collect();
        if left == 0 && (shard.is_settled || must_go.is_empty()) {
            continue;
        }
        if let Some(replicas) = replaced(nodes, shard, &must_go, &mut counts, count) {
            left = left.saturating_sub(1);
            actions.push(place(*id, shard, replicas));
        }
    }
    if !actions.is_empty() || left == 0 {
        return actions;
    }
    if let Some(action) = part(nodes, shards, &counts).or_else(|| spread(nodes, shards, &counts)) {
        return vec![action];
    }
    let actions = lead(nodes, shards, tried);
    if !actions.is_empty() {
        return actions;
    }
    let may_lead = nodes.iter().filter(|(_, facts)| facts.may_have_more());
    level(&may_lead.map(|(node, _)| *node).collect(), shards, tried)
}

fn is_left(nodes: &BTreeMap<u64, NodeFacts>, node: u64) -> bool {
    nodes.get(&node).is_none_or(NodeFacts::is_to_be_left)
}

fn place(id: ShardId, shard: &ShardFacts, replicas: Vec<u64>) -> PlacementAction {
    PlacementAction::Place { shard: id, before: shard.wanted.clone(), replicas }
}

/// The number of replicas that share a zone with another one.
fn together(nodes: &BTreeMap<u64, NodeFacts>, replicas: &[u64]) -> usize {
    let zones = replicas.iter().filter_map(|node| nodes.get(node)).map(|facts| &facts.zone);
    let zones: Vec<&String> = zones.filter(|zone| !zone.is_empty()).collect();
    zones.len() - zones.iter().collect::<BTreeSet<_>>().len()
}

/// The shard's nodes after replacing those that must go, if there are enough others. With more nodes than `count`, some
/// give their replicas up.
fn replaced(
    nodes: &BTreeMap<u64, NodeFacts>,
    shard: &ShardFacts,
    must_go: &[u64],
    counts: &mut BTreeMap<u64, usize>,
    count: usize,
) -> Option<Vec<u64>> {
    let mut replicas: Vec<u64> =
        shard.wanted.iter().copied().filter(|node| !must_go.contains(node)).collect();
    while replicas.len() < count {
        let others = counts.iter().filter(|(n, _)| !shard.wanted.contains(n));
        let others = others.filter(|(node, _)| !replicas.contains(node));
        let with = |node: u64| together(nodes, &[&replicas[..], &[node]].concat());
        let next = others.min_by_key(|(node, count)| (with(**node), **count, **node));
        let Some((node, _)) = next else { break };
        replicas.push(*node);
    }
    while replicas.len() > count {
        let without = |node: u64| {
            let rest: Vec<u64> = replicas.iter().copied().filter(|other| *other != node).collect();
            together(nodes, &rest)
        };
        let has = |node: &u64| counts.get(node).copied().unwrap_or(0);
        let spare = replicas.iter().filter(|node| **node != shard.leader);
        let spare = spare.min_by_key(|node| (without(**node), usize::MAX - has(node), **node));
        let Some(node) = spare.copied() else { break };
        replicas.retain(|other| *other != node);
    }
    // A replica on a node that must go is better than none. But an even number of replicas tolerates no more
    // failures than one fewer.
    let (new, old) = (replicas.len(), shard.wanted.len().min(count.max(1)));
    let is_worse = if new < old {
        !old.is_multiple_of(2) || new + 1 < old
    } else {
        new > old && new.is_multiple_of(2)
    };
    if replicas == shard.wanted || is_worse {
        return None;
    }
    for node in replicas.iter().filter(|node| !shard.wanted.contains(node)) {
        *counts.entry(*node).or_insert(0) += 1;
    }
    for node in shard.wanted.iter().filter(|node| !replicas.contains(node)) {
        if let Some(count) = counts.get_mut(node) {
            *count = count.saturating_sub(1);
        }
    }
    Some(replicas)
}

fn swapped(shard: &ShardFacts, from: u64, to: u64) -> Vec<u64> {
    shard.wanted.iter().map(|node| if *node == from { to } else { *node }).collect()
}

/// Moves a replica to another zone if it shares one with another replica.
fn part(
    nodes: &BTreeMap<u64, NodeFacts>,
    shards: &BTreeMap<ShardId, ShardFacts>,
    counts: &BTreeMap<u64, usize>,
) -> Option<PlacementAction> {
    for (id, shard) in shards.iter().filter(|(_, shard)| shard.is_settled) {
        let now = together(nodes, &shard.wanted);
        if now == 0 {
            continue;
        }
        let newcomers = counts.keys().filter(|node| !shard.wanted.contains(node));
        let swaps = newcomers.flat_map(|to| shard.wanted.iter().map(move |from| (*from, *to)));
        let better = swaps.filter(|(from, to)| together(nodes, &swapped(shard, *from, *to)) < now);
        // Prefer a replica that does not lead, and a node with few replicas.
        let best = better.min_by_key(|(from, to)| (*from == shard.leader, counts[to], *from, *to));
        if let Some((from, to)) = best {
            return Some(place(*id, shard, swapped(shard, from, to)));
        }
    }
    None
}

/// Moves a replica from a node with many to one with few, unless more replicas of the shard would then share a
/// zone.
fn spread(
    nodes: &BTreeMap<u64, NodeFacts>,
    shards: &BTreeMap<ShardId, ShardFacts>,
    counts: &BTreeMap<u64, usize>,
) -> Option<PlacementAction> {
    let pairs = counts.iter().flat_map(|(most, many)| {
        counts.iter().map(move |(least, few)| (many.saturating_sub(*few), *most, *least))
    });
    let mut pairs: Vec<(usize, u64, u64)> = pairs.filter(|(gain, ..)| *gain >= 2).collect();
    pairs.sort_unstable_by_key(|(gain, most, least)| (usize::MAX - gain, *most, *least));
    for (_, most, least) in pairs {
        let is_movable = |shard: &&ShardFacts| {
            shard.is_settled
                && shard.wanted.contains(&most)
                && !shard.wanted.contains(&least)
                && together(nodes, &swapped(shard, most, least)) <= together(nodes, &shard.wanted)
        };
        // Prefer a shard that the node does not lead.
        let movable = shards.iter().filter(|(_, shard)| is_movable(shard));
        if let Some((id, shard)) = movable.min_by_key(|(id, shard)| (shard.leader == most, **id)) {
            return Some(place(*id, shard, swapped(shard, most, least)));
        }
    }
    None
}

/// Moves leadership away from nodes that must go, and spreads it evenly. Few shards change leaders at a time,
/// because each one pauses for a moment.
fn lead(
    nodes: &BTreeMap<u64, NodeFacts>,
    shards: &BTreeMap<ShardId, ShardFacts>,
    tried: &BTreeSet<(ShardId, u64)>,
) -> Vec<PlacementAction> {
    let may = |node: &u64| nodes.get(node).is_some_and(|facts| facts.may_have_more());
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
            shard.wanted.iter().filter(|n| shard.caught_up.contains(n) && may(n) && is_new(n));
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
