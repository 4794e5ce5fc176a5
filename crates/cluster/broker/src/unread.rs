//! Tracks the part of a queue's backlog that is only in the shards, and when the queue has to read it.

use std::collections::{BTreeMap, BTreeSet};

use everspan_types::{ShardId, Time};
use foldhash::HashMap;

use crate::backlog::{BACKLOG_PAGE, BacklogPosition, BacklogRead, Lane};

/// Most lanes in one read of a shard.
const LANES_AT_ONCE: usize = 64;
/// Most tasks of one lane in a lane scan. A lane scan discovers lanes and does not drain them.
const LANE_SCAN_TASKS_MAX: usize = 32;
/// Fewest tasks of a lane that a read requests.
const LANE_MIN: usize = 16;
/// Most tasks of a lane that all shards together are asked for. More would be evicted, and read again.
const ALL_SHARDS_PAGE: usize = 4 * BACKLOG_PAGE;

/// Where each shard's backlog continues.
#[derive(Debug, Default)]
pub(crate) struct UnreadBacklog {
    /// Where a shard may have lanes that the queue has not seen yet.
    lane_scans: BTreeMap<ShardId, BacklogPosition>,
    /// Lanes with more tasks in a shard, and where they continue.
    lanes: BTreeMap<Lane, BTreeMap<ShardId, BacklogPosition>>,
    /// The lanes among them without any task in memory.
    drained: BTreeSet<Lane>,
    /// Reads under way, each with the first position that it may return.
    reading: HashMap<ShardId, BacklogPosition>,
    /// Shards that failed to answer, and when to retry them.
    retry: BTreeMap<ShardId, Time>,
    /// Shards that failed to answer the last time. Matching does not wait for them: they may be looking for a
    /// leader for a long time.
    silent: BTreeSet<ShardId>,
}

/// What the queue has to read before it may hand out a task.
#[derive(Debug, Default)]
pub(crate) struct Blockers {
    pub(crate) reads: Vec<BacklogRead>,
    /// True if a better task may be on its way.
    pub(crate) hold: bool,
}

impl UnreadBacklog {
    /// Assumes that every shard has tasks.
    pub(crate) fn for_all_shards(shards: &[ShardId]) -> Self {
        Self {
            lane_scans: shards.iter().map(|s| (*s, BacklogPosition::FIRST)).collect(),
            ..Self::default()
        }
    }

    /// True if a shard's task is in the part that is still to be read.
    pub(crate) fn covers(&self, shard: ShardId, position: &BacklogPosition) -> bool {
        self.lane_scans.get(&shard).is_some_and(|from| from <= position)
            || self
                .lanes
                .get(&position.lane)
                .and_then(|shards| shards.get(&shard))
                .is_some_and(|from| from <= position)
    }

    /// A lane continues at `from`. `in_memory` of its tasks are in memory.
    pub(crate) fn resume_lane(&mut self, shard: ShardId, from: BacklogPosition, in_memory: usize) {
        let at = self.lanes.entry(from.lane).or_default().entry(shard).or_insert(from);
        *at = from.min(*at);
        self.lane_holds(from.lane, in_memory);
    }

    /// The number of a lane's tasks in memory changed.
    pub(crate) fn lane_holds(&mut self, lane: Lane, in_memory: usize) {
        if in_memory > 0 {
            self.drained.remove(&lane);
        } else if self.lanes.contains_key(&lane) {
            self.drained.insert(lane);
        }
    }

    /// A lane scan continues at `from`.
    pub(crate) fn resume_lane_scan(&mut self, shard: ShardId, from: BacklogPosition) {
        let at = self.lane_scans.entry(shard).or_insert(from);
        *at = from.min(*at);
    }

    pub(crate) fn has_reads(&self) -> bool {
        !self.reading.is_empty()
    }

    /// True if a read is under way and its shard is expected to answer.
    pub(crate) fn is_reading(&self) -> bool {
        self.reading.keys().any(|shard| !self.silent.contains(shard))
    }

    /// True if there is a shard from which to read more tasks.
    pub(crate) fn is_readable(&self, now: Time) -> bool {
        let rests = |shard: &ShardId| self.retry.get(shard).is_some_and(|at| *at > now);
        self.lane_scans
            .keys()
            .chain(self.lanes.values().flat_map(BTreeMap::keys))
            .any(|s| !rests(s))
    }

    /// Stops tracking the shards that `is_kept` rejects. Returns those that had more tasks.
    pub(crate) fn keep(&mut self, is_kept: impl Fn(ShardId) -> bool) -> BTreeSet<ShardId> {
        let mut gone = BTreeSet::new();
        let mut is_kept = |shard: &ShardId| {
            let kept = is_kept(*shard);
            if !kept {
                gone.insert(*shard);
            }
            kept
        };
        // A read that is under way may end too late for this queue. So its shard counts as one with more tasks.
        for shard in self.reading.keys() {
            is_kept(shard);
        }
        self.lane_scans.retain(|shard, _| is_kept(shard));
        for shards in self.lanes.values_mut() {
            shards.retain(|shard, _| is_kept(shard));
        }
        self.lanes.retain(|_, shards| !shards.is_empty());
        self.silent.retain(|shard| is_kept(shard));
        let lanes = &self.lanes;
        self.drained.retain(|lane| lanes.contains_key(lane));
        gone
    }

