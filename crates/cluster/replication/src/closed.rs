//! Records where the log ended when it was last closed cleanly. Without that record, a truncated log would look like
//! the result of a power cut.
//!
//! A log only grows, so the record stays true after later crashes, and under releases that ignore it.

use std::{fs, io, path::Path};

use crate::{Error, Result};

const FILE: &str = "closed-at";

/// The end of the log: the number of its last file, and the length of that file's intact writes in bytes.
pub(crate) type LogEnd = (u64, usize);

/// Writes the log's end to a file in `dir`. This needs no sync: the whole log is already on disk, and a partly written
/// record cannot name a later position.
pub(crate) fn record(dir: &Path, (file, bytes): LogEnd) -> io::Result<()> {
    fs::write(dir.join(FILE), format!("{file} {bytes}\n"))
}

/// Fails with [`Error::Corrupt`] if `end` is before the end that was recorded at the last clean close.
pub(crate) fn check(dir: &Path, end: LogEnd) -> Result<()> {
    let path = dir.join(FILE);
    let text = fs::read_to_string(&path).unwrap_or_default();
    let parse = |(file, bytes): (&str, &str)| -> Option<LogEnd> {
        Some((file.parse().ok()?, bytes.parse().ok()?))
    };
    match text.trim_end().split_once(' ').and_then(parse) {
        Some((file, bytes)) if end < (file, bytes) => Err(Error::Corrupt(format!(
            "{}: {file:016}.raftlog had {bytes} intact bytes when the node stopped, and has lost some of them",
            path.display()
        ))),
        _ => Ok(()),
    }
}
