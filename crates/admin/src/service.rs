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
mod backup_status;
mod concurrency;
mod drill;
mod import;
mod keys;
mod limits;
mod promotion;
mod splits;
mod stuck;
mod subscriptions;
mod worker_faults;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use everspan_admin_api::{
    Admin, AllNamespaceLimits, ApiKeys, BackupPart, BackupRequest, Cluster, CreateApiKeyRequest,
    CreatedApiKey, Done, DrainNodeRequest, EndDrillRequest, EndFaultRequest, GetClusterRequest,
    GetNewNodeRequest, ImportRunRequest, ImportScheduleRequest, ImportedRun, ImportedSchedule,
    ListApiKeysRequest, ListNamespaceLimitsRequest, ListStuckRequest, MergeShardsRequest,
    NO_CLUSTER, NamespaceLimits, NewNode, Node, NodeMemory, RebalanceRequest, Rebalanced,
    RemoveNodeRequest, RenewShardRequest, Restored, RevokeApiKeyRequest, SetNamespaceLimitsRequest,
    Shard, SlotMove as Move, SplitShardsRequest, StartDrillRequest, StartFaultRequest,
    StuckExecutions, ThawRequest, Thawed, TransferLeaderRequest, Verified, VerifyRowsRequest,
    status,
};
use everspan_gateway::{Frontend, TenantCall};
use everspan_meta::{Member, MemberState};
use everspan_placement::{Placement, leaders};
use everspan_replication::Votes;
use everspan_shard::{NodeSizes, ReplicaStatus, ShardLoad};
use everspan_types::{Limits, ShardId, SlotMove, Slots};
use tonic::{Request, Response, Status, Streaming};

use crate::{drills::DrillMember, faults};
use drill::ProgressStream;
use everspan_backup::{self as backup, PartStream};

/// The admin service of one node.
#[derive(Clone, Debug)]
pub struct AdminService {
    /// Name of the cluster.
    pub name: String,
    /// Founders of the cluster, in the form of the configuration.
    pub founders: Vec<String>,
    pub placement: Placement,
    /// Knows what is stuck.
    pub frontend: Frontend,
    /// Default limits of namespaces.
    pub limits: Arc<Limits>,
    pub drills: DrillMember,
    pub notifier: everspan_notify::Notifier,
    pub standby: backup::standby::StandbyService,
    pub backup: backup::continuous::ContinuousBackup,
}

