//! Decides which nodes get heartbeats, so that their number does not grow with the cluster. Pure.
//!
//! The nodes form a ring, in the order of their numbers. Each node *watches* the next two that answer. Its other
//! peers *rest*: they count as reachable, and get a heartbeat only now and then.
//!
//! ```text
//! 1 ── every 200 ms ──▶ 2, 3     3 is late
//! 1 ── at once ───────▶ 4, 5, …  "3 is late"
//! 4, 5, … ────────────▶ 3        until it answers; without an answer, all drop it at about the same time
//! ```
//!
//! No node relies on another's report: a report only makes it send heartbeats of its own. So does a broken connection.
//! A peer never rests while it is unreachable or slow, starts or stops, or while this node starts or stops.

use std::{collections::BTreeSet, time::Duration};

use everspan_base::Time;

use super::{DelayWindow, Peer, PeerTable};

/// Nodes that each node watches. With three nodes, all watch each other.
const WATCHED: usize = 2;
/// Time without an answer after which a watched node is reported as late.
const LATE_AFTER: Duration = Duration::from_millis(700);
/// Interval between a node's heartbeats to resting peers, one at a time. They find a broken link that no call
/// uses.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Whether a peer gets heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Attention {
    #[default]
    Awake,
    Rests,
    /// It rested, and has not answered since.
    Woken,
}

impl Peer {
    fn is_late(&self, now: Time) -> bool {
        self.failures > 0 || !self.replied_within(now, LATE_AFTER)
    }

    fn is_well(&self, now: Time) -> bool {
        self.is_open && !self.status.is_stranger && !self.is_late(now) && !self.is_slow()
    }
}

impl PeerTable {
    /// The next nodes on the ring, up to the last of the [`WATCHED`] that are well.
    pub(super) fn watched_peers(&self, now: Time) -> impl Iterator<Item = (u64, &Peer)> {
        let ring = self.peers.range(self.me..).chain(self.peers.range(..self.me));
        let mut well = 0;
        ring.map(|(node, peer)| (*node, peer)).take_while(move |(_, peer)| {
            let is_watched = well < WATCHED;
            well += usize::from(peer.is_well(now));
            is_watched
        })
    }

    /// Wakes the peers that this node must watch now, and all of them if there is news. Call it after each change,
    /// and while a heartbeat waits for its answer.
    pub(crate) fn review(&mut self, now: Time) {
        let watched: Vec<(u64, bool)> =
            self.watched_peers(now).map(|(node, peer)| (node, peer.is_late(now))).collect();
        let late: BTreeSet<u64> =
            watched.iter().filter(|(_, is_late)| *is_late).map(|(node, _)| *node).collect();
        if !late.is_subset(&self.late) || !self.am_open {
            self.news += 1;
            self.wake_all(now);
        }
        self.late = late;
        for (node, _) in watched {
            self.wake(now, node);
        }
    }

    /// The watched nodes that are late, for a heartbeat, and the number of that news.
    pub(crate) fn news(&self) -> (Vec<u64>, u64) {
        (self.late.iter().copied().collect(), self.news)
    }

    /// Lets a peer rest that has answered a heartbeat with this number of `news`, if nothing speaks against that.
    /// Returns the time until its next heartbeat.
    pub(crate) fn rest(&mut self, now: Time, node: u64, news: u64) -> Option<Duration> {
        if !self.am_open
            || news != self.news
            || self.watched_peers(now).any(|(other, _)| other == node)
        {
            return None;
        }
        self.peers.get_mut(&node).filter(|peer| peer.is_well(now))?.attention = Attention::Rests;
        let nanos = |count: usize| PROBE_INTERVAL.as_secs() * count as u64 * 1_000_000_000;
        let (round, offset) = (nanos(self.peers.len()), nanos(self.peers.range(..node).count()));
        Some(Duration::from_nanos(round - (now.as_nanos() % round + offset) % round))
    }

