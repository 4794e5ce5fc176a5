//! Reads the events of runs, including those that a decision is about to add.

use std::ops::Range;

use everspan_proto::history::HistoryEvent;
use everspan_storage::Batch;
use everspan_types::{Result, RunId};

use crate::{rows::history, store::ShardStore};

impl ShardStore {
    /// Events of a run, in order.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn events(&self, run: RunId, ids: Range<i64>, limit: usize) -> Result<Vec<HistoryEvent>> {
        history::read(&self.table, run, ids, limit)
    }

    /// Events of a run, including those that `batch` is about to add.
    pub(crate) fn events_with(
        &self,
        batch: &Batch,
        run: RunId,
        ids: Range<i64>,
        limit: usize,
    ) -> Result<Vec<HistoryEvent>> {
        let mut events = self.events(run, ids.clone(), limit)?;
        // A batch may begin before the first requested event.
        let mut reader = history::reader(&self.table, &batch.ops, run);
        for (first, raw) in history::added_rows(batch, run).filter(|(first, _)| *first < ids.end) {
            for event in history::decode_batch(&reader.plain(first, raw)?)? {
                let next = events.last().map_or(ids.start, |e| e.event_id + 1);
                if event.event_id == next && next < ids.end && events.len() < limit {
                    events.push(event);
                }
            }
        }
        Ok(events)
    }

    /// One event of a run. `batch` may be about to add it.
    pub(crate) fn event_with(&self, batch: &Batch, run: RunId, id: i64) -> Result<HistoryEvent> {
        if let Some((first, raw)) = history::added_rows(batch, run).rfind(|(first, _)| *first <= id)
        {
            let plain = history::reader(&self.table, &batch.ops, run).plain(first, raw)?;
            if let Some(event) = history::event_in_batch(first, &plain, id)? {
                return Ok(event);
            }
        }
        self.event(run, id)
    }

    pub(crate) fn event(&self, run: RunId, id: i64) -> Result<HistoryEvent> {
        history::event(&self.table, run, id)
    }
}
