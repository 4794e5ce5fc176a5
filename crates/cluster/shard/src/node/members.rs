//! Adds and removes the replicas on this node.
//!
//! The metadata Raft group assigns shards to nodes. [`Shards::reconcile_replicas`] opens missing replicas, sets their
//! members in the log, and removes a replica once it is no longer a member. Before the removal the replica stays silent
//! for a while, so that none of its messages is still in flight (`everspan_replication` says why).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use everspan_replication::{GroupStatus, Members};
use everspan_storage::Page;
use everspan_types::{Result, ShardId, SlotMove, Slots};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tracing::{info, warn};

use crate::{
    actors::Caller,
    node::{client::Shards, transfer_turns::transfers_in_turn, wire::node_requests},
    replica::message::{Input, ShardRequest, requests},
};

/// How long a replica sends no Raft messages before it is removed. No message travels that long, since a connection
/// that is silent for two seconds ends.
const SILENT_PERIOD: Duration = Duration::from_secs(10);
/// Timeout for another node to report the state of its replicas.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a shard to report which hash slots it owns.
const SLOTS_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a starting node checks whether its shards have leaders.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The state of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    pub shard: ShardId,
    /// The leader, as far as the replica's node knows; 0 if unknown.
    pub leader: u64,
    pub term: u64,
    /// Index of the last entry known to be committed.
    pub committed: u64,
    /// The nodes that vote. A voter from before its node lost its log (an earlier incarnation) appears as
    /// `incarnation::former` of that node.
    pub voters: BTreeSet<u64>,
    /// Nodes without a vote: they are joining or leaving.
    pub learners: BTreeSet<u64>,
    /// True if the shard's members are the assigned nodes. Only a leader knows this.
    pub is_settled: bool,
    /// Nodes that respond and lack at most the latest entries; only a leader knows.
    pub caught_up: BTreeSet<u64>,
    /// True if the node can write its log and its rows.
    pub can_write: bool,
    /// True if the replica has damaged rows.
    pub is_damaged: bool,
    /// The hash slots that the shard owns. Set only by a leader, and only if a move of slots involves the shard.
    pub slots: Option<Slots>,
    /// Progress of copying and catching up. Empty for other nodes' replicas while the cluster has nodes of 0.6.0 or
    /// earlier.
    #[serde(skip)]
    pub details: ReplicaDetails,
}

/// The part of a [`ReplicaStatus`] that may gain fields. Give a new field the next tag.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ReplicaDetails {
    /// True if the replica is copying its shard from another node, or is queued to do so.
    #[prost(bool, tag = "1")]
    pub is_copying: bool,
    /// Bytes that the replica has received while copying its shard from another node.
    #[prost(uint64, tag = "2")]
    pub copied_bytes: u64,
    /// The average speed at which the replica copies its shard from another node.
    #[prost(uint64, tag = "3")]
    pub copied_bytes_per_second: u64,
    /// The shard's share of the node's database, estimated from its hash slots; 0 unless the node leads a shard with a
    /// lagging replica.
    #[prost(uint64, tag = "4")]
    pub stored_bytes: u64,
    /// The bytes of log entries that replicas lack, by node, if they are far behind; only a leader knows.
    #[prost(btree_map = "uint64, uint64", tag = "5")]
    pub missing_bytes: BTreeMap<u64, u64>,
    /// The ID of the namespace whose new work overloads the replica's node; empty if none does.
    #[prost(string, tag = "6")]
    pub overloading_namespace: String,
    /// For how long the oldest due timer on the replica's node has not fired, in seconds.
    #[prost(uint64, tag = "7")]
    pub timer_delay_seconds: u64,
}

impl ReplicaStatus {
    fn new(s: GroupStatus, can_write: bool) -> Option<Self> {
        Some(Self {
            shard: ShardId(u32::try_from(s.group).ok().filter(|id| *id > 0)?),
            leader: s.leader,
            term: s.term,
            committed: s.committed,
            voters: s.voters,
            learners: s.learners,
            is_settled: s.is_settled,
            caught_up: s.caught_up,
            can_write,
            is_damaged: s.is_damaged,
            slots: None,
            details: ReplicaDetails {
                is_copying: s.is_copying,
                missing_bytes: s.missing_bytes,
                ..ReplicaDetails::default()
            },
        })
    }

    /// True if the leader reports exactly these nodes as the shard's members.
    #[must_use]
    pub fn is_settled_on(&self, desired: &[u64]) -> bool {
        self.is_settled && self.voters == desired.iter().copied().collect()
    }

    /// True if the replica can lead: its rows are readable and writable.
    #[must_use]
    pub fn can_lead(&self) -> bool {
        self.can_write && !self.is_damaged
    }
}

/// The replicas that are about to be removed from this node, and when each stopped sending Raft messages.
#[derive(Debug, Default)]
pub(crate) struct LeavingReplicas(Mutex<BTreeMap<ShardId, Instant>>);

impl Shards {
    /// True if this node can write its log and its checkpoints.
    #[must_use]
    pub fn can_write(&self) -> bool {
        self.log().stall_reason().is_none() && !*self.rows_fail().borrow()
    }

