//! The names and the format of the files, and their atomic replacement.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
};

/// Format of a new directory.
pub const FORMAT: u32 = 1;
/// The newest format that opens. Releases 0.4.0 to 0.8.0 gave it to a single node's directory with compressed histories.
pub const FORMAT_NEWEST: u32 = 2;

pub(super) const IDENTITY: &str = "everspan.json";
pub(super) const SPARE: &str = "everspan.spare";
pub(super) const LOCK: &str = "everspan.lock";
pub(super) const JOINED: &str = "everspan.joined";

pub(super) fn temporary_name(name: &str) -> String {
    format!("{name}.new")
}

/// Replaces a file atomically: writes and syncs a new file, renames it, and syncs the rename.
pub(super) fn replace(path: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let beside = path.join(temporary_name(name));
    let mut file = File::create(&beside)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&beside, path.join(name))?;
    File::open(path)?.sync_all()
}
