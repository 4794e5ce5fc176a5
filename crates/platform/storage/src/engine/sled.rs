//! Rows in sled: the engine of earlier releases' directories, and of `storage.engine = "sled"`.
//!
//! sled 0.34 can lose flushed rows in a power cut, because it reuses parts of its files before their new
//! content is synced. [`crate::SqliteStore`] does not. This module works around five more problems of sled:
//! - Its `flush` uses `sync_file_range`, which neither makes a file's new length durable nor empties the
//!   disk's cache. It never syncs the files of large values at all. [`Store::flush`] syncs all of them here,
//!   because the log deletes entries after it.
//! - After one failed write, it refuses all others until it is opened again. This module does that once the
//!   disk accepts writes, so a full disk needs no restart. After some failed writes, sled waits forever for a
//!   buffer that no thread writes, even when it closes. So this module closes it only after a flush has
//!   returned. If none returns, the error asks for a restart.
//! - After a failed sync, Linux marks the pages as written, and does not report the failure again. They
//!   remain readable until the machine restarts. So the files are written again, byte by byte, before this
//!   process or the next one opens the database.
//! - A start on a full disk leaves a file `snap.*.generating`, and every later start fails because of it.
//!   This module deletes the file before it opens the database.
//! - Damaged files make sled panic. A panic while it opens becomes an error, and each value has a checksum of
//!   its own.

use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use super::unsynced;
use crate::{Error, Ops, Result, Store};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

/// Options for opening sled.
#[derive(Clone, Debug)]
pub struct SledOptions {
    /// Size of the cache in bytes.
    pub cache_bytes: u64,
}

/// The trade-off that sled makes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SledMode {
    /// Smaller files, more rewriting. The default of sled.
    #[default]
    LowSpace,
    /// Faster writes, larger files.
    HighThroughput,
}

/// Bytes of checksum before a value.
const CRC: usize = 4;
/// File written to test whether the disk accepts writes.
const PROBE: &str = "probe";
/// Bytes that must be writable before a database is reopened after a failed write: two of sled's segments.
const PROBE_BYTES: usize = 1 << 20;
/// Limit for a flush after a failed write. After that, the database counts as stuck.
const FLUSH_MAX: Duration = Duration::from_secs(10);

/// Limit for waiting for sled's lock on the files. Its threads may hold them for a moment after it closes.
/// The lock of the data directory keeps other processes out.
const LOCK_WAIT: Duration = Duration::from_secs(5);

/// An ordered map in sled, with a CRC-32 before each value.
#[derive(Debug)]
pub struct SledStore {
    /// `None` if the database could not be reopened after a failed write.
    db: RwLock<Option<sled::Db>>,
    /// A write failed. Sled refuses others until it is reopened.
    is_broken: AtomicBool,
    /// A sync failed, and the files have not been rewritten since.
    is_in_doubt: AtomicBool,
    /// The database does not even close. Only a restart helps.
    is_stuck: AtomicBool,
    config: sled::Config,
    path: PathBuf,
    /// Number of the newest synced file of a large value. Sled counts them up.
    synced_blob: Mutex<i64>,
}

impl SledStore {
    /// Opens the database in directory `path`, or creates it.
    ///
    /// # Errors
    /// If the database does not open. The message names the directory and a solution.
    pub fn open(path: &Path, options: &SledOptions) -> Result<Self> {
        Self::open_in_mode(path, options, SledMode::default())
    }

    /// Like [`SledStore::open`], with a chosen mode.
    ///
    /// # Errors
    /// See [`SledStore::open`].
    pub fn open_in_mode(path: &Path, options: &SledOptions, mode: SledMode) -> Result<Self> {
        let config = sled::Config::new()
            .path(path)
            .cache_capacity(options.cache_bytes)
            .mode(match mode {
                SledMode::LowSpace => sled::Mode::LowSpace,
                SledMode::HighThroughput => sled::Mode::HighThroughput,
            })
            // The log makes changes durable. Only checkpoints flush sled.
            .flush_every_ms(None);
        let db = open(&config, path)?;
        Ok(Self {
            db: RwLock::new(Some(db)),
            is_broken: AtomicBool::new(false),
            is_in_doubt: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            config,
            path: path.to_owned(),
            synced_blob: Mutex::new(i64::MIN),
        })
    }

