//! The errors of the format.

use std::fmt::Display;

/// Why a part of an archive cannot be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The bytes are not those that were written.
    #[error("{part} of the archive is damaged: {reason}")]
    Damaged { part: &'static str, reason: String },
    /// A later release wrote the archive.
    #[error("the archive has format {0}, which only a later release reads")]
    NewerVersion(u32),
    /// The caller's rows or histories do not fit the format.
    #[error("cannot write to the archive: {0}")]
    Unwritable(String),
}

/// The result of reading or writing the format.
pub type Result<T, E = FormatError> = std::result::Result<T, E>;

pub(crate) fn damage_error(part: &'static str, reason: impl Display) -> FormatError {
    FormatError::Damaged { part, reason: reason.to_string() }
}

pub(crate) fn unwritable(reason: impl Display) -> FormatError {
    FormatError::Unwritable(reason.to_string())
}

pub(crate) fn verify(part: &'static str, bytes: &[u8], checksum: u32) -> Result<()> {
    if crc32fast::hash(bytes) == checksum {
        Ok(())
    } else {
        Err(damage_error(part, "wrong checksum"))
    }
}
