//! Limits on metric labels whose values users choose, such as the names of workflow types and task queues.

use std::collections::BTreeMap;

use everspan_types::failure::shorten;

/// The label value that stands for all names beyond the limits.
pub(crate) const OTHERS: &str = "(others)";
/// Most namespaces that get their own label value.
pub(crate) const NAMESPACES_MAX: usize = 1_000;
/// Most names of one kind with their own label value in one namespace.
const NAMES_MAX: usize = 100;
/// Replaces [`NAMES_MAX`] once all namespaces together have [`NAMES_SHARED`] names.
const NAMES_OF_EACH: usize = 5;
const NAMES_SHARED: usize = 5_000;

/// True if a namespace that has `own` names may have another, while all namespaces together have `total`.
pub(crate) fn has_room(own: usize, total: usize) -> bool {
    own < if total < NAMES_SHARED { NAMES_MAX } else { NAMES_OF_EACH }
}

/// The series of a metric by namespace and one more name.
#[derive(Debug)]
pub(crate) struct NamedSeries<T> {
    namespaces: BTreeMap<String, BTreeMap<String, T>>,
    total: usize,
}

impl<T> NamedSeries<T> {
    pub(crate) const fn new() -> Self {
        Self { namespaces: BTreeMap::new(), total: 0 }
    }

    /// Calls `record` with the series for these names. If it is new, `create` gets its two label values.
    pub(crate) fn with(
        &mut self,
        (namespace, name): (&str, &str),
        create: impl FnOnce(&str, &str) -> T,
        record: impl FnOnce(&T),
    ) {
        if let Some(series) = self.namespaces.get(namespace).and_then(|names| names.get(name)) {
            return record(series);
        }
        let is_named =
            self.namespaces.len() < NAMESPACES_MAX || self.namespaces.contains_key(namespace);
        let namespace = if is_named { namespace } else { OTHERS };
        let names = self.namespaces.entry(namespace.to_owned()).or_default();
        let name = shorten(name);
        let is_named = names.contains_key(&name) || has_room(names.len(), self.total);
        let name = if is_named { name } else { OTHERS.to_owned() };
        record(names.entry(name).or_insert_with_key(|name| {
            self.total += 1;
            create(namespace, name)
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(all: &mut NamedSeries<[String; 2]>, namespace: &str, name: &str) -> [String; 2] {
        let mut found = Default::default();
        let create = |namespace: &str, name: &str| [namespace, name].map(str::to_owned);
        all.with((namespace, name), create, |labels| found = labels.clone());
        found
    }

    #[test]
    fn names_beyond_the_limit_share_a_series_without_affecting_other_namespaces() {
        let mut all = NamedSeries::new();
        for n in 0..NAMES_MAX {
            let name = n.to_string();
            assert_eq!(labels(&mut all, "crowded", &name), ["crowded", &name]);
        }
        assert_eq!(labels(&mut all, "crowded", "new"), ["crowded", OTHERS]);
        assert_eq!(labels(&mut all, "crowded", "7"), ["crowded", "7"]);
        assert_eq!(labels(&mut all, "shop", "new"), ["shop", "new"]);
    }

    #[test]
    fn number_of_series_is_bounded_for_any_number_of_namespaces() {
        let mut all = NamedSeries::new();
        for namespace in 0..NAMESPACES_MAX + 50 {
            for name in 0..NAMES_MAX + 5 {
                labels(&mut all, &namespace.to_string(), &name.to_string());
            }
        }
        assert!(all.total <= NAMES_SHARED + (NAMESPACES_MAX + 1) * (NAMES_OF_EACH + 1));
        assert_eq!(labels(&mut all, "999", "0"), ["999", "0"]);
        assert_eq!(labels(&mut all, "late", "0"), [OTHERS, "0"]);
    }
}
