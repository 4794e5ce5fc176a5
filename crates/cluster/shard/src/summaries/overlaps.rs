//! Finds the runs that several entries of a stuck report count. Only the gateway knows which entries are stuck, and so
//! can remove the duplicates.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use everspan_types::{NamespaceId, RunId};
use serde::{Deserialize, Serialize};

/// Most runs of a namespace that are compared to find those that a stuck-execution report counts twice. Calls wait
/// meanwhile.
const COMPARED_MAX: u64 = 10_000;
/// Most sets of stuck-execution report entries that count the same runs, per namespace.
const OVERLAPS_MAX: usize = 1_000;

/// An entry of [`crate::StuckFacts`], by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FactIndex {
    Failing(usize),
    Worker(usize),
    Waiting(usize),
}

/// A set of entries of a stuck report that count the same runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunOverlap {
    pub namespace: NamespaceId,
    pub entries: Vec<FactIndex>,
    /// The number of runs that every one of these report entries counts. For a long backlog, only the runs of its first
    /// tasks are compared.
    pub runs: u64,
}

/// The sets of entries in a shard's [`crate::StuckFacts`] that count the same runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunOverlaps {
    pub known: Vec<RunOverlap>,
    /// The namespaces that have too many runs or entries to determine which runs are counted twice.
    pub cut: BTreeSet<NamespaceId>,
}

/// The runs that one entry of a stuck report counts.
pub(super) struct EntryRuns<'a> {
    pub(super) namespace: NamespaceId,
    pub(super) index: FactIndex,
    pub(super) count: u64,
    pub(super) runs: Box<dyn Iterator<Item = RunId> + 'a>,
}

impl RunOverlaps {
    /// Finds the runs that several entries of a stuck-execution report count.
    pub(super) fn of<'a>(entries: impl Iterator<Item = EntryRuns<'a>>) -> Self {
        let mut namespaces: BTreeMap<NamespaceId, Vec<EntryRuns<'a>>> = BTreeMap::new();
        for entry in entries {
            namespaces.entry(entry.namespace).or_default().push(entry);
        }
        let mut all = Self::default();
        for (namespace, entries) in namespaces.into_iter().filter(|(_, all)| all.len() > 1) {
            let Some(shared) = shared_runs(entries) else {
                all.cut.insert(namespace);
                continue;
            };
            let overlap = |(entries, runs)| RunOverlap { namespace, entries, runs };
            all.known.extend(shared.into_iter().map(overlap));
        }
        all
    }
}

/// For each set of entries that count the same runs, the number of those runs. None if a limit is exceeded.
fn shared_runs(entries: Vec<EntryRuns<'_>>) -> Option<BTreeMap<Vec<FactIndex>, u64>> {
    if entries.iter().map(|entry| entry.count).sum::<u64>() > COMPARED_MAX {
        return None;
    }
    let mut by_run: HashMap<RunId, Vec<FactIndex>> = HashMap::new();
    for entry in entries {
        entry.runs.for_each(|run| by_run.entry(run).or_default().push(entry.index));
    }
    let mut shared = BTreeMap::new();
    for indexes in by_run.into_values().filter(|indexes| indexes.len() > 1) {
        *shared.entry(indexes).or_default() += 1;
    }
    (shared.len() <= OVERLAPS_MAX).then_some(shared)
}
