//! Temporary files with committed entries that only lagging replicas need.
//!
//! The files are a cache: a replica that cannot get these entries copies rows instead. So they are never synced, have no
//! names, and disappear with the process. They are separate from raft-engine's files, which would have to index, rewrite
//! and recover every retained entry, and which interleave the entries of all groups.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message};

/// Each file of entries for lagging replicas may grow to the disk limit divided by this number, up to
/// [`FILE_BYTES_MAX`]. Files must be small because each is freed only as a whole.
const FILES_MIN: u64 = 32;
const FILE_BYTES_MAX: u64 = 256 << 20;

/// A temporary file with chunks of log entries for lagging replicas, from any groups. It exists as long as one of its
/// chunks does.
#[derive(Debug)]
struct RetainedFile {
    /// The open file. `None` only during `drop`.
    file: Option<File>,
    number: u64,
    bytes: AtomicU64,
    bytes_of_all: Arc<AtomicU64>,
}

impl RetainedFile {
    fn file(&self) -> io::Result<&File> {
        self.file.as_ref().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Drop for RetainedFile {
    fn drop(&mut self) {
        self.bytes_of_all.fetch_sub(self.bytes.load(Relaxed), Relaxed);
        // Freeing gigabytes takes seconds, which would cost the log's thread its leaderships.
        let file = self.file.take();
        let _ = std::thread::Builder::new().name("log-cleanup".into()).spawn(move || drop(file));
    }
}

/// Consecutive entries of one group and one term, kept on disk for lagging replicas.
#[derive(Debug)]
pub(crate) struct RetainedChunk {
    /// Index and term of the entry just before the chunk's first entry.
    pub(crate) before: (u64, u64),
    /// Index and term of the last entry.
    pub(crate) last: (u64, u64),
    file: Arc<RetainedFile>,
    offset: u64,
    length: usize,
    checksum: u32,
}

impl RetainedChunk {
    pub(crate) fn read(&self) -> io::Result<Vec<Entry>> {
        let mut bytes = vec![0; self.length];
        self.file.file()?.read_exact_at(&mut bytes, self.offset)?;
        if crc32fast::hash(&bytes) != self.checksum {
            return Err(io::Error::other("the checksum of retained entries does not match"));
        }
        Ok(Message::parse_from_carllerche_bytes(&Bytes::from(bytes))?.entries.into_vec())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.length as u64
    }

    /// The sequence number of the file that holds this chunk. Older files have lower numbers.
    pub(crate) fn file_number(&self) -> u64 {
        self.file.number
    }
}

/// The temporary files in which a node keeps log entries for lagging replicas.
#[derive(Debug)]
pub(crate) struct RetainedFiles {
    dir: PathBuf,
    newest: Weak<RetainedFile>,
    /// When [`RetainedFiles::rotate_every`] last closed a file to new entries.
    rotated_at: Duration,
    created: u64,
    bytes: Arc<AtomicU64>,
    pub(crate) bytes_max: u64,
}

impl RetainedFiles {
    pub(crate) fn new(dir: PathBuf) -> Self {
        let (newest, rotated_at) = (Weak::new(), Duration::ZERO);
        Self { dir, newest, rotated_at, created: 0, bytes: Arc::default(), bytes_max: 0 }
    }

    /// Begins a new file once per `interval`, so that new chunks do not keep much older ones on disk.
    pub(crate) fn rotate_every(&mut self, now: Duration, interval: Duration) {
        if now.saturating_sub(self.rotated_at) >= interval {
            (self.newest, self.rotated_at) = (Weak::new(), now);
        }
    }

    /// The total size of the files in bytes, including chunks of entries that are no longer needed.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Writes consecutive entries of one term to a file, as one chunk. `before` is the index and term of the entry that
    /// precedes them.
    pub(crate) fn write(
        &mut self,
        before: (u64, u64),
        entries: Vec<Entry>,
    ) -> io::Result<RetainedChunk> {
        let last = entries.last().map_or(before, |entry| (entry.index, entry.term));
        let bytes = Message { entries: entries.into(), ..Message::default() }.write_to_bytes()?;
        let (file, length) = (self.file_with_room()?, bytes.len());
        let offset = file.bytes.fetch_add(length as u64, Relaxed);
        self.bytes.fetch_add(length as u64, Relaxed);
        file.file()?.write_all_at(&bytes, offset)?;
        Ok(RetainedChunk { before, last, file, offset, length, checksum: crc32fast::hash(&bytes) })
    }

    fn file_with_room(&mut self) -> io::Result<Arc<RetainedFile>> {
        let full = (self.bytes_max / FILES_MIN).min(FILE_BYTES_MAX);
        if let Some(file) = self.newest.upgrade().filter(|file| file.bytes.load(Relaxed) < full) {
            return Ok(file);
        }
        self.created += 1;
        let file = Arc::new(RetainedFile {
            file: Some(tempfile::tempfile_in(&self.dir)?),
            number: self.created,
            bytes: AtomicU64::new(0),
            bytes_of_all: self.bytes.clone(),
        });
        self.newest = Arc::downgrade(&file);
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_entries_from_disk_fails_if_any_byte_is_damaged() -> io::Result<()> {
        let mut files = RetainedFiles::new(std::env::temp_dir());
        let entries = vec![Entry { index: 5, term: 2, data: "order".into(), ..Entry::default() }];
        let length = files.write((4, 1), entries.clone())?.length;
        for offset in 0..length as u64 {
            let chunk = files.write((4, 1), entries.clone())?;
            assert_eq!(chunk.read()?, entries);
            chunk.file.file()?.write_all_at(b"X", chunk.offset + offset)?;
            assert!(chunk.read().is_err(), "byte {offset}");
        }
        assert_eq!(files.bytes(), 0);
        Ok(())
    }
}
