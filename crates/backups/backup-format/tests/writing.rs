//! Model-based tests of writers, faults and expiry: every retained restore point yields the rows as of its cut.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use everspan_backup_format::{
    CopiedSnapshot, CutSummary, Expiry, LogPosition, Manifest, ManifestKind, Planner, Progress,
    RangeCheck, Segment, SegmentPart, ShardPosition, ShardSnapshot, ShippedRange, SnapshotOrder,
    Writer, names,
};
use everspan_base::{ShardId, Time, golden::RecordKind, splitmix::mix};
use uuid::Uuid;

const KEEP: Duration = Duration::from_secs(40);
const KEYS: usize = 6;

/// The value of each key.
type Rows = [u8; KEYS];

/// A key and its new value; `None` for the empty entry of an election.
type Entry = Option<(u8, u8)>;

#[derive(Clone, Default)]
struct Log {
    start: Rows,
    entries: Vec<(Entry, u64)>,
    /// Entries up to this index are compacted.
    first: u64,
}

impl Log {
    fn at(&self, index: u64) -> LogPosition {
        let entry = (index as usize).checked_sub(1).and_then(|at| self.entries.get(at));
        LogPosition { index, fingerprint: entry.map_or(0, |(_, fingerprint)| *fingerprint) }
    }

    fn end(&self) -> LogPosition {
        self.at(self.entries.len() as u64)
    }

    fn rows(&self) -> Rows {
        let mut rows = self.start;
        for (key, value) in self.entries.iter().filter_map(|(entry, _)| *entry) {
            rows[usize::from(key)] = value;
        }
        rows
    }
}

enum Object {
    Manifest(Manifest),
    Segment(Segment),
    ShardSnapshot(Rows),
    Meta,
}

struct World {
    random: u64,
    now: Time,
    logs: Vec<Log>,
    store: BTreeMap<String, Object>,
    progress: Progress,
    /// Running copies, with the rows that they have read.
    copies: Vec<(SnapshotOrder, Vec<u8>)>,
    meta: Option<String>,
    /// The rows at each manifest.
    cuts: BTreeMap<u64, Vec<Rows>>,
    oldest: u64,
}

