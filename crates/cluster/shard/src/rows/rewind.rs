//! The rows about a rewind: a restore, a promotion or a recovery, by which runs may have lost their last events.

use std::time::Duration;

use everspan_broker::CacheId;
use everspan_types::{EnvelopeError, Poller, RunId, Time, decode, encode};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
/// How far the clock that put the timestamp into a run ID may have been ahead of this node's clock.
pub(crate) const SKEW_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Most worker caches that a run remembers as having dropped it since a rollback. A forgotten one gets another eviction
/// task.
const CACHES_MAX: usize = 256;
/// Once a run remembers this many worker caches, it no longer tells workers apart by their connection. A proxy may open
/// a connection for each poll.
const CONNECTIONS_MAX: usize = 64;

/// The last rewind (rollback) of this shard, or of a shard from which it got runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rewind {
    /// All runs that the rollback may have affected began at or before this time. The time grows with each rollback,
    /// and so identifies it.
    pub(crate) until: Time,
    /// When this shard itself last recorded a rollback.
    pub(crate) recorded_at: Time,
}

impl Rewind {
    /// True if a worker may have cached events of this run that the rollback has lost.
    pub(crate) fn affects(self, now: Time, run: RunId) -> bool {
        // The ID of an imported run may have random bits in place of a time.
        let began = time_in(run);
        began <= self.until || began > now + SKEW_MAX || run.0.get_version_num() != 7
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        encode(VERSION, &self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}

/// The time in a run ID of version 7. Unlike the start time of a run, neither a reset nor skipped time changes it.
pub(crate) fn time_in(run: RunId) -> Time {
    Time::from_nanos((run.0.as_u64_pair().0 >> 16).saturating_mul(1_000_000))
}

/// The worker caches that have dropped a run since the shard's last rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CleanCaches {
    /// Identifies the rollback since which these caches have dropped the run, by its [`Rewind::until`].
    since: Time,
    /// The worker caches that have dropped the run, oldest first.
    caches: Vec<CacheId>,
}

impl CleanCaches {
    /// Identifies the cache of the worker that sent a poll.
    pub(crate) fn identify(&self, rewind: Rewind, poller: &Poller) -> CacheId {
        match self.since == rewind.until && self.caches.len() >= CONNECTIONS_MAX {
            true => CacheId::across_connections(poller),
            false => CacheId::of(poller),
        }
    }

    pub(crate) fn has(&self, rewind: Rewind, cache: CacheId) -> bool {
        self.since == rewind.until && self.caches.contains(&cache)
    }

    pub(crate) fn add(&mut self, rewind: Rewind, cache: CacheId) {
        if std::mem::replace(&mut self.since, rewind.until) != rewind.until {
            self.caches.clear();
        }
        self.caches.retain(|other| *other != cache);
        if self.caches.len() >= CACHES_MAX {
            self.caches.remove(0);
        }
        self.caches.push(cache);
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}

/// Why the runs of a shard must check what they wait for. Each cause includes the checks of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum SweepCause {
    /// All shards went back to the same restore point.
    #[default]
    Restore,
    /// Some shard has lost runs or messages.
    Loss,
    /// This shard has lost runs or messages, and must tell the others.
    OwnLoss,
}

impl SweepCause {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        encode(VERSION, &self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}
