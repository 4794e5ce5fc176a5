//! The encoding of blocks. Pure.
//!
//! A block is a version byte, and then its entries in descending order. Each key is stored as its difference from the
//! key before it. The first is compared with the key in the block's own row, and equals it.
//!
//! | field of an entry | content |
//! |---|---|
//! | varint | length of the start that it shares with the previous key |
//! | varint | length of the end that it shares with it: index rows of one run end alike |
//! | varint, bytes | the rest of the key |
//! | varint, bytes | 0 for a deletion, or the value's length plus one, and the value |

use bytes::Bytes;

use super::layout::{self, SEGMENT_PREFIX_BYTES, SHARD_BYTES};
use crate::{Error, Result};

pub(super) const VERSION: u8 = 1;
/// A range that contains every key.
pub(super) const ALL_KEYS: (&[u8], &[u8]) = (&[], &[0xff; SHARD_BYTES + 1]);

/// A key with its shard ID, and its value. `None` is a deletion.
pub(super) type SegmentEntry = (Bytes, Option<Bytes>);

/// Packs ascending entries into the rows of a segment. A row exceeds `row_bytes_max` only if it has a single entry.
pub(super) fn pack(
    segment: u64,
    entries: &[SegmentEntry],
    row_bytes_max: usize,
) -> Vec<(Bytes, Bytes)> {
    let (mut rows, mut left) = (Vec::new(), entries);
    while let Some((last_key, _)) = left.last() {
        let key_bytes = SEGMENT_PREFIX_BYTES + last_key.len() - SHARD_BYTES;
        let (mut block, mut previous) = (Vec::with_capacity(row_bytes_max), last_key);
        block.push(VERSION);
        while let Some(((key, value), earlier)) = left.split_last() {
            let length = block.len();
            put_entry(&mut block, previous, key, value.as_deref());
            if length > 1 && key_bytes + block.len() > row_bytes_max {
                block.truncate(length);
                break;
            }
            (left, previous) = (earlier, key);
        }
        rows.push((layout::block_key(segment, last_key), block.into()));
    }
    rows.reverse();
    rows
}

fn put_entry(block: &mut Vec<u8>, previous: &[u8], key: &[u8], value: Option<&[u8]>) {
    let prefix = previous.iter().zip(key).take_while(|(a, b)| a == b).count();
    let from_end = previous.iter().rev().zip(key[prefix..].iter().rev());
    let suffix = from_end.take_while(|(a, b)| a == b).count();
    let middle = &key[prefix..key.len() - suffix];
    for number in [prefix, suffix, middle.len()] {
        put_varint(block, number);
    }
    block.extend_from_slice(middle);
    put_varint(block, value.map_or(0, |value| value.len() + 1));
    block.extend_from_slice(value.unwrap_or_default());
}

fn put_varint(block: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        block.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    block.push(number as u8);
}

/// Reads the entries of a block in descending order.
struct BlockReader<'a> {
    unread: &'a [u8],
    /// The key of the last entry that was read.
    key: Vec<u8>,
    /// Where the next key is assembled.
    scratch: Vec<u8>,
}

impl<'a> BlockReader<'a> {
    fn new(row_key: &[u8], block: &'a [u8]) -> Option<Self> {
        let unread = block.strip_prefix(&[VERSION]).filter(|entries| !entries.is_empty())?;
        Some(Self { unread, key: layout::last_key_of(row_key)?, scratch: Vec::new() })
    }

