//! Measures the load of shards, and swaps leaders to balance it. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use everspan_types::ShardId;

use crate::facts::{PlacementAction, ShardFacts};

/// How long a shard is watched before its load counts. A short peak is not worth a move.
const LOAD_WINDOW: Duration = Duration::from_secs(60);
/// Shortest interval between two measurements.
const MEASURE_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Load of a node, in entries a second, below which it is never relieved.
const LOAD_MIN: u64 = 100;
/// Smallest gain that justifies a swap: one part in this many of the busiest node's load.
const GAIN: u64 = 5;
/// Most shards compared on each node: the busiest ones, or the least busy.
const COMPARED_MAX: usize = 32;

/// The load of each shard.
#[derive(Debug, Default)]
pub struct Loads {
    seen: BTreeMap<ShardId, ShardLoad>,
}

#[derive(Debug)]
struct ShardLoad {
    at: Instant,
    committed: u64,
    watched: Duration,
    per_second: f64,
}

impl Loads {
    /// Records how many entries a shard has committed so far.
    pub fn record(&mut self, now: Instant, shard: ShardId, committed: u64) {
        let new = || ShardLoad { at: now, committed, watched: Duration::ZERO, per_second: 0.0 };
        let seen = self.seen.entry(shard).or_insert_with(new);
        let passed = now.saturating_duration_since(seen.at);
        if passed < MEASURE_INTERVAL_MIN {
            return;
        }
        let rate = committed.saturating_sub(seen.committed) as f64 / passed.as_secs_f64();
        seen.watched += passed;
        let share = passed.as_secs_f64() / seen.watched.min(LOAD_WINDOW).as_secs_f64();
        seen.per_second += (rate - seen.per_second) * share.min(1.0);
        (seen.at, seen.committed) = (now, committed);
    }

    /// Entries that a shard commits each second, averaged over about a minute. None until the shard has been
    /// watched for that long.
    #[must_use]
    pub fn of(&self, shard: ShardId) -> Option<u64> {
        let seen = self.seen.get(&shard).filter(|seen| seen.watched >= LOAD_WINDOW)?;
        Some(seen.per_second.round() as u64)
    }
}

/// Swaps the leaders of two shards if one of them is much busier than the other. Each node then leads as many
/// shards as before. `leads` are the nodes that may lead.
pub(crate) fn level(
    leads: &BTreeSet<u64>,
    shards: &BTreeMap<ShardId, ShardFacts>,
    tried: &BTreeSet<(ShardId, u64)>,
) -> Vec<PlacementAction> {
    let mut nodes: BTreeMap<u64, (u64, Vec<(u64, ShardId)>)> =
        leads.iter().map(|node| (*node, (0, Vec::new()))).collect();
    for (id, shard) in shards {
        let Some(load) = shard.load else { return Vec::new() };
        if let Some((all, led)) = nodes.get_mut(&shard.leader) {
            *all += load;
            led.push((load, *id));
        }
    }
    nodes.values_mut().for_each(|(_, led)| led.sort_unstable());
    let Some((most, (much, busy))) = nodes.iter().max_by_key(|(_, (load, _))| *load) else {
        return Vec::new();
    };
    if *much < LOAD_MIN {
        return Vec::new();
    }
    let may = |id: ShardId, node: u64| {
        let is_fit = |shard: &ShardFacts| {
            shard.is_settled && shard.desired.contains(&node) && shard.caught_up.contains(&node)
        };
        shards.get(&id).is_some_and(is_fit) && !tried.contains(&(id, node))
    };
    let mut best: Option<(u64, [PlacementAction; 2])> = None;
    for (other, (load, calm)) in nodes.iter().filter(|(node, _)| *node != most) {
        for (heavy, one) in busy.iter().rev().take(COMPARED_MAX).filter(|(_, id)| may(*id, *other))
        {
            for (light, two) in calm.iter().take(COMPARED_MAX).filter(|(_, id)| may(*id, *most)) {
                let relief = heavy.saturating_sub(*light);
                let gain = much.saturating_sub((much - relief).max(load + relief));
                if gain * GAIN >= *much && best.as_ref().is_none_or(|(known, _)| gain > *known) {
                    let to = |shard, leader, to| PlacementAction::Lead { shard, leader, to };
                    best = Some((gain, [to(*one, *most, *other), to(*two, *other, *most)]));
                }
            }
        }
    }
    best.map_or_else(Vec::new, |(_, actions)| actions.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shards by leader and load. All three nodes have a replica of each.
    fn shards(of: &[(u64, u64)]) -> BTreeMap<ShardId, ShardFacts> {
        let facts = |(leader, load): &(u64, u64)| ShardFacts {
            desired: vec![1, 2, 3],
            leader: *leader,
            is_settled: true,
            caught_up: [1, 2, 3].into(),
            load: Some(*load),
        };
        (1..).map(ShardId).zip(of.iter().map(facts)).collect()
    }

    fn planned_transfers(shards: &BTreeMap<ShardId, ShardFacts>) -> Vec<(u32, u64)> {
        let actions = level(&[1, 2, 3].into(), shards, &BTreeSet::new());
        let shown = actions.into_iter().map(|action| match action {
            PlacementAction::Lead { shard, to, .. } => (shard.0, to),
            PlacementAction::Place { .. } => panic!("nothing is copied for it"),
        });
        shown.collect()
    }

    #[test]
    fn overloaded_node_swaps_leadership_of_a_busy_shard_for_a_quiet_one() {
        let mut shards = shards(&[(1, 500), (1, 500), (2, 10), (2, 90), (3, 200), (3, 300)]);
        assert_eq!(planned_transfers(&shards), [(2, 2), (3, 1)]);
        for (id, to) in planned_transfers(&shards) {
            shards.get_mut(&ShardId(id)).expect("it is there").leader = to;
        }
        assert_eq!(planned_transfers(&shards), [], "510, 590 and 500 are alike");
    }

    #[test]
    fn leaders_are_not_swapped_for_small_gain_or_unknown_load() {
        assert_eq!(
            planned_transfers(&shards(&[(1, 30), (1, 30), (2, 0), (3, 0)])),
            [],
            "all have little to do"
        );
        assert_eq!(
            planned_transfers(&shards(&[(1, 900), (2, 0), (3, 0)])),
            [],
            "one shard is as busy anywhere"
        );
        let mut some = shards(&[(1, 500), (1, 500), (2, 10), (2, 90)]);
        some.get_mut(&ShardId(4)).expect("it is there").load = None;
        assert_eq!(planned_transfers(&some), []);
    }

    #[test]
    fn shard_load_is_averaged_over_a_minute() {
        let (began, mut loads) = (Instant::now(), Loads::default());
        let mut committed = 0;
        for second in 0..=200 {
            let now = began + Duration::from_secs(second);
            loads.record(now, ShardId(1), committed);
            // Too early for a measurement.
            loads.record(now + Duration::from_millis(1), ShardId(1), committed + 1);
            match second {
                59 => assert_eq!(loads.of(ShardId(1)), None),
                60 => assert_eq!(loads.of(ShardId(1)), Some(100)),
                _ => {}
            }
            committed += if second < 100 { 100 } else { 0 };
        }
        let later = loads.of(ShardId(1)).expect("it was watched");
        assert!((10..30).contains(&later), "{later}");
    }
}
