//! Counts calls and polls by namespace. Users create the namespaces, so the number of labels has a bound.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use everspan_shard::{LabelLimiter, limited};
use everspan_types::TaskKind;
use prometheus::{HistogramVec, IntCounterVec, register_histogram_vec, register_int_counter_vec};

/// Most namespaces that have metrics of their own.
pub(crate) const NAMESPACES_MAX: usize = 200;

static SECONDS: LazyLock<Option<HistogramVec>> = LazyLock::new(|| {
    let help = "Time from an RPC's arrival to its response, by namespace";
    let buckets = vec![0.002, 0.01, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0, 70.0];
    register_histogram_vec!(
        "everspan_namespace_rpc_seconds",
        help,
        &["namespace", "method", "operation"],
        buckets
    )
    .ok()
});

static ERRORS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "RPCs that returned an error, by namespace";
    let labels = ["namespace", "method", "operation", "code"];
    register_int_counter_vec!("everspan_namespace_rpc_errors_total", help, &labels).ok()
});

static POLLS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Polls that returned with or without a task, by namespace";
    let labels = ["namespace", "kind", "result"];
    register_int_counter_vec!("everspan_namespace_polls_total", help, &labels).ok()
});

static OVERLOAD_REJECTIONS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Calls that were rejected because an overloaded node could not serve them in time";
    register_int_counter_vec!("everspan_overload_rejections_total", help, &["namespace"]).ok()
});

static LABELS: LazyLock<Arc<LabelLimiter>> = LazyLock::new(|| {
    let metrics =
        [limited(&SECONDS), limited(&ERRORS), limited(&POLLS), limited(&OVERLOAD_REJECTIONS)];
    LabelLimiter::new(NAMESPACES_MAX, &[], metrics)
});

/// The label of a namespace. The default is that of calls without a known one.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamespaceLabel(Arc<str>);

impl NamespaceLabel {
    /// The label of a namespace. The [`NAMESPACES_MAX`] busiest ones get their names.
    pub(crate) fn of(namespace: &str) -> Self {
        Self(LABELS.label(namespace).into())
    }

    /// Like [`Self::of`], for a new call, which makes its namespace count as busier.
    pub(crate) fn count_call(namespace: &str) -> Self {
        Self(LABELS.count(namespace, everspan_clock::now()).into())
    }

    pub(crate) fn record_overload_rejection(&self) {
        if let Some(rejections) = OVERLOAD_REJECTIONS.as_ref() {
            rejections.with_label_values(&[&*self.0]).inc();
        }
    }

    pub(crate) fn record_call(
        &self,
        (method, waits): (&str, bool),
        took: Duration,
        error: Option<tonic::Code>,
    ) {
        // Temporal's name, which keeps waits for a result out of latency alerts.
        let operation = match method {
            "GetWorkflowExecutionHistory" if waits => "PollWorkflowExecutionHistory",
            _ => method,
        };
        if let Some(seconds) = SECONDS.as_ref() {
            seconds.with_label_values(&[&*self.0, method, operation]).observe(took.as_secs_f64());
        }
        if let (Some(errors), Some(code)) = (ERRORS.as_ref(), error) {
            errors.with_label_values(&[&*self.0, method, operation, &format!("{code:?}")]).inc();
        }
    }

    pub(crate) fn record_poll(&self, kind: TaskKind, has_task: bool) {
        if let Some(polls) = POLLS.as_ref() {
            let result = if has_task { "task" } else { "empty" };
            polls.with_label_values(&[&*self.0, kind.name(), result]).inc();
        }
    }
}
