//! Classifies a namespace's workers as present, busy or lost.
//!
//! A fully busy worker without heartbeats counts as lost after a server restart, until it polls. With newer SDKs, that
//! also happens when a proxy closes its connection. A fully busy worker that dies before its first heartbeat still
//! counts as busy behind an HTTP/2 proxy, or after `grpc.connection_age_ms_max`.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use everspan_execution::LongAttempt;
use everspan_types::{TaskKind, Time, plain_queue};

use super::sightings::{NodeSightings, POLL_MAX, PollState};

/// Silence after which a worker that sends heartbeats is gone: it has missed two.
const HEARTBEAT_MAX: Duration = Duration::from_secs(150);
/// Least time for a worker to poll again after a poll without a task.
const GRACE_MIN: Duration = Duration::from_secs(2);
/// How long a poll waits before its worker counts as idle.
const IDLE_MIN: Duration = Duration::from_secs(1);

/// The workers that are there for one kind of task in one queue.
#[derive(Debug, Default)]
pub(crate) struct QueueWorkers {
    pub(crate) identities: BTreeSet<String>,
    /// True if one of them waits for a task.
    pub(crate) has_idle: bool,
}

/// All signs of life of one worker.
#[derive(Debug, Default)]
struct WorkerSigns {
    is_polling: bool,
    /// The polls that changed last.
    poll: Option<PollState>,
    heartbeat: Option<Time>,
    /// The latest start or heartbeat of its long attempts.
    attempt: Option<Time>,
}

impl WorkerSigns {
    /// Its last sign, if it is gone. `is_settled` is false while a node is so new that workers may not have called it.
    fn gone_since(&self, now: Time, grace: Duration, is_settled: bool) -> Option<Time> {
        let other = self.heartbeat.max(self.attempt);
        let silence_max = match self.poll {
            _ if self.is_polling => return None,
            Some(poll) if !poll.has_task && Some(poll.changed) >= other => grace,
            // It has no room for another task, and no reason to call.
            Some(poll) if poll.has_task && self.heartbeat.is_none() => return None,
            None if !is_settled => return None,
            _ => HEARTBEAT_MAX,
        };
        let last = other.max(self.poll.map(|poll| poll.changed))?;
        (now.since(last) >= silence_max).then_some(last)
    }
}

/// The workers of a namespace at one moment.
#[derive(Debug, Default)]
pub struct WorkerPresence {
    /// By the plain name of the queue, then by kind and by the name with the version. A queue whose workers have all
    /// left has an empty entry.
    queues: BTreeMap<String, BTreeMap<(TaskKind, String), QueueWorkers>>,
    /// The workers that are gone, with their last sign.
    gone: HashMap<String, Time>,
    /// The workers that may be gone, while a node lacks what it knew of them.
    pub(super) unjudged: BTreeSet<String>,
    /// False if a node did not report all its workers. Nobody is gone then, and a queue may have further workers.
    pub is_complete: bool,
}

impl WorkerPresence {
    /// Joins the sightings of all nodes, of which none stands for a node without an answer, with the attempts that
    /// workers have. `patience` is how long a worker may stay away.
    pub(crate) fn new(
        now: Time,
        patience: Duration,
        nodes: &[Option<NodeSightings>],
        attempts: &[&LongAttempt],
    ) -> Self {
        let is_whole = |node: &Option<NodeSightings>| node.as_ref().is_some_and(|n| !n.is_cut);
        let is_complete = !nodes.is_empty() && nodes.iter().all(is_whole);
        let is_settled = nodes.iter().flatten().all(|node| now.since(node.since) >= POLL_MAX);
        let sightings = || nodes.iter().flatten().flat_map(|node| &node.workers);
        let mut signs: HashMap<&str, WorkerSigns> = HashMap::new();
        for seen in sightings() {
            let worker = signs.entry(&seen.identity).or_default();
            let polls = seen.polls.iter().map(|(.., poll)| *poll);
            worker.is_polling |= polls.clone().any(|poll| poll.open > 0);
            worker.poll = polls.chain(worker.poll).max_by_key(|poll| poll.changed);
            worker.heartbeat = worker.heartbeat.max(seen.heartbeat);
        }
        for attempt in attempts {
            let worker = signs.entry(&attempt.worker).or_default();
            worker.attempt = worker.attempt.max(Some(attempt.last_sign));
        }
        let grace = patience.max(GRACE_MIN);
        let gone = signs.iter().filter(|_| is_complete).filter_map(|(identity, signs)| {
            Some(((*identity).to_owned(), signs.gone_since(now, grace, is_settled)?))
        });
        let mut all = Self { gone: gone.collect(), is_complete, ..Self::default() };
        if !is_complete || nodes.iter().flatten().any(|node| now.since(node.since) < HEARTBEAT_MAX)
        {
            let silent = signs.iter().filter(|(identity, signs)| {
                signs.attempt.is_some() && !signs.is_polling && !all.gone.contains_key(**identity)
            });
            all.unjudged = silent.map(|(identity, _)| (*identity).to_owned()).collect();
        }
        for seen in sightings() {
            for (kind, queue, poll) in &seen.polls {
                // After that, a task that it still works on is among the long attempts.
                let silence_max = if poll.has_task { POLL_MAX.max(grace * 2) } else { grace };
                let silence = now.since(poll.changed);
                let is_there = poll.open > 0 || silence < silence_max;
                let is_idle = poll.open > 0 && silence >= IDLE_MIN;
                all.add(*kind, queue, is_there.then_some((&seen.identity, is_idle)));
            }
        }
        for attempt in attempts {
            all.add(TaskKind::Activity, &attempt.queue, Some((&attempt.worker, false)));
        }
        all
    }

    fn add(&mut self, kind: TaskKind, queue: &str, worker: Option<(&str, bool)>) {
        let kinds = self.queues.entry(plain_queue(queue).to_owned()).or_default();
        if let Some((identity, is_idle)) = worker.filter(|(id, _)| !self.gone.contains_key(*id)) {
            let workers = kinds.entry((kind, queue.to_owned())).or_default();
            workers.identities.insert(identity.to_owned());
            workers.has_idle |= is_idle;
        }
    }

    /// The last sign of a worker that is gone.
    pub(crate) fn gone_since(&self, identity: &str) -> Option<Time> {
        self.gone.get(identity).copied()
    }

    /// The workers for a kind of task in a queue, which is named with its version.
    pub(crate) fn workers(&self, kind: TaskKind, queue: &str) -> Option<&QueueWorkers> {
        self.queues.get(plain_queue(queue))?.get(&(kind, queue.to_owned()))
    }

    /// The kinds and versions that workers take under a plain name. None if no worker ever polled it.
    pub(crate) fn polled_queues(
        &self,
        plain: &str,
    ) -> Option<impl Iterator<Item = &(TaskKind, String)>> {
        Some(self.queues.get(plain)?.keys())
    }

    /// The plain names of the queues that have workers, with their number.
    pub fn counts(&self) -> impl Iterator<Item = (&str, usize)> {
        let counts = self.queues.iter().map(|(name, kinds)| {
            let all: BTreeSet<&String> = kinds.values().flat_map(|w| &w.identities).collect();
            (name.as_str(), all.len())
        });
        counts.filter(|(_, count)| *count > 0)
    }

    /// The plain names of the queues that have workers for a kind of task.
    pub(crate) fn names(&self, kind: TaskKind) -> impl Iterator<Item = &str> {
        let taken = self.queues.iter().filter(move |(_, all)| all.keys().any(|(k, _)| *k == kind));
        taken.map(|(name, _)| name.as_str())
    }
}
