//! Creates directories that survive a power cut.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::Path,
};

/// Creates a directory and its missing parents, and syncs their entries.
pub fn create(path: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path)?;
    for dir in missing {
        match sync_entry(dir) {
            // The process may be allowed to create folders there, but not to list them.
            Err(e) if e.kind() == ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Syncs the parent directory of a file or folder.
pub fn sync_entry(path: &Path) -> io::Result<()> {
    match path.canonicalize()?.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn create_makes_all_missing_parent_directories() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b/c");
        for _ in 0..2 {
            create(&dir).unwrap();
            assert!(dir.is_dir());
        }
        fs::write(dir.join("file"), "").unwrap();
        assert!(create(&dir.join("file/d")).is_err());
    }
}
