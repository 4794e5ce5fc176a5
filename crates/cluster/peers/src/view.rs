//! The reachable nodes, as one node sees them, and the assignment of hashes to those nodes. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_base::{Time, splitmix};
use everspan_clock::ClockOffset;

use self::rest::Attention;
use crate::{
    health::{DelayWindow, FAST_PEERS_MIN, PeerHealth},
    messages::{Health, NodeProblem, NodeProblems, NodeUsage, SlowCause},
};

mod rest;

/// Time without an answer after which a node counts as unreachable.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// Failed heartbeats in a row after which a node counts as unreachable.
const FAILURES_MAX: u32 = 2;
/// How long a node may call this one without answering, before its address is in doubt.
const ONE_WAY_MAX: Duration = Duration::from_secs(3);

/// The nodes that take new work: they answer, have started and are not about to stop.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    alive: BTreeSet<u64>,
    /// Those that should have no leaders and brokers. Never all of them.
    slow: BTreeSet<u64>,
}

impl View {
    /// A view of these nodes.
    #[must_use]
    pub fn of(alive: impl IntoIterator<Item = u64>) -> Self {
        Self { alive: alive.into_iter().collect(), slow: BTreeSet::new() }
    }

    /// The same view, in which these nodes are slow. If all are, none counts as slow.
    #[must_use]
    pub fn with_slow(mut self, slow: impl IntoIterator<Item = u64>) -> Self {
        self.slow = slow.into_iter().filter(|node| self.has(*node)).collect();
        if self.slow == self.alive {
            self.slow.clear();
        }
        self
    }

    /// True if the view has a node, but others should lead its shards and own its task queues.
    #[must_use]
    pub fn is_slow(&self, node: u64) -> bool {
        self.slow.contains(&node)
    }

    /// True if the view has a node, and it is not slow.
    #[must_use]
    pub fn is_fit(&self, node: u64) -> bool {
        self.has(node) && !self.is_slow(node)
    }

    fn fit(&self) -> impl Iterator<Item = u64> {
        self.nodes().filter(|node| !self.is_slow(*node))
    }

    /// True if the view has a node.
    #[must_use]
    pub fn has(&self, node: u64) -> bool {
        self.alive.contains(&node)
    }

    /// The nodes, in order.
    pub fn nodes(&self) -> impl Iterator<Item = u64> {
        self.alive.iter().copied()
    }

    /// The owner of a hash, by rendezvous hashing (Thaler and Ravishankar). If a node comes or goes, only
    /// what it owns moves. Nodes with the same view agree. `None` if the view is empty, as when all nodes are
    /// about to stop.
    #[must_use]
    pub fn owner(&self, hash: u32) -> Option<u64> {
        self.fit().max_by_key(|node| weight(hash, *node))
    }

    /// The owner of part `number` of a hash. The hash's owner has part 0. The other nodes follow in the order
    /// in which they would own the hash, and then the owner comes again.
    #[must_use]
    pub fn owner_of_part(&self, hash: u32, number: u32) -> Option<u64> {
        if number == 0 || self.alive.len() < 2 {
            return self.owner(hash);
        }
        let mut nodes: Vec<u64> = self.fit().collect();
        nodes.sort_unstable_by_key(|node| std::cmp::Reverse(weight(hash, *node)));
        nodes.get(number as usize % nodes.len()).copied()
    }

    /// The number of nodes.
    #[must_use]
    pub fn count(&self) -> usize {
        self.alive.len()
    }
}

/// The weight of a node for a hash, which the node with the highest weight owns.
fn weight(hash: u32, node: u64) -> u64 {
    splitmix::mix((u64::from(hash) << 32) ^ node.wrapping_mul(splitmix::GAMMA))
}

/// What another node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The ID of its cluster; empty if it does not know it.
    pub founded: String,
    /// True if it was in a cluster before it started.
    pub is_old: bool,
    /// Its machine's clock; `None` if the answer took too long to tell.
    pub clock: Option<ClockOffset>,
    pub problems: NodeProblems,
    /// True if it does not know this node: it has not learned of it yet, or knows that it was removed.
    pub is_stranger: bool,
    /// The newest protocol that it may speak.
    pub speaks: u8,
    pub release: String,
    /// True if clients on other machines can reach it without credentials.
    pub is_open: bool,
    /// True if it allows fault injection.
    pub is_breakable: bool,
    /// Missing if the node has just started.
    pub usage: Option<NodeUsage>,
    /// Missing like the usage.
    pub health: Option<Health>,
    /// Nodes that it reaches only through a relay.
    pub relayed: Vec<u64>,
    /// A random ID of its process.
    pub process: Option<u64>,
    /// False if another process answers it under this node's number. Missing if none does.
    pub reaches_this_process: Option<bool>,
    /// Missing like the usage.
    pub setup: Option<crate::messages::NodeSetup>,
}

