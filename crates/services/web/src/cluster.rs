//! The web UI's model of the cluster, from the nodes' reports: replicas, moves in progress, and problems that need an
//! operator. Pure.

pub(crate) mod backup;
pub(crate) mod drill;
mod reason;
mod replica;

use everspan_admin_api::{Cluster, Node, Shard};

pub(crate) use reason::{ClusterHeadline, NextStep, headline, is_full, reasons, urgent};
pub(crate) use replica::{Presence, presence, state};

/// The nodes that have not been removed from the cluster.
pub(crate) fn members(cluster: &Cluster) -> impl Iterator<Item = &Node> {
    cluster.nodes.iter().filter(|node| node.state != "removed")
}

/// True if a node should have a replica of the shard, or is still a voter in the shard's Raft group.
pub(crate) fn needs(shard: &Shard, node: u64) -> bool {
    shard.wanted.contains(&node) || shard.voters.contains(&node)
}

/// True if a majority of the metadata group's voters responds, so that the cluster can be changed.
pub(crate) fn has_majority(cluster: &Cluster) -> bool {
    let voters = || members(cluster).filter(|node| node.is_meta_voter);
    let most_answer = voters().filter(|node| node.is_there).count() * 2 > voters().count();
    cluster.is_single_node || (most_answer && !cluster.lacks_next_meta_voters())
}

/// Picks at most `max` shards to display, sorted by ID. Shards without a leader or with a move in progress are
/// preferred, then the busiest.
pub(crate) fn notable(cluster: &Cluster, max: usize) -> Vec<&Shard> {
    let mut shards: Vec<&Shard> = cluster.shards.iter().collect();
    if shards.len() > max {
        let moves = |shard: &Shard| {
            let has = |id| cluster.moves.iter().any(|slots| [slots.from, slots.to].contains(&id));
            shard.leader == 0 || !shard.is_settled || has(shard.id)
        };
        let calls = |shard: &Shard| shard.calls_per_second.unwrap_or(0.0);
        shards.sort_by(|a, b| {
            moves(b).cmp(&moves(a)).then(calls(b).total_cmp(&calls(a))).then(a.id.cmp(&b.id))
        });
        shards.truncate(max);
        shards.sort_by_key(|shard| shard.id);
    }
    shards
}

#[cfg(test)]
pub(crate) mod samples {
    use super::*;

    /// Builds a test node that responds to requests.
    pub(crate) fn node(id: u64) -> Node {
        Node { id, state: "up".into(), is_there: true, protocol: 8, ..Node::default() }
    }

    /// Builds a test shard that node 1 leads, with replicas on nodes 1 to 3.
    pub(crate) fn shard(id: u32) -> Shard {
        Shard {
            id,
            leader: 1,
            wanted: vec![1, 2, 3],
            voters: vec![1, 2, 3],
            close: vec![1, 2, 3],
            is_settled: true,
            slots: 8,
            ..Shard::default()
        }
    }

    /// Builds a test cluster with three responding nodes and this many shards.
    pub(crate) fn cluster(shards: u32) -> Cluster {
        Cluster {
            name: "production".into(),
            meta_leader: 1,
            nodes: (1..=3).map(node).collect(),
            shards: (1..=shards).map(shard).collect(),
            protocol: 8,
            ..Cluster::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use everspan_admin_api::SlotMove;

    use super::*;

    #[test]
    fn cluster_has_majority_while_most_metadata_voters_respond() {
        let mut cluster = samples::cluster(1);
        cluster.nodes.iter_mut().for_each(|node| node.is_meta_voter = true);
        cluster.nodes[2].is_there = false;
        assert!(has_majority(&cluster));
        cluster.nodes[1].is_there = false;
        assert!(!has_majority(&cluster));
    }

    #[test]
    fn truncated_shard_view_keeps_moving_and_busiest_shards() {
        let mut cluster = samples::cluster(5);
        assert_eq!(notable(&cluster, 5).len(), 5);
        cluster.shards[1].calls_per_second = Some(7.0);
        cluster.moves = vec![SlotMove { from: 5, to: 4, ..SlotMove::default() }];
        let ids: Vec<u32> = notable(&cluster, 3).iter().map(|shard| shard.id).collect();
        assert_eq!(ids, [2, 4, 5]);
    }
}
