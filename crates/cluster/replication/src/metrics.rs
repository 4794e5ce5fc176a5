//! The log's metrics, in the default registry.

use std::sync::LazyLock;

use prometheus::{
    Histogram, IntCounter, IntGauge, exponential_buckets, histogram_opts, register_histogram,
    register_int_counter, register_int_gauge,
};

/// Number of accepted proposals.
pub(crate) static PROPOSALS: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    register_int_counter!("everspan_proposals_total", "Proposals to Raft groups").ok()
});

/// Bytes of accepted proposals, before compression.
pub(crate) static PROPOSED_BYTES: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help = "Bytes of proposals to Raft groups, before the log compresses them";
    register_int_counter!("everspan_proposed_bytes_total", help).ok()
});

/// Time of one write and its fsync.
pub(crate) static WRITE_SECONDS: LazyLock<Option<Histogram>> = LazyLock::new(|| {
    let buckets = exponential_buckets(0.000_05, 2.0, 16).ok()?;
    register_histogram!(histogram_opts!(
        "everspan_log_write_seconds",
        "Time of one write of the log and its fsync, for all Raft groups together",
        buckets
    ))
    .ok()
});

/// Entries per fsync.
pub(crate) static BATCH_ENTRIES: LazyLock<Option<Histogram>> = LazyLock::new(|| {
    let buckets = exponential_buckets(1.0, 2.0, 14).ok()?;
    register_histogram!(histogram_opts!(
        "everspan_log_batch_entries",
        "Entries in one write of the log",
        buckets
    ))
    .ok()
});

/// Bytes of entries in memory.
static MEMORY_BYTES: LazyLock<Option<IntGauge>> = LazyLock::new(|| {
    let help =
        "Bytes of log entries in memory: not yet in a checkpoint, or kept for lagging replicas";
    register_int_gauge!("everspan_log_memory_bytes", help).ok()
});

pub(crate) fn set_memory_bytes(bytes: usize) {
    if let Some(gauge) = MEMORY_BYTES.as_ref() {
        gauge.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

static RETAINED_BYTES: LazyLock<Option<IntGauge>> = LazyLock::new(|| {
    let help = "Disk space of log entries that are retained for lagging replicas";
    register_int_gauge!("everspan_log_retained_bytes", help).ok()
});

pub(crate) fn set_retained_bytes(bytes: u64) {
    if let Some(gauge) = RETAINED_BYTES.as_ref() {
        gauge.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

/// Bytes sent to other nodes.
static SENT_BYTES: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help = "Bytes that the log sent to other nodes, without copies of shards";
    register_int_counter!("everspan_log_sent_bytes_total", help).ok()
});

pub(crate) fn add_sent_bytes(bytes: usize) {
    if let Some(counter) = SENT_BYTES.as_ref() {
        counter.inc_by(bytes as u64);
    }
}

/// Messages sent to other nodes.
static SENT_MESSAGES: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help = "Messages that the log sent to other nodes";
    register_int_counter!("everspan_log_sent_messages_total", help).ok()
});

pub(crate) fn add_sent_messages(count: usize) {
    if let Some(counter) = SENT_MESSAGES.as_ref().filter(|_| count > 0) {
        counter.inc_by(count as u64);
    }
}

/// Number of replicas on this node that are asleep because their group is idle.
static ASLEEP: LazyLock<Option<IntGauge>> = LazyLock::new(|| {
    let help = "Replicas of idle shards, which send no Raft messages";
    register_int_gauge!("everspan_replicas_asleep", help).ok()
});

pub(crate) fn set_asleep(count: usize) {
    if let Some(gauge) = ASLEEP.as_ref() {
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

/// 1 while the log refuses writes.
static STALLED: LazyLock<Option<IntGauge>> = LazyLock::new(|| {
    register_int_gauge!("everspan_log_stalled", "1 while the log cannot be written").ok()
});

/// Registers all metrics, so they are visible from the start.
pub(crate) fn register() {
    LazyLock::force(&PROPOSALS);
    LazyLock::force(&PROPOSED_BYTES);
    LazyLock::force(&SENT_MESSAGES);
    LazyLock::force(&WRITE_SECONDS);
    LazyLock::force(&BATCH_ENTRIES);
    set_stalled(false);
    set_memory_bytes(0);
    set_retained_bytes(0);
    set_asleep(0);
    add_sent_bytes(0);
}

pub(crate) fn set_stalled(is_stalled: bool) {
    if let Some(gauge) = STALLED.as_ref() {
        gauge.set(i64::from(is_stalled));
    }
}
