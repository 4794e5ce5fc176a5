//! The cluster metadata, and the rules for changing it. Pure.
//!
//! This file has the nodes, shards and slots. Each submodule has another part of the state: its records, its rows,
//! and the methods of [`Snapshot`] and [`Meta`] that read and change it.

pub(crate) mod api_keys;
pub(crate) mod archive;
pub(crate) mod archive_orders;
pub(crate) mod authentication;
pub(crate) mod backup;
pub(crate) mod batch;
mod batch_failures;
mod batch_seen;
pub(crate) mod batch_updates;
pub(crate) mod claim;
pub(crate) mod concurrency;
pub(crate) mod copysets;
pub(crate) mod deployment;
mod desired_nodes;
pub(crate) mod endpoint;
pub(crate) mod erasures;
pub(crate) mod following;
mod incarnations;
pub(crate) mod limits;
pub(crate) mod members;
pub(crate) mod mode;
pub(crate) mod namespace_mode;
mod queues;
pub(crate) mod registry;
pub(crate) mod retention_delay;
pub(crate) mod role;
mod rows;
pub(crate) mod rules;
pub(crate) mod sizing;
pub(crate) mod soft_deletion;
pub(crate) mod subscriptions;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use everspan_storage::Batch;
use everspan_types::{
    Error, NamespaceId, QueueRoute, Renewal, Result, ShardId, ShardPlacement, SlotMap, SlotMove,
    Time, concurrency::ConcurrencyLimits, encode, notification::Subscription, retention::Retention,
};
use uuid::Uuid;

use self::{
    api_keys::ApiKey,
    archive::NamespaceArchive,
    archive_orders::ArchiveOrder,
    backup::Restore,
    batch::{BatchJob, BatchName},
    copysets::Copysets,
    deployment::{Deployment, DeploymentName},
    endpoint::Endpoint,
    limits::LimitOverrides,
    members::{Member, MemberState, removed_node_error},
    role::{ClusterRole, FollowedRows},
    rules::Rule,
    sizing::Sizing,
    soft_deletion::SoftDeletion,
};
use crate::{
    namespace::Namespace,
    queue_config::{QueueConfig, QueueName},
    shared_map::SharedMap,
};

/// The format version of the metadata records in the database.
pub(crate) const VERSION: u8 = 1;
/// Minimum gap between the timestamps of two recreations of the same shard.
const RENEWAL_GAP_MIN: Duration = Duration::from_secs(3_600);

