//! Injects disk faults: slow syncs, or a full disk.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;

use crate::{Error, Ops, Result, SegmentSupport, Store};

/// Switches the faults of a disk on and off. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub struct DiskSwitch(Arc<DiskFaults>);

#[derive(Debug, Default)]
struct DiskFaults {
    sync_delay_micros: AtomicU64,
    is_full: AtomicBool,
}

impl DiskSwitch {
    /// Sets the delay added to each sync of the log, and whether all writes fail. Both apply until the next
    /// call.
    pub fn set(&self, sync_delay: Duration, is_full: bool) {
        let micros = u64::try_from(sync_delay.as_micros()).unwrap_or(u64::MAX);
        self.0.sync_delay_micros.store(micros, Relaxed);
        self.0.is_full.store(is_full, Relaxed);
    }

    /// The delay injected into each sync of the log.
    #[must_use]
    pub fn sync_delay(&self) -> Duration {
        Duration::from_micros(self.0.sync_delay_micros.load(Relaxed))
    }

    /// Checks that the disk accepts writes.
    ///
    /// # Errors
    /// If a full disk is being simulated.
    pub fn check_room(&self) -> io::Result<()> {
        match self.0.is_full.load(Relaxed) {
            true => {
                Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is full (injected fault)"))
            }
            false => Ok(()),
        }
    }
}

/// A store whose writes a [`DiskSwitch`] can make fail.
#[derive(Debug)]
pub struct SwitchedStore {
    store: Arc<dyn Store>,
    disk: DiskSwitch,
}

impl SwitchedStore {
    /// Wraps a store so that each write checks the switch first.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, disk: DiskSwitch) -> Self {
        Self { store, disk }
    }

    fn check_room(&self) -> Result<()> {
        self.disk.check_room().map_err(|e| Error::Io(e.to_string()))
    }
}

impl Store for SwitchedStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.store.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.store.scan(start, end, limit, reverse)
    }

    fn scan_within(
        &self,
        start: &[u8],
        end: &[u8],
        bounds: (usize, usize),
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.store.scan_within(start, end, bounds, reverse)
    }

    fn keys(&self, start: &[u8], end: &[u8], limit: usize, reverse: bool) -> Result<Vec<Bytes>> {
        self.store.keys(start, end, limit, reverse)
    }

    fn write(&self, ops: Ops<'_>) -> Result<()> {
        self.check_room()?;
        self.store.write(ops)
    }

    fn segment_support(&self) -> SegmentSupport {
        self.store.segment_support()
    }

    fn write_segments(&self, ops: Ops<'_>) -> Result<()> {
        self.check_room()?;
        self.store.write_segments(ops)
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }

    fn keeps_order(&self) -> bool {
        self.store.keeps_order()
    }

    fn rows_per_write(&self) -> usize {
        self.store.rows_per_write()
    }

    fn tidy(&self) -> Result<bool> {
        self.check_room()?;
        self.store.tidy()
    }

    fn scrub(&self, position: Option<usize>) -> Result<Option<usize>> {
        self.check_room()?;
        self.store.scrub(position)
    }

    fn check_structure(&self, position: Option<usize>) -> Result<Option<usize>> {
        self.store.check_structure(position)
    }

    fn drop_caches(&self) -> Result<()> {
        self.store.drop_caches()
    }

    fn keep_spares(&self, kinds: &'static [u8]) -> Result<()> {
        self.store.keep_spares(kinds)
    }

    fn request_rebuild(&self) {
        self.store.request_rebuild();
    }

    fn restored(&self, start: &[u8], end: &[u8]) -> Result<()> {
        self.check_room()?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemStore, conformance};

    #[test]
    fn full_disk_rejects_writes_until_space_returns() {
        let disk = DiskSwitch::default();
        let store = SwitchedStore::new(Arc::new(MemStore::default()), disk.clone());
        conformance(&store);
        let row = [(Bytes::from_static(b"late"), Some(Bytes::from_static(b"1")))];
        disk.set(Duration::ZERO, true);
        assert!(matches!(store.write(&row), Err(Error::Io(_))));
        assert_eq!(store.get(b"a"), Ok(Some(Bytes::from_static(b"5"))), "it still reads");
        disk.set(Duration::ZERO, false);
        assert_eq!(store.write(&row), Ok(()));
        assert_eq!(store.get(b"late"), Ok(Some(Bytes::from_static(b"1"))));
    }
}