    /// The state of all replicas on this node.
    pub async fn local_statuses(&self) -> Vec<ReplicaStatus> {
        let (tx, rx) = oneshot::channel();
        self.log().statuses(move |statuses| drop(tx.send(statuses)));
        let statuses = rx.await.unwrap_or_default();
        let can_write = self.can_write();
        let me = self.routes().peers().me();
        let statuses = statuses.into_iter();
        let mut statuses: Vec<ReplicaStatus> =
            statuses.filter_map(|s| ReplicaStatus::new(s, can_write)).collect();
        self.add_copy_details(&mut statuses);
        let overloading =
            self.overloading().map(|namespace| namespace.0.to_string()).unwrap_or_default();
        let timer_delay = self.timer_delay();
        for ReplicaStatus { details, .. } in &mut statuses {
            details.overloading_namespace.clone_from(&overloading);
            details.timer_delay_seconds = timer_delay.as_secs();
        }
        // For other shards the map is right, and a request would wake them.
        let moving: BTreeSet<ShardId> = self.moves().iter().flat_map(|m| [m.from, m.to]).collect();
        let requests = statuses.iter_mut().filter(|s| s.leader == me && moving.contains(&s.shard));
        let requests = requests.map(|status| async {
            let slots = self.request_local::<Slots>(status.shard, ShardRequest::Slots);
            // A stopping replica may not answer.
            let slots = tokio::time::timeout(SLOTS_TIMEOUT, slots).await;
            status.slots = slots.ok().and_then(Result::ok);
        });
        futures::future::join_all(requests).await;
        statuses
    }

    fn add_copy_details(&self, statuses: &mut [ReplicaStatus]) {
        for ReplicaStatus { shard, details, .. } in
            statuses.iter_mut().filter(|s| s.details.is_copying)
        {
            if let Some(meter) = self.meters().lock().get(shard) {
                (details.copied_bytes, details.copied_bytes_per_second) =
                    meter.copy_progress(everspan_clock::monotonic_time());
            }
        }
        let me = self.routes().peers().me();
        if statuses
            .iter()
            .any(|s| s.leader == me && s.caught_up.len() < s.voters.len() + s.learners.len())
        {
            let (map, bytes) = (self.map().latest().by_shard(), self.store().size_on_disk());
            let slots = |shard: ShardId| map.get(&shard).map_or(0, |slots| u64::from(slots.len()));
            let all: u64 = statuses.iter().map(|s| slots(s.shard)).sum();
            statuses
                .iter_mut()
                .for_each(|s| s.details.stored_bytes = bytes * slots(s.shard) / all.max(1));
        }
    }

    /// A page of the rows of this node's replica, whether it leads or not.
    ///
    /// # Errors
    /// If there is no such replica, or it cannot read them. It then repairs damaged ones.
    pub async fn local_rows(&self, shard: ShardId, from: bytes::Bytes) -> Result<Page> {
        self.request_local(shard, ShardRequest::Rows { index: 0, from }).await
    }

    /// The state of the replicas on other nodes, by node. Nodes that do not answer are missing.
    pub async fn statuses(
        &self,
        nodes: impl IntoIterator<Item = u64>,
    ) -> BTreeMap<u64, Vec<ReplicaStatus>> {
        let me = self.routes().peers().me();
        let requests = nodes.into_iter().map(|node| async move {
            if node == me {
                return Some((node, self.local_statuses().await));
            }
            Some((node, self.statuses_of(node).await?))
        });
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }

    async fn statuses_of(&self, node: u64) -> Option<Vec<ReplicaStatus>> {
        let routes = self.routes();
        let request = node_requests::DetailedStatuses {};
        let statuses = routes.request_node(node, request, STATUS_TIMEOUT).await.ok()?.into_iter();
        Some(
            statuses
                .map(|(status, details)| ReplicaStatus { details: details.0, ..status })
                .collect(),
        )
    }

    /// True if this node reaches the leader of at least one shard. It asks others only if no replica here knows one.
    pub async fn reaches_a_leader(&self) -> bool {
        let (routes, peers) = (self.routes(), self.routes().peers());
        // A sleeping leader does not notice that it has lost its majority.
        let has_quorum = |id| routes.lacks_quorum(id).is_none();
        let is_led = |id| routes.leads(id) || peers.is_reachable(routes.leader(id));
        if peers.is_alone()
            || routes.shards().any(|id| self.addr(id).is_some() && is_led(id) && has_quorum(id))
        {
            return true;
        }
        // After a recovery, fewer nodes vote than the placement names.
        let is_there = |node: u64| node == peers.me() || peers.is_reachable(node);
        let has_votes = |s: &ReplicaStatus| {
            s.voters.iter().filter(|node| is_there(**node)).count() * 2 > s.voters.len()
        };
        if self.local_statuses().await.iter().any(|s| is_there(s.leader) && has_votes(s)) {
            return true;
        }
        let others: Vec<u64> = peers.statuses().into_keys().collect();
        let statuses = self.statuses(others).await;
        statuses.iter().any(|(node, all)| {
            all.iter().any(|s| s.leader == *node && (has_quorum(s.shard) || has_votes(s)))
        })
    }

