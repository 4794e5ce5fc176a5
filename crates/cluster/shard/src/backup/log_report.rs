//! Decides from the reports of the nodes' logs whether all shards have a leader, and how long shards may pause their
//! commits for a backup cut (one consistent point in all shards).

use std::{collections::BTreeMap, time::Duration};

use everspan_replication::{LogExtent, Votes};
use everspan_types::{Error, ShardId};
use serde::{Deserialize, Serialize};

/// Lowest time limit for pausing a shard's commits to create a restore point. It applies while all shards answer
/// quickly.
const HOLD_MIN: Duration = Duration::from_millis(50);
/// The time limit for pausing commits to create a restore point, as a multiple of the time that the last pause took.
const HOLD_MARGIN: u32 = 4;

/// Why a backup cut (one consistent point in all shards) cannot be taken now. A later attempt may succeed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum VoidCut {
    /// No replica leads the shard with a majority.
    #[error("shard {0} has no leader")]
    NoLeader(ShardId),
    /// The node with this number did not answer in time.
    #[error("node {0} did not respond in time")]
    Silent(u64),
    /// The shard's commits were not paused for the whole time in which the restore point was created.
    #[error("cannot pause commits on shard {0}: {1}")]
    Refused(ShardId, Error),
}

impl VoidCut {
    /// Converts this reason into an `UNAVAILABLE` error.
    #[must_use]
    pub fn into_error(self) -> Error {
        Error::unavailable(self.to_string())
    }
}

/// The log status of all shards, each read after the report was requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogReport {
    /// The log status of each shard, in order from shard 1.
    pub shards: Vec<ShardLogReport>,
}

/// The log status of a shard's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLogReport {
    pub shard: ShardId,
    /// The leader's node.
    pub leader: u64,
    /// Index of the last committed entry.
    pub index: u64,
    /// No log entry after this index changes any rows.
    pub changed_at: u64,
    /// The leader has all entries after this index.
    pub first: u64,
    /// Fingerprint of the entry from which the log is retained for the backup; 0 if unknown.
    pub kept_fingerprint: u64,
}

impl ShardLogReport {
    /// True if log entries after `index` may change rows. The empty entry of a new leader does not count.
    #[must_use]
    pub fn has_rows_after(&self, index: u64) -> bool {
        self.changed_at > index
    }
}

/// One node's report on the logs of its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLogs {
    /// The Raft term of each replica on the node.
    pub(crate) terms: Vec<(ShardId, u64)>,
    /// The shards that the node leads, each with its set of voters. During a membership change, the former set follows.
    pub(crate) led: Vec<(ShardLogReport, Vec<Vec<u64>>)>,
}

impl NodeLogs {
    /// Builds a node's report from the status of each of its Raft logs.
    #[must_use]
    pub fn new(node: u64, extents: Vec<LogExtent>) -> Self {
        let mut logs = Self::default();
        for extent in extents {
            let LogExtent { group, term, votes, first, last, changed_at, kept_fingerprint } =
                extent;
            let Ok(shard @ ShardId(1..)) = u32::try_from(group).map(ShardId) else { continue };
            logs.terms.push((shard, term));
            let led = ShardLogReport {
                shard,
                leader: node,
                index: last,
                changed_at,
                first,
                kept_fingerprint,
            };
            logs.led.extend(votes.map(|votes| (led, voter_sets(&votes))));
        }
        logs
    }

    fn term(&self, shard: ShardId) -> Option<u64> {
        let at = self.terms.binary_search_by_key(&shard, |(shard, _)| *shard).ok()?;
        self.terms.get(at).map(|(_, term)| *term)
    }
}

fn voter_sets(votes: &Votes) -> Vec<Vec<u64>> {
    let sets = [&votes.now, &votes.before].into_iter().filter(|set| !set.is_empty());
    sets.map(|set| set.iter().copied().collect()).collect()
}

impl LogReport {
    /// Combines the log reports of the nodes into one for all shards. A shard's leader counts only if a majority of
    /// voters is in its term: then no later leader had committed anything when the report began.
    ///
    /// # Errors
    /// If one of `shards` has no such leader.
    pub fn of(
        shards: impl IntoIterator<Item = ShardId>,
        reports: &BTreeMap<u64, NodeLogs>,
    ) -> Result<Self, VoidCut> {
        let term = |node: u64, shard| reports.get(&node)?.term(shard);
        let mut confirmed = BTreeMap::new();
        for (led, sets) in reports.values().flat_map(|logs| &logs.led) {
            let agrees = |node: &&u64| term(**node, led.shard) == term(led.leader, led.shard);
            if sets.iter().all(|set| set.iter().filter(agrees).count() * 2 > set.len()) {
                confirmed.insert(led.shard, *led);
            }
        }
        let led = |shard| confirmed.remove(&shard).ok_or(VoidCut::NoLeader(shard));
        Ok(Self { shards: shards.into_iter().map(led).collect::<Result<_, _>>()? })
    }
}

/// Adapts how long shards may pause their commits for the next restore point, based on how long earlier pauses took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HoldPace {
    pub(crate) max: Duration,
    /// True if the last attempt to create a restore point failed. All shards must then answer a trial request before
    /// any of them pauses its commits again.
    pub(crate) needs_rehearsal: bool,
}

impl Default for HoldPace {
    fn default() -> Self {
        Self { max: HOLD_MIN, needs_rehearsal: false }
    }
}

impl HoldPace {
    /// Adapts the time limit of commit pauses after a restore point was created. `took` is the time until all shards
    /// were paused.
    pub(crate) fn record_cut(&mut self, took: Duration, limit: Duration) {
        self.max = (took * HOLD_MARGIN).max(self.max / 4 * 3).clamp(HOLD_MIN, limit);
        self.needs_rehearsal = false;
    }

    /// Raises the time limit of commit pauses after creating a restore point failed. `took` is the time spent on
    /// pausing the shards.
    pub(crate) fn record_void(&mut self, took: Duration, limit: Duration) {
        self.max = (self.max.max(took) * 2).min(limit);
        self.needs_rehearsal = true;
    }
}
