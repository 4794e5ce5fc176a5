//! The part of a [`RaftNode`] that follows the incarnations of other nodes, and notices that its own log has lost
//! writes. `docs/internals/incarnations.md` says why this is safe.

use everspan_base::incarnation::node_of;
use raft::eraftpb::{Message, MessageType};
use raft_engine::{Engine, LogBatch, env::FileSystem};

use super::RaftNode;
use crate::{
    error::{Error, Result},
    group::{ELECTION_TICKS, HEARTBEAT_TICKS},
    witness::{Testimony, Witness},
};

/// The group ID of records and messages that concern the whole log, not one group.
const WHOLE_LOG: u64 = u64::MAX;
const WITNESS: &[u8] = b"witness";
/// Ticks after its start during which a log asks its peers how many of its disk writes they have seen, to detect that
/// it was rolled back. Later, Raft's own messages carry that count.
const INQUIRY_TICKS: usize = 3 * ELECTION_TICKS;

pub(super) fn read_witness<F: FileSystem>(me: u64, engine: &Engine<F>) -> Result<Witness> {
    Witness::open(me, engine.get(WHOLE_LOG, WITNESS).as_deref())
        .map_err(|e| Error::Corrupt(format!("its count of writes is not readable: {e}")))
}

impl<F: FileSystem> RaftNode<F> {
    /// Sets the replica IDs of the nodes that have rejoined after losing their logs. Leaders then replace those nodes'
    /// old replicas. From the first call on, the log counts its writes.
    pub fn set_incarnations(&mut self, ids: &[u64]) {
        self.witness.is_counting = true;
        ids.iter().for_each(|id| self.learn_incarnation(*id));
    }

    /// The reason why this log may have lost votes or entries, or `None`. With a reason, the log neither accepts nor
    /// sends messages, and the node must rejoin with an empty log and a new replica ID.
    #[must_use]
    pub fn amnesia(&self) -> Option<&str> {
        self.amnesia.as_deref()
    }

    /// The number of synced writes that a node's log (this one's or a peer's) is known to have made. Only a count
    /// stored on this node's disk is returned, because only that survives a crash.
    #[must_use]
    pub fn stored_writes_of(&self, node: u64) -> u64 {
        let count = |stored: Witness| {
            if node == self.id() { stored.writes } else { stored.writes_of(node) }
        };
        read_witness(self.id, &self.engine).map_or(0, count)
    }

    fn learn_incarnation(&mut self, id: u64) {
        if self.witness.learn(id) {
            let groups: Vec<u64> = self.groups.keys().copied().collect();
            groups.into_iter().for_each(|group| self.keep_awake(group));
        }
    }

    /// Adds to a batch the numbers of synced writes of this log and its peers' logs, which reveal a rolled-back log.
    /// Returns false if the log does not count its writes yet.
    pub(super) fn put_count(&mut self, batch: &mut LogBatch) -> Result<bool> {
        if self.witness.is_counting {
            batch.put(WHOLE_LOG, WITNESS.to_vec(), self.witness.next_record())?;
        }
        Ok(self.witness.is_counting)
    }

    /// Writes and syncs a batch, and increments the write count by which peers detect a rolled-back log.
    pub(super) fn write_counted(&mut self, batch: &mut LogBatch) -> Result<usize> {
        let is_counted = self.put_count(batch)?;
        let size = self.guarded(|engine| engine.write(batch, true))?;
        if is_counted {
            self.witness.count_write();
        }
        Ok(size)
    }

    /// Checks a received message for an outdated sender or receiver ID, and for a sign that this log has lost writes.
    /// Returns true if the message's group should handle it.
    pub(super) fn admits(&mut self, group: u64, message: &Message) -> Result<bool> {
        let (kind, from, to) = (message.get_msg_type(), message.from, message.to);
        if node_of(to) != self.id() || kind == MessageType::MsgPropose {
            return Err(Error::Raft(format!("{kind:?} from {from} to {to} is not for this node")));
        }
        if let Some(reason) = &self.amnesia {
            return Err(Error::Corrupt(reason.clone()));
        }
        self.learn_incarnation(from);
        match self.witness.hear(message) {
            Testimony::Amnesia(reason) => return Err(self.record_amnesia(reason)),
            Testimony::Consistent if group != WHOLE_LOG => return Ok(true),
            _ if group == WHOLE_LOG && kind == MessageType::MsgHeartbeatResponse => {}
            // The answer has the IDs and counts that this node knows.
            _ => self.notify(self.witness.id_of(node_of(from)), MessageType::MsgHeartbeatResponse),
        }
        Ok(false)
    }

    pub(crate) fn record_amnesia(&mut self, reason: String) -> Error {
        Error::Corrupt(self.amnesia.get_or_insert(reason).clone())
    }

    /// Shortly after the start, while this node still withholds its votes, asks peers how many of its disk writes they
    /// have seen, to detect a rolled-back log. Idle (sleeping) groups send no messages that would carry that count.
    pub(super) fn inquire(&mut self) {
        let is_due = self.ticks < INQUIRY_TICKS && self.ticks.is_multiple_of(HEARTBEAT_TICKS);
        if is_due && self.witness.is_counting {
            let peers: Vec<u64> = self.witness.unanswered_peers().collect();
            peers.into_iter().for_each(|id| self.notify(id, MessageType::MsgHeartbeat));
        }
    }

    fn notify(&mut self, to: u64, kind: MessageType) {
        let mut message = Message { from: self.id, to, ..Message::default() };
        message.set_msg_type(kind);
        self.outbox.push((WHOLE_LOG, message));
    }
}
