//! Groups runs by a key, in bounded memory. A run may be in several groups.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
};

use everspan_types::{FairShare, NamespaceId, RunId, Time};

/// Most runs that are tracked in groups, at about 200 bytes of memory each. Further runs are not counted.
const RUNS_MAX: usize = 100_000;
/// Number of runs of each namespace that are counted even beyond [`RUNS_MAX`].
const RUNS_OF_EACH: usize = 1_000;

/// The runs of one group.
#[derive(Debug)]
struct Members<V> {
    runs: BTreeSet<(Time, RunId)>,
    /// The merged values of the group's runs, including runs that have left it.
    value: V,
}

/// A summary of one group, for reports.
pub(super) struct GroupSummary<'a, K, V> {
    pub(super) namespace: NamespaceId,
    pub(super) key: &'a K,
    pub(super) value: &'a V,
    pub(super) runs: u64,
    /// The earliest of the times that the group's runs were recorded with.
    pub(super) first: Time,
}

/// Groups of runs by namespace and key. A run contributes a time and a value to each of its groups.
#[derive(Debug)]
pub(super) struct RunGroups<K, V> {
    runs: HashMap<RunId, Vec<(Time, K)>>,
    groups: BTreeMap<NamespaceId, BTreeMap<K, Members<V>>>,
    /// The number of tracked runs in each namespace.
    counts: HashMap<NamespaceId, usize>,
    /// The namespaces with runs that were not counted, because too many runs were tracked.
    cut: BTreeSet<NamespaceId>,
}

impl<K, V> Default for RunGroups<K, V> {
    fn default() -> Self {
        let (runs, groups, counts, cut) = Default::default();
        Self { runs, groups, counts, cut }
    }
}

impl<K: Ord + Clone, V> RunGroups<K, V> {
    /// Replaces the groups of a run. `update` merges the run's value into that of a group.
    pub(super) fn record(
        &mut self,
        (namespace, run): (NamespaceId, RunId),
        mut found: Vec<(K, Time, V)>,
        update: impl Fn(&mut V, V),
    ) {
        let before = self.runs.remove(&run).unwrap_or_default();
        if before.is_empty() && found.is_empty() {
            return;
        }
        let others = self.counts.remove(&namespace).unwrap_or(0);
        let others = others.saturating_sub(usize::from(!before.is_empty()));
        if before.is_empty() && self.runs.len() >= RUNS_MAX && others >= RUNS_OF_EACH {
            self.cut.insert(namespace);
            found.clear();
        }
        let groups = self.groups.entry(namespace).or_default();
        for (time, key) in &before {
            if let Some(group) = groups.get_mut(key) {
                group.runs.remove(&(*time, run));
            }
        }
        // A run counts once in a group, with its earliest time.
        found.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
        let mut now: Vec<(Time, K)> = Vec::new();
        for (key, time, value) in found {
            let is_first = now.last().is_none_or(|(_, last)| *last != key);
            match groups.get_mut(&key) {
                Some(group) => {
                    update(&mut group.value, value);
                    group.runs.extend(is_first.then_some((time, run)));
                }
                None => {
                    groups.insert(key.clone(), Members { runs: [(time, run)].into(), value });
                }
            }
            now.extend(is_first.then_some((time, key)));
        }
        for (_, key) in &before {
            if groups.get(key).is_some_and(|group| group.runs.is_empty()) {
                groups.remove(key);
            }
        }
        if groups.is_empty() {
            self.groups.remove(&namespace);
        }
        let count = others + usize::from(!now.is_empty());
        self.counts.extend((count > 0).then_some((namespace, count)));
        if !now.is_empty() {
            self.runs.insert(run, now);
        }
    }

