//! What a queue does as one of several partitions. It reports surplus tasks and polls, lends polls, and hands
//! shards over to other partitions.

use std::collections::BTreeSet;

use everspan_types::{Offer, ShardId, Time};

use super::{Queue, READ_BELOW};

/// What a partition has more of than it can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Surplus {
    /// This many polls wait, and there are no tasks.
    Polls(usize),
    /// At least this many tasks could start if there were polls.
    Tasks(usize),
    /// Tasks wait without polls, but cannot start now: the rate limit delays them, or their shard does not
    /// answer.
    Held,
    /// No surplus, or it is unknown until pending reads finish.
    Nothing,
}

/// What a partition hands over when another one takes its shards.
#[derive(Debug, Default, PartialEq)]
pub struct Handover {
    /// Tasks that the other partition would find late, or never, by reading their shard: sticky tasks, and
    /// tasks without a row.
    pub offers: Vec<Offer>,
    /// Shards with further tasks. The other partition must read their backlogs.
    pub shards: BTreeSet<ShardId>,
}

impl Queue {
    /// What remains after matching.
    pub(crate) fn surplus(&self, now: Time) -> Surplus {
        if self.pollers.is_waiting() {
            return match self.unread.is_reading() {
                true => Surplus::Nothing,
                false => Surplus::Polls(self.pollers.waiting_count()),
            };
        }
        if self.waiting.count() > 0 {
            let limits = &self.limits;
            let may_go = |key: &str| limits.key_ready(key) <= now;
            if limits.ready() <= now && self.waiting.next(may_go).is_some() {
                return Surplus::Tasks(self.waiting.count());
            }
        }
        // While no poll waits, nobody reads the shards' backlog.
        let has_room = self.waiting.count() < READ_BELOW;
        let is_read = self.unread.is_reading();
        if has_room && !is_read && self.limits.ready() <= now && self.unread.is_readable(now) {
            return Surplus::Tasks(1);
        }
        match self.waiting.count() == 0 && (is_read || self.unread.is_empty()) {
            true => Surplus::Nothing,
            false => Surplus::Held,
        }
    }

    /// Releases up to `count` of the oldest waiting polls. They go to another partition.
    pub(crate) fn lend(&mut self, count: usize) -> Vec<u64> {
        self.pollers.take_oldest(count)
    }

    /// Divides the queue's rates by the number of partitions.
    pub(crate) fn divide(&mut self, now: Time, partitions: u32) {
        self.limits.divide(partitions, now);
    }

    /// Drops the tasks of shards that `is_kept` rejects. Starts in flight continue.
    pub(crate) fn keep(&mut self, is_kept: impl Fn(ShardId) -> bool) -> Handover {
        let mut left = Handover { shards: self.unread.keep(&is_kept), ..Handover::default() };
        let mut offers = self.waiting.take_all(|offer| !is_kept(offer.shard));
        let gone = self.later.extract_if(.., |(_, offer)| !is_kept(offer.shard));
        offers.extend(gone.map(|(_, offer)| offer));
        for offer in offers {
            if offer.sequence == 0 || offer.sticky {
                left.offers.push(offer);
            } else {
                left.shards.insert(offer.shard);
            }
        }
        left
    }

    /// True if shards offered tasks in the last half minute.
    pub(crate) fn was_offered(&self, now: Time) -> bool {
        self.rates.iter().flatten().any(|rates| !rates.added.is_quiet(now))
    }

    /// True if starts are under way, so that polls still need replies.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        !self.starting.is_empty()
    }

    /// The rate limit of the whole queue, in tasks a second.
    #[must_use]
    pub fn rate_limit(&self) -> f64 {
        self.limits.effective().0
    }
}
