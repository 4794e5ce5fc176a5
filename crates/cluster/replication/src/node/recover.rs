//! Recovery from quorum loss, as a last resort: groups that have permanently lost most of their replicas continue with
//! the remaining ones.
//!
//! An entry is committed once a majority has it. If that majority is lost, its entries are unknown: an
//! acknowledged entry may have existed only on the lost replicas. The remaining replicas continue with the
//! entries that they have.
//!
//! A non-voting replica may have some of the lost entries. The remaining voters skip many terms, so that it cannot
//! confuse their entries with its own, and can distinguish a recovery from an accidental divergence. It then starts
//! again as an empty replica.
//!
//! A learner that runs release 0.4.0 neither discards its replica nor learns the new voters.

use std::collections::BTreeSet;

use everspan_base::incarnation::node_of;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Message, MessageType};
use raft_engine::{Engine, LogBatch, env::FileSystem};

use super::RaftNode;
use crate::{
    divergence::diverges_at,
    error::{Error, Result},
    group::{CONF_STATE, EntryExt, HARD_STATE, RaftGroup, put_members, read_conf_index},
    members::Votes,
};

/// Number of terms that a recovery from quorum loss skips: far more than the lost replicas can have used on their own.
const SKIPPED_TERMS: u64 = 1 << 16;

/// The [`RaftNode::restart_reason`] after a replica was removed because a recovery from quorum loss discarded entries
/// that it had committed.
pub const SUPERSEDED: &str =
    "a non-voting replica had log entries that `everspan recover` discarded";

/// A Raft group that has no majority among the nodes that survive a permanent loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrphanedGroup {
    pub group: u64,
    /// The group's voters before the recovery.
    pub voters: BTreeSet<u64>,
    /// Remaining voters, or remaining learners if no voter is left. They become the only voters.
    pub left: BTreeSet<u64>,
    /// Index of the last entry in this log.
    pub last: u64,
    /// Index up to which this log knows entries to be committed.
    pub committed: u64,
}

impl<F: FileSystem> RaftNode<F> {
    /// The voters and learners of all groups of this log.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn known_nodes(&self) -> Result<BTreeSet<u64>> {
        let mut nodes = BTreeSet::new();
        for group in self.engine.raft_groups() {
            if let Some(conf) = self.engine.get_message::<ConfState>(group, CONF_STATE)? {
                nodes.extend(Votes::of(&conf).all().into_iter().chain(conf.learners).map(node_of));
            }
        }
        Ok(nodes)
    }

    /// Returns the groups that have a voting replica on this node, but no majority among the surviving nodes `left`.
    /// The group `followed` has permanent learners: if none of its voters survives, a learner on this node counts as
    /// well. If `apply` is true, the surviving replicas become the only voters, and the lost nodes must never return.
    /// Call it before any group is opened, on each surviving node, with the same `left`.
    ///
    /// # Errors
    /// If the log cannot be read or written.
    pub fn recover(
        &mut self,
        left: &BTreeSet<u64>,
        followed: u64,
        apply: bool,
    ) -> Result<Vec<OrphanedGroup>> {
        let left: BTreeSet<u64> = left.iter().map(|node| self.witness.id_of(*node)).collect();
        let nodes = |ids: &BTreeSet<u64>| ids.iter().copied().map(node_of).collect();
        let mut found = Vec::new();
        let mut batch = LogBatch::default();
        let mut groups = self.engine.raft_groups();
        groups.sort_unstable();
        for group in groups {
            let conf: Option<ConfState> = self.engine.get_message(group, CONF_STATE)?;
            let Some(conf) = conf else { continue };
            let votes = Votes::of(&conf);
            let is_whole = votes.has_quorum(|node| left.contains(&node));
            let voters = votes.all();
            let mut survivors: BTreeSet<u64> = voters.intersection(&left).copied().collect();
            if survivors.is_empty() && group == followed {
                // A permanent learner also has the committed entries. In other groups, a learner is about to
                // join or leave, and may know an outdated membership.
                survivors = conf.learners.iter().copied().filter(|n| left.contains(n)).collect();
            }
            if is_whole || !survivors.contains(&self.id) {
                continue;
            }
            let hard_state: HardState =
                self.engine.get_message(group, HARD_STATE)?.unwrap_or_default();
            found.push(OrphanedGroup {
                group,
                voters: nodes(&voters),
                left: nodes(&survivors),
                last: self.engine.last_index(group).unwrap_or(0),
                committed: hard_state.commit,
            });
            // All others drop out, so the leader adds the desired ones again at once. That change tells every
            // replica of these voters, even one that first receives an older change.
            let voters = survivors.into_iter().collect();
            put_members(&mut batch, group, &ConfState { voters, ..ConfState::default() }, 0)?;
            let later = HardState { term: hard_state.term + SKIPPED_TERMS, vote: 0, ..hard_state };
            batch.put_message(group, HARD_STATE.to_vec(), &later)?;
            forget_changes(group, &self.engine, &mut batch)?;
        }
        if apply && !batch.is_empty() {
            self.witness.forget_counts();
            self.write_counted(&mut batch)?;
        }
        Ok(found)
    }

    /// Removes a non-voting replica, and returns an error, if a message shows that a recovery from quorum loss
    /// discarded entries which the replica has committed. The replica has acknowledged nothing to the recovered group,
    /// so it need not stop its messages for a while first.
    pub(super) fn remove_if_superseded(&mut self, id: u64, message: &Message) -> Result<()> {
        if !self.groups.get(&id).is_some_and(|group| is_superseded(group, message)) {
            return Ok(());
        }
        self.remove_replica(id, message.commit.max(message.get_snapshot().get_metadata().index))?;
        self.has_superseded_replica = true;
        Err(Error::Refused(SUPERSEDED.into()))
    }
}

