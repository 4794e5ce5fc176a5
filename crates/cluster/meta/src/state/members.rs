//! The nodes of the cluster, and the members of the metadata Raft group.

use std::collections::{BTreeMap, BTreeSet};

use everspan_types::Error;
use serde::{Deserialize, Serialize};

use super::Snapshot;

/// Maximum number of voters in the metadata Raft group. The other nodes are learners.
const VOTERS_MAX: usize = 5;

/// The state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// The node is in service, and holds its share of replicas.
    #[default]
    Up,
    /// The node's replicas move to other nodes.
    Draining,
    /// The node left the cluster permanently.
    Removed,
}

/// A node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The `HOST:PORT` at which other nodes reach this one.
    pub address: String,
    pub state: MemberState,
    /// The node's failure domain, such as a rack: nodes in the same zone may fail together. Empty if unknown.
    pub zone: String,
}

/// The error for a removed node.
pub(crate) fn removed_node_error(node: u64) -> Error {
    Error::FailedPrecondition(format!(
        "node {node} was removed from this cluster: use another node ID, and an empty data directory"
    ))
}

impl Snapshot {
    /// The state of each node. Includes initial members that have not joined yet, as `Up`.
    #[must_use]
    pub fn states(&self, initial_members: &[u64]) -> BTreeMap<u64, MemberState> {
        let initial_members = initial_members.iter().map(|node| (*node, MemberState::Up));
        initial_members.chain(self.members.iter().map(|(node, m)| (*node, m.state))).collect()
    }

    /// Chooses the voters and the learners of the metadata Raft group. With three or more nodes, the number of voters
    /// is odd and at most five, because an even number tolerates no more failures. Voters are spread over as many zones
    /// as possible. A node that is draining or lost votes only if fewer than three others are available.
    #[must_use]
    pub fn meta_members(&self, initial_members: &[u64]) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let states = self.states(initial_members);
        let stays = |(_, state): &(&u64, &MemberState)| **state != MemberState::Removed;
        let stay: BTreeSet<u64> = states.iter().filter(stays).map(|(node, _)| *node).collect();
        let is_up = |node: &u64| states[node] == MemberState::Up;
        let good = stay.iter().filter(|node| is_up(node) && !self.lost.contains(node)).count();
        let count = match good.min(VOTERS_MAX) {
            count @ 3.. => count - (count + 1) % 2,
            _ if stay.len() > 2 => 3,
            _ => stay.iter().filter(|node| is_up(node)).count(),
        };
        let mut rest = stay.clone();
        let zone = |node: &u64| self.members.get(node).map_or("", |member| member.zone.as_str());
        let mut voters: BTreeSet<u64> = BTreeSet::new();
        while voters.len() < count {
            let together = |node: &u64| {
                voters
                    .iter()
                    .filter(|other| !zone(node).is_empty() && zone(other) == zone(node))
                    .count()
            };
            let rank = |node: &u64| {
                (!self.admits(*node), self.lost.contains(node), !is_up(node), together(node), *node)
            };
            let Some(next) = rest.iter().copied().min_by_key(rank) else { break };
            rest.remove(&next);
            voters.insert(next);
        }
        let learners = stay.difference(&voters).copied().collect();
        (voters, learners)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_group_has_an_odd_number_of_voters() {
        let mut snapshot = Snapshot::default();
        let set = |nodes: &[u64]| nodes.iter().copied().collect::<BTreeSet<u64>>();
        assert_eq!(snapshot.meta_members(&[1, 2, 3]), (set(&[1, 2, 3]), set(&[])));
        for node in 1..=6 {
            snapshot.members.insert(node, Member::default());
        }
        assert_eq!(snapshot.meta_members(&[1, 2, 3]), (set(&[1, 2, 3, 4, 5]), set(&[6])));
        let mut set_state = |node, state| {
            snapshot.members.insert(node, Member { state, ..Member::default() });
            snapshot.meta_members(&[1, 2, 3])
        };
        assert_eq!(set_state(2, MemberState::Draining), (set(&[1, 3, 4, 5, 6]), set(&[2])));
        assert_eq!(set_state(2, MemberState::Removed), (set(&[1, 3, 4, 5, 6]), set(&[])));
        assert_eq!(set_state(3, MemberState::Removed), (set(&[1, 4, 5]), set(&[6])));
    }

    #[test]
    fn metadata_group_keeps_three_voters_when_nodes_are_draining_or_lost() {
        let mut snapshot = Snapshot::default();
        let set = |nodes: &[u64]| nodes.iter().copied().collect::<BTreeSet<u64>>();
        let draining = Member { state: MemberState::Draining, ..Member::default() };
        snapshot.members.insert(3, draining.clone());
        assert_eq!(snapshot.meta_members(&[1, 2, 3]), (set(&[1, 2, 3]), set(&[])));
        assert_eq!(snapshot.meta_members(&[1, 3]), (set(&[1]), set(&[3])));
        snapshot.members.insert(4, Member::default());
        assert_eq!(snapshot.meta_members(&[1, 2, 3]), (set(&[1, 2, 4]), set(&[3])));
        snapshot.lost.insert(1);
        assert_eq!(snapshot.meta_members(&[1, 2, 3]), (set(&[2, 3, 4]), set(&[1])));
        snapshot.members.insert(3, Member::default());
        assert_eq!(snapshot.meta_members(&[1, 2, 3]), (set(&[2, 3, 4]), set(&[1])));
    }

    #[test]
    fn metadata_voters_are_spread_across_zones() {
        let mut snapshot = Snapshot::default();
        for (node, zone) in [(1, "a"), (2, "a"), (3, "a"), (4, "b"), (5, "b"), (6, "c"), (7, "")] {
            snapshot.members.insert(node, Member { zone: zone.into(), ..Member::default() });
        }
        let (voters, _) = snapshot.meta_members(&[1, 2, 3]);
        assert_eq!(voters, [1, 2, 4, 6, 7].into());
    }
}
