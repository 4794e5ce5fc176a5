//! Compresses the history rows of a run together (*sealing*), in the change that closes it. Most rows are too small to
//! compress alone.

use std::ops::RangeInclusive;

use bytes::Bytes;
use everspan_execution::state::Info;
use everspan_storage::Batch;
use everspan_types::{RunId, panics::FatalSection};

use crate::{
    rows::{history, keys},
    store::ShardStore,
};

/// The range of sizes, in bytes, of the histories whose rows are compressed together when their run closes. Smaller
/// ones gain too little for the time. Larger ones cost too much: calls wait during compression, and each read
/// decompresses the whole history.
const HISTORY_BYTES: RangeInclusive<i64> = 2 << 10..=128 << 10;
/// Largest mean event size of a history whose rows are compressed together when its run closes, in bytes. Larger events
/// are mostly payloads, whose rows are compressed already.
const EVENT_BYTES_MAX: i64 = 1 << 10;

impl ShardStore {
    /// Queues a closing run's history to be compressed into one row. That happens at the end of the decision, which may
    /// still read or delete the history's rows.
    pub(crate) fn seal_later(&mut self, info: &Info) {
        let _fatal = FatalSection::enter_for_change();
        if HISTORY_BYTES.contains(&info.history_bytes)
            && info.history_bytes <= info.next_event_id * EVENT_BYTES_MAX
        {
            self.runs_to_seal.push(info.run_id);
        }
    }

    /// Compresses the history rows of each run that a finished decision closes into one row.
    pub(crate) fn seal_histories(&mut self, batch: &mut Batch) {
        while let Some(run) = self.runs_to_seal.pop() {
            self.seal(run, batch);
        }
    }

    /// Compresses a run's history rows, except the first, into one row in `batch`. Changes nothing and returns none if
    /// the rows are unreadable, or would shrink too little.
    fn seal(&self, run: RunId, batch: &mut Batch) -> Option<()> {
        // The first row stays. Many calls read only that, and in the log it marks the start of a run.
        let (start, end) = (keys::history(run, 2), keys::past(&keys::histories(run)));
        let is_included = |key: &Bytes| *key >= start && *key < end;
        let new = batch.ops.iter().filter(|(key, _)| is_included(key));
        let new: Vec<_> =
            new.map(|(key, row)| Some((key.clone(), row.clone()?))).collect::<Option<_>>()?;
        if new.is_empty() {
            return None;
        }
        let mut stored = self.scan(&start, &end, usize::MAX).ok()?;
        let mut reader = history::reader(&self.table, &[], run);
        for (key, row) in stored.iter_mut().filter(|(_, row)| history::is_chained(row)) {
            *row = reader.plain(keys::first_event(key)?, row).ok()?;
        }
        let (first, _) = stored.first()?;
        let sealed = history::seal(stored.iter().chain(&new))?;
        batch.ops.retain(|(key, _)| !is_included(key));
        batch.put(first.clone(), sealed);
        batch.ops.extend(stored.into_iter().skip(1).map(|(key, _)| (key, None)));
        Some(())
    }
}
