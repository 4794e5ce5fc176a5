//! The last polls and heartbeats of each worker, as one node saw them. In memory only.
//!
//! Brokers know when a poll began. Only here is it known how the poll ended. A worker whose poll ended without a task
//! polls again at once, so its silence means that it is gone. One that got a task may have no room for another.
//! Its heartbeats then count as further such polls, and the loss of its connection as a poll that broke off.

use std::{collections::HashMap, sync::Arc, time::Duration};

use everspan_proto::{enums::WorkerStatus, worker::WorkerHeartbeat};
use everspan_types::{NamespaceId, Poller, QueueKey, TaskKind, Time, plain_queue};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::connection_loss::ConnectionLoss;

/// An idle worker polls again within a minute, and one with heartbeats sends one.
pub(crate) const POLL_MAX: Duration = Duration::from_secs(90);
/// Most entries of a namespace: one for each worker, and one for each queue and kind that it polls.
const ENTRIES_MAX: usize = 20_000;
/// How long a worker is remembered.
const RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
/// The same in a namespace that has reached its bound. Also, how long such a namespace counts as incomplete.
const RETENTION_MIN: Duration = Duration::from_secs(10 * 60);
/// Pause between two removals of old entries.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The polls of one worker for one kind of task in one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PollState {
    /// How many wait now.
    pub open: u32,
    /// When the last one began or ended.
    pub changed: Time,
    /// True if the last one that ended got a task.
    pub has_task: bool,
}

/// What a node saw of one worker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkerSighting {
    pub identity: String,
    /// Its last heartbeat. Older SDKs send none.
    pub heartbeat: Option<Time>,
    /// By kind, and by the name of the queue with its version.
    pub polls: Vec<(TaskKind, String, PollState)>,
}

impl WorkerSighting {
    /// True if the worker has lately polled this task queue for activities, in any version.
    pub(crate) fn takes_activities(&self, now: Time, task_queue: &str) -> bool {
        self.polls.iter().any(|(kind, queue, poll)| {
            let is_recent = poll.open > 0 || now.since(poll.changed) < POLL_MAX;
            *kind == TaskKind::Activity && plain_queue(queue) == task_queue && is_recent
        })
    }
}

/// What a node saw of the workers of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeSightings {
    /// When the node started, or its cluster began to take changes.
    pub since: Time,
    /// True if workers found no room lately.
    pub is_cut: bool,
    pub workers: Vec<WorkerSighting>,
}

/// A [`PollState`] that polls change without the lock of all sightings.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedPolls(Arc<Mutex<PollState>>);

impl SharedPolls {
    fn lock(&self) -> MutexGuard<'_, PollState> {
        self.0.lock()
    }

    /// Records the end of a poll.
    pub(crate) fn end(&self, now: Time, has_task: bool) {
        let mut state = self.lock();
        *state = PollState { open: state.open.saturating_sub(1), changed: now, has_task };
    }
}

/// The polls of a worker in one queue, and where the last one came from.
#[derive(Debug, Default)]
struct SeenPolls {
    polls: SharedPolls,
    /// Workers of one process share their identity, but not this key. SDKs without heartbeats send none.
    instance_key: String,
    connection: Option<ConnectionLoss>,
}

impl SeenPolls {
    /// The state to report. A proxy may close the connection of a live worker, so its loss counts only if the SDK sends
    /// heartbeats, and the next one is overdue.
    fn state(&self, now: Time) -> PollState {
        let state = *self.polls.lock();
        let is_lost = self.connection.as_ref().is_some_and(ConnectionLoss::is_lost)
            && !self.instance_key.is_empty()
            && now.since(state.changed) >= POLL_MAX;
        PollState { has_task: state.has_task && !is_lost, ..state }
    }
}

#[derive(Debug, Default)]
struct SeenWorker {
    heartbeat: Option<Time>,
    queues: HashMap<QueueKey, SeenPolls>,
}

