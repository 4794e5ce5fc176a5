//! Decides from the reports of the nodes' logs whether all shards have a leader, and how long shards may pause their
//! commits for a cut.

use std::{collections::BTreeMap, time::Duration};

use everspan_replication::{LogExtent, Votes};
use everspan_types::{Error, ShardId};
use serde::{Deserialize, Serialize};

/// Limit of a hold while all shards answer quickly.
const HOLD_MIN: Duration = Duration::from_millis(50);
/// Limit of a hold, as a multiple of the time that the last one took.
const HOLD_MARGIN: u32 = 4;

/// Why there is no cut now. A later attempt may succeed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum VoidCut {
    /// Not all nodes speak the protocol.
    #[error("the cluster has nodes of an earlier release; upgrade all nodes")]
    OldNodes,
    /// No replica leads the shard with a majority.
    #[error("shard {0} has no leader")]
    NoLeader(ShardId),
    /// The node with this number did not answer in time.
    #[error("node {0} did not respond in time")]
    Silent(u64),
    /// The shard was not held from the start of the cut to its end.
    #[error("cannot pause commits on shard {0}: {1}")]
    Refused(ShardId, Error),
}

impl VoidCut {
    /// The reason as `UNAVAILABLE`.
    #[must_use]
    pub fn into_error(self) -> Error {
        Error::unavailable(self.to_string())
    }
}

/// The logs of all shards, each as of a moment after the report began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSurvey {
    /// In order from shard 1.
    pub shards: Vec<SurveyedShard>,
}

/// The log of a shard's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyedShard {
    pub shard: ShardId,
    /// The leader's node.
    pub leader: u64,
    /// Index of the last committed entry.
    pub index: u64,
    /// No entry after this index has rows.
    pub changed_at: u64,
    /// The leader has all entries after this index.
    pub first: u64,
    /// Fingerprint of the entry from which the log keeps its entries; 0 if unknown.
    pub kept_fingerprint: u64,
}

impl SurveyedShard {
    /// True if entries after `index` may have rows. The empty entry of a new leader is no change.
    #[must_use]
    pub fn has_rows_after(&self, index: u64) -> bool {
        self.changed_at > index
    }
}

/// One node's part of a report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLogs {
    /// The term of each of its replicas.
    pub(crate) terms: Vec<(ShardId, u64)>,
    /// The shards that it leads, each with its voters, and the former ones while they change.
    pub(crate) led: Vec<(SurveyedShard, Vec<Vec<u64>>)>,
}

impl NodeLogs {
    /// The report of a node with these logs.
    #[must_use]
    pub fn new(node: u64, extents: Vec<LogExtent>) -> Self {
        let mut logs = Self::default();
        for extent in extents {
            let LogExtent { group, term, votes, first, last, changed_at, kept_fingerprint } =
                extent;
            let Ok(shard @ ShardId(1..)) = u32::try_from(group).map(ShardId) else { continue };
            logs.terms.push((shard, term));
            let led = SurveyedShard {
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

impl LogSurvey {
    /// Combines the reports of nodes. A leader counts if a majority is in its term: then no later leader had committed
    /// anything when the report began.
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

/// Chooses the limit of the next hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HoldPace {
    pub(crate) max: Duration,
    /// True if the last cut was void. All shards must then answer once before any is held again.
    pub(crate) needs_rehearsal: bool,
}

impl Default for HoldPace {
    fn default() -> Self {
        Self { max: HOLD_MIN, needs_rehearsal: false }
    }
}

impl HoldPace {
    /// Records a cut for which all shards were held after so long.
    pub(crate) fn record_cut(&mut self, took: Duration, limit: Duration) {
        self.max = (took * HOLD_MARGIN).max(self.max / 4 * 3).clamp(HOLD_MIN, limit);
        self.needs_rehearsal = false;
    }

    /// Records a void cut, whose hold took so long.
    pub(crate) fn record_void(&mut self, took: Duration, limit: Duration) {
        self.max = (self.max.max(took) * 2).min(limit);
        self.needs_rehearsal = true;
    }
}
