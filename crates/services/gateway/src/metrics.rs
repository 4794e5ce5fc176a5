//! The gateway's metrics: RPCs by method, namespaces, and the figures of the whole cluster.
//!
//! Backlogs are counted every 5 s and stuck executions every 10 s, or less often with tens of thousands of queues. An
//! empty queue reports 0 for a day. A shard that does not respond keeps its last values, and counts in
//! `everspan_uncounted_shards`.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Arc, LazyLock},
    time::Duration,
};

use everspan_memory::{Pool, budget};
use everspan_meta::ClusterMode;
use everspan_shard::{LabelLimiter, limited};
use everspan_types::{LimitKind, QueueKey, Time, Usage};
use parking_lot::Mutex;

use prometheus::{
    Gauge, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    core::Collector,
    exponential_buckets, histogram_opts,
    proto::{LabelPair, MetricFamily},
    register_gauge, register_histogram_vec, register_int_counter, register_int_counter_vec,
    register_int_gauge_vec,
};

use crate::{
    figures::OTHERS,
    namespace_metrics::{NAMESPACES_MAX, NamespaceLabel},
};

static REQUESTS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    register_int_counter_vec!("everspan_rpc_requests_total", "RPCs completed", &["method"]).ok()
});

static ERRORS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "RPCs that returned an error";
    register_int_counter_vec!("everspan_rpc_errors_total", help, &["method", "code"]).ok()
});

static SECONDS: LazyLock<Option<HistogramVec>> = LazyLock::new(|| {
    let buckets = exponential_buckets(0.000_25, 2.0, 18).ok()?;
    let help =
        "Time from an RPC's arrival to its response, including the time that polls wait for tasks";
    let options = histogram_opts!("everspan_rpc_seconds", help, buckets);
    register_histogram_vec!(options, &["method"]).ok()
});

static TIMER_DELAY: LazyLock<Option<Gauge>> = LazyLock::new(|| {
    let help = "Time for which the oldest due timer on this node's shards has not fired";
    register_gauge!("everspan_timer_delay_seconds", help).ok()
});

/// Records how late this node's timers are. Call it before each scrape.
pub(crate) fn record_timer_delay(delay: Duration) {
    if let Some(gauge) = TIMER_DELAY.as_ref() {
        gauge.set(delay.as_secs_f64());
    }
}

static IN_FLIGHT: LazyLock<Option<IntGaugeVec>> = LazyLock::new(|| {
    register_int_gauge_vec!("everspan_rpc_in_flight", "RPCs in progress", &["method"]).ok()
});

static ROLE: LazyLock<Option<IntGaugeVec>> = LazyLock::new(|| {
    let help = "1 for the cluster's role, and 0 for the other roles";
    register_int_gauge_vec!("everspan_cluster_role", help, &["role"]).ok()
});

/// Sets the gauge of the cluster's mode.
pub(crate) fn record_mode(mode: ClusterMode) {
    let Some(gauges) = ROLE.as_ref() else { return };
    for each in ClusterMode::ALL {
        gauges.with_label_values(&[each.name()]).set((each == mode).into());
    }
}

static AUDIT_MISSING: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help = "Lines that the audit log lacks, because its disk rejected them or did not respond";
    register_int_counter!("everspan_audit_lines_missing_total", help).ok()
});

/// Counts lines that are missing in the audit log.
pub(crate) fn audit_missing(lines: u64) {
    if let Some(counter) = AUDIT_MISSING.as_ref() {
        counter.inc_by(lines);
    }
}

static MEMORY_REFUSALS: LazyLock<Option<IntCounter>> = LazyLock::new(|| {
    let help = "Calls that the node rejected on arrival because it is short of memory";
    register_int_counter!("everspan_memory_refused_calls_total", help).ok()
});

pub(crate) fn refused_for_memory() {
    if let Some(counter) = MEMORY_REFUSALS.as_ref() {
        counter.inc();
    }
}