    /// Waits until every shard with a replica here has a leader, at most for `at_most`. With too
    /// few nodes there is no leader.
    pub async fn await_leaders(&self, at_most: Duration) {
        let routes = self.routes();
        let local = routes.shards().filter(|id| self.addr(*id).is_some());
        let mut left: Vec<ShardId> = local.collect();
        let all = async {
            loop {
                left.retain(|id| routes.leader(*id) == 0);
                if left.is_empty() {
                    return;
                }
                tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(at_most, all).await;
    }

    /// Opens and removes replicas until this node has exactly those assigned to it. Call it
    /// regularly, and again soon if it returns false.
    pub async fn reconcile_replicas(&self) -> bool {
        let routes = self.routes();
        let me = routes.peers().me();
        let mut elsewhere = Vec::new();
        let mut is_done = self.moves().is_empty();
        for id in routes.shards() {
            let (desired, group) = (routes.desired_nodes(id), u64::from(id.0));
            let is_mine = desired.contains(&me);
            if is_mine && self.addr(id).is_none() {
                match self.ensure_replica(id).await {
                    Ok(true) => info!(shard = %id, "creating a replica"),
                    Ok(false) => {}
                    Err(error) => {
                        warn!(shard = %id, %error, "a replica cannot be opened");
                        is_done = false;
                    }
                }
            }
            if self.addr(id).is_none() {
                continue;
            }
            if self.sent_members().lock().get(&id) != Some(&desired) {
                let voters = desired.iter().copied().collect();
                let members = Members { voters, waits_to_transfer: true, ..Members::default() };
                self.log().set_members(group, members);
                self.sent_members().lock().insert(id, desired);
            }
            if is_mine {
                if self.leaving_replicas().0.lock().remove(&id).is_some() {
                    self.log().silence(group, false);
                }
            } else {
                elsewhere.push(id);
            }
        }
        self.give_slots().await;
        if elsewhere.is_empty() {
            return is_done;
        }
        self.hand_over_removed_replicas(&elsewhere).await;
        let nodes: BTreeSet<u64> =
            elsewhere.iter().flat_map(|id| routes.desired_nodes(*id)).collect();
        let statuses = self.statuses(nodes).await;
        for id in elsewhere {
            let desired = routes.desired_nodes(id);
            // Only a leader knows the members. A former leader that does not know them would need
            // these same members to be settled, too.
            let settled =
                statuses.iter().flat_map(|(node, all)| all.iter().map(move |s| (node, s)));
            let settled = settled.filter(|(node, s)| {
                s.shard == id && s.leader == **node && s.is_settled_on(&desired)
            });
            if let Some(committed) = settled.map(|(_, s)| s.committed).max() {
                self.leave(id, committed).await;
            }
        }
        false
    }

    /// Orders the shards that this node leads to begin their planned transfers of hash slots. The receiving shard must
    /// respond first, since nobody serves slots in transit.
    async fn give_slots(&self) {
        // An order that is not repeated expires within seconds.
        if self.checkpoints().must_transfers_pause() {
            return;
        }
        let routes = self.routes();
        let me = routes.peers().me();
        let given = self.moves().into_iter().map(|SlotMove { slots, from, to }| async move {
            let addr = self.addr(from).filter(|_| routes.leader(from) == me)?;
            if let Err(error) = self.request_leader(to, &requests::slots(), SLOTS_TIMEOUT).await {
                info!(%from, %to, %error, "a transfer of hash slots is waiting for the target shard");
                return None;
            }
            let bytes = self.meters().lock().get(&from).map_or(0, |meter| meter.bytes());
            Some((bytes, (addr, Input::Give { slots, to })))
        });
        let ready = futures::future::join_all(given).await.into_iter().flatten().collect();
        for (addr, order) in transfers_in_turn(ready, everspan_clock::monotonic_time()) {
            addr.do_send(order);
        }
    }

    /// Stops a replica's Raft messages, and removes the replica once it has been silent for [`SILENT_PERIOD`].
    async fn leave(&self, id: ShardId, committed: u64) {
        let group = u64::from(id.0);
        let since = *self.leaving_replicas().0.lock().entry(id).or_insert_with(Instant::now);
        self.log().silence(group, true);
        if since.elapsed() < SILENT_PERIOD {
            return;
        }
        let (tx, rx) = oneshot::channel();
        self.log().remove(group, committed, move |removed| drop(tx.send(removed)));
        if !matches!(rx.await, Ok(Ok(()))) {
            return info!(shard = %id, "a replica cannot be removed now; trying again later");
        }
        self.leaving_replicas().0.lock().remove(&id);
        if let Some(addr) = self.take_addr(id) {
            let (tx, rx) = oneshot::channel();
            addr.do_send(Input::Close(Caller::Channel(tx)));
            let _ = rx.await;
        }
        let deleted = self.clone().delete_removed_rows(id);
        tokio::spawn(async move {
            if deleted.await {
                info!(shard = %id, "removed the replica");
            }
        });
    }
}
