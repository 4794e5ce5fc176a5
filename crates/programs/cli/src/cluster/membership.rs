//! Decides how a cluster gets to a given set of nodes, or why it cannot. Pure.

use std::collections::BTreeSet;

use everspan_admin_api::{Cluster, Node};

use super::tables::list;
use crate::plural::counted_as;

/// Voters that the meta group keeps once the cluster has had as many nodes.
const META_VOTERS_MIN: usize = 3;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct MembershipPlan {
    /// Drained nodes that get replicas again.
    pub(super) undrain: Vec<u64>,
    pub(super) drain: Vec<u64>,
    /// Leaving nodes that must not stop yet.
    pub(super) awaited: Vec<u64>,
}

/// The steps after which only the `desired` nodes are needed. Some of them may not have joined yet.
pub(super) fn plan(cluster: &Cluster, desired: &BTreeSet<u64>) -> Result<MembershipPlan, String> {
    let ids = |is_one: &dyn Fn(&Node) -> bool| -> Vec<u64> {
        cluster.nodes.iter().filter(|node| is_one(node)).map(|node| node.id).collect()
    };
    let stays = |node: &Node| desired.contains(&node.id);
    let leaves = |node: &Node| !stays(node) && node.state != "removed";
    if let Some(node) = ids(&|node| stays(node) && node.state == "removed").first() {
        return Err(format!("node {node} was removed permanently"));
    }
    let undrain = ids(&|node| stays(node) && node.state == "draining");
    let drain = ids(&|node| leaves(node) && node.state == "up");
    // A shard without a leader reports no voters, so the node's own count matters too.
    let awaited = ids(&|node| leaves(node) && (node.replicas > 0 || cluster.needs(node)));
    if drain.is_empty() && awaited.is_empty() {
        return Ok(MembershipPlan { undrain, drain, awaited });
    }
    let members = ids(&|node| node.state != "removed").len();
    let replicas = cluster.shards.iter().map(|shard| shard.wanted.len()).max().unwrap_or(1);
    // An even number of replicas may shrink by one, since it survives no more losses.
    let replicas = replicas.saturating_sub(1) | 1;
    let needed = if members < META_VOTERS_MIN { replicas } else { replicas.max(META_VOTERS_MIN) };
    if desired.len() < needed {
        return Err(format!(
            "the cluster keeps {needed} replicas of its data, so it needs {needed} nodes or more"
        ));
    }
    if let Some(shard) = cluster.shards.iter().find(|shard| shard.leader == 0) {
        return Err(format!("shard {} has no leader, so its replicas cannot move", shard.id));
    }
    let answering = ids(&|node| stays(node) && node.is_there);
    if answering.len() >= needed {
        return Ok(MembershipPlan { undrain, drain, awaited });
    }
    // New nodes replace dead ones. They may start only after this command, and no running node stops.
    let new = desired.len() - ids(&stays).len();
    if answering.len() + new >= needed && ids(&|node| leaves(node) && node.is_there).is_empty() {
        return Ok(MembershipPlan { undrain, drain, awaited: Vec::new() });
    }
    let silent: Vec<u64> = desired.iter().copied().filter(|id| !answering.contains(id)).collect();
    Err(format!(
        "{} to take the replicas, but these do not respond: {}",
        counted_as(needed, "node has", "nodes have"),
        list(&silent)
    ))
}

#[cfg(test)]
mod tests {
    use everspan_admin_api::Shard;

    use super::*;

    /// A letter for each node: up, down (`x`), draining or removed.
    fn decide(nodes: &str, replicas: &[u64], desired: &[u64]) -> String {
        let node = |(id, letter)| {
            let state = match letter {
                'd' => "draining",
                'r' => "removed",
                _ => "up",
            };
            Node { id, state: state.into(), is_there: letter == 'u', ..Node::default() }
        };
        let cluster = Cluster {
            nodes: (1..).zip(nodes.chars()).map(node).collect(),
            shards: vec![Shard { leader: 1, wanted: replicas.into(), ..Shard::default() }],
            ..Cluster::default()
        };
        match plan(&cluster, &desired.iter().copied().collect()) {
            Ok(plan) => format!("+{:?} -{:?} {:?}", plan.undrain, plan.drain, plan.awaited),
            Err(reason) => reason,
        }
    }

    #[test]
    fn membership_plan_drains_unlisted_nodes_and_returns_listed_ones() {
        assert_eq!(decide("uuuuu", &[1, 2, 5], &[1, 2, 3]), "+[] -[4, 5] [5]");
        assert_eq!(decide("uuudd", &[1, 2, 3], &[1, 2, 3, 4]), "+[4] -[] []");
        assert_eq!(decide("uu", &[1], &[1]), "+[] -[2] []");
        assert_eq!(decide("uxu", &[1, 2, 3], &[1, 102, 3]), "+[] -[2] []");
    }

    #[test]
    fn unchanged_membership_is_accepted_despite_unavailable_nodes() {
        assert_eq!(decide("uxudd", &[1, 2, 3], &[1, 2, 3]), "+[] -[] []");
        assert_eq!(decide("u", &[1], &[1, 2, 3]), "+[] -[] []");
    }

    #[test]
    fn membership_plan_rejects_too_few_unresponsive_or_removed_nodes() {
        assert!(decide("uuu", &[1, 2, 3], &[1, 2]).contains("needs 3 nodes"));
        assert!(decide("uuu", &[1], &[1]).contains("needs 3 nodes"), "the meta group does");
        assert!(decide("uxuu", &[1, 2, 4], &[1, 2, 3]).ends_with("do not respond: 2"));
        assert!(decide("uuu", &[1, 2, 3], &[1, 2, 4]).ends_with("do not respond: 4"));
        assert!(decide("uuur", &[1, 2, 3], &[1, 2, 3, 4]).contains("node 4 was removed"));
    }
}
