//! Changes the segments of one shard: adds new entries, and chooses and commits the steps of merges and of the sweep.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use tracing::error;

use super::{
    block::{self, SegmentEntry},
    layout::{self, RandomKeys, SegmentSizes, successor},
    manifest::{SegmentInfo, SegmentManifest},
    reads::ShardSegments,
    step::{self, PlainExtent, PlannedStep, StepFailure, StepLimits, StepTarget},
};
use crate::{Error, Ops, Result, Store};

/// Plain rows that the sweep passes for each new entry. So each page that it writes has a change for every second row,
/// and segments have at most half as many entries as there are plain rows.
const SWEEP_ROWS_PER_ENTRY: usize = 2;
/// A write first does background steps while a shard has more segments, or while more sweep steps are due.
const SEGMENTS_MAX: usize = 24;
const SWEEP_STEPS_DUE_MAX: u64 = 64;
/// Most such steps before one write.
const STEPS_PER_WRITE_MAX: usize = 64;
/// Most series of deletions that wait to be applied. The sweep reaches any others.
const DELETION_SERIES_MAX: usize = 256;
/// Most other changes that share the transaction of a new segment, and most blocks that one transaction deletes.
const TRANSACTION_ROWS: usize = 2_000;

/// What a shard's writer remembers. Losing it in a restart affects only speed.
#[derive(Debug, Default)]
pub(super) struct ShardProgress {
    /// The newest segment and its last key, while later keys may be added. A checkpoint arrives in several writes.
    open_segment: Option<(u64, Bytes)>,
    /// True once the shard was seen to have enough random keys for segments.
    is_large: bool,
    /// Changes until a small shard counts its random keys again.
    changes_until_count: usize,
    /// Ranges with few entries other than deletions, and the number of their entries. Scans there are slow.
    deletion_series: VecDeque<(Range<Bytes>, usize)>,
    has_just_merged: bool,
    /// The newest segment with a damaged block. It and the older ones stay as they are, so the sweep stops. A repair,
    /// a restart or a secure deletion tries them again.
    damaged_segment: Option<u64>,
}

impl ShardProgress {
    pub(super) fn close_newest_segment(&mut self) {
        self.open_segment = None;
    }
}

/// The writer of one shard. Its owner holds the lock of changes.
pub(super) struct ShardWriter<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) keys: RandomKeys,
    pub(super) sizes: SegmentSizes,
    pub(super) shard: Arc<ShardSegments>,
    pub(super) progress: &'a mut ShardProgress,
}

