//! The part of a [`RaftNode`] that deals with other replicas: Raft messages, the Raft clock, and
//! leadership checks.

use std::{
    collections::HashMap,
    panic::{AssertUnwindSafe, catch_unwind},
};

use everspan_base::incarnation::node_of;
use raft::{
    StateRole,
    eraftpb::{Message, MessageType},
};
use raft_engine::env::FileSystem;

use super::{PendingInput, RaftNode, members, recover::SUPERSEDED};
use crate::{
    divergence,
    error::{Error, Result},
    group::{ELECTION_TICKS, RaftGroup},
    log::{APPEND_BYTES, PROPOSAL_OVERHEAD},
};

impl<F: FileSystem> RaftNode<F> {
    /// Handles a message from a peer. While the log cannot be written, messages wait up to a limit. Beyond it
    /// they are dropped, and Raft sends them again.
    ///
    /// # Errors
    /// [`Error::Raft`] if the message is not for this node, or no peer may send it. [`Error::Corrupt`] if it
    /// contradicts this replica. Then the group handles no more messages and reports no more events.
    pub fn receive(&mut self, group: u64, message: Message) -> Result<()> {
        if let Some(error @ Error::Unsynced(_)) = &self.stalled {
            return Err(error.clone());
        }
        if !self.admits(group, &message)? {
            return Ok(());
        }
        let found = self.groups.get(&group);
        let found = found
            .ok_or_else(|| Error::Raft(format!("group {group} does not exist on this node")))?;
        if let Some(why) = &found.broken {
            return Err(Error::Corrupt(why.clone()));
        }
        let kind = message.get_msg_type();
        let is_vote = matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        if is_vote && found.withholds_votes() {
            return Ok(());
        }
        if found.is_silent {
            return Ok(());
        }
        if kind == MessageType::MsgTimeoutNow && (!found.may_stand() || found.is_damaged) {
            return Ok(());
        }
        let raft = &found.raw.raft;
        if kind == MessageType::MsgHeartbeat
            && message.term >= raft.term
            && message.commit > raft.raft_log.last_index()
        {
            // A heartbeat commits only what its receiver has acknowledged.
            return Err(
                self.record_amnesia(format!("group {group} lost entries that it had acknowledged"))
            );
        }
        if kind == MessageType::MsgAppend && found.behind.is_some() {
            // The entries do not follow the local ones, or the rows being fetched would be older than them.
            return Ok(());
        }
        for entry in message.entries.iter() {
            self.notes.record(self.ticks, &entry.context);
        }
        if self.writing.is_some() && self.is_reply_to_leader(group, &message) {
            return self.step(group, message);
        }
        if !self.awaits_write() {
            self.remove_if_superseded(group, &message)?;
            if kind == MessageType::MsgSnapshot {
                return self.receive_snapshot(group, message);
            }
            return self.step(group, message);
        }
        let entries = message.entries.iter().map(|e| e.data.len() + PROPOSAL_OVERHEAD);
        let size = entries.sum::<usize>() + PROPOSAL_OVERHEAD;
        if self.has_room_to_wait(size) {
            self.waiting_bytes += size;
            self.waiting.push_back(PendingInput::Received { group, message: Box::new(message) });
        }
        Ok(())
    }

    /// The leader of a group, if it is known and another node.
    #[must_use]
    pub fn leader(&self, group: u64) -> Option<u64> {
        let leader = self.groups.get(&group)?.raw.raft.leader_id;
        (leader != raft::INVALID_ID && leader != self.id).then_some(node_of(leader))
    }

    /// Why a replica has stopped, if the node should restart to reopen it. `None` if another replica's log contradicts
    /// this one: this log may be the only copy of its history, and a restart could hide that.
    #[must_use]
    pub fn restart_reason(&self) -> Option<&str> {
        let reason = self.groups.values().find_map(|group| group.broken.as_deref());
        reason.or(self.has_superseded_replica.then_some(SUPERSEDED)).filter(|_| !self.has_diverged)
    }

