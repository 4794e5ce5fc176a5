//! Chooses the namespaces that get their own label in a metric: the first ones, until busier ones replace them. Pure.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    sync::Arc,
};

/// The choice is reviewed after this many calls of namespaces without a label.
const REVIEW_CALLS: u64 = 500;
/// To take a label, a namespace needs twice the calls of its holder since the last review, and this many more. So
/// equally light namespaces do not take turns, which would break their series.
const MARGIN_CALLS: u64 = 50;

#[derive(Debug)]
pub(crate) struct BusyNames {
    names_max: usize,
    /// The calls since the last review, of the namespaces with a label and of the others.
    named: HashMap<Arc<str>, u64>,
    others: HashMap<Arc<str>, u64>,
    other_calls: u64,
}

impl BusyNames {
    pub(crate) fn new(names_max: usize) -> Self {
        Self { names_max, named: HashMap::new(), others: HashMap::new(), other_calls: 0 }
    }

    /// The label of a namespace, if it has its own.
    pub(crate) fn label(&self, namespace: &str) -> Option<Arc<str>> {
        self.named.get_key_value(namespace).map(|(name, _)| name.clone())
    }

    /// Counts a call. If that takes a label from some namespace, returns all that have one now.
    pub(crate) fn count(&mut self, namespace: &str) -> Option<HashSet<Arc<str>>> {
        if let Some(calls) = self.named.get_mut(namespace) {
            *calls += 1;
        } else if self.named.len() < self.names_max {
            self.named.insert(namespace.into(), 1);
        } else {
            *self.others.entry(namespace.into()).or_default() += 1;
            self.other_calls += 1;
        }
        (self.other_calls >= REVIEW_CALLS && self.review())
            .then(|| self.named.keys().cloned().collect())
    }

    /// Gives the labels of idle namespaces to busy ones. Returns true if it did.
    fn review(&mut self) -> bool {
        let mut holders: Vec<_> = self.named.drain().collect();
        let mut others: Vec<_> = self.others.drain().collect();
        holders.sort_unstable_by_key(|(_, calls)| *calls);
        others.sort_unstable_by_key(|(_, calls)| Reverse(*calls));
        let mut has_changed = false;
        for (holder, other) in holders.iter_mut().zip(others) {
            if other.1 >= 2 * holder.1 + MARGIN_CALLS {
                (*holder, has_changed) = (other, true);
            }
        }
        self.named.extend(holders.into_iter().map(|(name, _)| (name, 0)));
        self.other_calls = 0;
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flooding_namespace_takes_the_label_of_the_least_busy_one() {
        let (mut names, mut changes) = (BusyNames::new(2), Vec::new());
        (0..100_000).for_each(|_| assert!(names.count("once busy").is_none()));
        for _ in 0..2 * REVIEW_CALLS {
            changes.extend(["steady", "flood"].into_iter().filter_map(|name| names.count(name)));
        }
        assert_eq!(changes, [HashSet::from(["steady".into(), "flood".into()])]);
        assert!(names.label("flood").is_some() && names.label("once busy").is_none());
    }

    #[test]
    fn equally_light_namespaces_keep_their_labels() {
        let mut names = BusyNames::new(200);
        assert!((0..100_000).all(|n| names.count(&(n % 1_000).to_string()).is_none()));
        assert!(names.label("199").is_some() && names.label("200").is_none());
    }
}
