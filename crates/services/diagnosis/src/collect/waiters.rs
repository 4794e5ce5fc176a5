//! Explains why one workflow, or its activities, wait at concurrency limits.

use std::{collections::BTreeMap, time::Duration};

use everspan_clock::now;
use everspan_execution::{gate::GateId, state::permits::WAITERS};
use everspan_proto::{
    common::WorkflowExecution, workflowservice::DescribeWorkflowExecutionRequest,
};
use everspan_rpcs::LimitVerdicts;
use everspan_shard::call::{Request, ShardCall};
use everspan_types::{
    NamespaceId, Result, RunId, TaskKind,
    stuck::{StuckCause, StuckGroup},
};
use futures::future::join_all;
use serde::Deserialize;

use super::{Diagnosis, limits::LimitQueueState};
use crate::{limit_queues, paused};

/// Longest wait for the description of the run.
const DESCRIBE_WAIT: Duration = Duration::from_secs(8);

/// An element of [`WAITERS`].
#[derive(Deserialize)]
struct DescribedWaiter {
    limit: u64,
    key: String,
    activity: Option<String>,
}

/// The run and the activity ID of a workflow's first waiter at each gate.
type FirstWaiters = BTreeMap<GateId, (RunId, Option<String>)>;

/// The task queues on which a workflow's waiters will run.
type WaiterQueues = Vec<(TaskKind, String)>;

impl Diagnosis {
    /// The rates for which a workflow waits, the stalled or deadlocked queues that it is in, and the workers that its
    /// queued work lacks. `run` is its ID and its run ID, which is empty for the latest run.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is no such namespace or run, and `UNAVAILABLE` if its shard has no leader.
    pub async fn run_limit_verdicts(
        &self,
        namespace: &str,
        run: (&str, &str),
    ) -> Result<LimitVerdicts> {
        let id = self.meta.snapshot().namespace(namespace)?.id;
        let (mut waiters, queues) = self.first_waiters(id, namespace, run).await?;
        let mut found = LimitVerdicts::default();
        for limit in self.meta.snapshot().concurrency_limits_of(id).filter(|one| one.is_paused()) {
            if waiters.remove(&GateId { limit: limit.number, key: String::new() }).is_some() {
                found.groups.extend(paused::of_limit(limit, 1));
            }
        }
        let subjects: Vec<String> = waiters.keys().map(limit_queues::subject).collect();
        let reads =
            waiters.into_iter().map(|(gate, waiter)| self.limit_state(id, gate, Some(waiter)));
        let (mut is_standing, mut is_unexplained) = (false, false);
        for state in join_all(reads).await {
            match state {
                Ok(Some(LimitQueueState::RateLimited(delay))) => {
                    found.groups.push(StuckGroup { count: 1, ..delay })
                }
                Ok(Some(LimitQueueState::Standing(_))) => is_standing = true,
                Ok(None) => is_unexplained = true,
                Err(_) => found.is_partial = true,
            }
        }
        if is_standing {
            // A deadlock can involve any queue of the namespace.
            let all = self.judge_limits(id).await;
            let is_own =
                |group: &StuckGroup| group.cause.is_stuck() && subjects.contains(&group.subject);
            found.groups.extend(all.groups.into_iter().filter(is_own));
            found.is_partial |= all.is_partial;
        }
        if is_unexplained {
            // Without a worker, only the first waiter reaches the task queue. The others wait behind it.
            let lacks_worker = |group: &StuckGroup| {
                group.cause == StuckCause::NoWorker
                    && group.version.is_empty()
                    && queues.iter().any(|(kind, name)| {
                        *name == group.subject && group.kind.is_none_or(|own| own == *kind)
                    })
            };
            let groups = self.stuck(namespace).await?.groups.into_iter().filter(lacks_worker);
            found.groups.extend(groups.map(|group| StuckGroup { count: 1, ..group }));
        }
        Ok(found)
    }

    async fn first_waiters(
        &self,
        namespace: NamespaceId,
        name: &str,
        (workflow_id, run_id): (&str, &str),
    ) -> Result<(FirstWaiters, WaiterQueues)> {
        let execution = Some(WorkflowExecution {
            workflow_id: workflow_id.to_owned(),
            run_id: run_id.to_owned(),
        });
        let request = Request::new(
            namespace,
            workflow_id.to_owned(),
            DescribeWorkflowExecutionRequest { namespace: name.to_owned(), execution }.into_call(),
            now() + DESCRIBE_WAIT,
        );
        let described =
            DescribeWorkflowExecutionRequest::from_reply(self.shards.call(request).await?)?;
        let info = described.workflow_execution_info.unwrap_or_default();
        let run_id = RunId(info.execution.unwrap_or_default().run_id.parse().unwrap_or_default());
        let payload = info.search_attributes.and_then(|mut all| all.indexed_fields.remove(WAITERS));
        let texts: Vec<String> =
            payload.and_then(|p| serde_json::from_slice(&p.data).ok()).unwrap_or_default();
        let mut first = FirstWaiters::new();
        for text in texts {
            if let Ok(DescribedWaiter { limit, key, activity }) = serde_json::from_str(&text) {
                first.entry(GateId { limit, key }).or_insert((run_id, activity));
            }
        }
        let queue_of = |(_, activity): &(RunId, Option<String>)| {
            let Some(id) = activity else {
                return Some((TaskKind::Workflow, info.task_queue.clone()));
            };
            let pending = described.pending_activities.iter().find(|a| a.activity_id == *id)?;
            let queue = pending.activity_options.as_ref()?.task_queue.as_ref()?;
            Some((TaskKind::Activity, queue.name.clone()))
        };
        let queues = first.values().filter_map(queue_of).collect();
        Ok((first, queues))
    }
}