    fn varint(&mut self) -> Option<usize> {
        let mut number = 0;
        for shift in (0..32).step_by(7) {
            let byte = *self.unread.split_off_first()?;
            number |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    /// Moves to the next entry, and returns its value. `None` if the block is malformed.
    fn advance(&mut self) -> Option<Option<&'a [u8]>> {
        let (prefix, suffix, length) = (self.varint()?, self.varint()?, self.varint()?);
        let middle = self.unread.split_off(..length)?;
        self.scratch.clear();
        self.scratch.extend_from_slice(self.key.get(..prefix).filter(|_| prefix >= SHARD_BYTES)?);
        self.scratch.extend_from_slice(middle);
        self.scratch.extend_from_slice(&self.key[self.key.len().checked_sub(suffix)?..]);
        std::mem::swap(&mut self.key, &mut self.scratch);
        match self.varint()?.checked_sub(1) {
            Some(length) => self.unread.split_off(..length).map(Some),
            None => Some(None),
        }
    }
}

fn malformed(row_key: &[u8]) -> Error {
    Error::Corrupt(format!("the block with key {} is malformed", row_key.escape_ascii()))
}

/// The entry of one key in a block, if it has one.
pub(super) fn find(row_key: &[u8], block: &Bytes, key: &[u8]) -> Result<Option<Option<Bytes>>> {
    let search = || {
        let mut reader = BlockReader::new(row_key, block)?;
        while !reader.unread.is_empty() {
            let value = reader.advance()?;
            if reader.key[..] <= *key {
                return Some((reader.key == key).then(|| value.map(Bytes::copy_from_slice)));
            }
        }
        Some(None)
    };
    search().ok_or_else(|| malformed(row_key))
}

/// The entries of a block with `start <= key < end`, in ascending order.
pub(super) fn unpack(
    row_key: &[u8],
    block: &Bytes,
    (start, end): (&[u8], &[u8]),
) -> Result<Vec<SegmentEntry>> {
    let read = || {
        let mut reader = BlockReader::new(row_key, block)?;
        // All keys share one allocation.
        let (mut keys, mut found) = (Vec::new(), Vec::new());
        while !reader.unread.is_empty() {
            let value = reader.advance()?;
            if reader.key[..] >= *end {
                continue;
            }
            if reader.key[..] < *start {
                break;
            }
            found.push((keys.len()..keys.len() + reader.key.len(), value));
            keys.extend_from_slice(&reader.key);
        }
        let keys = Bytes::from(keys);
        let entry =
            |(key, value): (_, Option<_>)| (keys.slice(key), value.map(|v| block.slice_ref(v)));
        Some(found.into_iter().rev().map(entry).collect())
    };
    read().ok_or_else(|| malformed(row_key))
}

#[cfg(test)]
mod tests {
    use proptest::{collection, option, prelude::*};

    use super::*;

    fn entries() -> impl Strategy<Value = Vec<SegmentEntry>> {
        let key = collection::vec(0_u8..3, 1..200);
        let value = option::of(collection::vec(any::<u8>(), 0..400));
        collection::btree_map(key, value, 1..40).prop_map(|entries| {
            let with_shard = |key: Vec<u8>| Bytes::from([&[0, 0, 0, 1], &key[..]].concat());
            entries.into_iter().map(|(k, v)| (with_shard(k), v.map(Bytes::from))).collect()
        })
    }

    proptest! {
        #[test]
        fn packed_blocks_return_every_entry_and_respect_their_size(entries in entries()) {
            let mut unpacked = Vec::new();
            for (row_key, block) in pack(7, &entries, 500) {
                let own = unpack(&row_key, &block, ALL_KEYS).unwrap();
                prop_assert!(row_key.len() + block.len() <= 500 || own.len() == 1);
                for (key, value) in &own {
                    prop_assert_eq!(find(&row_key, &block, key).unwrap(), Some(value.clone()));
                    let absent = [key, &[9][..]].concat();
                    prop_assert_eq!(find(&row_key, &block, &absent).unwrap(), None);
                }
                unpacked.extend(own);
            }
            prop_assert_eq!(unpacked, entries);
        }

        #[test]
        fn changed_or_truncated_block_causes_no_panic(
            entries in entries(),
            (at, byte, length) in any::<(usize, u8, usize)>(),
        ) {
            let (row_key, block) = pack(7, &entries, 500).remove(0);
            let mut changed = block.to_vec();
            changed[at % block.len()] = byte;
            changed.truncate(1 + length % block.len());
            let changed = Bytes::from(changed);
            let is_readable = unpack(&row_key, &changed, ALL_KEYS).is_ok();
            prop_assert_eq!(find(&row_key, &changed, &[]).is_ok(), is_readable);
        }
    }
}
