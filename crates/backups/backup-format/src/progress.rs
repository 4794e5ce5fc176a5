//! Tracks a backup writer's progress from one manifest to the next.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_base::{ShardId, Time};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    manifest::{Manifest, ManifestKind, ShardPosition, ShardSnapshot, Writer, is_in_future},
    names,
};

/// Bytes of changes below which their size is no reason for a new snapshot.
const CHANGED_BYTES_MIN: u64 = 64 << 20;
/// Age at which a snapshot with changes is replaced, unless `keep` demands less.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// An entry of a shard's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    pub index: u64,
    /// 0 if it is unknown.
    pub fingerprint: u64,
}

/// What a manifest records of a cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutSummary {
    pub taken_at: Time,
    pub protocol: u8,
    pub founded_shards: u32,
    /// Name of the object with the meta group's rows.
    pub meta: String,
    /// All shards, in order from 1.
    pub shards: Vec<LogPosition>,
}

/// A shard's part of a stored segment. It begins at the shard's [`Progress::position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShippedRange {
    pub shard: ShardId,
    pub last: LogPosition,
    /// Bytes of its rows; 0 only if it has none.
    pub bytes: u64,
}

/// A snapshot to copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotOrder {
    pub shard: ShardId,
    /// The folder for its parts.
    pub name: String,
    /// Each page must be as of this log index, or later.
    pub index: u64,
}

/// A snapshot whose parts are all stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedSnapshot {
    pub parts: u32,
    pub bytes: u64,
    /// No page has a change after this log index: the leader's, in a log report that began after the last page.
    pub applied: u64,
}

/// A snapshot that no manifest names yet.
#[derive(Clone, Debug)]
struct PendingSnapshot {
    snapshot: ShardSnapshot,
    /// Bytes of the shard's changes in the manifests since `snapshot.after`.
    changed_bytes: u64,
    /// The index from which it counts, once it is copied.
    applied: Option<u64>,
}

/// The newest manifest, and what was stored for the next one. What a failed round has shipped stays here, so a writer
/// catches up in steps.
#[derive(Clone, Debug)]
pub struct Progress {
    timeline: Uuid,
    epoch: u64,
    writer: Writer,
    last: Option<Manifest>,
    /// True if the logs continue `last`.
    is_continued: bool,
    segments: Vec<String>,
    shipped: BTreeMap<ShardId, ShippedRange>,
    gaps: BTreeSet<ShardId>,
    pending: BTreeMap<ShardId, PendingSnapshot>,
    /// Names of snapshots that the store no longer has.
    lost: BTreeSet<String>,
}

impl Progress {
    /// Begins a timeline in an empty store.
    #[must_use]
    pub fn begin(timeline: Uuid, writer: Writer) -> Self {
        Self {
            timeline,
            epoch: 1,
            writer,
            last: None,
            is_continued: false,
            segments: Vec::new(),
            shipped: BTreeMap::new(),
            gaps: BTreeSet::new(),
            pending: BTreeMap::new(),
            lost: BTreeSet::new(),
        }
    }

    /// Continues after a manifest whose indices are those of this cluster's logs.
    #[must_use]
    pub fn resume(last: Manifest, writer: Writer) -> Self {
        let begun = Self::begin(last.timeline, writer);
        Self { epoch: last.epoch, is_continued: true, last: Some(last), ..begun }
    }

    /// Continues in the same epoch with new snapshots, because something that `last` needs is lost.
    #[must_use]
    pub fn restart(last: Manifest, writer: Writer) -> Self {
        Self { is_continued: false, ..Self::resume(last, writer) }
    }

    /// Begins the next epoch with new snapshots, after a manifest of any cluster.
    #[must_use]
    pub fn take_over(last: Manifest, writer: Writer) -> Self {
        Self { epoch: last.epoch + 1, ..Self::restart(last, writer) }
    }

    /// The newest manifest.
    #[must_use]
    pub fn last(&self) -> Option<&Manifest> {
        self.last.as_ref()
    }

