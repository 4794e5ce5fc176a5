//! Buffers changes of random keys in sorted segments, so that their cost does not grow with the database.
//!
//! In a large B-tree, each change of a random key rewrites a page of its own. [`SegmentedStore`] packs the changes of
//! one checkpoint into a *segment* instead: a sorted series of blocks, each an ordinary row of the underlying store.
//!
//! ```text
//! write ─▶ newest segment ─ merge ─▶ older segments ─ sweep ─▶ plain rows
//!          ◀───────────── reads use the newest version of each key ─────────────▶
//! ```
//!
//! - A *merge* moves small segments into an older one, so that reads search few of them.
//! - The *sweep* circles through the keys, and applies the changes of all segments to the plain rows. It advances in
//!   proportion to new changes, so each page that it writes takes many changes, whatever the size of the shard.
//!
//! Both are the same step: one transaction that moves a range of keys to an older layer. The rows that readers see are
//! the same before and after it. So a restart has nothing to recover, and existing databases need no conversion.
//! Checksums, parity, rebuilds and secure deletion treat blocks like all other rows.
//!
//! Shards with few random keys have no segments. Neither has shard 0, the metadata Raft group.

mod block;
mod changes;
mod cursor;
#[cfg(test)]
mod golden;
mod layout;
mod manifest;
mod reads;
mod step;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use everspan_base::ShardId;
use foldhash::HashMap;
use parking_lot::{Mutex, RwLock};

pub use self::layout::{RandomKeys, SegmentSizes};
use self::{
    changes::{ShardProgress, ShardWriter},
    cursor::ReadMode,
    manifest::SegmentManifest,
    reads::ShardSegments,
};
use crate::{Ops, Result, SegmentSupport, Store};

/// A [`Store`] that buffers the changes of random keys in segments.
///
/// Keys begin with a shard ID, and a scanned range must lie within one shard.
pub struct SegmentedStore {
    store: Arc<dyn Store>,
    keys: RandomKeys,
    sizes: SegmentSizes,
    is_allowed: AtomicBool,
    /// What readers need of each shard that this process has used.
    shards: RwLock<HashMap<ShardId, Arc<ShardSegments>>>,
    /// Locked during each change. Readers never wait for it.
    writers: Mutex<ShardWriters>,
    /// A change failed, so the manifests in memory may differ from the stored ones.
    is_in_doubt: AtomicBool,
}

#[derive(Debug, Default)]
struct ShardWriters {
    progress: HashMap<ShardId, ShardProgress>,
    /// The shard that had the last background step.
    last_served: u32,
}

impl std::fmt::Debug for SegmentedStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SegmentedStore").field("store", &self.store).finish_non_exhaustive()
    }
}

impl SegmentedStore {
    /// Wraps a store. It reads existing segments, but begins none before [`SegmentedStore::allow_segments`].
    #[must_use]
    pub fn new(store: Arc<dyn Store>, keys: RandomKeys, sizes: SegmentSizes) -> Self {
        Self {
            store,
            keys,
            sizes,
            is_allowed: AtomicBool::new(false),
            shards: RwLock::default(),
            writers: Mutex::default(),
            is_in_doubt: AtomicBool::new(false),
        }
    }

    /// Lets shards begin segments. Releases before 0.8.0 cannot open the database then.
    pub fn allow_segments(&self) {
        self.is_allowed.store(true, Ordering::Release);
    }

    /// The number of segments of a shard, and the number of changes in them.
    ///
    /// # Errors
    /// If the shard's manifest cannot be read.
    pub fn backlog(&self, shard: ShardId) -> Result<(usize, u64)> {
        let manifest = self.shard(shard)?.manifest();
        Ok((manifest.segments.len(), manifest.segments.iter().map(|s| s.entries).sum()))
    }

    fn may_begin_segments(&self) -> bool {
        self.store.segment_support() != SegmentSupport::None
            && self.is_allowed.load(Ordering::Acquire)
    }

    fn shard(&self, id: ShardId) -> Result<Arc<ShardSegments>> {
        if let Some(shard) = self.shards.read().get(&id) {
            return Ok(shard.clone());
        }
        let loaded = Arc::new(ShardSegments::new(id, SegmentManifest::load(&*self.store, id)?));
        Ok(self.shards.write().entry(id).or_insert(loaded).clone())
    }

    /// The shard of a key, if any shard may have segments.
    fn shard_with_segments(&self, key: &[u8]) -> Result<Option<Arc<ShardSegments>>> {
        let is_in_use = self.store.segment_support() == SegmentSupport::InUse;
        layout::shard_of(key).filter(|_| is_in_use).map(|id| self.shard(id)).transpose()
    }

