//! The members of a group, and how they change.
//!
//! [`crate::RaftNode::set_members`] sets the desired members on every replica. With each tick, the leader takes the
//! next step ([`next_step`]). A new replica starts as a learner, without a vote. Once it has all entries, one change
//! gives it its vote and takes the vote from replicas that leave, by way of a joint membership. A leader that has to
//! leave first hands over the leadership. (Raft, section 4; the joint form is in section 6 of Ongaro and Ousterhout's
//! paper.)
//!
//! Each replica applies a change when it is committed, at the same index, and stores that index. So an entry
//! that is reported again changes nothing.
//!
//! A change also names the membership that it starts from, and each replica adopts that first. A recovery sets the
//! members outside the log, and only on the remaining voters. All other replicas learn of it from the change that adds
//! them.

use std::collections::{BTreeMap, BTreeSet};

use everspan_base::incarnation::node_of;
use protobuf::Message as _;
use raft::{
    Changer, RawNode,
    eraftpb::{
        ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2,
        ConfState, Entry, EntryType,
    },
};

use crate::{
    error::{Error, Result},
    log::Log,
    witness::Witness,
};

/// Number of entries that a replica may lag behind and still count as up to date, because new entries arrive
/// all the time.
pub(crate) const CLOSE: u64 = 256;
/// Bytes of entries that a replica may lag behind and still count as up to date, since a few entries can be large. Only
/// entries that have moved from memory to disk count.
pub(crate) const CLOSE_RETAINED_BYTES: u64 = 4 << 20;

/// The desired members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Nodes that vote.
    pub voters: BTreeSet<u64>,
    /// Nodes that receive committed entries but do not vote.
    pub learners: BTreeSet<u64>,
    /// True if a leader that loses its vote waits until the caller transfers the leadership
    /// ([`crate::RaftNode::transfer`]). Otherwise it transfers the leadership itself.
    pub waits_to_transfer: bool,
}

impl Members {
    /// Converts node numbers to the replica IDs of the nodes' latest incarnations (a node that loses its log rejoins as
    /// a new one). The group's membership `now` may have a later incarnation than `witness`, this node's record of its
    /// peers' logs.
    pub(crate) fn by_id(&self, now: &ConfState, witness: &Witness) -> Self {
        let latest = |node: &u64| {
            let members = now.voters.iter().chain(&now.learners).copied();
            members.filter(|id| node_of(*id) == *node).fold(witness.id_of(*node), u64::max)
        };
        Self {
            voters: self.voters.iter().map(latest).collect(),
            learners: self.learners.iter().map(latest).collect(),
            waits_to_transfer: self.waits_to_transfer,
        }
    }
}

/// The voters whose majority commits a group's entries. If a node has lost its log and rejoined, its old replica is
/// listed as `incarnation::former` of that node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Votes {
    /// The current voters. A majority of them must agree.
    pub now: BTreeSet<u64>,
    /// The outgoing voters during a membership change; empty otherwise. A majority of them must agree too.
    pub before: BTreeSet<u64>,
}

impl Votes {
    pub(crate) fn of(members: &ConfState) -> Self {
        let set = |nodes: &[u64]| nodes.iter().copied().collect();
        Self { now: set(&members.voters), before: set(&members.voters_outgoing) }
    }

    /// Returns the current and outgoing voters of a membership, like [`Votes::of`], but as node numbers instead of
    /// replica IDs.
    pub(crate) fn by_node(members: &ConfState, witness: &Witness) -> Self {
        let set = |ids: &[u64]| ids.iter().map(|id| witness.name_of(*id)).collect();
        Self { now: set(&members.voters), before: set(&members.voters_outgoing) }
    }

    /// All voters, current and outgoing.
    pub(crate) fn all(&self) -> BTreeSet<u64> {
        self.now.union(&self.before).copied().collect()
    }

    /// True if a node has a vote. A node that joins has none until the change is complete, and a node that
    /// leaves keeps its vote until then.
    #[must_use]
    pub fn has(&self, node: u64) -> bool {
        if self.before.is_empty() { &self.now } else { &self.before }.contains(&node)
    }