/// True if a non-voting replica has committed entries that the message's leader no longer has after a recovery from
/// quorum loss.
fn is_superseded(group: &RaftGroup, message: &Message) -> bool {
    let (raft, log) = (&group.raw.raft, &group.raw.raft.raft_log);
    if raft.promotable() || message.term < raft.term {
        return false;
    }
    let is_recovered =
        |term: u64| log.term(log.committed).is_ok_and(|own| term > own + SKIPPED_TERMS / 2);
    let rows = message.get_snapshot().get_metadata();
    let offers_earlier_rows = message.get_msg_type() == MessageType::MsgSnapshot
        && is_recovered(rows.term)
        && rows.index <= log.committed;
    offers_earlier_rows || (is_recovered(message.term) && diverges_at(raft, message).is_some())
}

/// Turns the log's unapplied membership changes into empty entries, because they were proposed under the voters from
/// before the recovery.
fn forget_changes<F: FileSystem>(
    group: u64,
    engine: &Engine<F>,
    batch: &mut LogBatch,
) -> Result<()> {
    let (Some(first), Some(last)) = (engine.first_index(group), engine.last_index(group)) else {
        return Ok(());
    };
    let from = read_conf_index(group, engine)?.map_or(first, |index| first.max(index + 1));
    if from > last {
        return Ok(());
    }
    let mut entries: Vec<Entry> = Vec::new();
    engine.fetch_entries_to::<EntryExt>(group, from, last + 1, None, &mut entries)?;
    let Some(at) = entries.iter().position(|e| e.entry_type != EntryType::EntryNormal) else {
        return Ok(());
    };
    // Writing from that index on replaces the entries there.
    let mut entries = entries.split_off(at);
    for entry in &mut entries {
        if entry.entry_type != EntryType::EntryNormal {
            entry.entry_type = EntryType::EntryNormal;
            entry.data = Vec::new().into();
            entry.context = Vec::new().into();
        }
    }
    batch.add_entries::<EntryExt>(group, &entries).map_err(Error::from)
}
