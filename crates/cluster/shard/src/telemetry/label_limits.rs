//! The limit on metric labels whose values users choose: namespaces, and names such as those of types and task queues.

use std::sync::{Arc, Weak};

use everspan_types::{Time, statistics::OTHER_TYPES as OTHERS};
use foldhash::HashMap;
use parking_lot::Mutex;
use prometheus::{
    core::{Collector, MetricVec, MetricVecBuilder},
    proto::MetricFamily,
};

use super::busy_names::BusyNames;

/// Most namespaces with their own label in the metrics of shards.
pub(super) const NAMESPACES_MAX: usize = 1_000;
/// Most names with their own label in one namespace.
const NAMES_MAX: usize = 100;
/// Replaces [`NAMES_MAX`] once all namespaces together have [`NAMES_SHARED`] names.
const NAMES_OF_EACH: usize = 5;
const NAMES_SHARED: usize = 5_000;
/// Joins the values of several labels into one name.
pub(super) const SEPARATOR: &str = "\0";

static LIMITERS: Mutex<Vec<Weak<LabelLimiter>>> = Mutex::new(Vec::new());

/// A metric whose series can be removed.
pub trait LimitedMetric: Send + Sync {
    fn families(&self) -> Vec<MetricFamily>;
    fn remove_series(&self, labels: &std::collections::HashMap<&str, &str>);
}

impl<B: MetricVecBuilder> LimitedMetric for MetricVec<B> {
    fn families(&self) -> Vec<MetricFamily> {
        self.collect()
    }

    fn remove_series(&self, labels: &std::collections::HashMap<&str, &str>) {
        // Another thread may have removed it.
        let _ = self.remove(labels);
    }
}

/// Chooses the label values of some metrics, and removes the series of values that lose their label. All values without
/// a label of their own count as `(others)`.
pub struct LabelLimiter {
    namespaces_max: usize,
    /// The labels whose values form a name within a namespace.
    name_labels: &'static [&'static str],
    metrics: Vec<&'static dyn LimitedMetric>,
    chosen: Mutex<ChosenNames>,
}

#[derive(Default)]
struct ChosenNames {
    namespaces: BusyNames,
    names: HashMap<String, BusyNames>,
    /// The number of names over all namespaces.
    total: usize,
}

impl LabelLimiter {
    /// A limiter for these metrics. They all have the label `namespace`, and the `name_labels`.
    #[must_use]
    pub fn new(
        namespaces_max: usize,
        name_labels: &'static [&'static str],
        metrics: impl IntoIterator<Item = Option<&'static dyn LimitedMetric>>,
    ) -> Arc<Self> {
        let metrics = metrics.into_iter().flatten().collect();
        let limiter =
            Arc::new(Self { namespaces_max, name_labels, metrics, chosen: Mutex::default() });
        LIMITERS.lock().push(Arc::downgrade(&limiter));
        limiter
    }

    /// The label of a namespace. It does not count as a use.
    pub fn label<'a>(&self, namespace: &'a str) -> &'a str {
        if self.chosen.lock().namespaces.has(namespace) { namespace } else { OTHERS }
    }

    /// Counts a use of a namespace, and returns its label.
    pub fn count<'a>(&self, namespace: &'a str, now: Time) -> &'a str {
        let has_released = self.chosen.lock().namespaces.count(namespace, self.namespaces_max, now);
        if has_released {
            self.remove_released_series();
        }
        self.label(namespace)
    }

    /// Counts a use of a name in a namespace, and returns the labels of both.
    pub(super) fn count_name<'a>(
        &self,
        namespace: &'a str,
        name: &'a str,
        now: Time,
    ) -> [&'a str; 2] {
        let namespace = self.count(namespace, now);
        let mut chosen = self.chosen.lock();
        let ChosenNames { names, total, .. } = &mut *chosen;
        let names = match names.get_mut(namespace) {
            Some(names) => names,
            None => names.entry(namespace.into()).or_default(),
        };
        let (before, names_max) =
            (names.len(), if *total < NAMES_SHARED { NAMES_MAX } else { NAMES_OF_EACH });
        let has_released = names.count(name, names_max, now);
        *total += names.len() - before;
        let name = if names.has(name) { name } else { OTHERS };
        drop(chosen);
        if has_released {
            self.remove_released_series();
        }
        [namespace, name]
    }

    fn remove_released_series(&self) {
        let mut chosen = self.chosen.lock();
        let ChosenNames { namespaces, names, total } = &mut *chosen;
        names.retain(|namespace, _| namespace == OTHERS || namespaces.has(namespace));
        *total = names.values().map(BusyNames::len).sum();
        drop(chosen);
        for metric in &self.metrics {
            for series in metric.families().iter().flat_map(MetricFamily::get_metric) {
                let pairs = series.get_label().iter();
                let labels = pairs.map(|pair| (pair.name(), pair.value())).collect();
                if !self.keeps(&labels) {
                    metric.remove_series(&labels);
                }
            }
        }
    }

    fn keeps(&self, labels: &std::collections::HashMap<&str, &str>) -> bool {
        let value = |label: &&str| labels.get(*label).copied().unwrap_or_default();
        let namespace = value(&"namespace");
        let name: Vec<&str> = self.name_labels.iter().map(value).collect();
        let chosen = self.chosen.lock();
        let has_name = name.last().is_none_or(|last| *last == OTHERS)
            || chosen.names.get(namespace).is_some_and(|names| names.has(&name.join(SEPARATOR)));
        // Calls without a known namespace have the empty label.
        (["", OTHERS].contains(&namespace) || chosen.namespaces.has(namespace)) && has_name
    }

    fn retain_namespaces(&self, exists: &impl Fn(&str) -> bool) {
        self.chosen.lock().namespaces.retain(exists);
        self.remove_released_series();
    }
}

