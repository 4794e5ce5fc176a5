//! Decides when the cluster splits a shard automatically. Pure.
//!
//! A shard splits if it is too large, or if the cluster has too few shards for its cores. Load is no reason: slots
//! spread it evenly, so a single busy shard is usually a single busy workflow. Only operators merge.
//!
//! Each moved run rewrites several pages of a large shard. So shards split for cores early, and rarely later.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::{Duration, Instant},
};

use everspan_meta::{
    AutomaticSplit, ChosenCount, MemberState, Resize, SizeHold, Sizing, Snapshot, SplitReason,
};
use everspan_shard::NodeSizes;
use everspan_types::{ShardId, SlotMap, SlotMove, Time};

use crate::orders;

/// Shards that keep a core busy.
const SHARDS_PER_CORE: u32 = 2;
/// Most shards for the sake of cores: for each node, and in all. Each shard takes memory, and a part of every list.
const CORE_SHARDS_MAX: (u32, u32) = (32, 1_024);
/// Most shards for the sake of their size: for each node, and in all.
const SIZE_SHARDS_MAX: (u32, u32) = (128, 4_096);
/// Bytes of history above which a shard is not split for more cores, unless that is less than twice `bytes_min`.
const CORE_SPLIT_BYTES_MAX: u64 = 1 << 30;
/// A split did not help if one half has less than one part in this many of the bytes.
const HALF_SHARE_MIN: u64 = 10;
/// Free bytes that a node needs for a split, besides twice the shard's history.
const DISK_RESERVE: u64 = 1 << 30;

/// When the cluster splits shards by itself: the settings in `[shards]`.
#[derive(Clone, Copy, Debug)]
pub struct SplitPolicy {
    pub is_on: bool,
    /// True if the operator set the number of shards.
    pub is_count_chosen: bool,
    /// Bytes of history below which a shard is not split for more cores.
    pub bytes_min: u64,
    /// Bytes of history above which a shard is split.
    pub bytes_max: u64,
    /// How long the cluster must be undisturbed before each split.
    pub calm: Duration,
}

/// Why the cluster splits no shard now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitBlocker {
    Upgrade,
    /// This node does not answer.
    Absent(u64),
    Restore,
    Backup,
    /// Replicas or slots move, or a shard has no leader.
    Moves,
    /// This node has too little free disk space.
    Disk(u64),
    /// The cores need more shards, but all are too small.
    Small,
    /// The cores need more shards, but a split would take too long.
    Costly,
    /// This shard is too large, but a merge made it, or its last split did not help.
    Held(ShardId),
    /// This shard is too large, but the cluster has as many shards as it may.
    Limit(ShardId),
}

impl fmt::Display for SplitBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Upgrade => write!(f, "not all nodes run the same release yet"),
            Self::Absent(node) => write!(f, "node {node} does not respond"),
            Self::Restore => write!(f, "a restore is not complete"),
            Self::Backup => write!(f, "a backup is running"),
            Self::Moves => write!(f, "shards are being rebalanced, split or merged"),
            Self::Disk(node) => write!(f, "node {node} has too little free disk space"),
            Self::Small => {
                write!(f, "no shard that can be split has shards.bytes_min of history yet")
            }
            Self::Costly => write!(
                f,
                "the shards are too large to be split automatically for more cores; if CPU time is short, run \
                 `everspan cluster split`"
            ),
            Self::Held(shard) => {
                write!(
                    f,
                    "shard {shard} is not split: it was merged, or a split would not divide its data"
                )
            }
            Self::Limit(shard) => {
                write!(f, "shard {shard} is not split: the nodes have the maximum number of shards")
            }
        }
    }
}

/// What the cluster splits next by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SplitOutlook {
    /// The shards with slots that the cluster wants for its cores; 0 if that is not known now.
    pub desired_shards: u32,
    pub next: Option<(ShardId, SplitReason)>,
    pub blocker: Option<SplitBlocker>,
}

/// The cluster, as the driver sees it.
#[derive(Debug)]
pub(crate) struct SizingView<'a> {
    pub(crate) policy: SplitPolicy,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) initial_members: &'a [u64],
    pub(crate) founded: u32,
    /// The reports of the nodes that answer.
    pub(crate) sizes: &'a BTreeMap<u64, NodeSizes>,
    /// The nodes that should have each shard's replicas.
    pub(crate) desired_replicas: BTreeMap<ShardId, Vec<u64>>,
    /// True if all shards have leaders, and no replicas move.
    pub(crate) is_settled: bool,
}

/// The figures of an undisturbed cluster.
#[derive(Debug)]
struct Measurement {
    map: SlotMap,
    nodes: u32,
    cores: u32,
    /// The number of slots and the bytes of history of each shard with slots.
    shards: BTreeMap<ShardId, (u16, u64)>,
}

impl Measurement {
    fn count(&self) -> u32 {
        u32::try_from(self.shards.len()).unwrap_or(u32::MAX)
    }