    /// The runs of a group, the earliest first.
    pub(super) fn members(
        &self,
        namespace: NamespaceId,
        key: &K,
    ) -> impl Iterator<Item = RunId> + use<'_, K, V> {
        let group = self.groups.get(&namespace).and_then(|groups| groups.get(key));
        group.into_iter().flat_map(|group| &group.runs).map(|(_, run)| *run)
    }

    /// The earliest time that a group's runs were recorded with.
    pub(super) fn first_time(&self, namespace: NamespaceId, key: &K) -> Option<Time> {
        Some(self.groups.get(&namespace)?.get(key)?.runs.first()?.0)
    }

    /// The keys of a namespace's groups, from `first` on.
    pub(super) fn keys_from<'a>(
        &'a self,
        namespace: NamespaceId,
        first: &'a K,
    ) -> impl Iterator<Item = &'a K> {
        let groups = self.groups.get(&namespace).into_iter();
        groups.flat_map(move |groups| groups.range::<K, _>(first..)).map(|(key, _)| key)
    }

    /// True if a run of this namespace was not counted because too many runs were tracked.
    pub(super) fn is_cut(&self, namespace: NamespaceId) -> bool {
        self.cut.contains(&namespace)
    }

    /// True if some runs were left out over the limit of tracked runs, and far fewer are tracked now, so that a recount
    /// would help.
    pub(super) fn has_room_again(&self) -> bool {
        let has_few = |id| self.counts.get(id).is_none_or(|count| *count < RUNS_OF_EACH / 2);
        !self.cut.is_empty() && self.runs.len() < RUNS_MAX / 2 || self.cut.iter().any(has_few)
    }

    /// The `limit` groups with the highest `weight`, shared fairly between namespaces, and the namespaces whose results
    /// are truncated.
    pub(super) fn heaviest(
        &self,
        namespace: Option<NamespaceId>,
        limit: usize,
        weight: impl Fn(&GroupSummary<'_, K, V>) -> u64,
    ) -> (Vec<GroupSummary<'_, K, V>>, BTreeSet<NamespaceId>) {
        let is_meant = |of: &NamespaceId| namespace.is_none_or(|one| one == *of);
        let meant = self.groups.iter().filter(|(of, _)| is_meant(of));
        let all = meant.flat_map(|(namespace, groups)| {
            groups.iter().filter_map(|(key, Members { runs, value })| {
                let (first, runs) = (runs.first()?.0, runs.len() as u64);
                Some(GroupSummary { namespace: *namespace, key, value, runs, first })
            })
        });
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|group| Reverse(weight(group)));
        let FairShare { kept, cut } = FairShare::of(all, limit, |group| group.namespace);
        let uncounted = self.cut.iter().copied().filter(is_meant);
        (kept, cut.iter().map(|group| group.namespace).chain(uncounted).collect())
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn run(n: usize) -> RunId {
        RunId(Uuid::from_u128(n as u128))
    }

    #[test]
    fn oversized_namespace_is_truncated_without_hiding_groups_of_others() {
        let [crowded, next] = [1, 2].map(|n| NamespaceId(Uuid::from_u128(n)));
        let mut all = RunGroups::<usize, ()>::default();
        for n in 0..=RUNS_MAX {
            all.record((crowded, run(n)), vec![(n % 2_000, Time::ZERO, ())], |(), ()| ());
        }
        all.record((next, run(2 * RUNS_MAX)), vec![(7, Time::ZERO, ())], |(), ()| ());
        let (kept, cut) = all.heaviest(None, 1_000, |group| group.runs);
        assert_eq!((kept.len(), cut), (1_000, BTreeSet::from([crowded])));
        assert!(kept.iter().any(|group| (group.namespace, group.runs) == (next, 1)));
        assert!(all.heaviest(Some(next), 1_000, |_| 0).1.is_empty() && !all.has_room_again());
        for n in 0..=RUNS_MAX / 2 + 1 {
            all.record((crowded, run(n)), Vec::new(), |(), ()| ());
        }
        assert!(all.has_room_again());
    }

    #[test]
    fn run_counts_once_per_group_with_its_earliest_time() {
        let (of, at) = ((NamespaceId(Uuid::nil()), run(1)), Time::from_millis);
        let mut all = RunGroups::<&str, u8>::default();
        all.record(of, vec![("pay", at(9), 5), ("pay", at(4), 2)], |a, b| *a = b.max(*a));
        let (kept, _) = all.heaviest(None, 9, |_| 0);
        let seen: Vec<_> = kept.iter().map(|g| (g.runs, g.first, *g.value)).collect();
        assert_eq!(seen, [(1, at(4), 5)]);
        all.record(of, Vec::new(), |_, _| ());
        assert!(all.groups.is_empty() && all.counts.is_empty() && all.runs.is_empty());
    }
}
