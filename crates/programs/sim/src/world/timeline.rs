//! Ships the shards' logs to a timeline, copies snapshots while rows change, and restores restore points. [`Progress`]
//! and [`Planner`] decide, as in the server.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use everspan_backup_format::{
    CopiedSnapshot, CutSummary, LogPosition, Manifest, ManifestKind, Planner, Progress, RangeCheck,
    SegmentPart, ShippedRange, SnapshotOrder, Writer, names,
};
use everspan_replication::MissingEntries;
use everspan_shard::{LogReport, MergedRows, is_local_row};
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, Time};
use uuid::Uuid;

use super::Simulation;
use crate::{
    sched::{BackupEvent, SimEvent},
    setup::Mutation,
};

/// Stands for `backup.keep`. It is short, so that snapshots are replaced.
const BACKUP_RETENTION: Duration = Duration::from_secs(20);
/// Size of a part of a snapshot in bytes, small so that rows change between parts.
const PART_BYTES: usize = 4 << 10;

type Rows = BTreeMap<Bytes, Bytes>;

/// The store, and its writer.
#[derive(Debug)]
pub(super) struct SimTimeline {
    progress: Progress,
    /// In order from number 1.
    manifests: Vec<Manifest>,
    segments: BTreeMap<String, SegmentPart>,
    snapshot_parts: BTreeMap<String, Vec<(Bytes, Bytes)>>,
    copies: BTreeMap<u32, SnapshotCopy>,
    /// The store takes nothing until then.
    away_until: Time,
    /// Number of restore points that were restored and compared.
    pub(super) restores: u64,
}

#[derive(Debug)]
struct SnapshotCopy {
    order: SnapshotOrder,
    /// The first row of the next part; none once all are stored.
    next: Option<Bytes>,
    parts: u32,
}

fn writer() -> Writer {
    let (name, address, version) = (String::new(), String::new(), String::new());
    Writer { cluster_id: Uuid::nil(), name, address, version }
}

fn wrong(what: impl ToString) -> Error {
    Error::internal(what.to_string())
}

impl Default for SimTimeline {
    fn default() -> Self {
        Self {
            progress: Progress::begin(Uuid::nil(), writer()),
            manifests: Vec::new(),
            segments: BTreeMap::new(),
            snapshot_parts: BTreeMap::new(),
            copies: BTreeMap::new(),
            away_until: Time::ZERO,
            restores: 0,
        }
    }
}

impl SimTimeline {
    /// The entry from which each group must keep its log.
    pub(super) fn log_retention_points(&self) -> Vec<(u64, u64)> {
        let shards = self.manifests.last().into_iter().flat_map(|last| &last.shards);
        shards.map(|at| (u64::from(at.shard.0), at.index)).collect()
    }

    /// The rows of all shards at a restore point.
    fn restore(&self, target: &Manifest) -> Result<BTreeMap<ShardId, Rows>> {
        let missing = |name: &str| wrong(format!("the store lacks {name}"));
        let mut planner = Planner::new(target.clone(), None).map_err(wrong)?;
        while let Some(number) = planner.next_needed() {
            planner.add(self.manifests[number as usize - 1].clone()).map_err(wrong)?;
        }
        let plan = planner.finish().map_err(wrong)?;
        let mut shards: BTreeMap<ShardId, Rows> = BTreeMap::new();
        for (shard, snapshot) in plan.snapshots() {
            for name in (0..snapshot.parts).map(|part| names::snapshot_part(&snapshot.name, part)) {
                let rows = self.snapshot_parts.get(&name).ok_or_else(|| missing(&name))?;
                shards.entry(shard).or_default().extend(rows.iter().cloned());
            }
        }
        let mut check = RangeCheck::new(&plan);
        for step in &plan.steps {
            check.begin(step);
            for name in &step.segments {
                let part = self.segments.get(name).ok_or_else(|| missing(name))?;
                if !check.admit(part).map_err(wrong)? {
                    continue;
                }
                let rows = shards.entry(part.shard).or_default();
                for (key, value) in Batch::decode(&part.rows).map_err(wrong)?.ops {
                    match value {
                        Some(value) => rows.insert(key, value),
                        None => rows.remove(&key),
                    };
                }
            }
            check.end().map_err(wrong)?;
        }
        Ok(shards)
    }
}

