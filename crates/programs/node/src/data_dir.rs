//! The data directory: which node owns it, which process uses it, and what it contains.
//!
//! ```text
//! everspan.json   format version, node, number of shards
//! everspan.spare  the same twice, on a cluster's node
//! everspan.joined exists once the node has taken part in its cluster; holds the cluster's ID
//! everspan.lock   locked while a process uses the directory; holds its process ID and its [`RowGenerations`]
//! everspan.ephemeral  exists if the directory is removed when that process ends
//! everspan.rewound    when `everspan recover` last changed each shard
//! everspan.standby    exists while the node's cluster is a standby
//! everspan.amnesia    exists while the log must not be used; holds the reason
//! set-aside/N/    the log and the database that incarnation N replaced
//! log/            the Raft log of all shards
//! store/          the database, which receives checkpoints
//! ```

mod amnesia;
pub(crate) mod clock_mark;
mod error;
mod files;
mod identity;
mod lock;
pub(crate) mod standby_mark;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use everspan_config::SHARDS_DEFAULT;
use everspan_storage::dirs;
use everspan_types::{ShardId, Time};
use tracing::{info, warn};
use uuid::Uuid;

pub use self::{
    error::Error,
    files::{FORMAT, FORMAT_NEWEST},
    identity::{Identity, Membership},
    lock::RowGenerations,
};
use self::{
    files::{IDENTITY, JOINED, LOCK, SPARE, replace, temporary_name},
    identity::{identity_text, read_identity, repair_identity, write_identity},
    lock::{LOCK_TIMEOUT, lock},
};
use crate::{abandoned, privacy};
pub(crate) use amnesia::SET_ASIDE;

/// Directory in the root of a new file system.
const LOST_AND_FOUND: &str = "lost+found";
/// File that the Finder of macOS leaves in a folder that it has shown.
const FINDER_FILE: &str = ".DS_Store";

const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// File that exists from a recovery until the cluster has counted for its concurrency limits again.
const RECOVERED: &str = "recovered";
/// Content of that file if the meta group was recovered too.
const WITH_META_GROUP: &[u8] = b"meta\n";

/// File with the time of each shard's last recovery. It stays, because any remaining replica may lead first.
const REWOUND: &str = "everspan.rewound";

/// A recovery of which the meta group has yet to learn.
#[derive(Debug)]
pub(crate) struct PendingRecovery {
    file: PathBuf,
    pub(crate) has_meta_group: bool,
}

impl PendingRecovery {
    pub(crate) fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.file)
    }
}

/// A temporary directory for the data directories of child processes. If this process is killed, the next ephemeral
/// server removes it.
#[derive(Debug)]
pub struct EphemeralParent {
    dir: tempfile::TempDir,
    _lock: File,
}

impl EphemeralParent {
    /// # Errors
    /// If no temporary directory can be created.
    pub fn create() -> io::Result<Self> {
        let dir = abandoned::create(LOCK)?;
        let lock = File::create(dir.path().join(LOCK))?;
        lock.lock()?;
        abandoned::mark(dir.path())?;
        Ok(Self { dir, _lock: lock })
    }

    /// Valid until this value is dropped.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Identity,
    /// Holds the lock. The system releases it however the process ends.
    lock: File,
    generations: RowGenerations,
    /// Removes an ephemeral directory.
    temporary: Option<tempfile::TempDir>,
}

impl DataDir {
    /// Locks the directory, or creates it. `shards` is the requested number of shards, if there is one.
    ///
    /// # Errors
    /// See [`Error`]. Another owner's directory remains unchanged.
    pub fn open(path: &Path, shards: Option<u32>) -> Result<Self, Error> {
        Self::open_with(path, shards, None)
    }

    /// Creates a directory that is deleted when the process ends normally.
    ///
    /// # Errors
    /// If no temporary directory can be created.
    pub fn ephemeral(shards: Option<u32>) -> Result<Self, Error> {
        let failed =
            |e: io::Error| Error::io(&std::env::temp_dir(), "make a temporary directory", &e);
        let temporary = abandoned::create(LOCK).map_err(failed)?;
        let path = temporary.path().to_owned();
        let opened = Self::open_with(&path, shards, Some(temporary))?;
        abandoned::mark(&path).map_err(failed)?;
        Ok(opened)
    }

