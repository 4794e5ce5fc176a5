//! Reads the random keys of one shard: from its segments, newest first, and then from its plain rows.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use everspan_base::ShardId;
use parking_lot::Mutex;

use super::{
    block,
    cursor::{LayerCursor, ReadMode, next_entry},
    layout::{self, RandomKeys},
    manifest::SegmentManifest,
};
use crate::{Error, Result, Store};

/// Most entries that are read under one check of consistency. That takes far less time than the pause between two
/// transactions, so a long scan cannot be repeated forever.
const PART_ENTRIES: usize = 2_048;

/// The rows of a part of a scan, and the range that is left if it ended early.
type ScannedPart = (Vec<(Bytes, Bytes)>, Option<(Bytes, Bytes)>);

/// What the readers and the writer of a shard share.
#[derive(Debug)]
pub(super) struct ShardSegments {
    pub(super) id: ShardId,
    manifest: Mutex<Arc<SegmentManifest>>,
    /// Counts the starts and ends of transactions that change blocks, so it is odd during one.
    transactions: AtomicU64,
    /// The damaged blocks that reads of keys have skipped.
    pub(super) skipped_blocks: Mutex<BTreeSet<Bytes>>,
}

impl ShardSegments {
    pub(super) fn new(id: ShardId, manifest: SegmentManifest) -> Self {
        Self {
            id,
            manifest: Mutex::new(Arc::new(manifest)),
            transactions: AtomicU64::new(0),
            skipped_blocks: Mutex::default(),
        }
    }

    pub(super) fn manifest(&self) -> Arc<SegmentManifest> {
        self.manifest.lock().clone()
    }

    pub(super) fn publish(&self, manifest: SegmentManifest) {
        *self.manifest.lock() = Arc::new(manifest);
    }

    /// Runs a transaction that changes blocks and the manifest. Scans that overlap it check their result.
    pub(super) fn during_transaction<T>(&self, commit: impl FnOnce() -> T) -> T {
        self.transactions.fetch_add(1, Ordering::SeqCst);
        let result = commit();
        self.transactions.fetch_add(1, Ordering::SeqCst);
        result
    }

    fn lost(&self) -> Error {
        Error::Corrupt(format!("the list of segments of shard {} is lost", self.id))
    }

    /// Entries move only to older layers, so a search in this order cannot miss one during a merge.
    pub(super) fn get(&self, store: &dyn Store, key: &[u8]) -> Result<Option<Bytes>> {
        let manifest = self.manifest();
        if manifest.is_lost {
            return Err(self.lost());
        }
        for segment in manifest.segments.iter().rev() {
            let end = layout::segment_start(self.id, segment.id + 1);
            let row = store.scan(&layout::block_key(segment.id, key), &end, 1, false)?.pop();
            if let Some((row_key, raw)) = row
                && let Some(value) = block::find(&row_key, &raw, key)?
            {
                return Ok(value);
            }
        }
        store.get(key)
    }

    /// Reads at most `limit` rows, and may end with the one at which the values reach `bytes_max`.
    pub(super) fn scan(
        &self,
        store: &dyn Store,
        keys: RandomKeys,
        (start, end): (&[u8], &[u8]),
        (limit, bytes_max): (usize, usize),
        mode: ReadMode,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let manifest = self.manifest();
        let is_plain = manifest.segments.is_empty() && !manifest.is_lost;
        let random = if is_plain { None } else { keys.next_range(start) };
        let Some(random) = random.filter(|random| random.start < end) else {
            return mode.read_plain(store, (start, end), (limit, bytes_max));
        };
        // A copy of a shard scans to its end, but most pages end before the next random key.
        let (mut rows, mut start) = (Vec::new(), Bytes::copy_from_slice(start));
        if !mode.reverse && start < random.start {
            rows = mode.read_plain(store, (&start, &random.start), (limit, bytes_max))?;
            start = random.start;
        }
        let value_bytes =
            |rows: &[(Bytes, Bytes)]| rows.iter().map(|(_, v)| v.len()).sum::<usize>();
        let mut bytes = value_bytes(&rows);
        let mut left =
            Some((start, Bytes::copy_from_slice(end).min(layout::blocks_start(self.id))));
        while let Some(range) = left.filter(|_| rows.len() < limit && bytes < bytes_max) {
            if manifest.is_lost && mode.has_values {
                return Err(self.lost());
            }
            let limits = (limit - rows.len(), bytes_max - bytes);
            let part;
            (part, left) =
                self.consistently(store, || self.merge_layers(store, &range, limits, mode))?;
            bytes += value_bytes(&part);
            rows.extend(part);
        }
        Ok(rows)
    }

    /// Repeats a read until no transaction has moved entries between its layers meanwhile. It never waits for one.
    fn consistently<T>(&self, store: &dyn Store, read: impl Fn() -> Result<T>) -> Result<T> {
        let before = self.transactions.load(Ordering::SeqCst);
        if before.is_multiple_of(2) {
            let result = read();
            if self.transactions.load(Ordering::SeqCst) == before {
                return result;
            }
        }
        // A transaction may take long, but it becomes visible at once, with a new manifest.
        let stored_manifest = || store.get(&layout::manifest_key(self.id));
        loop {
            let (before, result) = (stored_manifest(), read());
            if stored_manifest() == before {
                return result;
            }
        }
    }

    fn merge_layers(
        &self,
        store: &dyn Store,
        range: &(Bytes, Bytes),
        (limit, bytes_max): (usize, usize),
        mode: ReadMode,
    ) -> Result<ScannedPart> {
        let manifest = self.manifest();
        let segments = manifest.segments.iter().rev();
        let mut layers: Vec<_> = segments
            .map(|s| LayerCursor::of_segment(store, (self.id, s.id), range.clone(), mode))
            .collect();
        let limits = (limit.min(PART_ENTRIES), bytes_max);
        layers.push(LayerCursor::of_plain_rows(store, self.id, range.clone(), limits, mode));
        let (mut rows, mut bytes, mut entries, mut left) = (Vec::new(), 0, 0, None);
        while left.is_none()
            && rows.len() < limit
            && bytes < bytes_max
            && let Some((key, value)) = next_entry(&mut layers)?
        {
            entries += 1;
            left = (entries == PART_ENTRIES).then(|| match mode.reverse {
                true => (range.0.clone(), key.clone()),
                false => (layout::successor(&key), range.1.clone()),
            });
            if let Some(value) = value {
                bytes += value.len();
                rows.push((key, value));
            }
        }
        for layer in layers.into_iter().filter(|layer| !layer.skipped.is_empty()) {
            self.skipped_blocks.lock().extend(layer.skipped);
        }
        Ok((rows, left))
    }
}