fn writer() -> Writer {
    let (name, address, version) = ("east".into(), "east:7233".into(), "1.0.0".into());
    Writer { cluster_id: Uuid::from_u128(2), name, address, version }
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            random: mix(seed),
            now: Time::from_millis(1_000_000),
            logs: vec![Log { start: [9; KEYS], ..Log::default() }; 2],
            store: BTreeMap::new(),
            progress: Progress::begin(Uuid::from_u128(1), writer()),
            copies: Vec::new(),
            meta: None,
            cuts: BTreeMap::new(),
            oldest: 0,
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random = self.random.wrapping_add(1);
        (mix(self.random) % end as u64) as usize
    }

    fn id(&mut self) -> Uuid {
        Uuid::from_u128(self.below(usize::MAX) as u128)
    }

    fn manifest(&self, number: u64) -> &Manifest {
        match self.store.get(&names::manifest(number)) {
            Some(Object::Manifest(manifest)) => manifest,
            _ => panic!("manifest {number} is missing"),
        }
    }

    fn kept_manifests(&self) -> impl DoubleEndedIterator<Item = &Manifest> {
        (self.oldest.max(1)..self.progress.number()).map(|number| self.manifest(number))
    }

    fn append(&mut self) {
        // The last shards are mostly idle.
        let shard = self.below(self.logs.len()).min(self.below(self.logs.len()));
        let entry = (self.below(5) > 0).then(|| (self.below(KEYS) as u8, self.below(256) as u8));
        let fingerprint = self.below(usize::MAX) as u64 + 1;
        self.logs[shard].entries.push((entry, fingerprint));
    }

    /// Ships in steps. Returns false if the round fails on the way.
    fn ship(&mut self, may_fail: bool) -> bool {
        for at in 0..self.logs.len() {
            let (shard, log) = (ShardId(at as u32 + 1), self.logs[at].clone());
            while let Some(after) = self.progress.position(shard)
                && !after.is_same_entry(log.end())
            {
                let left = log.end().index.saturating_sub(after.index) as usize;
                if left == 0 || after.index < log.first || !after.is_same_entry(log.at(after.index))
                {
                    self.progress.record_gap(shard);
                    break;
                }
                let last = after.index + 1 + self.below(left) as u64;
                let entries = &log.entries[after.index as usize..last as usize];
                let rows = entries.iter().filter_map(|(entry, _)| *entry);
                let rows: Bytes = rows.flat_map(|(key, value)| [key, value]).collect();
                let range = ShippedRange { shard, last: log.at(last), bytes: rows.len() as u64 };
                let parts = vec![SegmentPart { shard, after: after.index, last, rows }];
                let name = names::segment(self.progress.number(), self.id());
                self.store.insert(name.clone(), Object::Segment(Segment { parts }));
                if may_fail && self.below(12) == 0 {
                    return false;
                }
                self.progress.record_segment(name, &[range]);
            }
        }
        true
    }

    fn round(&mut self, may_fail: bool) {
        if !self.ship(may_fail) {
            return;
        }
        if self.meta.is_none() || self.below(10) == 0 {
            let name = names::meta(self.progress.number(), self.id());
            self.store.insert(self.meta.insert(name).clone(), Object::Meta);
        }
        let cut = CutSummary {
            taken_at: self.now,
            protocol: 12,
            founded_shards: 2,
            meta: self.meta.clone().unwrap(),
            shards: self.logs.iter().map(Log::end).collect(),
        };
        let manifest = self.progress.manifest(ManifestKind::Cut, &cut);
        let rows = self.logs.iter().map(Log::rows).collect();
        // Calls and copies go on while the manifest is written.
        self.append();
        self.copy();
        if !may_fail || self.below(10) > 0 {
            self.store_manifest(&manifest, rows);
            self.progress.commit(manifest);
        }
    }

    fn store_manifest(&mut self, manifest: &Manifest, rows: Vec<Rows>) {
        self.store.insert(names::manifest(manifest.number), Object::Manifest(manifest.clone()));
        assert!(self.cuts.insert(manifest.number, rows).is_none());
    }

    /// Begins the due snapshots, and reads one more row of some.
    fn copy(&mut self) {
        for shard in self.progress.due_snapshots(self.now, KEEP) {
            let id = self.id();
            self.copies
                .push((self.progress.begin_snapshot(shard, id, self.now).unwrap(), Vec::new()));
        }
        for (order, mut rows) in std::mem::take(&mut self.copies) {
            if !self.progress.awaits_snapshot(&order.name) {
                continue;
            }
            let log = &self.logs[order.shard.0 as usize - 1];
            rows.push(log.rows()[rows.len()]);
            let Ok(whole) = Rows::try_from(&rows[..]) else {
                self.copies.push((order, rows));
                continue;
            };
            let copied = CopiedSnapshot { parts: 1, bytes: KEYS as u64, applied: log.end().index };
            self.store.insert(order.name.clone(), Object::ShardSnapshot(whole));
            match self.below(8) {
                0 => self.progress.abandon_snapshot(&order.name),
                _ => self.progress.finish_snapshot(&order.name, copied),
            }
        }
    }

    /// A standby continues from an earlier restore point, with logs of its own.
    fn promote(&mut self) {
        let epoch = self.progress.last().map_or(0, |last| last.epoch);
        let skipped = self.below(12);
        let restore_points =
            self.kept_manifests().rev().filter(|m| m.is_restore_point() && m.epoch == epoch);
        let Some(applied) = restore_points.take(skipped + 1).last().cloned() else { return };
        let rows = self.cuts[&applied.number].clone();
        let log = |start: &Rows| Log { start: *start, entries: vec![(None, 7)], first: 1 };
        self.logs = rows.iter().map(log).collect();
        let moved = |at: &ShardPosition| ShardPosition { index: 1, fingerprint: 7, ..at.clone() };
        let manifest = Manifest {
            number: self.progress.number(),
            previous: applied.number,
            epoch: epoch + 1,
            kind: ManifestKind::TakeOver,
            taken_at: self.now,
            shards: applied.shards.iter().map(moved).collect(),
            segments: Vec::new(),
            ..applied
        };
        self.store_manifest(&manifest, rows);
        (self.progress, self.meta) = (Progress::resume(manifest, writer()), None);
    }

    fn expire(&mut self) {
        let is_due = |m: &&Manifest| m.is_restore_point() && m.taken_at <= self.now - KEEP;
        let Some(oldest) = self.kept_manifests().rfind(is_due) else { return };
        let is_later = |m: &&Manifest| m.number > oldest.number && m.kind == ManifestKind::TakeOver;
        let take_overs: Vec<Manifest> = self.kept_manifests().filter(is_later).cloned().collect();
        let expiry = Expiry::new(oldest, &take_overs).unwrap();
        self.oldest = oldest.number;
        self.store.retain(|name, _| !expiry.is_expired(name));
    }

    fn restore(&self, restore_point: &Manifest) -> Vec<Rows> {
        assert!(self.store.contains_key(&restore_point.meta), "{} is missing", restore_point.meta);
        let mut planner = Planner::new(restore_point.clone(), None).unwrap();
        while let Some(number) = planner.next_needed() {
            planner.add(self.manifest(number).clone()).unwrap();
        }
        let plan = planner.finish().unwrap();
        let snapshot =
            |(_, snapshot): (ShardId, &ShardSnapshot)| match self.store.get(&snapshot.name) {
                Some(Object::ShardSnapshot(rows)) => *rows,
                _ if snapshot.parts == 0 => Rows::default(),
                _ => panic!("{} is missing", snapshot.name),
            };
        let mut shards: Vec<Rows> = plan.snapshots().map(snapshot).collect();
        let mut check = RangeCheck::new(&plan);
        for step in &plan.steps {
            check.begin(step);
            for name in &step.segments {
                let Some(Object::Segment(segment)) = self.store.get(name) else {
                    panic!("{name} is missing");
                };
                for part in segment.parts.iter().filter(|part| check.admit(part).unwrap()) {
                    for change in part.rows.chunks(2) {
                        shards[part.shard.0 as usize - 1][usize::from(change[0])] = change[1];
                    }
                }
            }
            check.end().unwrap();
        }
        shards
    }

    fn check(&self) -> usize {
        let restore_points = self.kept_manifests().filter(|manifest| manifest.is_restore_point());
        let check = |m: &&Manifest| assert_eq!(self.restore(m), self.cuts[&m.number], "{m:?}");
        restore_points.inspect(check).count()
    }

    fn fault(&mut self) {
        let (shard, last) = (self.below(self.logs.len()), self.progress.last().cloned());
        match (self.below(8), last) {
            (0, _) => self.logs[shard].first = self.logs[shard].end().index,
            // A shard that is made again has other entries. Snapshots that are being copied mix both logs.
            (1, _) => {
                let fingerprint_seed = self.below(usize::MAX / 2) as u64;
                let entries =
                    (0..=self.below(20)).map(|at| (None, fingerprint_seed + at as u64 + 1));
                self.logs[shard] = Log { start: [3; KEYS], entries: entries.collect(), first: 1 };
            }
            (2, _) if self.logs.len() < 6 => self.logs.push(Log::default()),
            (3, Some(last)) if self.progress.continued_manifest().is_some() => {
                (self.progress, self.meta) = (Progress::resume(last, writer()), None);
            }
            (4, Some(_)) if self.progress.continued_manifest().is_some() => self.promote(),
            (5, Some(last)) => self.progress = Progress::take_over(last, writer()),
            (6, Some(last)) => {
                let snapshot = last.shards.get(shard).and_then(|at| at.snapshot.as_ref());
                snapshot
                    .into_iter()
                    .for_each(|snapshot| self.progress.lose_snapshot(&snapshot.name));
            }
            _ => self.now = self.now + KEEP * self.below(3) as u32,
        }
    }

    /// Runs without faults until everything older has expired.
    fn settle(&mut self) {
        for _ in 0..200 {
            self.now = self.now + Duration::from_secs(1);
            for log in &mut self.logs {
                log.entries.push((Some((0, 1)), self.now.as_nanos()));
            }
            self.round(false);
            self.expire();
        }
    }
}