/// The last known state of another node.
#[derive(Debug, Default)]
struct Peer {
    replied_at: Option<Time>,
    failures: u32,
    is_open: bool,
    status: PeerStatus,
    attention: Attention,
    /// Of the heartbeats since it last rested.
    round_trips: DelayWindow,
    /// Until its first answer: when another node reported its silence, and how long that was.
    inherited_silence: Option<(Time, Duration)>,
    /// Its first call since it became unreachable.
    calls_since: Option<Time>,
}

impl Peer {
    fn is_slow(&self) -> bool {
        self.status.health.is_some_and(|health| health.gives_up_work())
    }

    fn is_reachable(&self, now: Time) -> bool {
        self.failures < FAILURES_MAX && self.replied_within(now, SILENCE_MAX)
    }

    /// A resting peer owes no reply.
    fn replied_within(&self, now: Time, time: Duration) -> bool {
        self.attention == Attention::Rests || self.replied_at.is_some_and(|at| now.since(at) < time)
    }
}

/// The last known state of all other nodes.
#[derive(Debug)]
pub(crate) struct PeerTable {
    me: u64,
    /// True if this node takes new work: it has started, and is not about to stop.
    am_open: bool,
    health: Option<Health>,
    problems: NodeProblems,
    peers: BTreeMap<u64, Peer>,
    /// Watched nodes that are late.
    late: BTreeSet<u64>,
    /// Grows when all peers must get a heartbeat.
    news: u64,
    wakes: u64,
}

impl PeerTable {
    pub(crate) fn new(me: u64, peers: impl IntoIterator<Item = u64>) -> Self {
        let peers = peers.into_iter().map(|node| (node, Peer::default())).collect();
        Self {
            me,
            am_open: false,
            health: None,
            problems: NodeProblems::default(),
            peers,
            late: BTreeSet::new(),
            news: 0,
            wakes: 0,
        }
    }

    /// Adds a node.
    pub(crate) fn know(&mut self, node: u64) {
        self.peers.entry(node).or_default();
    }

    /// Removes a node.
    pub(crate) fn forget(&mut self, node: u64) {
        self.peers.remove(&node);
    }

    pub(crate) fn open(&mut self, is_open: bool) {
        self.am_open = is_open;
    }

    /// Records a node's answer.
    pub(crate) fn record_reply(&mut self, now: Time, node: u64, is_open: bool, status: PeerStatus) {
        if let Some(peer) = self.peers.get_mut(&node) {
            let attention = Attention::Awake;
            let round_trips = std::mem::take(&mut peer.round_trips);
            *peer = Peer {
                replied_at: Some(now),
                failures: 0,
                is_open,
                status,
                attention,
                round_trips,
                ..Peer::default()
            };
        }
    }

