//! The database engines for rows, and the choice of the engine for a directory.

mod convert;
mod sled;
mod sqlite;
mod unsynced;

use std::{path::Path, sync::Arc};

use tracing::{error, info, warn};

pub use self::{
    sled::{SledMode, SledOptions, SledStore},
    sqlite::{SqliteOptions, SqliteStore, take_restored_rows},
};
use crate::{Error, Result, Store};

/// A database engine for rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// [`SqliteStore`], the engine of new directories.
    Sqlite,
    /// [`SledStore`], the engine of earlier releases.
    Sled,
}

impl Engine {
    /// The engine of the database in the directory, if there is one.
    fn of(path: &Path) -> Option<Self> {
        if sqlite::is_in(path) {
            Some(Self::Sqlite)
        } else if path.join("conf").exists() || path.join("db").exists() {
            Some(Self::Sled)
        } else {
            None
        }
    }
}

/// True if the directory `path` has a database.
#[must_use]
pub fn database_exists(path: &Path) -> bool {
    Engine::of(path).is_some() || convert::is_complete(path)
}

/// Renames a database that does not open to `path.damaged`, and creates a new one that reports all rows as
/// missing. Replicas then copy the rows from others.
///
/// # Errors
/// If the disk returns an error.
pub fn set_aside(path: &Path, cache_bytes: u64) -> Result<Arc<dyn Store>> {
    let options = SqliteOptions { cache_bytes };
    convert::set_aside(path)?;
    convert::begin_lost(path)?;
    convert::finish(path)?;
    Ok(Arc::new(SqliteStore::open(path, &options)?))
}

/// Opens the database in the directory `path`, or creates one. Without `wanted`, a directory keeps its
/// engine. If `wanted` is SQLite, rows in sled are moved to it. That takes a second or two for each 100 MB,
/// and earlier releases cannot read the rows afterwards. If the disk refuses the copy, the rows stay in sled.
///
/// # Errors
/// If the database does not open, or if `wanted` is sled and the rows are in SQLite.
pub fn open(path: &Path, wanted: Option<Engine>, cache_bytes: u64) -> Result<Arc<dyn Store>> {
    convert::finish(path)?;
    let found = Engine::of(path);
    let sled = || SledStore::open(path, &SledOptions { cache_bytes });
    let options = SqliteOptions { cache_bytes };
    match (found, wanted) {
        (Some(Engine::Sqlite), Some(Engine::Sled)) => Err(Error::Io(format!(
            "{}: the data is in SQLite, and cannot be moved to sled; remove the setting storage.engine",
            path.display()
        ))),
        (Some(Engine::Sled), Some(Engine::Sqlite)) => {
            info!(path = %path.display(), "moving the data from sled to SQLite");
            let old = sled()?;
            match convert::convert(&old, path) {
                Err(Error::Io(error)) => {
                    convert::discard(path)?;
                    error!(
                        path = %path.display(), error,
                        "the data cannot be moved to SQLite: the node continues with sled, and tries again when it \
                         starts"
                    );
                    return Ok(Arc::new(old));
                }
                copied => copied?,
            }
            drop(old);
            convert::finish(path)?;
            info!(path = %path.display(), "moved the data to SQLite");
            Ok(Arc::new(SqliteStore::open(path, &options)?))
        }
        (Some(Engine::Sled), _) | (None, Some(Engine::Sled)) => {
            warn!(
                path = %path.display(),
                "the data is in sled, which can lose data in a power cut; set storage.engine = \"sqlite\" to move \
                 it to SQLite at the next start"
            );
            Ok(Arc::new(sled()?))
        }
        _ => Ok(Arc::new(SqliteStore::open(path, &options)?)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn reads_report_corruption_after_damaged_database_is_replaced_by_an_empty_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join("rows.db"), [7; 20_000]).unwrap();
        // A process that ends before the new database is complete leaves none.
        convert::set_aside(&path).unwrap();
        SqliteStore::open(&dir.path().join("store.new"), &SqliteOptions { cache_bytes: 1 << 20 })
            .unwrap();
        assert!(!database_exists(&path));
        drop(set_aside(&path, 1 << 20).unwrap());
        assert!(
            dir.path().join("store.damaged").exists() && !dir.path().join("store.new").exists()
        );
        let store = open(&path, None, 1 << 20).unwrap();
        assert!(matches!(store.get(b"k"), Err(Error::Corrupt(_))));
    }
}
