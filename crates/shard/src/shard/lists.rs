//! Lists and counts of a shard's runs.
//!
//! Most counts are of runs with a status or a type. The leader keeps their numbers in memory, as [`visibility::Sums`] of
//! each namespace that somebody counts. The first count after a change of the leader reads the namespace's records.

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Result, RunId};
use everspan_visibility::{self as visibility, Record, Summand, Sums};
use foldhash::HashMap;

use crate::{rows::keys, shard::Shard};

/// Most namespaces with sums. With more, all sums begin again.
const NAMESPACES_MAX: usize = 1_000;
/// Index rows that are counted in the time of a look at a record.
const ROWS_PER_LOOK: usize = 8;

/// Numbers of listed runs, on the shard's leader.
#[derive(Debug, Default)]
pub(crate) struct ListSums {
    namespaces: HashMap<NamespaceId, Sums>,
    /// Changes by the current decision, and whether each adds a record.
    changes: Vec<(NamespaceId, Summand, bool)>,
}

impl ListSums {
    /// Notes that a record replaces another one. [`Shard::add_up_lists`] then changes the sums.
    pub(crate) fn note(&mut self, old: Option<&Record>, new: Option<&Record>) {
        for (record, is_new) in [(old, false), (new, true)] {
            if let Some(record) = record
                && self.namespaces.contains_key(&record.namespace)
            {
                self.changes.push((record.namespace, Summand::of(record), is_new));
            }
        }
    }

    /// Drops everything, since records changed without notice. The next count begins new sums.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

impl Shard {
    /// A page of the list index.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn list(
        &self,
        namespace: NamespaceId,
        query: &visibility::Query,
        after: Option<&visibility::Cursor>,
        limit: usize,
    ) -> Result<visibility::ListPage> {
        let resolved = self.with_waiting_runs(namespace, query)?;
        let query = resolved.as_ref().unwrap_or(query);
        visibility::list(search(&Rows(self), namespace, query), after, limit)
    }

    /// Continues a page of the list index: see [`visibility::list_part`].
    pub(crate) fn list_part(
        &self,
        namespace: NamespaceId,
        query: &visibility::Query,
        from: (visibility::SearchPosition, usize),
        limit: usize,
        found: &mut Vec<Record>,
    ) -> Result<Option<visibility::SearchPosition>> {
        let resolved = self.with_waiting_runs(namespace, query)?;
        let query = resolved.as_ref().unwrap_or(query);
        visibility::list_part(search(&Rows(self), namespace, query), from, limit, found)
    }

    /// Continues a count: see [`visibility::count_part`]. It needs no rows if there are sums for the query.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn count_part(
        &mut self,
        namespace: NamespaceId,
        query: &visibility::Query,
        from: (visibility::CountCursor, usize),
        counts: &mut visibility::Counts,
    ) -> Result<Option<visibility::CountCursor>> {
        if query.has_sums() {
            if !self.include_in_sums(namespace, from.1)? {
                return Ok(Some(from.0));
            }
            let sums = self.lists.namespaces.get(&namespace);
            if let Some(counted) = sums.and_then(|sums| sums.count(query)) {
                *counts = counted;
                return Ok(None);
            }
        }
        let resolved = self.with_waiting_runs(namespace, query)?;
        let query = resolved.as_ref().unwrap_or(query);
        visibility::count_part(search(&Rows(self), namespace, query), from, counts)
    }

    /// Includes the next records of a namespace in its sums. Returns true if none is left.
    fn include_in_sums(&mut self, namespace: NamespaceId, rows: usize) -> Result<bool> {
        let known = self.lists.namespaces.remove(&namespace);
        if known.is_none() && self.lists.namespaces.len() >= NAMESPACES_MAX {
            self.lists.clear();
        }
        let mut sums = known.unwrap_or_default();
        let everything = visibility::Query::everything();
        let looks = (rows / ROWS_PER_LOOK).max(1);
        let is_complete = sums.include(search(&Rows(self), namespace, &everything), looks);
        self.lists.namespaces.insert(namespace, sums);
        is_complete
    }

    /// Changes the sums as a decision changed the lists. Call it with the rows of every decision, in order; a refusal has
    /// no rows.
    pub fn add_up_lists(&mut self, batch: &Batch) {
        for (namespace, summand, is_new) in self.lists.changes.drain(..) {
            if let Some(sums) =
                self.lists.namespaces.get_mut(&namespace).filter(|_| !batch.is_empty())
            {
                sums.change(summand, is_new);
            }
        }
    }

    /// Namespaces whose sums differ from what their records say. For checks: it reads every record of namespaces with
    /// complete sums.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn wrong_sums(&self) -> Result<Vec<NamespaceId>> {
        let everything = visibility::Query::everything();
        let mut wrong = Vec::new();
        for (namespace, sums) in &self.lists.namespaces {
            let mut read = Sums::default();
            read.include(search(&Rows(self), *namespace, &everything), usize::MAX)?;
            if sums.count(&everything).is_some() && *sums != read {
                wrong.push(*namespace);
            }
        }
        Ok(wrong)
    }

    /// The query with conditions on waiting tasks resolved; none if it has no such conditions.
    fn with_waiting_runs(
        &self,
        namespace: NamespaceId,
        query: &visibility::Query,
    ) -> Result<Option<visibility::Query>> {
        query.with_waiting_runs(|queue| self.runs_in_queue(namespace, queue))
    }

    /// Counts matching runs by group.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn count(
        &self,
        namespace: NamespaceId,
        query: &visibility::Query,
    ) -> Result<visibility::Counts> {
        let resolved = self.with_waiting_runs(namespace, query)?;
        let query = resolved.as_ref().unwrap_or(query);
        visibility::count(search(&Rows(self), namespace, query))
    }
}

/// A search of the list index.
fn search<'a>(
    rows: &'a Rows<'a>,
    namespace: NamespaceId,
    query: &'a visibility::Query,
) -> visibility::Search<'a> {
    visibility::Search { rows, prefix: keys::VISIBILITY, namespace, query }
}

/// The list index's access to the shard's rows.
struct Rows<'a>(&'a Shard);

impl visibility::Rows for Rows<'_> {
    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        self.0.scan(start, end, limit)
    }
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(key)
    }
    fn waiting_queues(&self, run: RunId) -> Result<Vec<String>> {
        self.0.queues_of_run(run)
    }
}