    fn open_with(
        path: &Path,
        shards: Option<u32>,
        temporary: Option<tempfile::TempDir>,
    ) -> Result<Self, Error> {
        let path = &*match path.to_str() {
            None => {
                return Err(Error::io(path, "open it", &io::Error::other("its path is not UTF-8")));
            }
            // SQLite would read it as a URI.
            Some(text) if text.starts_with("file:") => Path::new(".").join(path),
            Some(_) => path.to_owned(),
        };
        let failed = |action: &'static str| move |e: io::Error| Error::io(path, action, &e);
        if path.is_file() {
            return Err(Error::File { path: path.to_owned(), is_sqlite: is_sqlite(path) });
        }
        dirs::create(path).map_err(failed("create it"))?;
        // Check this before creating the lock file, which would make the directory look like ours.
        let is_ours = path.join(IDENTITY).exists() || identity_text(path).is_ok();
        if !is_ours && let Some(file) = foreign_file(path).map_err(failed("read it"))? {
            return Err(Error::Foreign { dir: path.to_owned(), file });
        }
        privacy::restrict(path);
        let (lock, generations) = lock(path, LOCK_TIMEOUT, || {
            info!(dir = %path.display(), "another process uses the data directory; waiting for it to end");
        })?;
        let identity = match identity_text(path) {
            Ok(raw) => read_identity(path, &raw, shards)?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                let identity = Identity {
                    format: FORMAT,
                    node_id: Uuid::new_v4(),
                    shards: shards.unwrap_or(SHARDS_DEFAULT),
                    created_by: env!("CARGO_PKG_VERSION").into(),
                    membership: None,
                    incarnation: 0,
                };
                write_identity(path, &identity).map_err(failed("write to it"))?;
                identity
            }
            Err(e) => return Err(failed("read everspan.json in it")(e)),
        };
        Ok(Self { path: path.to_owned(), identity, lock, generations, temporary })
    }

    /// Assigns the directory to a node, permanently.
    ///
    /// # Errors
    /// [`Error::Other`] if it belongs to another node, [`Error::Io`] if it cannot be written.
    pub fn take(&mut self, membership: Option<&Membership>) -> Result<(), Error> {
        let stored = &self.identity.membership;
        if stored.as_ref() == membership {
            // A full disk must not keep the node from starting.
            if stored.is_some()
                && let Err(error) = repair_identity(&self.path)
            {
                warn!(%error, "everspan.json or its spare copy cannot be written");
            }
            return Ok(());
        }
        let is_new = !self.log_path().exists() && !self.store_path().exists();
        if stored.is_some() || !is_new {
            let name = |m: Option<&Membership>| {
                m.map_or_else(|| "a single node without a cluster".into(), ToString::to_string)
            };
            return Err(Error::Other {
                dir: self.path.clone(),
                stored: name(stored.as_ref()),
                requested: name(membership),
            });
        }
        self.identity.membership = membership.cloned();
        write_identity(&self.path, &self.identity).map_err(|e| self.cannot("write to it", &e))
    }

    /// Replaces the values of the cluster's founding, for the next process that opens the directory.
    pub(crate) fn store_founding(&self, shards: u32, nodes: Vec<u64>) -> Result<(), Error> {
        let membership = self.identity.membership.clone().map(|own| Membership { nodes, ..own });
        let identity = Identity { shards, membership, ..self.identity.clone() };
        write_identity(&self.path, &identity).map_err(|e| self.cannot("write to it", &e))
    }

    fn cannot(&self, action: &str, e: &io::Error) -> Error {
        Error::io(&self.path, action, e)
    }

    /// True if the node has taken part in its cluster before. Other nodes may rely on what it acknowledged.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.path.join(JOINED).exists()
    }

    /// ID of the node's cluster, once the cluster exists.
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        let text = fs::read_to_string(self.path.join(JOINED)).unwrap_or_default();
        let id = text.trim();
        (!id.is_empty()).then(|| id.to_owned())
    }

    /// Records that the node takes part in its cluster from now on, with the cluster's ID if it has one yet.
    ///
    /// # Errors
    /// If the record cannot be written.
    pub fn join(&self, cluster_id: &str) -> Result<(), Error> {
        replace(&self.path, JOINED, cluster_id.as_bytes())
            .map_err(|e| self.cannot("write to it", &e))
    }

    /// Records that groups of this node may lose changes.
    pub(crate) fn record_recovery(&self, has_meta_group: bool) -> Result<(), Error> {
        let had_meta_group = self.pending_recovery().is_some_and(|earlier| earlier.has_meta_group);
        let content = if has_meta_group || had_meta_group { WITH_META_GROUP } else { b"" };
        replace(&self.path, RECOVERED, content).map_err(|e| self.cannot("write to it", &e))
    }

    /// Records that these shards may lose changes now.
    pub(crate) fn record_rewind(&self, shards: &[ShardId], now: Time) -> Result<(), Error> {
        let mut times = self.recovery_times()?;
        times.extend(shards.iter().map(|shard| (*shard, now)));
        let content = serde_json::to_vec(&times).map_err(io::Error::from);
        content
            .and_then(|content| replace(&self.path, REWOUND, &content))
            .map_err(|e| self.cannot("write to it", &e))
    }

    /// When `everspan recover` last changed each shard.
    pub(crate) fn recovery_times(&self) -> Result<BTreeMap<ShardId, Time>, Error> {
        match fs::read(self.path.join(REWOUND)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            read => read
                .and_then(|content| Ok(serde_json::from_slice(&content)?))
                .map_err(|e| self.cannot(&format!("read {REWOUND}"), &e)),
        }
    }

    pub(crate) fn pending_recovery(&self) -> Option<PendingRecovery> {
        let file = self.path.join(RECOVERED);
        let has_meta_group = fs::read(&file).ok()? == WITH_META_GROUP;
        Some(PendingRecovery { file, has_meta_group })
    }

    /// Path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Path of the log.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Path of the database.
    #[must_use]
    pub fn store_path(&self) -> PathBuf {
        self.path.join("store")
    }

    /// Identity of the directory.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Generations of the derived rows in the directory.
    #[must_use]
    pub fn generations(&self) -> RowGenerations {
        self.generations
    }

    /// True if the directory is deleted when the process ends.
    #[must_use]
    pub fn is_ephemeral(&self) -> bool {
        self.temporary.is_some()
    }

    /// Returns once somebody has deleted the directory. Writes to its open files would still succeed, and be lost.
    pub(crate) async fn await_removal(&self) {
        while !self.is_ephemeral() {
            tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
            let (Ok(lock), path) = (self.lock.try_clone(), self.path.join(LOCK)) else { continue };
            // A renamed directory still keeps its files, and some file systems count no links.
            let is_removed = move || {
                let Ok(own) = lock.metadata() else { return false };
                let is_own =
                    |file: fs::Metadata| (file.dev(), file.ino()) == (own.dev(), own.ino());
                own.nlink() == 0 && !fs::metadata(path).is_ok_and(is_own)
            };
            if tokio::task::spawn_blocking(is_removed).await.unwrap_or(false) {
                return;
            }
        }
        std::future::pending().await
    }

    /// Removes an ephemeral directory before the process exits immediately.
    pub fn discard(&self) {
        if self.is_ephemeral() {
            // Files that cannot be removed are in the system's directory for temporary files.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // Closing the file is not enough if a process that is just being spawned has a copy of it.
        let _ = self.lock.unlock();
    }
}

