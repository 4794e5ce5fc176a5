//! Tracks the write counts of other nodes' logs, to detect a log that was rolled back. Pure.
//!
//! Each log counts its synced writes. Each Raft message has the sender's count, and the highest count that the sender
//! has seen of the receiver. They travel in the two fields for election priorities. All replicas have priority 0, so
//! raft-rs decides the same whatever those hold.

use std::collections::BTreeMap;

use everspan_base::{
    EnvelopeError, decode, encode,
    incarnation::{former, node_of},
};
use raft::eraftpb::Message;

const VERSION: u8 = 1;

/// What this node knows about another node's current log: its replica ID, and the write counts that the two have
/// exchanged.
#[derive(Clone, Copy, Debug, Default)]
struct PeerLog {
    id: u64,
    writes: u64,
    /// The highest count of this log's synced writes that the peer may have been sent. A count is stored before it is
    /// sent.
    sent_max: u64,
    /// True once a message from the peer has arrived since this log was opened. Until then `sent_max` does not rise, so
    /// a rolled-back log cannot catch up with the count that the peer has seen.
    has_answered: bool,
    /// The value of `has_answered` when the write counts were last encoded for the disk. The peer's first message may
    /// arrive while they are being written.
    is_recorded: bool,
}

/// What a received message shows about lost logs: whether its sender or receiver ID is outdated, or this node's log was
/// rolled back.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Testimony {
    Consistent,
    /// The message was addressed to the replica ID that this node had before it lost its log.
    ToFormer,
    /// The message comes from the replica ID that the sending node had before it lost its log.
    FromFormer,
    /// This node's log has lost writes. The text explains the evidence.
    Amnesia(String),
}

#[derive(Debug)]
pub(crate) struct Witness {
    me: u64,
    /// True if the log counts its synced writes, so that peers can detect a rollback. False until the cluster has
    /// recorded its protocol.
    pub(crate) is_counting: bool,
    pub(crate) writes: u64,
    /// The state of each peer's log, by node number.
    peers: BTreeMap<u64, PeerLog>,
}

impl Witness {
    /// Loads the counts of synced writes by which the replica `me` detects rolled-back logs. `record` is the last
    /// result of [`Witness::next_record`] that was written, if any.
    pub(crate) fn open(me: u64, record: Option<&[u8]>) -> Result<Self, EnvelopeError> {
        let stored = record.map(|raw| decode(VERSION, raw)).transpose()?;
        let (writes, peers): (u64, Vec<(u64, u64, u64)>) = stored.unwrap_or_default();
        let peer = |(id, writes, sent_max)| {
            (node_of(id), PeerLog { id, writes, sent_max, ..PeerLog::default() })
        };
        let peers = peers.into_iter().map(peer).collect();
        Ok(Self { me, is_counting: record.is_some(), writes, peers })
    }

    /// Encodes the counts of synced writes, of this log and of its peers, that the log's next write must store.
    pub(crate) fn next_record(&mut self) -> Vec<u8> {
        self.peers.values_mut().for_each(|peer| peer.is_recorded = peer.has_answered);
        let next = self.writes + 1;
        let stored = |peer: &PeerLog| {
            (peer.id, peer.writes, if peer.has_answered { next } else { peer.sent_max })
        };
        encode(VERSION, &(next, self.peers.values().map(stored).collect::<Vec<_>>()))
    }

    /// Counts one synced write of this log. Call it once the result of [`Witness::next_record`] is on disk.
    pub(crate) fn count_write(&mut self) {
        self.writes += 1;
        for peer in self.peers.values_mut().filter(|peer| peer.is_recorded) {
            peer.sent_max = self.writes;
        }
    }

    /// True if the log must write once more before a peer may be sent the log's current count of synced writes.
    pub(crate) fn needs_write(&self) -> bool {
        self.peers.values().any(|peer| peer.has_answered && peer.sent_max < self.writes)
    }

    /// The latest known replica ID of a node. The ID changes each time that the node loses its log and rejoins.
    pub(crate) fn id_of(&self, node: u64) -> u64 {
        if node == node_of(self.me) {
            return self.me;
        }
        self.peers.get(&node).map_or(node, |peer| peer.id)
    }

    /// Converts a replica ID to the node number that callers outside the log use. For an ID from before the node lost
    /// its log, it returns [`former`] of that node.
    pub(crate) fn name_of(&self, id: u64) -> u64 {
        let node = node_of(id);
        if id < self.id_of(node) { former(node) } else { node }
    }

    pub(crate) fn writes_of(&self, node: u64) -> u64 {
        self.peers.get(&node).map_or(0, |peer| peer.writes)
    }

    /// Records a peer's replica ID. Returns true if it replaces an older ID, which means that the peer has lost its log
    /// and rejoined.
    pub(crate) fn learn(&mut self, id: u64) -> bool {
        let node = node_of(id);
        if id == node || node == node_of(self.me) || id <= self.id_of(node) {
            return false;
        }
        self.peers.insert(node, PeerLog { id, ..PeerLog::default() });
        true
    }

