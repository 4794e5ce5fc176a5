//! An operator's commands for shards and nodes. [`crate::orders`] decides on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_clock::now;
use everspan_meta::MemberState;
use everspan_types::{Error, Result, ShardId, SlotMap, SlotMove};
use tokio::time::Instant;
use tracing::info;

use crate::{
    driver::Placement,
    facts::ShardFacts,
    orders::{self, OrphanedShard},
    reconcile::{leaders, shard_facts},
};

/// How long a node may take to become a shard's leader, and the interval between checks.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Placement {
    /// The slots of each shard.
    #[must_use]
    pub fn slot_map(&self) -> SlotMap {
        let known = self.meta.snapshot().slots.clone();
        known.unwrap_or_else(|| SlotMap::initial(self.founded))
    }

    /// Splits all shards, or only one: each gives half of its slots to a new shard.
    ///
    /// # Errors
    /// `NOT_FOUND`, or `FAILED_PRECONDITION` if slots are already moving or the shard has only one slot.
    pub async fn split(&self, only: Option<ShardId>) -> Result<()> {
        for (from, slots) in orders::halves(&orders::holders(&self.slot_map()), only)? {
            let to = orders::spare(&self.meta.snapshot(), &self.slot_map(), self.founded);
            self.move_slots(SlotMove { slots, from, to }).await?;
        }
        Ok(())
    }

    /// Merges every second shard, or only one, into a neighbour.
    ///
    /// # Errors
    /// `NOT_FOUND`, or `FAILED_PRECONDITION` if slots are already moving or there is no neighbour.
    pub async fn merge(&self, only: Option<ShardId>) -> Result<()> {
        for order in orders::merges(&orders::holders(&self.slot_map()), only)? {
            self.move_slots(order).await?;
        }
        Ok(())
    }

    /// A new shard starts on the nodes of the shard that gives it slots.
    async fn move_slots(&self, order: SlotMove) -> Result<()> {
        self.meta.move_slots(self.founded, order, &self.routes.desired_nodes(order.from)).await
    }

    /// Drains a node: its replicas move to other nodes. With `is_undone`, the node gets replicas again.
    ///
    /// # Errors
    /// As [`everspan_meta::Meta::set_member`].
    pub async fn drain(&self, node: u64, is_undone: bool) -> Result<()> {
        self.set_member(node, if is_undone { MemberState::Up } else { MemberState::Draining }).await
    }

    async fn set_member(&self, node: u64, state: MemberState) -> Result<()> {
        // Nodes with replicas of shards that have not moved since the cluster was founded.
        let snapshot = self.meta.snapshot().clone();
        let founded = self.routes.shards().filter(|id| !snapshot.placements.contains_key(id));
        let initial_nodes: BTreeSet<u64> =
            founded.flat_map(|id| self.routes.initial_nodes(id)).collect();
        let initial_nodes: Vec<u64> = initial_nodes.into_iter().collect();
        self.meta.set_member(node, state, &initial_nodes).await
    }

    /// Removes a node from the cluster permanently.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` while a shard or the metadata Raft group needs the node, `UNAVAILABLE` if a shard has no
    /// leader.
    pub async fn remove(&self, node: u64) -> Result<()> {
        // A shard may be without a leader for a moment.
        let until = Instant::now() + LEADER_WAIT_MAX;
        loop {
            let replicas = self.routes.shards().map(|id| (id, self.routes.replicas(id))).collect();
            match orders::check_unneeded(node, &self.statuses().await, &replicas) {
                Err(Error::Unavailable(_)) if Instant::now() < until => {
                    tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
                }
                checked => {
                    checked?;
                    break;
                }
            }
        }
        // The metadata Raft group needs a majority without this node, because nobody talks to a removed node. A node
        // that was just drained may keep its vote for a moment.
        let until = Instant::now() + LEADER_WAIT_MAX;
        let is_left = |other| other != node && self.peers.view().has(other);
        while !self.meta.votes().await.has_quorum(is_left) {
            if Instant::now() >= until {
                return Err(Error::FailedPrecondition(format!(
                    "the metadata Raft group has no majority without node {node}: drain the node, and start those \
                     that do not respond"
                )));
            }
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
        }
        self.set_member(node, MemberState::Removed).await
    }

    /// The facts about each shard.
    async fn facts(&self) -> BTreeMap<ShardId, ShardFacts> {
        let desired = self.desired_replicas();
        shard_facts(&self.statuses().await, &desired)
    }

    /// Makes a node the leader of a shard, and waits until it leads.
    ///
    /// # Errors
    /// `NOT_FOUND`; `FAILED_PRECONDITION` if the node cannot lead it; `UNAVAILABLE` without a leader, or if it
    /// takes too long.
    pub async fn transfer(&self, shard: ShardId, node: u64) -> Result<()> {
        // A shard may be without a leader for a moment.
        let until = Instant::now() + LEADER_WAIT_MAX;
        let facts = loop {
            let facts = self.facts().await.remove(&shard);
            let facts =
                facts.ok_or_else(|| Error::not_found(format!("there is no shard {shard}")))?;
            if facts.leader != 0 {
                break facts;
            }
            if Instant::now() >= until {
                return Err(Error::unavailable(format!("shard {shard} has no leader now")));
            }
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
        };
        if facts.leader == node {
            return Ok(());
        }
        if !facts.desired.contains(&node) || !facts.caught_up.contains(&node) {
            return Err(Error::FailedPrecondition(format!(
                "node {node} cannot lead shard {shard} now; these nodes can: {:?}",
                facts.caught_up
            )));
        }
        let mut leader = facts.leader;
        if let Err(error @ Error::FailedPrecondition(_)) =
            self.shards.transfer(shard, leader, node).await
        {
            return Err(error);
        }
        // The node may have just stopped, or the shard may be moving to a third node.
        let led = async {
            loop {
                let now = self.facts().await.get(&shard).map_or(0, |shard| shard.leader);
                if now == node {
                    return;
                }
                if now != 0 && now != leader {
                    leader = now;
                    let _ = self.shards.transfer(shard, leader, node).await;
                }
                tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            }
        };
        let late = |_| Error::unavailable(format!("node {node} does not lead shard {shard} yet"));
        tokio::time::timeout(LEADER_WAIT_MAX, led).await.map_err(late)
    }

    /// Recreates a shard, empty, after all of its replicas were `lost`, and waits until a node leads it.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if a node may still have its data, or none can take it; `UNAVAILABLE` if it takes
    /// too long.
    pub async fn renew(&self, shard: ShardId, lost: BTreeSet<u64>) -> Result<()> {
        // Read this first: if another operator is faster, the metadata Raft group refuses this change.
        let before = self.routes.desired_nodes(shard);
        let statuses = self.statuses().await;
        let orphaned = OrphanedShard {
            shard,
            replicas: self.routes.replicas(shard),
            lost,
            statuses: &statuses,
            states: self.meta.snapshot().states(&self.initial_members),
        };
        let nodes = orphaned.successors(|node| self.peers.is_reachable(node))?;
        info!(%shard, ?nodes, "recreated the shard without any data");
        self.meta.renew(now(), self.founded, shard, before, nodes).await?;
        let led = async {
            while !leaders(&self.statuses().await).contains_key(&shard) {
                tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            }
        };
        let late = |_| Error::unavailable(format!("shard {shard} has no leader yet"));
        tokio::time::timeout(LEADER_WAIT_MAX, led).await.map_err(late)
    }
}