impl Simulation {
    fn fresh_id(&mut self) -> Uuid {
        Uuid::from_u128(self.sched.rng.next().into())
    }

    /// Ships the logs up to a cut, and commits it with a manifest, unless the store or a node fails.
    pub(super) fn ship(&mut self, cut: &BTreeMap<u32, u64>) -> Result<()> {
        let now = self.sched.now;
        if self.sched.rng.chance(3) {
            self.backup.timeline.away_until = now + self.sched.rng.millis(100, 10_000);
        }
        if now < self.backup.timeline.away_until {
            return Ok(());
        }
        if let Some(last) = self.backup.timeline.manifests.last().cloned()
            && self.sched.rng.chance(3)
        {
            self.sched.log(|| "another coordinator continues the timeline".into());
            self.backup.timeline.progress = Progress::resume(last, writer());
        }
        let mut shards = Vec::new();
        for (shard, index) in cut {
            let logs = self.machines.iter().filter_map(|machine| machine.up.as_ref());
            let fingerprints = logs.map(|up| up.log.fingerprint(u64::from(*shard), *index));
            let at = LogPosition { index: *index, fingerprint: fingerprints.max().unwrap_or(0) };
            if !self.ship_shard(ShardId(*shard), at)? {
                return Ok(());
            }
            shards.push(at);
        }
        let (founded_shards, meta) = (self.setup.shards, String::new());
        let cut = CutSummary { taken_at: now, protocol: 0, founded_shards, meta, shards };
        let timeline = &mut self.backup.timeline;
        let manifest = timeline.progress.manifest(ManifestKind::Cut, &cut);
        let snapshot_names = |manifest: &Manifest| -> Vec<String> {
            manifest
                .shards
                .iter()
                .filter_map(|at| Some(at.snapshot.as_ref()?.name.clone()))
                .collect()
        };
        let has_new_snapshot =
            timeline.manifests.last().map(snapshot_names) != Some(snapshot_names(&manifest));
        timeline.progress.commit(manifest.clone());
        timeline.manifests.push(manifest.clone());
        self.begin_snapshots();
        if manifest.is_restore_point()
            && self.sched.rng.chance(if has_new_snapshot { 50 } else { 5 })
        {
            self.compare_restore_point(&manifest)?;
        }
        Ok(())
    }

    /// Ships a shard's log from any replicas, in pieces. Returns false if the round fails.
    fn ship_shard(&mut self, shard: ShardId, cut: LogPosition) -> Result<bool> {
        while let Some(after) = self.backup.timeline.progress.position(shard)
            && after.index < cut.index
        {
            if self.sched.rng.chance(1) {
                return Ok(false);
            }
            let bytes_max = [2 << 10, 1 << 20][self.sched.rng.below(2)];
            let first = self.sched.rng.below(self.machines.len());
            let machines = self.machines.iter().cycle().skip(first).take(self.machines.len());
            let (mut found, mut is_gone) = (None, false);
            for up in machines.filter_map(|machine| machine.up.as_ref()) {
                match up.log.read_entries(u64::from(shard.0), (after.index, cut.index), bytes_max) {
                    Ok(range) => {
                        found = Some(range);
                        break;
                    }
                    Err(missing) => is_gone |= matches!(missing, MissingEntries::Gone { .. }),
                }
            }
            let Some(mut range) = found else {
                // The log reports check the cause of each dropped entry.
                if is_gone {
                    self.sched.log(|| format!("the backup of shard {shard} has a gap"));
                    self.backup.timeline.progress.record_gap(shard);
                }
                return Ok(is_gone);
            };
            if !after.is_same_entry(LogPosition { fingerprint: range.after_fingerprint, ..after }) {
                return Err(wrong(format!("an entry of shard {shard} has changed: {after:?}")));
            }
            if self.setup.mutation == Some(Mutation::SkipEntries) && range.data.len() > 1 {
                range.data.remove(0);
            }
            let MergedRows { last, rows, is_empty, .. } = MergedRows::of(&range).map_err(wrong)?;
            let name = names::segment(self.backup.timeline.progress.number(), self.fresh_id());
            let bytes = if is_empty { 0 } else { rows.len() as u64 };
            let at =
                if last == cut.index { cut } else { LogPosition { index: last, fingerprint: 0 } };
            let timeline = &mut self.backup.timeline;
            timeline
                .progress
                .record_segment(name.clone(), &[ShippedRange { shard, last: at, bytes }]);
            timeline.segments.insert(name, SegmentPart { shard, after: after.index, last, rows });
        }
        Ok(true)
    }

