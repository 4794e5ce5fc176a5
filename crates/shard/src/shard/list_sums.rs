//! Keeps the numbers of a shard's listed runs by type and status: see [`visibility::Sum`]. So a new
//! leader counts without reading records. [`super::derived`] knows which records they include.

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Result};
use everspan_visibility::{self as visibility, Record, Sum};
use foldhash::HashMap;

use crate::{
    rows::keys,
    shard::{Shard, lists::Rows},
};

/// Most sums in memory. With more, all are read again.
const CACHED_MAX: usize = 10_000;

/// The sums of a shard's lists, on its leader.
#[derive(Debug, Default)]
pub(super) struct ListSums {
    cached: HashMap<Vec<u8>, Sum>,
    /// Changes by the current decision: the key of a sum, a status, and the change of its number.
    changes: Vec<(Vec<u8>, i32, i64)>,
}

impl ListSums {
    /// Counts a record that replaces another one.
    pub(super) fn record_change(&mut self, old: Option<&Record>, new: Option<&Record>) {
        for (record, change) in [(old, -1), (new, 1)] {
            if let Some(record) = record {
                self.change(record, change);
            }
        }
    }

    fn change(&mut self, record: &Record, change: i64) {
        let key = Sum::key(keys::LIST_SUMS, record);
        // Most changes of a record leave it in its sum.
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
}

impl Shard {
    pub(super) fn write_changed_sums(&mut self, batch: &mut Batch) -> Result<()> {
        if self.lists.sums.cached.len() > CACHED_MAX {
            self.lists.sums.cached.clear();
        }
        let mut changes = std::mem::take(&mut self.lists.sums.changes);
        changes.sort_unstable();
        let mut sorted = changes.drain(..).peekable();
        while let Some((key, status, change)) = sorted.next() {
            if !self.lists.sums.cached.contains_key(&key) {
                let stored = self.get(&key)?.map(|raw| Sum::from_row(&raw)).transpose()?;
                self.lists.sums.cached.insert(key.clone(), stored.unwrap_or_default());
            }
            let Some(sum) = self.lists.sums.cached.get_mut(&key) else { continue };
            sum.add(status, change);
            if sorted.peek().is_none_or(|(next, ..)| *next != key) {
                batch.set(key, sum.to_row());
            }
        }
        drop(sorted);
        // Reuses the allocation.
        self.lists.sums.changes = changes;
        Ok(())
    }

    /// Namespaces whose stored sums differ from their records. For checks: it reads every record.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn wrong_sums(&self) -> Result<Vec<NamespaceId>> {
        if !self.lists.summed.is_valid() {
            return Ok(Vec::new());
        }
        let mut real: HashMap<Bytes, Sum> = HashMap::default();
        let records = visibility::records_after(&Rows(self), keys::VISIBILITY, &[], usize::MAX)?;
        for record in records.iter().filter(|record| self.lists.summed.includes(record)) {
            real.entry(Sum::key(keys::LIST_SUMS, record).into()).or_default().add(record.status, 1);
        }
        let mut wrong = Vec::new();
        for (key, raw) in self.scan(keys::LIST_SUMS, &keys::past(keys::LIST_SUMS), usize::MAX)? {
            if real.remove(&key) != Some(Sum::from_row(&raw)?) {
                wrong.push(key);
            }
        }
        wrong.extend(real.into_keys());
        Ok(wrong.iter().filter_map(|key| keys::parse_namespace(key)).collect())
    }
}
