//! Divides the nodes into copysets. Pure.
//!
//! All replicas of a shard belong in one copyset. So lost nodes stop a shard only if they are in the same copyset, and
//! a node shares shards with few others. There are as many copysets as the nodes and zones allow. Each has a *core*:
//! one node for each replica, spread over zones as well as the whole cluster allows. The other nodes join a core.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use everspan_meta::Copysets;
use everspan_types::ShardId;

use crate::{
    facts::{NodeFacts, ShardFacts},
    zones::{choose_across_zones, neighbours, same_zone_pairs},
};

/// The copysets for `count` replicas of each shard. They differ from `before` only if nodes or zones changed, and then
/// as little as possible. Empty if all nodes form one copyset. A node that is absent but not lost keeps its place.
#[must_use]
pub fn copysets(
    before: &Copysets,
    nodes: &BTreeMap<u64, NodeFacts>,
    shards: &BTreeMap<ShardId, ShardFacts>,
    count: usize,
) -> Copysets {
    let members = nodes.iter().filter(|(_, facts)| !facts.is_to_be_left());
    let members: Vec<u64> = members.map(|(node, _)| *node).collect();
    let mut pool = NodePool::new(nodes, &members, count.max(1));
    if pool.cores < 2 {
        return Copysets::new();
    }
    let closest = |set: &[u64]| {
        choose_across_zones(nodes, set, count, |_| ()).map(|core| same_zone_pairs(nodes, &core))
    };
    let best = closest(&members);
    let staying = |set: &Vec<u64>| set.iter().copied().filter(|n| members.contains(n)).collect();
    let mut kept: Copysets = before.iter().map(staying).collect();
    let has_all = kept.iter().map(Vec::len).sum::<usize>() == members.len();
    if has_all && kept.len() == pool.cores && kept.iter().all(|set| closest(set) == best) {
        return kept;
    }
    // Sets that still have a core choose first, so that the others get only their spare nodes.
    kept.sort_by_cached_key(|set| (closest(set) != best, set.len().abs_diff(count)));
    let origin: BTreeMap<u64, usize> =
        kept.iter().enumerate().flat_map(|(at, set)| set.iter().map(move |n| (*n, at))).collect();
    let shared = SharedShards::of(shards);
    let mut sets = Copysets::new();
    for at in 0..pool.cores {
        sets.push(pool.take_core(|core, node| {
            let from = origin.get(&node).copied();
            let is_needed_later = from.is_some_and(|from| from > at);
            let is_own = from == Some(at);
            (!is_own, is_needed_later, Reverse(shared.with(core, node)), shared.with(&[node], node))
        }));
    }
    let mut spare: Vec<u64> = pool.zones.into_iter().flatten().collect();
    spare.sort_by_key(|node| (!origin.contains_key(node), *node));
    for node in spare {
        let rank = |(at, set): &(usize, &mut Vec<u64>)| {
            let excess = (set.len() + 2).saturating_sub(2 * count);
            let is_own = origin.get(&node) == Some(at);
            // Spare nodes gather in one set. Once they are enough for a core, only that set changes.
            let near = (Reverse(shared.with(set, node)), Reverse(set.len()));
            (excess, !is_own, neighbours(nodes, set, node), near)
        };
        if let Some((_, set)) = sets.iter_mut().enumerate().min_by_key(rank) {
            set.push(node);
        }
    }
    sets.iter_mut().for_each(|set| set.sort_unstable());
    sets.sort_unstable();
    sets
}

/// Sets [`NodeFacts::copyset`] of all nodes.
pub fn assign_copysets(nodes: &mut BTreeMap<u64, NodeFacts>, sets: &Copysets) {
    for (node, facts) in nodes {
        facts.copyset = sets.iter().position(|set| set.contains(node)).unwrap_or(0);
    }
}

/// The number of shards that each pair of nodes shares.
struct SharedShards(BTreeMap<(u64, u64), usize>);

