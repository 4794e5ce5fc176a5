//! Writes zeros ahead of the log, so that a sync has only data to write.
//!
//! raft-engine allocates space ahead, but the file system marks it as unwritten. Each write changes that mark, so its
//! sync also writes the file's metadata. On ext4, that doubles the time of the sync. Here, one write in many changes
//! the mark for those that follow.
//!
//! Allocated space reads as zeros too, so the files have the same content either way. But a power cut is more likely to
//! keep a later sector of unsynced data and lose an earlier one. That is harmless in append files, where only the last
//! batch can be unsynced: its checksums reject it. Rewrite files have several such batches, so they get no zeros.

use std::{
    io::{Result, Seek, SeekFrom, Write},
    path::Path,
};

use raft_engine::env::WriteExt;

/// Zeros are written in pieces of this size. After larger ones, Linux has more to scan at each sync.
static PIECE: [u8; 64 << 10] = [0; 64 << 10];
/// Bytes of zeros to write ahead of the log's end, each time that its data has filled the zeros written before.
const AHEAD: usize = 512 << 10;
/// Largest log write, in bytes, for which the file space after it is filled with zeros to speed up later syncs. With
/// larger ones, writing everything twice would cost more than it saves.
const WRITE_MAX: usize = 64 << 10;

/// A writer that appends to a file, and puts zeros into the allocated space after its end.
pub(crate) struct ZeroingWriter<W> {
    inner: W,
    is_append_file: bool,
    /// End of the space that was allocated through this writer.
    allocated: usize,
    /// File offset up to which zeros have been written.
    zeroed: usize,
}

impl<W: Write + Seek> ZeroingWriter<W> {
    pub(crate) fn new(inner: W, path: &Path) -> Self {
        let is_append_file = path.extension().is_some_and(|kind| kind == "raftlog");
        Self { inner, is_append_file, allocated: 0, zeroed: 0 }
    }

    /// Writes zeros ahead of the next write of `length` bytes, unless that write is large or ends within earlier zeros.
    fn zero_after(&mut self, length: usize) -> Result<()> {
        let start = self.inner.stream_position()?;
        let end = usize::try_from(start).map_or(usize::MAX, |start| start.saturating_add(length));
        if length > WRITE_MAX || end <= self.zeroed || end >= self.allocated {
            return Ok(());
        }
        self.zeroed = self.allocated.min(end + AHEAD);
        // The write needs no zeros. If the disk fails, the write reports that.
        let _ = self.write_zeros(end);
        self.inner.seek(SeekFrom::Start(start)).map(drop)
    }

    fn write_zeros(&mut self, mut at: usize) -> Result<()> {
        self.inner.seek(SeekFrom::Start(at as u64))?;
        while at < self.zeroed {
            let length = (PIECE.len() - at % PIECE.len()).min(self.zeroed - at);
            self.inner.write_all(&PIECE[..length])?;
            at += length;
        }
        Ok(())
    }
}

impl<W: Write + Seek> Write for ZeroingWriter<W> {
    fn write(&mut self, buf: &[u8]) -> Result<usize> {
        if self.is_append_file {
            self.zero_after(buf.len())?;
        }
        self.inner.write(buf)
    }

    fn flush(&mut self) -> Result<()> {
        self.inner.flush()
    }
}

impl<W: Seek> Seek for ZeroingWriter<W> {
    fn seek(&mut self, to: SeekFrom) -> Result<u64> {
        self.inner.seek(to)
    }
}

impl<W: WriteExt> WriteExt for ZeroingWriter<W> {
    fn truncate(&mut self, offset: usize) -> Result<()> {
        self.allocated = self.allocated.min(offset);
        self.zeroed = self.zeroed.min(offset);
        self.inner.truncate(offset)
    }

