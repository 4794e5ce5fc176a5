//! Plans one step of a merge or of the sweep. It only reads: the caller commits the result in one transaction.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_base::ShardId;

use super::{
    block::{self, SegmentEntry},
    cursor::{LayerCursor, ReadMode, next_entry},
    layout::{self, RandomKeys, successor},
    manifest::SegmentInfo,
};
use crate::{Error, Result, Store};

/// Bytes of keys and values at which a step ends.
const STEP_BYTES: usize = 4 << 20;
/// A search for the next range of random keys reads pages too, so it counts as this many rows.
const ROWS_PER_SEARCH: usize = 32;
const FORWARD: ReadMode = ReadMode { reverse: false, has_values: true };

/// Where a step moves entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepTarget {
    OldestSegment,
    PlainRows,
}

/// The limits of a step.
#[derive(Debug)]
pub(super) struct StepLimits {
    pub(super) start: Bytes,
    pub(super) end: Bytes,
    pub(super) entries_max: usize,
    pub(super) block_bytes: usize,
}

#[derive(Debug)]
pub(super) struct PlannedStep {
    /// The changes of blocks and plain rows.
    pub(super) ops: BTreeMap<Bytes, Option<Bytes>>,
    /// The entries that the target gets.
    pub(super) moved: Vec<SegmentEntry>,
    /// The first key that was not moved, if the step ended before the end of its range.
    pub(super) next: Option<Bytes>,
}

#[derive(Debug)]
pub(super) enum StepFailure {
    /// The segment with this ID has a damaged block in the range.
    Damaged(u64, String),
    Store(Error),
}

impl From<Error> for StepFailure {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

/// Plans to move the first entries of a range out of adjacent `segments`, and updates their numbers of entries.
pub(super) fn plan(
    store: &dyn Store,
    shard: ShardId,
    segments: &mut [SegmentInfo],
    target: StepTarget,
    limits: &StepLimits,
) -> Result<PlannedStep, StepFailure> {
    let range = (limits.start.clone(), limits.end.clone());
    let cursor = |segment: &SegmentInfo| {
        LayerCursor::of_segment(store, (shard, segment.id), range.clone(), FORWARD).keeping_blocks()
    };
    let mut layers: Vec<_> = segments.iter().rev().map(cursor).collect();
    let (moved, next) = take_entries(&mut layers, limits.entries_max).map_err(|error| {
        let damaged = layers.iter().zip(segments.iter().rev()).find(|(layer, _)| layer.is_damaged);
        match damaged {
            Some((_, segment)) => StepFailure::Damaged(segment.id, error.to_string()),
            None => StepFailure::Store(error),
        }
    })?;
    let (start, end) = (&limits.start, next.as_ref().unwrap_or(&limits.end));
    let mut ops = BTreeMap::new();
    for (at, (segment, layer)) in segments.iter_mut().zip(layers.into_iter().rev()).enumerate() {
        let is_target = at == 0 && target == StepTarget::OldestSegment;
        let (mut before, mut after, mut removed) = (Vec::new(), Vec::new(), 0);
        for (row_key, mut entries) in layer.blocks.unwrap_or_default() {
            let [first, last] = [start, end].map(|key| entries.partition_point(|(k, _)| k < key));
            // New blocks of the target must not lie within one of its old blocks.
            let spans_range = first > 0 && last < entries.len();
            if first < last || (is_target && spans_range) {
                ops.insert(row_key, None);
                removed += entries.len() as u64;
                after.extend(entries.drain(last..));
                before.extend(entries.drain(..first));
            }
        }
        before.extend(moved.iter().filter(|_| is_target).cloned().chain(after));
        segment.entries = segment.entries.saturating_sub(removed) + before.len() as u64;
        let blocks = block::pack(segment.id, &before, limits.block_bytes);
        ops.extend(blocks.into_iter().map(|(key, block)| (key, Some(block))));
    }
    if target == StepTarget::PlainRows {
        ops.extend(moved.iter().cloned());
    }
    Ok(PlannedStep { ops, moved, next })
}

fn take_entries(
    layers: &mut [LayerCursor<'_>],
    entries_max: usize,
) -> Result<(Vec<SegmentEntry>, Option<Bytes>)> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    while let Some((key, value)) = next_entry(layers)? {
        if entries.len() >= entries_max || bytes >= STEP_BYTES {
            return Ok((entries, Some(key)));
        }
        bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        entries.push((key, value));
    }
    Ok((entries, None))
}

/// The smallest key in any of these segments.
pub(super) fn first_key(
    store: &dyn Store,
    shard: ShardId,
    segments: &[SegmentInfo],
) -> Result<Option<Bytes>, StepFailure> {
    let (range, mut first) = ((layout::shard_start(shard), layout::blocks_start(shard)), None);
    for segment in segments {
        let cursor = LayerCursor::of_segment(store, (shard, segment.id), range.clone(), FORWARD);
        let entry = next_entry(&mut [cursor]).map_err(|error| match error {
            Error::Corrupt(_) => StepFailure::Damaged(segment.id, error.to_string()),
            Error::Io(_) => StepFailure::Store(error),
        })?;
        first = first.into_iter().chain(entry.map(|(key, _)| key)).min();
    }
    Ok(first)
}

/// The first plain rows with random keys in a range.
#[derive(Debug, Default)]
pub(super) struct PlainExtent {
    pub(super) keys: Vec<Bytes>,
    searches: usize,
    /// Where further rows begin. `None` if the range has no more.
    pub(super) next: Option<Bytes>,
}

impl PlainExtent {
    /// Reads about `rows_max` keys. That also brings their pages into the cache, before the write lock is taken.
    pub(super) fn read(
        store: &dyn Store,
        random: RandomKeys,
        (start, end): (&[u8], &[u8]),
        rows_max: usize,
    ) -> Result<Self> {
        let (mut extent, mut from) = (Self::default(), Bytes::copy_from_slice(start));
        while let Some(range) = random.next_range(&from).filter(|range| range.start < end) {
            let (room, range_end) = (rows_max.saturating_sub(extent.cost()), end.min(&range.end));
            if room == 0 {
                extent.next = Some(range.start);
                break;
            }
            let keys = store.keys(&range.start, range_end, room, false)?;
            let next = match keys.get(room - 1) {
                Some(last) => Some(successor(last)),
                None => store.keys(range_end, end, 1, false)?.pop(),
            };
            extent.searches += 1;
            extent.keys.extend(keys);
            let Some(next) = next else { break };
            from = next;
        }
        Ok(extent)
    }

    /// The cost of passing all these rows, in rows.
    pub(super) fn cost(&self) -> usize {
        self.keys.len() + self.searches.saturating_sub(1) * ROWS_PER_SEARCH
    }
}
