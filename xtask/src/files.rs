//! File operations whose errors name the file.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use crate::{Result, root};

pub(crate) fn failed(path: &Path) -> impl Fn(io::Error) -> String {
    move |e| format!("{}: {e}", path.display())
}

/// Reads a text of the checkout.
pub(crate) fn read(path: &str) -> Result<String> {
    fs::read_to_string(root().join(path)).map_err(failed(Path::new(path)))
}

/// Writes a file, and creates its directory.
pub(crate) fn write(to: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result {
    fs::create_dir_all(to.parent().unwrap_or(to)).map_err(failed(to))?;
    fs::write(to, content).map_err(failed(to))?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode)).map_err(failed(to))
}

pub(crate) fn copy(from: &Path, to: &Path, mode: u32) -> Result {
    write(to, fs::read(from).map_err(failed(from))?, mode)
}

/// Creates a directory, or empties it.
pub(crate) fn clear(directory: &Path) -> Result {
    if directory.exists() {
        fs::remove_dir_all(directory).map_err(failed(directory))?;
    }
    fs::create_dir_all(directory).map_err(failed(directory))
}

/// The last part of a path.
pub(crate) fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
