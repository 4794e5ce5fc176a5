//! The database of the rows, with faults. It loses rows that were not flushed, fails in the middle of a
//! checkpoint, may refuse reads after a failed write, and damages rows.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use everspan_storage::{Error, MemStore, Ops, Result, SegmentSupport, Store};
use parking_lot::Mutex;

/// A [`MemStore`] with faults.
#[derive(Debug, Default)]
pub(crate) struct SimStore {
    rows: MemStore,
    skips_flushes: AtomicBool,
    skips_checksums: AtomicBool,
    /// Damaged rows. Writing a row repairs it.
    rotten: Mutex<BTreeSet<Bytes>>,
    /// Reads fail after a failed write, as in sled.
    fails_reads: AtomicBool,
    has_failed: AtomicBool,
}

/// True for the rows of a shard, except those with its position in the log. A node does not start without
/// these, and must be replaced.
fn is_of(shard: u32, key: &[u8]) -> bool {
    key.strip_prefix(&shard.to_be_bytes()).is_some_and(|key| key.first().is_some_and(|n| *n > 0))
}

impl SimStore {
    /// Fails after this many writes and flushes. If `fails_reads`, reads fail then, too.
    pub(crate) fn fail_after(&self, writes: u64, fails_reads: bool) {
        self.rows.fail_after(Some(writes));
        self.fails_reads.store(fails_reads, Ordering::Relaxed);
    }

    pub(crate) fn clear_faults(&self) {
        self.rows.fail_after(None);
        self.fails_reads.store(false, Ordering::Relaxed);
        self.has_failed.store(false, Ordering::Relaxed);
    }

    /// Turns flushes into no-ops, to test that the checker notices.
    pub(crate) fn skip_flushes(&self) {
        self.skips_flushes.store(true, Ordering::Relaxed);
    }

    /// Treats damaged rows as missing, to test that the checker notices.
    pub(crate) fn skip_checksums(&self) {
        self.skips_checksums.store(true, Ordering::Relaxed);
    }

    pub(crate) fn unflushed(&self) -> usize {
        self.rows.unflushed()
    }

    pub(crate) fn crash_keeping(&self, kept: usize) {
        self.rows.crash_keeping(kept);
        self.rotten.lock().retain(|key| matches!(self.rows.get(key), Ok(Some(_))));
        self.clear_faults();
    }

    /// Rows of a shard that can be damaged.
    pub(crate) fn keys_of(&self, shard: u32) -> Vec<Bytes> {
        let keys = self.rows.rows().into_iter().map(|(key, _)| key);
        keys.filter(|key| is_of(shard, key)).collect()
    }

    pub(crate) fn damage(&self, key: Bytes) {
        self.rotten.lock().insert(key);
    }

    /// Whether a row of a shard is damaged.
    pub(crate) fn is_damaged(&self, shard: u32) -> bool {
        self.rotten.lock().iter().any(|key| is_of(shard, key))
    }

    /// All rows, as operations that write them.
    pub(crate) fn image(&self) -> Vec<(Bytes, Option<Bytes>)> {
        self.rows.rows().into_iter().map(|(key, value)| (key, Some(value))).collect()
    }

    fn readable(&self) -> Result<()> {
        let fails = self.fails_reads.load(Ordering::Relaxed);
        if fails && self.has_failed.load(Ordering::Relaxed) {
            return Err(Error::Io("closed after a failed write".into()));
        }
        Ok(())
    }

    /// True if the row can be read, false if it counts as missing. An error if it is damaged.
    fn check(&self, key: &Bytes) -> Result<bool> {
        if !self.rotten.lock().contains(key) {
            return Ok(true);
        }
        if self.skips_checksums.load(Ordering::Relaxed) {
            return Ok(false);
        }
        Err(Error::Corrupt(format!("the row with key {}", key.escape_ascii())))
    }

    fn record_write(&self, ops: Ops<'_>, written: Result<()>) -> Result<()> {
        self.record_outcome(written)?;
        self.rotten.lock().retain(|key| !ops.iter().any(|(written, _)| written == key));
        Ok(())
    }

    fn record_outcome<T>(&self, written: Result<T>) -> Result<T> {
        self.has_failed.fetch_or(written.is_err(), Ordering::Relaxed);
        written
    }
}

impl Store for SimStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.readable()?;
        let is_there = self.check(&Bytes::copy_from_slice(key))?;
        Ok(self.rows.get(key)?.filter(|_| is_there))
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.readable()?;
        let mut rows = self.rows.scan(start, end, limit, reverse)?;
        let is_there = rows.iter().map(|(key, _)| self.check(key)).collect::<Result<Vec<_>>>()?;
        let mut is_there = is_there.into_iter();
        rows.retain(|_| is_there.next() != Some(false));
        Ok(rows)
    }

    fn keys(&self, start: &[u8], end: &[u8], limit: usize, reverse: bool) -> Result<Vec<Bytes>> {
        self.readable()?;
        self.rows.keys(start, end, limit, reverse)
    }

    fn write(&self, ops: Ops<'_>) -> Result<()> {
        self.record_write(ops, self.rows.write(ops))
    }

    fn segment_support(&self) -> SegmentSupport {
        self.rows.segment_support()
    }

    fn write_segments(&self, ops: Ops<'_>) -> Result<()> {
        self.record_write(ops, self.rows.write_segments(ops))
    }

    fn flush(&self) -> Result<()> {
        if self.skips_flushes.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.record_outcome(self.rows.flush())
    }

    fn size_on_disk(&self) -> u64 {
        self.rows.size_on_disk()
    }
}