    /// The replica IDs of the peers from which no message has arrived since the log was opened.
    pub(crate) fn unanswered_peers(&self) -> impl Iterator<Item = u64> {
        self.peers.values().filter(|peer| !peer.has_answered).map(|peer| peer.id)
    }

    /// Resets the known write counts of all peers to 0, so that none is suspected of having lost writes.
    pub(crate) fn forget_counts(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.writes = 0);
    }

    /// Adds two counts of synced writes to an outgoing message: this log's, and the highest one seen from the receiver.
    /// They reveal a rolled-back log.
    pub(crate) fn stamp(&self, message: &mut Message) {
        let peer = self.peers.get(&node_of(message.to));
        let Some(peer) = peer.filter(|peer| peer.id == message.to) else { return };
        message.deprecated_priority = peer.writes;
        if peer.has_answered {
            message.priority = i64::try_from(peer.sent_max).unwrap_or(0);
        }
    }

    /// Checks a received message for an outdated replica ID or a sign that this log was rolled back, and records the
    /// sender's count of synced writes. Call [`Witness::learn`] with the sender first.
    pub(crate) fn hear(&mut self, message: &Message) -> Testimony {
        let (id, node) = (message.from, node_of(message.from));
        if message.to < self.me {
            return Testimony::ToFormer;
        }
        if message.to > self.me {
            return Testimony::Amnesia(format!(
                "node {node} has seen this node rejoin with a newer data directory"
            ));
        }
        let peer = self.peers.entry(node).or_insert(PeerLog { id, ..PeerLog::default() });
        if id < peer.id {
            return Testimony::FromFormer;
        }
        let (own, seen) = (peer.sent_max, message.deprecated_priority);
        if seen > own {
            return Testimony::Amnesia(format!(
                "the log is an older copy: it has reported write {own}, but node {node} has seen write {seen}"
            ));
        }
        peer.has_answered = true;
        peer.writes = peer.writes.max(u64::try_from(message.priority).unwrap_or(0));
        Testimony::Consistent
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_base::{golden::RecordKind, incarnation::replica_id};

    use super::*;

    fn send(from: &Witness, to: &mut Witness) -> Testimony {
        let mut message =
            Message { from: from.me, to: from.id_of(node_of(to.me)), ..Message::default() };
        from.stamp(&mut message);
        to.learn(from.me);
        to.hear(&message)
    }

    fn write(witness: &mut Witness) -> Vec<u8> {
        let record = witness.next_record();
        witness.count_write();
        record
    }

    #[test]
    fn peer_detects_rolled_back_log_despite_later_writes_and_restarts() {
        let [mut one, mut two] = [1, 2].map(|id| Witness::open(id, None).unwrap());
        send(&one, &mut two);
        let (older, latest) = (write(&mut two), write(&mut two));
        send(&two, &mut one);
        for (record, is_whole) in [(latest, true), (older, false)] {
            let mut one = Witness::open(1, Some(&one.next_record())).unwrap();
            let mut two = Witness::open(2, Some(&record)).unwrap();
            for _ in 0..5 {
                two = Witness::open(2, Some(&write(&mut two))).unwrap();
            }
            assert_eq!(send(&two, &mut one), Testimony::Consistent);
            assert_eq!(send(&one, &mut two) == Testimony::Consistent, is_whole);
        }
    }

    #[test]
    fn peer_that_connects_during_a_write_is_sent_only_durable_write_counts() {
        let [mut one, mut two] = [1, 2].map(|id| Witness::open(id, None).unwrap());
        let record = two.next_record();
        send(&one, &mut two);
        two.count_write();
        send(&two, &mut one);
        let mut restarted = Witness::open(2, Some(&record)).unwrap();
        assert_eq!(send(&one, &mut restarted), Testimony::Consistent);
    }

    #[test]
    fn messages_to_or_from_the_old_id_of_a_rejoined_node_are_detected() {
        let [mut one, mut old, mut new] =
            [1, 2, replica_id(2, 1)].map(|id| Witness::open(id, None).unwrap());
        assert_eq!(send(&one, &mut new), Testimony::ToFormer);
        assert!(one.learn(new.me) && !one.learn(old.me));
        assert_eq!(send(&one, &mut new), Testimony::Consistent);
        assert_eq!(send(&old, &mut one), Testimony::FromFormer);
        assert!(matches!(send(&one, &mut old), Testimony::Amnesia(_)));
        assert_eq!([old.me, new.me].map(|id| one.name_of(id)), [former(2), 2]);
    }

    #[test]
    fn golden_log_write_counts_encoding_is_unchanged() {
        let (mut witness, id) = (Witness::open(1, None).unwrap(), replica_id(2, 3));
        witness.hear(&Message { from: id, to: 1, priority: 9, ..Message::default() });
        let rows = vec![(b"witness".to_vec(), witness.next_record())];
        let manifest_dir = env!("CARGO_MANIFEST_DIR");
        RecordKind { manifest_dir, name: "witness", version: VERSION }.check(
            &(1, id, 9),
            &rows,
            |rows| {
                Witness::open(1, Some(&rows[0].1))
                    .map(|read| (read.writes, read.id_of(2), read.writes_of(2)))
            },
        );
    }
}
