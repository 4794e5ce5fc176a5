//! Copies all readable rows of a damaged database to a new one.
//!
//! A damaged page hides its rows from searches, and may prevent writes of other rows. The repair copies the
//! rows on both sides of the page, from either end. Between them, it searches from ever closer keys to find
//! the rows among several damaged pages. Where it finds nothing, rows may be missing. [`Lost`] records those
//! ranges, so reads there report damage instead of an empty result.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, ErrorKind, Read},
    path::Path,
};

use bytes::Bytes;
use rusqlite::Connection;
use tracing::warn;

use super::{
    Connections, FILE, PAGE, REPAIRED, failure, io,
    new_database::{END, NewDatabase},
    reader,
    spares::{self, NeededSpares},
    sql,
};
use crate::{Error, Result};

/// The new database, until it has all rows and is synced and verified.
const UNFINISHED: &str = "unfinished.db";
/// Suffixes of the files that SQLite keeps beside a database.
const BESIDE: [&str; 3] = ["-wal", "-shm", "-journal"];
/// How often the search for readable rows halves a range.
const HALVINGS: u32 = 12;
/// Most writes refused before a failed repair is retried.
const REFUSED_MAX: u32 = 1_024;
/// Disk space that a repair leaves for the log and others: one in this many bytes that it writes, and at
/// least the second number.
const SPARE: (u64, u64) = (8, 1 << 20);

/// Ranges of keys, the end of each excluded, in which rows may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::engine) struct Lost(Vec<(Bytes, Bytes)>);

impl Lost {
    pub(super) fn new(ranges: Vec<(Bytes, Bytes)>) -> Self {
        Self(ranges)
    }

    pub(in crate::engine) fn everything() -> Self {
        Self::beside(Vec::new())
    }

    /// All keys outside the ranges of `known`.
    fn beside(mut known: Vec<(Bytes, Bytes)>) -> Self {
        known.sort();
        let (mut lost, mut at) = (Vec::new(), Bytes::new());
        for (from, until) in known {
            if from > at {
                lost.push((at.clone(), from));
            }
            at = at.max(until);
        }
        if at < END {
            lost.push((at, Bytes::from_static(END)));
        }
        Self(lost)
    }

    pub(super) fn ranges(&self) -> &[(Bytes, Bytes)] {
        &self.0
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.0.iter().any(|(from, until)| from <= key && key < until)
    }

    /// Whether rows with `start <= key < end` may be missing.
    pub(super) fn meets(&self, start: &[u8], end: &[u8]) -> bool {
        self.0.iter().any(|(from, until)| from < end && start < until)
    }

