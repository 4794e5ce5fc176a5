//! Decides the number of a queue's partitions from its load.

use std::{collections::BTreeMap, time::Duration};

use everspan_types::Time;

/// How long a high load has to last before there are more partitions.
const GROW_AFTER: Duration = Duration::from_secs(2);
/// How long a low load has to last before there are fewer. Each change costs reads of all shards.
const SHRINK_AFTER: Duration = Duration::from_secs(30);
/// Fewer partitions must be able to carry the load at this utilization. This keeps the number from going back
/// and forth.
const SHRINK_AT: f64 = 0.75;
/// How long a partition's reported load is valid.
const LOAD_TTL: Duration = Duration::from_secs(5);

/// Limits for the partitions of each queue.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PartitionLimits {
    /// Most partitions of a queue; 1 turns partitions off. A queue never has more partitions than there are
    /// shards.
    pub max: u32,
    /// A queue gets more partitions when the load of one reaches this many tasks a second.
    pub tasks_per_second: f64,
}

/// Decides the number of partitions. The first partition of each queue uses it.
#[derive(Debug, Default)]
pub(crate) struct Scale {
    /// The load of the other partitions in tasks a second, and when they reported it.
    others: BTreeMap<u32, (Time, f64)>,
    /// When the load became too high.
    high_since: Option<Time>,
    /// When the load became low enough for fewer partitions.
    low_since: Option<Time>,
}

impl Scale {
    /// Records the load of another partition, in tasks a second.
    pub(crate) fn record_load(&mut self, now: Time, partition: u32, load: f64) {
        self.others.insert(partition, (now, load));
    }

    /// The new number of partitions, from the `current` one. `load` is that of the first partition, in tasks a
    /// second. Call it about every second.
    pub(crate) fn decide(
        &mut self,
        now: Time,
        load: f64,
        current: u32,
        limits: PartitionLimits,
    ) -> u32 {
        self.others.retain(|n, (at, _)| *n < current && now.since(*at) < LOAD_TTL);
        let load = load + self.others.values().map(|(_, load)| load).sum::<f64>();
        let max = limits.max.max(1);
        if current > max {
            return max;
        }
        let carries = |partitions: u32| f64::from(partitions) * limits.tasks_per_second;
        if current < max && load > carries(current) {
            self.low_since = None;
            if now.since(*self.high_since.get_or_insert(now)) < GROW_AFTER {
                return current;
            }
            self.high_since = None;
            // At least double the number, so that a growing load does not move tasks again and again.
            let mut next = current;
            while next < max && load > carries(next) {
                next = (next * 2).min(max);
            }
            return next;
        }
        self.high_since = None;
        let fewer = current / 2;
        if fewer == 0 || load > carries(fewer) * SHRINK_AT {
            self.low_since = None;
            return current;
        }
        if now.since(*self.low_since.get_or_insert(now)) < SHRINK_AFTER {
            return current;
        }
        self.low_since = None;
        fewer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: PartitionLimits = PartitionLimits { max: 8, tasks_per_second: 100.0 };

    /// The number of partitions after each of `seconds` under a total load.
    fn under(scale: &mut Scale, now: &mut Time, current: &mut u32, load: f64, seconds: u32) {
        for _ in 0..seconds {
            *now = *now + Duration::from_secs(1);
            for partition in 1..*current {
                scale.record_load(*now, partition, load / f64::from(*current));
            }
            *current = scale.decide(*now, load / f64::from(*current), *current, LIMITS);
        }
    }

    #[test]
    fn partition_count_grows_under_sustained_load_and_shrinks_slowly() {
        let (mut scale, mut now, mut current) = (Scale::default(), Time::from_millis(1), 1);
        let mut step = |load, seconds| {
            under(&mut scale, &mut now, &mut current, load, seconds);
            current
        };
        assert_eq!(step(100.0, 60), 1, "what one carries");
        assert_eq!(step(1_000.0, 2), 1, "a moment");
        assert_eq!(step(50.0, 1), 1);
        assert_eq!(step(390.0, 3), 4, "as many as it takes");
        assert_eq!(step(390.0, 60), 4);
        assert_eq!(step(5_000.0, 10), 8, "never more than there may be");
        assert_eq!(step(390.0, 100), 8, "too near to what half of them carry");
        assert_eq!(step(0.0, 30), 8);
        assert_eq!(step(0.0, 1), 4);
        assert_eq!(step(0.0, 100), 1);
    }

    #[test]
    fn stale_partition_load_expires_and_a_lowered_maximum_applies_at_once() {
        let mut scale = Scale::default();
        let now = Time::from_millis(1);
        scale.record_load(now, 1, 1_000.0);
        assert_eq!(scale.decide(now, 0.0, 2, LIMITS), 2);
        let later = now + LOAD_TTL;
        assert_eq!(scale.decide(later, 0.0, 2, LIMITS), 2);
        assert_eq!(scale.decide(later + SHRINK_AFTER, 0.0, 2, LIMITS), 1);
        assert_eq!(scale.decide(later, 0.0, 8, PartitionLimits { max: 3, ..LIMITS }), 3);
    }
}
