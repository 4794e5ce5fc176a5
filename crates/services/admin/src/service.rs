//! Answers the calls of the admin service.

/// The `TenantCall` of the method `$name`.
macro_rules! call {
    ($request:expr, $name:literal, is_change: $is_change:literal) => {
        TenantCall {
            extensions: $request.extensions(),
            path: concat!("/everspan.admin.v1.Admin/", $name),
            is_change: $is_change,
            namespace: &$request.get_ref().namespace,
        }
    };
}

mod archive;
mod archive_owner;
mod backup_status;
mod batch_jobs;
mod cluster_status;
mod concurrency;
mod deletions;
mod drill;
mod dry_run;
mod health_watch;
mod import;
mod keys;
mod limits;
mod pause;
mod promotion;
mod restore;
mod splits;
mod statistics;
mod stuck;
mod subscriptions;
mod task_queues;
mod traffic;
mod worker_faults;

use std::{sync::Arc, time::Duration};

use everspan_admin_api::{
    Admin, AllNamespaceLimits, ApiKeys, BackupPart, BackupRequest, Cluster, CreateApiKeyRequest,
    CreatedApiKey, Done, DrainNodeRequest, EndDrillRequest, EndFaultRequest, GetClusterRequest,
    GetNewNodeRequest, ImportRunRequest, ImportScheduleRequest, ImportedRun, ImportedSchedule,
    ListApiKeysRequest, ListNamespaceLimitsRequest, ListStuckRequest, MergeShardsRequest,
    NO_CLUSTER, NamespaceLimits, NewNode, RebalanceRequest, Rebalanced, RemoveNodeRequest,
    RenewShardRequest, Restored, RevokeApiKeyRequest, SetNamespaceLimitsRequest, SetNodesRequest,
    SplitShardsRequest, StartDrillRequest, StartFaultRequest, StuckExecutions, ThawRequest, Thawed,
    TransferLeaderRequest, Verified, VerifyRowsRequest, status,
};
use everspan_gateway::{Frontend, TenantCall};
use everspan_meta::{Member, MemberState};
use everspan_placement::Placement;
use everspan_types::{Limits, ShardId, concurrency::ConcurrencyScope};
use tonic::{Request, Response, Status, Streaming};

use crate::{drills::DrillMember, faults};
use drill::ProgressStream;
use everspan_backup::{self as backup, PartStream};

/// The admin service of one node.
#[derive(Clone, Debug)]
pub struct AdminService {
    /// Name of the cluster.
    pub name: String,
    /// Initial members of the cluster, in the form of the configuration.
    pub initial_members: Vec<String>,
    /// The settings `cluster.tls` and `cluster.tls_optional`, for new nodes.
    pub peer_tls: String,
    pub is_peer_tls_optional: bool,
    /// The other settings for new nodes, and the names of those that are secret: see [`NewNode`].
    pub shared_settings: Vec<String>,
    pub secret_settings: Vec<String>,
    /// The setting `backup.warn_if_ended`.
    pub warns_if_backup_ended: bool,
    pub placement: Placement,
    /// Knows what is stuck.
    pub frontend: Frontend,
    /// Default limits of namespaces.
    pub limits: Arc<Limits>,
    /// The scopes of the concurrency limits that this node creates at its start, each with its namespace's name.
    pub configured_limits: Vec<(String, ConcurrencyScope)>,
    pub drills: DrillMember,
    pub notifier: everspan_notify::Notifier,
    pub standby: backup::standby::StandbyService,
    pub backup: backup::continuous::ContinuousBackup,
}

fn done_response(outcome: everspan_types::Result<()>) -> Result<Response<Done>, Status> {
    outcome.map(|()| Response::new(Done {})).map_err(status)
}

/// The shard in a request; `None` stands for all.
fn one(shard: u32) -> Option<ShardId> {
    Some(ShardId(shard)).filter(|id| id.0 > 0)
}

impl AdminService {
    /// Returns an error if this is a single node without a cluster.
    fn check_is_cluster(&self) -> Result<(), Status> {
        match self.placement.peers.is_alone() {
            true => {
                let faults = self.frontend.described_faults();
                let faults = faults.map(|faults| format!("; it injects faults: {faults}"));
                let what = format!("{NO_CLUSTER}{}", faults.unwrap_or_default());
                Err(Status::unimplemented(what))
            }
            false => Ok(()),
        }
    }

