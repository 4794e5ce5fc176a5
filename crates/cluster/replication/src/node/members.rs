//! The part of a [`RaftNode`] that changes and reports the members of its groups. [`crate::members`] decides the
//! steps.

use everspan_base::incarnation::{is_former, node_of};
use raft::{ProgressState, StateRole, eraftpb::Entry};
use raft_engine::{LogBatch, env::FileSystem};

use super::RaftNode;
use crate::{
    error::{Error, Result},
    group::{FLOOR, RaftGroup, put_removed, read_index, trace},
    members::{
        CLOSE, CLOSE_RETAINED_BYTES, GroupStatus, MemberStep, Members, Trace, Votes, apply,
        next_step, propose,
    },
    witness::Witness,
};

/// Takes the next step toward the group's desired membership, if this replica leads. Returns true if there is something
/// to write or send.
pub(crate) fn step_membership(me: u64, group: &mut RaftGroup, witness: &Witness) -> bool {
    if group.broken.is_some() || !group.leads() || group.raw.raft.has_pending_conf() {
        return false;
    }
    let Some(desired) = &group.desired else { return false };
    let store = group.raw.store();
    let desired = &desired.by_id(store.conf_state(), witness);
    match next_step(store.conf_state(), desired, me, |node| is_caught_up(group, node)) {
        MemberStep::Done | MemberStep::Wait => false,
        // The next tick retries a refused change.
        MemberStep::Change(change) => propose(&mut group.raw, change),
        MemberStep::Transfer(node) => {
            group.raw.transfer_leader(node);
            true
        }
    }
}

/// True if a node is reachable and its log is nearly up to date.
fn is_caught_up(group: &RaftGroup, node: u64) -> bool {
    let raft = &group.raw.raft;
    let progress = raft.prs().get(node);
    // A node in the probe state may be up to date. raft-rs notices that with the next entry.
    let Some(progress) = progress.filter(|p| p.state != ProgressState::Snapshot) else {
        return false;
    };
    if node == raft.id {
        return true;
    }
    // It also needs the entry that made it a learner. A replica that was removed earlier may not vote before
    // that.
    (progress.recent_active || group.answered.contains_key(&node))
        && progress.matched + CLOSE >= raft.raft_log.committed
        && progress.matched >= group.raw.store().conf_index()
        && missing_bytes(group, node).is_none()
}

/// The bytes of entries that a node lacks, if they are too many for it to count as up to date.
fn missing_bytes(group: &RaftGroup, node: u64) -> Option<u64> {
    let (log, matched) = (group.raw.store(), group.raw.raft.prs().get(node)?.matched);
    let retained: u64 = log.retained_sizes_after(matched).sum();
    (retained > CLOSE_RETAINED_BYTES).then(|| retained + log.bytes() as u64)
}

/// Applies a committed membership change like [`apply`], unless it was applied before. A change that does not decode
/// stops the replica.
pub(crate) fn apply_once(id: u64, group: &mut RaftGroup, entry: &Entry) -> bool {
    if entry.index <= group.raw.store().conf_index() {
        return false;
    }
    let applied = apply(&mut group.raw, entry).unwrap_or_else(|error| {
        group.broken = Some(format!("group {id}: {error}"));
        false
    });
    // An earlier leader proposed to remove this one. As leader, raft-rs would look for the progress of this
    // node, and find none.
    let raft = &mut group.raw.raft;
    if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() {
        let term = raft.term;
        raft.become_follower(term, raft::INVALID_ID);
    }
    applied
}

impl<F: FileSystem> RaftNode<F> {
    /// Sets the desired members of a group. Call it on each of their nodes. The leader changes the membership step by
    /// step, without a timeout. If a future voter is unreachable, it waits.
    pub fn set_members(&mut self, group: u64, desired: Members) {
        let found = self.groups.get_mut(&group).filter(|_| !desired.voters.is_empty());
        if let Some(found) = found.filter(|found| found.desired.as_ref() != Some(&desired)) {
            found.desired = Some(desired);
            self.keep_awake(group);
        }
    }

