//! A backup in one file, as browsers save it.
//!
//! The file begins with [`BEGIN`]. [Frames](crate::backup_frame) follow, each with a [`BackupPart`]. The parts are
//! those of the response to `Backup`, in its order, so the last one has the description.

use std::io::{self, Read};

use prost::Message;

use crate::{BackupPart, backup_frame::BackupFrame};

/// First bytes of the file, with the version of its format.
pub const BEGIN: &[u8] = b"everspan backup 1\n";
/// Extension of its name.
pub const EXTENSION: &str = "backup";

/// Encodes a part for the file.
///
/// # Errors
/// If the part is too large for a frame.
pub fn frame(part: &BackupPart) -> io::Result<Vec<u8>> {
    BackupFrame::new(&part.encode_to_vec()).map(BackupFrame::into_bytes)
}

/// Reads the parts of a file.
#[derive(Debug)]
pub struct BackupParts<R> {
    file: R,
    /// Bytes read so far.
    at: u64,
}

impl<R: Read> BackupParts<R> {
    /// Begins to read. Returns `None` if the file is not a backup.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn begin(mut file: R) -> io::Result<Option<Self>> {
        let mut begin = vec![0; BEGIN.len()];
        match file.read_exact(&mut begin) {
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        Ok((begin == BEGIN).then_some(Self { file, at: BEGIN.len() as u64 }))
    }

    /// Bytes read so far.
    #[must_use]
    pub fn at(&self) -> u64 {
        self.at
    }

    /// The next part; `None` at the end of the file.
    ///
    /// # Errors
    /// If the file is damaged, or ends within a part.
    pub fn next_part(&mut self) -> io::Result<Option<BackupPart>> {
        let Some(frame) = BackupFrame::read(&mut self.file, self.at)? else {
            return Ok(None);
        };
        let part = BackupPart::decode(&frame.content()?[..])
            .map_err(|e| io::Error::other(format!("at byte {}: {e}", self.at)))?;
        self.at += frame.into_bytes().len() as u64;
        Ok(Some(part))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_types::golden::RecordKind;

    use super::*;

    fn part(shard: u32) -> BackupPart {
        BackupPart { shard, begins: true, rows: b"rows"[..].into(), ..BackupPart::default() }
    }

    fn file() -> Vec<u8> {
        let frames = (0..3).flat_map(|shard| frame(&part(shard)).unwrap());
        BEGIN.iter().copied().chain(frames).collect()
    }

    fn read(file: &[u8]) -> io::Result<Vec<BackupPart>> {
        let mut parts = BackupParts::begin(file)?.ok_or(io::ErrorKind::InvalidData)?;
        let mut all = Vec::new();
        while let Some(part) = parts.next_part()? {
            all.push(part);
        }
        assert_eq!(parts.at(), file.len() as u64);
        Ok(all)
    }

    #[test]
    fn backup_file_round_trips() {
        assert_eq!(read(&file()).unwrap(), [part(0), part(1), part(2)]);
        assert!(BackupParts::begin(&b"everspan"[..]).unwrap().is_none());
        assert!(BackupParts::begin(&b"something else entirely"[..]).unwrap().is_none());
    }

    #[test]
    fn golden_backup_file_encoding_is_unchanged() {
        let kind = RecordKind {
            manifest_dir: env!("CARGO_MANIFEST_DIR"),
            name: "backup-file",
            version: 1,
        };
        let parts = vec![part(0), part(1), part(2)];
        kind.check(&parts, &vec![(Vec::new(), file())], |rows| read(&rows[0].1));
    }

    #[test]
    fn damaged_or_truncated_backup_file_is_detected() {
        let whole = file();
        for at in BEGIN.len()..whole.len() {
            let mut other = whole.clone();
            other[at] ^= 1;
            assert!(read(&other).is_err(), "at {at}");
        }
        for end in BEGIN.len()..whole.len() {
            let parts = read(&whole[..end]);
            assert!(parts.is_err() || parts.unwrap().len() < 3, "until {end}");
        }
    }
}
