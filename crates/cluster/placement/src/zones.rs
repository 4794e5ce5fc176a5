//! Measures how well replicas are spread over zones. Pure.

use std::collections::BTreeMap;

use crate::facts::NodeFacts;

/// The number of `others` in the zone of `node`. A node without a zone shares it with none.
pub(crate) fn neighbours(nodes: &BTreeMap<u64, NodeFacts>, others: &[u64], node: u64) -> usize {
    let zone = |node: &u64| nodes.get(node).map_or("", |facts| facts.zone.as_str());
    match zone(&node) {
        "" => 0,
        own => others.iter().filter(|other| zone(other) == own).count(),
    }
}

/// The number of pairs of replicas that share a zone.
pub(crate) fn same_zone_pairs(nodes: &BTreeMap<u64, NodeFacts>, replicas: &[u64]) -> usize {
    replicas.iter().enumerate().map(|(at, node)| neighbours(nodes, &replicas[..at], *node)).sum()
}

/// Chooses `count` candidates with the fewest pairs in one zone, and among these by lowest rank. `None` if there are
/// too few.
pub(crate) fn choose_across_zones<K: Ord>(
    nodes: &BTreeMap<u64, NodeFacts>,
    candidates: &[u64],
    count: usize,
    rank: impl Fn(u64) -> K,
) -> Option<Vec<u64>> {
    let mut chosen = Vec::with_capacity(count);
    while chosen.len() < count {
        let rest = candidates.iter().copied().filter(|node| !chosen.contains(node));
        let next =
            rest.min_by_key(|node| (neighbours(nodes, &chosen, *node), rank(*node), *node))?;
        chosen.push(next);
    }
    Some(chosen)
}
