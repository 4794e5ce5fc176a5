//! Where the log ended when it was last closed cleanly. Without that, a truncated log looks like a power cut.
//!
//! A log only grows, so the record stays true after later crashes, and under releases that ignore it.

use std::{fs, io, path::Path};

use crate::{Error, Result};

const FILE: &str = "closed-at";

/// The number of the last file, and the bytes of its intact writes.
pub(crate) type LogEnd = (u64, usize);

/// Needs no sync: all of the log is on disk, and a part of the record names no later position.
pub(crate) fn record(dir: &Path, (file, bytes): LogEnd) -> io::Result<()> {
    fs::write(dir.join(FILE), format!("{file} {bytes}\n"))
}

/// Checks that a log which has this end has lost nothing.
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