    fn allocate(&mut self, offset: usize, size: usize) -> Result<()> {
        self.inner.allocate(offset, size)?;
        self.allocated = offset + size;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Cursor;

    use proptest::prelude::*;

    use super::*;

    const UNWRITTEN: u8 = 0xEE;
    const DATA: u8 = 7;

    /// A mock file in which space that is only allocated can be told apart from written zeros.
    #[derive(Default)]
    struct MarkedFile {
        bytes: Cursor<Vec<u8>>,
        refuses_zeros: bool,
    }

    impl Write for MarkedFile {
        fn write(&mut self, buf: &[u8]) -> Result<usize> {
            if self.refuses_zeros && buf[0] == 0 {
                return Err(std::io::ErrorKind::StorageFull.into());
            }
            self.bytes.write(buf)
        }

        fn flush(&mut self) -> Result<()> {
            Ok(())
        }
    }

    impl Seek for MarkedFile {
        fn seek(&mut self, to: SeekFrom) -> Result<u64> {
            self.bytes.seek(to)
        }
    }

    impl WriteExt for MarkedFile {
        fn truncate(&mut self, offset: usize) -> Result<()> {
            self.bytes.get_mut().truncate(offset);
            Ok(())
        }

        fn allocate(&mut self, offset: usize, size: usize) -> Result<()> {
            self.bytes.get_mut().resize(offset + size, UNWRITTEN);
            Ok(())
        }
    }

    /// Run-length encodes the file: each byte value, and how often it repeats.
    fn runs(writer: &ZeroingWriter<MarkedFile>) -> Vec<(u8, usize)> {
        writer.inner.bytes.get_ref().chunk_by(u8::eq).map(|run| (run[0], run.len())).collect()
    }

    fn allocated_writer(size: usize, refuses_zeros: bool) -> ZeroingWriter<MarkedFile> {
        let file = MarkedFile { refuses_zeros, ..MarkedFile::default() };
        let mut writer = ZeroingWriter::new(file, Path::new("1.raftlog"));
        writer.allocate(0, size).unwrap();
        writer
    }

    #[test]
    fn small_write_zero_fills_space_for_later_writes() {
        let mut writer = allocated_writer(2 * AHEAD, false);
        writer.write_all(&[DATA; 100]).unwrap();
        writer.write_all(&[DATA; 200]).unwrap();
        assert_eq!(runs(&writer), [(DATA, 300), (0, AHEAD - 200), (UNWRITTEN, AHEAD - 100)]);
    }

    #[test]
    fn large_write_skips_zero_filling() {
        let mut writer = allocated_writer(2 * WRITE_MAX, false);
        writer.write_all(&vec![DATA; WRITE_MAX + 1]).unwrap();
        assert_eq!(runs(&writer), [(DATA, WRITE_MAX + 1), (UNWRITTEN, WRITE_MAX - 1)]);
    }

    #[test]
    fn raft_engine_rewrite_files_are_not_zero_filled() {
        let mut writer = ZeroingWriter::new(MarkedFile::default(), Path::new("1.rewrite"));
        writer.allocate(0, 1_000).unwrap();
        writer.write_all(&[DATA; 100]).unwrap();
        assert_eq!(runs(&writer), [(DATA, 100), (UNWRITTEN, 900)]);
    }

    #[test]
    fn write_lands_at_its_offset_when_zero_filling_fails() {
        let mut writer = allocated_writer(1_000, true);
        writer.write_all(&[DATA; 100]).unwrap();
        assert_eq!(runs(&writer), [(DATA, 100), (UNWRITTEN, 900)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(30))]

        /// raft-engine allocates when a write does not fit, and truncates after a failed one.
        #[test]
        fn zero_filling_neither_overwrites_data_nor_extends_the_file(
            steps in prop::collection::vec((1..2 * WRITE_MAX, 0..2 * AHEAD, any::<bool>()), 1..20)
        ) {
            let (mut writer, mut written, mut length) = (allocated_writer(0, false), 0, 0);
            for (size, more, truncates) in steps {
                if written + size > length {
                    writer.allocate(length, size + more).unwrap();
                    length += size + more;
                }
                writer.write_all(&vec![DATA; size]).unwrap();
                written += size;
                prop_assert_eq!(writer.inner.bytes.get_ref().len(), length);
                if truncates {
                    writer.truncate(written).unwrap();
                    length = written;
                }
            }
            prop_assert_eq!(runs(&writer)[0], (DATA, written));
        }
    }
}
