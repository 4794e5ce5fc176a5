//! The cluster's record of erased runs. It has only their run IDs, and outlives their namespaces, which a backup can
//! bring back.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use everspan_storage::Batch;
use everspan_types::{NamespaceId, RunId, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION};

/// The start of the rows' keys. Since [`everspan_types::wire::ERASURES`].
pub(crate) const ERASURES: &[u8] = b"ze";
/// A namespace's last page takes more runs until it has so many.
const PAGE_RUNS: usize = 1_000;
/// Most runs in the record. A continuous backup uploads all of it with each change in the meta group.
const RUNS_MAX: usize = 100_000;

/// A namespace, and the number of one of its pages.
pub(crate) type ErasurePageId = (NamespaceId, u64);

/// A change of the record of one namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErasureChange {
    Add(Vec<RunId>),
    /// This cluster's shards have none of the inherited runs any more.
    Repeated,
    /// Another cluster has erased these runs, and a restore may have brought them back. The record keeps all of them
    /// until [`Self::Repeated`], and then those for which it has room. The archive still has the others.
    Inherit(Vec<RunId>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ErasurePage {
    id: ErasurePageId,
    /// The cluster that has deleted the runs. Any other has the page from a backup, and perhaps the runs too.
    deleted_by: Uuid,
    /// Sorted.
    runs: Vec<RunId>,
}

fn row((namespace, number): ErasurePageId) -> Vec<u8> {
    [ERASURES, &namespace.0.as_bytes()[..], &number.to_be_bytes()[..]].concat()
}

/// The meta group's rows of a moment, with the erasures of the `newest` rows.
#[must_use]
pub fn with_later_erasures(rows: Batch, newest: &Batch) -> Batch {
    let later = newest.ops.iter().filter(|(key, _)| key.starts_with(ERASURES)).cloned();
    let all: BTreeMap<_, _> = rows.ops.into_iter().chain(later).collect();
    Batch { ops: all.into_iter().collect() }
}

impl Snapshot {
    fn erasure_pages(&self, namespace: NamespaceId) -> impl Iterator<Item = &ErasurePage> {
        self.erasures.range((namespace, 0)..=(namespace, u64::MAX)).map(|(_, page)| &**page)
    }

    /// The erased runs of a namespace that the cluster remembers.
    pub fn erased_runs(&self, namespace: NamespaceId) -> impl Iterator<Item = RunId> {
        self.erasure_pages(namespace).flat_map(|page| page.runs.iter().copied())
    }

    /// True if a run is among the [`Self::erased_runs`].
    #[must_use]
    pub fn is_erased(&self, namespace: NamespaceId, run: RunId) -> bool {
        self.erasure_pages(namespace).any(|page| page.runs.binary_search(&run).is_ok())
    }

    /// True if a page is from an archive, and its runs await their deletion. It does not count towards [`RUNS_MAX`].
    fn is_borrowed(&self, page: &ErasurePage) -> bool {
        page.deleted_by.is_nil() && !self.cluster_id.is_nil() && self.by_id.contains_key(&page.id.0)
    }

    fn counted_erasures(&self) -> impl Iterator<Item = &ErasurePage> {
        self.erasures.values().map(|page| &**page).filter(|page| !self.is_borrowed(page))
    }

    /// True if another cluster has erased a run, and this one may still have it.
    #[must_use]
    pub fn awaits_erasure(&self, namespace: NamespaceId, run: RunId) -> bool {
        self.erasure_pages(namespace)
            .any(|page| page.deleted_by != self.cluster_id && page.runs.binary_search(&run).is_ok())
    }

    /// The namespaces to which a restore or a promotion may have brought erased runs back.
    #[must_use]
    pub fn inherited_erasures(&self) -> BTreeSet<NamespaceId> {
        let inherited = self.erasures.values().filter(|page| page.deleted_by != self.cluster_id);
        inherited.map(|page| page.id.0).filter(|id| self.by_id.contains_key(id)).collect()
    }
}

impl Meta {
    pub(crate) fn load_erasures(&mut self, page: ErasurePage) {
        self.snapshot.erasures.insert(page.id, Arc::new(page));
    }

    /// Changes the record of a namespace. The call is idempotent.
    pub fn change_erasures(&mut self, namespace: NamespaceId, change: ErasureChange) -> Batch {
        let (known, deleted_by) = (&self.snapshot, self.snapshot.cluster_id);
        let pages = known.erasure_pages(namespace);
        let (mut dropped, may_forget) = (Vec::new(), !matches!(change, ErasureChange::Inherit(_)));
        let changed = match change {
            ErasureChange::Repeated => {
                let mut count: usize = known.counted_erasures().map(|page| page.runs.len()).sum();
                let mut kept = Vec::new();
                for page in pages {
                    if known.is_borrowed(page) {
                        count += page.runs.len();
                        if count > RUNS_MAX {
                            dropped.push(page.id);
                            continue;
                        }
                    }
                    kept.push(ErasurePage { deleted_by, ..page.clone() });
                }
                kept
            }
            ErasureChange::Inherit(mut runs) => {
                runs.retain(|run| !known.is_erased(namespace, *run));
                runs.sort_unstable();
                let id = (namespace, pages.last().map_or(0, |last| last.id.1 + 1));
                let page = ErasurePage { id, deleted_by: Uuid::nil(), runs };
                if page.runs.is_empty() { Vec::new() } else { vec![page] }
            }
            ErasureChange::Add(runs) => {
                let mut page = match pages.last() {
                    Some(last) if last.runs.len() < PAGE_RUNS && !known.is_borrowed(last) => {
                        last.clone()
                    }
                    last => {
                        let id = (namespace, last.map_or(0, |last| last.id.1 + 1));
                        ErasurePage { id, deleted_by, runs: Vec::new() }
                    }
                };
                page.runs.extend(runs.into_iter().filter(|run| !known.is_erased(namespace, *run)));
                page.runs.sort_unstable();
                vec![page]
            }
        };
        let mut batch = Batch::default();
        for page in changed {
            batch.put(row(page.id), encode(VERSION, &page));
            self.load_erasures(page);
        }
        while may_forget && let Some(id) = dropped.pop().or_else(|| self.surplus_erasures()) {
            self.snapshot.erasures.remove(&id);
            batch.delete(row(id));
        }
        batch
    }

    /// If the record is too large, the oldest page of the namespace with the most runs.
    fn surplus_erasures(&self) -> Option<ErasurePageId> {
        let mut counts = BTreeMap::<NamespaceId, usize>::new();
        for page in self.snapshot.counted_erasures() {
            *counts.entry(page.id.0).or_default() += page.runs.len();
        }
        if counts.values().sum::<usize>() <= RUNS_MAX {
            return None;
        }
        let (largest, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        self.snapshot.counted_erasures().map(|page| page.id).find(|id| id.0 == largest)
    }
}