    /// True if the reachable nodes are a majority of the current voters, and of the outgoing ones if there are any.
    #[must_use]
    pub fn has_quorum(&self, is_reachable: impl Fn(u64) -> bool) -> bool {
        let most = |nodes: &BTreeSet<u64>| {
            nodes.iter().filter(|node| is_reachable(**node)).count() * 2 > nodes.len()
        };
        most(&self.now) && (self.before.is_empty() || most(&self.before))
    }
}

/// The status of this node's replica of a Raft group: its leader, commit index and membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    pub group: u64,
    /// The leader that this node knows; 0 if unknown.
    pub leader: u64,
    pub term: u64,
    /// Index of the last entry known to be committed.
    pub committed: u64,
    /// Nodes that vote, including those that lose their vote in the current change.
    pub voters: BTreeSet<u64>,
    /// The voters whose majority is needed for a commit now. During a membership change, there are two such sets.
    pub votes: Votes,
    /// Nodes that do not vote.
    pub learners: BTreeSet<u64>,
    /// True if the desired membership is reached. Only a leader knows.
    pub is_settled: bool,
    /// Reachable nodes whose logs are nearly up to date. Only a leader knows.
    pub caught_up: BTreeSet<u64>,
    /// For each node that lags by megabytes of entries which have moved to disk: the bytes that it lacks. Only a leader
    /// knows.
    pub missing_bytes: BTreeMap<u64, u64>,
    /// True if the replica's data is damaged; see [`crate::RaftNode::set_damaged`].
    pub is_damaged: bool,
    /// True while the replica copies its shard's data or waits to do so, because the log no longer has the entries that
    /// it lacks.
    pub is_copying: bool,
}

/// Whether a node's log has a replica of a group, the record of a removed one, or nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trace {
    Nothing,
    Replica,
    /// A replica was removed from this node, when entries up to the given index were committed. The caller must delete
    /// the replica's remaining data before it opens the group again.
    Removed(u64),
}

/// A leader's next step of a membership change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum MemberStep {
    /// The group has the desired membership.
    Done,
    /// The leader must wait, for example until an earlier step has finished or a replica has caught up.
    Wait,
    Change(ConfChangeV2),
    /// Transfers the leadership to the given node, which remains a voter.
    Transfer(u64),
}

fn single((kind, node): (ConfChangeType, u64)) -> ConfChangeSingle {
    let mut single = ConfChangeSingle { node_id: node, ..ConfChangeSingle::default() };
    single.set_change_type(kind);
    single
}

fn change(changes: impl IntoIterator<Item = (ConfChangeType, u64)>) -> MemberStep {
    let changes: Vec<_> = changes.into_iter().map(single).collect();
    let mut change = ConfChangeV2::default();
    change.set_transition(ConfChangeTransition::Auto);
    change.set_changes(changes.into());
    MemberStep::Change(change)
}

