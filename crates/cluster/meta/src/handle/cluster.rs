//! Changes of the cluster itself: nodes, placement of shards, backups.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everspan_types::{Error, Result, ShardId, SlotMove, Time};
use uuid::Uuid;

use super::{MetaHandle, PROPAGATION_TIMEOUT, unexpected_reply};
use crate::{
    change::Change,
    replica::{MetaReply, MetaRequest},
    state::{copysets::Copysets, members::MemberState, sizing::Resize},
};

impl MetaHandle {
    /// True if a majority of the metadata Raft group's voters is reachable and accepts work, as this node sees it. It
    /// stays true during an election.
    pub async fn reaches_majority(&self) -> bool {
        let view = self.peers.view();
        let is_there = |node: u64| node == self.peers.me() || view.has(node);
        let are_all_there = (self.snapshot().members.iter())
            .all(|(node, member)| member.state == MemberState::Removed || is_there(*node));
        self.peers.is_alone() || are_all_there || self.votes().await.has_quorum(is_there)
    }

    /// True if a replica on this node has stopped because another replica's log contradicts its own.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        *self.log.watch_broken().borrow()
    }

    /// The reason why clients should prefer other nodes, if there is one: a replica has diverged, or this node is slow.
    #[must_use]
    pub fn impairment(&self) -> Option<&'static str> {
        if self.has_diverged() {
            return Some("a replica has diverged\n");
        }
        self.peers.delays_callers().then_some("slow\n")
    }

    /// Waits until a node becomes reachable or unreachable, or this node's own health ([`Self::impairment`]) changes.
    /// Any change after this call counts, even if the future is awaited later.
    pub fn health_changed(&self) -> impl Future<Output = ()> + use<> {
        let (mut views, mut broken) = (self.peers.watch(), self.log.watch_broken());
        async move {
            tokio::select! {
                Ok(()) = views.changed() => {}
                Ok(()) = broken.changed() => {}
                else => std::future::pending::<()>().await,
            }
        }
    }

    /// Marks a node as up, draining or removed. `founding` lists the nodes that hold the shards which still have their
    /// initial placement.
    ///
    /// # Errors
    /// See [`crate::Meta::set_member`].
    pub async fn set_member(&self, node: u64, state: MemberState, founding: &[u64]) -> Result<()> {
        self.change(Change::SetMember(node, state, founding.to_vec())).await
    }

    /// Stores the nodes that the cluster should consist of. When it returns, [`Self::votes`] includes every promotion
    /// to voter that was already under way.
    ///
    /// # Errors
    /// See [`crate::Meta::set_nodes`]. `UNAVAILABLE` while voters change.
    pub async fn set_nodes(
        &self,
        desired: BTreeSet<u64>,
        known: BTreeSet<u64>,
        now: Time,
    ) -> Result<()> {
        let change = Change::SetNodes(desired, known, now);
        self.change(change.clone()).await?;
        // The leader may have proposed a promotion behind that entry. A second entry follows the promotion.
        self.decide(change).await?;
        self.catch_up().await?;
        match self.votes().await.before.is_empty() {
            true => Ok(()),
            false => Err(Error::unavailable("the voters of the metadata Raft group are changing")),
        }
    }

    /// Lets a node join although [`Self::set_nodes`] excluded it.
    ///
    /// # Errors
    /// `UNAVAILABLE` if that needs a leader, and there is none.
    pub async fn admit(&self, node: u64) -> Result<()> {
        if self.snapshot().admits(node) {
            return Ok(());
        }
        self.change(Change::Admit(node)).await
    }

    /// Changes the nodes that should have a shard's replicas.
    ///
    /// # Errors
    /// See [`crate::Meta::place`].
    pub async fn place(&self, shard: ShardId, before: &[u64], replicas: &[u64]) -> Result<()> {
        self.change(Change::Place(shard, before.to_vec(), replicas.to_vec())).await
    }

    /// Starts to move hash slots from one shard to another. `founded` is the cluster's initial number of shards, and a
    /// new shard starts on `nodes`.
    ///
    /// # Errors
    /// See [`crate::Meta::move_slots`].
    pub async fn move_slots(&self, founded: u32, order: SlotMove, nodes: &[u64]) -> Result<()> {
        self.change(Change::MoveSlots(founded, order, nodes.to_vec())).await
    }

    /// Regroups the nodes into the copysets `after`, if the current ones are still `before`. A copyset is a set of
    /// nodes that holds all replicas of some shards.
    ///
    /// # Errors
    /// See [`crate::Meta::set_copysets`].
    pub async fn set_copysets(&self, before: Copysets, after: Copysets) -> Result<()> {
        self.change(Change::SetCopysets(before, after)).await
    }

    /// Records a decision on the number of shards, and starts the shard split if the decision includes one.
    ///
    /// # Errors
    /// See [`crate::Meta::resize`].
    pub async fn resize(&self, resize: Resize) -> Result<()> {
        self.change(Change::Resize(Box::new(resize))).await
    }

    /// Records that a move of hash slots between two shards is complete.
    ///
    /// # Errors
    /// See [`crate::Meta::slots_moved`].
    pub async fn slots_moved(&self, founded: u32, order: SlotMove) -> Result<()> {
        self.change(Change::SlotsMoved(founded, order)).await
    }

    /// Allocates the number of a new cut, the consistent point across all shards at which a backup is taken. When it
    /// returns, this node's snapshot includes the cut.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the cut cannot be recorded now, or does not reach this node in time.
    pub async fn cut(&self) -> Result<u64> {
        let index = self.decide(Change::Cut).await?;
        let mut status = self.status.clone();
        let seen =
            tokio::time::timeout(PROPAGATION_TIMEOUT, status.wait_for(|now| now.applied >= index));
        match seen.await {
            Ok(Ok(_)) => Ok(index),
            _ => Err(Error::unavailable("this node lags behind the metadata Raft group")),
        }
    }

    /// Returns the metadata rows that go into a backup, from this node's replica.
    ///
    /// # Errors
    /// If the rows are unreadable.
    pub async fn backup(&self) -> Result<Vec<(Bytes, Bytes)>> {
        match self.request(MetaRequest::Backup).await? {
            MetaReply::Backup(rows) => Ok(rows),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Starts to restore the shards from a backup.
    ///
    /// # Errors
    /// See [`crate::Meta::begin_restore`].
    pub async fn begin_restore(
        &self,
        backup: Uuid,
        added: BTreeMap<ShardId, Vec<u64>>,
    ) -> Result<()> {
        self.change(Change::BeginRestore(backup, added)).await
    }

    /// Ends a restore, after the shards have their data. `rows` are the backup's metadata records.
    ///
    /// # Errors
    /// See [`crate::Meta::end_restore`].
    pub async fn end_restore(&self, backup: Uuid, rows: Vec<(Bytes, Bytes)>) -> Result<()> {
        self.change(Change::EndRestore(backup, rows)).await
    }

    /// Records the nodes that have been unreachable for so long that their replicas move to other nodes.
    ///
    /// # Errors
    /// `UNAVAILABLE` without a leader.
    pub async fn record_lost(&self, nodes: BTreeSet<u64>) -> Result<()> {
        self.change(Change::RecordLost(nodes)).await
    }

    /// Records that each of these shards has finished moving its replicas to the listed nodes.
    ///
    /// # Errors
    /// `UNAVAILABLE` without a leader.
    pub async fn record_settled(&self, shards: Vec<(ShardId, Vec<u64>)>) -> Result<()> {
        self.change(Change::RecordSettled(shards)).await
    }

    /// Records that all nodes support the protocol version `to`. This cannot be undone.
    ///
    /// # Errors
    /// `UNAVAILABLE` without a leader.
    pub async fn raise_protocol(&self, to: u8) -> Result<()> {
        self.change(Change::RaiseProtocol(to)).await
    }

    /// Recreates a lost shard, empty, on `nodes`. Its replicas were on the nodes `before`. `founded` is the cluster's
    /// initial number of shards.
    ///
    /// # Errors
    /// See [`crate::Meta::renew`].
    pub async fn renew(
        &self,
        now: Time,
        founded: u32,
        shard: ShardId,
        before: Vec<u64>,
        nodes: Vec<u64>,
    ) -> Result<()> {
        self.change(Change::Renew(now, founded, shard, before, nodes)).await
    }
}
