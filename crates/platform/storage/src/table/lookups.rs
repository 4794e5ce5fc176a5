//! Serves most point lookups of one kind of rows without reading the store.
//!
//! The owner of a table names the kind with [`Table::expect_lookups`](super::Table::expect_lookups). Two things
//! save a read:
//! - the values that were stored or read last;
//! - a filter of the stored keys. A key that it does not know has no stored row.
//!
//! Rows reach the store only through checkpoints. A checkpoint adds its keys to the filter before it writes them.
//!
//! A Bloom filter cannot forget a key. So it is built from the store when the table is opened, and again once a quarter
//! of its keys are deleted. Each checkpoint reads some of the stored keys for that, and reads use the old filter until
//! the new one is complete.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use everspan_base::ShardId;
use foldhash::HashMap;
use parking_lot::Mutex;

use super::{
    Layer,
    key_filter::{FilterBudget, KeyFilter, PART_KEYS_MIN},
    prefixed,
};
use crate::{Result, Store};

/// Most values kept in each of two generations.
const VALUES_MAX: usize = 2_048;
/// Larger values are not kept, in bytes.
const VALUE_BYTES_MAX: usize = 1 << 10;
/// Rows read from the store at a time.
const PAGE: usize = 256;
/// Stored keys that a checkpoint reads for each key that it changes, so that a busy shard's filter keeps up.
const KEYS_READ_PER_CHANGE: usize = 8;

/// The lookups of one kind of rows.
#[derive(Debug)]
pub(super) struct Lookups {
    kind: u8,
    keys: Arc<StoredKeys>,
    values: Mutex<RecentValues>,
}

impl Lookups {
    pub(super) fn new(kind: u8, budget: FilterBudget) -> Self {
        let mut keys = KeyIndex { budget, complete: None, growing: None, deleted: 0 };
        keys.begin_rebuild(kind, 0);
        let keys = Arc::new(StoredKeys { kind, index: Mutex::new(keys) });
        Self { kind, keys, values: Mutex::default() }
    }

    pub(super) fn is_for(&self, key: &[u8]) -> bool {
        key.first() == Some(&self.kind)
    }

    /// The keys, for a checkpoint.
    pub(super) fn keys(&self) -> Arc<StoredKeys> {
        self.keys.clone()
    }

    /// The stored value under `key`. Calls `read` if the value must come from the store.
    pub(super) fn get(
        &self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Bytes>>,
    ) -> Result<Option<Bytes>> {
        if let Some(value) = self.values.lock().get(key) {
            return Ok(Some(value));
        }
        if !self.keys.may_have(key) {
            return Ok(None);
        }
        let value = read()?;
        if let Some(value) = &value {
            self.values.lock().set(key, Some(value));
        }
        Ok(value)
    }

    /// Records the rows of a checkpoint that the store has.
    pub(super) fn stored(&self, rows: &Layer) {
        let mut values = self.values.lock();
        for (key, value) in of_kind(rows, self.kind) {
            values.set(key, value.as_ref());
        }
    }

    /// Forgets all keys that are stored now. That is a mistake: see
    /// [`Table::forget_stored_keys`](super::Table::forget_stored_keys).
    pub(super) fn forget(&self) {
        *self.values.lock() = RecentValues::default();
        let mut index = self.keys.index.lock();
        (index.complete, index.growing) = (Some(KeyFilter::new(index.budget.clone(), 0)), None);
    }
}

fn of_kind(rows: &Layer, kind: u8) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
    let (first, end) = ([kind], [kind + 1]);
    rows.range::<[u8], _>((Bound::Included(&first[..]), Bound::Excluded(&end[..])))
}

/// The keys of one kind that may have a stored row. The thread that writes checkpoints shares them.
#[derive(Debug)]
pub(super) struct StoredKeys {
    kind: u8,
    index: Mutex<KeyIndex>,
}