    /// Writes a value with a wrong checksum.
    #[cfg(test)]
    pub(crate) fn damage(&self, key: &[u8]) {
        let db = self.db.read();
        let damaged = db.as_ref().map(|db| db.insert(key, vec![0, 0, 0, 0, 1]));
        assert!(matches!(damaged, Some(Ok(_))));
    }

    fn error(&self, e: &sled::Error) -> Error {
        match e {
            sled::Error::Corruption { .. } => {
                Error::Corrupt(format!("{}: {e}", self.path.display()))
            }
            _ => Error::Io(format!("{}: {e}", self.path.display())),
        }
    }

    fn io(&self, e: &std::io::Error) -> Error {
        Error::Io(format!("{}: {e}", self.path.display()))
    }

    fn with<T>(&self, f: impl FnOnce(&sled::Db) -> Result<T>) -> Result<T> {
        match &*self.db.read() {
            Some(db) => f(db),
            None => Err(Error::Io(format!(
                "{}: the database was closed after a failed write, and is not open again yet",
                self.path.display()
            ))),
        }
    }

    /// Records that a write failed.
    fn broke(&self, e: Error) -> Error {
        self.is_broken.store(true, Ordering::SeqCst);
        e
    }

    /// Records that a sync failed.
    fn unsynced(&self, e: Error) -> Error {
        self.is_in_doubt.store(true, Ordering::SeqCst);
        unsynced::mark(&self.path);
        self.broke(e)
    }

    /// Reopens the database after a failed write. Unflushed rows may be lost, as after any failed write.
    fn repair_after_failure(&self) -> Result<()> {
        if !self.is_broken.load(Ordering::SeqCst) {
            return Ok(());
        }
        if self.is_stuck.load(Ordering::SeqCst) {
            return Err(self.stuck());
        }
        // The old database serves reads until the disk accepts writes again.
        if self.has_no_room().map_err(|e| self.io(&e))? {
            return Err(self.io(&ErrorKind::StorageFull.into()));
        }
        let probe = self.path.join(PROBE);
        let probed = File::create(&probe)
            .and_then(|mut f| f.write_all(&vec![0xA5; PROBE_BYTES]).and_then(|()| f.sync_all()));
        let removed = fs::remove_file(&probe);
        probed.and(removed).map_err(|e| self.io(&e))?;
        match self.last_flush()? {
            None => {
                self.is_stuck.store(true, Ordering::SeqCst);
                return Err(self.stuck());
            }
            // A background sync of sled may have failed. Sled reports that to the next writer.
            Some(Err(sled::Error::Io(e))) if !unsynced::is_full(&e) => {
                let _ = self.unsynced(self.io(&e));
            }
            Some(_) => {}
        }
        let mut db = self.db.write();
        // This also releases its lock on the files.
        *db = None;
        if self.is_in_doubt.load(Ordering::SeqCst) {
            unsynced::write_again(&self.path).map_err(|e| self.io(&e))?;
            self.is_in_doubt.store(false, Ordering::SeqCst);
        }
        *db = Some(open(&self.config, &self.path)?);
        self.is_broken.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// True if the disk lacks space for the file that sled writes when it opens.
    fn has_no_room(&self) -> std::io::Result<bool> {
        let mut longest = 0;
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("snap.") {
                longest = longest.max(entry.metadata()?.len());
            }
        }
        let disk = rustix::fs::statvfs(&self.path)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize) < longest + PROBE_BYTES as u64)
    }

    fn stuck(&self) -> Error {
        Error::Io(format!(
            "{}: the database does not open again after a failed write; restart the server. The log \
             has all acknowledged changes",
            self.path.display()
        ))
    }

    /// Flushes the database, as closing it would. Returns `None` if the flush does not return. Readers
    /// continue.
    fn last_flush(&self) -> Result<Option<sled::Result<()>>> {
        let Some(db) = self.db.read().clone() else { return Ok(Some(Ok(()))) };
        let (done, flushed) = mpsc::channel();
        thread::Builder::new()
            .name("sled-flush".into())
            .spawn(move || {
                let flush_result = db.flush().map(drop);
                // Another handle exists, so this does not close the database.
                drop(db);
                let _ = done.send(flush_result);
            })
            .map_err(|e| self.io(&e))?;
        Ok(flushed.recv_timeout(FLUSH_MAX).ok())
    }

    /// Syncs everything that sled has written to its files.
    fn sync_files(&self) -> Result<()> {
        let mut newest = self.synced_blob.lock();
        let blobs = self.path.join("blobs");
        let mut seen = *newest;
        for entry in fs::read_dir(&blobs).map_err(|e| self.io(&e))? {
            let entry = entry.map_err(|e| self.io(&e))?;
            let name = entry.file_name();
            let Some(id) = name.to_str().and_then(|n| n.parse::<i64>().ok()) else { continue };
            if id > *newest {
                match File::open(entry.path()) {
                    // The value has been overwritten since.
                    Err(e) if e.kind() == ErrorKind::NotFound => {}
                    file => self.sync(file)?,
                }
                seen = seen.max(id);
            }
        }
        if seen > *newest {
            self.sync(File::open(&blobs))?;
        }
        self.sync(File::open(self.path.join("db")))?;
        *newest = seen;
        Ok(())
    }

    fn sync(&self, file: std::io::Result<File>) -> Result<()> {
        let file = file.map_err(|e| self.io(&e))?;
        file.sync_all().map_err(|e| self.unsynced(self.io(&e)))
    }
}