    /// Passes a peer's message to its group.
    pub(super) fn step(&mut self, id: u64, message: Message) -> Result<()> {
        self.keep_awake_for(id, &message);
        let Some(group) = self.groups.get_mut(&id) else { return Ok(()) };
        let (from, kind) = (message.from, message.get_msg_type());
        if let Some(objection) = divergence::objection(&group.raw.raft, &message) {
            self.outbox.push((id, objection));
            return Ok(());
        }
        if let Some(index) = divergence::diverges_at(&group.raw.raft, &message) {
            let why = format!(
                "group {id}: the replicas have diverged: node {} has another history up to entry {index}. \
                 Stop all nodes, and see docs/operations/repair.md#replicas-have-diverged",
                node_of(from)
            );
            self.has_diverged = true;
            group.broken = Some(why.clone());
            self.touched.insert(id);
            return Err(Error::Corrupt(why));
        }
        // See `name_awaited_entry`. Term 0 would match any index beyond the log, and raft-rs would panic.
        let names_entry = kind == MessageType::MsgHeartbeatResponse && message.log_term > 0;
        if names_entry && group.raw.raft.state == StateRole::Leader {
            group.raw.raft.raft_log.maybe_commit(message.index, message.log_term);
            group.record_copying(from, message.index);
        }
        // raft-rs panics if a leader does not know what this replica has acknowledged.
        let stepped = catch_unwind(AssertUnwindSafe(|| group.raw.step(message)));
        match stepped {
            Ok(stepped) => {
                self.touched.insert(id);
                // A late rejection would move the next index behind the entries that the peer has. The log
                // may be compacted there.
                if let Some(progress) = group.raw.raft.mut_prs().get_mut(from) {
                    progress.next_idx = progress.next_idx.max(progress.matched + 1);
                    if kind == MessageType::MsgHeartbeatResponse && progress.recent_active {
                        group.answered.insert(from, 0);
                    }
                }
                // For example, an answer to a former leader.
                stepped.map_err(Error::from)
            }
            Err(_) => {
                let why = format!(
                    "group {id}: another node's message contradicts this replica, which lost entries \
                     that it had acknowledged"
                );
                group.broken = Some(why.clone());
                // If this replica led, the next poll reports `Lost`.
                self.touched.insert(id);
                Err(Error::Corrupt(why))
            }
        }
    }

    /// True if this replica leads in `term`, and has reported that with `LogEvent::Leader`.
    #[must_use]
    pub fn leads_in(&self, group: u64, term: u64) -> bool {
        self.groups.get(&group).is_some_and(|found| found.leads() && found.reported_term == term)
    }

    /// Checks that this replica still leads. `Confirmed` returns `token` once a majority has answered a
    /// message sent after this call. A replica that does not lead gets no answer, because `Lost` was already
    /// reported.
    ///
    /// Data read before the confirmation is at least as new as this call. (Raft, section 6.4.)
    pub fn confirm(&mut self, group: u64, token: u64) {
        if !self.takes_leader_input(group) {
            // The latest check also answers the earlier ones.
            self.confirms.insert(group, token);
            return;
        }
        self.keep_awake(group);
        if let Some(found) = self.groups.get_mut(&group)
            && found.broken.is_none()
            && found.leads()
        {
            found.raw.read_index(token.to_le_bytes().to_vec());
            self.touched.insert(group);
        }
    }

    /// Transfers the leadership to the replica on another node, as soon as that has all entries. Until then
    /// the group refuses proposals.
    pub fn transfer(&mut self, group: u64, to: u64) {
        if self.writing.is_some() {
            return self.waiting.push_back(PendingInput::Transfer { group, to });
        }
        self.keep_awake(group);
        // raft-rs accepts no input between `ready` and `advance`.
        if !self.awaits_write()
            && let Some(found) = self.groups.get_mut(&group)
            && found.broken.is_none()
            && found.leads()
        {
            found.raw.transfer_leader(self.witness.id_of(to));
            self.touched.insert(group);
        }
    }

    /// Sets whether this replica's data is damaged. A damaged replica refuses a transferred leadership. It starts an
    /// election only after all other replicas had time to do so.
    pub fn set_damaged(&mut self, group: u64, is_damaged: bool) {
        if let Some(found) = self.groups.get_mut(&group) {
            found.is_damaged = is_damaged;
        }
    }

    /// Declares that no caller waits for a group's followers, so commit messages to them may be delayed. On a busy
    /// node, they then learn of commits only with the next entries or the next heartbeat. The group must also handle
    /// [`LogEvent::DiskLag`].
    pub fn allow_holding(&mut self, group: u64) {
        if let Some(found) = self.groups.get_mut(&group) {
            found.allows_holding = true;
        }
    }

    /// Handles the leader's report that every replica of a group has the entries up to `index`. Then
    /// [`RaftNode::compact`] may drop them here too.
    pub fn receive_shared_index(&mut self, group: u64, index: u64) {
        if let Some(found) = self.groups.get_mut(&group) {
            found.announced_shared = found.announced_shared.max(index);
            found.raw.mut_store().release(index);
        }
    }

    /// Returns and clears this node's announcements that all replicas of a group have the entries up to an index. Each
    /// has the destination node, the group and the index, for [`RaftNode::receive_shared_index`] on that node.
    pub fn take_shared_indexes(&mut self) -> Vec<(u64, u64, u64)> {
        std::mem::take(&mut self.shared_indexes)
    }