    fn bytes(&self, shard: ShardId) -> u64 {
        self.shards.get(&shard).map_or(0, |(_, bytes)| *bytes)
    }

    fn limit(&self, (each, all): (u32, u32)) -> u32 {
        self.nodes.saturating_mul(each).min(all)
    }

    /// The shards for these cores. An operator's choice grows in proportion to the cores.
    fn desired_shards(&self, chosen: Option<ChosenCount>) -> u32 {
        let scaled = |c: ChosenCount| c.shards.saturating_mul(self.cores) / c.cores.max(1);
        let full = self.cores.saturating_mul(SHARDS_PER_CORE).min(self.limit(CORE_SHARDS_MAX));
        chosen.map_or(full, |chosen| scaled(chosen).min(full))
    }
}

impl SizingView<'_> {
    /// What the cluster splits next.
    pub(crate) fn outlook(&self) -> SplitOutlook {
        match self.measure() {
            Ok(measured) => self.choose(&measured, &self.updated(&measured)),
            Err(blocker) => SplitOutlook { blocker: Some(blocker), ..SplitOutlook::default() },
        }
    }

    fn measure(&self) -> Result<Measurement, SplitBlocker> {
        let Self { snapshot, sizes, .. } = self;
        let releases: BTreeSet<&str> = sizes.values().map(|node| node.release.as_str()).collect();
        if releases.len() > 1 {
            return Err(SplitBlocker::Upgrade);
        }
        let (mut nodes, mut cores) = (0, 0_u32);
        // A drained node may be stopped. While it has replicas, the shards are not settled.
        let states = snapshot.states(self.initial_members).into_iter();
        for (node, _) in states.filter(|(_, state)| *state == MemberState::Up) {
            let report = sizes.get(&node).ok_or(SplitBlocker::Absent(node))?;
            (nodes, cores) = (nodes + 1, cores.saturating_add(report.cores));
        }
        if let Some(node) =
            self.desired_replicas.values().flatten().find(|n| !sizes.contains_key(n))
        {
            return Err(SplitBlocker::Absent(*node));
        }
        if snapshot.restore.is_some_and(|restore| !restore.is_done) {
            return Err(SplitBlocker::Restore);
        }
        if sizes.values().any(|node| node.is_backing_up) {
            return Err(SplitBlocker::Backup);
        }
        if !self.is_settled || !snapshot.moves.is_empty() {
            return Err(SplitBlocker::Moves);
        }
        let map = snapshot.slots.clone().unwrap_or_else(|| SlotMap::initial(self.founded));
        let mut shards = BTreeMap::new();
        for (shard, slots) in map.by_shard() {
            // A former leader may still report the shard, without bytes.
            let nodes = self.desired_replicas.get(&shard).into_iter().flatten();
            let bytes = nodes.filter_map(|node| sizes.get(node)?.shards.get(&shard)).max();
            shards.insert(shard, (slots.len(), *bytes.ok_or(SplitBlocker::Moves)?));
        }
        Ok(Measurement { map, nodes, cores, shards })
    }

    /// The cluster's memory, with the results of the last merge and the last split.
    fn updated(&self, measured: &Measurement) -> Sizing {
        let present = ChosenCount { shards: measured.count(), cores: measured.cores };
        let mut sizing = self.snapshot.sizing.clone().unwrap_or_else(|| Sizing {
            chosen: self.policy.is_count_chosen.then_some(present),
            // Only a merge leaves a shard without slots.
            is_merged: measured.shards.len() < self.desired_replicas.len(),
            ..Sizing::default()
        });
        sizing.holds.retain(|shard, hold| measured.bytes(*shard) >= hold.bytes / 2);
        let is_unmeasured = std::mem::take(&mut sizing.is_unmeasured);
        if std::mem::take(&mut sizing.is_merged) {
            sizing.chosen = Some(present);
            let sizes = measured.shards.iter().map(|(shard, (_, bytes))| (*shard, *bytes));
            for (shard, bytes) in sizes.filter(|(_, bytes)| *bytes > self.policy.bytes_max / 2) {
                let is_indivisible = sizing.holds.get(&shard).is_some_and(|h| h.is_indivisible);
                sizing.holds.insert(shard, SizeHold { bytes, is_indivisible });
            }
        } else if let Some(AutomaticSplit { from, to, .. }) = sizing.last.filter(|_| is_unmeasured)
        {
            let mut halves = [from, to].map(|shard| (measured.bytes(shard), shard));
            halves.sort_unstable();
            let [(few, _), (bytes, shard)] = halves;
            if few < few.saturating_add(bytes) / HALF_SHARE_MIN {
                sizing.holds.insert(shard, SizeHold { bytes, is_indivisible: true });
            }
        }
        sizing
    }

    fn choose(&self, measured: &Measurement, sizing: &Sizing) -> SplitOutlook {
        let SplitPolicy { bytes_min, bytes_max, .. } = self.policy;
        let (count, desired) = (measured.count(), measured.desired_shards(sizing.chosen));
        let hold = |shard: ShardId| {
            sizing.holds.get(&shard).filter(|hold| measured.bytes(shard) / 2 < hold.bytes)
        };
        let all = || measured.shards.iter().map(|(id, (slots, bytes))| (*id, *slots, *bytes));
        let large = || all().filter(|(.., bytes)| *bytes > bytes_max);
        let has_room = count < measured.limit(SIZE_SHARDS_MAX);
        let by_size = large()
            .filter(|(id, slots, _)| has_room && *slots > 1 && hold(*id).is_none())
            .max_by_key(|(id, _, bytes)| (*bytes, Reverse(*id)))
            .map(|(id, _, bytes)| (id, SplitReason::Size { bytes, bytes_max }));
        // A small shard needs no more cores. So a new cluster stays as it was founded, and can take a restore.
        let cheap_bytes = bytes_min..=CORE_SPLIT_BYTES_MAX.max(bytes_min.saturating_mul(2));
        let by_cores = all()
            .filter(|(_, slots, bytes)| {
                count < desired && *slots > 1 && cheap_bytes.contains(bytes)
            })
            .filter(|(id, ..)| hold(*id).is_none_or(|hold| !hold.is_indivisible))
            .max_by_key(|(id, slots, bytes)| (*slots, *bytes, Reverse(*id)))
            .map(|(id, ..)| {
                (id, SplitReason::Cores { cores: measured.cores, shards: count, desired })
            });
        let next = by_size.or(by_cores);
        let blocker = match (next, large().next()) {
            (Some((shard, _)), _) => self.short_of_disk(shard, measured).map(SplitBlocker::Disk),
            (None, Some((shard, ..))) if has_room => Some(SplitBlocker::Held(shard)),
            (None, Some((shard, ..))) => Some(SplitBlocker::Limit(shard)),
            (None, None) if count >= desired => None,
            (None, None) if all().all(|(.., bytes)| bytes > *cheap_bytes.end()) => {
                Some(SplitBlocker::Costly)
            }
            (None, None) => Some(SplitBlocker::Small),
        };
        SplitOutlook { desired_shards: desired, next, blocker }
    }

    /// A node of either half that may have no room for the split. Moved rows pass through both logs.
    fn short_of_disk(&self, shard: ShardId, measured: &Measurement) -> Option<u64> {
        let needed = measured.bytes(shard).saturating_mul(2).saturating_add(DISK_RESERVE);
        let halves = [shard, orders::spare(self.snapshot, &measured.map, self.founded)];
        let mut nodes =
            halves.iter().filter_map(|half| self.desired_replicas.get(half)).flatten().copied();
        nodes.find(|node| self.sizes.get(node).and_then(|n| n.disk_free_bytes) < Some(needed))
    }
}