    /// True if a peer gets no heartbeats now.
    pub(crate) fn rests(&self, node: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.attention == Attention::Rests)
    }

    /// Ends a peer's rest. Its silence counts from now.
    pub(crate) fn wake(&mut self, now: Time, node: u64) {
        let resting = self.peers.get_mut(&node).filter(|peer| peer.attention == Attention::Rests);
        let Some(peer) = resting else { return };
        peer.replied_at = Some(now);
        peer.attention = Attention::Woken;
        peer.round_trips = DelayWindow::default();
        self.wakes += 1;
    }

    /// Ends the rest of a peer that may have failed. It counts as late until it answers.
    pub(crate) fn suspect(&mut self, now: Time, node: u64) {
        self.wake(now, node);
        let woken = self.peers.get_mut(&node).filter(|peer| peer.attention == Attention::Woken);
        let Some(peer) = woken else { return };
        let late = u64::try_from(LATE_AFTER.as_nanos()).unwrap_or(u64::MAX);
        let since = Time::from_nanos(now.as_nanos().saturating_sub(late));
        peer.replied_at = peer.replied_at.min(Some(since));
    }

    /// Ends the rest of all peers.
    pub(crate) fn wake_all(&mut self, now: Time) {
        for node in self.peers.keys().copied().collect::<Vec<_>>() {
            self.wake(now, node);
        }
    }

    /// How often a rest has ended.
    pub(crate) fn wakes(&self) -> u64 {
        self.wakes
    }

    /// True if a peer that rested has neither answered nor become unreachable since.
    pub(crate) fn awaits_woken(&self, now: Time) -> bool {
        self.peers.values().any(|peer| peer.attention == Attention::Woken && peer.is_reachable(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::{PeerStatus, SILENCE_MAX};

    const T0: Time = Time::from_millis(10_000);

    /// All awake peers answer, except the `silent` ones, and rest if they may. Returns the awake ones.
    fn round(table: &mut PeerTable, now: Time, silent: &[u64]) -> Vec<u64> {
        let awake = |table: &PeerTable| -> Vec<u64> {
            table.peers.keys().copied().filter(|node| !table.rests(*node)).collect()
        };
        let answering: Vec<u64> =
            awake(table).into_iter().filter(|n| !silent.contains(n)).collect();
        let (_, news) = table.news();
        for node in &answering {
            table.record_reply(now, *node, true, PeerStatus::default());
        }
        table.review(now);
        for node in answering {
            table.rest(now, node, news);
        }
        awake(table)
    }

    fn calm(me: u64, nodes: u64) -> PeerTable {
        let mut table = PeerTable::new(me, (1..=nodes).filter(|node| *node != me));
        table.open(true);
        round(&mut table, T0, &[]);
        table
    }

    #[test]
    fn idle_node_sends_heartbeats_to_only_two_peers_at_any_cluster_size() {
        for nodes in [3, 9, 30, 100] {
            let mut table = calm(nodes - 1, nodes);
            let later = T0 + 100 * SILENCE_MAX;
            assert_eq!(round(&mut table, later, &[]), [1, nodes]);
            assert_eq!(table.view(later).count() as u64, nodes);
        }
    }

    #[test]
    fn all_nodes_mark_a_silent_node_unreachable_when_the_peer_monitoring_it_does() {
        let (mut watcher, mut other) = (calm(1, 9), calm(5, 9));
        let (late, gone) = (T0 + LATE_AFTER, T0 + SILENCE_MAX);
        assert_eq!(round(&mut watcher, late, &[2]).len(), 8, "all get the news");
        assert_eq!(watcher.news().0, [2]);
        assert_eq!(round(&mut watcher, late, &[2]), [2, 3, 4]);
        other.suspect(late, 2);
        assert!(other.is_reachable(late, 2) && other.awaits_woken(late));
        assert_eq!(round(&mut other, gone, &[2]), [2, 6, 7]);
        assert!(!watcher.is_reachable(gone, 2) && !other.is_reachable(gone, 2));
        assert!(other.news().0.is_empty(), "only watchers report");
    }

    #[test]
    fn failed_node_is_reported_even_if_the_peers_monitoring_it_fail_too() {
        let (mut table, silent) = (calm(1, 9), [2, 3, 4]);
        for step in 1..=2 {
            round(&mut table, T0 + step * LATE_AFTER, &silent);
        }
        assert_eq!(table.news().0, silent);
    }

    #[test]
    fn stopping_node_sends_heartbeats_to_all_peers() {
        let mut table = calm(1, 9);
        table.open(false);
        table.review(T0);
        assert_eq!(round(&mut table, T0, &[]).len(), 8);
    }
}
