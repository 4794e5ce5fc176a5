//! A task queue's status reports.

use everspan_proto::enums::RateLimitSource;
use everspan_types::{PRIORITY_LAST, Time, wire};
use foldhash::HashSet;
use serde::{Deserialize, Serialize};

use super::Queue;
use crate::pollers::PollerInfo;

/// The state of a queue. Its backlog counts only tasks in memory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueStatus {
    /// Pollers of the last five minutes, latest first.
    pub pollers: Vec<PollerInfo>,
    /// Tasks a second added and handed out, over the last 30 s, by priority key: index 0 is priority 1. `None`
    /// for priorities without any task so far.
    pub rates: [Option<(f64, f64)>; PRIORITY_LAST as usize],
    /// True if the rate limit delayed tasks in the last 30 s.
    pub is_rate_limited: bool,
    /// The rate limit in force, in tasks a second.
    pub rate_limit: f64,
    /// The source of the rate limit.
    #[serde(with = "wire::enumeration")]
    pub rate_limit_source: RateLimitSource,
}

impl QueueStatus {
    /// Adds the status of another partition of the same queue.
    pub fn add(&mut self, other: QueueStatus) {
        self.pollers.extend(other.pollers);
        self.pollers.sort_by_key(|p| std::cmp::Reverse(p.last_access));
        let mut seen = HashSet::default();
        self.pollers.retain(|p| seen.insert(p.identity.clone()));
        for (mine, theirs) in self.rates.iter_mut().zip(other.rates) {
            *mine = match (*mine, theirs) {
                (Some(mine), Some(theirs)) => Some((mine.0 + theirs.0, mine.1 + theirs.1)),
                (mine, theirs) => mine.or(theirs),
            };
        }
        self.is_rate_limited |= other.is_rate_limited;
        // Workers send their rate with each poll, so only the partition that got the poll knows it.
        if other.rate_limit < self.rate_limit {
            (self.rate_limit, self.rate_limit_source) = (other.rate_limit, other.rate_limit_source);
        }
    }
}

impl Queue {
    /// The state of the queue.
    #[must_use]
    pub fn status(&self, now: Time) -> QueueStatus {
        let mut rates = [None; PRIORITY_LAST as usize];
        for (out, rates) in rates.iter_mut().zip(&self.rates) {
            *out = rates.as_ref().map(|r| (r.added.per_second(now), r.dispatched.per_second(now)));
        }
        let (rate_limit, rate_limit_source) = self.limits.effective();
        QueueStatus {
            pollers: self.pollers.recent(now),
            rates,
            is_rate_limited: self.limited.per_second(now) > 0.0,
            rate_limit,
            rate_limit_source,
        }
    }
}