    fn record_failure<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|_| self.is_in_doubt.store(true, Ordering::SeqCst))
    }

    /// Runs a change under the lock. After a failure, it first reads the manifests again.
    fn change<T>(&self, work: impl FnOnce(&mut ShardWriters) -> Result<T>) -> Result<T> {
        let mut writers = self.writers.lock();
        if self.store.segment_support() == SegmentSupport::InUse
            && self.is_in_doubt.swap(false, Ordering::SeqCst)
        {
            self.record_failure(self.reload_manifests(&mut writers))?;
        }
        self.record_failure(work(&mut writers))
    }

    fn reload_manifests(&self, writers: &mut ShardWriters) -> Result<()> {
        // The empty write does any repair that is due.
        self.store.write(&[])?;
        writers.progress.values_mut().for_each(ShardProgress::close_newest_segment);
        let shards: Vec<_> = self.shards.read().values().cloned().collect();
        shards.iter().try_for_each(|shard| {
            SegmentManifest::load(&*self.store, shard.id).map(|m| shard.publish(m))
        })
    }

    fn writer<'a>(&'a self, writers: &'a mut ShardWriters, id: ShardId) -> Result<ShardWriter<'a>> {
        Ok(ShardWriter {
            store: &*self.store,
            keys: self.keys,
            sizes: self.sizes,
            shard: self.shard(id)?,
            progress: writers.progress.entry(id).or_default(),
        })
    }

    /// Does one merge or sweep step for the next shard that needs one. Returns false if none does.
    fn step(&self, writers: &mut ShardWriters) -> Result<bool> {
        let mut ids: Vec<ShardId> = self.shards.read().keys().copied().collect();
        ids.sort_unstable_by_key(|id| (id.0 <= writers.last_served, id.0));
        for id in ids {
            writers.last_served = id.0;
            if self.writer(writers, id)?.step()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read_range(
        &self,
        range: (&[u8], &[u8]),
        limits: (usize, usize),
        mode: ReadMode,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        match self.shard_with_segments(range.0)? {
            Some(shard) => shard.scan(&*self.store, self.keys, range, limits, mode),
            None => mode.read_plain(&*self.store, range, limits),
        }
    }
}

impl Store for SegmentedStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if self.keys.has(key)
            && let Some(shard) = self.shard_with_segments(key)?
        {
            return shard.get(&*self.store, key);
        }
        self.store.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_within(start, end, (limit, usize::MAX), reverse)
    }

    fn scan_within(
        &self,
        start: &[u8],
        end: &[u8],
        limits: (usize, usize),
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.read_range((start, end), limits, ReadMode { reverse, has_values: true })
    }

    fn keys(&self, start: &[u8], end: &[u8], limit: usize, reverse: bool) -> Result<Vec<Bytes>> {
        let mode = ReadMode { reverse, has_values: false };
        let rows = self.read_range((start, end), (limit, usize::MAX), mode)?;
        Ok(rows.into_iter().map(|(key, _)| key).collect())
    }

    /// Changes of random keys reach the disk no later than the other changes of the same call.
    fn write(&self, ops: Ops<'_>) -> Result<()> {
        let may_begin = self.may_begin_segments();
        if !may_begin && self.store.segment_support() != SegmentSupport::InUse {
            return self.store.write(ops);
        }
        self.change(|writers| {
            if ops.is_empty() {
                return self.store.write(ops);
            }
            for ops in ops.chunk_by(|(a, _), (b, _)| layout::shard_of(a) == layout::shard_of(b)) {
                match layout::shard_of(&ops[0].0) {
                    Some(id) => self.writer(writers, id)?.write(ops, may_begin)?,
                    None => self.store.write(ops)?,
                }
            }
            Ok(())
        })
    }

    fn flush(&self) -> Result<()> {
        self.record_failure(self.store.flush())
    }

    fn keeps_order(&self) -> bool {
        self.store.keeps_order()
    }

    fn rows_per_write(&self) -> usize {
        self.store.rows_per_write()
    }

    fn remove_some(&self, shard: ShardId) -> Result<bool> {
        let mut writers = self.writers.lock();
        writers.progress.remove(&shard);
        self.shards.write().remove(&shard);
        self.record_failure(self.store.remove_some(shard))
    }

    fn tidy(&self) -> Result<bool> {
        let stepped = match self.store.segment_support() {
            SegmentSupport::InUse if !self.store.has_failed() => self.change(|w| self.step(w)),
            _ => Ok(false),
        };
        // On a full disk the step fails, and only this frees space.
        let has_more = self.record_failure(self.store.tidy())?;
        Ok(stepped? || has_more)
    }

    fn empty_segments(&self, position: Option<Bytes>) -> Result<Option<Bytes>> {
        if self.store.segment_support() != SegmentSupport::InUse {
            return Ok(None);
        }
        let from = position.unwrap_or_else(|| layout::shard_start(ShardId(1)));
        self.change(|writers| {
            let Some(id) = layout::next_shard(&*self.store, &from)? else { return Ok(None) };
            let next = self.writer(writers, id)?.sweep_from(from.max(layout::shard_start(id)))?;
            self.store.flush()?;
            Ok(Some(next.unwrap_or_else(|| layout::shard_end(id))))
        })
    }

    fn scrub(&self, position: Option<usize>) -> Result<Option<usize>> {
        self.record_failure(self.store.scrub(position))
    }

    fn check_structure(&self, position: Option<usize>) -> Result<Option<usize>> {
        self.record_failure(self.store.check_structure(position))
    }

    fn drop_caches(&self) -> Result<()> {
        self.record_failure(self.store.drop_caches())
    }

    fn keep_spares(&self, kinds: &'static [u8]) -> Result<()> {
        self.store.keep_spares(kinds)
    }

    fn request_rebuild(&self) {
        self.store.request_rebuild();
    }

    /// For a whole shard, this also deletes the blocks that [`Store::keys`] could not read.
    fn restored(&self, start: &[u8], end: &[u8]) -> Result<()> {
        let is_whole =
            |id: &ShardId| start == layout::shard_start(*id) && end >= &layout::shard_end(*id)[..];
        if let Some(id) = layout::shard_of(start).filter(is_whole)
            && self.store.segment_support() == SegmentSupport::InUse
        {
            self.change(|writers| self.writer(writers, id)?.delete_unreadable_blocks())?;
        }
        self.store.restored(start, end)
    }

    fn has_failed(&self) -> bool {
        self.store.has_failed()
    }

    fn close(&self) {
        self.store.close();
    }

    fn size_on_disk(&self) -> u64 {
        self.store.size_on_disk()
    }
}
