//! Checkpoints: they write committed rows to the store.

use std::sync::Arc;

use bytes::Bytes;
use everspan_base::ShardId;

use super::{
    APPLIED, Layer, Table,
    lookups::{Lookups, StoredKeys},
    prefixed,
    size::{LayerSize, cost},
};
use crate::{Result, Store};

/// Approximate size of one write of a checkpoint, in bytes. Rows can be large.
const WRITE_BYTES_MAX: usize = 8 << 20;
/// How many keys a checkpoint reads for lookups, for each row that it may write at a time.
const KEYS_READ: usize = 4;

/// Rows of the current checkpoint. Readers see them until the store has them.
#[derive(Debug)]
pub(super) struct FrozenRows {
    pub(super) rows: Arc<Layer>,
    applied: u64,
    pub(super) size: LayerSize,
}

/// Checkpoints: they write committed rows to the store.
#[derive(Debug)]
pub struct Checkpoint {
    shard: ShardId,
    rows: Arc<Layer>,
    applied: u64,
    bytes: usize,
    /// The keys for which lookups may have to read the store.
    keys: Option<Arc<StoredKeys>>,
}

impl Checkpoint {
    /// Writes the rows in order, at most `ops_max` and about 8 MiB at a time, and then the applied index. A
    /// partial checkpoint does no harm, because the log is applied again from the old index. But the index
    /// must never reach the disk before the rows. So if a crash may keep later writes and lose earlier ones,
    /// the rows are flushed first.
    ///
    /// # Errors
    /// Those of the store. The checkpoint can be retried.
    pub fn write(&self, store: &dyn Store, ops_max: usize) -> Result<()> {
        self.write_with(store, ops_max, || Ok(()))
    }

    /// Like [`Checkpoint::write`], and calls `between` after each write but the last.
    ///
    /// # Errors
    /// Those of the store, and of `between`.
    pub fn write_with(
        &self,
        store: &dyn Store,
        ops_max: usize,
        between: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let keys_due = self.keys.as_ref().map_or(0, |keys| keys.add(&self.rows));
        self.write_rows(store, ops_max, between)?;
        if let Some(keys) = &self.keys {
            keys.add_stored(store, self.shard, ops_max.saturating_mul(KEYS_READ).max(keys_due));
        }
        Ok(())
    }

    /// Approximate size of the rows in memory, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// True if it writes or deletes this row.
    #[must_use]
    pub fn has_changed(&self, key: &[u8]) -> bool {
        self.rows.contains_key(key)
    }

    fn write_rows(
        &self,
        store: &dyn Store,
        ops_max: usize,
        mut between: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let mut ops = Vec::with_capacity(ops_max.min(self.rows.len() + 1));
        let mut bytes = 0;
        for (key, value) in self.rows.iter() {
            let size = cost(key, value);
            if ops.len() >= ops_max.max(1) || (bytes > 0 && bytes + size > WRITE_BYTES_MAX) {
                store.write(&ops)?;
                between()?;
                ops.clear();
                bytes = 0;
            }
            ops.push((prefixed(self.shard, key), value.clone()));
            bytes += size;
        }
        if !ops.is_empty() && !store.keeps_order() {
            store.write(&ops)?;
            store.flush()?;
            ops.clear();
        }
        let applied = Bytes::copy_from_slice(&self.applied.to_be_bytes());
        ops.push((prefixed(self.shard, APPLIED), Some(applied)));
        store.write(&ops)?;
        store.flush()
    }
}

impl Table {
    /// True if there are committed changes in no checkpoint yet.
    fn has_new_changes(&self) -> bool {
        self.applied > self.durable || !self.committed.is_empty()
    }

    /// Number of the next checkpoint, which will include everything committed so far.
    pub(crate) fn next_checkpoint(&self) -> u64 {
        self.checkpoints.0 + 1
    }

    /// True if that checkpoint is on disk.
    pub(crate) fn is_written(&self, checkpoint: u64) -> bool {
        self.checkpoints.1 >= checkpoint || (self.frozen.is_none() && !self.has_new_changes())
    }

    /// Starts a checkpoint of all committed rows. Returns `None` if nothing changed, or if a checkpoint is
    /// already running.
    pub fn begin_checkpoint(&mut self) -> Option<Checkpoint> {
        if self.frozen.is_some() || !self.has_new_changes() {
            return None;
        }
        self.checkpoints.0 += 1;
        let rows = Arc::new(std::mem::take(&mut self.committed));
        let size = std::mem::take(&mut self.committed_size);
        self.frozen = Some(FrozenRows { rows: rows.clone(), applied: self.applied, size });
        self.ends.iter().for_each(|ends| ends.include(&rows));
        let keys = self.lookups.as_ref().map(Lookups::keys);
        Some(Checkpoint { shard: self.shard, rows, applied: self.applied, bytes: size.bytes, keys })
    }

    /// Ends the current checkpoint. If it was not written, its rows wait for the next one.
    pub fn end_checkpoint(&mut self, is_written: bool) {
        let Some(frozen) = self.frozen.take() else { return };
        if is_written {
            self.lookups.iter().for_each(|lookups| lookups.stored(&frozen.rows));
            self.ends.iter().for_each(|ends| ends.stored(&frozen.rows));
            self.durable = frozen.applied;
            self.checkpoints.1 = self.checkpoints.0;
            return;
        }
        let newer = std::mem::take(&mut self.committed);
        self.committed = Arc::unwrap_or_clone(frozen.rows);
        self.committed_size = frozen.size;
        for (key, value) in newer {
            self.put(key, value);
        }
    }
}