/// Returns the leader's next step from the current to the desired membership. `me` is the leader. `is_caught_up`
/// returns whether a node is reachable and nearly up to date.
pub(crate) fn next_step(
    now: &ConfState,
    desired: &Members,
    me: u64,
    is_caught_up: impl Fn(u64) -> bool,
) -> MemberStep {
    if !now.voters_outgoing.is_empty() {
        // raft-rs leaves the joint membership by itself, except after a change of leader. It refuses a second
        // request while the first is pending.
        return MemberStep::Change(ConfChangeV2::default());
    }
    let set = |nodes: &[u64]| nodes.iter().copied().collect::<BTreeSet<u64>>();
    let (voters, learners) = (set(&now.voters), set(&now.learners));
    let is_member = |node: &u64| voters.contains(node) || learners.contains(node);
    let mut newcomers = desired.voters.union(&desired.learners).filter(|node| !is_member(node));
    if let Some(node) = newcomers.next() {
        return change([(ConfChangeType::AddLearnerNode, *node)]);
    }
    let promoted: Vec<u64> = desired.voters.difference(&voters).copied().collect();
    if !promoted.iter().all(|node| is_caught_up(*node)) {
        return MemberStep::Wait;
    }
    let mut leaving = voters.difference(&desired.voters).filter(|node| **node != me).peekable();
    let caught_up = desired.voters.iter().filter(|node| is_caught_up(**node)).count();
    if leaving.peek().is_some() && caught_up * 2 <= desired.voters.len() {
        // Without the leaving nodes, the rest would have no majority.
        return MemberStep::Wait;
    }
    let leaving = leaving.map(|node| match desired.learners.contains(node) {
        true => (ConfChangeType::AddLearnerNode, *node),
        false => (ConfChangeType::RemoveNode, *node),
    });
    let promoted = promoted.into_iter().map(|node| (ConfChangeType::AddNode, node));
    let changes: Vec<_> = promoted.chain(leaving).collect();
    if !changes.is_empty() {
        return change(changes);
    }
    if !desired.voters.contains(&me) {
        if desired.waits_to_transfer {
            return MemberStep::Wait;
        }
        let successor = desired.voters.iter().find(|node| is_caught_up(**node));
        return successor.map_or(MemberStep::Wait, |node| MemberStep::Transfer(*node));
    }
    match learners.difference(&desired.learners).next() {
        Some(node) => change([(ConfChangeType::RemoveNode, *node)]),
        None => MemberStep::Done,
    }
}

/// Proposes a membership change. Its context carries the current membership, unless that is joint. Release 0.4.0
/// ignores the context. Returns false if the change is refused.
pub(crate) fn propose(raw: &mut RawNode<Log>, mut change: ConfChangeV2) -> bool {
    let now = raw.store().conf_state();
    if now.voters_outgoing.is_empty() {
        let Ok(context) = now.write_to_bytes() else { return false };
        change.context = context.into();
    }
    raw.propose_conf_change(Vec::new(), change).is_ok()
}

/// Replaces the membership with `base`, which must not be joint. Members that stay keep their progress. It bypasses
/// `apply_conf_change`, where a leader would commit entries with the majorities of the intermediate memberships.
fn adopt(raw: &mut RawNode<Log>, base: &ConfState) -> raft::Result<()> {
    let last = raw.raft.raft_log.last_index();
    let tracker = raw.raft.mut_prs();
    if !tracker.conf().to_conf_state().voters_outgoing.is_empty() {
        let (conf, changes) = Changer::new(tracker).leave_joint()?;
        tracker.apply_conf(conf, changes, last);
    }
    let is_member = |id: &u64| base.voters.contains(id) || base.learners.contains(id);
    let others: Vec<u64> = tracker.iter().map(|(id, _)| *id).filter(|id| !is_member(id)).collect();
    for (kind, ids) in [
        (ConfChangeType::AddNode, &base.voters),
        (ConfChangeType::AddLearnerNode, &base.learners),
        (ConfChangeType::RemoveNode, &others),
    ] {
        for id in ids {
            let (conf, changes) = Changer::new(tracker).simple(&[single((kind, *id))])?;
            tracker.apply_conf(conf, changes, last);
        }
    }
    Ok(())
}

