//! Harms the data directory of a node that does not run.

use std::{fs, io, path::Path};

pub(super) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Replaces `to` with a copy of `from`.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    remove(to)?;
    fs::create_dir(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Flips a bit in the middle of the log's last file.
pub(super) fn damage_log(dir: &Path) -> io::Result<()> {
    let files = fs::read_dir(dir.join("log"))?.flatten().map(|entry| entry.path());
    let last = files.filter(|path| path.extension().is_some_and(|e| e == "raftlog")).max();
    let path = last.ok_or(io::ErrorKind::NotFound)?;
    let mut bytes = fs::read(&path)?;
    let end = bytes.iter().rposition(|byte| *byte != 0).ok_or(io::ErrorKind::UnexpectedEof)?;
    bytes[end / 2] ^= 0x10;
    fs::write(path, bytes)
}
