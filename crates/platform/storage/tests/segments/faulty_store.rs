//! A store in memory that counts its work, and whose rows can be damaged.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;
use everspan_storage::{Error, MemStore, Ops, Result, SegmentSupport, Store};
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct FaultyStore {
    pub(crate) rows: MemStore,
    /// Rows whose values are unreadable until they are written.
    pub(crate) damaged: Mutex<BTreeSet<Bytes>>,
    pub(crate) rows_read: AtomicUsize,
    /// The keys of each write.
    pub(crate) writes: Mutex<Vec<Vec<Bytes>>>,
}

impl FaultyStore {
    fn check(&self, key: &[u8]) -> Result<()> {
        self.rows_read.fetch_add(1, Relaxed);
        match self.damaged.lock().contains(key) {
            true => Err(Error::Corrupt(key.escape_ascii().to_string())),
            false => Ok(()),
        }
    }

    fn record(&self, ops: Ops<'_>) {
        let keys: Vec<Bytes> = ops.iter().map(|(key, _)| key.clone()).collect();
        self.damaged.lock().retain(|key| !keys.contains(key));
        self.writes.lock().push(keys);
    }
}

impl Store for FaultyStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.check(key)?;
        self.rows.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let rows = self.rows.scan(start, end, limit, reverse)?;
        rows.iter().try_for_each(|(key, _)| self.check(key)).map(|()| rows)
    }

    fn keys(&self, start: &[u8], end: &[u8], limit: usize, reverse: bool) -> Result<Vec<Bytes>> {
        self.rows.keys(start, end, limit, reverse)
    }

    fn write(&self, ops: Ops<'_>) -> Result<()> {
        self.rows.write(ops).map(|()| self.record(ops))
    }

    fn segment_support(&self) -> SegmentSupport {
        self.rows.segment_support()
    }

    fn write_segments(&self, ops: Ops<'_>) -> Result<()> {
        self.rows.write_segments(ops).map(|()| self.record(ops))
    }

    fn flush(&self) -> Result<()> {
        self.rows.flush()
    }

    fn size_on_disk(&self) -> u64 {
        self.rows.size_on_disk()
    }
}
