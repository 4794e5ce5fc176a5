//! Collects the facts for [`crate::lost_instances`] from all nodes.

use std::collections::BTreeSet;

use everspan_clock::{now, unskipped_time};
use everspan_shard::{InstanceRuns, LostAttempt, LostAttemptsFilter, LostAttemptsQuery};
use everspan_types::{
    NamespaceId, Result, plain_queue, wire::Tagged, worker_instance::WorkerInstance,
};
use parking_lot::MutexGuard;

use super::Diagnosis;
use crate::{
    instances::{InstanceReport, WorkerInstances},
    lost_instances,
};

impl Diagnosis {
    /// What this node has seen of worker processes. Their times are by [`unskipped_time`].
    pub fn instances(&self) -> MutexGuard<'_, WorkerInstances> {
        self.instances.lock()
    }

    /// Responds to another node, which sends what it saw of the processes that it asks about.
    pub fn exchange_instances(
        &self,
        namespace: NamespaceId,
        other: &InstanceReport,
    ) -> InstanceReport {
        let (now, mut own) = (unskipped_time(), self.instances());
        own.learn(now, namespace, &other.instances);
        own.report(now, namespace, other.instances.iter().map(|seen| seen.instance))
    }

    /// What each node saw of the processes that have these attempts. No silence counts unless all nodes respond.
    pub(super) async fn instance_reports(
        &self,
        namespace: NamespaceId,
        attempts: &[InstanceRuns],
    ) -> Vec<InstanceReport> {
        let asked: BTreeSet<u64> = attempts.iter().filter_map(|group| group.instance).collect();
        if asked.is_empty() {
            return Vec::new();
        }
        let report = || self.instances().report(unskipped_time(), namespace, asked.iter().copied());
        let responses = self.peers.exchange_instances(namespace, report()).await;
        let is_complete = responses.iter().all(Option::is_some);
        let mut nodes: Vec<InstanceReport> = responses.into_iter().flatten().collect();
        for node in &nodes {
            self.instances().learn(unskipped_time(), namespace, &node.instances);
        }
        if !is_complete {
            self.instances().disturb(unskipped_time());
        }
        nodes.push(report());
        nodes
    }

    /// The next attempts to retry: those of lost workers on task queues that ask for it.
    ///
    /// # Errors
    /// Those of [`everspan_shard::Shards::stuck`].
    pub async fn lost_attempts(&self, namespace: NamespaceId) -> Result<Vec<LostAttempt>> {
        let mut attempts = self.shard_round(namespace).await?.facts.instances;
        let snapshot = self.meta.snapshot();
        attempts.retain(|one| snapshot.retries_lost_activities(namespace, plain_queue(&one.queue)));
        let reports = self.instance_reports(namespace, &attempts).await;
        let lost = lost_instances::judge(now(), &attempts, &reports, &BTreeSet::new());
        let mut returned = lost_instances::returned_before(now(), &reports);
        returned.retain(|instance, _| lost.contains_key(instance));
        let may_run = |one: &&InstanceRuns| {
            let before = one.instance.and_then(|instance| returned.get(&instance));
            before.is_none_or(|before| !one.started_before(*before))
        };
        let retryable = attempts.iter().filter(|one| one.is_retryable).filter(may_run);
        let retryable = retryable.filter_map(|one| one.instance);
        let instances: BTreeSet<_> =
            retryable.filter(|instance| lost.contains_key(instance)).map(WorkerInstance).collect();
        if instances.is_empty() {
            return Ok(Vec::new());
        }
        let returned_before = returned.into_iter().map(|(one, at)| (one, at.as_nanos())).collect();
        let extensions = Tagged(LostAttemptsFilter { returned_before });
        let query = LostAttemptsQuery { namespace, instances, extensions };
        self.shards.lost_attempts(query).await
    }

    /// The identities of the workers that take activities from a task queue, and have sent no heartbeat.
    pub async fn workers_without_heartbeats(
        &self,
        namespace: NamespaceId,
        task_queue: &str,
    ) -> BTreeSet<String> {
        let nodes = self.all_sightings(namespace).await;
        let workers = || nodes.iter().flatten().flat_map(|node| &node.workers);
        let polling = workers().filter(|worker| worker.takes_activities(now(), task_queue));
        let mut found: BTreeSet<String> = polling.map(|worker| worker.identity.clone()).collect();
        for worker in workers().filter(|worker| worker.heartbeat.is_some()) {
            found.remove(&worker.identity);
        }
        found
    }
}