/// Removes the series of deleted namespaces from all limited metrics. Call it before each scrape.
pub fn release_deleted_namespaces(exists: impl Fn(&str) -> bool) {
    let limiters: Vec<_> = LIMITERS.lock().iter().filter_map(Weak::upgrade).collect();
    for limiter in limiters {
        limiter.retain_namespaces(&exists);
    }
}

/// A registered metric, for [`LabelLimiter::new`].
pub fn limited<M: LimitedMetric>(metric: &'static Option<M>) -> Option<&'static dyn LimitedMetric> {
    metric.as_ref().map(|metric| metric as &dyn LimitedMetric)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prometheus::{IntCounterVec, Opts};

    use super::*;

    const NOW: Time = Time::from_millis(1_800_000_000_000);

    struct Tasks {
        counter: &'static IntCounterVec,
        limiter: Arc<LabelLimiter>,
    }

    impl Tasks {
        fn new() -> Self {
            let counter = IntCounterVec::new(Opts::new("tasks", "Tasks"), &["namespace", "queue"]);
            let counter: &'static IntCounterVec = Box::leak(Box::new(counter.unwrap()));
            let metrics = [Some(counter as &dyn LimitedMetric)];
            Self { counter, limiter: LabelLimiter::new(NAMESPACES_MAX, &["queue"], metrics) }
        }

        fn count<'a>(&self, namespace: &'a str, queue: &'a str) -> [&'a str; 2] {
            let labels = self.limiter.count_name(namespace, queue, NOW);
            self.counter.with_label_values(&labels).inc();
            labels
        }

        fn series(&self) -> usize {
            self.counter.collect()[0].get_metric().len()
        }
    }

    #[test]
    fn names_beyond_the_limit_share_a_series_without_affecting_other_namespaces() {
        let tasks = Tasks::new();
        for name in (0..NAMES_MAX).map(|n| n.to_string()) {
            assert_eq!(tasks.count("crowded", &name), ["crowded", &name]);
        }
        assert_eq!(tasks.count("crowded", "new"), ["crowded", OTHERS]);
        assert_eq!(tasks.count("crowded", "7"), ["crowded", "7"]);
        assert_eq!(tasks.count("shop", "new"), ["shop", "new"]);
    }

    #[test]
    fn busy_name_replaces_the_series_of_a_short_lived_one() {
        let tasks = Tasks::new();
        for n in 0..NAMES_MAX {
            tasks.count("shop", &n.to_string());
        }
        assert!((0..1_000).any(|_| tasks.count("shop", "busy") == ["shop", "busy"]));
        assert_eq!(tasks.series(), NAMES_MAX + 1);
    }

    #[test]
    fn deleted_namespace_loses_its_series() {
        let tasks = Tasks::new();
        for n in 0..NAMES_MAX + 5 {
            tasks.count("deleted", &n.to_string());
        }
        tasks.count("shop", "orders");
        tasks.limiter.retain_namespaces(&|name| name == "shop");
        assert_eq!((tasks.series(), tasks.limiter.chosen.lock().total), (1, 1));
    }

    #[test]
    fn number_of_series_is_bounded_for_any_number_of_namespaces() {
        let tasks = Tasks::new();
        for name in 0..NAMES_MAX + 5 {
            for namespace in 0..NAMESPACES_MAX + 50 {
                tasks.count(&namespace.to_string(), &name.to_string());
            }
        }
        assert!(tasks.series() <= NAMES_SHARED + (NAMESPACES_MAX + 1) * (NAMES_OF_EACH + 1));
        assert_eq!(tasks.count("999", "0"), ["999", "0"]);
        assert_eq!(tasks.count("late", "0")[0], OTHERS);
    }
}
