//! Changes of the cluster metadata, as nodes send them to the leader.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everspan_proto::workflowservice as api;
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Principal, Result, ShardId, SlotMove, Time, wire};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    namespace::AttributeTypes,
    queue_config::QueueName,
    state::{
        Meta,
        api_keys::ApiKey,
        archive::ArchiveChange,
        batch::{BatchFailure, BatchName, BatchOrder, BatchProgress},
        claim::{StoreClaim, StoreName},
        concurrency::ConcurrencyChange,
        copysets::Copysets,
        deployment::{DeploymentName, DeploymentOrder},
        endpoint::EndpointSpec,
        erasures::ErasureChange,
        limits::LimitChanges,
        members::MemberState,
        mode::{ChangeRule, ClusterMode},
        role::ClusterRole,
        rules::Rule,
        sizing::Resize,
        subscriptions::SubscriptionChange,
    },
};

/// A change of the cluster metadata. It carries any IDs and times that it needs, because the leader applies it without
/// a clock or random numbers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// Sets the cluster's ID: see [`Meta::found`].
    Found(Uuid),
    /// Adds a node: see [`Meta::join`].
    Join(u64, Uuid, String, Option<String>),
    /// Sets the state of a node: see [`Meta::set_member`].
    SetMember(u64, MemberState, Vec<u64>),
    /// Assigns a shard's replicas to other nodes: see [`Meta::place`].
    Place(ShardId, Vec<u64>, Vec<u64>),
    /// Starts to move hash slots between shards: see [`Meta::move_slots`].
    MoveSlots(u32, SlotMove, Vec<u64>),
    /// Completes a move of hash slots: see [`Meta::slots_moved`].
    SlotsMoved(u32, SlotMove),
    /// Allocates the number of a backup's cut: see [`Meta::cut`].
    Cut,
    /// See [`Meta::begin_restore`].
    BeginRestore(Uuid, BTreeMap<ShardId, Vec<u64>>),
    /// See [`Meta::end_restore`].
    EndRestore(Uuid, Vec<(Bytes, Bytes)>),
    /// Registers a namespace: see [`Meta::register`].
    Register(NamespaceId, #[serde(with = "wire::message")] Box<api::RegisterNamespaceRequest>, u64),
    /// Registers a namespace unless it exists: see [`Meta::ensure`].
    Ensure(NamespaceId, String),
    /// Updates a namespace: see [`Meta::update`].
    Update(#[serde(with = "wire::message")] Box<api::UpdateNamespaceRequest>),
    /// Deprecates a namespace: see [`Meta::deprecate`].
    Deprecate(String),
    /// Deletes a namespace: see [`Meta::delete`].
    Delete(NamespaceId, Time),
    /// Removes a deleted namespace that has no executions left: see [`Meta::purge`].
    Purge(NamespaceId, Time),
    /// Drops the IDs of purged namespaces: see [`Meta::forget_purged`].
    ForgetPurged(Vec<NamespaceId>),
    /// See [`Meta::configure_queue`].
    ConfigureQueue {
        /// When the request arrived.
        now: Time,
        queue: QueueName,
        #[serde(with = "wire::message")]
        request: Box<api::UpdateTaskQueueConfigRequest>,
        /// Most characters of an identity.
        id_length_max: u64,
    },
    /// See [`Meta::add_attributes`].
    AddAttributes(String, AttributeTypes),
    /// See [`Meta::remove_attributes`].
    RemoveAttributes(String, Vec<String>),
    /// See [`Meta::create_endpoint`].
    CreateEndpoint(Time, Uuid, EndpointSpec),
    /// See [`Meta::update_endpoint`].
    UpdateEndpoint(Time, Uuid, i64, EndpointSpec),
    /// See [`Meta::delete_endpoint`].
    DeleteEndpoint(Uuid),
    /// See [`Meta::start_batch`].
    StartBatch(BatchName, BatchOrder, u64),
    /// See [`Meta::record_batch_progress`].
    RecordBatchProgress(BatchName, Uuid, BatchProgress),
    /// See [`Meta::stop_batch`].
    StopBatch(Time, BatchName),
    /// Removes old batch operations: see [`Meta::forget_batches`].
    ForgetBatches(Time),
    /// See [`Meta::raise_protocol`].
    RaiseProtocol(u8),
    /// Recreates a lost shard, empty: see [`Meta::renew`].
    Renew(Time, u32, ShardId, Vec<u64>, Vec<u64>),
    /// Records the nodes that have been unreachable for too long: see [`Meta::record_lost`].
    RecordLost(BTreeSet<u64>),
    /// Records that replicas have finished moving: see [`Meta::record_settled`].
    RecordSettled(Vec<(ShardId, Vec<u64>)>),
    /// Changes a worker deployment: see [`Meta::deploy`].
    Deploy(Time, DeploymentName, DeploymentOrder),
    /// See [`Meta::create_rule`].
    CreateRule(Time, Rule),
    /// See [`Meta::delete_rule`].
    DeleteRule(NamespaceId, String),
    /// See [`Meta::create_api_key`].
    CreateApiKey(ApiKey),
    /// See [`Meta::revoke_api_key`].
    RevokeApiKey(String),
    /// See [`Meta::set_limits`].
    SetLimits(NamespaceId, LimitChanges),
    /// See [`Meta::set_copysets`].
    SetCopysets(Copysets, Copysets),
    /// Records a decision on the number of shards: see [`Meta::resize`].
    Resize(Box<Resize>),
    /// See [`Meta::set_role`].
    SetRole(Box<(ClusterRole, ClusterRole)>),
    /// See [`Meta::add_shards`].
    AddShards(BTreeMap<ShardId, Vec<u64>>),
    /// Replaces a standby's metadata with its primary's: see [`Meta::replace_rows`].
    ReplaceRows(u64, Vec<(Bytes, Bytes)>),
    /// See [`Meta::change_concurrency`].
    ChangeConcurrency(NamespaceId, Box<ConcurrencyChange>),
    /// See [`Meta::activate_concurrency_limit`].
    ActivateConcurrencyLimit(NamespaceId, u64),
    /// See [`Meta::change_archive`].
    Archive(NamespaceId, ArchiveChange),
    /// See [`Meta::soft_delete`].
    SoftDelete(NamespaceId, Time),
    /// See [`Meta::restore_namespace`].
    RestoreNamespace(NamespaceId, Uuid, Time),
    /// See [`Meta::complete_restore`].
    CompleteRestore(NamespaceId, Uuid, Time, u64),
    /// See [`Meta::start_batch_as`].
    StartBatchAs(BatchName, BatchOrder, u64, Principal),
    /// Rebuilds the permit counts of concurrency limits after data loss: see [`Meta::recount_concurrency`].
    RecountConcurrency(Option<Time>),
    /// Updates the cluster's ownership of backup or archive storage: see [`Meta::set_claim`].
    SetClaim(Box<(StoreName, Option<StoreClaim>, Option<StoreClaim>)>),
    /// Lets a node rejoin after it lost its log: see [`Meta::reincarnate`].
    Reincarnate(u64, Uuid, String),
    /// See [`Meta::change_subscriptions`].
    Subscriptions(SubscriptionChange),
    /// See [`Meta::change_erasures`].
    Erasures(NamespaceId, ErasureChange),
    /// See [`Meta::record_batch_failures`].
    RecordBatchFailures(BatchName, Uuid, Box<BatchProgress>, Vec<BatchFailure>),
    /// Sets the desired nodes of the cluster: see [`Meta::set_nodes`].
    SetNodes(BTreeSet<u64>, BTreeSet<u64>, Time),
    /// Adds a node to the desired nodes: see [`Meta::admit`].
    Admit(u64),
    /// Adds a node to the desired nodes at its own request: see [`Meta::admit_late`].
    AdmitLate(u64, Time),
}

impl Change {
    /// True if the change must not share a log entry with others. A cut uses its entry's index as its number. A
    /// replacement of rows compares them with the committed ones. An entry that only records a storage heartbeat must
    /// not wake the tasks that wait for changes.
    pub(crate) fn is_of_its_own(&self) -> bool {
        matches!(self, Change::Cut | Change::ReplaceRows(..) | Change::SetClaim(_))
    }

    fn is_permitted_in(&self, mode: ClusterMode) -> bool {
        match self {
            Change::StopBatch(..) if mode.rules().changes == ChangeRule::OnlyStops => true,
            // The gates of a recovered cluster close before it has a lease again.
            Change::RecountConcurrency(_) if mode == ClusterMode::Blocked => true,
            // A restored cluster hands out tasks as soon as it is promoted.
            Change::Erasures(_, ErasureChange::Inherit(_)) if mode == ClusterMode::Blocked => true,
            _ => mode.takes_changes() || self.is_for_any_mode(),
        }
    }

    /// True if the change is allowed in every cluster mode. Such a change concerns the cluster's own nodes, replicas or
    /// API keys, or checks the cluster's role itself.
    fn is_for_any_mode(&self) -> bool {
        matches!(
            self,
            Change::Found(_)
                | Change::Join(..)
                | Change::Reincarnate(..)
                | Change::SetMember(..)
                | Change::SetNodes(..)
                | Change::Admit(_)
                | Change::AdmitLate(..)
                | Change::Place(..)
                | Change::Cut
                | Change::BeginRestore(..)
                | Change::EndRestore(..)
                | Change::RaiseProtocol(_)
                | Change::Renew(..)
                | Change::RecordLost(_)
                | Change::RecordSettled(_)
                | Change::SetCopysets(..)
                | Change::CreateApiKey(_)
                | Change::RevokeApiKey(_)
                | Change::SetRole(_)
                | Change::SetClaim(_)
                | Change::AddShards(_)
                | Change::ReplaceRows(..)
        )
    }

    /// Validates the change, applies it to `meta`, and returns the rows to write. `backed_up` reads the committed rows
    /// that go into backups.
    pub(crate) fn decide(
        self,
        meta: &mut Meta,
        is_system: fn(&str) -> bool,
        backed_up: impl FnOnce() -> Result<Vec<(Bytes, Bytes)>>,
    ) -> Result<Batch> {
        if !self.is_permitted_in(meta.snapshot().mode())
            && let Some(error) = meta.snapshot().refusal()
        {
            return Err(error);
        }
        match self {
            Change::SetRole(roles) => meta.set_role(&roles.0, roles.1),
            Change::SetClaim(claims) => meta.set_claim(claims.0, claims.1.as_ref(), claims.2),
            Change::AddShards(added) => meta.add_shards(added),
            Change::ReplaceRows(follower, rows) => meta.replace_rows(follower, &rows, backed_up()?),
            Change::Found(id) => Ok(meta.found(id)),
            Change::Join(node, dir, address, zone) => {
                meta.join(node, dir, &address, zone.as_deref())
            }
            Change::Reincarnate(node, dir, address) => meta.reincarnate(node, dir, &address),
            Change::SetMember(node, state, founding) => meta.set_member(node, state, &founding),
            Change::SetNodes(desired, known, now) => meta.set_nodes(desired, &known, now),
            Change::AdmitLate(node, now) => meta.admit_late(node, now),
            Change::Admit(node) => Ok(meta.admit(node)),
            Change::Place(shard, before, replicas) => meta.place(shard, &before, &replicas),
            Change::MoveSlots(founded, order, nodes) => meta.move_slots(founded, order, &nodes),
            Change::SlotsMoved(founded, order) => meta.slots_moved(founded, order),
            Change::Register(id, request, max) => {
                meta.register(id, &request, usize::try_from(max).unwrap_or(usize::MAX))
            }
            Change::RecordLost(nodes) => Ok(meta.record_lost(nodes)),
            Change::RecordSettled(shards) => Ok(meta.record_settled(shards)),
            Change::Cut => Ok(meta.cut()),
            Change::BeginRestore(backup, added) => meta.begin_restore(backup, added),
            Change::EndRestore(backup, rows) => meta.end_restore(backup, &rows),
            Change::Ensure(id, name) => meta.ensure(id, &name),
            Change::Update(request) => meta.update(&request),
            Change::Deprecate(name) => meta.deprecate(&name),
            Change::Delete(id, kept_until) => meta.delete(id, kept_until),
            Change::Purge(id, now) => meta.purge(id, now),
            Change::ForgetPurged(ids) => Ok(meta.forget_purged(&ids)),
            Change::ConfigureQueue { now, queue, request, id_length_max } => {
                let max = usize::try_from(id_length_max).unwrap_or(usize::MAX);
                meta.configure_queue(now, queue, &request, max)
            }
            Change::AddAttributes(namespace, new) => {
                meta.add_attributes(&namespace, &new, &is_system)
            }
            Change::RemoveAttributes(namespace, names) => {
                meta.remove_attributes(&namespace, &names, &is_system)
            }
            Change::CreateEndpoint(now, id, spec) => meta.create_endpoint(now, id, spec),
            Change::UpdateEndpoint(now, id, version, spec) => {
                meta.update_endpoint(now, id, version, spec)
            }
            Change::DeleteEndpoint(id) => meta.delete_endpoint(id),
            Change::StartBatch(name, order, running_max) => {
                meta.start_batch(name, order, usize::try_from(running_max).unwrap_or(usize::MAX))
            }
            Change::RecordBatchProgress(name, id, progress) => {
                meta.record_batch_progress(&name, id, progress)
            }
            Change::RecordBatchFailures(name, id, progress, failures) => {
                meta.record_batch_failures(&name, id, *progress, failures)
            }
            Change::StartBatchAs(name, order, running_max, creator) => {
                let running_max = usize::try_from(running_max).unwrap_or(usize::MAX);
                meta.start_batch_as(name, order, running_max, creator)
            }
            Change::SoftDelete(id, now) => meta.soft_delete(id, now),
            Change::RestoreNamespace(id, restore, now) => meta.restore_namespace(id, restore, now),
            Change::CompleteRestore(id, restore, now, executions) => {
                Ok(meta.complete_restore(id, restore, now, executions))
            }
            Change::StopBatch(now, name) => meta.stop_batch(now, &name),
            Change::ForgetBatches(now) => Ok(meta.forget_batches(now)),
            Change::Deploy(now, name, order) => meta.deploy(now, &name, order),
            Change::CreateRule(now, rule) => meta.create_rule(now, rule),
            Change::DeleteRule(namespace, id) => meta.delete_rule(namespace, &id),
            Change::CreateApiKey(key) => meta.create_api_key(key),
            Change::RevokeApiKey(id) => meta.revoke_api_key(&id),
            Change::SetLimits(namespace, changes) => meta.set_limits(namespace, &changes),
            Change::ChangeConcurrency(id, change) => meta.change_concurrency(id, &change),
            Change::ActivateConcurrencyLimit(id, number) => {
                Ok(meta.activate_concurrency_limit(id, number))
            }
            Change::RecountConcurrency(recovered_at) => Ok(meta.recount_concurrency(recovered_at)),
            Change::SetCopysets(before, after) => meta.set_copysets(&before, after),
            Change::Archive(namespace, change) => meta.change_archive(namespace, &change),
            Change::Subscriptions(change) => meta.change_subscriptions(change),
            Change::Erasures(namespace, change) => Ok(meta.change_erasures(namespace, change)),
            Change::Resize(resize) => meta.resize(*resize),
            Change::RaiseProtocol(to) => Ok(meta.raise_protocol(to)),
            Change::Renew(now, founded, shard, before, nodes) => {
                meta.renew(now, founded, shard, &before, &nodes)
            }
        }
    }
}
