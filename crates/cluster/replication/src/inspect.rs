//! Checks the log's files before raft-engine opens them.
//!
//! A crash leaves the last write incomplete. raft-engine truncates the last file at the first batch with a wrong
//! checksum, wherever that batch is. So a damaged sector in the middle of that file would silently remove
//! everything after it. If a file is missing, raft-engine ignores all files before it. This module distinguishes
//! both cases from a crash.
//!
//! It relies on the order of writes: `RaftNode` syncs every write to the append files before it begins the next.
//! So no intact batch can follow an incomplete one.
//!
//! The last write may be readable, and still be missing on the disk. This happens when the process ended
//! before the sync, or when the sync failed and Linux marked the pages as written. Raft would now acknowledge
//! that write. So this module writes it again in its place, and syncs it.
//!
//! The file format comes from `log_batch.rs` and `format.rs` of raft-engine 0.4.2. A file has a header of 69
//! bytes, and then batches. A batch has three parts:
//! - its length, with the kind of compression in the lowest byte, and the offset of its footer, both 64 bits,
//!   big-endian;
//! - entries with their CRC-32;
//! - the footer with its CRC-32, xored with the file's number.
//!
//! CRCs are little-endian.

use std::{
    fs,
    io::{ErrorKind, Read, Seek, SeekFrom, Write},
    ops::Range,
    path::Path,
    sync::Arc,
};

use raft_engine::env::{FileSystem, Handle, Permission};

use crate::{Error, Result, closed};

const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
/// The format version and the alignment, as they follow the magic bytes in the header of each log file.
const FORMAT: [u8; 16] = [0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0];
const FILE_HEADER: usize = MAGIC.len() + FORMAT.len();
const BATCH_HEADER: usize = 16;
const CRC: usize = 4;
/// Highest valid number of a compression type, which is that of lz4.
const COMPRESSION_MAX: u64 = 1;

/// Checks for damage that a crash cannot explain, and makes sure that all readable content is on disk.
///
/// # Errors
/// [`Error::Corrupt`] names the file and the position. [`Error::Io`] if a file cannot be read or written.
pub(crate) fn inspect<F: FileSystem>(dir: &Path, fs: &Arc<F>) -> Result<()> {
    let io = |e: std::io::Error| Error::Io(format!("{}: {e}", dir.display()));
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(io(e)),
    };
    let (mut append, mut rewrite) = (Vec::new(), Vec::new());
    for entry in entries {
        let name = entry.map_err(io)?.file_name();
        let Some((number, kind)) = name.to_str().and_then(|n| n.split_once('.')) else { continue };
        let Ok(number) = number.parse::<u64>() else { continue };
        match kind {
            "raftlog" => append.push(number),
            "rewrite" => rewrite.push(number),
            _ => {}
        }
    }
    for (numbers, kind) in [(&mut append, "raftlog"), (&mut rewrite, "rewrite")] {
        numbers.sort_unstable();
        if let Some(pair) = numbers.windows(2).find(|pair| pair[1] != pair[0] + 1) {
            let missing = format!("{:016}.{kind}", pair[0] + 1);
            return Err(Error::Corrupt(format!("{}: {missing} is missing", dir.display())));
        }
    }
    if let Some(last) = rewrite.last() {
        let path = dir.join(format!("{last:016}.rewrite"));
        let io = |e: std::io::Error| Error::Io(format!("{}: {e}", path.display()));
        let data = read(&path, fs).map_err(io)?;
        // One sync covers several writes to these files.
        write_back(&path, fs, &data, 0..walk(&data, *last as u32).end).map_err(io)?;
    }
    let Some(last) = append.last() else { return closed::check(dir, (0, 0)) };
    let path = dir.join(format!("{last:016}.raftlog"));
    let io = |e: std::io::Error| Error::Io(format!("{}: {e}", path.display()));
    let data = read(&path, fs).map_err(io)?;
    // raft-engine also uses only the lower half of the number.
    let latest = check(&data, *last as u32).map_err(|(broken, whole)| {
        Error::Corrupt(format!(
            "{}: the write at byte {broken} is damaged, but a later one, at byte {whole}, is intact; a \
             crash does not explain this",
            path.display()
        ))
    })?;
    closed::check(dir, (*last, latest.end))?;
    write_back(&path, fs, &data, latest).map_err(io)
}

/// Records where a stopped log ends, so that the next start detects a truncation. All its writes must have been synced.
///
/// # Errors
/// If the log cannot be read, or the record cannot be written.
pub fn record_end(dir: &Path) -> std::io::Result<()> {
    let number = |entry: fs::DirEntry| -> Option<u64> {
        entry.file_name().to_str()?.strip_suffix(".raftlog")?.parse().ok()
    };
    let Some(last) = fs::read_dir(dir)?.flatten().filter_map(number).max() else { return Ok(()) };
    let data = fs::read(dir.join(format!("{last:016}.raftlog")))?;
    closed::record(dir, (last, walk(&data, last as u32).end))
}

/// Rewrites part of a file with its own content, and syncs it.
fn write_back<F: FileSystem>(
    path: &Path,
    fs: &Arc<F>,
    data: &[u8],
    part: Range<usize>,
) -> std::io::Result<()> {
    if part.is_empty() {
        return Ok(());
    }
    let handle = Arc::new(fs.open(path, Permission::ReadWrite)?);
    let mut writer = fs.new_writer(handle.clone())?;
    writer.seek(SeekFrom::Start(part.start as u64))?;
    writer.write_all(&data[part])?;
    writer.flush()?;
    handle.sync()
}

