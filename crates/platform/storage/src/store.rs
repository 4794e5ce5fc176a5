//! The interface of a store of rows.

use bytes::Bytes;
use everspan_base::ShardId;

/// Rows that [`Store::remove_some`] deletes in one write.
const REMOVE_BATCH: usize = 1_000;

/// Errors of a store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The disk or the file system returned an error.
    #[error("storage: {0}")]
    Io(String),
    /// The data on disk differs from what was written.
    #[error("storage is damaged: {0}")]
    Corrupt(String),
}

/// The outcome of a storage operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Puts and deletes, in order.
pub type Ops<'a> = &'a [(Bytes, Option<Bytes>)];

/// Whether a store can hold the segments of a [`SegmentedStore`](crate::SegmentedStore).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentSupport {
    /// It has no transactions.
    None,
    /// It has never had segments, so earlier releases can open it.
    Unused,
    InUse,
}

/// An ordered map on disk. The trait is narrow so that engines can be exchanged. [`conformance`] checks what
/// each must do.
pub trait Store: Send + Sync + std::fmt::Debug + 'static {
    /// The value under `key`.
    ///
    /// # Errors
    /// If it cannot be read or is damaged.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;

    /// Rows with `start <= key < end`, ascending or, with `reverse`, descending; at most
    /// `limit` of them.
    ///
    /// # Errors
    /// If they cannot be read or are damaged.
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>>;

    /// Like [`Store::scan`], but may end early with the row at which the values reach `bytes_max`.
    ///
    /// # Errors
    /// If the rows cannot be read or are damaged.
    fn scan_within(
        &self,
        start: &[u8],
        end: &[u8],
        (limit, _bytes_max): (usize, usize),
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan(start, end, limit, reverse)
    }

    /// The keys of the same rows, including rows with damaged values.
    ///
    /// # Errors
    /// If the keys cannot be read.
    fn keys(&self, start: &[u8], end: &[u8], limit: usize, reverse: bool) -> Result<Vec<Bytes>> {
        let rows = self.scan(start, end, limit, reverse)?;
        Ok(rows.into_iter().map(|(key, _)| key).collect())
    }

    /// Applies all of `ops`, in order. They are durable only after [`Store::flush`]. After a crash before
    /// that, only the first of them may be there.
    ///
    /// # Errors
    /// If the write failed. Then any of the operations may have been applied, in any order, even after a
    /// crash (measured with sled on a full disk).
    fn write(&self, ops: Ops<'_>) -> Result<()>;

    /// Whether [`Store::write_segments`] works, and has been used.
    fn segment_support(&self) -> SegmentSupport {
        SegmentSupport::None
    }

    /// Like [`Store::write`], but in one transaction, which also makes earlier releases reject the database. Readers
    /// see all of `ops` or none. So does a process after a crash, and then it also sees all earlier writes.
    ///
    /// # Errors
    /// If the transaction failed. It may still have been applied, as a whole.
    fn write_segments(&self, _ops: Ops<'_>) -> Result<()> {
        Err(Error::Io("this database engine has no transactions".into()))
    }

    /// Deletes some rows of a shard, the applied index last. Returns true if more are left.
    ///
    /// # Errors
    /// If the rows cannot be read or written. Some may be deleted by then; the call can be repeated.
    fn remove_some(&self, shard: ShardId) -> Result<bool> {
        let [start, end] = [shard.0, shard.0.saturating_add(1)].map(u32::to_be_bytes);
        // In descending order, because the applied index has the lowest key.
        let keys = match self.keys(&start, &end, REMOVE_BATCH, true) {
            Err(Error::Corrupt(_)) => {
                self.request_rebuild();
                self.write(&[])?;
                self.keys(&start, &end, REMOVE_BATCH, true)?
            }
            keys => keys?,
        };
        if keys.is_empty() {
            self.flush()?;
            return self.restored(&start, &end).map(|()| false);
        }
        let ops: Vec<_> = keys.into_iter().map(|key| (key, None)).collect();
        self.write(&ops)?;
        // One large sync at the end would hold up the syncs of the log.
        self.flush().map(|()| true)
    }

    /// Makes every write so far durable.
    ///
    /// # Errors
    /// If any write may not be durable.
    fn flush(&self) -> Result<()>;

    /// True if a crash keeps all writes up to some point and none after it. Otherwise any subset of the
    /// unflushed writes may survive.
    fn keeps_order(&self) -> bool {
        false
    }

    /// Most rows that a long series of changes should have in one [`Store::write`]. Reads may wait for each.
    fn rows_per_write(&self) -> usize {
        1_000
    }

    /// Does a short step of background work: merges segments, frees the disk space of deleted rows, and computes a
    /// missing parity. Returns true if there is more to do.
    ///
    /// # Errors
    /// If the database cannot be changed.
    fn tidy(&self) -> Result<bool> {
        Ok(false)
    }

    /// Applies some of the changes in segments, which keep the keys and old values of deleted rows. The first step has
    /// no `position`. Returns the next step's, or `None` once all changes from before the first are applied.
    ///
    /// # Errors
    /// If the database cannot be changed now. The step may be repeated.
    fn empty_segments(&self, _position: Option<Bytes>) -> Result<Option<Bytes>> {
        Ok(None)
    }

    /// Removes the bytes of deleted rows from a part of the files. The first step has no `position`. Returns the next
    /// step's, or `None` at the end. Writes wait for a step, and reads do not. Only SQLite does this.
    ///
    /// # Errors
    /// If the files cannot be changed now. The step may be repeated.
    fn scrub(&self, _position: Option<usize>) -> Result<Option<usize>> {
        Ok(None)
    }

    /// Checks some pages for damage that hides rows. Begin with `None`, and pass each result on until it is `None`.
    /// Damage makes it rebuild the database, after which hidden rows read as damaged. Only SQLite does this.
    ///
    /// # Errors
    /// If the pages cannot be read, or the rebuild fails.
    fn check_structure(&self, _position: Option<usize>) -> Result<Option<usize>> {
        Ok(None)
    }

    /// Makes the next reads use the disk, since a cached page would hide damage there. Only SQLite does this, and only
    /// Linux drops its own cache.
    ///
    /// # Errors
    /// If the files cannot be changed now.
    fn drop_caches(&self) -> Result<()> {
        Ok(())
    }

    /// Keeps a parity of all rows, and a second copy of some: the meta group's, and those of shards whose keys begin
    /// with one of `kinds`. A read that finds a row damaged restores it. Without `kinds`, it keeps nothing. Call this
    /// once, before any write. Only SQLite does this.
    ///
    /// # Errors
    /// If the copies cannot be written now. The next write tries again.
    fn keep_spares(&self, _kinds: &'static [u8]) -> Result<()> {
        Ok(())
    }

    /// Makes the next write rebuild the database first. Only that removes a damaged key or page.
    fn request_rebuild(&self) {}

    /// Records that all rows with `start <= key < end` were rewritten, so damage hides none of them any more.
    ///
    /// # Errors
    /// If the record cannot be written.
    fn restored(&self, _start: &[u8], _end: &[u8]) -> Result<()> {
        Ok(())
    }

    /// True if only a new process can rely on the database: a sync failed, or the database does not close. A
    /// single node continues anyway, and repairs what it can.
    fn has_failed(&self) -> bool {
        false
    }

    /// Leaves all rows in the database's main file, at the end of a clean stop. Later calls fail. Only SQLite does this.
    fn close(&self) {}

    /// Bytes on disk.
    fn size_on_disk(&self) -> u64;
}

