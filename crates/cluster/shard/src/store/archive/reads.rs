//! Reads the runs and the erasures that are pending for the archive.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_execution::State;
use everspan_types::{Error, NamespaceId, Result, RunId, Time};
use tracing::error;

use super::calls::{ArchiveBacklog, ArchiveResponse, HistoryRows, PendingRun, RunName};
use crate::{
    rows::{archive, history, keys},
    run_key::RunKey,
    store::ShardStore,
};

/// Most runs in a page for the archive's writer. Calls wait while the shard reads them.
const PAGE_RUNS: usize = 64;
/// A page of runs for the archive's writer, or a part of one history, ends with the row that reaches this size in
/// bytes.
const PAGE_BYTES: usize = 512 << 10;
/// History rows read at a time.
const HISTORY_ROWS: usize = 32;
/// Most runs in a page of those that must be erased from the archive.
const PAGE_ERASURES: usize = 512;
/// Most runs of a namespace that a report counts as waiting to be archived, and as waiting to be erased.
const COUNTED_MAX: usize = 2_048;
/// Once a report of the archive's backlog has read this many rows, it reads only the first row of each further
/// namespace.
const REPORTED_MAX: usize = 8_192;

fn bad_key() -> Error {
    Error::internal("a key of the archive's records is damaged")
}

impl ShardStore {
    pub(super) fn report_archives(&self, only: Option<NamespaceId>) -> Result<ArchiveResponse> {
        let (mut found, mut read) = (BTreeMap::<_, ArchiveBacklog>::new(), 0);
        for prefix in [archive::PENDING, archive::ERASURES] {
            let mut next =
                only.map_or_else(|| self.next_namespace_with(prefix, None), |_| Ok(only))?;
            while let Some(namespace) = next {
                let start = keys::of_namespace(prefix, namespace);
                let limit = if read < REPORTED_MAX { COUNTED_MAX } else { 1 };
                let mut rows = Vec::new();
                if prefix == archive::ERASURES || self.view.archival(namespace).holds_runs() {
                    rows = self.scan(&start, &keys::past(&start), limit)?;
                }
                read += rows.len();
                let count = |kind| if prefix == kind { rows.len() as u64 } else { 0 };
                let since = rows.iter().filter_map(|(_, row)| archive::parse_waiting_since(row));
                if !rows.is_empty() {
                    found.entry(namespace).or_default().add(ArchiveBacklog {
                        runs: count(archive::PENDING),
                        erasures: count(archive::ERASURES),
                        is_cut_off: rows.len() == limit,
                        oldest: since.min(),
                    });
                }
                next = only.map_or_else(|| self.next_namespace_with(prefix, next), |_| Ok(None))?;
            }
        }
        Ok(ArchiveResponse::Backlogs(found.into_iter().collect()))
    }

    pub(super) fn pending_runs(
        &self,
        namespace: NamespaceId,
        from: Option<&[u8]>,
    ) -> Result<ArchiveResponse> {
        let prefix = keys::of_namespace(archive::PENDING, namespace);
        let start = from.unwrap_or_default().max(&prefix[..]);
        let marks = self.scan_part(start, &keys::past(&prefix), PAGE_RUNS)?;
        let erasures = keys::of_namespace(archive::ERASURES, namespace);
        let has_erasures = !self.scan(&erasures, &keys::past(&erasures), 1)?.is_empty();
        let (mut runs, mut bytes) = (Vec::with_capacity(marks.rows.len()), 0);
        for (key, _) in marks.rows {
            if bytes >= PAGE_BYTES {
                return Ok(ArchiveResponse::Runs { runs, next: Some(key) });
            }
            let (closed, run) = archive::parse_pending(&key).ok_or_else(bad_key)?;
            match self.pending_run(namespace, closed, run, has_erasures) {
                Ok(Some(run)) => {
                    bytes += run.bytes();
                    runs.push(run);
                }
                Ok(None) => {}
                // It stays pending, and must not hold up the others.
                Err(error) => error!(run_id = %run, %error, "a run cannot be read for the archive"),
            }
        }
        Ok(ArchiveResponse::Runs { runs, next: marks.next })
    }

    fn pending_run(
        &self,
        namespace: NamespaceId,
        closed: Time,
        run_id: RunId,
        has_erasures: bool,
    ) -> Result<Option<PendingRun>> {
        let prefix = keys::run(run_id);
        let rows = self.scan(&prefix, &keys::past(&prefix), usize::MAX)?.into_iter();
        let state: Vec<_> = rows.map(|(key, row)| (key.slice(prefix.len()..), row)).collect();
        let (key, head) = state.first().ok_or_else(|| Error::internal("it has no records"))?;
        let head = State::head_of(key, head).map_err(|e| Error::internal(e.to_string()))?;
        if head.namespace != namespace || !self.owns(namespace, &head.workflow_id) {
            return Ok(None);
        }
        // The run was deleted, and imported again. The erasure that waits would take it out of the archive.
        if has_erasures
            && self.get(&archive::erasure(namespace, &head.workflow_id, run_id))?.is_some()
        {
            return Ok(None);
        }
        let history = self.history_rows(run_id, 0)?;
        let name = RunName { workflow_id: head.workflow_id, run_id };
        Ok(Some(PendingRun { name, closed, state, history }))
    }

    pub(super) fn more_history(
        &self,
        namespace: NamespaceId,
        RunName { workflow_id, run_id }: &RunName,
        first_event_id: i64,
    ) -> Result<ArchiveResponse> {
        let key = RunKey { namespace, workflow_id, run_id: *run_id };
        let is_here = self.owns(namespace, workflow_id) && self.head(key)?.is_some();
        let rows = is_here.then(|| self.history_rows(*run_id, first_event_id));
        Ok(ArchiveResponse::History(rows.transpose()?))
    }

    fn history_rows(&self, run: RunId, first_event_id: i64) -> Result<HistoryRows> {
        let mut next = Some(Bytes::from(keys::history(run, first_event_id)));
        let (end, mut rows, mut bytes) = (keys::past(&keys::histories(run)), Vec::new(), 0);
        let mut reader = history::reader(&self.table, &[], run);
        while let Some(start) = next {
            let part = self.scan_part(&start, &end, HISTORY_ROWS)?;
            for (key, row) in part.rows {
                let first = keys::first_event(&key).ok_or_else(bad_key)?;
                if bytes >= PAGE_BYTES {
                    return Ok(HistoryRows { rows, next_event_id: Some(first) });
                }
                bytes += history::plain_len(&row)?;
                // The receiver decompresses the other forms, but has no bases.
                rows.push(if history::is_chained(&row) { reader.plain(first, &row)? } else { row });
            }
            next = part.next;
        }
        Ok(HistoryRows { rows, next_event_id: None })
    }

    pub(super) fn erasures(
        &self,
        namespace: NamespaceId,
        after: Option<&RunName>,
    ) -> Result<ArchiveResponse> {
        let prefix = keys::of_namespace(archive::ERASURES, namespace);
        let start = after.map_or(prefix.to_vec(), |run| {
            [archive::erasure(namespace, &run.workflow_id, run.run_id), vec![0]].concat()
        });
        let mut runs = Vec::new();
        for (key, _) in self.scan(&start, &keys::past(&prefix), PAGE_ERASURES)? {
            let (workflow_id, run_id) = archive::parse_erasure(&key).ok_or_else(bad_key)?;
            if self.owns(namespace, &workflow_id) {
                runs.push(RunName { workflow_id, run_id });
            }
        }
        Ok(ArchiveResponse::Erasures(runs))
    }
}
