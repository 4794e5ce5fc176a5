//! Counts the workflows that close on this node's shards, and logs those that fail. Users choose the names in the
//! metric labels, so the number of label values is limited.
//!
//! The counters include each failed attempt of a workflow with a retry policy. They miss runs that close during a
//! leader change or after a node's last scrape, and runs that closed on another server.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
    time::Duration,
};

use everspan_execution::state::Info;
use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_types::{
    AllowedRate, NamespaceId, RateLimiter, RunId, Time,
    failure::{FailureRecord, shorten},
    statistics::{OTHER_TYPES, SeriesKind, failure_name},
};
use everspan_visibility::status_name;
use parking_lot::Mutex;
use prometheus::{HistogramVec, IntCounterVec, register_histogram_vec, register_int_counter_vec};
use tracing::warn;

use super::{
    label_limits::{LabelLimiter, NAMESPACES_MAX, SEPARATOR, limited},
    unsent_statistics::UnsentStatistics,
};

/// Rate limit for a namespace's log lines about failures. `LOG_BURST` is how long unused lines accumulate.
const LOG_RATE: AllowedRate = AllowedRate::Every(Duration::from_secs(10));
const LOG_BURST: Duration = Duration::from_secs(90);

static CLOSED: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Runs of workflows that closed on this node's shards";
    let labels = ["namespace", "workflow_type", "status"];
    register_int_counter_vec!("everspan_closed_workflows_total", help, &labels).ok()
});

static DURATION: LazyLock<Option<HistogramVec>> = LazyLock::new(|| {
    let help = "Duration of the runs of workflows that closed on this node's shards";
    let labels = ["namespace", "workflow_type"];
    let buckets = vec![
        0.1,
        0.25,
        0.5,
        1.0,
        2.5,
        5.0,
        15.0,
        60.0,
        300.0,
        900.0,
        3_600.0,
        21_600.0,
        86_400.0,
        604_800.0,
        2_592_000.0,
    ];
    register_histogram_vec!("everspan_workflow_seconds", help, &labels, buckets).ok()
});

static FAILURES: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Runs of workflows that failed or timed out on this node's shards";
    let labels = ["namespace", "workflow_type", "step", "error_type"];
    register_int_counter_vec!("everspan_workflow_failures_total", help, &labels).ok()
});

static TYPES: LazyLock<Arc<LabelLimiter>> = LazyLock::new(|| {
    let metrics = [limited(&CLOSED), limited(&DURATION), limited(&FAILURES)];
    LabelLimiter::new(NAMESPACES_MAX, &["workflow_type"], metrics)
});

static ERRORS: LazyLock<Arc<LabelLimiter>> = LazyLock::new(|| {
    let labels = &["workflow_type", "step", "error_type"];
    LabelLimiter::new(NAMESPACES_MAX, labels, [limited(&FAILURES)])
});

static LOGS: Mutex<BTreeMap<NamespaceId, FailureLog>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct FailureLog {
    rate: RateLimiter,
    /// The number of workflow failures that were not logged since the namespace's last log line.
    omitted: u64,
}

/// Applies the rate limit of a namespace's log. If this failure may be logged, returns the number of failures omitted
/// since the last line.
fn take_line(namespace: NamespaceId, now: Time) -> Option<u64> {
    let mut logs = LOGS.lock();
    if logs.len() >= NAMESPACES_MAX && !logs.contains_key(&namespace) {
        logs.retain(|_, log| log.rate.ready(LOG_RATE) > now);
    }
    let log = logs.entry(namespace).or_default();
    if log.rate.ready(LOG_RATE) > now {
        log.omitted += 1;
        return None;
    }
    log.rate.take(LOG_RATE, LOG_BURST, now);
    Some(std::mem::take(&mut log.omitted))
}

/// A run of a workflow that has closed.
#[derive(Debug)]
pub struct ClosedWorkflow {
    namespace_id: NamespaceId,
    namespace: String,
    workflow_type: String,
    status: i32,
    run_id: RunId,
    /// How long it ran, without the delay before its first workflow task.
    duration: Duration,
    /// The workflow ID and the failure, if the run failed.
    failure: Option<Box<(String, FailureRecord)>>,
}

impl ClosedWorkflow {
    pub(crate) fn new(info: &Info, failure: Option<FailureRecord>) -> Self {
        Self {
            namespace_id: info.namespace,
            namespace: info.namespace_name.clone(),
            workflow_type: shorten(&info.workflow_type),
            status: info.status,
            run_id: info.run_id,
            duration: info.close_time.map_or(Duration::ZERO, |closed| {
                closed.since(info.start_time.max(info.execution_time))
            }),
            failure: failure.map(|record| Box::new((info.workflow_id.clone(), record))),
        }
    }

    /// Adds the run to the statistics of its type, and to those of its cause of failure.
    pub(crate) fn count(&self, now: Time, statistics: &mut UnsentStatistics) {
        let namespace = statistics.of(self.namespace_id);
        let totals = namespace.totals(now, SeriesKind::Workflow, &self.workflow_type);
        match Status::try_from(self.status) {
            Ok(Status::Completed | Status::ContinuedAsNew) => {
                totals.completed += 1;
                totals.durations.record(self.duration);
            }
            Ok(Status::Failed | Status::TimedOut) => totals.failed += 1,
            _ => totals.stopped += 1,
        }
        if let Some((_, record)) = self.failure.as_deref() {
            let name = failure_name(&self.workflow_type, &record.step, &record.error_type);
            namespace.totals(now, SeriesKind::Failure, &name).failed += 1;
        }
    }

    /// Counts the run, and logs its failure. Error messages are not logged, because erasing a run cannot remove them
    /// from the log.
    pub(crate) fn report(&self, now: Time) {
        let [namespace, workflow_type] =
            TYPES.count_name(&self.namespace, &self.workflow_type, now);
        let status = status_name(self.status);
        if let Some(closed) = CLOSED.as_ref() {
            closed.with_label_values(&[namespace, workflow_type, status]).inc();
        }
        if let Some(duration) = DURATION.as_ref() {
            duration
                .with_label_values(&[namespace, workflow_type])
                .observe(self.duration.as_secs_f64());
        }
        let Some((workflow_id, record)) = self.failure.as_deref() else { return };
        let (step, error_type) = (record.step.as_str(), record.error_type.as_str());
        let error = [workflow_type, step, error_type].join(SEPARATOR);
        let labels = match ERRORS.count_name(namespace, &error, now) {
            [namespace, OTHER_TYPES] => [namespace, workflow_type, OTHER_TYPES, OTHER_TYPES],
            [namespace, _] => [namespace, workflow_type, step, error_type],
        };
        if let Some(failures) = FAILURES.as_ref() {
            failures.with_label_values(&labels).inc();
        }
        if let Some(omitted) = take_line(self.namespace_id, now) {
            warn!(namespace = self.namespace.as_str(), workflow_type = self.workflow_type.as_str(),
                workflow_id = workflow_id.as_str(), run_id = %self.run_id, status, step, error_type,
                cause = record.cause.as_str(), omitted, "a workflow failed");
        }
    }
}
