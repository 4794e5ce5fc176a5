//! A shard's rows in all their stages, from proposed to stored.

mod checkpoint;
mod ends;
mod key_filter;
mod lookups;
mod scan;
mod size;
mod staged;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::{Arc, OnceLock},
};

use bytes::{Bytes, BytesMut};
use everspan_base::{ShardId, panics::FatalSection};

pub use self::{
    checkpoint::Checkpoint,
    ends::{GroupLength, past},
    key_filter::FilterBudget,
    scan::ScanPart,
    size::LARGE_ROW_BYTES,
};
use self::{
    checkpoint::FrozenRows,
    ends::StoredEnds,
    lookups::Lookups,
    size::{LayerSize, cost},
    staged::StagedRows,
};
use crate::{Batch, Error, Result, Store};

type Layer = BTreeMap<Bytes, Option<Bytes>>;

/// Key of the applied index, after the shard's prefix. No row of a shard begins with 0.
const APPLIED: &[u8] = &[0];
/// Key of the index and term of the last restored snapshot.
const RESTORED: &[u8] = &[0, 1];

/// One shard's view of its rows. Its keys do not include the shard.
#[derive(Debug)]
pub struct Table {
    shard: ShardId,
    store: Arc<dyn Store>,
    staged: StagedRows,
    committed: Layer,
    committed_size: LayerSize,
    frozen: Option<FrozenRows>,
    applied: u64,
    durable: u64,
    /// Number of checkpoints started, and number of the last one written.
    checkpoints: (u64, u64),
    /// Answers most reads of one kind of rows.
    lookups: Option<Lookups>,
    filter_budget: FilterBudget,
    /// Where stored rows with ascending keys end.
    ends: Option<StoredEnds>,
    /// The first damage found since [`Table::take_damage`].
    damage: OnceLock<String>,
    /// The applied index is damaged, and [`Table::begin_after`] has not replaced it yet.
    is_index_lost: bool,
}

fn prefixed(shard: ShardId, key: &[u8]) -> Bytes {
    let mut full = BytesMut::with_capacity(4 + key.len());
    full.extend_from_slice(&shard.0.to_be_bytes());
    full.extend_from_slice(key);
    full.freeze()
}

/// Deletes all rows of a shard, the applied index last.
///
/// # Errors
/// If the rows cannot be read or written. Some may be deleted by then; the call can be repeated.
pub fn remove_rows(store: &dyn Store, shard: ShardId) -> Result<()> {
    while store.remove_some(shard)? {}
    Ok(())
}

impl Table {
    /// Opens the rows of `shard`. If the applied index is damaged, the log knows it; see
    /// [`Table::is_index_lost`].
    ///
    /// # Errors
    /// If the applied index cannot be read.
    pub fn open(shard: ShardId, store: Arc<dyn Store>) -> Result<Table> {
        let damage = OnceLock::new();
        let raw = match store.get(&prefixed(shard, APPLIED)) {
            Err(Error::Corrupt(what)) => {
                let _ = damage.set(what);
                None
            }
            read => read?,
        };
        let is_index_lost = damage.get().is_some();
        let applied = match raw {
            None => 0,
            Some(raw) => u64::from_be_bytes(raw.as_ref().try_into().map_err(|_| {
                Error::Corrupt(format!("the applied index of shard {shard} is not readable"))
            })?),
        };
        Ok(Table {
            shard,
            store,
            staged: StagedRows::default(),
            committed: Layer::new(),
            committed_size: LayerSize::default(),
            frozen: None,
            applied,
            durable: applied,
            checkpoints: (0, 0),
            lookups: None,
            filter_budget: FilterBudget::new(usize::MAX),
            ends: None,
            damage,
            is_index_lost,
        })
    }

    /// Limits the memory of the filter that a later [`Table::expect_lookups`] creates.
    #[must_use]
    pub fn with_filter_budget(self, filter_budget: FilterBudget) -> Self {
        Self { filter_budget, ..self }
    }

    /// Prepares for frequent reads of single rows whose keys begin with `kind`. Most of them then need no read of
    /// the store, even if there is no such row.
    pub fn expect_lookups(&mut self, kind: u8) {
        self.lookups = Some(Lookups::new(kind, self.filter_budget.clone()));
    }

    /// Forgets which of these rows are stored, and treats all of them as missing. Only the simulator plants this
    /// bug.
    pub fn forget_stored_keys(&mut self) {
        self.lookups.iter().for_each(Lookups::forget);
    }