    pub(crate) fn record_round_trip(&mut self, now: Time, node: u64, trip: Duration) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.round_trips.record(now, trip);
        }
    }

    pub(crate) fn health(&self) -> Option<Health> {
        self.health
    }

    /// Sets this node's health. Returns true if that changes whether or why it gives up its work.
    pub(crate) fn set_health(&mut self, now: Time, health: Health) -> bool {
        let has_changed = self.health.replace(health).and_then(|was| was.cause) != health.cause;
        if has_changed {
            self.news += 1;
            self.wake_all(now);
        }
        has_changed
    }

    pub(crate) fn problems(&self) -> NodeProblems {
        self.problems
    }

    pub(crate) fn problems_of(&self, node: u64) -> NodeProblems {
        self.peers.get(&node).map(|peer| peer.status.problems).unwrap_or_default()
    }

    pub(crate) fn set_problem(&mut self, now: Time, problem: NodeProblem, is_present: bool) {
        self.problems.set(problem, is_present);
        self.news += 1;
        self.wake_all(now);
    }

    /// True if this node's callers would be better off at two other nodes. A slow disk does not delay forwarded calls.
    pub(crate) fn delays_callers(&self, now: Time) -> bool {
        let cause = self.health.and_then(|health| health.slow());
        cause.is_some_and(|cause| cause != SlowCause::Disk)
            && self.view(now).fit().filter(|node| *node != self.me).count() >= FAST_PEERS_MIN
            && self.view(now).is_slow(self.me)
    }

    pub(crate) fn watched_health(&self, now: Time) -> Vec<PeerHealth> {
        let there =
            self.watched_peers(now).filter(|(_, peer)| peer.is_open && peer.is_reachable(now));
        let health = |(_, peer): (u64, &Peer)| {
            Some(PeerHealth {
                health: peer.status.health?,
                round_trip: peer.round_trips.frequent(),
            })
        };
        there.filter_map(health).collect()
    }

    /// What the reachable nodes report about themselves.
    pub(crate) fn statuses(&self, now: Time) -> BTreeMap<u64, PeerStatus> {
        self.reachable(now).map(|(node, status)| (node, status.clone())).collect()
    }

    pub(crate) fn reachable(&self, now: Time) -> impl Iterator<Item = (u64, &PeerStatus)> {
        let there = self.peers.iter().filter(move |(_, peer)| peer.is_reachable(now));
        there.map(|(node, peer)| (*node, &peer.status))
    }

    /// The unreachable nodes that answered before, and for how long each has been silent.
    pub(crate) fn silences(&self, now: Time) -> BTreeMap<u64, Duration> {
        let silent = self.peers.iter().filter(|(_, peer)| !peer.is_reachable(now));
        let own = silent.filter_map(|(node, peer)| Some((*node, now.since(peer.replied_at?))));
        own.chain(self.inherited_silences(now)).collect()
    }

    pub(crate) fn inherited_silences(&self, now: Time) -> impl Iterator<Item = (u64, Duration)> {
        self.peers.iter().filter_map(move |(node, peer)| {
            let (at, silence) = peer.inherited_silence.filter(|_| peer.failures >= FAILURES_MAX)?;
            Some((*node, silence.saturating_add(now.since(at))))
        })
    }

    /// Takes another node's word for the nodes that have never answered this process.
    pub(crate) fn inherit_silences(&mut self, now: Time, silences_ms: &BTreeMap<u64, u64>) {
        for (node, millis) in silences_ms {
            if let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.replied_at.is_none()) {
                peer.inherited_silence.get_or_insert((now, Duration::from_millis(*millis)));
            }
        }
    }

    pub(crate) fn process_of(&self, now: Time, node: u64) -> Option<u64> {
        self.peers.get(&node).filter(|peer| peer.is_reachable(now))?.status.process
    }

    /// Records a node's call. True each time that it has called for [`ONE_WAY_MAX`] without being reachable.
    pub(crate) fn record_call(&mut self, now: Time, node: u64) -> bool {
        self.peers.get_mut(&node).filter(|peer| !peer.is_reachable(now)).is_some_and(|peer| {
            peer.calls_since.get_or_insert(now);
            peer.calls_since.take_if(|since| now.since(*since) >= ONE_WAY_MAX).is_some()
        })
    }

    /// Records that a node did not answer.
    pub(crate) fn record_miss(&mut self, node: u64) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.failures += 1;
        }
    }

    /// True if a node answers, even if it is starting or about to stop.
    pub(crate) fn is_reachable(&self, now: Time, node: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_reachable(now))
    }

    pub(crate) fn view(&self, now: Time) -> View {
        let is_alive = |peer: &Peer| peer.is_open && peer.is_reachable(now);
        let others = self.peers.iter().filter(|(_, peer)| is_alive(peer)).map(|(node, _)| *node);
        let me = self.am_open.then_some(self.me);
        let slow = self.peers.iter().filter(|(_, peer)| peer.is_slow()).map(|(node, _)| *node);
        let slow_me = self.health.filter(Health::gives_up_work).map(|_| self.me);
        View::of(others.chain(me)).with_slow(slow.chain(slow_me))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: Time = Time::from_millis(1_000);

    #[test]
    fn view_omits_silent_and_stopping_nodes() {
        let mut watch = PeerTable::new(1, [2, 3]);
        assert_eq!(watch.view(T0), View::default(), "it starts");
        watch.open(true);
        assert_eq!(watch.view(T0), View::of([1]));
        watch.record_reply(T0, 2, true, PeerStatus::default());
        watch.record_reply(T0, 3, true, PeerStatus::default());
        assert_eq!(watch.view(T0), View::of([1, 2, 3]));
        watch.record_miss(2);
        assert_eq!(watch.view(T0), View::of([1, 2, 3]), "once is no proof");
        watch.record_miss(2);
        assert_eq!(watch.view(T0), View::of([1, 3]));
        let later = T0 + Duration::from_secs(48);
        assert_eq!(watch.silences(later).get(&2), Some(&Duration::from_secs(48)));
        watch.record_reply(T0 + SILENCE_MAX, 2, true, PeerStatus::default());
        assert_eq!(watch.view(T0 + SILENCE_MAX), View::of([1, 2]));
        watch.record_reply(T0 + SILENCE_MAX, 2, false, PeerStatus::default());
        watch.open(false);
        assert_eq!(watch.view(T0 + SILENCE_MAX), View::default());
    }

    #[test]
    fn slow_node_is_assigned_no_keys_unless_it_is_the_only_node() {
        let (slow, without) = (View::of([1, 2, 3]).with_slow([2]), View::of([1, 3]));
        assert!((0..99).all(|n| slow.owner_of_part(n, n % 4) == without.owner_of_part(n, n % 4)));
        assert!(slow.has(2));
        assert_eq!(View::of([2]).with_slow([2]).owner(7), Some(2));
    }

    #[test]
    fn removing_a_node_reassigns_only_the_keys_that_it_owned() {
        let (all, fewer) = (View::of([1, 2, 3]), View::of([1, 3]));
        let mut owned = [0; 4];
        for hash in 0..3_000_u32 {
            let hash = hash.wrapping_mul(0x9e37_79b9);
            let owner = all.owner(hash).unwrap_or(0);
            owned[usize::try_from(owner).unwrap_or(0)] += 1;
            let next = fewer.owner(hash).unwrap_or(0);
            assert!(owner == 2 || next == owner);
            assert_ne!(next, 2);
        }
        assert!(owned[1..].iter().all(|n| (850..1_150).contains(n)), "{owned:?}");
        assert_eq!(View::default().owner(7), None);
    }
}
