//! Opens connections, with their settings.

use std::{fs::File, io::Read, path::Path};

use parking_lot::{Mutex, RwLock};
use rusqlite::{Connection, OpenFlags, TransactionBehavior};

use super::{
    BUSY, Connections, FILE, FORMAT, Lost, PAGE, READER_CACHE, SEGMENTS_FORMAT, SqliteOptions,
    WAL_RETAINED_BYTES, failure, io,
    page::{WORD, number},
    sql,
};
use crate::{Error, Result};

/// Most pages that the file may have lost at its end. The parity could not restore more.
const LOST_END_PAGES_MAX: u64 = 8;

/// Opens the connections, and creates missing tables.
pub(super) fn connect(path: &Path, options: &SqliteOptions) -> Result<Connections> {
    let failed = |e: rusqlite::Error| failure(path, &e);
    let open = || writer(&path.join(FILE), options.cache_bytes).map_err(failed);
    let (writer, was_short) = match open() {
        Err(Error::Corrupt(_)) if pad_lost_end(&path.join(FILE)).unwrap_or(false) => {
            (open()?, true)
        }
        opened => (opened?, false),
    };
    let format = sql::format(&writer).map_err(failed)?;
    if !(FORMAT..=SEGMENTS_FORMAT).contains(&format) {
        return Err(Error::Io(format!(
            "{}: the tables have format {format}, but this release reads only formats up to \
             {SEGMENTS_FORMAT}; use the release that created them",
            path.display()
        )));
    }
    let (lost, is_torn) = match sql::lost(&writer).map_err(failed) {
        // The page of an empty table is damaged. A repair fixes that.
        Err(Error::Corrupt(_)) if !sql::has_lost(&writer).map_err(failed)? => {
            (Lost::default(), true)
        }
        read => (read?, was_short),
    };
    // Earlier releases leave this file behind.
    let _ = std::fs::remove_file(path.join(format!("{FILE}-shm")));
    let wal = File::open(path.join(format!("{FILE}-wal"))).map_err(|e| io(path, &e))?;
    // Sync the directories, or a power cut could remove the new database.
    for dir in [Some(path), path.parent()].into_iter().flatten() {
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(|e| io(path, &e))?;
    }
    Ok(Connections {
        readers: Mutex::default(),
        writer: Mutex::new(writer),
        wal,
        file: File::options()
            .read(true)
            .write(true)
            .open(path.join(FILE))
            .map_err(|e| io(path, &e))?,
        lost: RwLock::new(lost),
        is_torn,
    })
}

/// Replaces a few missing pages with zeros, because SQLite refuses a file that is shorter than its header says. Returns
/// true if it has.
fn pad_lost_end(file: &Path) -> std::io::Result<bool> {
    let (mut file, mut header) = (File::options().read(true).write(true).open(file)?, [0; 32]);
    file.read_exact(&mut header)?;
    let pages = number(&header, 28, WORD).unwrap_or(0) as u64;
    let missing = pages.saturating_sub(file.metadata()?.len() / PAGE.unsigned_abs());
    if !(1..=LOST_END_PAGES_MAX).contains(&missing) {
        return Ok(false);
    }
    file.set_len(pages * PAGE.unsigned_abs()).map(|()| true)
}

/// Opens the writing connection.
fn writer(file: &Path, cache_bytes: u64) -> rusqlite::Result<Connection> {
    let mut db = open_to_write(file, "WAL")?;
    // `flush` syncs the write-ahead log, and so does SQLite before it copies the log into the database.
    db.pragma_update(None, "synchronous", "NORMAL")?;
    db.pragma_update_and_check(None, "wal_autocheckpoint", 0, |_| Ok(()))?;
    db.pragma_update_and_check(None, "journal_size_limit", WAL_RETAINED_BYTES, |_| Ok(()))?;
    db.pragma_update(None, "cache_size", cache_size(cache_bytes))?;
    // This costs no writes, and leaves a scrub fewer pages to change.
    db.pragma_update_and_check(None, "secure_delete", "FAST", |_| Ok(()))?;
    create_tables(&mut db)?;
    Ok(db)
}

fn open_connection(file: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    // This VFS keeps the index of the write-ahead log in memory, and other processes out. The default one maps a file,
    // which some mounts refuse, and which ends in SIGBUS on a full copy-on-write disk.
    let db = Connection::open_with_flags_and_vfs(file, flags, c"unix-excl")?;
    db.busy_timeout(BUSY)?;
    // A plain sync leaves data in a Mac's drive cache. A reader syncs too, if it is the last to close.
    db.pragma_update(None, "fullfsync", true)?;
    db.pragma_update(None, "checkpoint_fullfsync", true)?;
    Ok(db)
}

pub(super) fn open_to_write(file: &Path, journal_mode: &str) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
        | OpenFlags::SQLITE_OPEN_CREATE
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let db = open_connection(file, flags)?;
    db.pragma_update(None, "page_size", PAGE)?;
    db.pragma_update(None, "auto_vacuum", "INCREMENTAL")?;
    db.pragma_update_and_check(None, "journal_mode", journal_mode, |_| Ok(()))?;
    Ok(db)
}

/// Creates missing tables.
pub(super) fn create_tables(db: &mut Connection) -> rusqlite::Result<()> {
    let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
    if sql::format(&tx)? == 0 {
        tx.execute_batch(sql::TABLES)?;
        sql::set_format(&tx, FORMAT)?;
    }
    tx.commit()
}

pub(super) fn reader(file: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let db = open_connection(file, flags)?;
    db.pragma_update(None, "cache_size", cache_size(READER_CACHE))?;
    db.pragma_update(None, "query_only", true)?;
    Ok(db)
}

/// Negative numbers are KiB.
fn cache_size(bytes: u64) -> i64 {
    -i64::try_from(bytes / 1024).unwrap_or(i64::MAX)
}
