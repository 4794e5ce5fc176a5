//! Improves the placement of shards that have all their replicas. Pure.
//!
//! Each move improves one of these, and worsens none before it: fewer pairs of replicas in one zone; fewer shards with
//! replicas in several copysets; fewer replicas on the fullest nodes that it touches. So the moves come to an end.

use std::{cmp::Reverse, collections::BTreeMap};

use everspan_types::ShardId;

use crate::{
    facts::ShardFacts,
    moves::{Moves, Urgency, without},
    zones::{choose_across_zones, same_zone_pairs},
};

/// The nodes that may have more replicas, by copyset.
type Takers = BTreeMap<usize, Vec<u64>>;

/// Adds the most urgent kind of optional moves that the shards need.
pub(crate) fn spread(moves: &mut Moves<'_>, shards: &BTreeMap<ShardId, ShardFacts>) {
    let mut takers = Takers::new();
    for node in moves.counts.keys() {
        takers.entry(moves.nodes[node].copyset).or_default().push(*node);
    }
    let settled = shards.iter().filter(|(_, shard)| shard.is_settled && shard.leader != 0);
    let mut settled: Vec<(ShardId, &ShardFacts)> = settled.map(|(id, s)| (*id, s)).collect();
    gather(moves, &takers, &settled);
    if moves.has_work() {
        return;
    }
    // The fullest nodes give first, and preferably a shard that they do not lead.
    settled.sort_by_cached_key(|(_, shard)| {
        (Reverse(fullest_first(moves, &shard.desired)), moves.count(shard.leader))
    });
    level_nodes(moves, &takers, &settled);
    if !moves.has_work() {
        level_copysets(moves, &takers, &settled);
    }
}

/// The copyset that has all of these nodes.
fn copyset_of(moves: &Moves<'_>, replicas: &[u64]) -> Option<usize> {
    let mut sets = replicas.iter().map(|node| moves.nodes.get(node).map(|facts| facts.copyset));
    let first = sets.next()??;
    sets.all(|set| set == Some(first)).then_some(first)
}

fn fullest_first(moves: &Moves<'_>, nodes: &[u64]) -> Vec<usize> {
    let mut counts: Vec<usize> = nodes.iter().map(|node| moves.count(*node)).collect();
    counts.sort_unstable_by_key(|count| Reverse(*count));
    counts
}

/// Moves each shard's replicas into different zones, and into one copyset.
fn gather(moves: &mut Moves<'_>, takers: &Takers, shards: &[(ShardId, &ShardFacts)]) {
    let nodes = moves.nodes;
    let mut homes: BTreeMap<Option<usize>, usize> = BTreeMap::new();
    for (_, shard) in shards {
        *homes.entry(copyset_of(moves, &shard.desired)).or_default() += 1;
    }
    let stays = |node: &u64| nodes.get(node).is_some_and(|n| n.is_reachable && !n.is_to_be_left());
    let staying: Vec<u64> = nodes.keys().copied().filter(stays).collect();
    let mut fewest_pairs = BTreeMap::new();
    for (id, shard) in shards.iter().filter(|(_, shard)| shard.desired.iter().all(stays)) {
        let (desired, home) = (&shard.desired, copyset_of(moves, &shard.desired));
        let pairs = same_zone_pairs(nodes, desired);
        let fewest = *fewest_pairs.entry(desired.len()).or_insert_with(|| {
            choose_across_zones(nodes, &staying, desired.len(), |_| ())
                .map_or(0, |best| same_zone_pairs(nodes, &best))
        });
        if home.is_some() && pairs <= fewest {
            continue;
        }
        let option = |(set, members): (&usize, &Vec<u64>)| {
            let own = desired.iter().filter(|node| nodes[node].copyset == *set);
            let candidates: Vec<u64> = own.chain(members).copied().collect();
            let rank = |node| (node != shard.leader, !desired.contains(&node), moves.count(node));
            let replicas = choose_across_zones(nodes, &candidates, desired.len(), rank)?;
            let has = homes.get(&Some(*set)).copied().unwrap_or(0);
            // A shard would have to leave a copyset again that has its share.
            let has_share = has * moves.counts.len() >= shards.len() * members.len();
            let copies = without(&replicas, desired).len();
            Some((same_zone_pairs(nodes, &replicas), has_share, copies, has, *set, replicas))
        };
        let Some((after, .., set, replicas)) = takers.iter().filter_map(option).min() else {
            continue;
        };
        let is_better = after < pairs || (after == pairs && home.is_none());
        if is_better && moves.start(*id, shard, replicas, Urgency::Optional) {
            *homes.entry(Some(set)).or_default() += 1;
            homes.entry(home).and_modify(|count| *count -= 1);
        }
        if moves.is_full() {
            return;
        }
    }
}

/// Moves single replicas within their copyset, from nodes with many to nodes with few.
fn level_nodes(moves: &mut Moves<'_>, takers: &Takers, shards: &[(ShardId, &ShardFacts)]) {
    for (id, shard) in shards {
        let desired = &shard.desired;
        let Some(members) = copyset_of(moves, desired).and_then(|set| takers.get(&set)) else {
            continue;
        };
        let swapped = |from: u64, to: u64| -> Vec<u64> {
            desired.iter().map(|node| if *node == from { to } else { *node }).collect()
        };
        let gain = |from: u64, to: u64| moves.count(from).saturating_sub(moves.count(to));
        let pairs = same_zone_pairs(moves.nodes, desired);
        let newcomers = members.iter().filter(|node| !desired.contains(node));
        let swaps = newcomers.flat_map(|to| desired.iter().map(move |from| (*from, *to)));
        let best = swaps
            .filter(|(from, to)| gain(*from, *to) >= 2)
            .filter(|(from, to)| same_zone_pairs(moves.nodes, &swapped(*from, *to)) <= pairs)
            .min_by_key(|(from, to)| {
                (Reverse(gain(*from, *to)), *from == shard.leader, *from, *to)
            });
        if let Some((from, to)) = best {
            moves.start(*id, shard, swapped(from, to), Urgency::Optional);
        }
        if moves.is_full() {
            return;
        }
    }
}

/// Moves whole shards from copysets with full nodes to the one with the emptiest.
fn level_copysets(moves: &mut Moves<'_>, takers: &Takers, shards: &[(ShardId, &ShardFacts)]) {
    let nodes = moves.nodes;
    // By number of replicas, until the next move.
    let mut emptiest = BTreeMap::new();
    for (id, shard) in shards {
        let desired = &shard.desired;
        let home = copyset_of(moves, desired);
        if home.is_none() || !desired.iter().all(|node| moves.counts.contains_key(node)) {
            continue;
        }
        let target = emptiest.entry(desired.len()).or_insert_with(|| {
            let option = |(set, members): (&usize, &Vec<u64>)| {
                let replicas =
                    choose_across_zones(nodes, members, desired.len(), |node| moves.count(node))?;
                Some((
                    same_zone_pairs(nodes, &replicas),
                    fullest_first(moves, &replicas),
                    *set,
                    replicas,
                ))
            };
            takers.iter().filter_map(option).min()
        });
        let Some((pairs, counts, set, replicas)) = target else { continue };
        let after = counts.iter().map(|count| count + 1);
        let is_better = home != Some(*set)
            && *pairs <= same_zone_pairs(nodes, desired)
            && after.lt(fullest_first(moves, desired));
        if is_better && moves.start(*id, shard, replicas.clone(), Urgency::Optional) {
            emptiest.clear();
        }
        if moves.is_full() {
            return;
        }
    }
}
