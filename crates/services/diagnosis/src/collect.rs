//! Collects the facts about stuck executions from the shards, the brokers and the other nodes.

mod instances;
mod limits;
mod overdue;
mod waiters;

use std::{cmp::Reverse, collections::HashMap, sync::Arc, time::Duration};

use everspan_broker::{Brokers, PolledQueue};
use everspan_clock::{now, unskipped_time};
use everspan_execution::{SkippingSchedule, standalone::StandaloneKind};
use everspan_meta::MetaHandle;
use everspan_shard::{BlockersCall, RunReportQuery, Shards};
use everspan_types::{
    Error, Limits, NamespaceId, Poller, QueueKey, Result, RunId, Version,
    rpc::RpcSubject,
    run_report::{RunReport, RunSize},
    stuck::{BlockedSchedule, RunVerdict, StuckCause, StuckGroup, StuckListing},
};
use futures::future::{BoxFuture, join_all};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::{
    connection_loss::ConnectionLoss,
    instances::{InstanceReport, PollGuard, WorkerInstances},
    lost_instances, paused,
    presence::WorkerPresence,
    quotas,
    sightings::{NodeSightings, SharedPolls, Sightings},
    verdict::{NamespaceFacts, Verdicts, WorkerFacts, by_namespace},
};

/// How long single runs share the verdicts on their namespace. The rows of a list then cost one round of requests.
const VERDICTS_AGE_MAX: Duration = Duration::from_millis(500);
/// Skipped starts from which a schedule has a warning even if its workflow is not stuck.
const SKIPS_MIN: u64 = 5;
/// Most schedules whose workflow is looked at: those that have skipped most.
const SCHEDULES_MAX: usize = 100;
/// Most runs with a warning about their size.
const WARNINGS_MAX: usize = 20;

/// The latest verdicts on a namespace, and when they were made.
type LatestVerdicts = tokio::sync::Mutex<Option<(Instant, Arc<Verdicts>)>>;

/// Requests what the other nodes have seen of a namespace's workers.
pub trait PeerSightings: std::fmt::Debug + Send + Sync {
    /// One entry for each other node, `None` if it does not respond. `None` altogether while nodes cannot be asked.
    fn fetch(&self, namespace: NamespaceId) -> BoxFuture<'_, Vec<Option<NodeSightings>>>;

    /// Sends this node's report on some worker processes to each other node, and returns theirs. `None` stands for a
    /// node that does not respond or cannot be asked.
    fn exchange_instances(
        &self,
        namespace: NamespaceId,
        own: InstanceReport,
    ) -> BoxFuture<'_, Vec<Option<InstanceReport>>>;
}

/// One node's service for finding stuck executions.
#[derive(Debug)]
pub struct Diagnosis {
    shards: Shards,
    brokers: Brokers,
    meta: MetaHandle,
    limits: Arc<Limits>,
    peers: Box<dyn PeerSightings>,
    sightings: Mutex<Sightings>,
    instances: Mutex<WorkerInstances>,
    verdicts: Mutex<HashMap<NamespaceId, Arc<LatestVerdicts>>>,
    overdue: Mutex<HashMap<NamespaceId, overdue::OverdueSearch>>,
}

/// A poll that waits. It ends when this is dropped, also if its caller goes away.
pub struct OpenPoll {
    polls: Option<SharedPolls>,
    has_task: bool,
    _instance: Option<PollGuard>,
}

impl OpenPoll {
    /// Ends the poll with an answer.
    pub fn end(mut self, has_task: bool) {
        self.has_task = has_task;
    }
}

impl Drop for OpenPoll {
    fn drop(&mut self) {
        if let Some(polls) = &self.polls {
            polls.end(now(), self.has_task);
        }
    }
}

/// One round of requests to all shards about a namespace.
#[derive(Default)]
pub struct ShardRound {
    pub facts: NamespaceFacts,
    schedules: Vec<SkippingSchedule>,
    large_runs: Vec<RunSize>,
    unled: Vec<StuckGroup>,
}