    /// A shard failed to answer. Reads all of it again, but not before `at`.
    pub(crate) fn record_failure(&mut self, shard: ShardId, at: Time) {
        self.reading.remove(&shard);
        self.lane_scans.insert(shard, BacklogPosition::FIRST);
        self.retry.insert(shard, at);
        self.silent.insert(shard);
    }

    /// Reads all of a shard again, without waiting for a retry.
    pub(crate) fn restart_shard(&mut self, shard: ShardId) {
        self.retry.remove(&shard);
        self.lane_scans.insert(shard, BacklogPosition::FIRST);
    }

    /// Makes failed shards available again when their delay is over.
    pub(crate) fn expire(&mut self, now: Time) {
        self.retry.retain(|_, at| *at > now);
    }

    /// A read ended.
    pub(crate) fn record_answer(&mut self, shard: ShardId) {
        self.reading.remove(&shard);
        self.retry.remove(&shard);
        self.silent.remove(&shard);
    }

    /// True if the whole backlog is in memory.
    pub(crate) fn is_empty(&self) -> bool {
        self.lane_scans.is_empty() && self.lanes.is_empty() && self.reading.is_empty()
    }

    /// When to retry a failed shard.
    pub(crate) fn next_retry(&self) -> Option<Time> {
        let is_needed = |shard: &ShardId| {
            self.lane_scans.contains_key(shard)
                || self.lanes.values().any(|l| l.contains_key(shard))
        };
        self.retry.iter().filter(|(s, _)| is_needed(s)).map(|(_, at)| *at).min()
    }

    /// What to read before `best` may start, or before any task may if `best` is none. These are shards that
    /// may have a better priority, lanes of the same priority that have no task in memory and would miss their
    /// turn, and earlier tasks of the same lane in other shards. If there is no room for more tasks, only
    /// better priorities count. Otherwise a read would evict the tasks that it is compared with, and repeat
    /// forever.
    pub(crate) fn blockers(
        &mut self,
        now: Time,
        best: Option<&BacklogPosition>,
        has_room: bool,
    ) -> Blockers {
        let bound = best.map_or(u8::MAX, |b| b.lane.priority);
        let is_needed = |lane: &&Lane| match best {
            _ if has_room => lane.priority <= bound,
            Some(_) => lane.priority < bound,
            None => false,
        };
        let mut reading = self.reading.iter().filter(|(shard, _)| !self.silent.contains(shard));
        let hold = reading.any(|(_, from)| from.lane.priority <= bound);
        let mut blockers = Blockers { hold, reads: Vec::new() };
        let mut to_read: BTreeMap<ShardId, (Vec<Lane>, bool)> = BTreeMap::new();
        for (shard, from) in &self.lane_scans {
            if from.lane.priority <= bound {
                to_read.entry(*shard).or_default().1 = true;
            }
        }
        for lane in self.drained.iter().take_while(is_needed).take(LANES_AT_ONCE) {
            for shard in self.lanes.get(lane).into_iter().flat_map(BTreeMap::keys) {
                to_read.entry(*shard).or_default().0.push(*lane);
            }
        }
        if let Some(best) = best.filter(|_| has_room) {
            let shards = self.lanes.get(&best.lane).into_iter().flatten();
            for (shard, _) in shards.filter(|(_, from)| *from < best) {
                to_read.entry(*shard).or_default().0.push(best.lane);
            }
        }
        for (shard, (lanes, lane_scan)) in to_read {
            let is_awaited = !self.silent.contains(&shard);
            if self.reading.contains_key(&shard) {
                blockers.hold |= is_awaited;
                continue;
            }
            if self.retry.get(&shard).is_some_and(|at| *at > now) {
                continue;
            }
            blockers.hold |= is_awaited;
            blockers.reads.push(self.begin(shard, &lanes, lane_scan));
        }
        blockers
    }

    fn begin(&mut self, shard: ShardId, lanes: &[Lane], lane_scan: bool) -> BacklogRead {
        let with_lane = lanes.iter().filter_map(|lane| self.lanes.get(lane)).map(BTreeMap::len);
        let shards = with_lane.max().unwrap_or(0) + self.reading.len();
        let page = (ALL_SHARDS_PAGE / shards.max(1)).min(BACKLOG_PAGE);
        let mut positions = Vec::with_capacity(lanes.len());
        for lane in lanes {
            let Some(shards) = self.lanes.get_mut(lane) else { continue };
            positions.extend(shards.remove(&shard));
            if shards.is_empty() {
                self.lanes.remove(lane);
                self.drained.remove(lane);
            }
        }
        let lane_scan = if lane_scan { self.lane_scans.remove(&shard) } else { None };
        if let Some(least) = positions.iter().copied().chain(lane_scan).min() {
            self.reading.insert(shard, least);
        }
        let lane_limit = match (lane_scan, positions.len()) {
            (Some(_), 0) => LANE_SCAN_TASKS_MAX,
            (_, n) => (page / n.max(1)).max(LANE_MIN),
        };
        BacklogRead { shard, lanes: positions, lane_scan, lane_limit }
    }
}
