//! The metrics of a continuous backup. Only a node with backup storage exports them.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use parking_lot::Mutex;
use prometheus::{
    Gauge, Histogram, IntCounter, IntCounterVec, IntGauge,
    core::{Collector, Desc},
    proto::MetricFamily,
    register_histogram, register_int_counter, register_int_counter_vec, register_int_gauge,
};

use super::peer_requests::Freshness;

/// The kind of an uploaded object, as a metric label.
#[derive(Clone, Copy, Debug)]
pub(super) enum ObjectKind {
    Manifest,
    Segment,
    ShardSnapshot,
    Meta,
}

/// The kind of work that failed, as a metric label.
#[derive(Clone, Copy, Debug)]
pub(super) enum FailedWork {
    Round,
    ShardSnapshot,
    Upkeep,
}

const OBJECT_KINDS: [&str; 4] = ["manifest", "segment", "base", "meta"];
const FAILED_WORKS: [&str; 3] = ["round", "base", "upkeep"];

pub(super) struct Metrics {
    objects: IntCounterVec,
    bytes: IntCounterVec,
    failures: IntCounterVec,
    pub(super) void_cuts: IntCounter,
    pub(super) gaps: IntCounter,
    pub(super) losses: IntCounter,
    cuts: Histogram,
    pub(super) kept_log_bytes: IntGauge,
    kept_log_bytes_max: IntGauge,
    pub(super) blocked: IntGauge,
}

static METRICS: LazyLock<Option<Metrics>> = LazyLock::new(|| Metrics::register().ok());

impl Metrics {
    fn register() -> prometheus::Result<Self> {
        let this = Self {
            objects: register_int_counter_vec!(
                "everspan_backup_objects_total",
                "Objects that this node wrote to the backup storage",
                &["kind"]
            )?,
            bytes: register_int_counter_vec!(
                "everspan_backup_written_bytes_total",
                "Stored bytes of the objects that this node wrote to the backup storage",
                &["kind"]
            )?,
            failures: register_int_counter_vec!(
                "everspan_backup_failures_total",
                "Failures of the backup while this node coordinated it",
                &["work"]
            )?,
            void_cuts: register_int_counter!(
                "everspan_backup_void_cuts_total",
                "Attempts to create a restore point that this node had to repeat"
            )?,
            gaps: register_int_counter!(
                "everspan_backup_gaps_total",
                "Times that a shard needed a new snapshot because log entries were dropped before their backup"
            )?,
            losses: register_int_counter!(
                "everspan_backup_losses_total",
                "Times that this node found a needed object of the backup missing or damaged"
            )?,
            cuts: register_histogram!(
                "everspan_backup_hold_seconds",
                "Time that commits on all shards were paused to create a restore point",
                vec![0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0]
            )?,
            kept_log_bytes: register_int_gauge!(
                "everspan_backup_kept_log_bytes",
                "Bytes of entries that this node's log keeps only for the backup"
            )?,
            kept_log_bytes_max: register_int_gauge!(
                "everspan_backup_kept_log_bytes_max",
                "Log size in bytes above which this node drops entries that are not backed up yet"
            )?,
            blocked: register_int_gauge!(
                "everspan_backup_blocked",
                "1 on the coordinator while the backup storage has the backup of another cluster"
            )?,
        };
        for kind in OBJECT_KINDS {
            this.objects.with_label_values(&[kind]);
            this.bytes.with_label_values(&[kind]);
        }
        for work in FAILED_WORKS {
            this.failures.with_label_values(&[work]);
        }
        Ok(this)
    }
}

/// Computes the age of the newest restore point at each scrape, so that it grows even if the backup's tasks hang.
struct AgeCollector {
    gauge: Gauge,
    freshness: Arc<Mutex<Option<Freshness>>>,
}

impl Collector for AgeCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.gauge.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let Some(freshness) = *self.freshness.lock() else { return Vec::new() };
        self.gauge.set(freshness.age(everspan_clock::now()).as_secs_f64());
        self.gauge.collect()
    }
}

/// Registers all metrics, so they are visible from the start.
pub(super) fn register(freshness: Arc<Mutex<Option<Freshness>>>, kept_log_bytes_max: usize) {
    update(|m| m.kept_log_bytes_max.set(i64::try_from(kept_log_bytes_max).unwrap_or(i64::MAX)));
    let help = "Age of the newest restore point; near 0 while all changes are backed up";
    if let Ok(gauge) = Gauge::new("everspan_backup_age_seconds", help) {
        // This fails only for a second node in one process.
        let _ = prometheus::register(Box::new(AgeCollector { gauge, freshness }));
    }
}

pub(super) fn update(change: impl FnOnce(&Metrics)) {
    if let Some(metrics) = &*METRICS {
        change(metrics);
    }
}

pub(super) fn count_object(kind: ObjectKind, bytes: u64) {
    let label = [OBJECT_KINDS[kind as usize]];
    update(|metrics| {
        metrics.objects.with_label_values(&label).inc();
        metrics.bytes.with_label_values(&label).inc_by(bytes);
    });
}

pub(super) fn count_failure(work: FailedWork) {
    update(|metrics| metrics.failures.with_label_values(&[FAILED_WORKS[work as usize]]).inc());
}

pub(super) fn observe_hold(took: Duration) {
    update(|metrics| metrics.cuts.observe(took.as_secs_f64()));
}
