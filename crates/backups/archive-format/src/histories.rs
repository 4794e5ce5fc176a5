//! Archive objects that store histories.
//!
//! An object is a sequence of blocks. A block is one Zstandard frame with its size and a checksum, and holds whole
//! histories as the message `temporal.api.export.v1.WorkflowExecutions`. Frames and protobuf messages both concatenate,
//! so a whole object decompresses to one such message too.

use std::io::Write;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use crate::error::{Result, damage_error, unwritable};

/// A block ends before the history that would make it larger than this, in bytes before compression.
const BLOCK_BYTES: usize = 256 << 10;
/// Largest block, in bytes before compression. It bounds what a damaged header makes a reader allocate.
const BLOCK_BYTES_MAX: u64 = 1 << 30;
const COMPRESSION_LEVEL: i32 = 1;
/// The protobuf tag of field 1 with a length: `items`, `history` and `events` all have it.
const FIRST_FIELD: u8 = 0x0a;
const FRAME_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The bit of a frame's fifth byte that announces a checksum.
const HAS_CHECKSUM: u8 = 0x04;
const PART: &str = "a block of histories";

/// Where a history is, within the day of its run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HistoryLocation {
    /// The number of the object.
    pub object: u64,
    /// The first byte of the block.
    pub offset: u64,
    /// The block's length in bytes.
    pub length: u64,
    /// The position in the block, from 0.
    pub item: u32,
}

/// Builds one object of histories.
#[derive(Debug)]
pub struct HistoriesWriter {
    number: u64,
    object: Vec<u8>,
    /// The open block before compression, and the number of its histories.
    block: Vec<u8>,
    items: u32,
    locations: Vec<HistoryLocation>,
}

impl HistoriesWriter {
    /// Begins the object with this number.
    #[must_use]
    pub fn new(number: u64) -> Self {
        Self { number, object: Vec::new(), block: Vec::new(), items: 0, locations: Vec::new() }
    }

    /// Adds one history, given as consecutive encoded `History` messages.
    ///
    /// # Errors
    /// If the history is larger than a gibibyte.
    pub fn push(&mut self, pieces: &[impl AsRef<[u8]>]) -> Result<()> {
        let length: usize = pieces.iter().map(|piece| piece.as_ref().len()).sum();
        let mut head = vec![FIRST_FIELD];
        encode_varint((1 + encoded_len_varint(length as u64) + length) as u64, &mut head);
        head.push(FIRST_FIELD);
        encode_varint(length as u64, &mut head);
        let size = head.len() + length;
        if size as u64 > BLOCK_BYTES_MAX {
            return Err(unwritable(format!("a history of {length} bytes")));
        }
        if self.block.len() + size > BLOCK_BYTES {
            self.end_block()?;
        }
        let parts = [&head[..]].into_iter().chain(pieces.iter().map(AsRef::as_ref));
        if size > BLOCK_BYTES {
            // A large history is not copied first.
            return self.write_block(parts, size, 1);
        }
        parts.for_each(|part| self.block.extend_from_slice(part));
        self.items += 1;
        Ok(())
    }

    /// The memory that the writer holds, in bytes. The object will not be much larger.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.object.len() + self.block.len()
    }

    /// The object, and the location of each history in the order in which they were added.
    ///
    /// # Errors
    /// If compression fails.
    pub fn finish(mut self) -> Result<(Bytes, Vec<HistoryLocation>)> {
        self.end_block()?;
        Ok((self.object.into(), self.locations))
    }

    fn end_block(&mut self) -> Result<()> {
        let (block, items) = (std::mem::take(&mut self.block), std::mem::take(&mut self.items));
        if items == 0 { Ok(()) } else { self.write_block([&block[..]], block.len(), items) }
    }

    fn write_block<'a>(
        &mut self,
        parts: impl IntoIterator<Item = &'a [u8]>,
        size: usize,
        items: u32,
    ) -> Result<()> {
        let offset = self.object.len() as u64;
        let compress = || {
            let mut frame = zstd::Encoder::new(&mut self.object, COMPRESSION_LEVEL)?;
            frame.include_checksum(true)?;
            frame.set_pledged_src_size(Some(size as u64))?;
            parts.into_iter().try_for_each(|part| frame.write_all(part))?;
            frame.finish().map(drop)
        };
        compress().map_err(unwritable)?;
        let (object, length) = (self.number, self.object.len() as u64 - offset);
        self.locations.extend((0..items).map(|item| HistoryLocation {
            object,
            offset,
            length,
            item,
        }));
        Ok(())
    }
}

/// The memory that [`decode_block`] needs for a block, in bytes.
///
/// # Errors
/// If the block's header is damaged.
pub fn block_size(block: &[u8]) -> Result<u64> {
    let is_checked =
        block.starts_with(&FRAME_MAGIC) && block.get(4).is_some_and(|b| b & HAS_CHECKSUM != 0);
    let size = zstd::zstd_safe::get_frame_content_size(block).ok().flatten();
    size.filter(|size| is_checked && *size <= BLOCK_BYTES_MAX)
        .ok_or_else(|| damage_error(PART, "wrong header"))
}

/// The histories of a block, each an encoded `History`. They share one buffer.
///
/// # Errors
/// If the block is damaged.
pub fn decode_block(block: &[u8]) -> Result<Vec<Bytes>> {
    let size = usize::try_from(block_size(block)?).map_err(|e| damage_error(PART, e))?;
    let content = zstd::bulk::decompress(block, size).map_err(|e| damage_error(PART, e))?;
    let history = |item: &Bytes| first_fields(item)?.pop();
    first_fields(&content.into())
        .and_then(|items| items.iter().map(history).collect())
        .ok_or_else(|| damage_error(PART, "it holds no histories"))
}

/// The block with which an object, or the rest of one, begins.
///
/// # Errors
/// If the block is damaged.
pub fn first_block(object: &[u8]) -> Result<&[u8]> {
    let length = zstd::zstd_safe::find_frame_compressed_size(object).ok();
    length
        .and_then(|length| object.get(..length))
        .ok_or_else(|| damage_error(PART, "its end is missing"))
}

/// Verifies the checksums of all blocks of an object.
///
/// # Errors
/// If a block is damaged.
pub fn verify_blocks(object: &[u8]) -> Result<()> {
    zstd::stream::copy_decode(object, std::io::sink()).map_err(|e| damage_error(PART, e))
}

/// The encoded events of an encoded `History`. They share its buffer.
///
/// # Errors
/// If the bytes are no history.
pub fn split_events(history: &Bytes) -> Result<Vec<Bytes>> {
    first_fields(history).ok_or_else(|| damage_error("a history", "it holds no events"))
}

/// The values of a message that has only its first field. They share its buffer.
fn first_fields(message: &Bytes) -> Option<Vec<Bytes>> {
    first_field_slices(message).map(|value| Some(message.slice_ref(value?))).collect()
}

/// Like [`first_fields`], but borrowed. The last item is `None` if the message is damaged.
pub(crate) fn first_field_slices(mut rest: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    std::iter::from_fn(move || {
        let (tag, mut after) = std::mem::take(&mut rest).split_first()?;
        let length = decode_varint(&mut after).ok().filter(|_| *tag == FIRST_FIELD);
        let parts = length.and_then(|length| after.split_at_checked(length.try_into().ok()?));
        rest = parts.map_or(&[], |(_, others)| others);
        Some(parts.map(|(value, _)| value))
    })
}
