//! The file that says which process uses the directory.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io::{self, Read, Seek, Write},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use uuid::Uuid;

use super::{error::Error, files::LOCK};

/// Limit for waiting until another process releases the directory. A killed process releases it only once the
/// system has freed its memory.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks of the lock.
const LOCK_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// For each kind of derived rows in shards, a UUID that changes when a release without them has used the directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowGenerations {
    /// Of the usage of namespaces.
    pub usage: Uuid,
    /// Of the numbers of runs by type and status.
    pub lists: Uuid,
    /// Of the index of parents, roots and start times.
    pub extra_index: Uuid,
    /// Of the index of task queues, numbers and times.
    pub value_index: Uuid,
}

/// Locks a directory. Another process that uses it gets the time `wait` to end, and `waits` is called if
/// there is one. Also returns the generations in the file.
pub(super) fn lock(
    path: &Path,
    wait: Duration,
    waits: impl FnOnce(),
) -> Result<(File, RowGenerations), Error> {
    let failed = |action: &'static str| move |e: io::Error| Error::io(path, action, &e);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path.join(LOCK))
        .map_err(failed("write to it"))?;
    let mut locked = file.try_lock();
    if matches!(locked, Err(TryLockError::WouldBlock)) {
        waits();
        let until = Instant::now() + wait;
        while matches!(locked, Err(TryLockError::WouldBlock)) && Instant::now() < until {
            thread::sleep(LOCK_CHECK_INTERVAL);
            locked = file.try_lock();
        }
    }
    let mut content = String::new();
    // An unreadable file counts as empty.
    let _ = file.read_to_string(&mut content);
    let mut content = content.lines();
    let holder = content.next().and_then(|pid| pid.parse().ok());
    match locked {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(Error::InUse { dir: path.to_owned(), holder });
        }
        Err(TryLockError::Error(e)) => return Err(failed("lock it")(e)),
    }
    // Each release writes only the generations of the rows that it maintains.
    let mut generation = || {
        content.next().and_then(|generation| generation.parse().ok()).unwrap_or_else(Uuid::new_v4)
    };
    let generations = RowGenerations {
        usage: generation(),
        lists: generation(),
        extra_index: generation(),
        value_index: generation(),
    };
    let RowGenerations { usage, lists, extra_index, value_index } = generations;
    let lines = format!("{}\n{usage}\n{lists}\n{extra_index}\n{value_index}\n", std::process::id());
    file.set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| file.write_all(lines.as_bytes()))
        .map_err(failed("write to it"))?;
    Ok((file, generations))
}
