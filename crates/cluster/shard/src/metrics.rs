//! Metrics of the shards on a node.

use std::{collections::BTreeMap, sync::LazyLock, time::Duration};

use everspan_types::NamespaceId;
use parking_lot::Mutex;
use prometheus::{
    Histogram, IntCounter, IntCounterVec, IntGauge, register_histogram, register_int_counter,
    register_int_counter_vec, register_int_gauge,
};

macro_rules! gauge {
    ($name:ident, $metric:literal, $help:literal) => {
        pub(crate) static $name: LazyLock<Option<IntGauge>> =
            LazyLock::new(|| register_int_gauge!($metric, $help).ok());
    };
}

gauge!(OPEN_EXECUTIONS, "everspan_open_executions", "Open runs on this node's shards");
gauge!(EXECUTION_ACTORS, "everspan_execution_actors", "Loaded runs");
gauge!(SHARD_ACTORS, "everspan_shard_actors", "Shards led by this node");

/// Duration of checkpoints.
pub(crate) static CHECKPOINT_SECONDS: LazyLock<Option<Histogram>> = LazyLock::new(|| {
    register_histogram!("everspan_checkpoint_seconds", "Time to write a checkpoint").ok()
});

static TURN_WAIT_SECONDS: LazyLock<Option<Histogram>> = LazyLock::new(|| {
    let help =
        "Time that a call was queued by fair scheduling between namespaces, if it had to wait";
    let buckets = vec![0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0];
    register_histogram!("everspan_turn_wait_seconds", help, buckets).ok()
});

/// Records how long fair scheduling queued a call.
pub(crate) fn record_turn_wait(wait: Duration) {
    if let Some(histogram) = TURN_WAIT_SECONDS.as_ref() {
        histogram.observe(wait.as_secs_f64());
    }
}

static PERMIT_WAIT_SECONDS: LazyLock<Option<Histogram>> = LazyLock::new(|| {
    let help = "Time from the request for a permit of a concurrency limit to its grant";
    let buckets = vec![0.01, 0.05, 0.25, 1.0, 5.0, 30.0, 120.0, 600.0, 3_600.0, 21_600.0, 86_400.0];
    register_histogram!("everspan_concurrency_wait_seconds", help, buckets).ok()
});

/// Records how long a request waited for its permit.
pub(crate) fn record_permit_wait(wait: Duration) {
    if let Some(histogram) = PERMIT_WAIT_SECONDS.as_ref() {
        histogram.observe(wait.as_secs_f64());
    }
}

/// The numbers of holders of, and waiters for, the permits of one or more concurrency limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PermitCounts {
    pub holders: u64,
    pub waiters: u64,
}

static PERMITS: Mutex<BTreeMap<NamespaceId, PermitCounts>> = Mutex::new(BTreeMap::new());

/// Updates a namespace's numbers of permit holders and waiters, after those of one of its concurrency limits changed
/// from `old` to `new`.
pub(crate) fn replace_permits(namespace: NamespaceId, old: PermitCounts, new: PermitCounts) {
    let mut all = PERMITS.lock();
    let sum = all.entry(namespace).or_default();
    sum.holders = (sum.holders + new.holders).saturating_sub(old.holders);
    sum.waiters = (sum.waiters + new.waiters).saturating_sub(old.waiters);
    if *sum == PermitCounts::default() {
        all.remove(&namespace);
    }
}

/// The numbers of permit holders and waiters on the shards that this process leads, for each namespace that has any.
#[must_use]
pub fn permit_counts() -> BTreeMap<NamespaceId, PermitCounts> {
    PERMITS.lock().clone()
}

static DAMAGED_ROWS: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help = "Damaged records that the node has read, at most one per second for each shard, and records \
        restored from spare copies or parity data";
    register_int_counter!("everspan_damaged_rows_total", help).ok()
});

/// Counts a damaged row.
pub(crate) fn count_damaged_row() {
    if let Some(counter) = DAMAGED_ROWS.as_ref() {
        counter.inc();
    }
}

/// Adds to the metric the damaged rows that the database repaired before any shard read them. Call it before each
/// scrape.
pub fn count_restored_rows() {
    if let Some(counter) = DAMAGED_ROWS.as_ref() {
        counter.inc_by(everspan_storage::take_restored_rows());
    }
}

static BROKEN_INVARIANTS: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help = "Changes that were rejected because they would break an invariant";
    register_int_counter!("everspan_broken_invariants_total", help).ok()
});

/// Counts a change that would break an invariant.
pub(crate) fn count_broken_invariant() {
    if let Some(counter) = BROKEN_INVARIANTS.as_ref() {
        counter.inc();
    }
}

static SIZE_WARNINGS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Warnings about large histories, events and memos";
    register_int_counter_vec!("everspan_size_warnings_total", help, &["kind"]).ok()
});

/// Counts a warning about a large history, event or memo.
pub(crate) fn count_size_warning(kind: &str) {
    if let Some(counter) = SIZE_WARNINGS.as_ref() {
        counter.with_label_values(&[kind]).inc();
    }
}

static EVICTION_TASKS: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help =
        "Tasks that made a worker drop a cached run after a restore, a promotion or a recovery";
    register_int_counter!("everspan_eviction_tasks_total", help).ok()
});

/// Counts a task that makes a worker drop a run from its cache.
pub(crate) fn count_eviction() {
    if let Some(counter) = EVICTION_TASKS.as_ref() {
        counter.inc();
    }
}

/// Registers the metrics that alerts read. An alert would miss an absent gauge, and the first increment of an absent
/// counter.
pub(crate) fn register() {
    for gauge in [&OPEN_EXECUTIONS, &EXECUTION_ACTORS, &SHARD_ACTORS] {
        LazyLock::force(gauge);
    }
    LazyLock::force(&CHECKPOINT_SECONDS);
    LazyLock::force(&DAMAGED_ROWS);
    LazyLock::force(&BROKEN_INVARIANTS);
    LazyLock::force(&EVICTION_TASKS);
    LazyLock::force(&TURN_WAIT_SECONDS);
    if let Some(counter) = SIZE_WARNINGS.as_ref() {
        for kind in ["history_events", "history_bytes", "blob", "memo"] {
            counter.with_label_values(&[kind]);
        }
    }
}

/// Adds to a gauge. The gauge is missing if its name was already registered.
pub(crate) fn add(gauge: &LazyLock<Option<IntGauge>>, n: i64) {
    if let Some(gauge) = gauge.as_ref() {
        gauge.add(n);
    }
}
