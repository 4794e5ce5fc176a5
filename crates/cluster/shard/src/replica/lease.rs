//! The leader's lease: until when it may answer reads without asking the other replicas.
//!
//! A leader that was cut off does not know it. Its reads are stale once another leader commits. So
//! it asks a majority to confirm its leadership. Replicas that confirm do not vote for another
//! leader until an election timeout has passed. For that time the leader may answer alone (Raft,
//! section 6.4.1). Clocks only need to run at about the same speed and to include suspended time:
//! all times here are from [`everspan_clock::monotonic_time`].

use std::{collections::VecDeque, time::Duration};

/// How long the leader lease lasts, counted from the request that a majority confirmed. Followers wait ten ticks of at
/// least 100 ms before they vote for another leader, and the first tick may be short.
const LEASE_DURATION: Duration = Duration::from_millis(700);
/// A lease with less time left than this is renewed on use.
const RENEWAL_MARGIN: Duration = Duration::from_millis(350);
/// Delay before an unanswered request to confirm the leadership is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The leader lease of one shard. `H` is an item that waits for it, such as a read.
#[derive(Debug)]
pub(crate) struct Lease<H> {
    /// True if there is no other replica, so none can take over.
    is_alone: bool,
    until: Option<Duration>,
    /// The tokens of unanswered requests to confirm the leadership, in order, and when each was sent.
    pending: VecDeque<(u64, Duration)>,
    next_token: u64,
    held: VecDeque<(Duration, H)>,
}

impl<H> Lease<H> {
    /// A lease that is always valid if the replica `is_alone`.
    #[must_use]
    pub(crate) fn new(is_alone: bool) -> Self {
        Self {
            is_alone,
            until: None,
            pending: VecDeque::new(),
            next_token: 0,
            held: VecDeque::new(),
        }
    }

    /// True if the lease covers time `now`, so that the leader may answer a read from that time without asking the
    /// other replicas.
    #[must_use]
    pub(crate) fn is_valid(&self, now: Duration) -> bool {
        self.is_alone || self.until.is_some_and(|until| now <= until)
    }

    /// Returns the token for a new request to confirm the leadership, if the lease should be renewed now.
    pub(crate) fn renew(&mut self, now: Duration) -> Option<u64> {
        let is_fresh = self.until.is_some_and(|until| now + RENEWAL_MARGIN <= until);
        let is_pending = self.pending.back().is_some_and(|(_, at)| now < *at + RETRY_DELAY);
        if self.is_alone || is_fresh || is_pending {
            return None;
        }
        self.next_token += 1;
        self.pending.push_back((self.next_token, now));
        Some(self.next_token)
    }

    /// Holds back a read or effect from time `now` until the lease covers that time.
    pub(crate) fn hold(&mut self, now: Duration, held: H) {
        self.held.push_back((now, held));
    }

    /// True if any read or effect waits for the lease to be renewed.
    #[must_use]
    pub(crate) fn holds(&self) -> bool {
        !self.held.is_empty()
    }

    /// Extends the lease after a majority has confirmed request `token`. Returns the waiting items that the lease now
    /// covers.
    pub(crate) fn confirm(&mut self, token: u64) -> Vec<H> {
        while let Some((oldest, at)) = self.pending.front().copied() {
            if oldest > token {
                break;
            }
            self.pending.pop_front();
            self.until = self.until.max(Some(at + LEASE_DURATION));
        }
        let mut released = Vec::new();
        while self.held.front().is_some_and(|(at, _)| self.until >= Some(*at)) {
            released.extend(self.held.pop_front().map(|(_, held)| held));
        }
        released
    }

    /// Removes and returns those items waiting for the lease that `is_meant` selects.
    pub(crate) fn take(&mut self, is_meant: impl Fn(&H) -> bool) -> Vec<H> {
        let all = std::mem::take(&mut self.held).into_iter();
        let (taken, kept) = all.partition::<Vec<_>, _>(|(_, held)| is_meant(held));
        self.held = kept.into();
        taken.into_iter().map(|(_, held)| held).collect()
    }

    /// Ends the lease, since the leadership is lost or about to be handed over. Returns all waiting
    /// items.
    pub(crate) fn end(&mut self) -> Vec<H> {
        self.until = None;
        self.pending.clear();
        self.held.drain(..).map(|(_, held)| held).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_is_held_until_leader_lease_covers_its_arrival_time() {
        let ms = Duration::from_millis;
        let t0 = ms(5_000);
        let mut lease = Lease::new(false);
        assert!(!lease.is_valid(t0));
        assert_eq!(lease.renew(t0), Some(1));
        assert_eq!(lease.renew(t0 + ms(50)), None, "asked already");
        lease.hold(t0 + ms(10), "near");
        lease.hold(t0 + ms(900), "far");
        assert_eq!(lease.renew(t0 + ms(900)), Some(2));
        assert_eq!(lease.confirm(1), ["near"]);
        assert!(
            lease.is_valid(t0 + LEASE_DURATION) && !lease.is_valid(t0 + LEASE_DURATION + ms(1))
        );
        assert!(lease.holds());
        lease.hold(t0 + ms(900), "given up");
        assert_eq!(lease.take(|held| *held != "far"), ["given up"]);
        assert_eq!(lease.confirm(2), ["far"]);
        assert_eq!(lease.renew(t0 + ms(1_000)), None, "fresh");
        assert_eq!(lease.renew(t0 + ms(1_300)), Some(3));
        lease.hold(t0 + ms(1_300), "late");
        assert_eq!(lease.end(), ["late"]);
        assert!(!lease.is_valid(t0 + ms(1_300)));
        assert_eq!(lease.confirm(3), Vec::<&str>::new());
    }

    #[test]
    fn lease_of_single_replica_is_always_valid() {
        let mut lease = Lease::<()>::new(true);
        assert!(lease.is_valid(Duration::ZERO));
        assert_eq!(lease.renew(Duration::ZERO), None);
    }
}
