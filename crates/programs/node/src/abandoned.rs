//! Removes temporary data directories of killed servers. SDKs start servers for tests and kill them. The next
//! such server removes their directories.

use std::{
    fs::{self, DirEntry, File, OpenOptions},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
};

/// Prefix of the directories' names.
const PREFIX: &str = "everspan-";
/// The file that marks a directory as temporary.
const MARK: &str = "everspan.ephemeral";

/// Creates a temporary directory, and removes the abandoned ones beside it.
pub(crate) fn create(lock: &str) -> io::Result<tempfile::TempDir> {
    let dir = tempfile::Builder::new().prefix(PREFIX).tempdir()?;
    sweep(dir.path(), lock);
    Ok(dir)
}

/// Marks a directory as temporary. Its server holds the lock on it.
pub(crate) fn mark(dir: &Path) -> io::Result<()> {
    File::create(dir.join(MARK)).map(drop)
}

/// Removes temporary directories beside the new one, `own`, if no process holds their lock. Directories that
/// cannot be removed stay.
fn sweep(own: &Path, lock: &str) {
    let Some(beside) = own.parent() else { return };
    let (Ok(entries), Ok(own)) = (fs::read_dir(beside), fs::metadata(own)) else { return };
    for entry in entries.filter_map(Result::ok) {
        if is_abandoned(&entry, own.uid(), lock).unwrap_or(false) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn is_abandoned(entry: &DirEntry, user: u32, lock: &str) -> io::Result<bool> {
    // Metadata of the entry itself, not of a link's target.
    let about = entry.metadata()?;
    let is_ours = about.is_dir() && about.uid() == user;
    if !is_ours || !entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
        return Ok(false);
    }
    let dir = entry.path();
    fs::metadata(dir.join(MARK))?;
    let lock = OpenOptions::new().write(true).open(dir.join(lock))?;
    Ok(lock.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn sweep_deletes_only_temporary_directories_of_dead_servers() {
        let parent = tempfile::tempdir().unwrap();
        let make = |name: &str, is_marked: bool| {
            let dir = parent.path().join(name);
            fs::create_dir(&dir).unwrap();
            let lock = File::create(dir.join("lock")).unwrap();
            if is_marked {
                mark(&dir).unwrap();
            }
            lock
        };
        let alive = make("everspan-alive", true);
        alive.lock().unwrap();
        for (name, is_marked) in
            [("everspan-dead", true), ("everspan-kept", false), ("other-dead", true)]
        {
            make(name, is_marked);
        }
        make("everspan-new", false);
        sweep(&parent.path().join("everspan-new"), "lock");
        let mut left: Vec<_> = fs::read_dir(parent.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        left.sort();
        assert_eq!(left, ["everspan-alive", "everspan-kept", "everspan-new", "other-dead"]);
    }
}
