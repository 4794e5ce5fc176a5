//! Sleeping groups: an idle group has no running clock, and its replicas send nothing.
//!
//! One [`Beat`] between two nodes replaces thousands of heartbeats. It lists the sleeping groups that the
//! sender leads and that the receiver follows. Each such replica treats it as a heartbeat.
//!
//! ```text
//! leader                                                      follower
//! idle for a while, and all reachable
//! replicas are complete: sleeps ──Beat { leads: 7 }─────────▶ follows in 7 and is complete: sleeps
//!                               ◀─Beat { }─────────────────── is reachable
//! a proposal or a read: wakes   ──Raft message──────────────▶ wakes
//!                               ◀─Beat { cannot_sleep: 7 }─── cannot sleep in 7
//! ```
//!
//! Why this is safe: sleep never votes, appends or commits. The lease of a leader (`shard/src/replica/lease.rs`) relies
//! on one rule: a follower that answered the leader does not vote for another one within an election timeout. A
//! sleeping follower votes later, never earlier, because its clock continues from the last beat, which came after that
//! response. A sleeping leader that gets a read first confirms its leadership, like any leader without a lease.
//!
//! Why the group always wakes again: each beat carries the complete list and depends on no earlier one. So
//! the next beat corrects any loss or restart. A follower sleeps only while its leader repeats, several times
//! a second, that it leads. If the leader's beats omit the group, or stop, the follower's clock continues as
//! if it had never stopped. A leader sleeps only while it receives beats from its followers' nodes.
//!
//! A leader may sleep without an unreachable member. Its beats list the group for that node too, and the first beat
//! in return wakes the group. The member itself may never start an election: it may not know that it has a vote.

use std::collections::HashSet;

use everspan_base::incarnation::node_of;
use raft::{
    StateRole,
    eraftpb::{Message, MessageType},
};
use raft_engine::env::FileSystem;

use super::{PendingInput, RaftNode};
use crate::{
    beat::{Beat, GroupSet},
    error::Error,
    group::{COUNTED_TICKS, ELECTION_TICKS, HEARTBEAT_TICKS, RaftGroup, Sleep},
    members::{MemberStep, Members, next_step},
    witness::Witness,
};

/// Ticks without a node-level heartbeat ([`Beat`]) from the leader after which the follower of an idle group restarts
/// its Raft clock: one tick before the earliest possible election.
const FOLLOWER_TICKS: usize = ELECTION_TICKS - 1;
/// Ticks without a node-level heartbeat ([`Beat`]) from a follower's node after which the leader of an idle group
/// restarts its Raft clock. This can be long: nobody waits for the wake-up, and a slow node should not have to answer
/// thousands of heartbeats.
const LEADER_TICKS: usize = 5 * ELECTION_TICKS;

/// Another node that has replicas of some of this node's sleeping groups (idle groups whose Raft clocks are stopped).
#[derive(Debug, Default)]
pub(crate) struct Neighbour {
    /// Idle (sleeping) groups that this node leads and the other node is a member of.
    led: GroupSet,
    /// The idle groups led by this node that fell asleep while the other node was unreachable. A subset of `led`.
    missed: GroupSet,
    /// Idle (sleeping) groups that the other node leads and this one follows.
    followed: GroupSet,
    cannot_sleep: GroupSet,
    /// Ticks since the last node-level heartbeat ([`Beat`]) from the other node.
    silence: usize,
    /// True if the last node-level heartbeat ([`Beat`]) was sent while the two nodes shared sleeping groups. One more
    /// heartbeat must then be sent when no such groups are left.
    listed_sleepers: bool,
}

impl RaftGroup {
    /// Returns the reachable followers if this node leads the group and the group may sleep (stop its Raft clock). For
    /// that, each of those followers must have all entries and know that they are committed, and nothing may be
    /// pending.
    fn sleeps_with(&self, me: u64, witness: &Witness) -> Option<Vec<u64>> {
        let (raft, conf) = (&self.raw.raft, self.raw.store().conf_state());
        let (log, last) = (&raft.raft_log, raft.raft_log.last_index());
        let is_quiet = self.leads()
            && self.has_all()
            && log.persisted == last
            && !self.is_fenced
            && raft.lead_transferee.is_none()
            && raft.pending_read_count() == 0
            && raft.ready_read_count() == 0
            && conf.voters_outgoing.is_empty();
        if !is_quiet || raft.election_elapsed < COUNTED_TICKS {
            return None;
        }
        let mut there = HashSet::default();
        there.insert(me);
        for (node, progress) in raft.prs().iter().filter(|(node, _)| **node != me) {
            if progress.recent_active {
                if progress.matched < last || progress.committed_index < last {
                    return None;
                }
                there.insert(*node);
            } else if conf.learners.contains(node) {
                // A learner is often about to start, and should get its entries at once.
                return None;
            }
        }
        let is_settled = |desired: &Members| {
            next_step(conf, &desired.by_id(conf, witness), me, |_| false) == MemberStep::Done
        };
        if !raft.prs().has_quorum(&there) || !self.desired.as_ref().is_none_or(is_settled) {
            return None;
        }
        there.remove(&me);
        Some(there.into_iter().map(node_of).collect())
    }