    /// The state of all replicas on this node.
    #[must_use]
    pub fn statuses(&self) -> Vec<GroupStatus> {
        let status = |(id, group): (&u64, &RaftGroup)| {
            let (raft, conf) = (&group.raw.raft, group.raw.store().conf_state());
            let does_lead = group.leads();
            let is_done = |desired: &Members| {
                next_step(conf, &desired.by_id(conf, &self.witness), self.id, |node| {
                    is_caught_up(group, node)
                }) == MemberStep::Done
            };
            let votes = Votes::by_node(conf, &self.witness);
            let node = |id| Some(self.witness.name_of(id)).filter(|node| !is_former(*node));
            let all = || conf.voters.iter().chain(&conf.learners).copied();
            GroupStatus {
                group: *id,
                leader: if raft.state == StateRole::Leader && !does_lead {
                    0
                } else {
                    node_of(raft.leader_id)
                },
                term: raft.term,
                committed: raft.raft_log.committed,
                voters: votes.all(),
                votes,
                learners: conf.learners.iter().copied().filter_map(node).collect(),
                is_settled: does_lead && group.desired.as_ref().is_none_or(is_done),
                caught_up: all()
                    .filter(|id| does_lead && is_caught_up(group, *id))
                    .filter_map(node)
                    .collect(),
                missing_bytes: all()
                    .filter(|_| does_lead)
                    .filter_map(|id| node(id).zip(missing_bytes(group, id)))
                    .collect(),
                is_damaged: group.is_damaged,
                is_copying: group.behind.is_some() || group.deferred_offer.is_some(),
            }
        };
        self.groups.iter().map(status).collect()
    }

    /// Silences this node's replica of a group before its removal, or ends that. A silent replica neither
    /// receives nor sends messages.
    pub fn silence(&mut self, group: u64, is_silent: bool) {
        let found = self.groups.get_mut(&group);
        if let Some(found) = found.filter(|found| found.is_silent != is_silent) {
            found.is_silent = is_silent;
            self.keep_awake(group);
        }
    }

    /// If this node leads the group, transfers the leadership to the most up-to-date voter.
    pub fn resign(&mut self, group: u64) {
        let Some(found) = self.groups.get(&group) else { return };
        let voters = found.raw.store().conf_state().voters.iter();
        let others = voters.filter(|node| **node != self.id && is_caught_up(found, **node));
        let matched = |node: &&u64| found.raw.raft.prs().get(**node).map(|p| p.matched);
        if let Some(successor) = others.max_by_key(matched).copied() {
            self.transfer(group, node_of(successor));
        }
    }

    /// Removes this node's replica of a group from memory and disk, except for its vote. Call it once the
    /// group's leader reports a membership without this node. `committed` is the index that the leader knew
    /// to be committed at that moment. Delete the replica's rows afterwards.
    ///
    /// The replica must have been silent ([`RaftNode::silence`]) for longer than any message travels. If the
    /// node becomes a member again, its new replica has no entries, and a late message of the old one must
    /// not count for it.
    ///
    /// # Errors
    /// If the removal cannot be written now. Then nothing has changed.
    pub fn remove_replica(&mut self, group: u64, committed: u64) -> Result<()> {
        if let Some(error) = &self.stalled {
            return Err(error.clone());
        }
        if self.awaits_write() {
            return Err(Error::Refused("a write is under way".into()));
        }
        let Some(found) = self.groups.get(&group) else { return Ok(()) };
        let mut batch = LogBatch::default();
        put_removed(&mut batch, group, &found.raw.raft.hard_state(), committed)?;
        self.write_counted(&mut batch)?;
        self.keep_awake(group);
        self.groups.remove(&group);
        self.awake.remove(&group);
        self.touched.remove(&group);
        self.unsynced.remove(&group);
        self.fenced.remove(&group);
        self.reconfigured.remove(&group);
        self.compactions.remove(&group);
        self.kept.record_bytes(group, 0);
        self.confirms.remove(&group);
        self.outbox.retain(|(id, _)| *id != group);
        self.pending_events.retain(|(id, _)| *id != group);
        self.offered.retain(|(id, _)| *id != group);
        Ok(())
    }

    /// Index up to which a group's log is compacted. The database has the changes of all those entries.
    #[must_use]
    pub fn compacted_index(&self, group: u64) -> u64 {
        self.engine.first_index(group).filter(|first| *first > 1).unwrap_or(0)
    }

    /// The index that was committed when this node's replica was removed; 0 if it never was, or has restored a snapshot
    /// since.
    ///
    /// # Errors
    /// If the log is damaged.
    pub fn removed_at(&self, group: u64) -> Result<u64> {
        Ok(read_index(group, FLOOR, &self.engine)?.unwrap_or(0))
    }

    /// Reads whether the log has a replica of the group, the record of a removed one, or nothing.
    ///
    /// # Errors
    /// If the log is damaged.
    pub fn trace(&self, group: u64) -> Result<Trace> {
        trace(group, &self.engine)
    }
}
