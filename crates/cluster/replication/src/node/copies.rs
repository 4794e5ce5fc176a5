//! Starts and ends the copying of a shard's data to a replica that lags too far to catch up from the log.
//!
//! A node copies a few shards at a time, so each copy is short, and a restart loses little. The leader renews its offer
//! to a waiting replica every few seconds. The copy thus begins at a recent index, however long it has waited.

use everspan_base::incarnation::node_of;
use raft::{
    StateRole,
    eraftpb::{Message, MessageType, Snapshot},
};
use raft_engine::env::FileSystem;

use super::{PendingInput, RaftNode, retention::RetentionBug};
use crate::{
    error::Result,
    event::LogEvent,
    group::{ELECTION_TICKS, RaftGroup},
};

/// Maximum number of shards that a node copies at a time. Group 0, the metadata, is exempt.
const COPIES_MAX: usize = 3;

impl RaftGroup {
    /// True if this replica is copying its shard's data and its group has a leader. A copy without a leader may never
    /// end, so it must not block other copies.
    fn has_active_copy(&self) -> bool {
        let raft = &self.raw.raft;
        let has_leader =
            raft.leader_id != raft::INVALID_ID && raft.election_elapsed < ELECTION_TICKS;
        self.behind.is_some() && has_leader && !self.is_silent && self.broken.is_none()
    }
}

impl<F: FileSystem> RaftNode<F> {
    fn has_room_to_copy(&self) -> bool {
        self.groups.range(1..).filter(|(_, group)| group.has_active_copy()).count() < COPIES_MAX
    }

    /// Starts postponed shard copies, as long as this node runs fewer than [`COPIES_MAX`] of them.
    pub(super) fn admit_copies(&mut self) {
        let waits =
            |id: &&u64| self.groups.get(id).is_some_and(|group| group.deferred_offer.is_some());
        for id in self.awake.iter().filter(waits).copied().collect::<Vec<_>>() {
            if !self.has_room_to_copy() || self.bug == Some(RetentionBug::NeverAdmit) {
                return;
            }
            let offer = self.groups.get_mut(&id).and_then(|group| group.deferred_offer.take());
            // It counts as a delayed message, and may be outdated.
            if let Some(Err(error)) = offer.map(|offer| self.receive(id, *offer)) {
                self.rejected.push((id, error));
            }
        }
    }

    /// Handles a leader's snapshot offer. Unless this replica already has the entries that the snapshot covers, it
    /// reports [`LogEvent::Behind`], or postpones the offer while the node copies too many shards.
    pub(super) fn receive_snapshot(&mut self, group: u64, message: Message) -> Result<()> {
        // The sender leads. Handle its term first, as with a heartbeat.
        let mut heartbeat = Message { from: message.from, to: message.to, ..Message::default() };
        heartbeat.set_msg_type(MessageType::MsgHeartbeat);
        heartbeat.term = message.term;
        self.step(group, heartbeat)?;
        let has_room = group == 0 || self.has_room_to_copy();
        let Some(found) = self.groups.get_mut(&group) else { return Ok(()) };
        let meta = message.get_snapshot().get_metadata();
        let (index, term, from) = (meta.index, meta.term, node_of(message.from));
        let log = &found.raw.raft.raft_log;
        if index <= log.committed || log.match_term(index, term) {
            // raft-rs answers that it already has these entries.
            return self.step(group, message);
        }
        if message.term == found.raw.raft.term && found.behind.is_none() {
            if !has_room || found.deferred_offer.is_some() {
                found.deferred_offer = Some(Box::new(message));
                return Ok(());
            }
            found.behind = Some(message.get_snapshot().clone());
            self.offered.push((group, LogEvent::Behind { index, term, from }));
        }
        Ok(())
    }

    /// Reports that the shard's data, which [`LogEvent::Behind`] asked to copy, is on disk as of the log index `index`.
    /// The group then accepts the entries that follow.
    pub fn report_restored(&mut self, group: u64, index: u64) {
        if self.awaits_write() {
            return self.waiting.push_back(PendingInput::Restored { group, index });
        }
        let Some(found) = self.groups.get_mut(&group) else { return };
        let is_meant = |s: &mut Snapshot| s.get_metadata().index == index;
        let Some(snapshot) = found.behind.take_if(is_meant) else { return };
        if found.broken.is_none() {
            found.idle_ticks = 0;
            // A candidate ignores snapshots, so become a follower first.
            let (term, leader) = (found.raw.raft.term, found.raw.raft.leader_id);
            if found.raw.raft.state != StateRole::Follower {
                found.raw.raft.become_follower(term, leader);
            }
            found.raw.raft.restore(snapshot);
            self.touched.insert(group);
        }
    }

    /// Records that the replica on another node is still copying its shard's data.
    pub fn receive_fetching(&mut self, group: u64, node: u64) {
        if let Some(found) = self.groups.get_mut(&group)
            && found.raw.raft.state == StateRole::Leader
        {
            found.record_fetch_progress(self.witness.id_of(node));
        }
    }
}