fn read<F: FileSystem>(path: &Path, fs: &Arc<F>) -> std::io::Result<Vec<u8>> {
    let handle = Arc::new(fs.open(path, Permission::ReadOnly)?);
    let mut data = Vec::new();
    fs.new_reader(handle)?.read_to_end(&mut data)?;
    Ok(data)
}

/// Returns the byte range of the last intact write batch of a log file, stopping at the first broken one. The range of
/// a file's first batch includes the file header.
fn walk(data: &[u8], signature: u32) -> Range<usize> {
    let has_header = data.strip_prefix(MAGIC).is_some_and(|rest| rest.starts_with(&FORMAT));
    let first = if has_header { FILE_HEADER } else { 0 };
    let mut last = 0..first;
    while let Some(length) = batch(data, last.end, signature) {
        let start = if last.end == first { 0 } else { last.end };
        last = start..last.end + length;
    }
    last
}

/// Returns the byte range of a log file's last intact write batch. If an intact batch follows a broken one, the error
/// has the offsets of both.
fn check(data: &[u8], signature: u32) -> Result<Range<usize>, (usize, usize)> {
    let last = walk(data, signature);
    // Preallocated space is all zeros, and no batch begins with zeros.
    match (last.end + 1..data.len()).find(|p| batch(data, *p, signature).is_some()) {
        None => Ok(last),
        Some(whole) => Err((last.end, whole)),
    }
}

/// Length in bytes of the intact write batch at the offset `at` of a log file, if there is one.
fn batch(data: &[u8], at: usize, signature: u32) -> Option<usize> {
    let rest = data.get(at..)?;
    let number = |n: usize| -> Option<u64> {
        Some(u64::from_be_bytes(rest.get(n..n + 8)?.try_into().ok()?))
    };
    let first = number(0)?;
    let length = usize::try_from(first >> 8).ok()?;
    if first & 0xFF > COMPRESSION_MAX || length <= BATCH_HEADER {
        return None;
    }
    let batch = rest.get(..length)?;
    let footer = usize::try_from(number(8)?).ok()?;
    if footer < BATCH_HEADER {
        return None;
    }
    let entries = batch.get(BATCH_HEADER..footer)?;
    let is_whole =
        is_sound(batch.get(footer..)?, signature) && (entries.is_empty() || is_sound(entries, 0));
    is_whole.then_some(length)
}

fn is_sound(block: &[u8], signature: u32) -> bool {
    let Some((body, crc)) = block.split_last_chunk::<CRC>() else { return false };
    !body.is_empty() && crc32fast::hash(body) == u32::from_le_bytes(*crc) ^ signature
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch_of(entries: &[u8], signature: u32) -> Vec<u8> {
        let mut raw = Vec::new();
        let block = |raw: &mut Vec<u8>, body: &[u8], signature: u32| {
            raw.extend_from_slice(body);
            raw.extend_from_slice(&(crc32fast::hash(body) ^ signature).to_le_bytes());
        };
        let footer = BATCH_HEADER + entries.len() + CRC;
        let length = footer + 3 + CRC;
        raw.extend_from_slice(&((length as u64) << 8).to_be_bytes());
        raw.extend_from_slice(&(footer as u64).to_be_bytes());
        block(&mut raw, entries, 0);
        block(&mut raw, b"foo", signature);
        raw
    }

    fn file(signature: u32) -> Vec<u8> {
        let mut raw = MAGIC.to_vec();
        raw.extend_from_slice(&FORMAT);
        for text in [b"one".as_slice(), b"two", b"three"] {
            raw.extend_from_slice(&batch_of(text, signature));
        }
        raw.extend_from_slice(&[0; 100]);
        raw
    }

    #[test]
    fn torn_last_write_is_not_reported_as_corruption() {
        let whole = file(7);
        let second = FILE_HEADER + batch_of(b"one", 7).len();
        let last = second + batch_of(b"two", 7).len();
        assert_eq!(check(&whole, 7), Ok(last..last + batch_of(b"three", 7).len()));
        for (cut, latest) in [
            (0, 0..0),
            (5, 0..0),
            (FILE_HEADER, 0..FILE_HEADER),
            (second, 0..second),
            (last, second..last),
            (last + 3, second..last),
            (last + 20, second..last),
        ] {
            assert_eq!(check(&whole[..cut], 7), Ok(latest), "cut at {cut}");
        }
        for at in last..last + 8 {
            let mut torn = whole.clone();
            torn[at] ^= 0x55;
            assert_eq!(check(&torn, 7), Ok(second..last), "torn at {at}");
        }
    }

    #[test]
    fn corruption_before_an_intact_batch_is_detected_at_any_offset() {
        let whole = file(7);
        let last = FILE_HEADER + batch_of(b"one", 7).len() + batch_of(b"two", 7).len();
        // No checksum covers the compression type. With a wrong one, entries do not decode.
        let kinds = [FILE_HEADER + 7, FILE_HEADER + batch_of(b"one", 7).len() + 7];
        for at in (0..last).filter(|at| !kinds.contains(at)) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            assert!(check(&damaged, 7).is_err(), "damage at {at}");
        }
    }

    #[test]
    fn batches_with_the_checksum_of_another_log_file_do_not_count_as_intact() {
        let mut raw = file(7);
        raw[FILE_HEADER] ^= 1;
        assert_eq!(check(&raw, 8), Ok(0..FILE_HEADER));
    }
}
