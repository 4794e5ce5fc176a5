//! Streams the rows of a restore plan as batches.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use everspan_backup_format::{RangeCheck, RestorePlan, Segment, names};
use everspan_storage::Batch;
use everspan_types::ShardId;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};

use super::{
    error::{Fault, RestorePointError},
    fetch::Fetcher,
    timeline::{Timeline, decode_batch},
};
use crate::buffers::{BufferAccount, buffer_bytes};

/// A shard's changes are merged into batches of up to this many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// Memory that a merged row takes beyond its key and value, in bytes.
const ROW_OVERHEAD: usize = 96;

/// Puts and deletions for one shard.
#[derive(Clone, Debug)]
pub struct ShardRows {
    pub shard: ShardId,
    pub batch: Batch,
    /// How many of the restore plan's snapshot parts and log segments have been read so far.
    pub objects_read: u64,
}

/// Reads the snapshot parts and log segments of a restore plan in order, and checks them.
pub(super) struct PlanReader {
    plan: Arc<RestorePlan>,
    fetcher: Fetcher,
    snapshot_parts: Box<dyn Iterator<Item = (ShardId, String)> + Send>,
    ranges: RangeCheck,
    step: usize,
    segment: usize,
}

/// The rows that a restore needs from one snapshot part or log segment.
pub(super) struct ObjectRows {
    pub(super) is_snapshot: bool,
    pub(super) bytes: u64,
    pub(super) batches: Vec<(ShardId, Batch)>,
}

fn snapshot_parts(plan: &RestorePlan) -> impl Iterator<Item = (ShardId, String)> + Send + use<> {
    let snapshots: Vec<_> =
        plan.snapshots().map(|(shard, snapshot)| (shard, snapshot.clone())).collect();
    let parts_max = snapshots.iter().map(|(_, snapshot)| snapshot.parts).max().unwrap_or(0);
    // The shards take turns, so that a receiver can fill them side by side.
    (0..parts_max).flat_map(move |part| {
        let long = snapshots.iter().filter(|(_, snapshot)| part < snapshot.parts);
        long.map(|(shard, snapshot)| (*shard, names::snapshot_part(&snapshot.name, part)))
            .collect::<Vec<_>>()
    })
}