impl Diagnosis {
    /// Creates the service, which has seen no worker yet.
    #[must_use]
    pub fn new(
        shards: Shards,
        brokers: Brokers,
        meta: MetaHandle,
        limits: Arc<Limits>,
        peers: Box<dyn PeerSightings>,
    ) -> Self {
        let sightings = Mutex::new(Sightings::new(now()));
        let instances = Mutex::new(WorkerInstances::new(unskipped_time()));
        Self {
            shards,
            brokers,
            meta,
            limits,
            peers,
            sightings,
            instances,
            verdicts: Mutex::default(),
            overdue: Mutex::default(),
        }
    }

    /// What this node has seen of workers.
    pub fn sightings(&self) -> MutexGuard<'_, Sightings> {
        self.sightings.lock()
    }

    /// Records the start of a poll. One for a sticky queue says nothing about the other queues.
    /// `sends_heartbeats` is true if the poll shows that worker heartbeats will follow.
    pub fn begin_poll(
        &self,
        queue: &QueueKey,
        is_sticky: bool,
        poller: &Poller,
        sends_heartbeats: bool,
    ) -> OpenPoll {
        let begin = || self.sightings().begin_poll(now(), queue, poller, ConnectionLoss::current());
        let key = &poller.worker_instance_key;
        OpenPoll {
            polls: if is_sticky { None } else { begin() },
            has_task: false,
            _instance: self.instances().begin_poll(
                unskipped_time(),
                queue.namespace,
                key,
                sends_heartbeats,
            ),
        }
    }

    /// The stuck executions of a namespace. Costs a request to each shard, which reads no executions for it. Late tasks
    /// and long attempts add requests to each node, and each schedule that skips starts adds one about its workflow.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is no such namespace, and those of [`everspan_shard::Shards::stuck`].
    pub async fn stuck(&self, namespace: &str) -> Result<StuckListing> {
        let id = self.meta.snapshot().namespace(namespace)?.id;
        if self.is_suspended(namespace) {
            return Ok(StuckListing::default());
        }
        let ShardRound { facts, mut schedules, large_runs, unled } = self.shard_round(id).await?;
        let verdicts = self.judge(id, facts).await;
        schedules.retain(|one| one.skipped >= SKIPS_MIN || !verdicts.listing.groups.is_empty());
        schedules.sort_by_key(|schedule| (Reverse(schedule.skipped), schedule.since));
        schedules.truncate(SCHEDULES_MAX);
        let blocked =
            schedules.into_iter().map(|schedule| self.blocked_schedule(id, schedule, &verdicts));
        let schedules = join_all(blocked).await.into_iter().flatten().collect();
        let mut listing = StuckListing { schedules, ..verdicts.listing };
        let (snapshot, usage) = (self.meta.snapshot(), self.shards.tally().total(id));
        let quota = |kind| snapshot.limit(id, kind, &self.limits);
        listing.warnings.splice(..0, quotas::warnings(now(), namespace, usage, quota));
        listing.warnings.extend(self.size_warnings(namespace, &large_runs));
        let paused_limits = self.paused_limits(id, unled.is_empty()).await;
        listing.paused.splice(..0, paused_limits);
        // Requests about gates would wait for a missing leader.
        if unled.is_empty() {
            let limit_verdicts = self.judge_limits(id).await;
            listing.is_cut |= limit_verdicts.is_partial;
            let (stuck, delays): (Vec<_>, Vec<_>) =
                limit_verdicts.groups.into_iter().partition(|group| group.cause.is_stuck());
            listing.total += stuck.iter().map(|group| group.count).sum::<u64>();
            for (all, more) in [(&mut listing.groups, stuck), (&mut listing.delays, delays)] {
                all.extend(more);
                all.sort_by_key(|group| Reverse(group.count));
            }
            overdue::add_to(&mut listing, self.overdue(id).await);
        }
        listing.groups.extend(unled);
        let limits = self.limits_in(namespace);
        listing.groups.iter_mut().for_each(|group| group.add_payload_advice(&limits, namespace));
        Ok(listing)
    }

    /// True if nothing runs in a namespace, since it is soft-deleted.
    #[must_use]
    pub fn is_suspended(&self, namespace: &str) -> bool {
        let snapshot = self.meta.snapshot();
        snapshot
            .namespace(namespace)
            .is_ok_and(|known| !snapshot.mode_of(known.id).rules().advances)
    }

    /// Why one execution does not go on; empty if nothing holds it up. An empty `run_id` names the latest run.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is no such namespace, `INVALID_ARGUMENT` for a malformed run ID, and those of
    /// [`everspan_shard::Shards::blockers`].
    pub async fn run_verdicts(
        &self,
        namespace: &str,
        subject: RpcSubject,
        (id, run_id): (&str, &str),
    ) -> Result<Vec<RunVerdict>> {
        let (name, namespace) = (namespace, self.meta.snapshot().namespace(namespace)?.id);
        let workflow_id = match subject {
            RpcSubject::Activity => StandaloneKind::Activity.workflow_id(id),
            RpcSubject::Operation => StandaloneKind::Operation.workflow_id(id),
            _ => id.to_owned(),
        };
        let call = BlockersCall { namespace, workflow_id, run_id: parse_run_id(run_id)? };
        let Some(run) = self.shards.blockers(call).await? else { return Ok(Vec::new()) };
        let mut verdicts = if run.attempts.is_empty() && run.waiting.is_empty() {
            Verdicts::default().of_run(run)
        } else {
            self.recent_verdicts(namespace).await?.of_run(run)
        };
        for verdict in &mut verdicts {
            self.omit_retrying_queue(namespace, &mut verdict.group);
            verdict.group.add_payload_advice(&self.limits_in(name), name);
        }
        Ok(verdicts)
    }

    /// What the description of a workflow lacks; empty if there is no such run.
    ///
    /// # Errors
    /// As for [`Self::run_verdicts`].
    pub async fn run_report(
        &self,
        namespace: &str,
        (workflow_id, run_id): (&str, &str),
        activity: Option<i64>,
    ) -> Result<RunReport> {
        let namespace = self.meta.snapshot().namespace(namespace)?.id;
        let run = BlockersCall {
            namespace,
            workflow_id: workflow_id.into(),
            run_id: parse_run_id(run_id)?,
        };
        match self.shards.run_report(RunReportQuery { run, activity }).await {
            Err(Error::FailedPrecondition(_)) => Ok(RunReport::default()),
            report => Ok(report?.unwrap_or_default()),
        }
    }

    /// Everything about a workflow that has a limit. None if it is closed or missing.
    ///
    /// # Errors
    /// As for [`Self::run_verdicts`].
    pub async fn run_size(
        &self,
        namespace: &str,
        (workflow_id, run_id): (&str, &str),
    ) -> Result<Option<RunSize>> {
        let namespace = self.meta.snapshot().namespace(namespace)?.id;
        let (workflow_id, run_id) = (workflow_id.into(), parse_run_id(run_id)?);
        match self.shards.run_size(BlockersCall { namespace, workflow_id, run_id }).await {
            Err(Error::FailedPrecondition(_)) => Ok(None),
            size => size,
        }
    }

    fn limits_in(&self, namespace: &str) -> std::borrow::Cow<'_, Limits> {
        let snapshot = self.meta.snapshot();
        let own = snapshot.by_name.get(namespace).map(|known| snapshot.size_overrides(known.id));
        self.limits.with_sizes(own.unwrap_or_default())
    }

    /// The warnings about those runs that are near their namespace's current limits, the nearest first.
    #[must_use]
    pub fn size_warnings(&self, namespace: &str, runs: &[RunSize]) -> Vec<StuckGroup> {
        let limits = self.limits_in(namespace);
        let mut near: Vec<_> =
            runs.iter().filter_map(|run| StuckGroup::near_limit(run, &limits, namespace)).collect();
        near.sort_by_key(|(_, percent)| Reverse(*percent));
        near.into_iter().take(WARNINGS_MAX).map(|(group, _)| group).collect()
    }

    async fn recent_verdicts(&self, namespace: NamespaceId) -> Result<Arc<Verdicts>> {
        let is_recent = |(at, _): &&(Instant, _)| at.elapsed() < VERDICTS_AGE_MAX;
        let latest = {
            let mut all = self.verdicts.lock();
            all.retain(|_, latest| {
                let has_recent = |known: &Option<_>| known.as_ref().filter(is_recent).is_some();
                Arc::strong_count(latest) > 1 || latest.try_lock().is_ok_and(|l| has_recent(&l))
            });
            all.entry(namespace).or_default().clone()
        };
        let mut latest = latest.lock().await;
        if let Some((_, verdicts)) = latest.as_ref().filter(is_recent) {
            return Ok(verdicts.clone());
        }
        let facts = self.shard_round(namespace).await?.facts;
        let verdicts = Arc::new(self.judge(namespace, facts).await);
        *latest = Some((Instant::now(), verdicts.clone()));
        Ok(verdicts)
    }

    /// The warning about a schedule, if its workflow is stuck or has made it skip many starts.
    async fn blocked_schedule(
        &self,
        namespace: NamespaceId,
        schedule: SkippingSchedule,
        verdicts: &Verdicts,
    ) -> Option<BlockedSchedule> {
        let SkippingSchedule { schedule_id, skipped, since, workflow_id } = schedule;
        // The workflow may have continued as new.
        let call = BlockersCall { namespace, workflow_id: workflow_id.clone(), run_id: None };
        let run = self.shards.blockers(call).await.ok()??;
        let run_id = run.run_id.to_string();
        let is_stuck =
            verdicts.of_run(run).first().is_some_and(|first| first.group.cause.is_stuck());
        let blocked =
            BlockedSchedule { schedule_id, skipped, since, workflow_id, run_id, is_stuck };
        (is_stuck || skipped >= SKIPS_MIN).then_some(blocked)
    }

    /// Requests the facts about a namespace from all shards.
    ///
    /// # Errors
    /// Those of [`Shards::stuck`].
    pub async fn shard_round(&self, namespace: NamespaceId) -> Result<ShardRound> {
        let (mut round, mut answers) = (ShardRound::default(), Vec::new());
        for (shard, facts) in self.shards.stuck(Some(namespace)).await? {
            match facts {
                Some(mut facts) => {
                    round.schedules.append(&mut facts.schedules);
                    round.large_runs.append(&mut facts.extensions.0.large_runs);
                    answers.push(facts);
                }
                None => round.unled.push(StuckGroup {
                    cause: StuckCause::NoLeader,
                    subject: shard.to_string(),
                    since: now(),
                    ..StuckGroup::default()
                }),
            }
        }
        round.facts = by_namespace(answers.iter()).remove(&namespace).unwrap_or_default();
        round.facts.is_saturated = answers.iter().any(|facts| facts.extensions.0.is_saturated);
        Ok(round)
    }

    /// Judges the facts of a namespace. Requests only as much about its workers as these facts need.
    pub async fn judge(&self, namespace: NamespaceId, mut facts: NamespaceFacts) -> Verdicts {
        let is_late = !facts.late.is_empty();
        let needs_workers = is_late || !facts.workers.is_empty();
        let (reports, nodes, polled) = futures::join!(
            self.instance_reports(namespace, &facts.instances),
            async { if needs_workers { self.all_sightings(namespace).await } else { Vec::new() } },
            async { if is_late { self.brokers.polled_queues(namespace).await.ok() } else { None } },
        );
        let workers = nodes.iter().flatten().flat_map(|node| &node.workers);
        let beating =
            workers.filter(|one| one.heartbeat.is_some()).map(|one| one.identity.as_str());
        let lost = lost_instances::judge(now(), &facts.instances, &reports, &beating.collect());
        facts.lost_workers = lost_instances::by_identity(&facts.instances, &lost);
        let returned = lost_instances::returned_before(now(), &reports);
        facts.returned = lost_instances::returned_by_identity(&facts.instances, &returned);
        let mut verdicts = self.judge_with(facts, &nodes, polled.as_deref());
        for group in &mut verdicts.listing.groups {
            self.omit_retrying_queue(namespace, group);
        }
        verdicts
    }

    fn omit_retrying_queue(&self, namespace: NamespaceId, group: &mut StuckGroup) {
        if self.meta.snapshot().retries_lost_activities(namespace, &group.unretried_queue) {
            group.unretried_queue.clear();
        }
    }

    /// The paused and resuming limits of a namespace. Their queues are counted only if `has_leaders`, since requests
    /// would wait for a missing leader.
    pub async fn paused_limits(
        &self,
        namespace: NamespaceId,
        has_leaders: bool,
    ) -> Vec<StuckGroup> {
        let snapshot = self.meta.snapshot();
        let limits =
            snapshot.concurrency_limits_of(namespace).filter(|limit| limit.pause.is_some());
        let limits: Vec<_> = limits.cloned().collect();
        let groups = limits.into_iter().map(|limit| async move {
            let totals = match has_leaders {
                true => self.shards.busiest_gates(namespace, limit.number, 0).await.ok(),
                false => None,
            };
            let group =
                paused::of_limit(&limit, totals.as_ref().map_or(0, |all| all.waiter_count))?;
            Some(StuckGroup { is_estimate: totals.is_none(), ..group })
        });
        join_all(groups).await.into_iter().flatten().collect()
    }

    /// Like [`Self::judge`], for a caller that has the facts about the workers.
    pub fn judge_with(
        &self,
        facts: NamespaceFacts,
        nodes: &[Option<NodeSightings>],
        polled: Option<&[PolledQueue]>,
    ) -> Verdicts {
        let attempts: Vec<_> = facts.workers.iter().map(|runs| &runs.attempt).collect();
        let presence =
            WorkerPresence::new(now(), self.limits.unpolled_task_wait_max, nodes, &attempts);
        let targets = |queue: &QueueKey| self.polled_for(queue);
        let workers =
            WorkerFacts { presence, polled, polled_at: unskipped_time(), targets: &targets };
        Verdicts::new(facts, workers)
    }

    /// What each node saw of a namespace's workers.
    pub async fn all_sightings(&self, namespace: NamespaceId) -> Vec<Option<NodeSightings>> {
        let mut all = self.peers.fetch(namespace).await;
        all.push(Some(self.sightings().of(now(), namespace)));
        all
    }

    /// The queues that workers poll to get the tasks of a queue: its own, or those of the versions that get them.
    fn polled_for(&self, queue: &QueueKey) -> Vec<String> {
        let snapshot = self.meta.snapshot();
        let Some(route) = snapshot.route(queue) else { return vec![queue.name.clone()] };
        let versions = route.versions.iter().map(Some).chain([None]);
        let versions = versions.filter(|version| route.leads_to(*version));
        let name = |version: Option<&Version>| match version {
            Some(version) => version.queue(&queue.name),
            None => queue.name.clone(),
        };
        versions.map(name).collect()
    }
}

/// None for the empty text, which names the latest run.
fn parse_run_id(text: &str) -> Result<Option<RunId>> {
    let run_id = (!text.is_empty()).then(|| text.parse().map(RunId)).transpose();
    run_id.map_err(|_| Error::invalid("Invalid RunId."))
}