    /// The number of the next manifest.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.last.as_ref().map_or(1, |last| last.number + 1)
    }

    /// The newest manifest, if the next one builds on it.
    #[must_use]
    pub fn continued_manifest(&self) -> Option<&Manifest> {
        self.last.as_ref().filter(|_| self.is_continued)
    }

    fn before(&self, shard: ShardId) -> Option<&ShardPosition> {
        self.continued_manifest()?.shards.get((shard.0 as usize).checked_sub(1)?)
    }

    /// The entry after which shipping goes on. `None` if the shard has a gap anyway.
    #[must_use]
    pub fn position(&self, shard: ShardId) -> Option<LogPosition> {
        if !self.is_continued || self.gaps.contains(&shard) {
            return None;
        }
        let at = |at: &ShardPosition| LogPosition { index: at.index, fingerprint: at.fingerprint };
        let shipped = self.shipped.get(&shard).map(|range| range.last);
        Some(shipped.or(self.before(shard).map(at)).unwrap_or_default())
    }

    /// Records a stored segment.
    pub fn record_segment(&mut self, name: String, ranges: &[ShippedRange]) {
        self.segments.push(name);
        for range in ranges {
            let earlier = self.shipped.get(&range.shard).map_or(0, |earlier| earlier.bytes);
            self.shipped
                .insert(range.shard, ShippedRange { bytes: earlier + range.bytes, ..*range });
        }
    }

    /// Records that no log continues a shard's position.
    pub fn record_gap(&mut self, shard: ShardId) {
        self.gaps.insert(shard);
        self.pending.remove(&shard);
    }

    /// True if the next manifest differs from the last even if no log has grown.
    #[must_use]
    pub fn has_news(&self) -> bool {
        !self.is_continued
            || !self.segments.is_empty()
            || !self.gaps.is_empty()
            || !self.lost.is_empty()
            || self.pending.values().any(|pending| pending.applied.is_some())
    }

    /// The next manifest. A shard that is not shipped exactly up to the cut gets a gap.
    #[must_use]
    pub fn manifest(&self, kind: ManifestKind, cut: &CutSummary) -> Manifest {
        let last = self.last.as_ref();
        let begins_epoch = last.is_some_and(|last| last.epoch < self.epoch);
        let shards = (1..).map(ShardId).zip(&cut.shards);
        Manifest {
            timeline: self.timeline,
            number: self.number(),
            previous: self.number() - 1,
            epoch: self.epoch,
            writer: self.writer.clone(),
            kind: if begins_epoch { ManifestKind::TakeOver } else { kind },
            taken_at: last
                .filter(|last| !is_in_future(last.taken_at, cut.taken_at))
                .map_or(cut.taken_at, |last| last.taken_at.max(cut.taken_at)),
            protocol: cut.protocol,
            founded_shards: cut.founded_shards,
            meta: cut.meta.clone(),
            shards: shards.map(|(shard, at)| self.shard_at(shard, *at, cut.taken_at)).collect(),
            segments: self.segments.clone(),
        }
    }

    fn shard_at(&self, shard: ShardId, at: LogPosition, now: Time) -> ShardPosition {
        let number = self.number();
        let mut next = ShardPosition {
            shard,
            index: at.index,
            fingerprint: at.fingerprint,
            continuous_since: number,
            snapshot: None,
            changed_bytes: 0,
        };
        let Some(shipped) = self.position(shard).filter(|shipped| shipped.is_same_entry(at)) else {
            return next;
        };
        if at.fingerprint == 0 {
            next.fingerprint = shipped.fingerprint;
        }
        if let Some(before) = self.before(shard) {
            next.continuous_since = before.continuous_since;
            next.snapshot =
                before.snapshot.clone().filter(|snapshot| !self.lost.contains(&snapshot.name));
            next.changed_bytes = before.changed_bytes;
        } else {
            let name = names::snapshot(number, shard, Uuid::nil());
            next.continuous_since = number - 1;
            next.snapshot =
                Some(ShardSnapshot { name, parts: 0, bytes: 0, began_at: now, after: number - 1 });
        }
        if let Some(pending) = self.pending.get(&shard)
            && pending.applied.is_some_and(|applied| applied <= at.index)
        {
            next.snapshot = Some(pending.snapshot.clone());
            next.changed_bytes = pending.changed_bytes;
        }
        next.changed_bytes += self.shipped.get(&shard).map_or(0, |range| range.bytes);
        if let Some(snapshot) = next.snapshot.as_mut().filter(|_| next.changed_bytes == 0) {
            snapshot.after = number;
        }
        next
    }

    /// Goes on after the result of [`Self::manifest`] was stored.
    pub fn commit(&mut self, manifest: Manifest) {
        let shipped = std::mem::take(&mut self.shipped);
        let mut named = BTreeSet::new();
        for at in &manifest.shards {
            let name = at.snapshot.as_ref().map(|snapshot| &snapshot.name);
            named.extend(name);
            let Some(pending) = self.pending.get_mut(&at.shard) else { continue };
            pending.changed_bytes += shipped.get(&at.shard).map_or(0, |range| range.bytes);
            if at.continuous_since > pending.snapshot.after || name == Some(&pending.snapshot.name)
            {
                self.pending.remove(&at.shard);
            }
        }
        self.lost.retain(|name| named.contains(name));
        self.segments.clear();
        self.gaps.clear();
        self.is_continued = true;
        self.last = Some(manifest);
    }

    /// The shards that need a snapshot and have none under way. Those without any come first.
    #[must_use]
    pub fn due_snapshots(&self, now: Time, keep: Duration) -> Vec<ShardId> {
        let age_max = SNAPSHOT_AGE_MAX.min(keep / 2);
        let is_due = |at: &&ShardPosition| {
            let is_outdated = |snapshot: &ShardSnapshot| {
                at.changed_bytes > snapshot.bytes.max(CHANGED_BYTES_MIN)
                    || (at.changed_bytes > 0 && now.since(snapshot.began_at) >= age_max)
                    || is_in_future(snapshot.began_at, now)
            };
            self.can_copy(at.shard) && at.snapshot.as_ref().is_none_or(is_outdated)
        };
        let shards = self.continued_manifest().into_iter().flat_map(|last| &last.shards);
        let mut due: Vec<&ShardPosition> = shards.filter(is_due).collect();
        due.sort_by_key(|at| at.snapshot.as_ref().map(|snapshot| snapshot.began_at));
        due.into_iter().map(|at| at.shard).collect()
    }

    fn can_copy(&self, shard: ShardId) -> bool {
        !self.pending.contains_key(&shard) && !self.gaps.contains(&shard)
    }

    /// Begins a snapshot of a shard from [`Self::due_snapshots`]. `None` if the shard can have none now.
    pub fn begin_snapshot(&mut self, shard: ShardId, id: Uuid, now: Time) -> Option<SnapshotOrder> {
        // Expiry relies on it: a new snapshot never needs older changes than the snapshot that it replaces.
        let has_use = |at: &&ShardPosition| at.snapshot.is_none() || at.changed_bytes > 0;
        let index = self.before(shard).filter(has_use).filter(|_| self.can_copy(shard))?.index;
        let (name, after) = (names::snapshot(self.number(), shard, id), self.number() - 1);
        let snapshot =
            ShardSnapshot { name: name.clone(), parts: 0, bytes: 0, began_at: now, after };
        self.pending.insert(shard, PendingSnapshot { snapshot, changed_bytes: 0, applied: None });
        Some(SnapshotOrder { shard, name, index })
    }

    /// True if a copy is still of use.
    #[must_use]
    pub fn awaits_snapshot(&self, name: &str) -> bool {
        self.pending.values().any(|pending| pending.snapshot.name == name)
    }

    /// Records that all parts of a snapshot are stored.
    pub fn finish_snapshot(&mut self, name: &str, copied: CopiedSnapshot) {
        if let Some(pending) =
            self.pending.values_mut().find(|pending| pending.snapshot.name == name)
        {
            (pending.snapshot.parts, pending.snapshot.bytes) = (copied.parts, copied.bytes);
            pending.applied = Some(copied.applied);
        }
    }

    /// Records that a copy has failed.
    pub fn abandon_snapshot(&mut self, name: &str) {
        self.pending.retain(|_, pending| pending.snapshot.name != name);
    }

    /// Records that a snapshot cannot be restored any more. Later manifests do not name it.
    pub fn lose_snapshot(&mut self, name: &str) {
        self.lost.insert(name.to_owned());
    }
}

impl LogPosition {
    /// True unless the indices differ, or two known fingerprints.
    #[must_use]
    pub fn is_same_entry(self, other: Self) -> bool {
        let is_unknown = self.fingerprint == 0 || other.fingerprint == 0;
        self.index == other.index && (is_unknown || self.fingerprint == other.fingerprint)
    }
}