/// The node's budget of memory, and where the memory is.
fn memory() -> impl Iterator<Item = MetricFamily> {
    let single = |name, value: usize| gauge::<&str, 0>(name, [], [([], value as u64)]);
    let used = Pool::ALL.map(|pool| ([pool.name()], budget().used_bytes(pool) as u64));
    let used = used.into_iter().chain([(["other"], budget().other() as u64)]);
    let waiting = [Pool::Requests, Pool::Reads, Pool::Responses];
    let waiting = waiting.map(|pool| ([pool.name()], budget().waiting_claims(pool) as u64));
    let pressure = "Memory pressure. 0: none, 1: evicting caches, 2: delaying large calls, 3: rejecting new calls";
    let families = [
        single(("everspan_memory_budget_bytes", "The node's memory budget"), budget().limit()),
        single(("everspan_memory_pressure", pressure), budget().pressure() as usize),
        gauge(("everspan_memory_bytes", "The node's memory, by its use"), ["pool"], used),
        gauge(("everspan_memory_waiting_calls", "Calls that wait for memory"), ["pool"], waiting),
    ];
    families.into_iter().flatten()
}

static LIMITED: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Calls rejected because their namespace is over a limit";
    register_int_counter_vec!("everspan_limited_calls_total", help, &["namespace", "limit"]).ok()
});

static OPEN: LazyLock<Option<IntGaugeVec>> = LazyLock::new(|| {
    let help = "Open executions of a namespace on this node's shards";
    register_int_gauge_vec!("everspan_namespace_open_executions", help, &["namespace"]).ok()
});

static STORED: LazyLock<Option<IntGaugeVec>> = LazyLock::new(|| {
    let help = "Bytes of history of a namespace on this node's shards";
    register_int_gauge_vec!("everspan_namespace_stored_bytes", help, &["namespace"]).ok()
});

static FAULTS: LazyLock<Option<IntCounterVec>> = LazyLock::new(|| {
    let help = "Faults that this test server injected into the calls and tasks of its clients";
    register_int_counter_vec!("everspan_injected_faults_total", help, &["fault"]).ok()
});

/// Counts injected faults. A server that injects none does not have the metric.
pub(crate) fn count_injected_faults(fault: &str, count: u64) {
    if let Some(counter) = FAULTS.as_ref() {
        counter.with_label_values(&[fault]).inc_by(count);
    }
}

/// Counts a call that was refused because its namespace exceeds a limit.
pub(crate) fn count_limited_call(namespace: &str, kind: LimitKind) {
    static LABELS: LazyLock<Arc<LabelLimiter>> =
        LazyLock::new(|| LabelLimiter::new(NAMESPACES_MAX, &[], [limited(&LIMITED)]));
    let Some(counter) = LIMITED.as_ref() else { return };
    counter.with_label_values(&[LABELS.count(namespace, everspan_clock::now()), kind.name()]).inc();
}

/// Sets the usage gauges. Only the namespaces with the most bytes or the most open executions get their own labels.
pub(crate) fn record_usage(mut all: Vec<(String, Usage)>) {
    static NAMED: LazyLock<Mutex<HashSet<String>>> = LazyLock::new(Mutex::default);
    let (Some(open), Some(stored)) = (OPEN.as_ref(), STORED.as_ref()) else { return };
    let mut others = Usage::default();
    if all.len() > NAMESPACES_MAX {
        all.sort_unstable_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
        let mut rest = all.split_off(NAMESPACES_MAX / 2);
        rest.sort_unstable_by_key(|(_, usage)| std::cmp::Reverse(usage.open));
        let least = rest.split_off(NAMESPACES_MAX / 2);
        least.into_iter().for_each(|(_, usage)| others += usage);
        all.extend(rest);
    }
    let others = (!others.is_none()).then(|| (OTHERS.to_owned(), others));
    all.extend(others);
    // A scrape may run concurrently, so update the labels in place instead of clearing them first.
    let mut named = NAMED.lock();
    let mut gone = std::mem::take(&mut *named);
    for (name, usage) in all {
        open.with_label_values(&[&name]).set(usage.open);
        stored.with_label_values(&[&name]).set(usage.bytes);
        gone.remove(&name);
        named.insert(name);
    }
    for name in gone {
        for gauge in [open, stored] {
            // An earlier call created this label.
            let _ = gauge.remove_label_values(&[&name]);
        }
    }
}

