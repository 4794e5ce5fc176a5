//! Which keys go into segments, where segments are stored, and how large their parts are.
//!
//! | key after the shard ID | value |
//! |---|---|
//! | `0`, `2` | the shard's manifest |
//! | `0xff`, segment ID, last key of the block | a block |
//!
//! A shard's own rows lie between these two, so copies, backups and comparisons of replicas never see them.

use std::ops::Range;

use bytes::Bytes;
use everspan_base::ShardId;

use crate::{Result, Store};

/// Length of the shard ID at the start of a key.
pub(super) const SHARD_BYTES: usize = 4;
/// Length of a block's key before its last key: the shard ID, [`BLOCKS`] and the segment ID.
pub(super) const SEGMENT_PREFIX_BYTES: usize = SHARD_BYTES + 1 + 8;
const MANIFEST: &[u8] = &[0, 2];
const BLOCKS: u8 = 0xff;

/// Describes the keys of a shard that change in random order. These keys do not include the shard ID.
///
/// Reads look for a key in segments only if it is random. So a later release may add keys, but must not remove any.
#[derive(Clone, Copy, Debug)]
pub struct RandomKeys {
    /// True for a random key. Its first byte is neither 0 nor `0xff`.
    pub contains: fn(&[u8]) -> bool,
    /// The range of random keys that contains a key, or else the next such range.
    pub range_from: fn(&[u8]) -> Option<Range<Vec<u8>>>,
}

impl RandomKeys {
    /// Like `contains`, for a key with its shard ID.
    pub(super) fn has(self, key: &[u8]) -> bool {
        shard_of(key).is_some() && (self.contains)(&key[SHARD_BYTES..])
    }

    /// The first range of random keys from `key` on, within its shard. All these keys have the shard ID.
    pub(super) fn next_range(self, key: &[u8]) -> Option<Range<Bytes>> {
        let (shard, rest) = key.split_at_checked(SHARD_BYTES)?;
        let Range { start, end } = (self.range_from)(rest)?;
        Some([shard, rest.max(&start)].concat().into()..[shard, &end].concat().into())
    }
}

/// The sizes that decide when and how segments are written.
#[derive(Clone, Copy, Debug)]
pub struct SegmentSizes {
    /// A shard with fewer random keys writes them directly, because they fit into a few hundred pages.
    pub(super) plain_rows_min: usize,
    /// Most bytes of a block with its key, unless it has only one entry.
    pub(super) block_bytes: usize,
    /// A segment with fewer entries is merged as soon as a newer one exists.
    pub(super) small_segment_entries: u64,
    /// Most plain rows that one step passes, and most entries that it applies to them.
    pub(super) sweep_rows: usize,
    /// Most entries of one merge step.
    pub(super) merge_entries: usize,
    /// A series of this many entries is applied early if nearly all are deletions.
    pub(super) deletion_series: usize,
}

impl SegmentSizes {
    /// The sizes of a server. A block of this size stays within one of SQLite's pages, where the parity covers it.
    pub const DEFAULT: Self = Self {
        plain_rows_min: 16_384,
        block_bytes: 1_900,
        small_segment_entries: 1_000,
        sweep_rows: 8_192,
        merge_entries: 32_768,
        deletion_series: 128,
    };

    /// For tests: a few dozen rows cause segments with several blocks, and merges with several steps.
    pub const TINY: Self = Self {
        plain_rows_min: 0,
        block_bytes: 300,
        small_segment_entries: 4,
        sweep_rows: 96,
        merge_entries: 16,
        deletion_series: 8,
    };
}

/// The shard of a key, unless it is the metadata Raft group.
pub(super) fn shard_of(key: &[u8]) -> Option<ShardId> {
    let id = u32::from_be_bytes(*key.first_chunk()?);
    (1..u32::MAX).contains(&id).then_some(ShardId(id))
}

fn key_in(shard: ShardId, rest: &[u8]) -> Bytes {
    [&shard.0.to_be_bytes(), rest].concat().into()
}

pub(super) fn shard_start(shard: ShardId) -> Bytes {
    key_in(shard, &[])
}

/// The first key after the shard's rows and blocks.
pub(super) fn shard_end(shard: ShardId) -> Bytes {
    shard_start(ShardId(shard.0 + 1))
}

/// The first shard with a stored row at `from` or later.
pub(super) fn next_shard(store: &dyn Store, from: &[u8]) -> Result<Option<ShardId>> {
    let first = store.keys(from, &shard_start(ShardId(u32::MAX)), 1, false)?;
    Ok(first.first().and_then(|key| shard_of(key)))
}

pub(super) fn manifest_key(shard: ShardId) -> Bytes {
    key_in(shard, MANIFEST)
}

/// The first key of the shard's blocks, and the end of its own rows.
pub(super) fn blocks_start(shard: ShardId) -> Bytes {
    key_in(shard, &[BLOCKS])
}

/// The start of the keys of a segment's blocks. They end where those of the next ID start.
pub(super) fn segment_start(shard: ShardId, segment: u64) -> Bytes {
    block_key(segment, &shard.0.to_be_bytes())
}

/// The key of a segment's block whose last entry has `last_key`, which includes the shard ID.
pub(super) fn block_key(segment: u64, last_key: &[u8]) -> Bytes {
    let (shard, rest) = last_key.split_at(SHARD_BYTES);
    [shard, &[BLOCKS], &segment.to_be_bytes(), rest].concat().into()
}

/// The segment in a block's key.
pub(super) fn segment_of(block_key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*block_key.get(SHARD_BYTES + 1..)?.first_chunk()?))
}

/// The key of a block's last entry, with the shard ID.
pub(super) fn last_key_of(block_key: &[u8]) -> Option<Vec<u8>> {
    Some([block_key.get(..SHARD_BYTES)?, block_key.get(SEGMENT_PREFIX_BYTES..)?].concat())
}

/// The smallest key after this one.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