    /// Advances the Raft clock for elections and heartbeats. Only groups with peers need it.
    pub fn tick(&mut self) {
        // raft-rs accepts no input between `ready` and `advance`.
        if !self.awaits_write() {
            let me = self.id;
            let awake = self.awake.iter().filter_map(|id| self.groups.get(id));
            let held = awake.filter(|group| group.allows_holding && group.takes_part());
            let held_entries = held.map(RaftGroup::new_entries).sum();
            for id in &self.awake {
                let Some(group) = self.groups.get_mut(id) else { continue };
                if members::step_membership(me, group, &self.witness) {
                    self.touched.insert(*id);
                }
                group.age = (group.age + 1).min(ELECTION_TICKS);
                if !group.fetching.is_empty() {
                    group.expire_fetching();
                    self.touched.insert(*id);
                }
                if group.takes_part() && group.tick(held_entries) {
                    self.touched.insert(*id);
                }
            }
            self.admit_copies();
            self.release_received_entries();
            self.inquire();
            self.sleep_idle_groups();
            self.beat();
        }
    }

    /// True if any group has peers or will get some. Then [`RaftNode::tick`] is needed.
    #[must_use]
    pub fn has_peers(&self) -> bool {
        let is_to_have = |group: &RaftGroup| {
            let desired = group.desired.as_ref();
            desired.is_some_and(|desired| desired.voters.len() + desired.learners.len() > 1)
        };
        self.groups.values().any(|group| group.has_peers() || is_to_have(group))
    }

    /// Returns and clears the Raft messages for other nodes, each with its group.
    pub fn take_messages(&mut self) -> Vec<(u64, Message)> {
        if self.amnesia.is_some() {
            self.outbox.clear();
        }
        // A group may still have this node's former incarnation as a member.
        let me = self.id();
        self.outbox.retain(|(_, message)| node_of(message.to) != me);
        let mut messages = merge_appends(std::mem::take(&mut self.outbox));
        for (group, message) in &mut messages {
            self.name_awaited_entry(*group, message);
            self.witness.stamp(message);
            if let Some(found) = self.groups.get(group) {
                divergence::stamp(&found.raw.raft.raft_log, message);
            }
        }
        messages
    }

    /// Adds to a heartbeat reply the index and term of the snapshot that this replica is fetching. A restarted leader
    /// may not know that this entry is committed. It could then neither serve the snapshot, nor commit anything without
    /// this replica.
    fn name_awaited_entry(&self, group: u64, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && let Some(snapshot) = self.groups.get(&group).and_then(|found| found.behind.as_ref())
        {
            let meta = snapshot.get_metadata();
            (message.index, message.log_term) = (meta.index, meta.term);
        }
    }
}

/// Merges consecutive appends to the same replica into one message. raft-rs sends one for every proposal, and
/// the replica answers each. (The `batch_append` of raft-rs also merges some that do not follow each other.)
pub(crate) fn merge_appends(messages: Vec<(u64, Message)>) -> Vec<(u64, Message)> {
    let mut all: Vec<(u64, Message)> = Vec::with_capacity(messages.len());
    // Position of the latest message of each group to each node, and the bytes of its entries.
    let mut latest: HashMap<(u64, u64), (usize, usize)> = HashMap::new();
    for (group, mut message) in messages {
        let way = (group, message.to);
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        if let Some((at, size)) = latest.get_mut(&way)
            && *size + bytes <= APPEND_BYTES
            && let Some((_, before)) = all.get_mut(*at)
            && follows(before, &message)
        {
            *size += bytes;
            before.commit = before.commit.max(message.commit);
            before.mut_entries().extend(message.take_entries());
            continue;
        }
        latest.insert(way, (all.len(), bytes));
        all.push((group, message));
    }
    all
}

/// True if both messages are Raft appends, and the second one's entries directly follow the first one's.
fn follows(first: &Message, second: &Message) -> bool {
    let appends = |m: &Message| m.get_msg_type() == MessageType::MsgAppend;
    let end = first.entries.last().map_or((first.index, first.log_term), |e| (e.index, e.term));
    appends(first)
        && appends(second)
        && first.term == second.term
        && end == (second.index, second.log_term)
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    fn append(to: u64, after: u64, count: u64, commit: u64) -> (u64, Message) {
        let entry = |index| Entry { index, term: 3, ..Entry::default() };
        let entries: Vec<Entry> = (after + 1..=after + count).map(entry).collect();
        let mut message =
            Message { to, term: 3, index: after, log_term: 3, commit, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.set_entries(entries.into());
        (7, message)
    }

    #[test]
    fn consecutive_appends_to_a_replica_merge_into_one_message() {
        let messages = vec![
            append(1, 5, 2, 4),
            append(2, 5, 1, 4),
            append(1, 7, 1, 5),
            append(2, 7, 1, 5),
            append(1, 8, 0, 8),
        ];
        let found = merge_appends(messages);
        let shown: Vec<_> =
            found.iter().map(|(_, m)| (m.to, m.index, m.entries.len(), m.commit)).collect();
        assert_eq!(shown, [(1, 5, 3, 8), (2, 5, 1, 4), (2, 7, 1, 5)], "6 is missing for 2");
    }
}
