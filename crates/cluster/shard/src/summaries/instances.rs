//! Groups a shard's long-running activity attempts by the worker process that started them.

use std::collections::{BTreeMap, BTreeSet};

use everspan_execution::{LongAttempt, State, instance_attempts};
use everspan_types::{NamespaceId, RunId, Time, wire::Tagged, worker_instance::WorkerInstance};
use serde::{Deserialize, Serialize};

use super::{Summaries, run_groups::RunGroups};
use crate::store::ShardStore;

/// Most groups in a report.
const GROUPS_MAX: usize = 20_000;
/// Most runs that one [`LostAttemptsQuery`] reads. Calls wait meanwhile.
const RUNS_MAX: usize = 128;

/// The runs with long-running attempts of one worker process. Give a new field the next tag.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InstanceRuns {
    #[prost(bytes = "vec", tag = "1")]
    pub namespace: Vec<u8>,
    /// A [`WorkerInstance`]. None for the attempts of workers that send no instance key.
    #[prost(fixed64, optional, tag = "2")]
    pub instance: Option<u64>,
    /// The worker's identity.
    #[prost(string, tag = "3")]
    pub worker: String,
    /// The queue that the worker polled, with its version.
    #[prost(string, tag = "4")]
    pub queue: String,
    /// False if the attempts must be left to their timeout.
    #[prost(bool, tag = "5")]
    pub is_retryable: bool,
    #[prost(uint64, tag = "6")]
    pub runs: u64,
    /// The earliest start of the attempts, in nanoseconds since 1970.
    #[prost(uint64, tag = "7")]
    pub first_start_nanos: u64,
    /// Their latest start or heartbeat.
    #[prost(uint64, tag = "8")]
    pub last_sign_nanos: u64,
    /// Their latest start. None from nodes of 0.8.0.
    #[prost(uint64, optional, tag = "9")]
    pub last_start_nanos: Option<u64>,
}

impl InstanceRuns {
    /// True if all of the attempts started before this time.
    #[must_use]
    pub fn started_before(&self, time: Time) -> bool {
        self.last_start_nanos.unwrap_or(self.last_sign_nanos) < time.as_nanos()
    }
}

/// Requests the retryable attempts of lost worker processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostAttemptsQuery {
    pub namespace: NamespaceId,
    pub instances: BTreeSet<WorkerInstance>,
    pub extensions: Tagged<LostAttemptsFilter>,
}

/// The part of a [`LostAttemptsQuery`] that may gain fields. Give a new field the next tag.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LostAttemptsFilter {
    /// By [`WorkerInstance`], in nanoseconds since 1970. Attempts that started earlier wait for an asynchronous
    /// completion, and are left out.
    #[prost(btree_map = "fixed64, uint64", tag = "1")]
    pub returned_before: BTreeMap<u64, u64>,
}

/// An activity attempt of a lost worker process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostAttempt {
    pub workflow_id: String,
    pub run_id: RunId,
    pub activity_id: String,
    /// When the attempt started, by its run's clock.
    pub started: Time,
    pub extensions: Tagged<()>,
}

/// The instance, whether its attempts are retryable, its identity and its queue.
type GroupKey = (Option<WorkerInstance>, bool, String, String);

#[derive(Debug, Default)]
pub(super) struct InstanceGroups {
    /// Each group has the starts of its attempts, and their latest sign of life.
    earliest_first: RunGroups<GroupKey, Time>,
    /// The same groups with [`mirrored`] starts.
    latest_first: RunGroups<GroupKey, ()>,
}

/// Reverses the order of times. It is its own inverse.
fn mirrored(time: Time) -> Time {
    Time::from_nanos(u64::MAX - time.as_nanos())
}

impl InstanceGroups {
    pub(super) fn record(&mut self, state: &State) {
        let found = instance_attempts(state).into_iter().map(|one| {
            let LongAttempt { worker, queue, last_sign, .. } = one.attempt;
            let key = (one.instance, one.is_retryable, worker, queue);
            (key, state.wall_clock(one.started), last_sign)
        });
        let (found, run): (Vec<_>, _) =
            (found.collect(), (state.info.namespace, state.info.run_id));
        let reversed = found.iter().map(|(key, start, _)| (key.clone(), mirrored(*start), ()));
        self.latest_first.record(run, reversed.collect(), |(), ()| {});
        self.earliest_first.record(run, found, |old, new| *old = new.max(*old));
    }

    pub(super) fn report(&self, namespace: Option<NamespaceId>) -> Vec<InstanceRuns> {
        let (groups, _) = self.earliest_first.heaviest(namespace, GROUPS_MAX, |group| group.runs);
        let report = groups.into_iter().map(|group| {
            let (instance, is_retryable, worker, queue) = group.key.clone();
            let last_start = self.latest_first.first_time(group.namespace, group.key);
            InstanceRuns {
                namespace: group.namespace.0.as_bytes().to_vec(),
                instance: instance.map(|instance| instance.0),
                worker,
                queue,
                is_retryable,
                runs: group.runs,
                first_start_nanos: group.first.as_nanos(),
                last_sign_nanos: group.value.as_nanos(),
                last_start_nanos: last_start.map(|at| mirrored(at).as_nanos()),
            }
        });
        report.collect()
    }

    /// The runs with retryable attempts of a process, those that began last first. The others may wait for
    /// asynchronous completions.
    fn retryable_runs(&self, namespace: NamespaceId, instance: WorkerInstance) -> Vec<RunId> {
        let first = (Some(instance), true, String::new(), String::new());
        let groups = &self.latest_first;
        let keys = groups.keys_from(namespace, &first).take_while(|key| key.0 == Some(instance));
        keys.flat_map(|key| groups.members(namespace, key)).take(RUNS_MAX).collect()
    }
}

impl Summaries {
    /// The next retryable attempts of these worker processes, among those that stuck reports have found.
    pub(crate) fn lost_attempts(
        &self,
        store: &ShardStore,
        query: &LostAttemptsQuery,
    ) -> Vec<LostAttempt> {
        let (groups, lost) = (&self.stuck.instances, &query.instances);
        let runs = lost.iter().flat_map(|one| groups.retryable_runs(query.namespace, *one));
        let returned_before = &query.extensions.0.returned_before;
        let mut found = Vec::new();
        for run_id in runs.take(RUNS_MAX).collect::<BTreeSet<_>>() {
            // A damaged run does not hide the others.
            let Ok(Some(run)) = store.load_any(run_id) else { continue };
            let attempts = instance_attempts(run.state()).into_iter().filter(|attempt| {
                let started = run.state().wall_clock(attempt.started).as_nanos();
                let needs = |one: WorkerInstance| {
                    returned_before.get(&one.0).is_none_or(|before| started >= *before)
                };
                attempt.is_retryable
                    && attempt.instance.is_some_and(|one| lost.contains(&one) && needs(one))
            });
            found.extend(attempts.map(|attempt| LostAttempt {
                workflow_id: run.state().info.workflow_id.clone(),
                run_id,
                activity_id: attempt.activity_id,
                started: attempt.started,
                extensions: Tagged(()),
            }));
        }
        found
    }
}