fn done(outcome: everspan_types::Result<()>) -> Result<Response<Done>, Status> {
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

    /// What this node injects into calls and tasks; empty on every server that is not for tests.
    fn faults(&self) -> String {
        self.frontend.described_faults().unwrap_or_default()
    }

    /// Checks that a shard exists.
    fn known(&self, shard: u32) -> Result<ShardId, Status> {
        let found = self.placement.routes.shards().find(|id| id.0 == shard);
        found.ok_or_else(|| Status::not_found(format!("there is no shard {shard}")))
    }

    fn nodes(
        &self,
        statuses: &BTreeMap<u64, Vec<ReplicaStatus>>,
        sizes: &BTreeMap<u64, NodeSizes>,
        meta_votes: &Votes,
    ) -> Vec<Node> {
        let Placement { meta, peers, founders, .. } = &self.placement;
        let (snapshot, view) = (meta.snapshot(), peers.view());
        let (others, me, silences) = (peers.statuses(), peers.status(), peers.silences());
        let node = |(id, state): (u64, MemberState)| {
            let own = statuses.get(&id).map_or(&[][..], Vec::as_slice);
            let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
            let status = if id == peers.me() { Some(&me) } else { others.get(&id) };
            let usage = status.and_then(|status| status.usage);
            Node {
                id,
                address: snapshot.members.get(&id).map(|m| m.address.clone()).unwrap_or_default(),
                state: match state {
                    MemberState::Up => "up",
                    MemberState::Draining => "draining",
                    MemberState::Removed => "removed",
                }
                .to_owned(),
                is_there: view.has(id),
                replicas: count(own.len()),
                leads: count(own.iter().filter(|s| s.leader == id).count()),
                is_meta_voter: meta_votes.has(id),
                zone: snapshot.members.get(&id).map(|m| m.zone.clone()).unwrap_or_default(),
                is_open: status.is_some_and(|s| s.is_open),
                release: status.map(|s| s.release.clone()).unwrap_or_default(),
                protocol: status.map_or(0, |s| s.speaks.into()),
                is_breakable: status.is_some_and(|s| s.is_breakable),
                disk_bytes: usage.map(|usage| usage.disk_bytes),
                disk_free_bytes: usage.map(|usage| usage.disk_free_bytes),
                processor_percent: usage.map(|usage| usage.processor_percent),
                memory: usage.and_then(|usage| usage.memory).map(|memory| NodeMemory {
                    budget_bytes: memory.budget_bytes,
                    calls_bytes: memory.calls_bytes,
                    runs_bytes: memory.runs_bytes,
                    queues_bytes: memory.queues_bytes,
                    changes_bytes: memory.changes_bytes,
                    other_bytes: memory.other_bytes,
                }),
                slow: status
                    .and_then(|s| s.health?.slow())
                    .map_or("", |cause| cause.name())
                    .to_owned(),
                relayed: status.map(|s| s.relayed.clone()).unwrap_or_default(),
                silent_seconds: silences.get(&id).map(Duration::as_secs),
                cores: sizes.get(&id).map(|sizes| sizes.cores),
                copyset: snapshot.copyset_of(id).map_or(0, |at| count(at + 1)),
            }
        };
        snapshot.states(founders).into_iter().map(node).collect()
    }

    fn shard(
        &self,
        id: ShardId,
        leader: Option<&(u64, &ReplicaStatus)>,
        known: Option<&Slots>,
        load: Option<&ShardLoad>,
        sizes: &BTreeMap<u64, NodeSizes>,
    ) -> Shard {
        let wanted = self.placement.routes.wanted(id);
        let list = |nodes: &BTreeSet<u64>| nodes.iter().copied().collect();
        let Some((leader, status)) = leader else {
            let slots = known.copied().unwrap_or_default();
            let (first_slot, slots) = (slots.start.into(), slots.len().into());
            return Shard { id: id.0, wanted, first_slot, slots, ..Shard::default() };
        };
        let mut voters: Vec<u64> = list(&status.voters);
        voters.retain(|voter| !everspan_types::incarnation::is_former(*voter));
        let is_settled = status.is_settled_on(&wanted);
        // Shards report their slots only while slots are moving from or to them.
        let slots = status.slots.or(known.copied()).unwrap_or_default();
        Shard {
            id: id.0,
            leader: *leader,
            wanted,
            voters,
            learners: list(&status.learners),
            close: list(&status.caught_up),
            is_settled,
            term: status.term,
            committed: status.committed,
            first_slot: slots.start.into(),
            slots: slots.len().into(),
            calls_per_second: load.map(|load| load.calls_per_second),
            open_executions: load.map(|load| load.open),
            history_bytes: sizes.get(leader).and_then(|sizes| sizes.shards.get(&id)).copied(),
        }
    }

    /// The cluster, as this node knows it and the others report it.
    async fn cluster(&self) -> Cluster {
        let Placement { meta, routes, shards, peers, .. } = &self.placement;
        peers.refresh().await;
        let view = peers.view();
        let (statuses, loads, sizes) = futures::join!(
            self.placement.statuses(),
            shards.loads(view.nodes()),
            shards.sizes(view.nodes())
        );
        let (leaders, slots) = (leaders(&statuses), self.placement.slot_map().by_shard());
        let shard = |id: ShardId| {
            let mut shard =
                self.shard(id, leaders.get(&id), slots.get(&id), loads.get(&id), &sizes);
            // A replica that repairs its rows keeps up with the log, but cannot take over.
            shard.close.retain(|node| {
                !statuses.get(node).into_iter().flatten().any(|s| s.shard == id && s.is_damaged)
            });
            shard
        };
        let shards: Vec<Shard> = routes.shards().map(shard).collect();
        let is_settled = shards.iter().all(|shard| shard.is_settled);
        Cluster {
            id: meta.snapshot().cluster_id.to_string(),
            name: self.name.clone(),
            meta_leader: meta.leader(),
            nodes: self.nodes(&statuses, &sizes, &meta.votes().await),
            shards,
            moves: self.moves(&statuses),
            protocol: peers.protocol().into(),
            is_single_node: peers.is_alone(),
            faults: self.faults(),
            answering_node: peers.me(),
            drill: self.drills.known(),
            automatic_splits: splits::message(&self.placement, &sizes, is_settled),
            role: self.frontend.mode().name().to_owned(),
            role_detail: self.frontend.mode_reason().unwrap_or_default(),
        }
    }

    fn moves(&self, statuses: &BTreeMap<u64, Vec<ReplicaStatus>>) -> Vec<Move> {
        let moves = self.placement.meta.snapshot().moves.clone();
        let leaders = leaders(statuses);
        let of = |shard| leaders.get(&shard).and_then(|(_, status)| status.slots);
        let moves = moves.into_iter().map(|SlotMove { slots, from, to }| {
            // A shard that does not answer in time may still have the slots. Then the other shard's answer
            // counts.
            let left = match (of(to), of(from)) {
                (Some(target_slots), _) => slots.len() - target_slots.shared(slots).len(),
                (None, Some(source_slots)) => source_slots.shared(slots).len(),
                (None, None) => slots.len(),
            };
            Move {
                from: from.0,
                to: to.0,
                first: slots.start.into(),
                count: slots.len().into(),
                left: left.into(),
            }
        });
        moves.collect()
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
        let late = |_| Status::unavailable("this node's disk does not answer; ask another node");
        tokio::time::timeout(STATUS_MAX, self.cluster()).await.map(Response::new).map_err(late)
    }

    async fn get_new_node(
        &self,
        _: Request<GetNewNodeRequest>,
    ) -> Result<Response<NewNode>, Status> {
        self.check_is_cluster()?;
        let snapshot = self.placement.meta.snapshot();
        let known = snapshot.members.keys().chain(snapshot.nodes.keys());
        let last = known.chain(&self.placement.founders).max();
        let is_seed = |(node, member): &(&u64, &Member)| {
            member.state == MemberState::Up && !self.placement.founders.contains(node)
        };
        let seeds = snapshot.members.iter().filter(is_seed);
        Ok(Response::new(NewNode {
            node: last.map_or(1, |last| last + 1),
            name: self.name.clone(),
            shards: self.placement.founded,
            founders: self.founders.clone(),
            seeds: seeds.map(|(node, member)| format!("{node}={}", member.address)).collect(),
        }))
    }

    async fn verify_rows(
        &self,
        request: Request<VerifyRowsRequest>,
    ) -> Result<Response<Verified>, Status> {
        self.check_is_cluster()?;
        let VerifyRowsRequest { shard, from, skipped } = request.into_inner();
        let id = self.known(shard)?;
        let Placement { shards, routes, .. } = &self.placement;
        let (sum, found) = shards.verify(id, from.into(), &skipped).await.map_err(status)?;
        let nodes = routes.replicas(id).into_iter();
        let of = |what: &dyn Fn(&u64) -> bool| nodes.clone().filter(|node| what(node)).collect();
        Ok(Response::new(Verified {
            index: sum.index,
            rows: sum.rows,
            same: of(&|node| found.get(node) == Some(&sum)),
            differ: of(&|node| found.get(node).is_some_and(|other| *other != sum)),
            silent: of(&|node| !found.contains_key(node)),
            next: sum.next.clone().unwrap_or_default().to_vec(),
        }))
    }

    async fn split_shards(
        &self,
        request: Request<SplitShardsRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        done(self.placement.split(one(request.into_inner().shard)).await)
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
        done(self.placement.merge(one(request.into_inner().shard)).await)
    }

    async fn drain_node(
        &self,
        request: Request<DrainNodeRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        let DrainNodeRequest { node, undo } = request.into_inner();
        done(self.placement.drain(node, undo).await)
    }

    async fn remove_node(
        &self,
        request: Request<RemoveNodeRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        done(self.placement.remove(request.into_inner().node).await)
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        let TransferLeaderRequest { shard, node } = request.into_inner();
        done(self.placement.transfer(ShardId(shard), node).await)
    }

    async fn renew_shard(
        &self,
        request: Request<RenewShardRequest>,
    ) -> Result<Response<Done>, Status> {
        self.check_is_cluster()?;
        let RenewShardRequest { shard, lost } = request.into_inner();
        done(self.placement.renew(self.known(shard)?, lost.into_iter().collect()).await)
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
        done(self.placement.meta.revoke_api_key(request.into_inner().id).await)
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
                "only a primary knows what is stuck: {reason}"
            )));
        }
        let found = self.frontend.stuck(&request.get_ref().namespace).await;
        found
            .map(|found| Response::new(stuck::message(found, everspan_clock::now())))
            .map_err(status)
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
        let attached = archive::attach(self, request.get_ref()).await;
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
        done(started)
    }

    async fn end_fault(&self, _: Request<EndFaultRequest>) -> Result<Response<Done>, Status> {
        done(faults::end())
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
        done(Ok(()))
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
        self.standby.unshipped(request.into_inner()).await.map(Response::new).map_err(status)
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
        // The shards of a standby are at different moments while it applies one.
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
        backup::restore(&self.placement, parts.into_inner(), false).await.map(Response::new)
    }

    async fn restore_frozen(
        &self,
        parts: Request<Streaming<BackupPart>>,
    ) -> Result<Response<Restored>, Status> {
        backup::restore(&self.placement, parts.into_inner(), true).await.map(Response::new)
    }

    async fn thaw(&self, _: Request<ThawRequest>) -> Result<Response<Thawed>, Status> {
        let was_frozen = promotion::thaw(self).await.map_err(status)?;
        Ok(Response::new(Thawed { was_frozen }))
    }
}