/// The queue of a worker without a version, if its heartbeat shows that activities take all its slots.
fn full_queue(namespace: NamespaceId, beat: &WorkerHeartbeat) -> Option<QueueKey> {
    let slots = beat.activity_task_slots_info.as_ref()?;
    let is_full = slots.current_used_slots > 0 && slots.current_available_slots == 0;
    let has_version =
        beat.deployment_version.as_ref().is_some_and(|v| !v.deployment_name.is_empty());
    let queue = || QueueKey { namespace, kind: TaskKind::Activity, name: beat.task_queue.clone() };
    (is_full && !has_version).then(queue)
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

    /// The entry of a worker's polls in a queue, if there is room for one.
    fn polls(&mut self, now: Time, identity: &str, queue: &QueueKey) -> Option<&mut SeenPolls> {
        if !self.by_identity.get(identity).is_some_and(|w| w.queues.contains_key(queue)) {
            self.take_room(now)?;
            self.worker(now, identity)?.queues.insert(queue.clone(), SeenPolls::default());
        }
        self.by_identity.get_mut(identity)?.queues.get_mut(queue)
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
        let memory = if self.entries >= ENTRIES_MAX / 2 { RETENTION_MIN } else { RETENTION };
        self.by_identity.retain(|_, worker| {
            worker.queues.retain(|_, seen| {
                let state = *seen.polls.lock();
                state.open > 0 || now.since(state.changed) < memory
            });
            !worker.queues.is_empty() || worker.heartbeat.is_some_and(|at| now.since(at) < memory)
        });
        self.entries = self.by_identity.values().map(|worker| 1 + worker.queues.len()).sum();
    }
}

/// The workers of all namespaces that have called this node.
#[derive(Debug)]
pub struct Sightings {
    namespaces: HashMap<NamespaceId, SeenWorkers>,
    since: Time,
    swept: Time,
}

impl Sightings {
    pub(crate) fn new(now: Time) -> Self {
        Self { namespaces: HashMap::new(), since: now, swept: now }
    }

    /// Forgets the workers without a waiting poll, since they may have called another cluster meanwhile.
    pub fn restart(&mut self, now: Time) {
        self.since = now;
        for workers in self.namespaces.values_mut() {
            workers
                .by_identity
                .retain(|_, worker| worker.queues.values().any(|seen| seen.polls.lock().open > 0));
            workers.sweep(now);
        }
    }

