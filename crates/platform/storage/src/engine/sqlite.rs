//! Rows in SQLite: the engine of new data directories.
//!
//! Writes are transactions in SQLite's write-ahead log (`rows.db-wal`), and [`Store::flush`] syncs that
//! file. After a power cut, SQLite keeps the transactions up to some point, including all flushed ones. One
//! connection writes. Readers take other connections from a pool, so writes do not delay them.
//!
//! SQLite does not verify its pages, so each row has two checksums: one of its key, and one of key and value. A row
//! with a damaged key is in the wrong place, right beside the place where a search for it ends. So a read also checks
//! the neighbours of its result, and reports damage where a row would otherwise seem to be missing. If damage prevents
//! writes, `repair.rs` copies all readable rows to a new database. A single node gets the others back from its
//! redundant copies and its parity.

mod key_ranges;
mod large_leaves;
mod new_database;
mod open;
mod page;
mod parity;
mod parity_table;
mod reads;
mod repair;
mod row_record;
mod salvage;
mod scrub;
mod spares;
mod sql;
mod stored_row;
mod structure;
#[cfg(test)]
mod tests;
mod tree;
mod vacuum;

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rusqlite::{Connection, ErrorCode, TransactionBehavior, ffi};
use tracing::error;

pub use self::spares::take_restored_rows;
pub(super) use self::{
    key_ranges::{END, Lost},
    new_database::NewDatabase,
};
use self::{
    open::reader,
    repair::RepairBackoff,
    salvage::SalvageReport,
    scrub::ScrubStep,
    structure::PageReader,
    vacuum::{PageCounts, VacuumPace},
};
use super::unsynced;
use crate::{Error, Ops, Result, SegmentSupport, Store};

/// The database in its directory.
pub(super) const FILE: &str = "rows.db";
/// A complete repaired copy of a damaged database, until it replaces the original.
const REPAIRED: &str = "repaired.db";
/// Format version of the tables, in the database's `user_version`.
const FORMAT: i64 = 1;
/// The format from the first segment on. The tables are the same, but an earlier release would miss rows.
const SEGMENTS_FORMAT: i64 = 2;
/// Page size in bytes. Larger pages waste space behind rows, smaller ones cost time.
const PAGE: i64 = 8192;
/// Bytes in the write-ahead log at which they are copied into the database. Both files are synced then, and a
/// sync of the Raft log may have to wait for the same disk.
const WAL_BYTES: i64 = 1 << 20;
/// Bytes of the write-ahead log that stay allocated after a reset. Overwriting them is cheaper than appending.
const WAL_RETAINED_BYTES: i64 = 8 << 20;
/// Most rows in one transaction. The write-ahead log can only be emptied between two.
const TRANSACTION_ROWS: usize = 2_000;
/// Connections kept for readers, and the cache of each. Changes empty that cache, so a larger one would not
/// help. The page cache of the operating system is behind it.
const READERS: usize = 16;
const READER_CACHE: u64 = 1 << 20;
/// Bytes behind the database's last page at which [`Store::tidy`] shortens the file.
const EXCESS_BYTES: i64 = 1 << 20;
/// Limit for waiting while another connection recovers the write-ahead log.
const BUSY: Duration = Duration::from_secs(10);

/// True if the directory has a SQLite database.
pub(super) fn is_in(path: &Path) -> bool {
    [FILE, REPAIRED].iter().any(|name| path.join(name).exists())
}

/// Options for opening SQLite.
#[derive(Clone, Debug)]
pub struct SqliteOptions {
    /// Size of the cache in bytes.
    pub cache_bytes: u64,
}

/// An ordered map in SQLite, with checksums of every key and value.
#[derive(Debug)]
pub struct SqliteStore {
    path: PathBuf,
    options: SqliteOptions,
    /// `None` if the database could not be reopened after a failed sync or a repair.
    db: RwLock<Option<Connections>>,
    /// A sync failed, and the files have not been rewritten since.
    is_in_doubt: AtomicBool,
    /// Damage prevented a write. The next write repairs the database first.
    is_torn: AtomicBool,
    /// Failed repairs since the last successful one.
    attempts: Mutex<RepairBackoff>,
    /// Locked by the thread that changes the database, so no write goes to a database that is being replaced.
    changes: Mutex<()>,
    /// See [`Store::keep_spares`].
    spare_kinds: OnceLock<&'static [u8]>,
    /// The next write renews the spares first.
    are_spares_due: AtomicBool,
    vacuum: Mutex<VacuumPace>,
    /// The database has [`SEGMENTS_FORMAT`], or a transaction has tried to set it.
    has_segments: AtomicBool,
}