    /// The remaining ranges once all rows with `start <= key < end` are known.
    pub(super) fn without(&self, start: &[u8], end: &[u8]) -> Self {
        let mut left = Vec::new();
        for (from, until) in &self.0 {
            let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
            let parts = [
                (from.clone(), until.min(&start).clone()),
                (from.max(&end).clone(), until.clone()),
            ];
            left.extend(parts.into_iter().filter(|(from, until)| from < until));
        }
        left.dedup();
        Self(left)
    }
}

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

    /// Copies all readable rows into a new database beside the damaged one. Returns the number of ranges that
    /// may lack rows. [`take_over`] then replaces the damaged database.
    ///
    /// # Errors
    /// If the disk lacks space, the copy fails, or the last attempt failed a short time ago. The damaged
    /// database is unchanged.
    pub(super) fn salvage(&mut self, path: &Path, db: &Connections) -> Result<usize> {
        self.wait()?;
        let missing = missing_room(path).map_err(|e| io(path, &e))?;
        if missing > 0 {
            self.without_room += 1;
            // The caller already logs each refused write.
            if self.without_room.is_power_of_two() {
                let path = path.display();
                warn!(%path, missing, "the database is damaged, and the disk has too little room to repair it");
            }
            return Err(Error::Io(format!(
                "{}: the database is damaged, and its repair needs {missing} more bytes of free disk space",
                path.display()
            )));
        }
        self.without_room = 0;
        warn!(path = %path.display(), "the database is damaged: copying its rows to a new one");
        match salvage(path, db) {
            Ok(lost) => {
                *self = Self::default();
                Ok(lost)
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
    let disk = rustix::fs::statvfs(path)?;
    let room = disk.f_bavail.saturating_mul(disk.f_frsize);
    Ok((used + (used / SPARE.0).max(SPARE.1)).saturating_sub(room))
}

fn salvage(path: &Path, db: &Connections) -> Result<usize> {
    let file = path.join(UNFINISHED);
    let copy = || -> Result<usize> {
        remove_new(path).map_err(|e| io(path, &e))?;
        let lost = copy_rows(path, &file, db)?;
        // From here on, the next process uses the new database.
        fs::rename(&file, path.join(REPAIRED))
            .and_then(|()| File::open(path)?.sync_all())
            .map_err(|e| io(path, &e))?;
        Ok(lost)
    };
    copy().inspect_err(|_| {
        // The node needs the disk space.
        if let Err(error) = remove_new(path) {
            warn!(path = %path.display(), %error, "an unfinished copy of the database cannot be deleted");
        }
    })
}

/// Fills a new database with all readable rows.
fn copy_rows(path: &Path, file: &Path, db: &Connections) -> Result<usize> {
    let from = reader(&path.join(FILE)).map_err(|e| failure(path, &e))?;
    let needed = spares::needed(&from, &[], END).map_err(|e| failure(path, &e))?;
    let spare_sums =
        needed.iter().map(|(key, value)| sql::row_sum(sql::sums(key, value))).collect();
    let mut copier = Copier { path, from, to: NewDatabase::create(file)?, needed, spare_sums };
    let mut known = Vec::new();
    let mut open = vec![(Bytes::new(), Bytes::from_static(END), HALVINGS)];
    while let Some((low, high, halvings)) = open.pop() {
        let up = copier.copy(&low, &high, false)?;
        known.push((low, up.clone()));
        if up >= high {
            continue;
        }
        let down = copier.copy(&up, &high, true)?;
        known.push((down.clone(), high));
        if halvings > 0
            && let Some(middle) = between(&up, &down)
        {
            open.push((up, middle.clone(), halvings - 1));
            open.push((middle, down, halvings - 1));
        }
    }
    for (key, value) in copier.needed {
        spares::report_use(&key);
        copier.to.add(key, Some(value))?;
    }
    let mut lost = Lost::beside(known);
    lost.0.extend(db.lost.read().ranges().iter().cloned());
    copier.to.finish(&lost)?;
    Ok(lost.ranges().len())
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

/// A key between the two, or `None` if they are too close.
fn between(low: &[u8], high: &[u8]) -> Option<Bytes> {
    let shared = low.iter().zip(high).take_while(|(a, b)| a == b).count();
    let number = |key: &[u8]| {
        let mut next = [0; 8];
        for (to, from) in next.iter_mut().zip(key.iter().skip(shared)) {
            *to = *from;
        }
        u64::from_be_bytes(next)
    };
    let (low_number, high_number) = (number(low), number(high));
    let middle = low_number + high_number.checked_sub(low_number)? / 2;
    let is_between = low_number < middle && middle < high_number;
    is_between.then(|| [&low[..shared], &middle.to_be_bytes()].concat().into())
}

struct Copier<'a> {
    path: &'a Path,
    from: Connection,
    to: NewDatabase,
    /// They are added last, unless a walk can read their rows.
    needed: NeededSpares,
    /// A damaged key with one of these sums leaves no gap.
    spare_sums: BTreeSet<i64>,
}

impl Copier<'_> {
    /// Copies rows with `low <= key < high` from one end until damage hides the next row. Returns the bound
    /// up to which all rows were found: the other end if there was no damage.
    fn copy(&mut self, low: &Bytes, high: &Bytes, reverse: bool) -> Result<Bytes> {
        let (mut reached, end) = if reverse { (high.clone(), low) } else { (low.clone(), high) };
        let Self { path, from, to, needed, spare_sums } = self;
        let (from, mut written) = (&*from, Ok(()));
        let is_damage = |e: &rusqlite::Error| matches!(failure(path, e), Error::Corrupt(_));
        let walked = sql::walk_past(from, (&low[..], &high[..]), reverse, spare_sums, |row| {
            let key = Bytes::copy_from_slice(row.key());
            if (key < reached) != reverse {
                // A damaged page pointed to rows of another range.
                return Err(sql::damage());
            }
            let value = match row.read(from) {
                Err(e) if !is_damage(&e) => return Err(e),
                read => read.ok().flatten(),
            };
            if value.is_some() || !needed.contains_key(&key) {
                needed.remove(&key);
                written = to.add(key.clone(), value);
            }
            reached = if reverse { key } else { [&key, &[0][..]].concat().into() };
            Ok(written.is_ok())
        });
        written?;
        match walked {
            Ok(None) => Ok(end.clone()),
            Ok(Some(_)) => Ok(reached),
            Err(e) if is_damage(&e) => Ok(reached),
            Err(e) => Err(failure(path, &e)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_that_fail_become_rare() {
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