/// The committed cluster metadata, shared by all readers on a node. The cost of a clone does not depend on the number
/// of namespaces.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The cluster's permanent ID.
    pub cluster_id: Uuid,
    /// The protocol version that all nodes support, or 0 if none is recorded: see `everspan_peers::Peers::protocol`.
    pub protocol: u8,
    /// Namespaces by name.
    pub by_name: SharedMap<String, Arc<Namespace>>,
    /// Namespaces by ID.
    pub by_id: SharedMap<NamespaceId, Arc<Namespace>>,
    /// Deleted namespaces whose data has been removed, each with the time of that purge. Data that still arrives for
    /// them is deleted, too.
    pub purged: SharedMap<NamespaceId, Time>,
    /// The ID of each node's data directory. Includes all nodes that ever joined.
    pub nodes: BTreeMap<u64, Uuid>,
    /// The address and state of each node.
    pub members: BTreeMap<u64, Member>,
    /// Nodes that have been unreachable for so long that their replicas move to other nodes.
    pub lost: BTreeSet<u64>,
    /// The nodes that should have each shard's replicas. Shards that still have their initial placement are not listed.
    pub placements: BTreeMap<ShardId, ShardPlacement>,
    /// The disjoint sets of nodes among which shards are placed. All replicas of a shard belong in one set.
    pub copysets: Copysets,
    /// The state of automatic shard splitting. `None` until the shards are first measured.
    pub sizing: Option<Sizing>,
    /// The hash slots of each shard. `None` while they are as at the cluster's creation.
    pub slots: Option<SlotMap>,
    /// Hash slots that are moving to another shard.
    pub moves: Vec<SlotMove>,
    /// Shards added since the cluster was founded, and the nodes where they started.
    pub added: BTreeMap<ShardId, Vec<u64>>,
    /// Shards that were recreated after all of their replicas were lost.
    pub renewed: BTreeMap<ShardId, Renewal>,
    /// The configuration of each task queue that has one of its own.
    pub queue_configs: SharedMap<QueueName, Arc<QueueConfig>>,
    /// Batch operations, including some that ended.
    pub batches: SharedMap<BatchName, BatchJob>,
    pub endpoints: SharedMap<Uuid, Endpoint>,
    /// Workflow rules by namespace and ID.
    pub rules: SharedMap<(NamespaceId, String), Arc<Rule>>,
    /// Subscriptions to notifications about runs, by namespace and name.
    pub subscriptions: SharedMap<(NamespaceId, String), Arc<Subscription>>,
    /// The limits of each namespace that overrides the configured defaults.
    pub limits: SharedMap<NamespaceId, Arc<LimitOverrides>>,
    /// The concurrency limits of each namespace that has, or once had, any.
    pub concurrency: SharedMap<NamespaceId, Arc<ConcurrencyLimits>>,
    /// The archive of each namespace that has one. An archive may outlive its namespace.
    pub archives: SharedMap<NamespaceId, Arc<NamespaceArchive>>,
    /// For each namespace: the requests, such as erasures, that its archive's writer has yet to carry out. No list is
    /// empty.
    pub archive_orders: SharedMap<NamespaceId, Arc<Vec<ArchiveOrder>>>,
    /// Namespaces that are or were soft-deleted.
    pub soft_deletions: SharedMap<NamespaceId, SoftDeletion>,
    /// API keys by their IDs.
    pub api_keys: SharedMap<String, Arc<ApiKey>>,
    pub deployments: SharedMap<DeploymentName, Arc<Deployment>>,
    /// The worker versions that get each task queue's tasks, for all queues that versioned workers ever polled. See
    /// [`Snapshot::route`].
    pub(crate) routes: SharedMap<QueueName, Arc<QueueRoute>>,
    /// How many cuts (consistent points across all shards) have been made for backups.
    pub cuts: u64,
    /// The backup that this cluster was restored from, if any.
    pub restore: Option<Restore>,
    pub role: ClusterRole,
    /// How many times the cluster's role has changed to or from primary.
    pub role_number: u64,
    /// A standby's bookkeeping for copying its primary's metadata. `None` until the cluster's role is first stored.
    pub(crate) following: Option<FollowedRows>,
    pub(crate) erasures: SharedMap<erasures::ErasurePageId, Arc<erasures::ErasurePage>>,
    pub(crate) claims: claim::StoreClaims,
    pub(crate) incarnations: incarnations::Incarnations,
    /// The nodes that `everspan cluster set-nodes` named. If `None`, any node may join.
    pub(crate) desired_nodes: Option<desired_nodes::DesiredNodes>,
    pub(crate) authentication: authentication::Authentication,
    pub(crate) retention_delays: SharedMap<NamespaceId, retention_delay::RetentionDelay>,
}

impl Snapshot {
    /// A namespace by name, in any state.
    ///
    /// # Errors
    /// `NOT_FOUND` with the namespace's details; `INVALID_ARGUMENT` without a name.
    pub fn namespace(&self, name: &str) -> Result<Arc<Namespace>> {
        if name.is_empty() {
            return Err(Error::invalid("Namespace is empty."));
        }
        self.by_name.get(name).cloned().ok_or_else(|| Error::NamespaceNotFound(name.to_owned()))
    }

    /// How long closed runs of a namespace are kept. None if they must not be deleted, because the namespace is
    /// unknown, deprecated, soft-deleted or deleted.
    #[must_use]
    pub fn kept_for(&self, id: NamespaceId) -> Option<Retention> {
        let namespace = self.by_id.get(&id)?;
        self.mode_of(id).rules().expires_runs.then(|| namespace.retention_by_outcome())
    }
}

/// The cluster metadata, with the methods that validate and apply changes.
#[derive(Clone, Debug, Default)]
pub struct Meta {
    pub(crate) snapshot: Snapshot,
}

pub(crate) fn namespace_row(id: NamespaceId) -> Vec<u8> {
    let mut key = vec![b'n'];
    key.extend(id.0.as_bytes());
    key
}

impl Meta {
    /// The start and the end of the key range whose metadata records [`Meta::load`] reads.
    pub const ROWS: (&'static [u8], &'static [u8]) = (b"a", b"{");