    /// The node numbers of the group's other members.
    fn other_nodes(&self) -> impl Iterator<Item = u64> {
        let me = node_of(self.raw.raft.id);
        self.raw.raft.prs().iter().map(|(id, _)| node_of(*id)).filter(move |node| *node != me)
    }

    /// True if this follower may stop its Raft clock (sleep) while the node `leader` reports that it leads the group.
    fn may_follow_asleep(&self, leader: u64) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Follower && node_of(raft.leader_id) == leader && self.has_all()
    }

    /// True if all entries are committed and reported, and the replica has no other pending work.
    fn has_all(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let last = log.last_index();
        log.committed == last
            && self.reported_index == last
            && self.broken.is_none()
            && !self.is_silent
            && self.behind.is_none()
            && self.deferred_offer.is_none()
            && self.fetching.is_empty()
            && self.age >= ELECTION_TICKS
    }

    /// True if a message answers the leader's last heartbeat before it fell asleep.
    fn is_late_reply(&self, message: &Message) -> bool {
        matches!(&self.sleep, Sleep::Leads(followers) if followers.contains(&node_of(message.from)))
            && message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && message.term == self.raw.raft.term
            && message.commit == self.raw.raft.raft_log.committed
            && message.context.is_empty()
    }
}

impl<F: FileSystem> RaftNode<F> {
    /// Restarts a group's Raft clock if it was asleep, and resets its idle time, because of some activity.
    pub(crate) fn keep_awake(&mut self, id: u64) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.idle_ticks = 0;
        match std::mem::take(&mut group.sleep) {
            Sleep::Awake => return,
            Sleep::Leads(followers) => {
                for node in followers {
                    if let Some(neighbour) = self.neighbours.get_mut(&node) {
                        neighbour.led.remove(id);
                        neighbour.missed.remove(id);
                    }
                }
            }
            Sleep::Follows(leader) => {
                if let Some(neighbour) = self.neighbours.get_mut(&leader) {
                    neighbour.followed.remove(id);
                    group.raw.raft.election_elapsed = neighbour.silence;
                }
            }
        }
        self.awake.insert(id);
    }

    /// Wakes an idle (sleeping) group for a received message. Heartbeats of an awake group, and late replies to a
    /// sleeping leader, do not count as activity.
    pub(crate) fn keep_awake_for(&mut self, id: u64, message: &Message) {
        let kind = message.get_msg_type();
        let is_beat = matches!(kind, MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse);
        match self.groups.get(&id) {
            Some(group) if group.is_late_reply(message) => {}
            // Heartbeats do not keep an awake group from falling asleep.
            Some(group) if is_beat && matches!(group.sleep, Sleep::Awake) => {}
            _ => self.keep_awake(id),
        }
    }

    /// Number of groups on this node that are asleep: idle, with their Raft clocks stopped.
    #[must_use]
    pub fn asleep(&self) -> usize {
        self.groups.len() - self.awake.len()
    }

    /// Puts the idle groups that this node leads to sleep, which stops their Raft clocks and heartbeats.
    pub(crate) fn sleep_idle_groups(&mut self) {
        if self.sleep_ticks == 0 {
            return;
        }
        let (me, sleep_ticks) = (self.id, self.sleep_ticks);
        let groups = &mut self.groups;
        let neighbours = &mut self.neighbours;
        self.awake.retain(|id| {
            let Some(group) = groups.get_mut(id) else { return false };
            group.idle_ticks = group.idle_ticks.saturating_add(1);
            if group.idle_ticks < sleep_ticks {
                return true;
            }
            let Some(reachable) = group.sleeps_with(me, &self.witness) else { return true };
            let followers: Vec<u64> = group.other_nodes().collect();
            for node in &followers {
                let neighbour = neighbours.entry(*node).or_default();
                if neighbour.led.is_empty() && neighbour.followed.is_empty() {
                    neighbour.silence = 0;
                }
                neighbour.led.insert(*id);
                if !reachable.contains(node) {
                    neighbour.missed.insert(*id);
                }
            }
            group.sleep = Sleep::Leads(followers);
            group.raw.raft.maybe_free_inflight_buffers();
            false
        });
    }

    /// Counts a tick for the nodes that share idle (sleeping) groups with this one. Wakes the groups of nodes that have
    /// gone silent, and queues the node-level heartbeats ([`Beat`]) that are due.
    pub(crate) fn beat(&mut self) {
        if matches!(self.stalled, Some(Error::Unsynced(_))) {
            // This node can no longer lead. Its silence makes the others elect new leaders.
            return;
        }
        self.ticks += 1;
        self.notes.tick(self.ticks);
        let mut silent = Vec::new();
        for neighbour in self.neighbours.values_mut() {
            neighbour.silence += 1;
            if neighbour.silence >= FOLLOWER_TICKS {
                silent.extend(neighbour.followed.filter_by_membership(false, &GroupSet::default()));
            }
            if neighbour.silence >= LEADER_TICKS {
                silent.extend(neighbour.led.filter_by_membership(false, &neighbour.missed));
            }
        }
        for id in silent {
            self.keep_awake(id);
        }
        let is_time = self.ticks.is_multiple_of(HEARTBEAT_TICKS);
        for (node, neighbour) in &mut self.neighbours {
            if !is_time && neighbour.cannot_sleep.is_empty() {
                continue;
            }
            let cannot_sleep = std::mem::take(&mut neighbour.cannot_sleep);
            let has_any = !neighbour.led.is_empty() || !neighbour.followed.is_empty();
            if has_any || neighbour.listed_sleepers || !cannot_sleep.is_empty() {
                self.beats.push((*node, Beat { leads: neighbour.led.clone(), cannot_sleep }));
            }
            neighbour.listed_sleepers = has_any;
        }
    }

    /// Handles the one heartbeat that another node sends for all idle (sleeping) groups. Puts this node's followers to
    /// sleep, or wakes groups, according to the groups that it lists.
    pub fn receive_beat(&mut self, from: u64, beat: &Beat) {
        if self.writing.is_some() {
            return self.waiting.push_back(PendingInput::Beat { from, beat: beat.clone() });
        }
        if self.awaits_write() {
            // The Raft clock pauses until the log can be written.
            return;
        }
        let neighbour = self.neighbours.entry(from).or_default();
        neighbour.silence = 0;
        let woken = neighbour.followed.filter_by_membership(false, &beat.leads);
        let cannot_sleep = neighbour.led.filter_by_membership(true, &beat.cannot_sleep);
        let missed = neighbour.led.filter_by_membership(true, &neighbour.missed);
        for id in woken.into_iter().chain(cannot_sleep).chain(missed) {
            self.keep_awake(id);
        }
        let Some(neighbour) = self.neighbours.get_mut(&from) else { return };
        for id in beat.leads.filter_by_membership(false, &neighbour.followed) {
            match self.groups.get_mut(&id) {
                Some(group) if group.may_follow_asleep(from) => {
                    group.sleep = Sleep::Follows(from);
                    group.raw.raft.maybe_free_inflight_buffers();
                    neighbour.followed.insert(id);
                    self.awake.remove(&id);
                }
                _ => neighbour.cannot_sleep.insert(id),
            }
        }
    }

    /// Returns and clears the heartbeats for idle (sleeping) groups, each with the node whose
    /// [`RaftNode::receive_beat`] should get it.
    pub fn take_beats(&mut self) -> Vec<(u64, Beat)> {
        std::mem::take(&mut self.beats)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_set_supports_intersection_difference_and_removal() {
        let of = |ids: &[u64]| {
            let mut groups = GroupSet::default();
            ids.iter().for_each(|id| groups.insert(*id));
            groups
        };
        let (some, others) = (of(&[0, 63, 64, 700]), of(&[63, 700, 9_999]));
        assert_eq!(some.filter_by_membership(true, &others), [63, 700]);
        assert_eq!(some.filter_by_membership(false, &others), [0, 64]);
        let mut some = some;
        [0, 63, 64, 700, 5].iter().for_each(|id| some.remove(*id));
        assert!(some.is_empty());
    }
}
