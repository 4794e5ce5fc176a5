//! The nodes that have a shard's replicas.

use serde::{Deserialize, Serialize};

use crate::ShardId;

/// Replicas of a shard, if there are enough nodes.
pub const REPLICAS: usize = 3;

/// The nodes of a new shard; `nodes` has all nodes in order. The first one stands for election first, so that
/// leaders spread over the nodes. Never changes for the same nodes.
#[must_use]
pub fn initial_replicas(nodes: &[u64], shard: ShardId) -> Vec<u64> {
    let count = nodes.len().min(REPLICAS);
    let first = (shard.0 as usize).saturating_sub(1);
    (0..count).map(|n| nodes[(first + n) % nodes.len()]).collect()
}

/// The nodes that should have replicas of a shard, and those that should have had them before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPlacement {
    /// Nodes that should have a replica.
    pub desired: Vec<u64>,
    /// Nodes that should have had one before the last changes. They may still have it, and lead.
    pub before: Vec<u64>,
}

impl ShardPlacement {
    /// The placement after a move to other nodes. An earlier move may not be complete: its old nodes may
    /// still vote.
    #[must_use]
    pub fn after_move(&self, to: &[u64]) -> Self {
        Self { desired: to.to_vec(), before: self.all() }
    }

    /// The nodes that may have a replica, desired ones first.
    #[must_use]
    pub fn all(&self) -> Vec<u64> {
        let others = self.before.iter().filter(|node| !self.desired.contains(node));
        self.desired.iter().chain(others).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_replicas_and_leaders_are_spread_over_nodes() {
        let at = |nodes: &[u64]| {
            (1..=4).map(|n| initial_replicas(nodes, ShardId(n))).collect::<Vec<_>>()
        };
        assert_eq!(at(&[1]), [[1]; 4]);
        assert_eq!(at(&[1, 2, 3]), [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 2, 3]]);
        assert_eq!(at(&[1, 2, 3, 4, 5])[3], [4, 5, 1]);
    }

    #[test]
    fn placement_remembers_previous_nodes_after_move() {
        let founded = ShardPlacement { desired: vec![1, 2, 3], before: vec![] };
        let moved = founded.after_move(&[2, 3, 4]);
        assert_eq!(moved, ShardPlacement { desired: vec![2, 3, 4], before: vec![1, 2, 3] });
        assert_eq!(moved.all(), [2, 3, 4, 1]);
        assert_eq!(moved.after_move(&[3, 4, 5]).before, [2, 3, 4, 1]);
    }
}