    /// The current metadata, in the form that readers share.
    #[must_use]
    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    pub(crate) fn put(&mut self, namespace: Namespace) {
        let namespace = Arc::new(namespace);
        let old = self.snapshot.by_id.insert(namespace.id, namespace.clone());
        if let Some(old) = old.filter(|old| old.name != namespace.name) {
            self.snapshot.by_name.remove(&old.name);
        }
        self.snapshot.by_name.insert(namespace.name.clone(), namespace);
    }

    pub(crate) fn store(&mut self, namespace: Namespace, batch: &mut Batch) {
        batch.put(namespace_row(namespace.id), encode(VERSION, &namespace));
        self.put(namespace);
    }

    /// Sets the cluster's ID. Does nothing if there is one.
    pub fn found(&mut self, id: Uuid) -> Batch {
        let mut batch = Batch::default();
        if self.snapshot.cluster_id.is_nil() {
            self.snapshot.cluster_id = id;
            batch.put(&b"c"[..], encode(VERSION, &id));
        }
        batch
    }

    /// Records that all nodes support the protocol version `to`. This cannot be undone.
    pub fn raise_protocol(&mut self, to: u8) -> Batch {
        let mut batch = Batch::default();
        if self.snapshot.protocol < to {
            self.snapshot.protocol = to;
            batch.put(&b"a"[..], encode(VERSION, &to));
        }
        batch
    }

    /// Adds a node to the cluster, with the ID of its data directory, its address, and its zone if known.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the node was removed, or if it joined before with another directory. In that case it
    /// must use [`Meta::reincarnate`]. `NOT_FOUND` if [`Meta::set_nodes`] left a new node out.
    pub fn join(
        &mut self,
        node: u64,
        dir: Uuid,
        address: &str,
        zone: Option<&str>,
    ) -> Result<Batch> {
        if !self.snapshot.admits(node) && !self.snapshot.members.contains_key(&node) {
            return Err(desired_nodes::excluded_node_error(node));
        }
        let mut batch = Batch::default();
        match self.snapshot.nodes.get(&node) {
            Some(known) if *known == dir => {}
            Some(_) => {
                return Err(Error::FailedPrecondition(format!(
                    "node {node} was a member of this cluster with another data directory"
                )));
            }
            None => {
                self.snapshot.nodes.insert(node, dir);
                let key = [&b"d"[..], &node.to_be_bytes()].concat();
                batch.put(key, encode(VERSION, &dir));
            }
        }
        let mut member = self.snapshot.members.get(&node).cloned().unwrap_or_default();
        if member.state == MemberState::Removed {
            return Err(removed_node_error(node));
        }
        let zone = zone.unwrap_or(&member.zone).to_owned();
        if (member.address.as_str(), &member.zone) != (address, &zone) {
            address.clone_into(&mut member.address);
            member.zone = zone;
            self.put_member(node, member, &mut batch);
        }
        Ok(batch)
    }

    fn put_member(&mut self, node: u64, member: Member, batch: &mut Batch) {
        let key = [&b"m"[..], &node.to_be_bytes()].concat();
        batch.put(key, encode(VERSION, &member));
        self.snapshot.members.insert(node, member);
    }

    /// Marks a node as up, draining or removed. `founding` lists the nodes that hold the shards which still have their
    /// initial placement.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is no such node. `FAILED_PRECONDITION` if it was removed, if it still has replicas
    /// and would be removed, or if no other node is left.
    pub fn set_member(&mut self, node: u64, state: MemberState, founding: &[u64]) -> Result<Batch> {
        let refuse = |what: String| Err(Error::FailedPrecondition(what));
        let known = self.snapshot.members.get(&node).cloned();
        // An initial member may never have started.
        let known = known.or_else(|| founding.contains(&node).then(Member::default));
        let Some(mut member) = known else {
            return Err(Error::not_found(format!("there is no node {node}")));
        };
        let mut batch = Batch::default();
        if member.state == state {
            return Ok(batch);
        }
        if member.state == MemberState::Removed {
            return refuse(format!("node {node} was removed permanently"));
        }
        let is_other = |(id, m): (&u64, &Member)| *id != node && m.state == MemberState::Up;
        if state != MemberState::Up && !self.snapshot.members.iter().any(is_other) {
            return refuse(format!("node {node} is the last node"));
        }
        let has_replicas = |placed: &ShardPlacement| placed.desired.contains(&node);
        let is_needed =
            self.snapshot.placements.values().any(has_replicas) || founding.contains(&node);
        if state == MemberState::Removed && is_needed {
            return refuse(format!(
                "node {node} has replicas of shards: drain it first, and wait until it has none"
            ));
        }
        if state == MemberState::Up {
            batch = self.admit(node);
        }
        member.state = state;
        self.put_member(node, member, &mut batch);
        Ok(batch)
    }