    fn begin_snapshots(&mut self) {
        let now = self.sched.now;
        for shard in self.backup.timeline.progress.due_snapshots(now, BACKUP_RETENTION) {
            let id = self.fresh_id();
            let timeline = &mut self.backup.timeline;
            let Some(order) = timeline.progress.begin_snapshot(shard, id, now) else { continue };
            let copy = SnapshotCopy { order, next: Some(Bytes::new()), parts: 0 };
            if timeline.copies.insert(shard.0, copy).is_none_or(|old| old.next.is_none()) {
                let wait = self.sched.rng.millis(1, 300);
                self.sched.after(wait, SimEvent::Backup(BackupEvent::Page(shard.0)));
            }
        }
    }

    /// Stores the next part of a snapshot, from a random replica.
    pub(super) fn copy_page(&mut self, shard: u32) {
        let node = self.pick_node();
        let timeline = &mut self.backup.timeline;
        let Some(copy) = timeline.copies.get_mut(&shard).filter(|_| !self.is_winding_down) else {
            return;
        };
        let Some(from) = &copy.next else { return };
        let up = self.machines[node as usize - 1].up.as_ref().filter(|up| !up.is_copying(shard));
        let table = up.and_then(|up| up.table(shard)).filter(|t| t.applied() >= copy.order.index);
        if let Some(Ok(page)) = table.map(|table| table.page(from, PART_BYTES)) {
            let (mut rows, next) = page.into_rows();
            rows.retain(|(key, _)| !is_local_row(key));
            timeline
                .snapshot_parts
                .insert(names::snapshot_part(&copy.order.name, copy.parts), rows);
            (copy.next, copy.parts) = (next, copy.parts + 1);
        }
        if copy.next.is_some() {
            let wait = self.sched.rng.millis(1, 300);
            self.sched.after(wait, SimEvent::Backup(BackupEvent::Page(shard)));
        } else if self.setup.mutation == Some(Mutation::EarlyBases) {
            let copied = CopiedSnapshot { parts: copy.parts, bytes: 0, applied: copy.order.index };
            timeline.progress.finish_snapshot(&copy.order.name, copied);
            timeline.copies.remove(&shard);
        }
    }

    /// Records the snapshots that were copied before a log report. Only the leader's index bounds their rows: a replica
    /// may have rows of entries that it has not applied, after a crash or a copy.
    pub(super) fn finish_snapshots(&mut self, log_report: &LogReport) {
        let SimTimeline { progress, copies, .. } = &mut self.backup.timeline;
        for led in &log_report.shards {
            if let Some(copy) = copies.get(&led.shard.0).filter(|copy| copy.next.is_none()) {
                let copied = CopiedSnapshot { parts: copy.parts, bytes: 0, applied: led.index };
                progress.finish_snapshot(&copy.order.name, copied);
                copies.remove(&led.shard.0);
            }
        }
    }

    /// Restores the newest manifest, and compares the result with the shards' rows at its cut.
    fn compare_restore_point(&mut self, manifest: &Manifest) -> Result<()> {
        self.backup.timeline.restores += 1;
        let mut restored = self.backup.timeline.restore(manifest)?;
        for shard in &self.backup.shards {
            let rows =
                shard.store.table.scan_committed(&[1], &[u8::MAX], usize::MAX).map_err(wrong)?;
            let mut found = restored.remove(&shard.id).unwrap_or_default();
            let mut rows = rows.into_iter().filter(|(key, _)| !is_local_row(key));
            let differing = rows.find(|(key, value)| found.remove(key).as_ref() != Some(value));
            if let Some((key, _)) = differing.or(found.pop_first()) {
                let (number, key) = (manifest.number, key.escape_ascii());
                return Err(wrong(format!(
                    "manifest {number} restores a wrong row of shard {}: {key}",
                    shard.id
                )));
            }
        }
        Ok(())
    }
}
