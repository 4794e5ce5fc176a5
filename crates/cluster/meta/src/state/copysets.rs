//! Copysets: the disjoint sets of nodes among which shards are placed. All replicas of a shard belong in one set.

use everspan_storage::Batch;
use everspan_types::{Error, Result, encode};

use super::{Meta, Snapshot, VERSION, members::MemberState};

/// The database key under which the copysets (the sets of nodes that hold shards) are stored.
pub(crate) const COPYSETS: u8 = b'f';

/// Disjoint sets of nodes. All replicas of a shard belong in one set. Empty if all nodes form one set.
pub type Copysets = Vec<Vec<u64>>;

impl Snapshot {
    /// The index of a node's copyset, the set of nodes with which it shares shards. `None` for a node that is drained
    /// or lost.
    #[must_use]
    pub fn copyset_of(&self, node: u64) -> Option<usize> {
        if !self.copysets.is_empty() {
            return self.copysets.iter().position(|set| set.contains(&node));
        }
        let is_up = self.members.get(&node).is_none_or(|member| member.state == MemberState::Up);
        (is_up && !self.lost.contains(&node)).then_some(0)
    }
}

impl Meta {
    /// Regroups the nodes into the copysets `after`. A copyset is a set of nodes that holds all replicas of some
    /// shards.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the current ones differ from `before`.
    pub fn set_copysets(&mut self, before: &Copysets, after: Copysets) -> Result<Batch> {
        if self.snapshot.copysets != *before {
            return Err(Error::FailedPrecondition(
                "the replica placement (copysets) changed during the operation".into(),
            ));
        }
        let mut batch = Batch::default();
        batch.put(vec![COPYSETS], encode(VERSION, &after));
        self.snapshot.copysets = after;
        Ok(batch)
    }
}