#[test]
fn every_retained_restore_point_restores_correct_rows() {
    let mut checked = 0;
    for seed in 0..150 {
        eprintln!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..600 {
            world.now = world.now + Duration::from_millis(300);
            match world.below(40) {
                0 => world.fault(),
                1..=2 => {
                    world.expire();
                    checked += world.check();
                }
                3..=10 => world.round(true),
                11..=24 => world.copy(),
                _ => world.append(),
            }
        }
        checked += world.check();
        let before: Vec<String> = world.store.keys().cloned().collect();
        world.settle();
        assert!(world.progress.last().unwrap().is_restore_point());
        assert!(world.kept_manifests().next().unwrap().taken_at <= world.now - KEEP);
        assert!(world.check() > 0);
        let left: Vec<_> = before.iter().filter(|name| world.store.contains_key(*name)).collect();
        assert!(left.is_empty(), "expiry left {left:?}");
    }
    assert!(checked > 4_000, "{checked}");
}

#[test]
fn an_idle_shard_needs_no_new_snapshot_and_no_old_manifest() {
    let mut progress = Progress::begin(Uuid::from_u128(1), writer());
    let write = |progress: &mut Progress, now| {
        let (meta, shards) = (String::new(), vec![LogPosition { index: 5, fingerprint: 6 }]);
        let cut = CutSummary { taken_at: now, protocol: 12, founded_shards: 1, meta, shards };
        progress.commit(progress.manifest(ManifestKind::Cut, &cut));
        progress.last().unwrap().clone()
    };
    assert!(!write(&mut progress, Time::ZERO).is_restore_point());
    let order = progress.begin_snapshot(ShardId(1), Uuid::nil(), Time::ZERO).unwrap();
    progress.finish_snapshot(&order.name, CopiedSnapshot { parts: 1, bytes: 9, applied: 5 });
    for days in 1..10 {
        let now = Time::ZERO + Duration::from_secs(days * 86_400);
        let manifest = write(&mut progress, now);
        assert!(progress.due_snapshots(now, KEEP).is_empty() && !progress.has_news());
        let expiry = Expiry::new(&manifest, &[]).unwrap();
        assert_eq!(expiry.floor(), manifest.number);
        assert!(!expiry.is_expired(&order.name));
    }
}