/// Applies a committed membership change. A change that does not fit the current membership has no effect, on
/// all replicas alike.
///
/// # Errors
/// If the change does not decode.
pub(crate) fn apply(raw: &mut RawNode<Log>, entry: &Entry) -> Result<bool> {
    let bad = |e| Error::Corrupt(format!("the change of members at entry {} is {e}", entry.index));
    let outcome = match entry.entry_type {
        EntryType::EntryNormal => return Ok(false),
        EntryType::EntryConfChange => {
            let change = ConfChange::parse_from_bytes(&entry.data).map_err(bad)?;
            raw.apply_conf_change(&change)
        }
        EntryType::EntryConfChangeV2 => {
            let change = ConfChangeV2::parse_from_bytes(&entry.data).map_err(bad)?;
            if !change.context.is_empty() {
                adopt(raw, &ConfState::parse_from_bytes(&change.context).map_err(bad)?)?;
            }
            raw.apply_conf_change(&change)
        }
    };
    let conf_state = outcome.unwrap_or_else(|_| raw.store().conf_state().clone());
    raw.mut_store().set_members(conf_state, entry.index);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conf(voters: &[u64], learners: &[u64]) -> ConfState {
        ConfState { voters: voters.to_vec(), learners: learners.to_vec(), ..ConfState::default() }
    }

    fn members(voters: &[u64], learners: &[u64]) -> Members {
        let set = |nodes: &[u64]| nodes.iter().copied().collect();
        Members { voters: set(voters), learners: set(learners), ..Members::default() }
    }

    fn step(now: &ConfState, desired: &Members, caught_up: &[u64]) -> MemberStep {
        next_step(now, desired, 1, |node| node == 1 || caught_up.contains(&node))
    }

    #[test]
    fn replacing_a_voter_adds_a_learner_and_promotes_it_once_caught_up() {
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        let desired = members(&[1, 2, 4], &[]);
        let (now, all) = (conf(&[1, 2, 3], &[]), &[2, 3, 4][..]);
        assert_eq!(step(&now, &members(&[1, 2, 3], &[]), all), MemberStep::Done);
        assert_eq!(step(&now, &desired, all), change([(AddLearnerNode, 4)]));
        let now = conf(&[1, 2, 3], &[4]);
        assert_eq!(step(&now, &desired, &[2, 3]), MemberStep::Wait, "it does not have all yet");
        assert_eq!(step(&now, &desired, all), change([(AddNode, 4), (RemoveNode, 3)]));
        let too_few = step(&conf(&[1, 2, 3, 4], &[]), &desired, &[3]);
        assert_eq!(too_few, MemberStep::Wait, "3 is needed yet");
        let mut joint = conf(&[1, 2, 4], &[]);
        joint.voters_outgoing = vec![1, 2, 3];
        assert_eq!(step(&joint, &desired, all), MemberStep::Change(ConfChangeV2::default()));
        assert_eq!(step(&conf(&[1, 2, 4], &[]), &desired, all), MemberStep::Done);
    }

    #[test]
    fn new_voter_counts_only_after_joint_membership_ends() {
        let mut members = conf(&[1, 2, 3], &[]);
        members.voters_outgoing = vec![1];
        let votes = Votes::of(&members);
        assert!(votes.has(1) && !votes.has(2) && !votes.has(3));
        assert!(!votes.has_quorum(|node| node != 1), "node 1 alone decided before");
        assert!(votes.has_quorum(|node| node != 2));
        let votes = Votes::of(&conf(&[1, 2, 3], &[4]));
        assert!(votes.has(2) && !votes.has(4));
        assert!(votes.has_quorum(|node| node != 1));
        assert!(!votes.has_quorum(|node| node == 3 || node == 4));
        assert!(!Votes::of(&conf(&[1, 2], &[])).has_quorum(|node| node == 1));
        assert!(!Votes::default().has_quorum(|_| true), "nobody is known to vote");
    }

    #[test]
    fn leaving_leader_transfers_leadership_before_its_removal() {
        use ConfChangeType::{AddLearnerNode, RemoveNode};
        let desired = members(&[2, 4], &[3]);
        let now = conf(&[1, 2, 3, 4], &[5]);
        assert_eq!(step(&now, &desired, &[2, 4]), change([(AddLearnerNode, 3)]));
        let now = conf(&[1, 2, 4], &[3, 5]);
        assert_eq!(step(&now, &desired, &[4]), MemberStep::Transfer(4));
        assert_eq!(step(&now, &desired, &[]), MemberStep::Wait);
        let stays = next_step(&now, &desired, 4, |_| true);
        assert_eq!(stays, change([(RemoveNode, 1)]));
        assert_eq!(
            next_step(&conf(&[2, 4], &[3, 5]), &desired, 4, |_| true),
            change([(RemoveNode, 5)])
        );
        assert_eq!(next_step(&conf(&[2, 4], &[3]), &desired, 4, |_| true), MemberStep::Done);
    }
}