    fn namespace(&mut self, now: Time, namespace: NamespaceId) -> &mut SeenWorkers {
        if now.since(self.swept) >= SWEEP_INTERVAL {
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
        poller: &Poller,
        connection: Option<ConnectionLoss>,
    ) -> Option<SharedPolls> {
        let seen = self.namespace(now, queue.namespace).polls(now, &poller.identity, queue)?;
        seen.instance_key.clone_from(&poller.worker_instance_key);
        seen.connection = connection;
        let mut state = seen.polls.lock();
        (state.open, state.changed) = (state.open.saturating_add(1), now);
        Some(seen.polls.clone())
    }

    /// Records a worker's heartbeat. It shows that a worker is still there which is full, or which throttles itself.
    pub fn record_heartbeat(&mut self, now: Time, namespace: NamespaceId, beat: &WorkerHeartbeat) {
        let (identity, key) = (&beat.worker_identity, &beat.worker_instance_key);
        let all = self.namespace(now, namespace);
        let Some(worker) = all.worker(now, identity) else { return };
        worker.heartbeat = Some(now);
        if key.is_empty() || beat.status() != WorkerStatus::Running {
            return;
        }
        for seen in worker.queues.values_mut().filter(|seen| seen.instance_key == *key) {
            let mut state = seen.polls.lock();
            if state.open == 0 && state.has_task {
                (state.changed, seen.connection) = (now, None);
            }
        }
        // Its last poll may have come before this node started.
        let unseen = full_queue(namespace, beat).filter(|queue| !worker.queues.contains_key(queue));
        if let Some(seen) = unseen.and_then(|queue| all.polls(now, identity, &queue)) {
            seen.instance_key.clone_from(key);
            seen.polls.end(now, true);
        }
    }

    /// The workers of a namespace.
    pub fn of(&self, now: Time, namespace: NamespaceId) -> NodeSightings {
        let all = self.namespaces.get(&namespace);
        let sighting = |(identity, worker): (&String, &SeenWorker)| WorkerSighting {
            identity: identity.clone(),
            heartbeat: worker.heartbeat,
            polls: worker
                .queues
                .iter()
                .map(|(q, p)| (q.kind, q.name.clone(), p.state(now)))
                .collect(),
        };
        NodeSightings {
            since: self.since,
            is_cut: all.and_then(|all| all.cut_at).is_some_and(|at| now.since(at) < RETENTION_MIN),
            workers: all.into_iter().flat_map(|all| &all.by_identity).map(sighting).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::worker::WorkerSlotsInfo;
    use uuid::Uuid;

    use super::*;

    const NAMESPACE: NamespaceId = NamespaceId(Uuid::nil());

    fn beat(identity: &str) -> WorkerHeartbeat {
        WorkerHeartbeat {
            worker_identity: identity.into(),
            worker_instance_key: "key".into(),
            status: WorkerStatus::Running as i32,
            ..Default::default()
        }
    }

    /// Sightings of a worker that has got a task.
    fn after_task(key: &str, connection: Option<ConnectionLoss>) -> Sightings {
        let queue = QueueKey { namespace: NAMESPACE, kind: TaskKind::Activity, name: "q".into() };
        let poller =
            Poller { identity: "w".into(), worker_instance_key: key.into(), ..Poller::default() };
        let mut all = Sightings::new(Time::ZERO);
        all.begin_poll(Time::ZERO, &queue, &poller, connection).unwrap().end(Time::ZERO, true);
        all
    }

    fn poll(all: &Sightings, now: Time) -> PollState {
        all.of(now, NAMESPACE).workers[0].polls[0].2
    }

    #[test]
    fn new_primary_forgets_workers_that_are_not_polling_it() {
        let (mut all, now) = (after_task("key", None), Time::ZERO + POLL_MAX);
        let queue = QueueKey { namespace: NAMESPACE, kind: TaskKind::Activity, name: "q".into() };
        all.begin_poll(now, &queue, &Poller { identity: "here".into(), ..Poller::default() }, None);
        all.restart(now);
        let seen = all.of(now, NAMESPACE);
        let identities: Vec<_> = seen.workers.iter().map(|worker| &worker.identity[..]).collect();
        assert_eq!((seen.since, identities), (now, vec!["here"]));
    }

    #[test]
    fn worker_with_lost_connection_stops_being_busy_once_heartbeat_is_overdue() {
        for (why, key, is_aged, silence, is_busy) in [
            ("it was killed", "key", false, POLL_MAX, false),
            ("its heartbeat may still come", "key", false, POLL_MAX / 2, true),
            ("the server ended the connection", "key", true, POLL_MAX, true),
            ("its SDK sends no heartbeats", "", false, POLL_MAX, true),
        ] {
            let connection = ConnectionLoss::default();
            let all = after_task(key, Some(connection.clone()));
            assert!(poll(&all, Time::ZERO + silence).has_task);
            if is_aged {
                connection.record_goaway();
            }
            connection.record_end();
            assert_eq!(poll(&all, Time::ZERO + silence).has_task, is_busy, "{why}");
        }
    }

    #[test]
    fn worker_heartbeat_refreshes_only_that_workers_presence_in_task_queue() {
        let later = Time::ZERO + POLL_MAX;
        for (key, changed) in [("key", later), ("another", Time::ZERO)] {
            let mut all = after_task(key, None);
            all.record_heartbeat(later, NAMESPACE, &beat("w"));
            assert_eq!(poll(&all, later).changed, changed);
        }
        let slots = WorkerSlotsInfo { current_used_slots: 1, ..Default::default() };
        let full = WorkerHeartbeat { activity_task_slots_info: Some(slots), ..beat("w") };
        let mut all = Sightings::new(Time::ZERO);
        all.record_heartbeat(later, NAMESPACE, &full);
        assert_eq!(poll(&all, later), PollState { open: 0, changed: later, has_task: true });
    }

    #[test]
    fn namespace_with_too_many_workers_is_marked_incomplete_until_they_expire() {
        let [crowded, next] = [1, 2].map(|n| NamespaceId(Uuid::from_u128(n)));
        let mut all = Sightings::new(Time::ZERO);
        for n in 0..=ENTRIES_MAX {
            all.record_heartbeat(Time::ZERO, crowded, &beat(&n.to_string()));
        }
        all.record_heartbeat(Time::ZERO, next, &beat("a"));
        let seen = |all: &Sightings, now, of| {
            let found = all.of(now, of);
            (found.workers.len(), found.is_cut)
        };
        assert_eq!(seen(&all, Time::ZERO, crowded), (ENTRIES_MAX, true));
        assert_eq!(seen(&all, Time::ZERO, next), (1, false));
        let later = Time::ZERO + RETENTION_MIN;
        all.record_heartbeat(later, crowded, &beat("new"));
        assert_eq!((seen(&all, later, crowded), seen(&all, later, next)), ((1, false), (1, false)));
    }
}