    /// Records the nodes that have been unreachable for so long that their replicas move to other nodes.
    pub fn record_lost(&mut self, nodes: BTreeSet<u64>) -> Batch {
        let mut batch = Batch::default();
        if self.snapshot.lost != nodes {
            batch.put(&b"g"[..], encode(VERSION, &nodes));
            self.snapshot.lost = nodes;
        }
        batch
    }

    /// Records that shards have finished moving their replicas to the listed nodes, so requests no longer go to the
    /// previous nodes. Ignores shards whose placement has changed again since.
    pub fn record_settled(&mut self, shards: Vec<(ShardId, Vec<u64>)>) -> Batch {
        let mut batch = Batch::default();
        for (shard, replicas) in shards {
            let known = self.snapshot.placements.get(&shard);
            if known.is_some_and(|p| p.desired == replicas && !p.before.is_empty()) {
                let placed = ShardPlacement { desired: replicas, before: Vec::new() };
                self.put_placed(shard, placed, &mut batch);
            }
        }
        batch
    }

    /// Changes the nodes that should have a shard's replicas. `before` lists the current ones.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the current nodes differ from `before`, or if a new node may not have replicas.
    pub fn place(&mut self, shard: ShardId, before: &[u64], replicas: &[u64]) -> Result<Batch> {
        let known = self.snapshot.placements.get(&shard);
        if known.is_some_and(|placed| placed.desired != before) {
            return Err(Error::FailedPrecondition(format!(
                "the placement of shard {shard} has changed meanwhile"
            )));
        }
        let may = |node: &u64| {
            self.snapshot.members.get(node).is_none_or(|m| m.state != MemberState::Removed)
                && (self.snapshot.admits(*node) || before.contains(node))
        };
        if replicas.is_empty() || !replicas.iter().all(may) {
            return Err(Error::FailedPrecondition(format!(
                "shard {shard} cannot be placed on {replicas:?}"
            )));
        }
        let founded = || ShardPlacement { desired: before.to_vec(), before: Vec::new() };
        let placed = known.cloned().unwrap_or_else(founded).after_move(replicas);
        let mut batch = Batch::default();
        self.put_placed(shard, placed, &mut batch);
        Ok(batch)
    }

    fn put_placed(&mut self, shard: ShardId, placed: ShardPlacement, batch: &mut Batch) {
        let key = [&b"p"[..], &shard.0.to_be_bytes()].concat();
        batch.put(key, encode(VERSION, &placed));
        self.snapshot.placements.insert(shard, placed);
    }

    /// Starts to move hash slots from one shard to another. If the receiving shard is new, it starts on `nodes`.
    /// `founded` is the cluster's initial number of shards.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if one of the shards already takes part in a move, or if the slots cannot go
    /// there.
    pub fn move_slots(&mut self, founded: u32, order: SlotMove, nodes: &[u64]) -> Result<Batch> {
        let refuse = |what: String| Err(Error::FailedPrecondition(what));
        let SlotMove { from, to, .. } = order;
        let is_busy = |id: ShardId| self.snapshot.moves.iter().any(|m| m.from == id || m.to == id);
        if let Some(busy) = [from, to].into_iter().find(|id| is_busy(*id)) {
            return refuse(format!("shard {busy} is already being split or merged"));
        }
        let map = self.slots(founded);
        map.clone().give(order).map_err(|e| Error::FailedPrecondition(e.to_string()))?;
        let count = self.snapshot.added.last_key_value().map_or(founded, |(last, _)| last.0);
        let mut batch = Batch::default();
        if to.0 > count {
            if to.0 != count + 1 || nodes.is_empty() {
                return refuse(format!(
                    "there are {count} shards, so a new shard cannot have the number {to}"
                ));
            }
            let key = [&b"e"[..], &to.0.to_be_bytes()].concat();
            batch.put(key, encode(VERSION, &nodes.to_vec()));
            self.snapshot.added.insert(to, nodes.to_vec());
        }
        self.snapshot.moves.push(order);
        self.put_slots(map, &mut batch);
        Ok(batch)
    }

