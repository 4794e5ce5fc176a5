//! The waiting and recent pollers of a queue.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use everspan_proto::deployment::WorkerDeploymentOptions;
use everspan_types::{Poller, Time, wire};
use serde::{Deserialize, Serialize};

use crate::eviction::CacheId;

/// Most polls that wait at a time. Further polls get empty replies at once.
pub const POLLS_MAX: usize = 10_000;
/// How long a poller is listed after its last poll. As in the Temporal server.
pub const POLLER_TTL: Duration = Duration::from_secs(5 * 60);
/// Most pollers listed. As in the Temporal server.
pub const POLLERS_MAX: usize = 1_000;

/// A recent poller, as in DescribeTaskQueue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PollerInfo {
    pub identity: String,
    /// When the worker last polled.
    pub last_access: Time,
    #[serde(with = "wire::optional")]
    pub worker_version: Option<everspan_proto::common::WorkerVersionStamp>,
    /// The rate that the worker asked for, in tasks a second.
    pub tasks_per_second_max: Option<f64>,
    #[serde(with = "wire::optional")]
    pub deployment_options: Option<WorkerDeploymentOptions>,
}

#[derive(Debug)]
pub(crate) struct Poll {
    pub(crate) poller: Poller,
    pub(crate) since: Time,
    deadline: Time,
}

#[derive(Debug, Default)]
pub(crate) struct Pollers {
    polls: foldhash::HashMap<u64, Poll>,
    /// Polls without a task, oldest first.
    waiting: BTreeSet<u64>,
    /// The deadlines of waiting polls.
    deadlines: BTreeSet<(Time, u64)>,
    seen: HashMap<String, PollerInfo>,
    pub(crate) last_poll: Option<Time>,
}

impl Pollers {
    /// Adds a poll. False if there is no room.
    pub(crate) fn add(&mut self, now: Time, id: u64, poller: Poller, deadline: Time) -> bool {
        self.remember(now, &poller);
        if self.polls.len() >= POLLS_MAX {
            return false;
        }
        self.polls.insert(id, Poll { poller, since: now, deadline });
        self.deadlines.insert((deadline, id));
        self.waiting.insert(id);
        true
    }

    fn remember(&mut self, now: Time, poller: &Poller) {
        self.last_poll = Some(now);
        if self.seen.len() >= POLLERS_MAX && !self.seen.contains_key(&poller.identity) {
            self.seen.retain(|_, p| now.since(p.last_access) < POLLER_TTL / 5);
            if self.seen.len() >= POLLERS_MAX {
                return;
            }
        }
        let info = PollerInfo {
            identity: poller.identity.clone(),
            last_access: now,
            worker_version: poller.worker_version.clone(),
            tasks_per_second_max: poller.tasks_per_second_max,
            deployment_options: poller.deployment_options.clone(),
        };
        self.seen.insert(poller.identity.clone(), info);
    }

    /// Removes a worker from the recent pollers.
    pub(crate) fn forget(&mut self, identity: &str) {
        self.seen.remove(identity);
    }

    /// Takes the oldest waiting poll, to give it a task. Those of a `preferred` worker come first.
    /// [`Pollers::wait_again`] puts it back.
    pub(crate) fn next(&mut self, preferred: Option<CacheId>) -> Option<(u64, &Poll)> {
        let own = preferred.and_then(|cache| {
            let is_own =
                |id: &u64| self.polls.get(id).is_some_and(|p| CacheId::of(&p.poller) == cache);
            let id = self.waiting.iter().rev().copied().find(is_own)?;
            self.waiting.take(&id)
        });
        let id = own.or_else(|| self.waiting.pop_first())?;
        let poll = self.polls.get(&id)?;
        self.deadlines.remove(&(poll.deadline, id));
        Some((id, poll))
    }

    /// Puts a poll back in its old position.
    pub(crate) fn wait_again(&mut self, id: u64) {
        if let Some(poll) = self.polls.get(&id) {
            self.deadlines.insert((poll.deadline, id));
            self.waiting.insert(id);
        }
    }

    /// Removes a poll.
    pub(crate) fn remove(&mut self, id: u64) -> Option<Poll> {
        let poll = self.polls.remove(&id)?;
        self.deadlines.remove(&(poll.deadline, id));
        self.waiting.remove(&id);
        Some(poll)
    }

    /// Ends the waiting polls that match, and returns them.
    pub(crate) fn release(&mut self, is_meant: impl Fn(&Poller) -> bool) -> Vec<u64> {
        let polls = &self.polls;
        let is_meant = |id: &u64| polls.get(id).is_some_and(|p| is_meant(&p.poller));
        let ids: Vec<u64> = self.waiting.iter().copied().filter(is_meant).collect();
        for id in &ids {
            self.remove(*id);
        }
        ids
    }

    /// Ends the polls whose deadline has passed, and returns them.
    pub(crate) fn expire(&mut self, now: Time) -> Vec<u64> {
        let mut ids = Vec::new();
        while let Some(&(deadline, id)) = self.deadlines.first() {
            if deadline > now {
                break;
            }
            self.remove(id);
            ids.push(id);
        }
        ids
    }

    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// Ends up to `count` of the oldest waiting polls, and returns them.
    pub(crate) fn take_oldest(&mut self, count: usize) -> Vec<u64> {
        let ids: Vec<u64> = self.waiting.iter().copied().take(count).collect();
        for id in &ids {
            self.remove(*id);
        }
        ids
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.polls.is_empty()
    }

    /// The number of recent pollers.
    pub(crate) fn seen_count(&self) -> usize {
        self.seen.len()
    }

    /// Recent pollers, latest first.
    pub(crate) fn recent(&self, now: Time) -> Vec<PollerInfo> {
        let is_recent = |p: &&PollerInfo| now.since(p.last_access) < POLLER_TTL;
        let mut all: Vec<PollerInfo> = self.seen.values().filter(is_recent).cloned().collect();
        all.sort_by_key(|p| std::cmp::Reverse(p.last_access));
        all
    }
}
