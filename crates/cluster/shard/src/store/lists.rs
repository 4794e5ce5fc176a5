//! Lists and counts of a shard's runs.

use bytes::Bytes;
use everspan_types::{NamespaceId, Result, RunId};
use everspan_visibility::{self as visibility, Record};

use crate::{
    rows::{keys, unreadable},
    store::ShardStore,
};

impl ShardStore {
    /// Reads a page of the runs that match a list query.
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

    /// Does the next step of the search for a page of runs that match a list query: see [`visibility::list_part`].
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

    /// Does the next step of counting the runs that match a query: see [`visibility::count_part`]. If stored totals can
    /// answer the query, it reads only those.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn count_part(
        &self,
        namespace: NamespaceId,
        query: &visibility::Query,
        from: (visibility::CountCursor, usize),
        counts: &mut visibility::Counts,
    ) -> Result<Option<visibility::CountCursor>> {
        if self.lists.totals_extent.is_complete() && from.0.is_at_start() {
            let rows = Rows(self);
            let totals =
                visibility::Search { prefix: keys::LIST_TOTALS, ..search(&rows, namespace, query) };
            if let Some(counted) = visibility::count_from_totals(totals)? {
                *counts = counted;
                return Ok(None);
            }
        }
        let resolved = self.with_waiting_runs(namespace, query)?;
        let query = resolved.as_ref().unwrap_or(query);
        visibility::count_part(search(&Rows(self), namespace, query), from, counts)
    }

    /// Rewrites a list query's conditions on tasks that wait in a task queue into the runs that match them. None if the
    /// query has no such conditions.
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

/// Prepares a search of the visibility index, using those derived indexes that are completely built.
fn search<'a>(
    rows: &'a Rows<'a>,
    namespace: NamespaceId,
    query: &'a visibility::Query,
) -> visibility::Search<'a> {
    let extra_prefix = rows.0.lists.indexed.is_complete().then_some(keys::EXTRA_INDEX);
    let value_prefix = rows.0.lists.values_indexed.is_complete().then_some(keys::VALUE_INDEX);
    visibility::Search {
        rows,
        prefix: keys::VISIBILITY,
        extra_prefix,
        value_prefix,
        namespace,
        query,
    }
}

/// Gives visibility queries read access to the shard's rows.
pub(super) struct Rows<'a>(pub(super) &'a ShardStore);

impl visibility::Rows for Rows<'_> {
    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        self.0.scan(start, end, limit)
    }
    fn scan_back(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        self.0.table.scan(start, end, limit, true).map_err(unreadable)
    }
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(key)
    }
    fn waiting_queues(&self, run: RunId) -> Result<Vec<String>> {
        self.0.queues_of_run(run)
    }

    fn add_open_sizes(&self, record: &mut Record) -> Result<()> {
        if let Some(info) = self.0.any_head(record.run_id)? {
            record.history_length = info.next_event_id - 1;
            record.history_size_bytes = info.history_bytes;
            record.state_transition_count = info.transitions;
        }
        Ok(())
    }
}
