//! The list of a shard's segments, and the policy for merging them.

use std::ops::Range;

use bytes::Bytes;
use everspan_base::{ShardId, decode, encode, wire::Tagged};
use serde::{Deserialize, Serialize};

use super::layout;
use crate::{Error, Result, SegmentSupport, Store};

pub(super) const VERSION: u8 = 1;
/// A segment is merged with all newer ones once they have this many times its entries.
const MERGE_FACTOR: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentInfo {
    pub(super) id: u64,
    /// The number of its entries. Only the merge policy uses it, so it may be wrong after damage.
    pub(super) entries: u64,
    /// True while its entries move into the nearest older segment without this flag.
    pub(super) is_merging: bool,
}

/// Changes in the same transaction as the blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentManifest {
    /// Oldest first. IDs ascend.
    pub(super) segments: Vec<SegmentInfo>,
    /// Counts the transactions. A new segment takes this number as its ID.
    pub(super) revision: u64,
    /// The key at which the sweep continues. Empty at the start of a round.
    pub(super) sweep_position: Bytes,
    /// How many plain rows the sweep must still pass for the changes so far.
    pub(super) sweep_rows_due: u64,
    /// Damage has made it unknown which segments exist. Reads of random keys fail until the shard is rewritten.
    pub(super) is_lost: bool,
    pub(super) options: Tagged<()>,
}

impl SegmentManifest {
    pub(super) fn to_bytes(&self) -> Bytes {
        encode(VERSION, self).into()
    }

    pub(super) fn from_bytes(raw: &[u8]) -> Result<Self> {
        decode(VERSION, raw).map_err(|e| Error::Corrupt(format!("a list of segments: {e}")))
    }

    /// Reads a shard's manifest. If it is missing or damaged, the keys of the blocks replace it.
    pub(super) fn load(store: &dyn Store, shard: ShardId) -> Result<Self> {
        if store.segment_support() != SegmentSupport::InUse {
            return Ok(Self::default());
        }
        let stored = store.get(&layout::manifest_key(shard));
        match stored.and_then(|raw| raw.as_deref().map(Self::from_bytes).transpose()) {
            Ok(Some(manifest)) => Ok(manifest),
            Ok(None) if !has_blocks(store, shard)? => Ok(Self::default()),
            Ok(None) | Err(Error::Corrupt(_)) => match Self::from_blocks(store, shard) {
                Err(Error::Corrupt(_)) => Ok(Self { is_lost: true, ..Self::default() }),
                rebuilt => rebuilt,
            },
            Err(error) => Err(error),
        }
    }

    /// Fails unless it can prove that no segment is missing.
    fn from_blocks(store: &dyn Store, shard: ShardId) -> Result<Self> {
        let (mut manifest, mut from) = (Self::default(), layout::blocks_start(shard));
        // Only a scan reports rows that a rebuild has lost.
        while let Some((key, _)) = store.scan(&from, &layout::shard_end(shard), 1, false)?.pop() {
            let id = layout::segment_of(&key).filter(|id| *id < u64::MAX);
            let id = id.ok_or_else(|| Error::Corrupt("the key of a block is malformed".into()))?;
            manifest.segments.push(SegmentInfo { id, entries: 1, is_merging: false });
            (manifest.revision, from) = (id + 1, layout::segment_start(shard, id + 1));
        }
        Ok(manifest)
    }

    /// Removes a segment that has no blocks left.
    pub(super) fn remove(&mut self, id: u64) {
        let Some(at) = self.segments.iter().position(|segment| segment.id == id) else { return };
        let removed = self.segments.remove(at);
        // If that was the target of a merge, its oldest source becomes the target.
        if let Some(next) = self.segments.get_mut(at) {
            next.is_merging &= removed.is_merging;
        }
    }

    /// The positions of the segments for the next merge step, the target first. It uses none before `first`.
    ///
    /// New merges come before running ones, because those are longer and new segments must not pile up behind them.
    pub(super) fn next_merge(&self, first: usize, small_entries: u64) -> Option<Range<usize>> {
        let all = &self.segments;
        let running_end = all.iter().rposition(|s| s.is_merging).map_or(0, |last| last + 1);
        let (mut newer_entries, mut target) = (0, None);
        for at in (first.max(running_end)..all.len()).rev() {
            let entries = all[at].entries;
            let is_due = entries < small_entries || newer_entries >= entries * MERGE_FACTOR;
            if is_due && at + 1 < all.len() {
                target = Some(at);
            }
            newer_entries += entries;
        }
        if let Some(target) = target {
            return Some(target..all.len());
        }
        let target = all[..running_end].iter().rposition(|s| !s.is_merging)?.max(first);
        (target + 1 < running_end).then_some(target..running_end)
    }
}

/// Damage counts as no block: it is more likely to be in the next shard's first row.
fn has_blocks(store: &dyn Store, shard: ShardId) -> Result<bool> {
    match store.keys(&layout::blocks_start(shard), &layout::shard_end(shard), 1, false) {
        Err(Error::Corrupt(_)) => Ok(false),
        keys => Ok(!keys?.is_empty()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A negative number of entries marks a source of a running merge.
    fn manifest(entries: &[i64]) -> SegmentManifest {
        let segment = |(id, entries): (u64, &i64)| SegmentInfo {
            id,
            entries: entries.unsigned_abs(),
            is_merging: *entries < 0,
        };
        SegmentManifest {
            segments: (0..).zip(entries).map(segment).collect(),
            ..SegmentManifest::default()
        }
    }

    #[test]
    fn segment_is_merged_once_newer_ones_have_three_times_its_entries() {
        assert_eq!(manifest(&[400, 100, 100, 100]).next_merge(0, 10), None);
        assert_eq!(manifest(&[400, 100, 100, 100, 100]).next_merge(0, 10), Some(1..5));
        assert_eq!(manifest(&[130, 100, 100, 100, 100]).next_merge(0, 10), Some(0..5));
    }

    #[test]
    fn small_segment_is_merged_as_soon_as_a_newer_one_exists() {
        assert_eq!(manifest(&[400, 9]).next_merge(0, 10), None);
        assert_eq!(manifest(&[400, 9, 1]).next_merge(0, 10), Some(1..3));
    }

    #[test]
    fn new_merge_interrupts_a_running_one_which_then_continues() {
        assert_eq!(manifest(&[400, -50, -50, 9, 1]).next_merge(0, 10), Some(3..5));
        assert_eq!(manifest(&[400, -50, -50, 10]).next_merge(0, 10), Some(0..3));
    }

    #[test]
    fn merge_uses_no_segment_before_the_first_usable_one() {
        assert_eq!(manifest(&[1, 1, 1, 1]).next_merge(2, 10), Some(2..4));
        assert_eq!(manifest(&[400, -50, -50]).next_merge(1, 10), Some(1..3));
        assert_eq!(manifest(&[400, -50, -50]).next_merge(2, 10), None);
    }

    #[test]
    fn oldest_source_becomes_the_target_when_the_target_is_removed() {
        let mut manifest = manifest(&[900, 400, -50, -50]);
        manifest.remove(1);
        assert_eq!(manifest.next_merge(0, 10), Some(1..3));
    }
}