    /// True if the applied index is damaged. Then call [`Table::begin_after`].
    #[must_use]
    pub fn is_index_lost(&self) -> bool {
        self.is_index_lost
    }

    /// Sets the applied index to the log's compacted `index`. The log compacts entries only once their rows
    /// are on disk, and applying later entries again does no harm.
    pub fn begin_after(&mut self, index: u64) {
        self.is_index_lost = false;
        self.applied = index;
        self.durable = index;
    }

    /// Index and term of the last restored snapshot, if there was one.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn restored(&self) -> Result<Option<(u64, u64)>> {
        let raw = match self.get(RESTORED) {
            // The log knows it, unless a crash came right after the snapshot. Then the log does not fit, and
            // reports that.
            Err(Error::Corrupt(_)) => None,
            read => read?,
        };
        let Some(raw) = raw else { return Ok(None) };
        let pair = raw.split_at_checked(8).and_then(|(index, term)| {
            let number = |raw: &[u8]| raw.try_into().ok().map(u64::from_be_bytes);
            Some((number(index)?, number(term)?))
        });
        let shard = self.shard;
        let bad = || Error::Corrupt(format!("the copy's index of shard {shard} is not readable"));
        pair.ok_or_else(bad).map(Some)
    }

    /// Records that the rows come from a snapshot at log `index` and `term`, or later.
    pub(crate) fn restore(&mut self, index: u64, term: u64) {
        let value = [index.to_be_bytes(), term.to_be_bytes()].concat();
        self.put(Bytes::from_static(RESTORED), Some(value.into()));
        self.applied = self.applied.max(index);
    }

    /// Writes the first rows of an empty table to disk, as if they came from a snapshot at log `index` and
    /// `term`. The log begins there.
    ///
    /// # Errors
    /// If the rows cannot be written.
    pub fn begin(&mut self, (index, term): (u64, u64), rows: Batch) -> Result<()> {
        self.apply(0, rows);
        self.restore(index, term);
        let Some(checkpoint) = self.begin_checkpoint() else { return Ok(()) };
        let written = checkpoint.write(&*self.store, usize::MAX);
        self.end_checkpoint(written.is_ok());
        written
    }

    /// Index of the last applied log entry.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Log index up to which the store has all rows.
    #[must_use]
    pub fn durable(&self) -> u64 {
        self.durable
    }

    /// Approximate size of the rows in memory, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.committed_size.bytes + self.frozen.as_ref().map_or(0, |f| f.size.bytes)
    }

    /// Approximate size of the committed changes that no checkpoint has, in bytes. A row counts each time it is
    /// written, as it does in the log.
    #[must_use]
    pub fn changed_bytes(&self) -> usize {
        self.committed_size.added_bytes
    }

    /// True if a committed change of this row waits for the next checkpoint.
    #[must_use]
    pub fn has_changed(&self, key: &[u8]) -> bool {
        self.committed.contains_key(key)
    }

    /// The part of [`Table::memory_bytes`] in rows of [`LARGE_ROW_BYTES`] or more.
    #[must_use]
    pub fn large_bytes(&self) -> usize {
        self.committed_size.large_bytes + self.frozen.as_ref().map_or(0, |f| f.size.large_bytes)
    }

    /// The newest value under `key`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(value) = self.staged.get(key) {
            return Ok(value.clone());
        }
        if let Some(value) = self.committed.get(key) {
            return Ok(value.clone());
        }
        if let Some(value) = self.frozen.as_ref().and_then(|f| f.rows.get(key)) {
            return Ok(value.clone());
        }
        let read = || {
            let _fatal = FatalSection::enter();
            self.store.get(&prefixed(self.shard, key)).map_err(|error| self.record_damage(error))
        };
        match self.lookups.as_ref().filter(|lookups| lookups.is_for(key)) {
            Some(lookups) => lookups.get(key, read),
            None if self.is_beyond_stored(key) => Ok(None),
            None => read(),
        }
    }

    /// Records damage, because the reader may treat the error like any other.
    fn record_damage(&self, error: Error) -> Error {
        if let Error::Corrupt(what) = &error {
            // Only the first damage is kept.
            let _ = self.damage.set(what.clone());
        }
        error
    }

    /// True if a read found damage since [`Table::take_damage`].
    #[must_use]
    pub fn has_damage(&self) -> bool {
        self.damage.get().is_some()
    }

    /// Returns the first damage found since the last call, if any.
    pub fn take_damage(&mut self) -> Option<String> {
        self.damage.take()
    }

    /// Records that all rows were rewritten and are on disk, so damage hides none any more.
    ///
    /// # Errors
    /// If the store cannot record it.
    pub fn forget_damage(&mut self) -> Result<()> {
        self.take_damage();
        let [start, end] = [self.shard.0, self.shard.0.saturating_add(1)].map(u32::to_be_bytes);
        self.store.restored(&start, &end)
    }

    /// Rebuilds the store at once if a damaged key hides rows with `start <= key < end`. That copies all rows.
    /// [`Table::first_key`] works afterwards, but scans report the gap until [`Table::accept_loss`].
    ///
    /// # Errors
    /// If the store cannot be read or rebuilt.
    pub fn drop_damaged_keys(&self, start: &[u8], end: &[u8]) -> Result<()> {
        const PAGE: usize = 1_024;
        let mut start = start.to_vec();
        loop {
            let last = match self.keys(&start, end, PAGE) {
                Err(Error::Corrupt(_)) => return self.store.write(&[]),
                keys => keys?.into_iter().nth(PAGE - 1),
            };
            let Some(last) = last else { return Ok(()) };
            start = [&last[..], &[0]].concat();
            if start[..] >= *end {
                return Ok(());
            }
        }
    }

    /// Lets the rows with `start <= key < end` that a rebuild has lost read as absent.
    ///
    /// # Errors
    /// If the store cannot record it.
    pub fn accept_loss(&self, start: &[u8], end: &[u8]) -> Result<()> {
        self.store.restored(&prefixed(self.shard, start), &prefixed(self.shard, end))
    }

    /// Keys of the first `limit` committed rows with `start <= key < end`. Includes damaged rows, and
    /// possibly some deleted ones. If damage hides keys, the next checkpoint rebuilds the store.
    pub(crate) fn keys(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Bytes>> {
        let (first, last) = (prefixed(self.shard, start), prefixed(self.shard, end));
        let stored = self.store.keys(&first, &last, limit, false);
        if let Err(Error::Corrupt(_)) = stored {
            self.store.request_rebuild();
        }
        let mut keys: BTreeSet<Bytes> = stored?.into_iter().map(|key| key.slice(4..)).collect();
        let bounds = (Bound::Included(start), Bound::Excluded(end));
        for rows in [Some(&self.committed), self.frozen.as_ref().map(|f| &*f.rows)] {
            let rows = rows.into_iter().flat_map(|rows| rows.range::<[u8], _>(bounds));
            keys.extend(rows.take(limit).map(|(key, _)| key.clone()));
        }
        Ok(keys.into_iter().take(limit).collect())
    }

    /// Stages a proposed batch on top of the others. `seq` must ascend.
    pub fn stage(&mut self, seq: u64, batch: Batch) {
        self.staged.push(seq, batch);
    }

    /// The newest staged proposal that changes a row with `start <= key < end`.
    #[must_use]
    pub fn newest_proposal(&self, start: &[u8], end: &[u8]) -> Option<u64> {
        self.staged.newest_proposal((Bound::Included(start), Bound::Excluded(end)))
    }

    /// Commits proposal `seq` and all earlier ones at log index `index`.
    pub fn commit(&mut self, seq: u64, index: u64) {
        while let Some(batch) = self.staged.pop(seq) {
            for (key, value) in batch.ops {
                self.put(key, value);
            }
        }
        self.applied = self.applied.max(index);
    }

    /// Applies a committed batch from the log.
    pub fn apply(&mut self, index: u64, batch: Batch) {
        for (key, value) in batch.ops {
            self.put(key, value);
        }
        self.applied = self.applied.max(index);
    }

    /// Advances past a committed entry without rows.
    pub fn skip(&mut self, index: u64) {
        self.applied = self.applied.max(index);
    }

    /// Drops all proposed batches that are not committed.
    pub fn discard_staged(&mut self) {
        self.staged = StagedRows::default();
    }

    /// Rows share the memory of their log entry. That costs little extra: the log keeps the entry until the
    /// checkpoint that also drops the rows here.
    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        if value.is_none() && self.is_beyond_stored(&key) {
            // Only this layer had the row, if any.
            if let Some(old) = self.committed.remove(&key) {
                self.committed_size.remove_row(cost(&key, &old));
            }
            return;
        }
        self.committed_size.add_row(cost(&key, &value));
        let size = cost(&key, &None);
        if let Some(old) = self.committed.insert(key, value) {
            self.committed_size.remove_row(size + old.map_or(0, |v| v.len()));
        }
    }
}

#[cfg(test)]
mod tests;
