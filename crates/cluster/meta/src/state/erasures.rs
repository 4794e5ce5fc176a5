//! The cluster's record of erased runs. It has only their run IDs, and outlives their namespaces, which a backup can
//! bring back.
//!
//! Beyond 100,000 IDs, the oldest IDs of the namespace with the most are dropped. Their erasure is then recorded only
//! in the archive. If the archive is unreachable during a restore, such runs continue until the cluster is promoted.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use everspan_storage::Batch;
use everspan_types::{NamespaceId, RunId, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION};

/// Prefix of the database keys under which the IDs of erased runs are stored.
pub(crate) const ERASURES: &[u8] = b"ze";
/// Number of erased runs' IDs at which one stored page of them is full, so that further erasures start a new page.
const PAGE_RUNS: usize = 1_000;
/// Maximum number of run IDs in the cluster's record of erased runs. A continuous backup uploads the whole record with
/// each metadata change.
const RUNS_MAX: usize = 100_000;
/// Number of erased runs at which a restore stops searching for more, because they all go into one metadata change.
const RESTORED_RUNS_MAX: usize = 1_000_000;

/// Identifies a page of erased runs by its namespace, and by the number of that namespace's runs recorded before it. A
/// dropped page thus leaves a gap in the numbers.
pub(crate) type ErasurePageId = (NamespaceId, u64);

/// A change of one namespace's record of erased runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErasureChange {
    Add(Vec<RunId>),
    /// Records that this cluster has also erased the runs that another cluster had erased: its shards no longer have
    /// those runs.
    Repeated,
    /// Adds runs that another cluster has erased, and that a restore may have brought back. The record keeps all of
    /// them until [`Self::Repeated`], and afterwards only those that fit. The archive still records the erasure of the
    /// others.
    Inherit(Vec<RunId>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ErasurePage {
    id: ErasurePageId,
    /// The ID of the cluster that has deleted the runs. Any other cluster got this page from a backup, and may have got
    /// the runs too.
    deleted_by: Uuid,
    /// The IDs of the erased runs, sorted.
    runs: Vec<RunId>,
}

impl ErasurePage {
    /// The count of the namespace's erased runs up to the end of this page. It also serves as the number of the next
    /// page.
    fn end(&self) -> u64 {
        self.id.1.saturating_add(self.runs.len() as u64)
    }
}

fn row((namespace, number): ErasurePageId) -> Vec<u8> {
    [ERASURES, &namespace.0.as_bytes()[..], &number.to_be_bytes()[..]].concat()
}

/// Merges a cluster's records of erased runs from several points in time, so that a restore can repeat later erasures.
#[derive(Debug, Default)]
pub struct LaterErasures {
    pages: BTreeMap<ErasurePageId, ErasurePage>,
}

impl LaterErasures {
    /// Adds the erased runs of a snapshot. The order of calls does not matter.
    pub fn add(&mut self, known: &Snapshot) {
        for page in known.erasures.values() {
            let all = self.pages.entry(page.id).or_insert_with(|| ErasurePage::clone(page));
            if all.runs != page.runs {
                all.runs.extend(&page.runs);
                all.runs.sort_unstable();
                all.runs.dedup();
            }
        }
    }

    /// True if the merged list of erased runs is below the size limit for a restore, so that more may be added.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.pages.values().map(|page| page.runs.len()).sum::<usize>() < RESTORED_RUNS_MAX
    }

    /// Returns the metadata `rows` with these erasures added, sorted by key.
    #[must_use]
    pub fn added_to(&self, mut rows: Batch) -> Batch {
        for page in self.pages.values() {
            rows.put(row(page.id), encode(VERSION, page));
        }
        let all: BTreeMap<_, _> = rows.ops.into_iter().collect();
        Batch { ops: all.into_iter().collect() }
    }
}

impl Snapshot {
    fn erasure_pages(&self, namespace: NamespaceId) -> impl Iterator<Item = &ErasurePage> {
        self.erasures.range((namespace, 0)..=(namespace, u64::MAX)).map(|(_, page)| &**page)
    }

    /// The erased runs of a namespace that the cluster remembers.
    pub fn erased_runs(&self, namespace: NamespaceId) -> impl Iterator<Item = RunId> {
        self.erasure_pages(namespace).flat_map(|page| page.runs.iter().copied())
    }

    /// How many erased runs of a namespace were ever recorded.
    #[must_use]
    pub fn erasures_recorded(&self, namespace: NamespaceId) -> u64 {
        self.erasure_pages(namespace).last().map_or(0, ErasurePage::end)
    }

    /// How many of a namespace's recorded erasures ([`Self::erasures_recorded`]) came up to and including the last one
    /// that was dropped to save space. The cluster still remembers all later ones.
    #[must_use]
    pub fn erasures_forgotten(&self, namespace: NamespaceId) -> u64 {
        let (mut forgotten, mut end) = (0, 0);
        for page in self.erasure_pages(namespace) {
            if page.id.1 > end {
                forgotten = page.id.1;
            }
            end = page.end();
        }
        forgotten
    }

    /// True if the cluster remembers that this run was erased: see [`Self::erased_runs`].
    #[must_use]
    pub fn is_erased(&self, namespace: NamespaceId, run: RunId) -> bool {
        self.erasure_pages(namespace).any(|page| page.runs.binary_search(&run).is_ok())
    }

    /// True if a page of erased runs' IDs was inherited from an archive, and this cluster has yet to delete its runs.
    /// Such a page does not count towards [`RUNS_MAX`].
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

    /// Changes a namespace's record of erased runs. The call is idempotent.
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
                let id = (namespace, pages.last().map_or(0, ErasurePage::end));
                let page = ErasurePage { id, deleted_by: Uuid::nil(), runs };
                if page.runs.is_empty() { Vec::new() } else { vec![page] }
            }
            ErasureChange::Add(runs) => {
                let mut page = match pages.last() {
                    Some(last) if last.runs.len() < PAGE_RUNS && !known.is_borrowed(last) => {
                        last.clone()
                    }
                    last => {
                        let id = (namespace, last.map_or(0, ErasurePage::end));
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
            let recorded = self.snapshot.erasures_recorded(id.0);
            self.snapshot.erasures.remove(&id);
            batch.delete(row(id));
            // An empty page keeps the count.
            if self.snapshot.erasures_recorded(id.0) < recorded {
                let page = ErasurePage { id: (id.0, recorded), deleted_by, runs: Vec::new() };
                batch.put(row(page.id), encode(VERSION, &page));
                self.load_erasures(page);
            }
        }
        batch
    }

    /// The page of run IDs to drop if the record of erased runs is too large: the oldest of the namespace with the most
    /// runs. Pages whose runs this cluster has yet to delete are never chosen.
    fn surplus_erasures(&self) -> Option<ErasurePageId> {
        let known = &self.snapshot;
        let settled = || {
            known.counted_erasures().filter(|page| {
                page.deleted_by == known.cluster_id || !known.by_id.contains_key(&page.id.0)
            })
        };
        let mut counts = BTreeMap::<NamespaceId, usize>::new();
        for page in settled() {
            *counts.entry(page.id.0).or_default() += page.runs.len();
        }
        if counts.values().sum::<usize>() <= RUNS_MAX {
            return None;
        }
        let (largest, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        settled().map(|page| page.id).find(|id| id.0 == largest)
    }
}