/// All registered metrics, and `more`, which replace those of the same name.
pub(crate) fn gather_with(more: Vec<MetricFamily>) -> Vec<MetricFamily> {
    // An alert misses the first count of a counter that was absent.
    LazyLock::force(&AUDIT_MISSING);
    LazyLock::force(&MEMORY_REFUSALS);
    everspan_shard::count_restored_rows();
    let mut families = prometheus::gather();
    families.retain(|known| more.iter().all(|new| new.name() != known.name()));
    families.extend(more);
    families.extend(memory());
    families
}

/// A gauge with exactly these series, for one scrape. Series with the same labels are summed. None without any.
fn gauge<S: AsRef<str> + std::fmt::Debug, const N: usize>(
    (name, help): (&str, &str),
    labels: [&str; N],
    series: impl IntoIterator<Item = ([S; N], u64)>,
) -> Option<MetricFamily> {
    let gauge = IntGaugeVec::new(Opts::new(name, help), &labels).ok()?;
    for (values, value) in series {
        gauge.with_label_values(&values).add(i64::try_from(value).unwrap_or(i64::MAX));
    }
    gauge.collect().pop().filter(|family| !family.get_metric().is_empty())
}

/// Series by namespace and one more label. The namespaces with the largest values get their own labels.
fn by_namespace<'a>(mut series: Vec<(&'a str, &'a str, u64)>) -> BTreeMap<[&'a str; 2], u64> {
    series.sort_by_key(|(.., value)| std::cmp::Reverse(*value));
    let (mut named, mut totals) = (HashSet::new(), BTreeMap::new());
    for (namespace, label, value) in series {
        let is_named =
            named.contains(namespace) || (named.len() < NAMESPACES_MAX && named.insert(namespace));
        *totals.entry([if is_named { namespace } else { OTHERS }, label]).or_default() += value;
    }
    totals
}

/// Waiting tasks by queue.
pub(crate) fn backlog<'a>(
    queues: impl Iterator<Item = (&'a QueueKey, &'a u64)>,
) -> Option<MetricFamily> {
    let help = "Tasks of the whole cluster that wait for a worker, on the node that leads the metadata Raft group";
    by_queue(("everspan_task_backlog", help), queues)
}

/// The age of the oldest waiting task by queue.
pub(crate) fn backlog_ages<'a>(
    queues: impl Iterator<Item = (&'a QueueKey, &'a u64)>,
) -> Option<MetricFamily> {
    let help = "Age of the oldest task that waits for a worker, on the node that leads the metadata Raft group";
    by_queue(("everspan_task_backlog_age_seconds", help), queues)
}

fn by_queue<'a>(
    name_and_help: (&str, &str),
    queues: impl Iterator<Item = (&'a QueueKey, &'a u64)>,
) -> Option<MetricFamily> {
    let labels = |queue: &QueueKey| {
        [queue.namespace.to_string(), queue.name.clone(), queue.kind.name().to_owned()]
    };
    let series = queues.map(|(queue, value)| (labels(queue), *value));
    gauge(name_and_help, ["namespace_id", "queue", "kind"], series)
}

/// Stuck executions by namespace and cause.
pub(crate) fn stuck(series: Vec<(&str, &str, u64)>) -> Option<MetricFamily> {
    let help =
        "Stuck executions of the whole cluster, on the node that leads the metadata Raft group";
    gauge(("everspan_stuck_executions", help), ["namespace", "cause"], by_namespace(series))
}

/// Paused executions by namespace and cause, each with their number and the time of the earliest pause.
pub(crate) fn paused(
    series: &[(&str, &str, (u64, Time))],
) -> impl Iterator<Item = MetricFamily> + use<> {
    let family = |name_and_help, value: fn((u64, Time)) -> u64| {
        let series = series.iter().map(|(namespace, cause, all)| (*namespace, *cause, value(*all)));
        gauge(name_and_help, ["namespace", "cause"], by_namespace(series.collect()))
    };
    let help = "Paused executions and stopped schedules of the whole cluster, on the node that leads the \
                metadata Raft group";
    let counts = family(("everspan_paused_executions", help), |(count, _)| count);
    let help = "When the earliest of those pauses began";
    let times = family(("everspan_paused_timestamp_seconds", help), |(_, since)| {
        since.since(Time::ZERO).as_secs()
    });
    counts.into_iter().chain(times)
}

