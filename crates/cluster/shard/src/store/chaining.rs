//! Compresses the large history rows of a change against similar earlier ones (*chaining*). Keeps no state between
//! changes, so it works as well after a restart or a long wait.

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{RunId, panics::FatalSection};

use crate::{
    rows::{history, keys},
    store::ShardStore,
};

/// Most history rows that are read to find a similar earlier row to compress a new one against. Each batch of streamed
/// tokens adds three rows to a history.
const SEARCHED_ROWS_MAX: usize = 4_096;
/// The search for a similar history row to compress against ends after reading this many times the new row's size, plus
/// [`SEARCHED_BYTES_MIN`].
const SEARCHED_SIZES_MAX: usize = 10;
const SEARCHED_BYTES_MIN: usize = 2 << 20;

impl ShardStore {
    /// Records that the current decision adds `bytes` to a run's history, so that its large rows are later compressed
    /// against earlier ones. A restore does not call this, so its rows stay those of the backup.
    pub fn chain_later(&mut self, run: RunId, bytes: usize) {
        if bytes >= history::CHAINED_BYTES_MIN && !self.runs_to_chain.contains(&run) {
            let _fatal = FatalSection::enter_for_change();
            self.runs_to_chain.push(run);
        }
    }

    /// Compresses the large history rows that a finished decision adds against similar earlier rows.
    pub(crate) fn chain_histories(&mut self, batch: &mut Batch) {
        while let Some(run) = self.runs_to_chain.pop() {
            for at in 0..batch.ops.len() {
                if let Some(chained) = self.chained_row(run, &batch.ops[..=at]) {
                    batch.ops[at].1 = Some(chained);
                }
            }
        }
    }

    /// The last of `rows`, compressed against a similar earlier row. None unless it is a large history row of this run
    /// that becomes smaller.
    fn chained_row(&self, run: RunId, rows: &[(Bytes, Option<Bytes>)]) -> Option<Bytes> {
        let ((key, row), pending) = rows.split_last()?;
        let row = row.as_ref().filter(|row| row.len() >= history::CHAINED_BYTES_MIN)?;
        let start = keys::histories(run);
        if !key.starts_with(&start) {
            return None;
        }
        let added =
            pending.iter().rev().filter(|(other, _)| other.starts_with(&start) && other < key);
        let added = added.filter_map(|(key, row)| Some((key.clone(), row.clone()?)));
        let mut unread = SEARCHED_SIZES_MAX * row.len() + SEARCHED_BYTES_MIN;
        let earlier = added.chain(self.rows_before(&start, key.clone())).take(SEARCHED_ROWS_MAX);
        let earlier = earlier.map_while(|(key, row)| {
            unread = unread.checked_sub(row.len())?;
            Some((keys::first_event(&key)?, row))
        });
        history::reader(&self.table, pending, run).chain(row, earlier)
    }

    /// The rows from `start` up to `end`, in descending order. Stops at the first read error.
    fn rows_before(&self, start: &[u8], mut end: Bytes) -> impl Iterator<Item = (Bytes, Bytes)> {
        // The base is usually among the last few.
        let limits = std::iter::once(8).chain(std::iter::repeat(128));
        let pages = limits.map_while(move |limit| {
            let rows = self.table.scan_last_part(start, &end, limit).ok()?;
            end = rows.last()?.0.clone();
            Some(rows)
        });
        pages.flatten()
    }
}