/// The identity of a directory that is not open yet, if it has a readable one.
pub(crate) fn stored_identity(path: &Path) -> Option<Identity> {
    read_identity(path, &identity_text(path).ok()?, None).ok()
}

/// The name of a file that is not ours, if any. A killed first start leaves its lock file and an unfinished
/// identity.
fn foreign_file(path: &Path) -> io::Result<Option<PathBuf>> {
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        if ![LOCK, LOST_AND_FOUND, FINDER_FILE, SPARE, &temporary_name(IDENTITY)]
            .iter()
            .any(|known| name == **known)
        {
            return Ok(Some(name.into()));
        }
    }
    Ok(None)
}

/// True if the file is an SQLite database.
fn is_sqlite(path: &Path) -> bool {
    const HEADER: &[u8; 16] = b"SQLite format 3\0";
    let mut header = [0; 16];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut header));
    read.is_ok() && header == *HEADER
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn reopened_data_dir_keeps_identity_and_rejects_other_shard_count() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a").join("b");
        let first = DataDir::open(&path, Some(3)).unwrap();
        let identity = first.identity().clone();
        assert_eq!((identity.format, identity.shards), (FORMAT, 3));
        drop(first);
        assert_eq!(*DataDir::open(&path, None).unwrap().identity(), identity);
        assert_eq!(*DataDir::open(&path, Some(3)).unwrap().identity(), identity);
        let refused = DataDir::open(&path, Some(4)).unwrap_err();
        assert_eq!(refused, Error::Shards { dir: path.clone(), stored: 3, requested: 4 });
    }

    #[test]
    fn data_dir_rejects_another_node_or_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("d");
        let mut data = DataDir::open(&path, None).unwrap();
        let one = Membership { cluster: "c".into(), node: 1, nodes: vec![1, 2, 3] };
        data.take(Some(&one)).unwrap();
        assert!(!data.has_joined());
        data.join("").unwrap();
        assert_eq!(data.cluster_id(), None);
        data.join("7").unwrap();
        drop(data);
        let mut data = DataDir::open(&path, None).unwrap();
        assert!(data.has_joined());
        assert_eq!(data.cluster_id().as_deref(), Some("7"));
        data.take(Some(&one)).unwrap();
        for other in [None, Some(&Membership { node: 2, ..one.clone() })] {
            let refused = data.take(other).unwrap_err();
            assert!(matches!(&refused, Error::Other { stored, .. } if *stored == one.to_string()));
        }
        let mut alone = DataDir::open(&dir.path().join("a"), None).unwrap();
        alone.take(None).unwrap();
        std::fs::create_dir(alone.log_path()).unwrap();
        assert!(alone.take(Some(&one)).is_err());
    }

    #[test]
    fn data_dir_lock_excludes_second_process_until_released() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path(), None).unwrap();
        let refused = lock(dir.path(), Duration::ZERO, || {}).unwrap_err();
        let holder = Some(std::process::id());
        assert_eq!(refused, Error::InUse { dir: dir.path().to_owned(), holder });
        assert!(refused.to_string().contains(&dir.path().display().to_string()));
        // A process that ends in time is no error.
        lock(dir.path(), LOCK_TIMEOUT, || drop(first)).unwrap();
    }

    #[test]
    fn derived_data_is_marked_outdated_after_older_release_used_data_dir() {
        let dir = tempfile::tempdir().unwrap();
        let generations = || DataDir::open(dir.path(), None).unwrap().generations();
        let first = generations();
        assert_eq!(generations(), first);
        fs::write(dir.path().join(LOCK), format!("4711\n{}\n{}\n", first.usage, first.lists))
            .unwrap();
        assert!(
            generations().lists == first.lists && generations().extra_index != first.extra_index
        );
        fs::write(dir.path().join(LOCK), format!("4711\n{}\n", first.usage)).unwrap();
        let second = generations();
        assert!(second.usage == first.usage && second.lists != first.lists);
        fs::write(dir.path().join(LOCK), "4711\n").unwrap();
        let third = generations();
        assert!(third.usage != second.usage && third.lists != second.lists);
        assert_eq!(generations(), third);
    }

    #[test]
    fn sqlite_file_as_data_dir_is_rejected_with_migration_hint() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("temporal.db");
        for (content, is_sqlite) in [("SQLite format 3\0…", true), ("notes", false)] {
            fs::write(&path, content).unwrap();
            let refused = DataDir::open(&path, None).unwrap_err();
            assert_eq!(refused, Error::File { path: path.clone(), is_sqlite });
            assert_eq!(refused.to_string().contains("docs/guides/moving.md"), is_sqlite);
        }
    }

    #[test]
    fn directory_with_foreign_files_is_rejected_and_left_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis.tex"), "x").unwrap();
        let refused = DataDir::open(dir.path(), None).unwrap_err();
        assert_eq!(
            refused,
            Error::Foreign { dir: dir.path().to_owned(), file: "thesis.tex".into() }
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        let file = dir.path().join("thesis.tex");
        let refused = DataDir::open(&file, None).unwrap_err();
        assert!(refused.to_string().contains("thesis.tex"), "{refused}");
    }

    #[test]
    fn data_dir_opens_after_interrupted_first_start() {
        let dir = tempfile::tempdir().unwrap();
        for name in [LOCK, LOST_AND_FOUND, &temporary_name(IDENTITY)] {
            fs::write(dir.path().join(name), "{").unwrap();
        }
        DataDir::open(dir.path(), None).unwrap();
    }

    #[test]
    fn damaged_identity_file_and_unknown_format_give_distinct_errors() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path(), None).unwrap());
        let file = dir.path().join(IDENTITY);
        fs::write(&file, "{\"format\": 99}").unwrap();
        let refused = DataDir::open(dir.path(), None).unwrap_err();
        assert_eq!(refused, Error::Format { dir: dir.path().to_owned(), found: 99 });
        for damaged in ["", "{\"format\": 1}", "\0\0\0", "[]"] {
            fs::write(&file, damaged).unwrap();
            let refused = DataDir::open(dir.path(), None).unwrap_err();
            assert!(matches!(refused, Error::Damaged { .. }), "{damaged:?}: {refused}");
        }
    }

    #[test]
    fn ephemeral_data_dir_is_deleted_on_drop() {
        let dir = DataDir::ephemeral(None).unwrap();
        let path = dir.path().to_owned();
        assert!(dir.is_ephemeral() && path.join(IDENTITY).exists());
        drop(dir);
        assert!(!path.exists());
    }
}