/// Holders and waiters by namespace.
pub(crate) fn permits(series: Vec<(&str, &str, u64)>) -> Option<MetricFamily> {
    let help = "Running and queued work under the concurrency limits on this node's shards";
    gauge(("everspan_concurrency_permits", help), ["namespace", "state"], by_namespace(series))
}

/// For each list, the namespaces of which a bound cut something off.
pub(crate) fn cut_off(lists: &[(&str, Vec<&str>)]) -> Option<MetricFamily> {
    let help = "1 if a size limit truncates the report of a namespace's queues, stuck executions or workers";
    let series = lists.iter().flat_map(|(list, cut)| cut.iter().map(|name| (*name, *list, 1)));
    gauge(("everspan_cut_off", help), ["namespace", "list"], by_namespace(series.collect()))
}

/// For each list, how many shards did not answer in its last round, and when that began.
pub(crate) fn rounds(rounds: &[(&str, usize, Time)]) -> impl Iterator<Item = MetricFamily> {
    let help =
        "Shards that did not respond to the last count of waiting tasks or of stuck executions";
    let series = rounds.iter().map(|(list, silent, _)| ([*list], *silent as u64));
    let silent = gauge(("everspan_uncounted_shards", help), ["list"], series);
    let help = "When the last count of waiting tasks or of stuck executions began";
    let series = rounds.iter().map(|(list, _, began)| ([*list], began.since(Time::ZERO).as_secs()));
    silent.into_iter().chain(gauge(("everspan_count_timestamp_seconds", help), ["list"], series))
}

/// Adds the label `namespace` to all series that have a `namespace_id`. They are not registered with the name,
/// because it changes when the namespace is deleted.
pub(crate) fn name_namespaces(
    families: &mut [MetricFamily],
    name: impl Fn(&str) -> Option<String>,
) {
    for metric in families.iter_mut().flat_map(|family| family.mut_metric().iter_mut()) {
        let id = metric.get_label().iter().find(|label| label.name() == "namespace_id");
        let Some(name) = id.and_then(|id| name(id.value())) else { continue };
        let mut named = LabelPair::default();
        named.set_name("namespace".into());
        named.set_value(name);
        let mut labels = metric.take_label();
        labels.push(named);
        metric.set_label(labels);
    }
}

/// The metrics of one RPC.
#[derive(Debug)]
pub(crate) struct RpcMetrics {
    method: &'static str,
    requests: Option<IntCounter>,
    seconds: Option<Histogram>,
    in_flight: Option<IntGauge>,
}

impl RpcMetrics {
    pub(crate) fn of(method: &'static str) -> Self {
        let labels = &[method];
        Self {
            method,
            requests: REQUESTS.as_ref().map(|all| all.with_label_values(labels)),
            seconds: SECONDS.as_ref().map(|all| all.with_label_values(labels)),
            in_flight: IN_FLIGHT.as_ref().map(|all| all.with_label_values(labels)),
        }
    }

    /// Counts a call as in flight until the result is dropped.
    pub(crate) fn begin(&self) -> InFlight<'_> {
        let gauge = self.in_flight.as_ref();
        gauge.inspect(|gauge| gauge.inc());
        InFlight(gauge)
    }

    /// Records a completed call.
    pub(crate) fn record(
        &self,
        namespace: &NamespaceLabel,
        waits: bool,
        took: Duration,
        error: Option<tonic::Code>,
    ) {
        namespace.record_call((self.method, waits), took, error);
        if let Some(requests) = &self.requests {
            requests.inc();
        }
        if let Some(seconds) = &self.seconds {
            seconds.observe(took.as_secs_f64());
        }
        if let (Some(errors), Some(code)) = (ERRORS.as_ref(), error) {
            errors.with_label_values(&[self.method, &format!("{code:?}")]).inc();
        }
    }
}

/// A call in flight.
pub(crate) struct InFlight<'a>(Option<&'a IntGauge>);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.inspect(|gauge| gauge.dec());
    }
}