    /// Checks that a shard exists.
    fn existing_shard(&self, shard: u32) -> Result<ShardId, Status> {
        let found = self.placement.routes.shards().find(|id| id.0 == shard);
        found.ok_or_else(|| Status::not_found(format!("there is no shard {shard}")))
    }
}

/// Limit for the status of the cluster. Only the wait for this node's own log has no shorter one.
const STATUS_MAX: Duration = Duration::from_secs(12);

#[tonic::async_trait]
impl Admin for AdminService {
    async fn get_cluster(
        &self,
        request: Request<GetClusterRequest>,
    ) -> Result<Response<Cluster>, Status> {
        if !request.get_ref().allow_single_node {
            self.check_is_cluster()?;
        }
        let late = |_| Status::unavailable("this node's disk does not respond; ask another node");
        tokio::time::timeout(STATUS_MAX, self.cluster()).await.map(Response::new).map_err(late)
    }

    async fn get_new_node(
        &self,
        request: Request<GetNewNodeRequest>,
    ) -> Result<Response<NewNode>, Status> {
        self.check_is_cluster()?;
        let snapshot = self.placement.meta.snapshot().clone();
        let known = snapshot.members.keys().chain(snapshot.nodes.keys());
        let node = known.chain(&self.placement.initial_members).max().map_or(1, |last| last + 1);
        if request.into_inner().admit {
            self.placement.meta.admit(node).await.map_err(status)?;
        }
        let is_seed = |(node, member): &(&u64, &Member)| {
            member.state == MemberState::Up && !self.placement.initial_members.contains(node)
        };
        let seeds = snapshot.members.iter().filter(is_seed);
        Ok(Response::new(NewNode {
            node,
            name: self.name.clone(),
            shards: self.placement.founded,
            founders: self.initial_members.clone(),
            tls: self.peer_tls.clone(),
            tls_optional: self.is_peer_tls_optional,
            shared_settings: self.shared_settings.clone(),
            secret_settings: self.secret_settings.clone(),
            seeds: seeds.map(|(node, member)| format!("{node}={}", member.address)).collect(),
        }))
    }

    async fn verify_rows(
        &self,
        request: Request<VerifyRowsRequest>,
    ) -> Result<Response<Verified>, Status> {
        self.check_is_cluster()?;
        let VerifyRowsRequest { shard, from, skipped } = request.into_inner();
        let id = self.existing_shard(shard)?;
        let Placement { shards, routes, .. } = &self.placement;
        let (sum, found, damaged) =
            shards.verify(id, from.into(), &skipped).await.map_err(status)?;
        let nodes = routes.replicas(id).into_iter();
        let of = |what: &dyn Fn(&u64) -> bool| nodes.clone().filter(|node| what(node)).collect();
        Ok(Response::new(Verified {
            index: sum.index,
            rows: sum.rows,
            same: of(&|node| found.get(node) == Some(&sum)),
            differ: of(&|node| {
                damaged.contains(node) || found.get(node).is_some_and(|other| *other != sum)
            }),
            silent: of(&|node| !found.contains_key(node) && !damaged.contains(node)),
            next: sum.next.clone().unwrap_or_default().to_vec(),
        }))
    }

    async fn split_shards(
        &self,
        request: Request<SplitShardsRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        done_response(self.placement.split(one(request.into_inner().shard)).await)
    }

    async fn rebalance(
        &self,
        _: Request<RebalanceRequest>,
    ) -> Result<Response<Rebalanced>, Status> {
        self.check_is_cluster()?;
        let begun = self.placement.rebalance().await;
        Ok(Response::new(Rebalanced { begun: u32::try_from(begun).unwrap_or(u32::MAX) }))
    }

    async fn merge_shards(
        &self,
        request: Request<MergeShardsRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        done_response(self.placement.merge(one(request.into_inner().shard)).await)
    }

    async fn drain_node(
        &self,
        request: Request<DrainNodeRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        let DrainNodeRequest { node, undo } = request.into_inner();
        done_response(self.placement.drain(node, undo).await)
    }