    /// Records that a move of hash slots between two shards is complete.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if there was no such move.
    pub fn slots_moved(&mut self, founded: u32, order: SlotMove) -> Result<Batch> {
        let Some(at) = self.snapshot.moves.iter().position(|m| *m == order) else {
            return Err(Error::FailedPrecondition(format!(
                "{order:?} is not a planned transfer of hash slots"
            )));
        };
        let mut map = self.slots(founded);
        map.give(order).map_err(|e| Error::FailedPrecondition(e.to_string()))?;
        self.snapshot.moves.remove(at);
        let mut batch = Batch::default();
        if map.slots(order.from).is_empty() {
            self.record_merge(&mut batch);
        }
        self.put_slots(map, &mut batch);
        Ok(batch)
    }

    /// Recreates a shard, empty, on these nodes. All of its replicas on the nodes `before` must be permanently
    /// lost.
    ///
    /// # Errors
    /// Like [`Meta::place`]: of two simultaneous requests, one is refused. Also `FAILED_PRECONDITION` if slots
    /// were moving to or from the shard, because their state is lost.
    pub fn renew(
        &mut self,
        now: Time,
        founded: u32,
        shard: ShardId,
        before: &[u64],
        nodes: &[u64],
    ) -> Result<Batch> {
        if self.snapshot.moves.iter().any(|m| m.from == shard || m.to == shard) {
            return Err(Error::FailedPrecondition(format!(
                "shard {shard} was being split or merged, so it cannot be recreated: restore a backup into a \
                 new cluster"
            )));
        }
        let role = self.role_after_renewal()?;
        // Another node's clock may be behind, and the shard has used numbers since the last renewal.
        let last = self.snapshot.renewed.get(&shard).map(|renewal| renewal.at + RENEWAL_GAP_MIN);
        let at = last.map_or(now, |last| now.max(last));
        let mut batch = self.place(shard, before, nodes)?;
        // No previous node has the shard's data.
        let placed = ShardPlacement { desired: nodes.to_vec(), before: Vec::new() };
        self.put_placed(shard, placed, &mut batch);
        let mut others = self.slots(founded).by_shard();
        let slots = others.remove(&shard).unwrap_or_default();
        let others = others.into_iter().map(|(shard, slots)| (slots, shard)).collect();
        let renewal = Renewal { nodes: nodes.to_vec(), at, slots, others };
        let key = [&b"w"[..], &shard.0.to_be_bytes()].concat();
        batch.put(key, encode(VERSION, &renewal));
        self.snapshot.renewed.insert(shard, renewal);
        // A standby gets the gates from its primary again.
        if self.snapshot.role.is_primary() {
            batch.merge(self.recount_concurrency(None));
        }
        if let Some(role) = role {
            self.snapshot.role = role;
            self.put_role(&mut batch, |_| {});
        }
        Ok(batch)
    }

    fn slots(&self, founded: u32) -> SlotMap {
        self.snapshot.slots.clone().unwrap_or_else(|| SlotMap::initial(founded))
    }

    pub(crate) fn put_slots(&mut self, map: SlotMap, batch: &mut Batch) {
        self.snapshot.slots = Some(map);
        batch.put(&b"l"[..], encode(VERSION, &(&self.snapshot.slots, &self.snapshot.moves)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_shard_is_recreated_only_once_per_loss() {
        let (mut meta, shard, now) = (Meta::default(), ShardId(1), Time::from_millis(9));
        meta.renew(now, 4, shard, &[1, 2, 3], &[4]).unwrap();
        let again = meta.renew(now, 4, shard, &[1, 2, 3], &[5]);
        assert!(matches!(again, Err(Error::FailedPrecondition(_))), "another was faster");
        assert_eq!(meta.snapshot.renewed[&shard].nodes, [4]);
        assert!(meta.snapshot.placements[&shard].before.is_empty());
        meta.renew(now, 4, shard, &[4], &[5]).unwrap();
        assert!(meta.snapshot.renewed[&shard].at > now);
    }
}
