//! Metrics of the work on this node's shards: how long tasks and schedules wait, and how attempts end.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use everspan_execution::{AttemptOutcome, Measurement};
use everspan_proto::enums::TimeoutType;
use everspan_types::{TaskKind, Time, failure::shortened};
use prometheus::{HistogramVec, IntCounterVec, register_histogram_vec, register_int_counter_vec};

use super::label_limits::{LabelLimiter, NAMESPACES_MAX, limited};

/// Bucket limits in seconds, for waits and attempts.
const BUCKETS: [f64; 14] =
    [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0, 300.0, 900.0, 3_600.0, 21_600.0];

const OUTCOMES: [(AttemptOutcome, &str); 4] = [
    (AttemptOutcome::Completed, "completed"),
    (AttemptOutcome::Failed, "failed"),
    (AttemptOutcome::TimedOut, "timed_out"),
    (AttemptOutcome::Canceled, "canceled"),
];

static TASK_WAIT: LazyLock<Option<HistogramVec>> = LazyLock::new(|| {
    let help = "Time from the scheduling of a task until a worker takes it";
    let labels = ["namespace", "queue", "kind"];
    register_histogram_vec!("everspan_task_wait_seconds", help, &labels, BUCKETS.to_vec()).ok()
});

static ATTEMPTS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Attempts of activities that ended on this node's shards";
    let labels = ["namespace", "activity_type", "outcome"];
    register_int_counter_vec!("everspan_activity_attempts_total", help, &labels).ok()
});

static ATTEMPT_DURATION: LazyLock<Option<HistogramVec>> = LazyLock::new(|| {
    let (help, labels) = ("Duration of those attempts", ["namespace", "activity_type"]);
    register_histogram_vec!("everspan_activity_attempt_seconds", help, &labels, BUCKETS.to_vec())
        .ok()
});

static SCHEDULE_DELAY: LazyLock<Option<HistogramVec>> = LazyLock::new(|| {
    let help = "Time from when an action of a schedule is due until it starts its workflow";
    register_histogram_vec!(
        "everspan_schedule_delay_seconds",
        help,
        &["namespace"],
        BUCKETS.to_vec()
    )
    .ok()
});

static TIMEOUTS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Attempts of activities and workflow tasks that timed out on this node's shards";
    let labels = ["namespace", "kind", "timeout"];
    register_int_counter_vec!("everspan_task_timeouts_total", help, &labels).ok()
});

static QUEUES: LazyLock<Arc<LabelLimiter>> =
    LazyLock::new(|| LabelLimiter::new(NAMESPACES_MAX, &["queue"], [limited(&TASK_WAIT)]));

static ACTIVITY_TYPES: LazyLock<Arc<LabelLimiter>> = LazyLock::new(|| {
    let metrics = [limited(&ATTEMPTS), limited(&ATTEMPT_DURATION)];
    LabelLimiter::new(NAMESPACES_MAX, &["activity_type"], metrics)
});

static SCHEDULES: LazyLock<Arc<LabelLimiter>> =
    LazyLock::new(|| LabelLimiter::new(NAMESPACES_MAX, &[], [limited(&SCHEDULE_DELAY)]));

static TIMED_OUT: LazyLock<Arc<LabelLimiter>> =
    LazyLock::new(|| LabelLimiter::new(NAMESPACES_MAX, &[], [limited(&TIMEOUTS)]));

fn observe(histogram: &Option<HistogramVec>, labels: &[&str], duration: Duration) {
    if let Some(histogram) = histogram {
        histogram.with_label_values(labels).observe(duration.as_secs_f64());
    }
}

/// Adds the measurements of a committed change to the metrics.
pub(crate) fn record(now: Time, namespace: &str, measurements: &[Measurement]) {
    let record_wait = |kind: TaskKind, queue: &str, wait: Duration| {
        let queue = shortened(queue);
        let [namespace, queue] = QUEUES.count_name(namespace, &queue, now);
        observe(&TASK_WAIT, &[namespace, queue, kind.name()], wait);
    };
    for measurement in measurements {
        match measurement {
            Measurement::RunStarted { .. } => {}
            Measurement::WorkflowTaskStarted { queue, wait, .. } => {
                record_wait(TaskKind::Workflow, queue, *wait);
            }
            Measurement::AttemptStarted { queue, wait, .. } => {
                record_wait(TaskKind::Activity, queue, *wait);
            }
            Measurement::AttemptEnded { activity_type, outcome, duration } => {
                let name = shortened(activity_type);
                let [namespace, name] = ACTIVITY_TYPES.count_name(namespace, &name, now);
                observe(&ATTEMPT_DURATION, &[namespace, name], *duration);
                let Some(attempts) = ATTEMPTS.as_ref() else { continue };
                // All series begin together, so that `increase` sees the first failure after a success.
                for (each, label) in OUTCOMES {
                    let series = attempts.with_label_values(&[namespace, name, label]);
                    series.inc_by((each == *outcome).into());
                }
            }
            Measurement::ScheduleStarted { delay } => {
                observe(&SCHEDULE_DELAY, &[SCHEDULES.count(namespace, now)], *delay);
            }
        }
    }
}

/// Counts an attempt that has timed out.
pub(crate) fn count_timeout(now: Time, namespace: &str, task: TaskKind, kind: TimeoutType) {
    let Some(counter) = TIMEOUTS.as_ref() else { return };
    let timeout = kind.as_str_name().trim_start_matches("TIMEOUT_TYPE_").to_ascii_lowercase();
    counter.with_label_values(&[TIMED_OUT.count(namespace, now), task.name(), &timeout]).inc();
}