#[test]
fn golden_manifest_encoding_is_unchanged() {
    let snapshot = ShardSnapshot {
        name: names::snapshot(40, ShardId(1), Uuid::from_u128(5)),
        parts: 2,
        bytes: 300,
        began_at: Time::from_millis(900),
        after: 39,
    };
    let at = |shard, snapshot| ShardPosition {
        shard: ShardId(shard),
        index: 77,
        fingerprint: 0xfeed,
        continuous_since: 3,
        snapshot,
        changed_bytes: 1_000,
    };
    let manifest = |kind| Manifest {
        timeline: Uuid::from_u128(1),
        number: 1_042,
        previous: 1_041,
        epoch: 2,
        writer: writer(),
        kind,
        taken_at: Time::from_millis(1_000),
        protocol: 12,
        founded_shards: 2,
        meta: names::meta(41, Uuid::from_u128(3)),
        shards: vec![at(1, Some(snapshot.clone())), at(2, None)],
        segments: vec![names::segment(1_042, Uuid::from_u128(4))],
    };
    let offer = ManifestKind::HandOver { to: Uuid::from_u128(6), until: Time::from_millis(7) };
    let sample = [ManifestKind::Cut, offer, ManifestKind::TakeOver].map(manifest).to_vec();
    let rows = sample.iter().map(|m| (names::manifest(m.number).into(), m.to_bytes())).collect();
    let kind =
        RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "manifest", version: 1 };
    kind.check(&sample, &rows, |rows| {
        rows.iter().map(|(_, raw)| Manifest::from_bytes(raw)).collect::<Result<Vec<_>, _>>()
    });
}

#[test]
fn golden_log_segment_encoding_is_unchanged() {
    let rows = Bytes::from_static(b"rows");
    let sample =
        Segment { parts: vec![SegmentPart { shard: ShardId(3), after: 4, last: 9, rows }] };
    let kind = RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "segment", version: 1 };
    let rows = vec![(Vec::new(), sample.to_bytes())];
    kind.check(&sample, &rows, |rows| Segment::from_bytes(&rows[0].1));
}
