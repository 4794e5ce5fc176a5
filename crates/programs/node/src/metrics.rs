//! Metrics of the node's process and configuration.

use std::sync::LazyLock;

use prometheus::{IntCounter, IntCounterVec, register_int_counter, register_int_counter_vec};

static REFUSALS: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help = "Rejections of configured namespaces, search attributes or concurrency limits";
    register_int_counter!("everspan_configuration_refusals_total", help).ok()
});

/// Records that the node serves without something that its configuration creates.
pub(crate) fn configuration_refused() {
    if let Some(counter) = REFUSALS.as_ref() {
        counter.inc();
    }
}

static PANICS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Panics that failed one request or one change of a run";
    register_int_counter_vec!("everspan_panics_total", help, &["scope"]).ok()
});

static DROPPED_LINES: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help = "Log lines that were dropped because standard error was blocked";
    register_int_counter!("everspan_log_lines_dropped_total", help).ok()
});

pub(crate) fn count_panic(scope: &str) {
    if let Some(counter) = PANICS.as_ref() {
        counter.with_label_values(&[scope]).inc();
    }
}

pub(crate) fn count_dropped_lines(lines: u64) {
    if let Some(counter) = DROPPED_LINES.as_ref() {
        counter.inc_by(lines);
    }
}
