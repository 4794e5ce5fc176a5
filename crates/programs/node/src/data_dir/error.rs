//! Why a data directory cannot be used.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::files::{FORMAT_NEWEST, IDENTITY, LOCK};

/// Reasons why a data directory cannot be used. Every message names the directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Another process uses the directory.
    #[error(
        "the data directory {} is in use by another process{}; \
         stop that process, or use another directory",
        dir.display(),
        holder.map(|pid| format!(" (process ID {pid})")).unwrap_or_default()
    )]
    InUse {
        dir: PathBuf,
        /// ID of that process, if the lock file is readable.
        holder: Option<u32>,
    },
    /// The file system returned an error.
    #[error("the data directory {} cannot be used: cannot {action}: {reason}", dir.display())]
    Io {
        dir: PathBuf,
        /// The failed action.
        action: String,
        /// The system's reason.
        reason: String,
    },
    /// The directory has other files.
    #[error(
        "{} is neither empty nor a data directory of Everspan: it has no {IDENTITY}, but it has {}",
        dir.display(),
        file.display()
    )]
    Foreign { dir: PathBuf, file: PathBuf },
    /// The path is that of a file, such as the database of `temporal server start-dev`.
    #[error(
        "{} is a file, but the data of Everspan is a directory: name another path{}",
        path.display(),
        if *is_sqlite {
            ". If it is the SQLite database of a Temporal server, its workflows can be migrated while that \
             server runs: see docs/guides/moving.md"
        } else {
            ""
        }
    )]
    File { path: PathBuf, is_sqlite: bool },
    /// The identity file is damaged.
    #[error(
        "the data directory {} is damaged: {IDENTITY} is not readable: {reason}; \
         in a cluster, move the directory away, and the node copies its data from the others. \
         Otherwise restore the directory from a backup",
        dir.display()
    )]
    Damaged { dir: PathBuf, reason: String },
    /// The directory has the format of another release.
    #[error(
        "the data directory {} has format {found}, but this release reads only formats up to {FORMAT_NEWEST}; \
         use the release that created it",
        dir.display()
    )]
    Format { dir: PathBuf, found: u32 },
    /// The number of shards cannot change.
    #[error(
        "the data directory {} was created with {stored} shards, not {requested}; \
         the number of shards is fixed when the directory is created",
        dir.display()
    )]
    Shards {
        dir: PathBuf,
        /// Number of shards in the directory.
        stored: u32,
        /// Requested number of shards.
        requested: u32,
    },
    /// The directory belongs to another node or cluster.
    #[error(
        "the data directory {} belongs to {stored}, but this is {requested}; \
         use this node's own directory",
        dir.display()
    )]
    Other {
        dir: PathBuf,
        /// The owner.
        stored: String,
        requested: String,
    },
}

impl Error {
    pub(super) fn io(dir: &Path, action: &str, error: &io::Error) -> Self {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        let owner = is_denied.then(|| describe_other_owner(dir)).flatten().unwrap_or_default();
        Self::Io { dir: dir.to_owned(), action: action.into(), reason: format!("{error}{owner}") }
    }
}

/// Names both users, if another one owns the directory or its files. For a missing directory, its parent counts.
fn describe_other_owner(dir: &Path) -> Option<String> {
    let user = rustix::process::geteuid().as_raw();
    let dir = std::path::absolute(dir).ok()?;
    let nearest = dir.ancestors().find(|path| path.exists())?.to_owned();
    [nearest, dir.join(LOCK), dir.join(IDENTITY)].iter().find_map(|path| {
        let (owner, path) = (fs::metadata(path).ok()?.uid(), path.display());
        (owner != user).then(|| {
            format!("; the server runs as user {user}, but {path} belongs to user {owner}")
        })
    })
}
