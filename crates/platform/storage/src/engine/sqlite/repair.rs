//! Copies all readable rows of a damaged database to a new one.
//!
//! A damaged page hides its rows from searches, and may prevent writes of other rows. The repair reads the pages
//! itself (`salvage.rs`). [`super::Lost`] records the ranges in which rows may be missing, so reads there report damage
//! instead of an empty result.
//!
//! Checkpoints of all shards wait during a rebuild. Without enough free space for it, the node accepts writes only
//! while its log and memory have room. A repair from replicas or a backup can leave a loss marker on unused keys, so
//! later rebuilds may wrongly log `records may be missing`.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read},
    path::Path,
};

use tracing::warn;

use super::{
    Connections, FILE, PAGE, REPAIRED, io, reader,
    salvage::{SalvageReport, copy_rows},
};
use crate::{Error, Result};

/// The new database, until it has all rows and is synced and verified.
const UNFINISHED: &str = "unfinished.db";
/// Suffixes of the files that SQLite keeps beside a database.
const BESIDE: [&str; 3] = ["-wal", "-shm", "-journal"];
/// Most writes refused before a failed repair is retried.
const REFUSED_MAX: u32 = 1_024;
/// Disk space that a repair leaves for the log and others: one in this many bytes that it writes, and at
/// least the second number.
const SPARE: (u64, u64) = (8, 1 << 20);

/// Backs off after failed repairs, because each one reads the whole database.
#[derive(Debug, Default)]
pub(super) struct RepairBackoff {
    failed: u32,
    /// Writes to refuse before the next attempt.
    refuse: u32,
    reason: String,
    /// Consecutive writes refused because the disk lacked space.
    without_room: u32,
}

impl RepairBackoff {
    /// Refuses a write with the last failure as its reason, unless the next attempt is due.
    fn wait(&mut self) -> Result<()> {
        if self.refuse == 0 {
            return Ok(());
        }
        self.refuse -= 1;
        Err(Error::Io(self.reason.clone()))
    }

    fn fail(&mut self, error: &Error) {
        self.failed += 1;
        self.refuse = 1_u32.checked_shl(self.failed).unwrap_or(REFUSED_MAX).min(REFUSED_MAX);
        self.reason = match error {
            Error::Io(reason) | Error::Corrupt(reason) => reason.clone(),
        };
    }

    /// Copies all readable rows into a new database beside the damaged one. [`take_over`] then replaces that.
    ///
    /// # Errors
    /// If the disk lacks space, the copy fails, or the last attempt failed a short time ago. The damaged
    /// database is unchanged.
    pub(super) fn salvage(&mut self, path: &Path, db: &Connections) -> Result<SalvageReport> {
        self.wait()?;
        let missing = missing_room(path).map_err(|e| io(path, &e))?;
        if missing > 0 {
            self.without_room += 1;
            // The caller already logs each refused write.
            if self.without_room.is_power_of_two() {
                let path = path.display();
                warn!(%path, missing, "the database is damaged, and the disk has too little space to repair it");
            }
            return Err(Error::Io(format!(
                "{}: the database is damaged, and its repair needs {missing} more bytes of free disk space",
                path.display()
            )));
        }
        self.without_room = 0;
        warn!(path = %path.display(), "the database is damaged: copying its records to a new one");
        match salvage(path, db) {
            Ok(report) => {
                *self = Self::default();
                Ok(report)
            }
            Err(error) => {
                self.fail(&error);
                warn!(path = %path.display(), %error, "the database was not repaired; it will be tried again");
                Err(error)
            }
        }
    }
}

/// Disk space missing for a copy of all rows, in bytes.
fn missing_room(path: &Path) -> io::Result<u64> {
    let file = path.join(FILE);
    let db = reader(&file).ok();
    let count = |pragma: &str| {
        let count = db.as_ref()?.query_row(pragma, [], |row| row.get::<_, i64>(0)).ok()?;
        u64::try_from(count).ok()
    };
    // Free pages are not copied.
    let used = match (count("PRAGMA page_count"), count("PRAGMA freelist_count")) {
        (Some(all), Some(free)) if free < all => (all - free) * PAGE.unsigned_abs(),
        _ => fs::metadata(&file)?.len(),
    };
    Ok((used + (used / SPARE.0).max(SPARE.1)).saturating_sub(free_bytes(path)?))
}

pub(super) fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

fn salvage(path: &Path, db: &Connections) -> Result<SalvageReport> {
    let file = path.join(UNFINISHED);
    let copy = || -> Result<SalvageReport> {
        remove_new(path).map_err(|e| io(path, &e))?;
        let report = copy_rows(path, &file, db).map_err(|e| io(path, &e))?;
        // From here on, the next process uses the new database.
        fs::rename(&file, path.join(REPAIRED))
            .and_then(|()| File::open(path)?.sync_all())
            .map_err(|e| io(path, &e))?;
        Ok(report)
    };
    copy().inspect_err(|_| {
        // The node needs the disk space.
        if let Err(error) = remove_new(path) {
            warn!(path = %path.display(), %error, "an unfinished copy of the database cannot be deleted");
        }
    })
}

/// Replaces the closed, damaged database with the repaired one, if there is one. Until the last step, the
/// complete new database stays beside the old one, so the next process can finish an interrupted exchange.
pub(super) fn take_over(path: &Path) -> io::Result<()> {
    let repaired = path.join(REPAIRED);
    if !repaired.exists() {
        return Ok(());
    }
    if path.join(FILE).exists() && is_unchecked(&repaired)? {
        return remove(&repaired);
    }
    // SQLite must not apply the old write-ahead log to the new database.
    for suffix in BESIDE {
        remove(&path.join(format!("{FILE}{suffix}")))?;
    }
    File::open(path)?.sync_all()?;
    fs::rename(repaired, path.join(FILE))?;
    File::open(path)?.sync_all()
}

/// True if an earlier release wrote the repaired database without verifying it, so rows may be missing. The
/// header of such a database says that it has a write-ahead log. A verified one never has any.
fn is_unchecked(repaired: &Path) -> io::Result<bool> {
    let mut header = [0; 20];
    let length = File::open(repaired)?.read(&mut header)?;
    Ok(length < header.len() || header[18] == 2)
}

/// Finishes a repair that an earlier process started. Nothing was written after the copy was complete.
pub(super) fn finish(path: &Path) -> io::Result<()> {
    remove_unfinished(path)?;
    take_over(path)
}

fn remove_unfinished(path: &Path) -> io::Result<()> {
    for suffix in [""].into_iter().chain(BESIDE) {
        remove(&path.join(format!("{UNFINISHED}{suffix}")))?;
    }
    Ok(())
}

/// Removes the files of a failed repair while the damaged database stays in use.
fn remove_new(path: &Path) -> io::Result<()> {
    remove_unfinished(path)?;
    remove(&path.join(REPAIRED))
}

fn remove(file: &Path) -> io::Result<()> {
    fs::remove_file(file).or_else(|e| match e.kind() {
        ErrorKind::NotFound => Ok(()),
        _ => Err(e),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_repairs_back_off_exponentially() {
        let mut attempts = RepairBackoff::default();
        let mut refused_after_failure = || {
            attempts.fail(&Error::Io("no disk".into()));
            std::iter::repeat_with(|| attempts.wait()).take_while(Result::is_err).count()
        };
        let refused: Vec<usize> = (0..40).map(|_| refused_after_failure()).collect();
        assert_eq!(refused[..4], [2, 4, 8, 16]);
        assert_eq!(refused[39], REFUSED_MAX as usize);
    }
}
