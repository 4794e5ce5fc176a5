//! The state of a shard's replica on each node.

use everspan_admin_api::{Cluster, Node, Shard};

use super::members;
use crate::pieces::{line::Sentence, mark::Tone, text};

/// A node's role for one shard, as shown in a cell of the cluster map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Nothing,
    Leads,
    Replica,
    /// The node is still copying its replica.
    Copies,
    /// The node should have a replica, but does not respond.
    Silent,
}

impl Presence {
    /// The node's role for a shard as a verb phrase, such as "leads" in "Node 1 leads shard 2".
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Nothing => "has no replica of",
            Self::Leads => "leads",
            Self::Replica => "has a replica of",
            Self::Copies => "copies",
            Self::Silent => "is not responding for",
        }
    }

    /// The CSS class of a cell with this replica role in the cluster map (a grid of nodes and shards).
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Nothing => "none",
            Self::Leads => "leads",
            Self::Replica => "",
            Self::Copies => "learns",
            Self::Silent => "silent",
        }
    }
}

/// Determines a node's role for a shard from the report of the shard's leader.
pub(crate) fn presence(node: &Node, shard: &Shard) -> Presence {
    let id = &node.id;
    let is_desired = shard.wanted.contains(id);
    if shard.leader == *id {
        Presence::Leads
    } else if !is_desired && !shard.voters.contains(id) && !shard.learners.contains(id) {
        Presence::Nothing
    } else if !node.is_there {
        Presence::Silent
    } else if shard.leader == 0 || !is_desired || shard.close.contains(id) {
        // Without a leader, nobody knows how complete a replica is. One that is about to leave is complete enough.
        Presence::Replica
    } else {
        Presence::Copies
    }
}

/// Formats node IDs for use in a sentence: "node 3", "nodes 2 and 3".
pub(super) fn node_names(nodes: &[u64]) -> String {
    let names: Vec<String> = nodes.iter().map(u64::to_string).collect();
    match names.as_slice() {
        [one] => format!("node {one}"),
        [first @ .., last] => format!("nodes {} and {last}", first.join(", ")),
        [] => "no node".into(),
    }
}

/// The nodes that lack a complete replica of a shard: those still copying it, and those that do not respond.
pub(super) fn incomplete(cluster: &Cluster, shard: &Shard) -> (Vec<u64>, Vec<u64>) {
    let of = |expected: Presence| {
        members(cluster).filter(|node| presence(node, shard) == expected).map(|n| n.id).collect()
    };
    (of(Presence::Copies), of(Presence::Silent))
}

/// Describes a shard's status, such as "Stable" or "Moving slots to shard 2".
pub(crate) fn state(cluster: &Cluster, shard: &Shard) -> (Tone, Sentence) {
    let (copying, silent) = incomplete(cluster, shard);
    if shard.leader == 0 && shard.slots == 0 {
        return (Tone::Now, Sentence::new("Starting"));
    }
    if shard.leader == 0 {
        let there = shard.wanted.len().saturating_sub(silent.len());
        let line = Sentence::new(format!(
            "No leader: {} of {} replicas {}",
            text::word(there),
            text::word(shard.wanted.len()),
            if there == 1 { "responds" } else { "respond" }
        ));
        return (Tone::Wait, line);
    }
    if !silent.is_empty() {
        let verb = if silent.len() == 1 { "does" } else { "do" };
        let line =
            Sentence::new(format!("{} {verb} not respond", text::capital(&node_names(&silent))));
        return (Tone::Wait, line);
    }
    let mut parts = Vec::new();
    for slots in &cluster.moves {
        if slots.from == shard.id {
            parts.push(format!("moving slots to shard {}", slots.to));
        } else if slots.to == shard.id {
            parts.push(format!("receiving slots from shard {}", slots.from));
        }
    }
    if !copying.is_empty() {
        let verb = if copying.len() == 1 { "copies" } else { "copy" };
        parts.push(format!("{} still {verb} it", node_names(&copying)));
    } else if !shard.is_settled {
        parts.push("its replicas are moving".into());
    }
    match (parts.is_empty(), shard.slots) {
        (false, _) => (Tone::Now, Sentence::new(text::capital(&parts.join("; ")))),
        (true, 0) => (Tone::Soft, Sentence::new("Empty until the next split")),
        (true, _) => (Tone::Soft, Sentence::new("Stable")),
    }
}

#[cfg(test)]
mod tests {
    use everspan_admin_api::SlotMove;

    use super::*;
    use crate::cluster::samples::{cluster, node, shard};

    #[test]
    fn replica_state_of_each_node_follows_leader_report() {
        let one = Shard { close: vec![1, 2], learners: vec![4], ..shard(1) };
        let silent = Node { is_there: false, ..node(3) };
        let found = [node(1), node(2), node(3), node(4), node(5)].map(|node| presence(&node, &one));
        assert_eq!(
            found,
            [
                Presence::Leads,
                Presence::Replica,
                Presence::Copies,
                Presence::Replica,
                Presence::Nothing
            ]
        );
        assert_eq!(presence(&silent, &one), Presence::Silent);
        assert_eq!(presence(&node(3), &Shard { leader: 0, ..one }), Presence::Replica);
    }

    #[test]
    fn shard_status_describes_moves_copies_and_unresponsive_nodes() {
        let mut all = cluster(5);
        let status_of = |all: &Cluster, n: usize| {
            let (tone, line) = state(all, &all.shards[n]);
            (tone, line.text())
        };
        assert_eq!(status_of(&all, 0), (Tone::Soft, "Stable".into()));
        all.moves = vec![SlotMove { from: 1, to: 2, ..SlotMove::default() }];
        all.shards[1].close = vec![1, 2];
        assert_eq!(status_of(&all, 0), (Tone::Now, "Moving slots to shard 2".into()));
        let taking = "Receiving slots from shard 1; node 3 still copies it";
        assert_eq!(status_of(&all, 1), (Tone::Now, taking.into()));
        all.shards[2].slots = 0;
        assert_eq!(status_of(&all, 2), (Tone::Soft, "Empty until the next split".into()));
        all.nodes[2].is_there = false;
        assert_eq!(status_of(&all, 3), (Tone::Wait, "Node 3 does not respond".into()));
        all.nodes[1].is_there = false;
        all.shards[3].leader = 0;
        let unled = "No leader: one of three replicas responds";
        assert_eq!(status_of(&all, 3), (Tone::Wait, unled.into()));
    }
}
