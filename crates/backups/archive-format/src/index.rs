//! The index, which finds the close times of a workflow ID's runs.
//!
//! A file is a sequence of pages. A page has up to [`PAGE_ENTRIES`] entries of 20 bytes, and then their CRC-32. The
//! root has the first hash of each page, so a lookup reads one page of a file. Entries name no files, so merges of
//! tables leave the index alone. A reader checks each hit against the table, so entries of erased runs do no harm.
//!
//! An entry is big-endian: the `Fingerprint64` of the workflow ID, the close time in microseconds, and the CRC-32 of
//! the run ID's 16 bytes. Entries are sorted by fingerprint, then latest close first. For IDs of 128, 192, 256… bytes,
//! the `farmhash` crate defines the fingerprint, and differs from the original algorithm. Hashes of expired IDs remain
//! until the next merge.

use std::{cmp::Ordering, ops::Range};

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::{
    error::{Result, damage_error, verify},
    order::RunKey,
};

const ENTRY_BYTES: usize = 20;
const PAGE_ENTRIES: usize = 4096;
const CHECKSUM_BYTES: usize = 4;
const PAGE_BYTES: usize = PAGE_ENTRIES * ENTRY_BYTES + CHECKSUM_BYTES;
const PART: &str = "an index file";

/// One run in the index. Entries sort by workflow, then latest close first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct IndexEntry {
    pub workflow_hash: u64,
    pub close_micros: i64,
    pub run_hash: u32,
}

impl IndexEntry {
    /// The entry of a run.
    #[must_use]
    pub fn new(workflow_id: &str, key: RunKey) -> IndexEntry {
        IndexEntry {
            workflow_hash: Self::hash_of_workflow(workflow_id),
            close_micros: key.close_micros,
            run_hash: Self::hash_of_run(key.run_id),
        }
    }

    /// The `farmhash` crate's Fingerprint64 of a workflow ID. For 128, 192, 256… bytes, it differs from FarmHash.
    /// Stored indexes depend on that.
    #[must_use]
    pub fn hash_of_workflow(workflow_id: &str) -> u64 {
        farmhash::fingerprint64(workflow_id.as_bytes())
    }

    /// The CRC-32 of the 16 bytes of a run ID.
    #[must_use]
    pub fn hash_of_run(run_id: everspan_types::RunId) -> u32 {
        crc32fast::hash(run_id.0.as_bytes())
    }
}

impl Ord for IndexEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        let mine = (self.workflow_hash, other.close_micros, self.run_hash);
        mine.cmp(&(other.workflow_hash, self.close_micros, other.run_hash))
    }
}

impl PartialOrd for IndexEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// What the root records about a file of the index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexFile {
    pub number: u64,
    /// The writer's rank of the file for merges. Readers ignore it.
    pub level: u8,
    pub entries: u64,
    /// The hash of the last entry.
    pub last_hash: u64,
    /// The hash of each page's first entry.
    pub fences: Vec<u64>,
}

impl IndexFile {
    /// The hash of the first entry.
    #[must_use]
    pub fn first_hash(&self) -> u64 {
        self.fences.first().copied().unwrap_or(u64::MAX)
    }

    /// The size of the file.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let checksums = (self.fences.len() * CHECKSUM_BYTES) as u64;
        self.entries.saturating_mul(ENTRY_BYTES as u64).saturating_add(checksums)
    }

    /// The pages that may have entries with this hash.
    #[must_use]
    pub fn pages_of(&self, hash: u64) -> Range<usize> {
        if hash > self.last_hash {
            return 0..0;
        }
        let first = self.fences.partition_point(|fence| *fence < hash).saturating_sub(1);
        first..self.fences.partition_point(|fence| *fence <= hash)
    }

    /// The bytes of these pages in the file.
    #[must_use]
    pub fn range(&self, pages: Range<usize>) -> Range<u64> {
        let offset =
            |page: usize| (page as u64).saturating_mul(PAGE_BYTES as u64).min(self.bytes());
        offset(pages.start)..offset(pages.end)
    }

    /// The entries of these pages, from the bytes of their [`range`](Self::range).
    ///
    /// # Errors
    /// If the bytes are damaged.
    pub fn decode_pages(&self, pages: Range<usize>, bytes: &[u8]) -> Result<Vec<IndexEntry>> {
        let range = self.range(pages);
        if Some(bytes.len() as u64) != range.end.checked_sub(range.start) {
            return Err(damage_error(PART, "wrong length"));
        }
        let mut entries = Vec::with_capacity(bytes.len() / ENTRY_BYTES);
        for page in bytes.chunks(PAGE_BYTES) {
            let (content, checksum) =
                page.split_last_chunk().ok_or_else(|| damage_error(PART, "wrong length"))?;
            verify(PART, content, u32::from_be_bytes(*checksum))?;
            entries.extend(content.as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| {
                let mut entry = entry.as_slice();
                IndexEntry {
                    workflow_hash: entry.get_u64(),
                    close_micros: entry.get_i64(),
                    run_hash: entry.get_u32(),
                }
            }));
        }
        Ok(entries)
    }
}

/// A file with these entries, which may come in any order and more than once.
#[must_use]
pub fn encode_index(number: u64, level: u8, mut entries: Vec<IndexEntry>) -> (Bytes, IndexFile) {
    entries.sort_unstable();
    entries.dedup();
    let file = IndexFile {
        number,
        level,
        entries: entries.len() as u64,
        last_hash: entries.last().map_or(0, |entry| entry.workflow_hash),
        fences: entries.iter().step_by(PAGE_ENTRIES).map(|entry| entry.workflow_hash).collect(),
    };
    let mut bytes = Vec::with_capacity(usize::try_from(file.bytes()).unwrap_or(0));
    for page in entries.chunks(PAGE_ENTRIES) {
        let start = bytes.len();
        for entry in page {
            bytes.put_u64(entry.workflow_hash);
            bytes.put_i64(entry.close_micros);
            bytes.put_u32(entry.run_hash);
        }
        bytes.put_u32(crc32fast::hash(&bytes[start..]));
    }
    (bytes.into(), file)
}

/// All entries of a file, in order.
///
/// # Errors
/// If the file is damaged.
pub fn decode_index(file: &IndexFile, whole: &[u8]) -> Result<Vec<IndexEntry>> {
    file.decode_pages(0..file.fences.len(), whole)
}