impl SharedShards {
    fn of(shards: &BTreeMap<ShardId, ShardFacts>) -> Self {
        let mut pairs = BTreeMap::new();
        for desired in shards.values().map(|shard| &shard.desired) {
            for pair in desired.iter().flat_map(|one| desired.iter().map(move |two| (*one, *two))) {
                *pairs.entry(pair).or_default() += 1;
            }
        }
        Self(pairs)
    }

    fn with(&self, others: &[u64], node: u64) -> usize {
        others.iter().filter_map(|other| self.0.get(&(*other, node))).sum()
    }
}

/// The nodes that are in no core yet.
///
/// The best spread takes the same number of nodes from each zone, or all nodes of a smaller zone: its `base`. The
/// remaining `extras` come from different zones.
struct NodePool {
    zones: Vec<Vec<u64>>,
    base: Vec<usize>,
    extras: usize,
    /// The number of cores that the nodes can still form.
    cores: usize,
}

impl NodePool {
    fn new(nodes: &BTreeMap<u64, NodeFacts>, members: &[u64], count: usize) -> Self {
        let mut zones: BTreeMap<(&str, u64), Vec<u64>> = BTreeMap::new();
        for node in members {
            let zone = nodes[node].zone.as_str();
            zones.entry((zone, if zone.is_empty() { *node } else { 0 })).or_default().push(*node);
        }
        let zones: Vec<Vec<u64>> = zones.into_values().collect();
        let base = |level: usize| zones.iter().map(move |zone| zone.len().min(level));
        let level = (0..=count).rfind(|level| base(*level).sum::<usize>() <= count).unwrap_or(0);
        let base: Vec<usize> = base(level).collect();
        let extras = count - base.iter().sum::<usize>();
        let mut pool = Self { zones, base, extras, cores: 0 };
        pool.cores = (1..=members.len() / count).rfind(|cores| pool.can_form(*cores)).unwrap_or(0);
        pool
    }

    /// The nodes of each zone that `cores` cores do not need for their base.
    fn surplus(&self, cores: usize) -> Option<Vec<usize>> {
        let zones = self.zones.iter().zip(&self.base);
        zones.map(|(zone, base)| zone.len().checked_sub(cores * base)).collect()
    }

    fn can_form(&self, cores: usize) -> bool {
        let usable = |surplus: Vec<usize>| surplus.iter().map(|n| cores.min(*n)).sum::<usize>();
        self.surplus(cores).is_some_and(|surplus| usable(surplus) >= cores * self.extras)
    }

    /// Takes the nodes with the lowest rank that form a core, and that the remaining cores can do without.
    fn take_core<K: Ord>(&mut self, rank: impl Fn(&[u64], u64) -> K) -> Vec<u64> {
        let surplus = self.surplus(self.cores).unwrap_or_default();
        self.cores -= 1;
        let later = self.cores;
        let usable: usize = surplus.iter().map(|n| later.min(*n)).sum();
        // Extras that this core may take although a later core could use them.
        let mut slack = usable.saturating_sub(later * self.extras);
        let (mut base, mut extras) = (self.base.clone(), self.extras);
        let (mut core, mut has_extra) = (Vec::new(), BTreeSet::new());
        loop {
            let is_open = |zone: &usize| {
                let is_free = surplus[*zone] > later || (surplus[*zone] > 0 && slack > 0);
                base[*zone] > 0 || (extras > 0 && is_free && !has_extra.contains(zone))
            };
            let open = (0..surplus.len()).filter(is_open);
            let open = open.flat_map(|zone| self.zones[zone].iter().map(move |n| (zone, *n)));
            let Some((zone, node)) = open.min_by_key(|(_, node)| (rank(&core, *node), *node))
            else {
                return core;
            };
            if base[zone] > 0 {
                base[zone] -= 1;
            } else {
                has_extra.insert(zone);
                extras -= 1;
                slack -= usize::from(surplus[zone] <= later);
            }
            self.zones[zone].retain(|other| *other != node);
            core.push(node);
        }
    }
}

#[cfg(test)]
#[path = "copysets_tests.rs"]
mod tests;