#[derive(Debug)]
struct Connections {
    readers: Mutex<Vec<Connection>>,
    /// Closed last, because closing it empties the write-ahead log.
    writer: Mutex<Connection>,
    wal: File,
    /// The database, for scrubs. It stays open, because closing it would drop SQLite's locks on the file.
    file: File,
    /// Key ranges that may lack rows since a repair.
    lost: RwLock<Lost>,
    /// Opening the database found damage.
    is_torn: bool,
}

impl SqliteStore {
    /// Opens the database in directory `path`, or creates it.
    ///
    /// # Errors
    /// If the database does not open. The message names the directory and a solution.
    pub fn open(path: &Path, options: &SqliteOptions) -> Result<Self> {
        fs::create_dir_all(path).map_err(|e| io(path, &e))?;
        if unsynced::is_marked(path) {
            unsynced::write_again(path).map_err(|e| io(path, &e))?;
        }
        let db = connect(path, options).map_err(|e| match e {
            Error::Corrupt(what) => Error::Corrupt(format!(
                "the database does not open ({what}); restore the data directory from a backup, \
                 or delete it to start empty"
            )),
            e @ Error::Io(_) => e,
        })?;
        let format = sql::format(&db.writer.lock()).map_err(|e| failure(path, &e))?;
        Ok(Self {
            has_segments: AtomicBool::new(format == SEGMENTS_FORMAT),
            path: path.to_owned(),
            options: options.clone(),
            is_torn: AtomicBool::new(db.is_torn),
            db: RwLock::new(Some(db)),
            is_in_doubt: AtomicBool::new(false),
            attempts: Mutex::default(),
            changes: Mutex::default(),
            spare_kinds: OnceLock::new(),
            are_spares_due: AtomicBool::new(false),
            vacuum: Mutex::default(),
        })
    }

    fn with<T>(&self, f: impl FnOnce(&Connections) -> Result<T>) -> Result<T> {
        match &*self.db.read() {
            Some(db) => f(db),
            None => Err(Error::Io(format!(
                "{}: the database is closed, after a disk error or during shutdown",
                self.path.display()
            ))),
        }
    }

    /// Runs a read on a connection from the pool.
    fn read<T>(&self, f: impl FnOnce(&Connection, &Lost) -> Result<T>) -> Result<T> {
        self.with(|db| {
            let idle = db.readers.lock().pop();
            let reader = match idle {
                Some(reader) => reader,
                None => reader(&self.path.join(FILE)).map_err(|e| self.error(&e))?,
            };
            let read = f(&reader, &db.lost.read());
            let mut readers = db.readers.lock();
            if readers.len() < READERS {
                readers.push(reader);
            }
            read
        })
    }

    fn error(&self, e: &rusqlite::Error) -> Error {
        failure(&self.path, e)
    }

    /// Converts the error of a failed change, and records whether the next change must repair the database.
    fn failed(&self, e: &rusqlite::Error) -> Error {
        if is_unsynced(e) {
            self.doubt();
        }
        let error = self.error(e);
        if matches!(error, Error::Corrupt(_)) {
            self.is_torn.store(true, Ordering::SeqCst);
        }
        error
    }

    /// Records that a sync failed.
    fn doubt(&self) {
        self.is_in_doubt.store(true, Ordering::SeqCst);
        unsynced::mark(&self.path);
    }

    /// Repairs what an earlier change found: files that may not be on disk, or damage.
    fn repair_after_failure(&self) -> Result<()> {
        let is_torn = self.is_torn.load(Ordering::SeqCst);
        // The database is closed if it did not reopen after an earlier attempt, which may have repaired it.
        if is_torn && self.db.read().is_some() {
            self.salvage()?;
        }
        if is_torn || self.has_failed() { self.reopen(is_torn) } else { Ok(()) }
    }

