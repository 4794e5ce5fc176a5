//! Changes of the cluster metadata, as nodes send them to the leader.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everspan_proto::workflowservice as api;
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Principal, Result, ShardId, SlotMove, Time, wire, wire::Tagged};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    BatchUpdates, QueueOptions,
    namespace::AttributeTypes,
    queue_config::QueueName,
    state::{
        Meta,
        api_keys::ApiKey,
        archive::{ArchivalRequest, ArchiveChange},
        authentication::AuthenticationReport,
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
        retention_delay::UpdateOptions,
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
    /// Allocates the number of a new cut, the consistent point across all shards at which a backup is taken: see
    /// [`Meta::cut`].
    Cut,
    /// Starts to restore the cluster's shards from a backup: see [`Meta::begin_restore`].
    BeginRestore(Uuid, BTreeMap<ShardId, Vec<u64>>),
    /// Ends a restore from a backup, and imports the backup's metadata: see [`Meta::end_restore`].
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
    /// Changes the configuration of a task queue: see [`Meta::configure_queue`].
    ConfigureQueue {
        /// When the request arrived.
        now: Time,
        queue: QueueName,
        #[serde(with = "wire::message")]
        request: Box<api::UpdateTaskQueueConfigRequest>,
        /// Maximum length of the caller's identity in the request, in characters.
        id_length_max: u64,
    },
    /// Adds custom search attributes to a namespace: see [`Meta::add_attributes`].
    AddAttributes(String, AttributeTypes),
    /// Removes custom search attributes from a namespace: see [`Meta::remove_attributes`].
    RemoveAttributes(String, Vec<String>),
    /// Adds a Nexus endpoint: see [`Meta::create_endpoint`].
    CreateEndpoint(Time, Uuid, EndpointSpec),
    /// Changes a Nexus endpoint: see [`Meta::update_endpoint`].
    UpdateEndpoint(Time, Uuid, i64, EndpointSpec),
    /// Removes a Nexus endpoint: see [`Meta::delete_endpoint`].
    DeleteEndpoint(Uuid),
    /// Starts a batch operation: see [`Meta::start_batch`].
    StartBatch(BatchName, BatchOrder, u64),
    /// Records the progress of a batch operation: see [`Meta::record_batch_progress`].
    RecordBatchProgress(BatchName, Uuid, BatchProgress),
    /// Stops a batch operation: see [`Meta::stop_batch`].
    StopBatch(Time, BatchName),
    /// Removes old batch operations: see [`Meta::forget_batches`].
    ForgetBatches(Time),
    /// Records that all nodes support this protocol version: see [`Meta::raise_protocol`].
    RaiseProtocol(u8),
    /// Recreates a lost shard, empty: see [`Meta::renew`].
    Renew(Time, u32, ShardId, Vec<u64>, Vec<u64>),
    /// Records the nodes that have been unreachable for too long: see [`Meta::record_lost`].
    RecordLost(BTreeSet<u64>),
    /// Records that replicas have finished moving: see [`Meta::record_settled`].
    RecordSettled(Vec<(ShardId, Vec<u64>)>),
    /// Changes a worker deployment: see [`Meta::deploy`].
    Deploy(Time, DeploymentName, DeploymentOrder),
    /// Adds a workflow rule: see [`Meta::create_rule`].
    CreateRule(Time, Rule),
    /// Removes a workflow rule: see [`Meta::delete_rule`].
    DeleteRule(NamespaceId, String),
    /// Adds an API key: see [`Meta::create_api_key`].
    CreateApiKey(ApiKey),
    /// Revokes an API key: see [`Meta::revoke_api_key`].
    RevokeApiKey(String),
    /// Changes the limits of a namespace: see [`Meta::set_limits`].
    SetLimits(NamespaceId, LimitChanges),
    /// Regroups the nodes into copysets, the disjoint sets that each hold all replicas of some shards: see
    /// [`Meta::set_copysets`].
    SetCopysets(Copysets, Copysets),
    /// Records a decision on the number of shards: see [`Meta::resize`].
    Resize(Box<Resize>),
    /// Changes the cluster's role in disaster recovery, such as primary or standby: see [`Meta::set_role`].
    SetRole(Box<(ClusterRole, ClusterRole)>),
    /// Adds to a standby the shards that its primary has added: see [`Meta::add_shards`].
    AddShards(BTreeMap<ShardId, Vec<u64>>),
    /// Replaces a standby's metadata with its primary's: see [`Meta::replace_rows`].
    ReplaceRows(u64, Vec<(Bytes, Bytes)>),
    /// Creates, changes or removes a concurrency limit: see [`Meta::change_concurrency`].
    ChangeConcurrency(NamespaceId, Box<ConcurrencyChange>),
    /// Starts to enforce a concurrency limit, once all shards have counted the work that is already running: see
    /// [`Meta::activate_concurrency_limit`].
    ActivateConcurrencyLimit(NamespaceId, u64),
    /// Changes a namespace's archive of closed runs: see [`Meta::change_archive`].
    Archive(NamespaceId, ArchiveChange),
    /// Deletes a namespace so that it can still be restored: see [`Meta::soft_delete`].
    SoftDelete(NamespaceId, Time),
    /// Begins to restore a soft-deleted namespace: see [`Meta::restore_namespace`].
    RestoreNamespace(NamespaceId, Uuid, Time),
    /// Completes the restore of a soft-deleted namespace: see [`Meta::complete_restore`].
    CompleteRestore(NamespaceId, Uuid, Time, u64),
    /// Starts a batch operation on behalf of an authenticated caller: see [`Meta::start_batch_as`].
    StartBatchAs(BatchName, BatchOrder, u64, Principal),
    /// Recounts the running work under all concurrency limits after data loss: see [`Meta::recount_concurrency`].
    RecountConcurrency(Option<Time>),
    /// Updates the cluster's ownership of backup or archive storage: see [`Meta::set_claim`].
    SetClaim(Box<(StoreName, Option<StoreClaim>, Option<StoreClaim>)>),
    /// Lets a node rejoin after it lost its log: see [`Meta::reincarnate`].
    Reincarnate(u64, Uuid, String),
    /// Changes the subscriptions to notifications about runs: see [`Meta::change_subscriptions`].
    Subscriptions(SubscriptionChange),
    /// Changes a namespace's record of erased (permanently deleted) runs: see [`Meta::change_erasures`].
    Erasures(NamespaceId, ErasureChange),
    /// Records the progress of a batch operation together with its first failures: see [`Meta::record_batch_failures`].
    RecordBatchFailures(BatchName, Uuid, Box<BatchProgress>, Vec<BatchFailure>),
    /// Sets the nodes that the cluster should consist of: see [`Meta::set_nodes`].
    SetNodes(BTreeSet<u64>, BTreeSet<u64>, Time),
    /// Adds a node to those that the cluster should consist of: see [`Meta::admit`].
    Admit(u64),
    /// Lets a node that `set-nodes` excluded join at its own request, once a minute has passed: see
    /// [`Meta::admit_late`].
    AdmitLate(u64, Time),
    /// Replaces the options of a task queue that Temporal's API lacks: see [`Meta::set_queue_options`].
    SetQueueOptions(QueueName, Tagged<QueueOptions>),
    /// Changes the rate or the counts of a batch job: see [`Meta::update_batch`].
    UpdateBatch(BatchName, Uuid, Tagged<BatchUpdates>),
    /// Records that a node authenticates its clients: see [`Meta::report_authentication`].
    ReportAuthentication(Tagged<AuthenticationReport>),
    /// Lets nodes without authentication serve: see [`Meta::allow_anonymous`].
    AllowAnonymous(Tagged<()>),
    /// Changes a namespace and its archive, and delays a shorter retention: see [`Meta::update_namespace`].
    UpdateNamespace(
        #[serde(with = "wire::message")] Box<api::UpdateNamespaceRequest>,
        Option<ArchivalRequest>,
        Tagged<UpdateOptions>,
    ),
}

