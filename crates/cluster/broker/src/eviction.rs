//! Sends a run's task to the worker that has just had an eviction task for that run.
//!
//! After a rewind, a worker first gets a task that makes it drop the run from its cache. The shard then offers the real
//! task again. If the oldest poll got that offer, every worker of the queue would have its eviction first.

use everspan_types::{Poller, RunId, StartedTask, checksum};
use foldhash::HashMap;
use serde::{Deserialize, Serialize};

/// The `started_event_id` of an eviction task. No history gets that long. SDKs print the ID before it in their logs.
pub const EVICTION_EVENT_ID: i64 = 1_000_000_000;
/// Most runs that a queue remembers. A forgotten run costs only another eviction.
const RUNS_MAX: usize = 1_024;

/// Begins the instance key that a gateway gives a poll without one. The rest names the poll's connection.
pub const CONNECTION_KEY: &str = "connection:";

/// Identifies a worker's cache of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheId(pub u32);

impl CacheId {
    /// The cache behind a poll. Without an instance key, the connection or the sticky queue distinguishes equal
    /// identities.
    #[must_use]
    pub fn of(poller: &Poller) -> Self {
        match &poller.worker_instance_key {
            key if key.starts_with(CONNECTION_KEY) => Self(checksum(&(&poller.identity, key))),
            _ => Self::across_connections(poller),
        }
    }

    /// The same, but equal for all connections of a worker.
    #[must_use]
    pub fn across_connections(poller: &Poller) -> Self {
        let key = &poller.worker_instance_key;
        Self(match key.is_empty() || key.starts_with(CONNECTION_KEY) {
            true => checksum(&(&poller.identity, &poller.queue)),
            false => checksum(key),
        })
    }
}

/// The runs whose last task from a queue was an eviction.
#[derive(Debug, Default)]
pub(crate) struct EvictedRuns(HashMap<RunId, CacheId>);

impl EvictedRuns {
    /// The worker that should get the run's next task.
    pub(crate) fn preferred_worker(&self, run: RunId) -> Option<CacheId> {
        self.0.get(&run).copied()
    }

    /// Records a task that a worker gets.
    pub(crate) fn record(&mut self, run: RunId, task: &StartedTask, poller: &Poller) {
        let StartedTask::Workflow(task) = task else { return };
        let last = if self.0.is_empty() { None } else { self.0.remove(&run) };
        // A worker that ignores evictions must not keep the run from the others.
        if task.response.started_event_id == EVICTION_EVENT_ID && last != Some(CacheId::of(poller))
        {
            if self.0.len() >= RUNS_MAX {
                self.0.clear();
            }
            self.0.insert(run, CacheId::of(poller));
        }
    }
}
