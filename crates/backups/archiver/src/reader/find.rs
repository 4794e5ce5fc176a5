//! Finds runs by their workflow ID, through the index.

use std::sync::Arc;

use everspan_archive_format::{
    Cell, ColumnSet, Day, DeletionMark, IndexEntry, IndexFile, MicrosRange, Root, Row, RunKey,
    Table, names, row_bytes,
};
use everspan_types::RunId;
use futures::{StreamExt, TryStreamExt, stream};

use super::{
    descent::{Descent, RequestedTimes},
    source::{PartSource, ReadResult, unreadable},
};

/// Most pages of the index in one request. Only a workflow ID with thousands of runs has more than two.
const PAGES_AT_ONCE: usize = 8;
/// Most requests of one lookup at a time.
const REQUESTS_AT_ONCE: usize = 8;
/// Close times that a search for one run takes from the index at a time.
const CANDIDATES: usize = 256;
/// Memory of a lookup: a row group, as bytes and as rows.
const LOOKUP_BYTES: usize = 4 << 20;

/// A run in the archive.
#[derive(Clone, Debug, PartialEq)]
pub struct ArchivedRun {
    pub key: RunKey,
    /// Its row of `workflows`, with all columns.
    pub row: Row,
}

/// Which entries of the index a lookup wants.
#[derive(Clone, Copy)]
pub(super) struct IndexLookup {
    pub(super) run: Option<RunId>,
    pub(super) closes: MicrosRange,
    pub(super) most: usize,
}

impl PartSource {
    /// The latest close times of these workflow IDs, latest first. Some may be those of other or of erased runs.
    pub(super) async fn close_times(
        &self,
        root: &Root,
        workflow_ids: &[String],
        lookup: IndexLookup,
    ) -> ReadResult<Vec<i64>> {
        let mut reads = Vec::new();
        for hash in workflow_ids.iter().map(|id| IndexEntry::hash_of_workflow(id)) {
            let files = root.index.iter().filter(|file| !file.pages_of(hash).is_empty());
            reads.extend(files.map(|file| self.close_times_in(file, hash, lookup)));
        }
        let mut times = stream::iter(reads).buffer_unordered(REQUESTS_AT_ONCE).try_concat().await?;
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.dedup();
        times.truncate(lookup.most);
        Ok(times)
    }

    async fn close_times_in(
        &self,
        file: &IndexFile,
        hash: u64,
        lookup: IndexLookup,
    ) -> ReadResult<Vec<i64>> {
        let run_hash = lookup.run.map(IndexEntry::hash_of_run);
        let is_selected = |entry: &&IndexEntry| {
            entry.workflow_hash == hash
                && run_hash.is_none_or(|requested| requested == entry.run_hash)
                && lookup.closes.contains(entry.close_micros)
        };
        let (name, all, mut times) = (names::index(file.number), file.pages_of(hash), Vec::new());
        for first in all.clone().step_by(PAGES_AT_ONCE) {
            let pages = first..all.end.min(first + PAGES_AT_ONCE);
            let bytes = self.part(&name, file.bytes(), file.range(pages.clone())).await?;
            let entries = file.decode_pages(pages, &bytes).map_err(|e| unreadable(&name, &e))?;
            times.extend(entries.iter().filter(is_selected).map(|entry| entry.close_micros));
            times.dedup();
            if times.len() >= lookup.most {
                break;
            }
        }
        Ok(times)
    }

    /// A run of a workflow ID. Without a run ID, the one that closed last.
    pub(super) async fn find(
        &self,
        root: &Root,
        workflow_id: &str,
        run: Option<RunId>,
    ) -> ReadResult<Option<ArchivedRun>> {
        // A page or a replayer reads one run in many calls.
        let commit = (root.number, root.days.last().map(|entry| entry.checksum));
        let name = format!("run {commit:?} {run:?} {workflow_id}");
        if let Some(known) = self.get_cached::<Option<ArchivedRun>>(&name) {
            return Ok((*known).clone());
        }
        let found = self.search(root, workflow_id, run).await?;
        self.keep(&name, found.clone(), found.as_ref().map_or(0, |run| row_bytes(&run.row)));
        Ok(found)
    }

    async fn search(
        &self,
        root: &Root,
        workflow_id: &str,
        run: Option<RunId>,
    ) -> ReadResult<Option<ArchivedRun>> {
        let ids = [workflow_id.to_owned()];
        let first =
            root.unexpired_days().first().map_or(i64::MAX, |entry| entry.day.first_micros());
        let mut closes = MicrosRange { first, last: i64::MAX };
        loop {
            let lookup = IndexLookup { run, closes, most: CANDIDATES };
            let times = self.close_times(root, &ids, lookup).await?;
            for close in &times {
                if let Some(found) = self.closed_at(root, *close, workflow_id, run).await? {
                    return Ok(Some(found));
                }
            }
            let Some(earliest) = times.get(CANDIDATES - 1) else { return Ok(None) };
            closes.last = earliest.saturating_sub(1);
        }
    }

    async fn closed_at(
        &self,
        root: &Root,
        close: i64,
        workflow_id: &str,
        run: Option<RunId>,
    ) -> ReadResult<Option<ArchivedRun>> {
        let Some(entry) = root.day(Day::of_micros(close)) else { return Ok(None) };
        let catalogue = self.catalogue(entry).await?;
        let mut memory = self.reserve(LOOKUP_BYTES).await;
        let table = Table::Workflows;
        let cell = move |row: &Row, name| row.get(table.position(name)?).cloned();
        let id = Cell::Text(workflow_id.to_owned());
        let position = table.position("workflow_id").unwrap_or(0);
        let test = Arc::new(move |row: &mut Row| {
            Ok(row[position] == id && DeletionMark::of(row).is_none())
        });
        let times = RequestedTimes {
            closes: MicrosRange::at(close),
            starts: MicrosRange::ALL,
            instants: None,
        };
        let (day, columns) = ((entry.day, &*catalogue), (table, ColumnSet::ALL));
        let mut rows = Descent::new(self, day, columns, &times, Some(test)).with_cache();
        let floor = RunKey { close_micros: close, run_id: run.unwrap_or(RunId::FIRST) };
        rows.skip_to(RunKey { run_id: run.unwrap_or(RunId(uuid::Uuid::max())), ..floor });
        let mut found = Vec::new();
        while let Some((key, row)) = rows.next(Some(floor)).await? {
            memory.resize(rows.memory());
            found.extend(row.map(|row| ArchivedRun { key, row }));
        }
        // A run may close in the same instant as the one that it follows.
        Ok(found.into_iter().max_by_key(|run| cell(&run.row, "start_time")?.as_time()))
    }
}
