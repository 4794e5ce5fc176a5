//! Metrics of the work on this node's shards: how long tasks and schedules wait, and how activity attempts end.

use std::{sync::LazyLock, time::Duration};

use everspan_execution::{AttemptOutcome, Measurement};
use everspan_types::TaskKind;
use parking_lot::Mutex;
use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, register_histogram_vec,
    register_int_counter_vec,
};

use crate::label_limits::NamedSeries;

/// Bucket limits in seconds, for waits and attempts.
const BUCKETS: [f64; 14] =
    [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0, 300.0, 900.0, 3_600.0, 21_600.0];

static METRICS: LazyLock<Option<Mutex<ApplicationMetrics>>> =
    LazyLock::new(|| ApplicationMetrics::register().ok().map(Mutex::new));

struct ApplicationMetrics {
    task_wait: HistogramVec,
    attempts: IntCounterVec,
    attempt_duration: HistogramVec,
    schedule_delay: HistogramVec,
    workflow_queues: NamedSeries<Histogram>,
    activity_queues: NamedSeries<Histogram>,
    activity_types: NamedSeries<AttemptSeries>,
    schedules: NamedSeries<Histogram>,
}

/// The series of one activity type. All begin together, so that `increase` sees the first failure after a success.
struct AttemptSeries {
    completed: IntCounter,
    failed: IntCounter,
    timed_out: IntCounter,
    canceled: IntCounter,
    duration: Histogram,
}

impl AttemptSeries {
    fn counter(&self, outcome: AttemptOutcome) -> &IntCounter {
        match outcome {
            AttemptOutcome::Completed => &self.completed,
            AttemptOutcome::Failed => &self.failed,
            AttemptOutcome::TimedOut => &self.timed_out,
            AttemptOutcome::Canceled => &self.canceled,
        }
    }
}

impl ApplicationMetrics {
    fn register() -> prometheus::Result<Self> {
        Ok(Self {
            task_wait: register_histogram_vec!(
                "everspan_task_wait_seconds",
                "Time from the scheduling of a task until a worker takes it",
                &["namespace", "queue", "kind"],
                BUCKETS.to_vec()
            )?,
            attempts: register_int_counter_vec!(
                "everspan_activity_attempts_total",
                "Attempts of activities that ended on this node's shards",
                &["namespace", "activity_type", "outcome"]
            )?,
            attempt_duration: register_histogram_vec!(
                "everspan_activity_attempt_seconds",
                "Duration of those attempts",
                &["namespace", "activity_type"],
                BUCKETS.to_vec()
            )?,
            schedule_delay: register_histogram_vec!(
                "everspan_schedule_delay_seconds",
                "Time from when an action of a schedule is due until it starts its workflow",
                &["namespace"],
                BUCKETS.to_vec()
            )?,
            workflow_queues: NamedSeries::new(),
            activity_queues: NamedSeries::new(),
            activity_types: NamedSeries::new(),
            schedules: NamedSeries::new(),
        })
    }

    fn record_wait(&mut self, kind: TaskKind, names: (&str, &str), wait: Duration) {
        let queues = match kind {
            TaskKind::Workflow => &mut self.workflow_queues,
            _ => &mut self.activity_queues,
        };
        queues.with(
            names,
            |namespace, queue| self.task_wait.with_label_values(&[namespace, queue, kind.name()]),
            |series| series.observe(wait.as_secs_f64()),
        );
    }

    fn record(&mut self, namespace: &str, measurement: &Measurement) {
        match measurement {
            Measurement::RunStarted { .. } => {}
            Measurement::WorkflowTaskStarted { queue, wait, .. } => {
                self.record_wait(TaskKind::Workflow, (namespace, queue), *wait);
            }
            Measurement::AttemptStarted { queue, wait, .. } => {
                self.record_wait(TaskKind::Activity, (namespace, queue), *wait);
            }
            Measurement::AttemptEnded { activity_type, outcome, duration } => {
                let create = |namespace: &str, name: &str| {
                    let counter =
                        |outcome| self.attempts.with_label_values(&[namespace, name, outcome]);
                    AttemptSeries {
                        completed: counter("completed"),
                        failed: counter("failed"),
                        timed_out: counter("timed_out"),
                        canceled: counter("canceled"),
                        duration: self.attempt_duration.with_label_values(&[namespace, name]),
                    }
                };
                self.activity_types.with((namespace, activity_type), create, |series| {
                    series.counter(*outcome).inc();
                    series.duration.observe(duration.as_secs_f64());
                });
            }
            Measurement::ScheduleStarted { delay } => self.schedules.with(
                (namespace, ""),
                |namespace, _| self.schedule_delay.with_label_values(&[namespace]),
                |series| series.observe(delay.as_secs_f64()),
            ),
        }
    }
}

/// Adds the measurements of a committed change to the metrics.
pub(crate) fn record(namespace: &str, measurements: &[Measurement]) {
    let Some(metrics) = METRICS.as_ref() else { return };
    let mut metrics = metrics.lock();
    for measurement in measurements {
        metrics.record(namespace, measurement);
    }
}