impl PlanReader {
    pub(super) fn new(timeline: &Timeline, plan: Arc<RestorePlan>) -> Self {
        let steps = plan.clone();
        let segments = (0..plan.steps.len()).flat_map(move |at| steps.steps[at].segments.clone());
        let names = snapshot_parts(&plan).map(|(_, name)| name).chain(segments);
        Self {
            fetcher: Fetcher::new(timeline.clone(), names),
            snapshot_parts: Box::new(snapshot_parts(&plan)),
            ranges: RangeCheck::new(&plan),
            plan,
            step: 0,
            segment: 0,
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<ObjectRows>, RestorePointError> {
        if let Some((shard, name)) = self.snapshot_parts.next() {
            let raw = self.fetcher.next().await?;
            let batches = vec![(shard, decode_batch(&name, &raw)?)];
            return Ok(Some(ObjectRows { is_snapshot: true, bytes: raw.len() as u64, batches }));
        }
        while let Some(step) = self.plan.steps.get(self.step) {
            if self.segment == 0 {
                self.ranges.begin(step);
            }
            let Some(name) = step.segments.get(self.segment) else {
                self.ranges.end()?;
                (self.step, self.segment) = (self.step + 1, 0);
                continue;
            };
            self.segment += 1;
            let raw = self.fetcher.next().await?;
            let damaged =
                |reason: String| RestorePointError::Fault(Fault::damaged(name.clone(), reason));
            let mut batches = Vec::new();
            for part in Segment::from_bytes(&raw).map_err(|e| damaged(e.to_string()))?.parts {
                if self.ranges.admit(&part).map_err(|e| damaged(e.to_string()))? {
                    batches.push((part.shard, decode_batch(name, &part.rows)?));
                }
            }
            return Ok(Some(ObjectRows { is_snapshot: false, bytes: raw.len() as u64, batches }));
        }
        Ok(None)
    }
}

/// The latest change of each key of a shard.
#[derive(Default)]
struct MergedRows {
    rows: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
}

fn size(key: &Bytes, value: Option<&Bytes>) -> usize {
    ROW_OVERHEAD + key.len() + value.map_or(0, Bytes::len)
}

/// Merges the small changes of many segments into larger batches. It never splits a segment part, so no batch ends
/// inside a log entry.
#[derive(Default)]
struct Merger {
    shards: BTreeMap<ShardId, MergedRows>,
    bytes: usize,
    memory: BufferAccount,
    ready: VecDeque<(ShardId, Batch)>,
}

impl Merger {
    fn add(&mut self, shard: ShardId, batch: Batch) {
        let added: usize = batch.ops.iter().map(|(key, value)| size(key, value.as_ref())).sum();
        if self.shards.get(&shard).is_some_and(|merged| merged.bytes + added > BATCH_BYTES) {
            self.flush(shard);
        }
        if added >= BATCH_BYTES {
            return self.ready.push_back((shard, batch));
        }
        let merged = self.shards.entry(shard).or_default();
        self.bytes -= merged.bytes;
        merged.bytes += added;
        for (key, value) in batch.ops {
            // A slice would keep its whole segment in memory.
            let value = value.map(|value| Bytes::copy_from_slice(&value));
            if let Some(old) = merged.rows.insert(Bytes::copy_from_slice(&key), value) {
                merged.bytes -= size(&key, old.as_ref());
            }
        }
        self.bytes += merged.bytes;
        while self.bytes > buffer_bytes() {
            let largest = self.shards.iter().max_by_key(|(_, merged)| merged.bytes);
            let Some((&largest, _)) = largest else { break };
            self.flush(largest);
        }
    }

    fn flush(&mut self, shard: ShardId) {
        if let Some(merged) = self.shards.remove(&shard).filter(|merged| !merged.rows.is_empty()) {
            self.bytes -= merged.bytes;
            self.ready.push_back((shard, Batch { ops: merged.rows.into_iter().collect() }));
        }
    }
}

struct RowStream {
    /// Reads the restore plan's objects. `None` once the last one has been read.
    reader: Option<PlanReader>,
    merger: Merger,
    objects_read: u64,
}

impl RowStream {
    async fn next(mut self) -> Result<Option<(ShardRows, Self)>, RestorePointError> {
        loop {
            self.merger.memory.set(self.merger.bytes);
            if let Some((shard, batch)) = self.merger.ready.pop_front() {
                return Ok(Some((
                    ShardRows { shard, batch, objects_read: self.objects_read },
                    self,
                )));
            }
            let Some(reader) = &mut self.reader else {
                let Some(&shard) = self.merger.shards.keys().next() else { return Ok(None) };
                self.merger.flush(shard);
                continue;
            };
            let Some(object) = reader.next().await? else {
                self.reader = None;
                continue;
            };
            self.objects_read += 1;
            for (shard, batch) in object.batches {
                if object.is_snapshot {
                    self.merger.ready.push_back((shard, batch));
                } else {
                    self.merger.add(shard, batch);
                }
            }
        }
    }
}

impl Timeline {
    /// Streams the rows of a restore plan: first its snapshots, then its merged changes. Each shard's batches are in
    /// order. The shards match the plan's target only once the stream has ended without an error.
    pub fn rows(
        &self,
        plan: Arc<RestorePlan>,
    ) -> BoxStream<'static, Result<ShardRows, RestorePointError>> {
        let reader = Some(PlanReader::new(self, plan));
        let rows = RowStream { reader, merger: Merger::default(), objects_read: 0 };
        stream::try_unfold(rows, RowStream::next).boxed()
    }
}