    /// Copies the rows to a new database. Nothing may be written until [`Self::reopen`] has opened that.
    fn salvage(&self) -> Result<()> {
        let SalvageReport { lost, damaged, is_whole } =
            self.with(|db| self.attempts.lock().salvage(&self.path, db))?;
        let path = self.path.display();
        if is_whole {
            error!(%path, "the database was rebuilt, and has all its records");
        } else {
            let advice = "without other replicas, only a backup has them";
            error!(%path, lost, damaged, advice, "the database was rebuilt; records may be missing");
        }
        Ok(())
    }

    fn reopen(&self, is_rebuilt: bool) -> Result<()> {
        let mut db = self.db.write();
        // The write-ahead log stays if the last connection cannot empty it.
        *db = None;
        if is_rebuilt {
            self.are_spares_due.store(!self.spare_kinds().is_empty(), Ordering::SeqCst);
            repair::take_over(&self.path).map_err(|e| io(&self.path, &e))?;
        }
        if self.has_failed() {
            unsynced::write_again(&self.path).map_err(|e| io(&self.path, &e))?;
        }
        *db = Some(connect(&self.path, &self.options)?);
        self.is_in_doubt.store(false, Ordering::SeqCst);
        self.is_torn.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Makes all transactions so far durable.
    fn flush_wal(&self) -> Result<()> {
        self.with(|db| self.sync(&db.wal))
    }

    fn sync(&self, file: &File) -> Result<()> {
        file.sync_data().map_err(|e| {
            self.doubt();
            io(&self.path, &e)
        })
    }

    /// Copies the write-ahead log into the database once it exceeds [`WAL_BYTES`].
    fn empty_wal(&self, db: &Connections) -> Result<()> {
        let writer = db.writer.lock();
        let uncopied = |row: &rusqlite::Row<'_>| Ok(row.get::<_, i64>(1)? - row.get::<_, i64>(2)?);
        let pages = writer.query_row("PRAGMA wal_checkpoint(NOOP)", [], uncopied);
        if pages.map_err(|e| self.failed(&e))? * PAGE < WAL_BYTES {
            return Ok(());
        }
        copy_wal(&writer).map_err(|e| self.failed(&e))
    }

    /// Shortens the file to the pages that the database has.
    ///
    /// Only a complete copy of the write-ahead log does that, and freeing pages may add too little to cause one.
    /// SQLite syncs the log first, so a power cut loses nothing. If a reader prevents it, the next call tries again.
    fn shorten_file(&self, db: &Connections) -> Result<()> {
        let writer = db.writer.lock();
        let pages = writer.query_row("PRAGMA page_count", [], |row| row.get::<_, i64>(0));
        let needed = pages.map_err(|e| self.failed(&e))? * PAGE;
        let length = fs::metadata(self.path.join(FILE)).map_err(|e| io(&self.path, &e))?.len();
        if i64::try_from(length).is_ok_and(|length| length - needed < EXCESS_BYTES) {
            return Ok(());
        }
        // SQLite skips the copy if the log has nothing new, so write the first page again.
        rewrite_first_page(&writer).and_then(|()| copy_wal(&writer)).map_err(|e| self.failed(&e))
    }
}

/// Finishes an interrupted repair, and opens the database.
fn connect(path: &Path, options: &SqliteOptions) -> Result<Connections> {
    repair::finish(path).map_err(|e| io(path, &e))?;
    open::connect(path, options)
}

fn rewrite_first_page(writer: &Connection) -> rusqlite::Result<()> {
    sql::set_format(writer, sql::format(writer)?)
}

/// Copies the write-ahead log into the database, as far as readers allow. It waits for none of them.
fn copy_wal(writer: &Connection) -> rusqlite::Result<()> {
    writer.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))
}

/// Leaves the database's file with the only copy of each page. Returns false if a reader prevents that for too long.
fn drop_copies(writer: &Connection) -> rusqlite::Result<bool> {
    // With something to copy, SQLite also cuts the file after its last page.
    rewrite_first_page(writer)?;
    let is_busy: bool =
        writer.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))?;
    // The next change of a cached page would write its old bytes back.
    writer.execute_batch("PRAGMA shrink_memory")?;
    Ok(!is_busy)
}

/// Applies changes in one transaction, which also raises the database's format to `format_min`.
fn commit(
    db: &mut Connection,
    ops: Ops<'_>,
    spare_kinds: &[u8],
    format_min: i64,
) -> rusqlite::Result<()> {
    let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
    if format_min > FORMAT && sql::format(&tx)? < format_min {
        sql::set_format(&tx, format_min)?;
    }
    if spare_kinds.is_empty() {
        sql::write(&tx, ops)?;
    } else {
        parity_table::write(&tx, ops)?;
        spares::write(&tx, ops, spare_kinds)?;
    }
    tx.commit()
}

