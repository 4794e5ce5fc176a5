//! Requests of a shard's replica to its Raft group.

use bytes::Bytes;

use crate::{EntryNote, Handle, Members, handle::LogCall};

/// A request of a shard's replica to its Raft group. The results come as [`crate::LogEvent`]s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogAction {
    /// Proposes a log entry in the given term. The events that report its outcome carry `seq`.
    Propose {
        term: u64,
        seq: u64,
        /// The entry's content: an encoded batch of database writes.
        data: Bytes,
    },
    /// Checks that this replica still leads. [`crate::LogEvent::Confirmed`] returns the token.
    Confirm { term: u64, token: u64 },
    /// Allows the log to drop entries up to this index, because their changes are in the database.
    Compact(u64),
    /// Transfers the leadership to the node with the given number.
    Transfer(u64),
    /// Transfers the leadership to the most up-to-date node.
    Resign,
    /// Makes the group refuse pending proposals, and start a new term once the log can be written.
    GiveUp,
    /// Follows [`Self::GiveUp`] in the given term: see [`crate::RaftNode::reelect`].
    Reelect(u64),
    /// Reports that the shard's data has been copied from another replica, as of the given log index.
    Restored(u64),
    /// Reports whether this replica's data in the database is damaged.
    SetDamaged(bool),
    /// Reports that this replica is still copying the shard's data from the given node.
    Fetching(u64),
    /// Sets the desired members of the group.
    SetMembers(Members),
    /// Attaches a note (a key and a value that followers remember for some seconds) to the group's next proposal, if
    /// that proposal has the sequence number `seq`.
    Annotate { seq: u64, note: EntryNote },
}

impl Handle {
    /// Sends a replica's request to its group.
    pub fn act(&self, group: u64, action: LogAction) {
        match action {
            LogAction::Propose { term, seq, data } => self.propose_in(group, term, seq, data),
            LogAction::Annotate { seq, note } => {
                drop(self.tx.send(LogCall::Annotate { group, seq, note }))
            }
            LogAction::Confirm { term, token } => self.confirm(group, term, token),
            LogAction::Compact(index) => self.compact(group, index),
            LogAction::Transfer(to) => self.transfer(group, to),
            LogAction::Resign => self.resign(group),
            LogAction::GiveUp => self.give_up(group),
            LogAction::Reelect(term) => drop(self.tx.send(LogCall::Reelect { group, term })),
            LogAction::Restored(index) => self.report_restored(group, index),
            LogAction::SetDamaged(is_damaged) => self.set_damaged(group, is_damaged),
            LogAction::Fetching(from) => self.fetching(group, from),
            LogAction::SetMembers(desired) => self.set_members(group, desired),
        }
    }
}