impl ShardWriter<'_> {
    fn manifest(&self) -> SegmentManifest {
        SegmentManifest::clone(&self.shard.manifest())
    }

    /// Writes changes of this shard. Random keys go into a segment if it has any, or if it is large and `may_begin`.
    pub(super) fn write(&mut self, ops: Ops<'_>, may_begin: bool) -> Result<()> {
        let keys = self.keys;
        let count = ops.iter().filter(|(key, _)| keys.has(key)).count();
        let manifest = self.shard.manifest();
        if count > 0 && manifest.is_lost {
            // If the old manifest became readable again, its segments would hide these changes.
            self.commit(self.manifest(), Vec::new())?;
            return self.store.write(ops);
        }
        if count == 0 || (manifest.segments.is_empty() && !(may_begin && self.is_large(count))) {
            return self.store.write(ops);
        }
        let (mut entries, others): (Vec<_>, Vec<_>) =
            ops.iter().cloned().partition(|(key, _)| keys.has(key));
        if !entries.is_sorted_by(|(a, _), (b, _)| a < b) {
            entries = entries.into_iter().collect::<BTreeMap<_, _>>().into_iter().collect();
        }
        // Each transaction of a single node rewrites the parity.
        let (shared, later) = others.split_at(others.len().min(TRANSACTION_ROWS));
        self.add_entries(&entries, shared)?;
        if later.is_empty() { Ok(()) } else { self.store.write(later) }
    }

    fn is_large(&mut self, changes: usize) -> bool {
        let (rows_min, id) = (self.sizes.plain_rows_min, self.shard.id);
        let progress = &mut *self.progress;
        progress.changes_until_count = progress.changes_until_count.saturating_sub(changes);
        if !progress.is_large && progress.changes_until_count == 0 {
            let range = (&layout::shard_start(id)[..], &layout::blocks_start(id)[..]);
            let extent = PlainExtent::read(self.store, self.keys, range, rows_min);
            progress.is_large = extent.is_ok_and(|extent| extent.cost() >= rows_min);
            progress.changes_until_count = rows_min / 2;
        }
        progress.is_large
    }

    fn add_entries(&mut self, entries: &[SegmentEntry], others: Ops<'_>) -> Result<()> {
        let (Some((first, _)), Some((last, _))) = (entries.first(), entries.last()) else {
            return Ok(());
        };
        let newest = self.shard.manifest().segments.last().map(|segment| segment.id);
        let open = self.progress.open_segment.take();
        let continues = open.is_some_and(|(id, key)| Some(id) == newest && key < first);
        if !continues {
            self.catch_up()?;
        }
        let mut manifest = self.manifest();
        if !continues {
            let id = manifest.revision;
            // An earlier repair may have left a record of loss on these keys, which no segment has used.
            let start = layout::segment_start(self.shard.id, id);
            self.store.restored(&start, &layout::shard_end(self.shard.id))?;
            manifest.segments.push(SegmentInfo { id, entries: 0, is_merging: false });
        }
        manifest.sweep_rows_due += (entries.len() * SWEEP_ROWS_PER_ENTRY) as u64;
        let Some(segment) = manifest.segments.last_mut() else { return Ok(()) };
        segment.entries += entries.len() as u64;
        let id = segment.id;
        let blocks = block::pack(id, entries, self.sizes.block_bytes);
        let blocks = blocks.into_iter().map(|(key, block)| (key, Some(block)));
        self.commit(manifest, others.iter().cloned().chain(blocks).collect())?;
        self.progress.open_segment = Some((id, Bytes::copy_from_slice(last)));
        self.find_deletion_series(entries);
        Ok(())
    }

    /// Does the steps for which a busy node has found no time.
    fn catch_up(&mut self) -> Result<()> {
        for _ in 0..STEPS_PER_WRITE_MAX {
            let manifest = self.shard.manifest();
            let is_behind = manifest.segments.len() - self.first_usable(&manifest) >= SEGMENTS_MAX
                || manifest.sweep_rows_due > SWEEP_STEPS_DUE_MAX * self.sizes.sweep_rows as u64;
            if !is_behind || !self.step()? {
                break;
            }
            self.store.flush()?;
        }
        Ok(())
    }

    fn commit(&mut self, mut manifest: SegmentManifest, mut ops: Vec<SegmentEntry>) -> Result<()> {
        manifest.revision += 1;
        ops.insert(0, (layout::manifest_key(self.shard.id), Some(manifest.to_bytes())));
        self.shard.during_transaction(|| {
            self.store.write_segments(&ops)?;
            self.shard
                .skipped_blocks
                .lock()
                .retain(|block| ops.iter().all(|(key, _)| key != block));
            self.shard.publish(manifest);
            Ok(())
        })
    }

    /// The position of the oldest segment that a merge may use.
    fn first_usable(&self, manifest: &SegmentManifest) -> usize {
        manifest.segments.partition_point(|s| Some(s.id) <= self.progress.damaged_segment)
    }

    /// Does the most urgent step. Returns false if none is due.
    pub(super) fn step(&mut self) -> Result<bool> {
        let manifest = self.shard.manifest();
        let first = self.first_usable(&manifest);
        let merge = manifest.next_merge(first, self.sizes.small_segment_entries);
        let may_sweep = first == 0 && !manifest.segments.is_empty();
        let is_sweep_due = may_sweep && manifest.sweep_rows_due >= self.sizes.sweep_rows as u64;
        // Merges and the sweep take turns, so that neither waits for the end of the other.
        let merge = merge.filter(|_| !(is_sweep_due && self.progress.has_just_merged));
        self.progress.has_just_merged = merge.is_some();
        let done = if let Some(positions) = merge {
            self.merge(positions)
        } else if may_sweep && let Some((range, count)) = self.progress.deletion_series.pop_front()
        {
            self.apply_deletion_series(range, count)
        } else if is_sweep_due {
            self.continue_sweep()
        } else {
            return Ok(false);
        };
        self.record_damage(done).map(|_| true)
    }

    /// Returns `None` after damage. A step never skips a damaged block, because older entries would replace its own.
    fn record_damage<T>(&mut self, done: Result<T, StepFailure>) -> Result<Option<T>> {
        match done {
            Ok(value) => Ok(Some(value)),
            Err(StepFailure::Store(error)) => Err(error),
            Err(StepFailure::Damaged(id, reason)) => {
                let shard = self.shard.id;
                error!(%shard, reason, "a damaged segment cannot be merged, so deleted IDs and attributes stay on disk");
                self.progress.damaged_segment = self.progress.damaged_segment.max(Some(id));
                Ok(None)
            }
        }
    }

    fn limits(&self, range: Range<Bytes>, entries_max: usize) -> StepLimits {
        let (Range { start, end }, block_bytes) = (range, self.sizes.block_bytes);
        StepLimits { start, end, entries_max, block_bytes }
    }

    fn merge(&mut self, positions: Range<usize>) -> Result<(), StepFailure> {
        self.progress.close_newest_segment();
        let (id, mut manifest) = (self.shard.id, self.manifest());
        let group = &mut manifest.segments[positions];
        group[1..].iter_mut().for_each(|source| source.is_merging = true);
        // Earlier steps have moved all smaller keys.
        let Some(start) = step::first_key(self.store, id, &group[1..])? else {
            let empty: Vec<u64> = group[1..].iter().map(|source| source.id).collect();
            empty.into_iter().for_each(|source| manifest.remove(source));
            return Ok(self.commit(manifest, Vec::new())?);
        };
        let limits = self.limits(start..layout::blocks_start(id), self.sizes.merge_entries);
        let step = step::plan(self.store, id, group, StepTarget::OldestSegment, &limits)?;
        self.find_deletion_series(&step.moved);
        Ok(self.commit_step(manifest, step)?)
    }

    fn commit_step(&mut self, manifest: SegmentManifest, step: PlannedStep) -> Result<()> {
        self.commit(manifest, step.ops.into_iter().collect())?;
        // The next transaction stores this. Until then, a restart finds some empty segments.
        let mut manifest = self.manifest();
        for id in manifest.segments.iter().map(|s| s.id).collect::<Vec<_>>() {
            let [start, end] = [id, id + 1].map(|id| layout::segment_start(self.shard.id, id));
            if self.store.scan(&start, &end, 1, false).is_ok_and(|blocks| blocks.is_empty()) {
                manifest.remove(id);
            }
        }
        if manifest.segments.is_empty() {
            manifest.sweep_rows_due = 0;
        }
        self.shard.publish(manifest);
        Ok(())
    }

    fn continue_sweep(&mut self) -> Result<(), StepFailure> {
        let mut manifest = self.manifest();
        let start = manifest.sweep_position.clone().max(layout::shard_start(self.shard.id));
        let (step, rows) = self.plan_sweep(&mut manifest, start)?;
        manifest.sweep_position = step.next.clone().unwrap_or_default();
        manifest.sweep_rows_due = manifest.sweep_rows_due.saturating_sub(rows as u64);
        Ok(self.commit_step(manifest, step)?)
    }

    /// Does a sweep step at `start`, whether or not one is due. Returns the start of the next, or `None` at the end.
    pub(super) fn sweep_from(&mut self, start: Bytes) -> Result<Option<Bytes>> {
        let (mut manifest, mut next) = (self.manifest(), None);
        if !manifest.segments.is_empty() {
            let planned = self.plan_sweep(&mut manifest, start);
            if let Some((step, _)) = self.record_damage(planned)? {
                next.clone_from(&step.next);
                self.commit_step(manifest, step)?;
            }
        }
        if next.is_none() && !self.shard.manifest().sweep_position.is_empty() {
            // That position may be the key of a deleted row, which must not stay on disk.
            self.commit(
                SegmentManifest { sweep_position: Bytes::new(), ..self.manifest() },
                Vec::new(),
            )?;
        }
        Ok(next)
    }

    /// Returns the step, and the number of plain rows that it passes.
    fn plan_sweep(
        &self,
        manifest: &mut SegmentManifest,
        start: Bytes,
    ) -> Result<(PlannedStep, usize), StepFailure> {
        let (id, rows_max) = (self.shard.id, self.sizes.sweep_rows);
        let end = layout::blocks_start(id);
        let extent = match PlainExtent::read(self.store, self.keys, (&start, &end), rows_max) {
            // The transaction finds this damage too, if it matters.
            Err(Error::Corrupt(_)) => PlainExtent::default(),
            extent => extent?,
        };
        let limits = self.limits(start..extent.next.clone().unwrap_or(end), rows_max);
        let mut step =
            step::plan(self.store, id, &mut manifest.segments, StepTarget::PlainRows, &limits)?;
        let rows = match &step.next {
            Some(next) => extent.keys.partition_point(|key| key < next),
            None => extent.cost(),
        };
        step.next = step.next.or(extent.next);
        Ok((step, rows))
    }

    /// Remembers the parts of ascending entries in which at least seven of eight are deletions.
    fn find_deletion_series(&mut self, entries: &[SegmentEntry]) {
        let (length, mut continues) = (self.sizes.deletion_series, false);
        let found = &mut self.progress.deletion_series;
        for part in entries.chunks_exact(length) {
            let puts = part.iter().filter(|(_, value)| value.is_some()).count();
            let is_series = puts * 8 <= length && found.len() < DELETION_SERIES_MAX;
            if is_series {
                let end = successor(&part[length - 1].0);
                match found.back_mut() {
                    Some((range, count)) if continues && *count < self.sizes.sweep_rows / 4 => {
                        (range.end, *count) = (end, *count + length);
                    }
                    _ => found.push_back((Bytes::copy_from_slice(&part[0].0)..end, length)),
                }
            }
            continues = is_series;
        }
    }

    /// Applies a series ahead of the sweep, if its deletions are close together. Otherwise they slow no scan.
    fn apply_deletion_series(
        &mut self,
        range: Range<Bytes>,
        count: usize,
    ) -> Result<(), StepFailure> {
        let rows_max = count * SWEEP_ROWS_PER_ENTRY;
        let extent = PlainExtent::read(self.store, self.keys, (&range.start, &range.end), rows_max);
        if !extent.is_ok_and(|extent| extent.next.is_none()) {
            return Ok(());
        }
        let (mut manifest, limits) = (self.manifest(), self.limits(range, self.sizes.sweep_rows));
        let segments = &mut manifest.segments;
        let step = step::plan(self.store, self.shard.id, segments, StepTarget::PlainRows, &limits)?;
        if let Some(next) = &step.next {
            self.progress.deletion_series.push_front((next.clone()..limits.end, count));
        }
        if !step.ops.is_empty() {
            self.commit_step(manifest, step)?;
        }
        Ok(())
    }

    /// Deletes what reads of keys have skipped. The caller has since rewritten or deleted every key that they returned.
    pub(super) fn delete_unreadable_blocks(&mut self) -> Result<()> {
        let id = self.shard.id;
        if self.shard.manifest().is_lost {
            self.repeat_after_rebuild(|writer| writer.commit(writer.manifest(), Vec::new()))?;
            let (start, end) = (layout::blocks_start(id), layout::shard_end(id));
            let mut has_blocks = true;
            while has_blocks {
                self.repeat_after_rebuild(|writer| {
                    let keys = writer.store.keys(&start, &end, TRANSACTION_ROWS, false)?;
                    has_blocks = !keys.is_empty();
                    writer.store.write(&keys.into_iter().map(|key| (key, None)).collect::<Vec<_>>())
                })?;
            }
            self.commit(SegmentManifest::default(), Vec::new())?;
        }
        let skipped = self.shard.skipped_blocks.lock().clone();
        let deletions: Vec<_> = skipped.into_iter().map(|key| (key, None)).collect();
        if !deletions.is_empty() {
            self.repeat_after_rebuild(|writer| {
                writer.commit(writer.manifest(), deletions.clone())
            })?;
        }
        self.progress.damaged_segment = None;
        Ok(())
    }

    /// Only a rebuild removes a damaged key or page.
    fn repeat_after_rebuild(
        &mut self,
        mut work: impl FnMut(&mut Self) -> Result<()>,
    ) -> Result<()> {
        match work(self) {
            Err(Error::Corrupt(_)) => {
                self.store.request_rebuild();
                self.store.write(&[])?;
                work(self)
            }
            done => done,
        }
    }
}