#[derive(Debug)]
struct KeyIndex {
    budget: FilterBudget,
    /// The filter that has all stored keys.
    complete: Option<KeyFilter>,
    /// The filter that will replace it, and the first stored key that it may lack.
    growing: Option<(KeyFilter, Bytes)>,
    /// About how many keys of the newer filter have been deleted.
    deleted: usize,
}

impl StoredKeys {
    fn may_have(&self, key: &[u8]) -> bool {
        self.index.lock().complete.as_ref().is_none_or(|filter| filter.may_have(key))
    }

    /// Records the rows that are about to be stored. Returns how many stored keys should be read for them.
    pub(super) fn add(&self, rows: &Layer) -> usize {
        let mut changes = 0;
        let mut index = self.index.lock();
        index.rebuild_if_stale(self.kind);
        for (key, value) in of_kind(rows, self.kind) {
            index.record_change(key, value.is_some());
            changes += 1;
        }
        changes * KEYS_READ_PER_CHANGE
    }

    /// Adds the next keys of the store to an incomplete filter, at most `limit`. A read that fails is tried again later.
    pub(super) fn add_stored(&self, store: &dyn Store, shard: ShardId, limit: usize) {
        let end = prefixed(shard, &[self.kind + 1]);
        let mut left = limit;
        while left > 0 {
            let from = self.index.lock().growing.as_ref().map(|(_, from)| prefixed(shard, from));
            let (Some(from), requested) = (from, left.min(PAGE)) else { return };
            // Reads whole rows, because only that reports rows that damage may hide.
            let Ok(rows) = store.scan(&from, &end, requested, false) else { return };
            left -= rows.len();
            let mut index = self.index.lock();
            let Some((filter, from)) = &mut index.growing else { return };
            rows.iter().for_each(|(key, _)| filter.add(&key[4..]));
            match rows.get(requested - 1) {
                Some((last, _)) => *from = [&last[4..], &[0]].concat().into(),
                None => index.complete = index.growing.take().map(|(filter, _)| filter),
            }
        }
    }
}

impl KeyIndex {
    fn record_change(&mut self, key: &[u8], is_put: bool) {
        if is_put {
            let growing = self.growing.iter_mut().map(|(filter, _)| filter);
            growing.chain(&mut self.complete).for_each(|filter| filter.add(key));
        } else {
            let newer = self.growing.as_ref().map(|(filter, _)| filter).or(self.complete.as_ref());
            self.deleted += usize::from(newer.is_some_and(|filter| filter.may_have(key)));
        }
    }

    fn rebuild_if_stale(&mut self, kind: u8) {
        let Some(added) = self.complete.as_ref().map(KeyFilter::len) else { return };
        if self.growing.is_none() && self.deleted >= added.max(PART_KEYS_MIN) / 4 {
            // The new filter also needs room for the keys that arrive until it is stale.
            self.begin_rebuild(kind, added.saturating_sub(self.deleted) * 3 / 2);
        }
    }

    fn begin_rebuild(&mut self, kind: u8, expected_keys: usize) {
        if !self.budget.has_room_for(expected_keys) {
            // Lookups read the store until the new filter is complete.
            self.complete = None;
        }
        let filter = KeyFilter::new(self.budget.clone(), expected_keys);
        (self.growing, self.deleted) = (Some((filter, vec![kind].into())), 0);
    }
}

/// The values that were stored or read last. The older generation goes when the newer one is full.
#[derive(Debug, Default)]
struct RecentValues {
    newer: HashMap<Bytes, Bytes>,
    older: HashMap<Bytes, Bytes>,
}

impl RecentValues {
    fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        if let Some(value) = self.newer.get(key) {
            return Some(value.clone());
        }
        let (key, value) = self.older.remove_entry(key)?;
        self.put(key, value.clone());
        Some(value)
    }

    fn set(&mut self, key: &[u8], value: Option<&Bytes>) {
        self.newer.remove(key);
        self.older.remove(key);
        // Copies, because rows from the log share the memory of a whole entry.
        if let Some(value) = value.filter(|value| value.len() <= VALUE_BYTES_MAX) {
            self.put(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        }
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        if self.newer.len() >= VALUES_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, value);
    }
}