/// Since when the cluster has been undisturbed, while this node leads the meta group.
#[derive(Debug, Default)]
pub(crate) struct SplitTimer {
    /// With the version of the slot map, because a short move of slots may pass between two rounds.
    calm_since: Option<(Instant, u64)>,
}

impl SplitTimer {
    /// Decides what to record, and whether to split. `at` is the time of day.
    pub(crate) fn decide(
        &mut self,
        now: Instant,
        at: Time,
        view: &SizingView<'_>,
    ) -> Option<Resize> {
        let earlier = self.calm_since.take();
        let measured = view.measure().ok().filter(|_| view.policy.is_on)?;
        let slots_version = measured.map.version;
        let earlier = earlier.filter(|(_, version)| *version == slots_version);
        let (since, _) = *self.calm_since.insert(earlier.unwrap_or((now, slots_version)));
        let is_calm = now.saturating_duration_since(since) >= view.policy.calm;
        let before = view.snapshot.sizing.clone();
        // An operator's choice is recorded at once, before nodes are added. Sizes count only once they are steady.
        if !is_calm && before.as_ref().is_some_and(|sizing| !sizing.is_merged) {
            return None;
        }
        let mut after = view.updated(&measured);
        let SplitOutlook { next, blocker, .. } = view.choose(&measured, &after);
        let mut split = None;
        if let Some((from, reason)) = next.filter(|_| is_calm && blocker.is_none()) {
            let halves = orders::halves(&orders::holders(&measured.map), Some(from)).ok()?;
            let to = orders::spare(view.snapshot, &measured.map, view.founded);
            let order = SlotMove { slots: halves.first()?.1, from, to };
            split = Some((order, view.desired_replicas.get(&from)?.clone()));
            after.holds.remove(&from);
            (after.last, after.is_unmeasured) =
                (Some(AutomaticSplit { at, from, to, reason }), true);
        }
        let is_new = split.is_some() || before.as_ref() != Some(&after);
        is_new.then_some(Resize { founded: view.founded, slots_version, before, after, split })
    }
}

#[cfg(test)]
#[path = "sizing_tests.rs"]
mod tests;
