//! The load of a shard: calls per second, open executions, and bytes of history.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicI64, AtomicU64, Ordering},
    time::Duration,
};

use everspan_types::{ShardId, Time};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Time over which calls are counted, in seconds.
const WINDOW: u64 = 10;

/// The load of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShardLoad {
    pub shard: ShardId,
    /// Calls of clients and workers, over the last seconds.
    pub calls_per_second: f64,
    /// Number of open executions.
    pub open: u64,
}

/// A node's report for the decision to split a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSizes {
    /// The cores on which the node runs shards.
    pub cores: u32,
    /// Bytes of history of each shard that the node leads.
    pub shards: BTreeMap<ShardId, u64>,
    /// Free bytes on the node's disk; `None` until the node has measured them.
    pub disk_free_bytes: Option<u64>,
    /// True while the node writes a backup.
    pub is_backing_up: bool,
    pub release: String,
}

/// The numbers of calls in the current time window, and in the previous one.
#[derive(Debug, Default)]
struct CallCounts {
    /// The number of the current time window, counted from the clock's start.
    window: u64,
    now: u64,
    before: u64,
}

impl CallCounts {
    fn advance_to(&mut self, at: Duration) {
        let window = at.as_secs() / WINDOW;
        self.before = match window.saturating_sub(self.window) {
            0 => return,
            1 => self.now,
            _ => 0,
        };
        (self.window, self.now) = (window, 0);
    }

    /// The calls per second over a sliding window that ends at `at`. The previous fixed window counts in proportion to
    /// its overlap.
    fn per_second(&mut self, at: Duration) -> f64 {
        self.advance_to(at);
        let length = WINDOW as f64;
        let passed = at.as_secs_f64() % length;
        (self.now as f64 + self.before as f64 * (length - passed) / length) / length
    }
}

/// Measures the load of a shard on its leader, and the progress of a replica that copies it.
#[derive(Debug, Default)]
pub(crate) struct LoadMeter {
    calls: Mutex<CallCounts>,
    open: AtomicI64,
    bytes: AtomicI64,
    /// The time of the first timer that has not fired, in nanoseconds since 1970; 0 if there is none.
    first_timer: AtomicU64,
    /// While this replica copies the shard from another: when that began, and the bytes received so far.
    copy: Mutex<Option<(Duration, u64)>>,
}

impl LoadMeter {
    /// Records a call. `at` is the time since a fixed moment.
    pub(crate) fn record_call(&self, at: Duration) {
        let mut calls = self.calls.lock();
        calls.advance_to(at);
        calls.now += 1;
    }

    /// Records the bytes received so far while copying the shard from another replica; none if no copy is running.
    pub(crate) fn record_copy(&self, at: Duration, bytes: Option<u64>) {
        let mut copy = self.copy.lock();
        *copy = bytes.map(|bytes| (copy.map_or(at, |(began, _)| began), bytes));
    }

    /// The bytes received while copying the shard from another replica, in total and per second.
    pub(crate) fn copy_progress(&self, at: Duration) -> (u64, u64) {
        let (began, bytes) = self.copy.lock().unwrap_or_default();
        (bytes, (bytes as f64 / at.saturating_sub(began).as_secs_f64().max(0.1)) as u64)
    }

    /// Records the time of the first timer that has not fired.
    pub(crate) fn record_first_timer(&self, at: Option<Time>) {
        self.first_timer.store(at.map_or(0, Time::as_nanos), Ordering::Relaxed);
    }

    /// For how long the first timer has been due.
    pub(crate) fn timer_delay(&self, now: Time) -> Duration {
        match self.first_timer.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            nanos => now.since(Time::from_nanos(nanos)),
        }
    }

    /// Records the number of open executions.
    pub(crate) fn record_open(&self, open: i64) {
        self.open.store(open, Ordering::Relaxed);
    }

    /// Records a change of the bytes of history. A new leader adds the shard's whole size, and subtracts it when it
    /// stops leading.
    pub(crate) fn record_bytes(&self, change: i64) {
        self.bytes.fetch_add(change, Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> u64 {
        u64::try_from(self.bytes.load(Ordering::Relaxed)).unwrap_or(0)
    }

    pub(crate) fn read(&self, shard: ShardId, at: Duration) -> ShardLoad {
        let open = u64::try_from(self.open.load(Ordering::Relaxed)).unwrap_or(0);
        ShardLoad { shard, calls_per_second: self.calls.lock().per_second(at), open }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_rate_is_averaged_over_a_sliding_window() {
        let meter = LoadMeter::default();
        let rate = |ms| meter.read(ShardId(1), Duration::from_millis(ms)).calls_per_second;
        assert!(rate(0).abs() < f64::EPSILON);
        (0..50).for_each(|n| meter.record_call(Duration::from_millis(100_000 + n * 200)));
        // 50 calls in ten seconds, and then none.
        for (ms, expected) in [(110_000, 5.0), (115_000, 2.5), (120_000, 0.0), (900_000, 0.0)] {
            assert!((rate(ms) - expected).abs() < 1e-9, "{} at {ms}", rate(ms));
        }
        meter.record_open(3);
        assert_eq!(meter.read(ShardId(1), Duration::ZERO).open, 3);
        meter.record_open(-1);
        assert_eq!(meter.read(ShardId(1), Duration::ZERO).open, 0);
    }
}
