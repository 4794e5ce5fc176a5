//! File permissions of a node's data. Only its own user, and a group that the operator chose, may read it.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use rustix::{fs::Mode, process::umask};
use tracing::warn;

/// Permissions of the group and of all others.
const SHARED: u32 = 0o077;
const OTHERS: u32 = 0o007;
/// Folders in folders of a data directory.
const DEPTH: u32 = 3;

/// Lets no other user read the files that this process creates.
pub fn keep_private() {
    umask(Mode::RWXG | Mode::RWXO);
}

/// Removes other users' access to a data directory. If only its group has access, an operator chose that, and
/// it applies to new files too.
pub(crate) fn restrict(dir: &Path) {
    let restricted = fs::metadata(dir).and_then(|found| match found.mode() {
        mode if mode & OTHERS != 0 => restrict_all(dir, DEPTH),
        mode if mode & SHARED != 0 => {
            umask(Mode::WGRP | Mode::RWXO);
            Ok(())
        }
        _ => Ok(()),
    });
    if let Err(error) = restricted {
        // A volume may belong to another user. Files that the node creates are private anyway.
        warn!(dir = %dir.display(), %error, "other users may be able to read the data directory");
    }
}

/// Limits access to a file or folder, and everything in it, to its owner. Continues if one entry cannot be
/// changed.
fn restrict_all(path: &Path, depth: u32) -> io::Result<()> {
    let found = fs::metadata(path)?;
    let mode = found.mode() & 0o7777;
    if mode & SHARED == 0 {
        return Ok(());
    }
    let mut outcome = fs::set_permissions(path, Permissions::from_mode(mode & !SHARED));
    if found.is_dir() && depth > 0 {
        for entry in fs::read_dir(path)? {
            let restricted = restrict_all(&entry?.path(), depth - 1);
            outcome = outcome.and(restricted);
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn world_accessible_data_dir_is_restricted_to_owner() {
        let root = tempfile::tempdir().unwrap();
        let (dir, file) = (root.path().join("data"), root.path().join("data/log/1"));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "x").unwrap();
        let set =
            |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        let modes = || {
            [dir.as_path(), file.parent().unwrap(), file.as_path()]
                .map(|p| fs::metadata(p).unwrap().mode() & 0o777)
        };
        for mode in [0o755, 0o775, 0o777, 0o701] {
            set(&dir, mode);
            set(file.parent().unwrap(), 0o755);
            set(&file, 0o644);
            restrict(&dir);
            assert_eq!(modes(), [0o700, 0o700, 0o600], "{mode:o}");
        }
    }
}