fn io(path: &Path, e: &std::io::Error) -> Error {
    Error::Io(format!("{}: {e}", path.display()))
}

fn failure(path: &Path, e: &rusqlite::Error) -> Error {
    let what = format!("{}: {e}", path.join(FILE).display());
    match e.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => Error::Corrupt(what),
        _ if sql::is_damage(e) => Error::Corrupt(what),
        _ => Error::Io(what),
    }
}

fn is_unsynced(e: &rusqlite::Error) -> bool {
    e.sqlite_error().is_some_and(|e| {
        matches!(e.extended_code.get(), ffi::SQLITE_IOERR_FSYNC | ffi::SQLITE_IOERR_DIR_FSYNC)
    })
}

impl Store for SqliteStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.read_or_restore((key, key), |db, lost| reads::get(db, lost, key))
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
        (limit, bytes_max): (usize, usize),
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        if start >= end || limit == 0 {
            return Ok(Vec::new());
        }
        self.read_or_restore((start, end), |db, lost| {
            reads::scan(db, lost, (start, end), (limit, bytes_max), reverse)
        })
    }

    fn keys(&self, start: &[u8], end: &[u8], limit: usize, reverse: bool) -> Result<Vec<Bytes>> {
        if start >= end || limit == 0 {
            return Ok(Vec::new());
        }
        self.read_or_restore((start, end), |db, _| reads::keys(db, (start, end), limit, reverse))
    }

    fn write(&self, ops: Ops<'_>) -> Result<()> {
        let _changes = self.changes.lock();
        self.repair_after_failure()?;
        self.renew_spares()?;
        self.with(|db| {
            for (number, some) in ops.chunks(TRANSACTION_ROWS).enumerate() {
                if number > 0 {
                    self.empty_wal(db)?;
                }
                commit(&mut db.writer.lock(), some, self.spare_kinds(), FORMAT)
                    .map_err(|e| self.failed(&e))?;
            }
            Ok(())
        })
    }

    fn segment_support(&self) -> SegmentSupport {
        match self.has_segments.load(Ordering::SeqCst) {
            true => SegmentSupport::InUse,
            false => SegmentSupport::Unused,
        }
    }

    fn write_segments(&self, ops: Ops<'_>) -> Result<()> {
        let _changes = self.changes.lock();
        self.repair_after_failure()?;
        self.renew_spares()?;
        self.has_segments.store(true, Ordering::SeqCst);
        self.with(|db| {
            commit(&mut db.writer.lock(), ops, self.spare_kinds(), SEGMENTS_FORMAT)
                .map_err(|e| self.failed(&e))
        })
    }

    fn flush(&self) -> Result<()> {
        if self.is_in_doubt.load(Ordering::SeqCst) {
            let path = self.path.display();
            return Err(Error::Io(format!("{path}: a sync before this flush failed")));
        }
        self.flush_wal()?;
        let _changes = self.changes.lock();
        self.with(|db| self.empty_wal(db))
    }

    fn keeps_order(&self) -> bool {
        true
    }

    /// Reads do not wait here.
    fn rows_per_write(&self) -> usize {
        20_000
    }

    fn tidy(&self) -> Result<bool> {
        let _changes = self.changes.lock();
        if self.is_torn.load(Ordering::SeqCst) || self.has_failed() {
            // In a damaged database, pages marked as free may be in use. After a failed sync, the record of their
            // removal may not be on disk.
            return Ok(false);
        }
        self.with(|db| {
            let mut writer = db.writer.lock();
            let keeps_parity =
                !self.spare_kinds().is_empty() && !self.are_spares_due.load(Ordering::SeqCst);
            let lacks_parity =
                keeps_parity && parity_table::extend(&mut writer).map_err(|e| self.failed(&e))?;
            let count = |pragma: &str| -> Result<i64> {
                writer.query_row(pragma, [], |row| row.get(0)).map_err(|e| self.failed(&e))
            };
            let (free, all) = (count("PRAGMA freelist_count")?, count("PRAGMA page_count")?);
            let room =
                repair::free_bytes(&self.path).ok().and_then(|bytes| i64::try_from(bytes).ok());
            let counts =
                PageCounts { all, free, available: room.map_or(all, |bytes| bytes / PAGE) };
            let pages = self.vacuum.lock().step(Instant::now(), counts);
            if pages > 0 {
                sql::give_back(&writer, pages).map_err(|e| self.failed(&e))?;
            }
            drop(writer);
            self.shorten_file(db)?;
            self.empty_wal(db)?;
            Ok(lacks_parity || counts.excess() > pages)
        })
    }

    fn scrub(&self, position: Option<usize>) -> Result<Option<usize>> {
        let _changes = self.changes.lock();
        let path = self.path.display();
        if self.is_torn.load(Ordering::SeqCst) || self.has_failed() {
            return Err(Error::Io(format!("{path}: the database waits for a repair")));
        }
        self.with(|db| {
            if !drop_copies(&db.writer.lock()).map_err(|e| self.failed(&e))? {
                return Err(Error::Io(format!("{path}: a reader holds the write-ahead log")));
            }
            self.sync(&db.wal)?;
            let mut step = ScrubStep::new(&db.file).map_err(|e| io(&self.path, &e))?;
            let next = step.run(position).map_err(|e| {
                // Only a rebuild leaves an unreadable sector behind.
                self.is_torn.fetch_or(structure::is_unreadable(&e), Ordering::SeqCst);
                io(&self.path, &e)
            })?;
            if step.damaged > 0 {
                error!(%path, pages = step.damaged, "a secure deletion skipped damaged pages");
            }
            self.sync(&db.file).map(|()| next)
        })
    }

    fn check_structure(&self, position: Option<usize>) -> Result<Option<usize>> {
        let _changes = self.changes.lock();
        let (damaged, next) = self.with(|db| {
            PageReader::new(db)
                .and_then(|pages| pages.check(position))
                .map_err(|e| io(&self.path, &e))
        })?;
        if let Some(page) = damaged {
            if !self.is_torn.swap(true, Ordering::SeqCst) {
                spares::count_damage();
                error!(path = %self.path.display(), page, "a page of the database is damaged");
            }
            self.repair_after_failure()?;
            self.renew_spares()?;
        }
        Ok(next)
    }

    fn drop_caches(&self) -> Result<()> {
        // The empty write does a rebuild that is due. Each step of a scrub drops all copies, and this one has no pages.
        self.write(&[])?;
        self.scrub(Some(0))?;
        self.with(|db| {
            new_database::evict(&db.file);
            Ok(())
        })
    }

    fn keep_spares(&self, kinds: &'static [u8]) -> Result<()> {
        self.spare_kinds.get_or_init(|| kinds);
        self.are_spares_due.store(true, Ordering::SeqCst);
        // A repair that is due anyway need not delay the start.
        if self.is_torn.load(Ordering::SeqCst) {
            return Ok(());
        }
        self.write(&[])?;
        let _changes = self.changes.lock();
        self.with(|db| parity_table::begin(&mut db.writer.lock()).map_err(|e| self.failed(&e)))
    }

    fn request_rebuild(&self) {
        self.is_torn.store(true, Ordering::SeqCst);
    }

    fn restored(&self, start: &[u8], end: &[u8]) -> Result<()> {
        let _changes = self.changes.lock();
        self.with(|db| {
            let mut lost = db.lost.write();
            if !lost.meets(start, end) {
                return Ok(());
            }
            let left = lost.without(start, end);
            sql::set_lost(&mut db.writer.lock(), &left).map_err(|e| self.failed(&e))?;
            *lost = left;
            Ok(())
        })
    }

    fn has_failed(&self) -> bool {
        self.is_in_doubt.load(Ordering::SeqCst)
    }

    fn close(&self) {
        // A stop does not wait for a rebuild.
        if let Some(_changes) = self.changes.try_lock_for(BUSY)
            && !self.has_failed()
        {
            *self.db.write() = None;
        }
    }

    fn size_on_disk(&self) -> u64 {
        let length = |name: String| fs::metadata(self.path.join(name)).map_or(0, |m| m.len());
        length(FILE.into()) + length(format!("{FILE}-wal"))
    }
}

fn hex(key: &[u8]) -> String {
    key.iter().map(|b| format!("{b:02x}")).collect()
}
