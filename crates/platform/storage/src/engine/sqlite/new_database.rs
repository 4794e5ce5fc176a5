//! A new database that is written once and then replaces another.
//!
//! SQLite copies the write-ahead log into the database when the last connection closes, and ignores errors of
//! that copy. So a new database has no such log: a row is in its only file, or a write has failed. The file is
//! synced and then read through from the disk before anybody relies on it.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rusqlite::{Connection, OpenFlags};

use super::{
    io,
    key_ranges::{END, Lost},
    open::{create_tables, open_to_write},
    sql,
};
use crate::{Error, Result};

/// Limits of one transaction: rows, and their bytes.
const ROWS: usize = 1_000;
const BYTES: usize = 8 << 20;

/// A database that is being filled. It gets each row once, in any order.
pub(in crate::engine) struct NewDatabase {
    path: PathBuf,
    /// Opened before the first write, because the kernel reliably reports failed disk writes only to such a
    /// file.
    file: File,
    db: Connection,
    written: RowsDigest,
    /// Number and bytes of the rows in the open transaction.
    open: (usize, usize),
}

/// A checksum of a set of rows that does not depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RowsDigest {
    rows: u64,
    damaged: u64,
    sums: i64,
}

impl RowsDigest {
    fn add(&mut self, sums: i64, is_damaged: bool) {
        self.rows += 1;
        self.damaged += u64::from(is_damaged);
        self.sums = self.sums.wrapping_add(sums);
    }
}

impl NewDatabase {
    /// Creates the file, which must not exist.
    pub(in crate::engine) fn create(path: &Path) -> Result<Self> {
        let file = File::create_new(path).map_err(|e| io(path, &e))?;
        let create = || -> rusqlite::Result<Connection> {
            let mut db = open_to_write(path, "OFF")?;
            db.pragma_update(None, "synchronous", "OFF")?;
            create_tables(&mut db)?;
            db.execute_batch("BEGIN")?;
            Ok(db)
        };
        let db = create().map_err(|e| failed(path, &e))?;
        Ok(Self { path: path.to_owned(), file, db, written: RowsDigest::default(), open: (0, 0) })
    }

    /// Adds a row, or the key of a row that is known to be damaged.
    pub(in crate::engine) fn add(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        self.write(key, value).map_err(|e| failed(&self.path, &e))
    }

    /// Gives it the format version of the database that it replaces.
    pub(super) fn copy_format(&self, from: &Connection) -> rusqlite::Result<()> {
        sql::set_format(&self.db, sql::format(from)?)
    }

    pub(super) fn lacks(&self, key: &[u8]) -> rusqlite::Result<bool> {
        Ok(matches!(sql::get(&self.db, key)?, sql::RowLookup::Nothing))
    }

    /// Removes a row if it has one of these values. Returns true if so.
    pub(super) fn remove_if_among(
        &mut self,
        key: &Bytes,
        values: &[Bytes],
    ) -> rusqlite::Result<bool> {
        let value = match sql::get(&self.db, key)? {
            sql::RowLookup::Row(value) if values.contains(&value) => value,
            _ => return Ok(false),
        };
        self.written.rows -= 1;
        self.written.sums = self.written.sums.wrapping_sub(sql::sums(key, &value));
        sql::write(&self.db, &[(key.clone(), None)]).map(|()| true)
    }

    fn write(&mut self, key: Bytes, value: Option<Bytes>) -> rusqlite::Result<()> {
        let bytes = value.as_deref().unwrap_or_default();
        self.written.add(sql::sums(&key, bytes), value.is_none());
        self.open = (self.open.0 + 1, self.open.1 + bytes.len());
        if value.is_none() {
            sql::write_damaged(&self.db, &key)?;
        } else {
            sql::write(&self.db, &[(key, value)])?;
        }
        if self.open.0 >= ROWS || self.open.1 >= BYTES {
            self.db.execute_batch("COMMIT; BEGIN")?;
            self.open = (0, 0);
        }
        Ok(())
    }

    /// Syncs the file and verifies it from the disk. Call this once it has all rows.
    ///
    /// # Errors
    /// If any write failed, or the disk returns different data.
    pub(in crate::engine) fn finish(self, lost: &Lost) -> Result<()> {
        let Self { path, file, mut db, written, .. } = self;
        let close = || -> rusqlite::Result<()> {
            db.execute_batch("COMMIT")?;
            sql::set_lost(&mut db, lost)?;
            db.close().map_err(|(_, e)| e)
        };
        close().map_err(|e| failed(&path, &e))?;
        file.sync_all().map_err(|e| io(&path, &e))?;
        evict(&file);
        drop(file);
        read_through(&path, &written, lost)
    }
}

/// Drops a synced file from the kernel's cache, so a check reads the disk. If the kernel refuses, the check is weaker.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub(super) fn evict(file: &File) {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

/// Reports an I/O error even if SQLite calls it damage, because the database was just written.
fn failed(path: &Path, e: &rusqlite::Error) -> Error {
    Error::Io(format!("{}: {e}", path.display()))
}

/// Checks that a closed database is intact and has exactly the written rows.
fn read_through(path: &Path, written: &RowsDigest, lost: &Lost) -> Result<()> {
    let read = || -> rusqlite::Result<_> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let db = Connection::open_with_flags(path, flags)?;
        let pages: String = db.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
        let mut rows = RowsDigest::default();
        sql::walk(&db, &[], END, false, |row| {
            rows.add(row.sums(), row.read(&db)?.is_none());
            Ok(true)
        })?;
        Ok((pages, rows, sql::lost(&db)?))
    };
    let (pages, rows, its_lost) = read().map_err(|e| failed(path, &e))?;
    if pages == "ok" && rows == *written && its_lost == *lost {
        return Ok(());
    }
    Err(Error::Io(format!(
        "{}: the disk returned different data than was written: {rows:?} instead of {written:?}; {pages}",
        path.display()
    )))
}