impl Change {
    /// True if the change must not share a log entry with others. `Cut` uses its entry's index as the number of a
    /// backup's cut (a consistent point across all shards). `ReplaceRows` compares the new metadata with the committed
    /// state. A `SetClaim` that only records a heartbeat to the backup or archive storage must not wake the tasks that
    /// wait for changes.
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

    /// True if the change is allowed in every cluster mode, even on a standby or a frozen cluster. Such a change
    /// concerns the cluster's own nodes, replicas or API keys, or checks the cluster's role itself.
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
                | Change::ReportAuthentication(_)
                | Change::AllowAnonymous(_)
                | Change::SetRole(_)
                | Change::SetClaim(_)
                | Change::AddShards(_)
                | Change::ReplaceRows(..)
        )
    }

    /// Validates the change, applies it to `meta`, and returns the database writes. `backed_up` reads the committed
    /// metadata records that go into backups.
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
            Change::UpdateNamespace(request, archival, Tagged(options)) => {
                meta.update_namespace(request, archival, options)
            }
            Change::ReportAuthentication(Tagged(report)) => Ok(meta.report_authentication(&report)),
            Change::AllowAnonymous(_) => Ok(meta.allow_anonymous()),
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
            Change::SetQueueOptions(queue, Tagged(options)) => {
                meta.set_queue_options(queue, options)
            }
            Change::UpdateBatch(name, id, Tagged(new)) => meta.update_batch(&name, id, &new),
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
