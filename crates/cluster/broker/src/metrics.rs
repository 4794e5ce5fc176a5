//! The brokers' metrics.

use std::sync::LazyLock;

use everspan_types::TaskKind;
use prometheus::{IntCounterVec, IntGauge, register_int_counter_vec, register_int_gauge};

/// Tasks handed to workers.
pub(crate) static TASKS_STARTED: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Tasks handed to workers";
    register_int_counter_vec!("everspan_tasks_started_total", help, &["kind"]).ok()
});

/// Tasks that matched a waiting poll as soon as they were offered.
pub(crate) static TASKS_SYNC_MATCHED: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Tasks handed to workers whose poll was already waiting when the task was offered";
    register_int_counter_vec!("everspan_tasks_sync_matched_total", help, &["kind"]).ok()
});

/// Polls answered without a task.
pub(crate) static POLLS_EMPTY: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Polls that returned without a task";
    register_int_counter_vec!("everspan_polls_empty_total", help, &["kind"]).ok()
});

/// Polls sent to another partition of their queue.
pub(crate) static POLLS_LENT: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Polls forwarded to another partition of their task queue, where tasks waited";
    register_int_counter_vec!("everspan_polls_lent_total", help, &["kind"]).ok()
});

/// Queues in memory.
pub(crate) static QUEUES: LazyLock<Option<IntGauge>> = LazyLock::new(|| {
    let help = "Task queues in memory; each partition of a divided queue counts as one";
    register_int_gauge!("everspan_broker_queues", help).ok()
});

/// Counts one.
pub(crate) fn count(counter: &LazyLock<Option<IntCounterVec>>, kind: TaskKind) {
    if let Some(counter) = counter.as_ref() {
        counter.with_label_values(&[kind.name()]).inc();
    }
}

/// Counts tasks that reach a worker without a poll, in the reply to the start or completion that asked for
/// them.
pub fn count_eager(kind: TaskKind, tasks: usize) {
    if let Some(counter) = TASKS_STARTED.as_ref() {
        counter.with_label_values(&[kind.name()]).inc_by(tasks as u64);
    }
}
