//! The last polls and heartbeats of each worker, as one node saw them. In memory only.
//!
//! Brokers know when a poll began. Only here is it known how the poll ended. A worker whose poll ended without a task
//! polls again at once, so its silence means that it is gone. One that got a task may have no room for another.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use everspan_types::{NamespaceId, QueueKey, TaskKind, Time};
use serde::{Deserialize, Serialize};

/// Most entries of a namespace: one for each worker, and one for each queue and kind that it polls.
const ENTRIES_MAX: usize = 20_000;
/// How long a worker is remembered.
const MEMORY: Duration = Duration::from_secs(24 * 60 * 60);
/// The same in a namespace that has reached its bound. Also, how long such a namespace counts as incomplete.
const MEMORY_MIN: Duration = Duration::from_secs(10 * 60);
/// Pause between two removals of old entries.
const SWEEP: Duration = Duration::from_secs(60);

/// The polls of one worker for one kind of task in one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PollState {
    /// How many wait now.
    pub(crate) open: u32,
    /// When the last one began or ended.
    pub(crate) changed: Time,
    /// True if the last one that ended got a task.
    pub(crate) has_task: bool,
}

/// What a node saw of one worker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct WorkerSighting {
    pub(crate) identity: String,
    /// Its last heartbeat. Older SDKs send none.
    pub(crate) heartbeat: Option<Time>,
    /// By kind, and by the name of the queue with its version.
    pub(crate) polls: Vec<(TaskKind, String, PollState)>,
}

/// What a node saw of the workers of one namespace. Since [`everspan_types::wire::VERDICTS`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeSightings {
    /// When the node started.
    pub(crate) since: Time,
    /// True if workers found no room lately.
    pub(crate) is_cut: bool,
    pub(crate) workers: Vec<WorkerSighting>,
}

/// A [`PollState`] that polls change without the lock of all sightings.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedPolls(Arc<Mutex<PollState>>);

impl SharedPolls {
    fn lock(&self) -> MutexGuard<'_, PollState> {
        // Each change is whole.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the end of a poll.
    pub(crate) fn end(&self, now: Time, has_task: bool) {
        let mut state = self.lock();
        *state = PollState { open: state.open.saturating_sub(1), changed: now, has_task };
    }
}

#[derive(Debug, Default)]
struct SeenWorker {
    heartbeat: Option<Time>,
    queues: HashMap<QueueKey, SharedPolls>,
}

#[derive(Debug, Default)]
struct SeenWorkers {
    by_identity: HashMap<String, SeenWorker>,
    entries: usize,
    cut_at: Option<Time>,
}

impl SeenWorkers {
    /// The entry of a worker, if there is room for one.
    fn worker(&mut self, now: Time, identity: &str) -> Option<&mut SeenWorker> {
        if !self.by_identity.contains_key(identity) {
            self.take_room(now)?;
            self.by_identity.insert(identity.to_owned(), SeenWorker::default());
        }
        self.by_identity.get_mut(identity)
    }

    fn take_room(&mut self, now: Time) -> Option<()> {
        if self.entries >= ENTRIES_MAX {
            self.cut_at = Some(now);
            return None;
        }
        self.entries += 1;
        Some(())
    }

    fn sweep(&mut self, now: Time) {
        let memory = if self.entries >= ENTRIES_MAX / 2 { MEMORY_MIN } else { MEMORY };
        self.by_identity.retain(|_, worker| {
            worker.queues.retain(|_, polls| {
                let state = *polls.lock();
                state.open > 0 || now.since(state.changed) < memory
            });
            !worker.queues.is_empty() || worker.heartbeat.is_some_and(|at| now.since(at) < memory)
        });
        self.entries = self.by_identity.values().map(|worker| 1 + worker.queues.len()).sum();
    }
}

/// The workers of all namespaces that have called this node.
#[derive(Debug)]
pub(crate) struct Sightings {
    namespaces: HashMap<NamespaceId, SeenWorkers>,
    since: Time,
    swept: Time,
}

impl Sightings {
    pub(crate) fn new(now: Time) -> Self {
        Self { namespaces: HashMap::new(), since: now, swept: now }
    }

    fn namespace(&mut self, now: Time, namespace: NamespaceId) -> &mut SeenWorkers {
        if now.since(self.swept) >= SWEEP {
            self.swept = now;
            self.namespaces.retain(|_, workers| {
                workers.sweep(now);
                workers.entries > 0
            });
        }
        self.namespaces.entry(namespace).or_default()
    }

    /// Records the start of a poll. Call [`SharedPolls::end`] at its end. None if there is no room for the worker.
    pub(crate) fn begin_poll(
        &mut self,
        now: Time,
        queue: &QueueKey,
        identity: &str,
    ) -> Option<SharedPolls> {
        let all = self.namespace(now, queue.namespace);
        let polls = match all.by_identity.get(identity).and_then(|w| w.queues.get(queue)) {
            Some(known) => known.clone(),
            None => {
                all.take_room(now)?;
                all.worker(now, identity)?.queues.entry(queue.clone()).or_default().clone()
            }
        };
        let mut state = polls.lock();
        (state.open, state.changed) = (state.open.saturating_add(1), now);
        drop(state);
        Some(polls)
    }

    /// Records a worker's heartbeat.
    pub(crate) fn record_heartbeat(&mut self, now: Time, namespace: NamespaceId, identity: &str) {
        if let Some(worker) = self.namespace(now, namespace).worker(now, identity) {
            worker.heartbeat = Some(now);
        }
    }

    /// The workers of a namespace.
    pub(crate) fn of(&self, now: Time, namespace: NamespaceId) -> NodeSightings {
        let all = self.namespaces.get(&namespace);
        let sighting = |(identity, worker): (&String, &SeenWorker)| WorkerSighting {
            identity: identity.clone(),
            heartbeat: worker.heartbeat,
            polls: worker.queues.iter().map(|(q, p)| (q.kind, q.name.clone(), *p.lock())).collect(),
        };
        NodeSightings {
            since: self.since,
            is_cut: all.and_then(|all| all.cut_at).is_some_and(|at| now.since(at) < MEMORY_MIN),
            workers: all.into_iter().flat_map(|all| &all.by_identity).map(sighting).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_crowded_namespace_says_so_and_recovers() {
        let [crowded, next] = [1, 2].map(|n| NamespaceId(Uuid::from_u128(n)));
        let mut all = Sightings::new(Time::ZERO);
        for n in 0..=ENTRIES_MAX {
            all.record_heartbeat(Time::ZERO, crowded, &n.to_string());
        }
        all.record_heartbeat(Time::ZERO, next, "a");
        let seen = |all: &Sightings, now, of| {
            let found = all.of(now, of);
            (found.workers.len(), found.is_cut)
        };
        assert_eq!(seen(&all, Time::ZERO, crowded), (ENTRIES_MAX, true));
        assert_eq!(seen(&all, Time::ZERO, next), (1, false));
        let later = Time::ZERO + MEMORY_MIN;
        all.record_heartbeat(later, crowded, "new");
        assert_eq!((seen(&all, later, crowded), seen(&all, later, next)), ((1, false), (1, false)));
    }
}
