//! The planner's inputs (facts about nodes and shards), and the actions that it may choose.

use std::collections::BTreeSet;

use everspan_meta::MemberState;
use everspan_types::ShardId;

/// The facts about a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
    pub state: MemberState,
    /// True if the node is reachable.
    pub is_reachable: bool,
    /// True if the node reports that it can take more replicas, because its disk is writable.
    pub can_take: bool,
    /// True if the node reports that it cannot write.
    pub is_full: bool,
    /// True if the node has been unreachable for so long that its replicas move to other nodes.
    pub is_lost: bool,
    /// True if the node should lead nothing. Its replicas stay.
    pub is_slow: bool,
    /// Nodes in the same zone may fail together. Empty if unknown.
    pub zone: String,
    /// The number of the node's copyset: see [`crate::copysets()`].
    pub copyset: usize,
}

impl NodeFacts {
    pub(crate) fn may_have_more(&self) -> bool {
        self.state == MemberState::Up && self.is_reachable && self.can_take
    }

    pub(crate) fn may_lead(&self) -> bool {
        self.may_have_more() && !self.is_slow
    }

    pub(crate) fn is_to_be_left(&self) -> bool {
        self.state != MemberState::Up || self.is_lost
    }
}

/// The facts about a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardFacts {
    /// The nodes that should have replicas.
    pub desired: Vec<u64>,
    /// The leading node; 0 if unknown.
    pub leader: u64,
    /// True if exactly the desired nodes have replicas, according to the leader.
    pub is_settled: bool,
    /// Nodes with all entries except the latest, according to the leader.
    pub caught_up: BTreeSet<u64>,
    /// Entries committed each second, if known: see [`crate::Loads`].
    pub load: Option<u64>,
}

/// A step of the plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacementAction {
    /// Move replicas of a shard to other nodes.
    Place {
        shard: ShardId,
        /// The nodes that should have replicas so far.
        before: Vec<u64>,
        /// The nodes that should have replicas from now on.
        replicas: Vec<u64>,
    },
    /// Move a shard's leadership to another node.
    Lead {
        shard: ShardId,
        /// The current leader.
        leader: u64,
        /// The next leader.
        to: u64,
    },
}
