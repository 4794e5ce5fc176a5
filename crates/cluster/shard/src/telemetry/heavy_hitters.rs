//! Finds the names with the most calls and bytes in the last minute, in a fixed amount of memory. Pure.
//!
//! It is the Space-Saving algorithm, applied to small sets of slots so that a call touches only one set. A new name
//! replaces the lightest of its set and inherits that name's priority, but not its counts. So a name with a few
//! thousandths of all traffic keeps its slot, and no count is ever too high.

use std::{collections::HashMap, hash::BuildHasher, time::Duration};

use everspan_types::NamespaceId;
use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};

/// The traffic of one namespace, workflow type, workflow ID or client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficRow {
    pub namespace: NamespaceId,
    /// Empty in the row of a whole namespace.
    pub name: String,
    pub calls: u64,
    /// Bytes of changed records, without replication. For a client, the bytes of its requests.
    pub bytes: u64,
}

/// The minute consists of this many periods. The oldest is dropped as a whole.
const PERIODS: u64 = 6;
const PERIOD_SECONDS: u64 = 10;
const SETS: usize = 128;
const SLOTS_PER_SET: usize = 4;
/// This many bytes weigh as much as one call.
const BYTES_PER_CALL: u64 = 1 << 10;

#[derive(Debug)]
struct Slot {
    hash: u64,
    /// The weight of this name, plus that of the names that had the slot before.
    priority: u64,
    row: TrafficRow,
}

#[derive(Debug, Default)]
struct Period {
    /// Counted from the clock's start.
    number: u64,
    /// Empty until the first call.
    sets: Vec<Vec<Slot>>,
}

#[derive(Debug, Default)]
pub(super) struct HeavyHitters([Period; PERIODS as usize]);

impl HeavyHitters {
    pub(super) fn record(
        &mut self,
        now: Duration,
        (namespace, name): (NamespaceId, &str),
        calls: u64,
        bytes: u64,
    ) {
        let number = now.as_secs() / PERIOD_SECONDS;
        let period = &mut self.0[(number % PERIODS) as usize];
        if period.number != number || period.sets.is_empty() {
            *period = Period { number, sets: (0..SETS).map(|_| Vec::new()).collect() };
        }
        let hash = FixedState::default().hash_one((namespace, name));
        let set = &mut period.sets[(hash >> 32) as usize % SETS];
        let weight = (calls + bytes / BYTES_PER_CALL).max(1);
        let is_same = |slot: &&mut Slot| slot.hash == hash && slot.row.namespace == namespace;
        if let Some(slot) = set.iter_mut().find(is_same) {
            slot.priority += weight;
            slot.row.calls += calls;
            slot.row.bytes += bytes;
            return;
        }
        let row = TrafficRow { namespace, name: name.to_owned(), calls, bytes };
        if set.len() < SLOTS_PER_SET {
            set.push(Slot { hash, priority: weight, row });
        } else if let Some(slot) = set.iter_mut().min_by_key(|slot| slot.priority) {
            *slot = Slot { hash, priority: slot.priority + weight, row };
        }
    }

    /// The totals of the last 50 to 60 seconds, of one namespace or of all.
    pub(super) fn rows(&self, now: Duration, of: Option<NamespaceId>) -> Vec<TrafficRow> {
        let number = now.as_secs() / PERIOD_SECONDS;
        let recent = self.0.iter().filter(|period| period.number + PERIODS > number);
        let rows = recent.flat_map(|period| period.sets.iter().flatten()).map(|slot| &slot.row);
        sum_by_name(rows.filter(|row| of.is_none_or(|of| of == row.namespace)))
    }
}

/// Adds up the rows that have the same namespace and name.
pub(super) fn sum_by_name<'r>(rows: impl Iterator<Item = &'r TrafficRow>) -> Vec<TrafficRow> {
    let mut sums = HashMap::<_, (u64, u64)>::new();
    for row in rows {
        let (calls, bytes) = sums.entry((row.namespace, &row.name)).or_default();
        (*calls, *bytes) = (*calls + row.calls, *bytes + row.bytes);
    }
    let row = |((namespace, name), (calls, bytes)): ((_, &String), _)| TrafficRow {
        namespace,
        name: name.clone(),
        calls,
        bytes,
    };
    sums.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const SHOP: NamespaceId = NamespaceId(Uuid::from_u128(1));
    const BANK: NamespaceId = NamespaceId(Uuid::from_u128(2));

    fn totals(hitters: &HeavyHitters, seconds: u64, name: &str) -> Option<(u64, u64)> {
        let rows = hitters.rows(Duration::from_secs(seconds), Some(SHOP));
        rows.iter().find(|row| row.name == name).map(|row| (row.calls, row.bytes))
    }

    #[test]
    fn heavy_names_are_counted_among_many_unique_ones_in_bounded_memory() {
        let mut hitters = HeavyHitters::default();
        for n in 0..200_000_u64 {
            let now = Duration::from_micros(n * 250);
            hitters.record(now, (SHOP, &format!("order-{n}")), 1, 300);
            if n % 100 == 0 {
                hitters.record(now, (SHOP, "many calls"), 1, 0);
            }
            if n % 20_000 == 0 {
                hitters.record(now, (SHOP, "many bytes"), 1, 1_000_000);
            }
        }
        let (calls, _) = totals(&hitters, 50, "many calls").unwrap();
        assert!((1_900..=2_000).contains(&calls), "{calls}");
        assert_eq!(totals(&hitters, 50, "many bytes"), Some((10, 10_000_000)));
        let kept = hitters.rows(Duration::from_secs(50), None).len();
        assert!(kept <= PERIODS as usize * SETS * SLOTS_PER_SET, "{kept}");
    }

    #[test]
    fn traffic_is_forgotten_after_a_minute() {
        let mut hitters = HeavyHitters::default();
        hitters.record(Duration::from_secs(100), (SHOP, "a"), 1, 10);
        hitters.record(Duration::from_secs(130), (SHOP, "a"), 2, 20);
        let at = |seconds| totals(&hitters, seconds, "a");
        assert_eq!([at(159), at(160), at(190)], [Some((3, 30)), Some((2, 20)), None]);
        hitters.record(Duration::from_secs(160), (SHOP, "a"), 4, 40);
        assert_eq!(totals(&hitters, 160, "a"), Some((6, 60)));
    }

    #[test]
    fn equal_names_of_two_namespaces_stay_apart() {
        let mut hitters = HeavyHitters::default();
        hitters.record(Duration::ZERO, (SHOP, "a"), 1, 0);
        hitters.record(Duration::ZERO, (BANK, "a"), 5, 0);
        hitters.record(Duration::ZERO, (BANK, "b"), 5, 0);
        assert_eq!([totals(&hitters, 0, "a"), totals(&hitters, 0, "b")], [Some((1, 0)), None]);
        assert_eq!(hitters.rows(Duration::ZERO, None).len(), 3);
    }
}