    async fn set_nodes(&self, request: Request<SetNodesRequest>) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        let SetNodesRequest { wanted: desired, known } = request.into_inner();
        let (desired, known) = (desired.into_iter().collect(), known.into_iter().collect());
        done_response(
            self.placement.meta.set_nodes(desired, known, everspan_clock::unskipped_time()).await,
        )
    }

    async fn remove_node(
        &self,
        request: Request<RemoveNodeRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        done_response(self.placement.remove(request.into_inner().node).await)
    }

    async fn allow_anonymous(
        &self,
        _: Request<everspan_admin_api::AllowAnonymousRequest>,
    ) -> Result<Response<Done>, Status> {
        done_response(self.placement.meta.allow_anonymous().await)
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        let TransferLeaderRequest { shard, node } = request.into_inner();
        done_response(self.placement.transfer(ShardId(shard), node).await)
    }

    async fn renew_shard(
        &self,
        request: Request<RenewShardRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        let RenewShardRequest { shard, lost } = request.into_inner();
        done_response(
            self.placement.renew(self.existing_shard(shard)?, lost.into_iter().collect()).await,
        )
    }

    async fn create_api_key(
        &self,
        request: Request<CreateApiKeyRequest>,
    ) -> Result<Response<CreatedApiKey>, Status> {
        let issuer = everspan_rpcs::caller_name(request.extensions()).unwrap_or_default();
        let created = keys::create(&self.placement.meta, request.get_ref().clone(), issuer).await;
        created.map(Response::new).map_err(status)
    }

    async fn list_api_keys(
        &self,
        _: Request<ListApiKeysRequest>,
    ) -> Result<Response<ApiKeys>, Status> {
        keys::list(&self.placement.meta).await.map(Response::new).map_err(status)
    }

    async fn revoke_api_key(
        &self,
        request: Request<RevokeApiKeyRequest>,
    ) -> Result<Response<Done>, Status> {
        done_response(self.placement.meta.revoke_api_key(request.into_inner().id).await)
    }

    async fn set_namespace_limits(
        &self,
        request: Request<SetNamespaceLimitsRequest>,
    ) -> Result<Response<NamespaceLimits>, Status> {
        limits::set(self, request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn list_namespace_limits(
        &self,
        request: Request<ListNamespaceLimitsRequest>,
    ) -> Result<Response<AllNamespaceLimits>, Status> {
        let who = request.extensions().get::<everspan_rpcs::CallerIdentity>();
        let who = who.ok_or_else(|| Status::permission_denied("the caller is not known"))?;
        let namespace = Some(request.get_ref().namespace.as_str()).filter(|name| !name.is_empty());
        who.check(everspan_types::rpc::Needs::Read, namespace).map_err(status)?;
        limits::list(self, request.get_ref()).await.map(Response::new).map_err(status)
    }

    async fn set_concurrency_limit(
        &self,
        request: Request<everspan_admin_api::SetConcurrencyLimitRequest>,
    ) -> Result<Response<everspan_admin_api::ConcurrencyLimit>, Status> {
        concurrency::set(self, request).await
    }

    async fn remove_concurrency_limit(
        &self,
        request: Request<everspan_admin_api::RemoveConcurrencyLimitRequest>,
    ) -> Result<Response<everspan_admin_api::ConcurrencyLimit>, Status> {
        concurrency::remove(self, request).await
    }

    async fn list_concurrency_limits(
        &self,
        request: Request<everspan_admin_api::ListConcurrencyLimitsRequest>,
    ) -> Result<Response<everspan_admin_api::ConcurrencyLimitList>, Status> {
        concurrency::list(self, request).await
    }

    async fn describe_concurrency_limit(
        &self,
        request: Request<everspan_admin_api::DescribeConcurrencyLimitRequest>,
    ) -> Result<Response<everspan_admin_api::ConcurrencyLimitDescription>, Status> {
        concurrency::describe(self, request).await
    }

    async fn pause_work(
        &self,
        request: Request<everspan_admin_api::PauseWorkRequest>,
    ) -> Result<Response<everspan_admin_api::PausedWork>, Status> {
        pause::pause(self, &request).await.map(Response::new)
    }

    async fn resume_work(
        &self,
        request: Request<everspan_admin_api::ResumeWorkRequest>,
    ) -> Result<Response<everspan_admin_api::PausedWork>, Status> {
        pause::resume(self, &request).await.map(Response::new)
    }

    async fn update_task_queue(
        &self,
        request: Request<everspan_admin_api::UpdateTaskQueueRequest>,
    ) -> Result<Response<everspan_admin_api::TaskQueueSettings>, Status> {
        task_queues::update(self, &request).await.map(Response::new)
    }

    async fn list_task_queue_settings(
        &self,
        request: Request<everspan_admin_api::ListTaskQueueSettingsRequest>,
    ) -> Result<Response<everspan_admin_api::TaskQueueSettingsList>, Status> {
        task_queues::list(self, &request).await.map(Response::new)
    }

    async fn update_batch_job(
        &self,
        request: Request<everspan_admin_api::UpdateBatchJobRequest>,
    ) -> Result<Response<everspan_admin_api::BatchJobDetails>, Status> {
        batch_jobs::update(self, &request).await.map(Response::new)
    }

    async fn describe_batch_job(
        &self,
        request: Request<everspan_admin_api::DescribeBatchJobRequest>,
    ) -> Result<Response<everspan_admin_api::BatchJobDetails>, Status> {
        batch_jobs::describe(self, &request).await.map(Response::new)
    }

    async fn add_subscription(
        &self,
        request: Request<everspan_admin_api::AddSubscriptionRequest>,
    ) -> Result<Response<everspan_admin_api::AddedSubscription>, Status> {
        subscriptions::add(self, &request).await.map(Response::new)
    }

    async fn list_subscriptions(
        &self,
        request: Request<everspan_admin_api::ListSubscriptionsRequest>,
    ) -> Result<Response<everspan_admin_api::SubscriptionList>, Status> {
        subscriptions::list(self, &request).await.map(Response::new)
    }

    async fn remove_subscription(
        &self,
        request: Request<everspan_admin_api::SubscriptionRequest>,
    ) -> Result<Response<Done>, Status> {
        subscriptions::remove(self, &request).await.map(Response::new)
    }

    async fn test_subscription(
        &self,
        request: Request<everspan_admin_api::SubscriptionRequest>,
    ) -> Result<Response<everspan_admin_api::NotificationDelivery>, Status> {
        subscriptions::test(self, &request).await.map(Response::new)
    }

    async fn import_run(
        &self,
        request: Request<ImportRunRequest>,
    ) -> Result<Response<ImportedRun>, Status> {
        import::step(self, request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn import_schedule(
        &self,
        request: Request<ImportScheduleRequest>,
    ) -> Result<Response<ImportedSchedule>, Status> {
        import::schedule_step(self, request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn export_standalone(
        &self,
        request: Request<everspan_admin_api::ExportStandaloneRequest>,
    ) -> Result<Response<everspan_admin_api::ExportedStandalone>, Status> {
        import::export(self, request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn check_run_ids(
        &self,
        request: Request<everspan_admin_api::CheckRunIdsRequest>,
    ) -> Result<Response<everspan_admin_api::CheckedRunIds>, Status> {
        import::check_run_ids(self, request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn list_stuck(
        &self,
        request: Request<ListStuckRequest>,
    ) -> Result<Response<StuckExecutions>, Status> {
        let call = call!(request, "ListStuck", is_change: false);
        self.frontend
            .serve_tenant_even_if_soft_deleted(call, |_| std::future::ready(Ok(())))
            .await?;
        // Workers poll only the primary, so any other cluster would call them gone.
        let passive = self.placement.meta.snapshot().role.reason();
        if let Some(reason) = passive {
            return Err(Status::failed_precondition(format!(
                "only a primary can report stuck executions: {reason}"
            )));
        }
        stuck::list(&self.frontend, request.get_ref()).await.map(Response::new).map_err(status)
    }

    async fn get_traffic(
        &self,
        request: Request<everspan_admin_api::GetTrafficRequest>,
    ) -> Result<Response<everspan_admin_api::Traffic>, Status> {
        let call = call!(request, "GetTraffic", is_change: false);
        let read = |namespace: Arc<everspan_meta::Namespace>| async move {
            Ok(Response::new(traffic::read(&self.placement, Some(namespace.id)).await))
        };
        self.frontend.serve_tenant(call, read).await
    }

    async fn check_calls(
        &self,
        request: Request<everspan_admin_api::CheckCallsRequest>,
    ) -> Result<Response<everspan_admin_api::CheckedCalls>, Status> {
        dry_run::check(self, &request).await.map(Response::new)
    }

    async fn get_statistics(
        &self,
        request: Request<everspan_admin_api::GetStatisticsRequest>,
    ) -> Result<Response<everspan_admin_api::Statistics>, Status> {
        let call = call!(request, "GetStatistics", is_change: false);
        let (shards, request) = (&self.placement.shards, request.get_ref());
        let read = |namespace: Arc<everspan_meta::Namespace>| async move {
            statistics::read(shards, namespace.id, request).await.map(Response::new)
        };
        self.frontend.serve_tenant(call, read).await
    }

    async fn get_cluster_traffic(
        &self,
        _: Request<everspan_admin_api::GetClusterTrafficRequest>,
    ) -> Result<Response<everspan_admin_api::Traffic>, Status> {
        Ok(Response::new(traffic::read(&self.placement, None).await))
    }

    async fn get_archive(
        &self,
        request: Request<everspan_admin_api::GetArchiveRequest>,
    ) -> Result<Response<everspan_admin_api::ArchiveStatus>, Status> {
        archive::get(self, &request).await.map(Response::new)
    }

    async fn set_archive_retention(
        &self,
        request: Request<everspan_admin_api::SetArchiveRetentionRequest>,
    ) -> Result<Response<everspan_admin_api::ArchiveStatus>, Status> {
        archive::set_retention(self, &request).await.map(Response::new)
    }

    async fn take_over_archive(
        &self,
        request: Request<everspan_admin_api::TakeOverArchiveRequest>,
    ) -> Result<Response<everspan_admin_api::ArchiveStatus>, Status> {
        promotion::take_over_archive(self, &request.get_ref().namespace).await.map(Response::new)
    }

    async fn abandon_archive(
        &self,
        request: Request<everspan_admin_api::AbandonArchiveRequest>,
    ) -> Result<Response<everspan_admin_api::ArchiveStatus>, Status> {
        let abandoned = archive::abandon(self, request.get_ref()).await;
        abandoned.map(Response::new).map_err(everspan_admin_api::status)
    }

    async fn give_up_archive_damage(
        &self,
        request: Request<everspan_admin_api::GiveUpArchiveDamageRequest>,
    ) -> Result<Response<everspan_admin_api::ArchiveDamage>, Status> {
        let damage = archive::give_up(self, request.get_ref()).await;
        damage.map(Response::new).map_err(everspan_admin_api::status)
    }

    async fn attach_archive(
        &self,
        request: Request<everspan_admin_api::AttachArchiveRequest>,
    ) -> Result<Response<everspan_admin_api::ArchiveStatus>, Status> {
        let attached = archive::attach(self, request.get_ref()).await.map_err(Into::into);
        attached.map(Response::new).map_err(everspan_admin_api::status)
    }

    async fn erase_runs(
        &self,
        request: Request<everspan_admin_api::MatchingRunsRequest>,
    ) -> Result<Response<everspan_admin_api::MatchingRunsPage>, Status> {
        let kind = everspan_gateway::RunsChange::Erase;
        self.frontend.change_matching_runs(kind, &request).await.map(Response::new)
    }

    async fn undelete_runs(
        &self,
        request: Request<everspan_admin_api::MatchingRunsRequest>,
    ) -> Result<Response<everspan_admin_api::MatchingRunsPage>, Status> {
        let kind = everspan_gateway::RunsChange::Undelete;
        self.frontend.change_matching_runs(kind, &request).await.map(Response::new)
    }

    async fn list_faults(
        &self,
        request: Request<everspan_admin_api::ListFaultsRequest>,
    ) -> Result<Response<everspan_admin_api::InjectedFaults>, Status> {
        worker_faults::list(&self.frontend, &request).map(Response::new)
    }

    async fn read_table(
        &self,
        request: Request<everspan_admin_api::ReadTableRequest>,
    ) -> Result<Response<everspan_admin_api::TablePage>, Status> {
        self.frontend.read_table(request).await
    }

    async fn start_fault(
        &self,
        request: Request<StartFaultRequest>,
    ) -> Result<Response<Done>, Status> {
        let has_damaged_rows = request.get_ref().has_damaged_rows;
        let started = faults::start(request.into_inner());
        if has_damaged_rows && started.is_ok() {
            self.placement.shards.distrust_rows().await;
        }
        done_response(started)
    }

    async fn end_fault(&self, _: Request<EndFaultRequest>) -> Result<Response<Done>, Status> {
        done_response(faults::end())
    }

    type StartDrillStream = ProgressStream;

    async fn start_drill(
        &self,
        request: Request<StartDrillRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        self.check_is_cluster()?;
        let caller = everspan_rpcs::caller_name(request.extensions()).unwrap_or_default();
        let begun = drill::start(self, request.get_ref(), caller).await;
        begun.map(Response::new).map_err(status)
    }

    async fn end_drill(&self, _: Request<EndDrillRequest>) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        drill::end(self).await;
        done_response(Ok(()))
    }

    async fn promote(
        &self,
        request: Request<everspan_admin_api::PromoteRequest>,
    ) -> Result<Response<everspan_admin_api::Promoted>, Status> {
        promotion::promote(self, request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn switch_over(
        &self,
        request: Request<everspan_admin_api::SwitchOverRequest>,
    ) -> Result<Response<everspan_admin_api::SwitchedOver>, Status> {
        self.standby.switch_over(request.into_inner()).await.map(Response::new).map_err(status)
    }

    type ListUnshippedStream = backup::standby::UnshippedStream;

    async fn list_unshipped(
        &self,
        request: Request<everspan_admin_api::ListUnshippedRequest>,
    ) -> Result<Response<Self::ListUnshippedStream>, Status> {
        self.standby.list_unshipped(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn get_backup_status(
        &self,
        _: Request<everspan_admin_api::GetBackupStatusRequest>,
    ) -> Result<Response<everspan_admin_api::BackupStatus>, Status> {
        self.backup_status().await.map(Response::new)
    }

    async fn take_over_backup(
        &self,
        _: Request<everspan_admin_api::TakeOverBackupRequest>,
    ) -> Result<Response<everspan_admin_api::BackupStatus>, Status> {
        promotion::take_over_backup(self).await.map_err(status)?;
        self.backup_status().await.map(Response::new)
    }

    type BackupStream = PartStream;

    async fn backup(&self, _: Request<BackupRequest>) -> Result<Response<PartStream>, Status> {
        // The shards of a standby are at different restore points while it applies one.
        if let role @ everspan_meta::ClusterRole::Standby { .. } =
            &self.placement.meta.snapshot().role
        {
            let reason = role.reason().unwrap_or_default();
            return Err(Status::failed_precondition(format!(
                "back up the primary instead: {reason}"
            )));
        }
        Ok(Response::new(backup::begin(self.placement.clone(), self.name.clone())))
    }

    async fn restore(
        &self,
        parts: Request<Streaming<BackupPart>>,
    ) -> Result<Response<Restored>, Status> {
        restore::restore(self, parts).await
    }

    async fn restore_frozen(
        &self,
        parts: Request<Streaming<BackupPart>>,
    ) -> Result<Response<Restored>, Status> {
        restore::restore(self, parts).await
    }

    async fn step_down(
        &self,
        request: Request<everspan_admin_api::StepDownRequest>,
    ) -> Result<Response<Done>, Status> {
        self.backup.step_down(&request.get_ref().cluster_id).await.map_err(status)?;
        Ok(Response::new(Done {}))
    }

    async fn thaw(&self, _: Request<ThawRequest>) -> Result<Response<Thawed>, Status> {
        let was_frozen = promotion::thaw(self).await.map_err(status)?;
        Ok(Response::new(Thawed { was_frozen }))
    }
}
