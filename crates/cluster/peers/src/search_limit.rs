//! A limit on the search for a node that can answer a request. Pure.

use std::{ops::Add, time::Duration};

/// A node that does not lead refuses within this time. If it takes longer, it led in the meantime.
const REFUSAL_MAX: Duration = Duration::from_secs(1);

/// The limit on the search for a leader, on behalf of one request.
///
/// A leader may keep a request for as long as its caller waits. So the limit counts from the loss of that
/// leader, not from the first attempt. `T` is the time of any clock.
#[derive(Clone, Copy, Debug)]
pub struct SearchLimit<T> {
    max: Duration,
    /// Time of the last attempt.
    last_attempt: T,
    /// Since when no leader has the request.
    leaderless_since: T,
}

impl<T: Copy + PartialOrd + Add<Duration, Output = T>> SearchLimit<T> {
    /// Starts the search for a request that no node has yet. It takes at most `max`.
    pub fn new(now: T, max: Duration) -> Self {
        Self { max, last_attempt: now, leaderless_since: now }
    }

    /// Records an attempt.
    pub fn record_attempt(&mut self, now: T) {
        self.last_attempt = now;
    }

    /// Records that this node does not lead, or did not answer. Returns when the search ends.
    pub fn record_refusal(&mut self, now: T) -> T {
        if now >= self.last_attempt + REFUSAL_MAX {
            self.leaderless_since = now;
        }
        self.leaderless_since + self.max
    }
}

#[cfg(test)]
mod tests {
    use everspan_base::Time;

    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_millis(seconds * 1_000)
    }

    #[test]
    fn leader_search_timeout_counts_from_the_loss_of_the_leader() {
        let mut search_limit = SearchLimit::new(at(0), Duration::from_secs(8));
        search_limit.record_attempt(at(0));
        assert_eq!(
            search_limit.record_refusal(at(20)),
            at(28),
            "the leader had the question for 20 s"
        );
        for second in 21..28 {
            search_limit.record_attempt(at(second));
            assert_eq!(search_limit.record_refusal(at(second)), at(28), "no node leads");
        }
        search_limit.record_attempt(at(27));
        assert_eq!(search_limit.record_refusal(at(50)), at(58), "the next leader had it, too");
    }

    #[test]
    fn leader_search_deadline_is_not_extended_by_immediate_refusals() {
        let mut search_limit = SearchLimit::new(at(3), Duration::from_secs(8));
        for second in 3..11 {
            search_limit.record_attempt(at(second));
            assert_eq!(search_limit.record_refusal(at(second)), at(11));
        }
    }
}