/// Checks the contract of [`Store`]. The tests of every engine call it.
///
/// # Panics
/// If the store breaks the contract.
pub fn conformance(store: &dyn Store) {
    let row = |k: &str, v: &str| (Bytes::from(k.to_owned()), Some(Bytes::from(v.to_owned())));
    let keys = |rows: Vec<(Bytes, Bytes)>| -> Vec<String> {
        rows.iter().map(|(k, _)| String::from_utf8_lossy(k).into_owned()).collect()
    };
    let ok = |r: Result<()>| assert_eq!(r, Ok(()));
    ok(store.write(&[row("b", "2"), row("a", "1"), row("d", "4"), row("c", "3")]));
    assert_eq!(store.get(b"a"), Ok(Some(Bytes::from_static(b"1"))));
    assert_eq!(store.get(b"missing"), Ok(None));
    let scan = |start: &[u8], end: &[u8], limit, reverse| {
        keys(store.scan(start, end, limit, reverse).unwrap_or_default())
    };
    assert_eq!(scan(b"a", b"d", 10, false), ["a", "b", "c"], "the end is not included");
    assert_eq!(scan(b"a", b"z", 2, false), ["a", "b"]);
    assert_eq!(scan(b"a", b"d", 2, true), ["c", "b"]);
    assert_eq!(scan(b"d", b"a", 10, false), [""; 0], "an empty range is no error");
    assert_eq!(store.keys(b"d", b"a", 10, false), Ok(vec![]));
    assert_eq!(store.keys(b"a", b"d", 2, true), Ok(vec!["c".into(), "b".into()]));
    ok(store.write(&[row("a", "5"), (Bytes::from_static(b"b"), None)]));
    assert_eq!(store.get(b"a"), Ok(Some(Bytes::from_static(b"5"))));
    assert_eq!(scan(b"", b"z", 10, false), ["a", "c", "d"]);
    ok(store.write(&[row("x", "1"), (Bytes::from_static(b"x"), None)]));
    assert_eq!(store.get(b"x"), Ok(None), "later operations win");
    ok(store.write(&[row("e", "")]));
    assert_eq!(store.get(b"e"), Ok(Some(Bytes::new())), "an empty value is a value");
    ok(store.flush());
}