impl Drop for SledStore {
    fn drop(&mut self) {
        if self.is_broken.load(Ordering::SeqCst) {
            // Closing the database might never return, and nobody relies on its unflushed rows.
            std::mem::forget(self.db.get_mut().take());
        }
    }
}

/// Opens the files once their previous users have released them.
fn open_unlocked(config: &sled::Config) -> sled::Result<sled::Db> {
    let until = Instant::now() + LOCK_WAIT;
    loop {
        match config.open() {
            // Sled has no error kind for a held lock.
            Err(sled::Error::Io(e))
                if e.to_string().contains("could not acquire lock") && Instant::now() < until =>
            {
                thread::sleep(Duration::from_millis(10));
            }
            opened => return opened,
        }
    }
}

/// Removes unfinished files of an earlier process.
fn remove_leftovers(path: &Path) -> std::io::Result<()> {
    let entries = match fs::read_dir(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name == PROBE || (name.starts_with("snap.") && name.ends_with(".generating")) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn open(config: &sled::Config, path: &Path) -> Result<sled::Db> {
    if unsynced::is_marked(path) {
        unsynced::write_again(path).map_err(|e| Error::Io(format!("{}: {e}", path.display())))?;
    }
    remove_leftovers(path).map_err(|e| Error::Io(format!("{}: {e}", path.display())))?;
    let opened = catch_unwind(AssertUnwindSafe(|| open_unlocked(config)));
    let reason = match opened {
        Ok(Ok(db)) => {
            // Sync the directory, or a power cut could remove the new database.
            let synced = File::open(path).and_then(|dir| dir.sync_all());
            return match synced {
                Ok(()) => Ok(db),
                Err(e) => Err(Error::Io(format!("{}: {e}", path.display()))),
            };
        }
        Ok(Err(sled::Error::Io(e))) => {
            return Err(Error::Io(format!("{}: {e}", path.display())));
        }
        Ok(Err(e)) => e.to_string(),
        Err(_) => "its files are damaged".to_owned(),
    };
    Err(Error::Corrupt(format!(
        "the database in {} does not open ({reason}); restore the data directory from a \
         backup, or delete it to start empty",
        path.display()
    )))
}

fn check(path: &Path, key: &[u8], raw: &sled::IVec) -> Result<Bytes> {
    let damaged = || {
        Error::Corrupt(format!(
            "{}: the record with key {} fails its checksum",
            path.display(),
            key.iter().map(|b| format!("{b:02x}")).collect::<String>()
        ))
    };
    let (crc, value) = raw.split_at_checked(CRC).ok_or_else(damaged)?;
    if crc32fast::hash(value).to_le_bytes() != crc {
        return Err(damaged());
    }
    Ok(Bytes::copy_from_slice(value))
}

impl Store for SledStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.with(|db| {
            let raw = db.get(key).map_err(|e| self.error(&e))?;
            raw.map(|raw| check(&self.path, key, &raw)).transpose()
        })
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        if start >= end {
            return Ok(Vec::new());
        }
        self.with(|db| {
            let range = db.range(start..end);
            let read = |row: sled::Result<(sled::IVec, sled::IVec)>| {
                let (key, raw) = row.map_err(|e| self.error(&e))?;
                let value = check(&self.path, &key, &raw)?;
                Ok((Bytes::copy_from_slice(&key), value))
            };
            if reverse {
                range.rev().take(limit).map(read).collect()
            } else {
                range.take(limit).map(read).collect()
            }
        })
    }

    fn keys(&self, start: &[u8], end: &[u8], limit: usize, reverse: bool) -> Result<Vec<Bytes>> {
        if start >= end {
            return Ok(Vec::new());
        }
        self.with(|db| {
            let keys = db.range(start..end).keys();
            let read = |key: sled::Result<sled::IVec>| {
                key.map(|key| Bytes::copy_from_slice(&key)).map_err(|e| self.error(&e))
            };
            if reverse {
                keys.rev().take(limit).map(read).collect()
            } else {
                keys.take(limit).map(read).collect()
            }
        })
    }

    fn write(&self, ops: Ops<'_>) -> Result<()> {
        self.repair_after_failure()?;
        // One at a time: sled applies a batch in no particular order, and keeps all replaced values until its
        // end.
        let mut raw = Vec::new();
        self.with(|db| {
            for (key, value) in ops {
                let written = if let Some(value) = value {
                    raw.clear();
                    raw.extend(crc32fast::hash(value).to_le_bytes());
                    raw.extend_from_slice(value);
                    db.insert(key, raw.as_slice())
                } else {
                    db.remove(key)
                };
                written.map_err(|e| self.broke(self.error(&e)))?;
            }
            Ok(())
        })
    }

    fn flush(&self) -> Result<()> {
        if self.is_broken.load(Ordering::SeqCst) {
            let path = self.path.display();
            return Err(Error::Io(format!("{path}: a write before this flush failed")));
        }
        let flushed = |db: &sled::Db| match db.flush() {
            Ok(_) => Ok(()),
            // Sled hit a full disk in a write, not in a sync.
            Err(sled::Error::Io(e)) if !unsynced::is_full(&e) => Err(self.unsynced(self.io(&e))),
            Err(e) => Err(self.broke(self.error(&e))),
        };
        self.with(flushed)?;
        self.sync_files()
    }

    fn has_failed(&self) -> bool {
        self.is_in_doubt.load(Ordering::SeqCst) || self.is_stuck.load(Ordering::SeqCst)
    }

    fn size_on_disk(&self) -> u64 {
        self.with(|db| Ok(db.size_on_disk().unwrap_or(0))).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const OPTIONS: SledOptions = SledOptions { cache_bytes: 16 << 20 };

    fn put(key: &'static [u8], value: &[u8]) -> (Bytes, Option<Bytes>) {
        (Bytes::from_static(key), Some(Bytes::copy_from_slice(value)))
    }

    #[test]
    fn sled_store_passes_conformance_checks_and_keeps_data_after_reopening() {
        for mode in [SledMode::LowSpace, SledMode::HighThroughput] {
            let dir = tempfile::tempdir().unwrap();
            let store = SledStore::open_in_mode(dir.path(), &OPTIONS, mode).unwrap();
            crate::conformance(&store);
            drop(store);
            let store = SledStore::open(dir.path(), &OPTIONS).unwrap();
            assert_eq!(store.get(b"a"), Ok(Some(Bytes::from_static(b"5"))));
        }
    }

    #[test]
    fn a_large_value_is_read_back_after_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let value = vec![7u8; 3 << 20];
        let store = SledStore::open(dir.path(), &OPTIONS).unwrap();
        store.write(&[put(b"k", &value)]).unwrap();
        store.flush().unwrap();
        assert!(*store.synced_blob.lock() > i64::MIN, "sled keeps such a value in a file");
        drop(store);
        let store = SledStore::open(dir.path(), &OPTIONS).unwrap();
        assert_eq!(store.get(b"k").unwrap().unwrap(), value);
    }

    #[test]
    fn database_files_are_rewritten_after_a_failed_fsync() {
        let dir = tempfile::tempdir().unwrap();
        let value = vec![7u8; 3 << 20];
        let store = SledStore::open(dir.path(), &OPTIONS).unwrap();
        store.write(&[put(b"a", b"1"), put(b"k", &value)]).unwrap();
        store.flush().unwrap();
        let is_marked = || unsynced::is_marked(dir.path());
        let reported = store.unsynced(Error::Io("the sync failed".into()));
        assert!(is_marked() && store.flush().is_err(), "{reported}");
        store.write(&[put(b"b", b"2")]).unwrap();
        assert!(!is_marked());
        store.flush().unwrap();
        drop(store);
        // The state after a process ends with a failed sync.
        unsynced::mark(dir.path());
        let store = SledStore::open(dir.path(), &OPTIONS).unwrap();
        assert!(!is_marked());
        assert_eq!(store.get(b"k").unwrap().unwrap(), value);
        assert_eq!(store.get(b"b"), Ok(Some(Bytes::from_static(b"2"))));
    }

    #[test]
    fn reading_a_damaged_row_fails_with_an_error_that_names_the_row() {
        let dir = tempfile::tempdir().unwrap();
        let store = SledStore::open(dir.path(), &OPTIONS).unwrap();
        store.damage(b"k");
        for error in [store.get(b"k").unwrap_err(), store.scan(b"a", b"z", 9, false).unwrap_err()] {
            assert!(matches!(error, Error::Corrupt(_)));
            assert!(error.to_string().contains("6b"), "{error}");
        }
        assert_eq!(store.keys(b"a", b"z", 9, false), Ok(vec!["k".into()]));
        store.write(&[put(b"k", b"new")]).unwrap();
        assert_eq!(store.get(b"k").unwrap().unwrap(), "new", "it can be written over");
    }

    #[test]
    fn opening_file_instead_of_directory_fails_with_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        fs::write(&path, b"not a directory").unwrap();
        let error = SledStore::open(&path, &OPTIONS).unwrap_err().to_string();
        assert!(error.contains(&path.display().to_string()), "{error}");
    }

    #[test]
    fn opening_invalid_database_fails_with_path() {
        let dir = tempfile::tempdir().unwrap();
        drop(SledStore::open(dir.path(), &OPTIONS).unwrap());
        fs::write(dir.path().join("conf"), b"segment_size: none").unwrap();
        let error = SledStore::open(dir.path(), &OPTIONS).unwrap_err().to_string();
        assert!(error.contains(&dir.path().display().to_string()), "{error}");
    }

    #[test]
    fn database_reopens_after_failed_write() {
        let dir = tempfile::tempdir().unwrap();
        let store = SledStore::open(dir.path(), &OPTIONS).unwrap();
        store.write(&[put(b"kept", b"1")]).unwrap();
        store.flush().unwrap();
        store.is_broken.store(true, Ordering::SeqCst);
        assert!(store.flush().is_err(), "nobody may rely on what was written before");
        assert_eq!(store.get(b"kept").unwrap().unwrap(), "1", "reads go on");
        store.write(&[put(b"new", b"2")]).unwrap();
        store.flush().unwrap();
        drop(store);
        let store = SledStore::open(dir.path(), &OPTIONS).unwrap();
        assert_eq!(store.get(b"kept").unwrap().unwrap(), "1");
        assert_eq!(store.get(b"new").unwrap().unwrap(), "2");
    }
}
