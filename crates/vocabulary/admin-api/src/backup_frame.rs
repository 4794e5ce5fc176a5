//! The frames that make up the files of a backup.
//!
//! A frame holds a length and a CRC-32 (32 bits each, little-endian), and then its deflated content.

use std::io::{self, Read, Write};

use flate2::{Compression, read::ZlibDecoder, write::ZlibEncoder};

use crate::PART_BYTES_MAX;

/// Bytes of a frame before its content.
const HEAD: usize = 8;
/// The fastest compression that adapts to the data. Level 1 has fixed codes, and makes larger files.
const COMPRESSION: Compression = Compression::new(2);

/// A frame with a correct checksum.
#[derive(Debug)]
pub struct BackupFrame(Vec<u8>);

impl BackupFrame {
    /// Deflates the content.
    ///
    /// # Errors
    /// If the content is too large for a frame.
    pub fn new(content: &[u8]) -> io::Result<Self> {
        let mut deflated = ZlibEncoder::new(vec![0; HEAD], COMPRESSION);
        deflated.write_all(content)?;
        let mut frame = deflated.finish()?;
        let length = u32::try_from(frame.len() - HEAD).map_err(io::Error::other)?;
        let sum = crc32fast::hash(&frame[HEAD..]);
        frame[..4].copy_from_slice(&length.to_le_bytes());
        frame[4..HEAD].copy_from_slice(&sum.to_le_bytes());
        Ok(Self(frame))
    }

    /// Reads the next frame; `None` at the end of the file. Errors name the position `at`.
    ///
    /// # Errors
    /// If the file is damaged, or ends within the frame.
    pub fn read(file: &mut impl Read, at: u64) -> io::Result<Option<Self>> {
        let damaged = |what: &str| io::Error::other(format!("at byte {at}: {what}"));
        let mut frame = Vec::with_capacity(HEAD);
        file.take(HEAD as u64).read_to_end(&mut frame)?;
        let [length, sum] = match *frame.as_slice() {
            [] => return Ok(None),
            [a, b, c, d, e, f, g, h] => [[a, b, c, d], [e, f, g, h]].map(u32::from_le_bytes),
            _ => return Err(damaged("the file ends too early")),
        };
        // The length may be damaged, so memory grows only with the bytes that are actually read.
        if file.take(length.into()).read_to_end(&mut frame)? != length as usize {
            return Err(damaged("the file ends too early, or the length of a frame is damaged"));
        }
        if crc32fast::hash(&frame[HEAD..]) != sum {
            return Err(damaged("wrong checksum"));
        }
        Ok(Some(Self(frame)))
    }

    /// Inflates the content.
    ///
    /// # Errors
    /// If it is not deflated, or larger than [`PART_BYTES_MAX`].
    pub fn content(&self) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        let most = PART_BYTES_MAX as u64 + 1;
        if ZlibDecoder::new(&self.0[HEAD..]).take(most).read_to_end(&mut content)? > PART_BYTES_MAX
        {
            return Err(io::Error::other(format!("a frame has more than {PART_BYTES_MAX} bytes")));
        }
        Ok(content)
    }

    /// The frame as a file has it.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn oversized_frame_content_fails_instead_of_being_truncated() {
        let read = |bytes| BackupFrame::new(&vec![0; bytes]).unwrap().content().map(|c| c.len());
        assert_eq!(read(PART_BYTES_MAX).unwrap(), PART_BYTES_MAX);
        assert!(read(PART_BYTES_MAX + 1).unwrap_err().to_string().contains("more than"));
    }
}
