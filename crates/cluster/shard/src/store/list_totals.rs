//! Keeps the numbers of a shard's listed runs by type and status: see [`RecordTotals`]. So a new
//! leader counts without reading records. [`super::derived`] knows which records they include.
//!
//! Counts scan an index instead while the totals are rebuilt after a restore, and in a namespace with more than 10,000
//! workflow types on a shard.

use everspan_storage::{Batch, Table};
use everspan_types::Result;
use everspan_visibility::{Record, RecordTotals};
use foldhash::HashMap;

use crate::rows::{ReadRows, keys};

/// Most counts of runs (one for each namespace and workflow type) that are cached in memory. Beyond that, the cache is
/// cleared.
const CACHED_MAX: usize = 10_000;

/// The numbers of a shard's listed runs by type and status, on its leader.
#[derive(Debug, Default)]
pub(super) struct ListTotals {
    cached: HashMap<Vec<u8>, RecordTotals>,
    /// The current decision's changes to the counts of runs: the key of a count's row, a status, and the difference.
    changes: Vec<(Vec<u8>, i32, i64)>,
}

impl ListTotals {
    /// Updates the counts of runs by type and status for a visibility record that changes from `old` to `new`.
    pub(super) fn record_change(&mut self, old: Option<&Record>, new: Option<&Record>) {
        for (record, change) in [(old, -1), (new, 1)] {
            if let Some(record) = record {
                self.change(record, change);
            }
        }
    }

    fn change(&mut self, record: &Record, change: i64) {
        let key = RecordTotals::key(keys::LIST_TOTALS, record);
        // Most changes of a record leave it in its total.
        let is_undone = |last: &mut (Vec<u8>, i32, i64)| {
            (&last.0, last.1, last.2) == (&key, record.status, -change)
        };
        if self.changes.pop_if(is_undone).is_none() {
            self.changes.push((key, record.status, change));
        }
    }

    pub(super) fn forget_changes(&mut self) {
        self.changes.clear();
    }

    pub(super) fn write_changes(&mut self, table: &Table, batch: &mut Batch) -> Result<()> {
        if self.cached.len() > CACHED_MAX {
            self.cached.clear();
        }
        let mut changes = std::mem::take(&mut self.changes);
        changes.sort_unstable();
        let mut sorted = changes.drain(..).peekable();
        while let Some((key, status, change)) = sorted.next() {
            if !self.cached.contains_key(&key) {
                let stored =
                    table.row(&key)?.map(|raw| RecordTotals::from_row(&raw)).transpose()?;
                self.cached.insert(key.clone(), stored.unwrap_or_default());
            }
            let Some(sum) = self.cached.get_mut(&key) else { continue };
            sum.add(status, change);
            if sorted.peek().is_none_or(|(next, ..)| *next != key) {
                batch.set(key, sum.to_row());
            }
        }
        drop(sorted);
        // Reuses the allocation.
        self.changes = changes;
        Ok(())
    }
}
