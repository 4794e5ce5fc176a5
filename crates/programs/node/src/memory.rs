//! Chooses the node's memory budget, and measures the process against it.
//!
//! The node returns free pages to the operating system within seconds, and immediately above 68% of its budget. It does
//! not use transparent huge pages. With large payloads and a budget of 256 MiB or less, a shard split can exceed the
//! budget by a tenth.

use std::{ffi::c_long, io, time::Duration};

use everspan_config::{Config, MEMORY_BYTES_MIN};
use everspan_memory::{Pressure, budget, machine};
use mimalloc::sys::{mi_option_arena_purge_mult, mi_option_purge_delay};
use parking_lot::Mutex;
use tracing::{info, warn};

/// The budget on a system that does not report its memory.
const UNKNOWN_MACHINE: usize = 4 << 30;
/// Intervals between two measurements, while the node's use of memory changes and while it does not.
const SAMPLE_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// What a node's settings become within its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryPlan {
    pub(crate) budget: usize,
    pub(crate) cache_bytes: u64,
    /// Most bytes of all shards' filters of workflow IDs.
    pub(crate) filter_bytes_max: usize,
    pub(crate) lag_bytes_max: usize,
    /// Most bytes of entries that the log keeps for a continuous backup; 0 without a store.
    pub(crate) kept_bytes_max: usize,
    /// Most cores that get threads by default. Each thread has a heap of its own.
    pub(crate) cores_max: usize,
}

impl MemoryPlan {
    /// `available` is the memory of the machine or the container, if known.
    pub(crate) fn of(config: &Config, available: Option<usize>) -> Self {
        let budget = match (config.node.memory_bytes, available) {
            (0, Some(available)) => (available / 4 * 3).max(MEMORY_BYTES_MIN),
            (0, None) => UNKNOWN_MACHINE,
            (configured, _) => configured,
        };
        Self {
            budget,
            cache_bytes: config.storage.cache_bytes.min(budget as u64 / 12),
            filter_bytes_max: budget / 16,
            // The log keeps four times as much while replicas copy rows.
            lag_bytes_max: config.cluster.lag_bytes_max.min(budget / 24),
            kept_bytes_max: config.store_url().map_or(0, |_| {
                usize::try_from(config.backup.log_bytes_max).unwrap_or(usize::MAX).min(budget / 6)
            }),
            cores_max: (budget / MEMORY_BYTES_MIN).max(2),
        }
    }

    /// Sets the budget of the process, and keeps measuring against it.
    pub(crate) fn apply(config: &Config) -> io::Result<Self> {
        static IS_MEASURING: Mutex<bool> = Mutex::new(false);
        let available = machine::limit();
        let plan = Self::of(config, available);
        if available.is_some_and(|available| available < plan.budget) {
            warn!(
                memory_bytes = plan.budget,
                available, "the memory budget exceeds the memory of the machine or container"
            );
        }
        budget().set_limit(plan.budget);
        let mut is_measuring = IS_MEASURING.lock();
        if !*is_measuring {
            // A thread of its own, since a node that is short of memory is busy.
            std::thread::Builder::new().name("memory".into()).spawn(measure)?;
            *is_measuring = true;
        }
        Ok(plan)
    }
}

/// The memory that this node may use with these settings, in bytes.
#[must_use]
pub fn memory_budget(config: &Config) -> usize {
    MemoryPlan::of(config, machine::limit()).budget
}

/// How long the allocator keeps free pages. A page that it has returned costs a fault at its next use.
fn purge_delay_ms(pressure: Pressure) -> c_long {
    match pressure {
        Pressure::None => 1_000,
        Pressure::Evict => 100,
        Pressure::Throttle | Pressure::Refuse => 0,
    }
}

/// By itself, the allocator looks for free pages only when it gives one up, which an idle node may not do for hours.
fn return_free_memory(pressure: Pressure, delay_ms_max: c_long) {
    let delay_ms = purge_delay_ms(pressure).min(delay_ms_max);
    let is_shorter = delay_ms < mimalloc::option_get(mi_option_purge_delay);
    mimalloc::option_set(mi_option_purge_delay, delay_ms);
    mimalloc::collect(is_shorter);
}

fn measure() {
    // From MIMALLOC_PURGE_DELAY, if that is set.
    let delay_ms_max = mimalloc::option_get(mi_option_purge_delay);
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
    let (mut before, mut has_reported) = (0, false);
    while let Some(resident) = machine::resident() {
        budget().record_resident(resident);
        let pressure = budget().pressure();
        if pressure >= Pressure::Throttle && !has_reported {
            let memory_bytes = budget().limit();
            info!(
                resident,
                memory_bytes, "memory is short: large calls wait, and new ones may be rejected"
            );
        }
        has_reported = pressure >= if has_reported { Pressure::Evict } else { Pressure::Throttle };
        let is_changing = resident.abs_diff(before) > budget().limit() / 1_000;
        let is_steady = !is_changing && pressure == Pressure::None;
        before = resident;
        return_free_memory(pressure, delay_ms_max);
        std::thread::sleep(SAMPLE_INTERVALS.0);
        if is_steady {
            budget().wait_for_growth(SAMPLE_INTERVALS.1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_plan_scales_with_container_limit_and_is_capped_by_settings() {
        let mut config = Config::default();
        let small = MemoryPlan::of(&config, Some(2 << 30));
        assert_eq!((small.budget, small.cache_bytes), (1_536 << 20, 128 << 20));
        assert_eq!((small.lag_bytes_max, small.cores_max), (64 << 20, 12));
        let large = MemoryPlan::of(&config, Some(64 << 30));
        assert_eq!(large.cache_bytes, config.storage.cache_bytes);
        assert_eq!(large.lag_bytes_max, config.cluster.lag_bytes_max);
        assert_eq!(MemoryPlan::of(&config, Some(1 << 20)).budget, MEMORY_BYTES_MIN);
        config.node.memory_bytes = 512 << 20;
        assert_eq!(MemoryPlan::of(&config, Some(64 << 30)).budget, 512 << 20);
    }
}
