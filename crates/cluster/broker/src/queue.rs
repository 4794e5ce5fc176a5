//! The pure matcher of one task queue, or of one partition.

mod part;
mod reserve;
mod status;

use std::{sync::Arc, time::Duration};

use everspan_proto::taskqueue::PollerScalingDecision;
use everspan_types::{
    AllowedRate, Offer, PRIORITY_LAST, Poller, RateLimiter, ShardId, StartedTask, Time,
};
use foldhash::HashMap;

use crate::{
    backlog::{BacklogPage, BacklogPosition, BacklogRead},
    config::{Limits, QueueConfig},
    eviction::EvictedRuns,
    pollers::{POLLER_TTL, Pollers},
    rate::{BURST, Rate},
    unread::UnreadBacklog,
    waiting::{NextTask, WaitingTask, WaitingTasks},
};
pub use part::Handover;
pub(crate) use part::Surplus;
pub use status::QueueStatus;

/// Most tasks in memory. Further tasks stay in their shards until there is room.
pub const OFFERS_MAX: usize = 10_000;
/// With fewer tasks in memory, there is room for more of the same priority.
const READ_BELOW: usize = OFFERS_MAX / 4 * 3;
/// Tasks evicted at a time to make room for better ones.
const EVICT: usize = 100;
/// Time without polls after which a sticky queue gives its tasks back. As in the Temporal server.
pub const STICKY_WINDOW: Duration = Duration::from_secs(10);
/// Delay before a failed read of a shard is retried.
const SHARD_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Wait after which a poller is advised to scale down. As in the Temporal server.
const SCALE_DOWN_WAIT: Duration = Duration::from_secs(1);
/// Age of a task from which a poller is advised to scale up. As in the Temporal server.
const SCALE_UP_AGE: Duration = Duration::from_millis(200);
/// Ratio of tasks added to tasks handed out from which a poller is advised to scale up. As in the Temporal
/// server.
const SCALE_UP_RATIO: f64 = 1.2;
/// Most scaling suggestions a second to each poller. As in the Temporal server.
const SCALE_RATE: f64 = 10.0;

/// A side effect of a queue, for its caller to run.
#[derive(Debug, PartialEq)]
pub enum QueueAction {
    /// Start the task for this poller in the offer's shard.
    Start {
        /// Identifies the start in [`Queue::started`].
        match_id: u64,
        offer: Offer,
        /// The worker that gets the task.
        poller: Poller,
    },
    /// Reply to a poll, with or without a task.
    Answer {
        poll_id: u64,
        task: Option<StartedTask>,
        /// True if the task matched a waiting poll as soon as it was offered.
        is_sync: bool,
    },
    /// Read waiting tasks from a shard.
    Read(BacklogRead),
    /// Give a sticky task back to its shard.
    StickyUnavailable(Offer),
}

/// The result of a start.
#[derive(Debug, PartialEq)]
pub enum StartOutcome {
    Task(StartedTask),
    /// The offer is no longer valid.
    Stale,
    /// The shard did not answer. The task stays in the shard, or in the queue if the shard has no row for it.
    Unavailable,
    /// Another shard has the task now.
    Elsewhere(ShardId),
}

/// A start that the shard has not answered yet. Its offer may stem from a change that was never committed, so it must
/// not hide a later offer of the same task.
#[derive(Debug)]
struct PendingStart {
    poll_id: u64,
    weight: u32,
    is_sync: bool,
    offer: Offer,
}

/// Measured rates of one priority.
#[derive(Debug)]
struct Rates {
    added: Rate,
    dispatched: Rate,
}

/// One task queue.
#[derive(Debug)]
pub struct Queue {
    waiting: WaitingTasks,
    unread: UnreadBacklog,
    /// Tasks without a row whose shard did not answer, and when they wait again.
    later: Vec<(Time, Offer)>,
    pollers: Pollers,
    evicted: EvictedRuns,
    starting: HashMap<u64, PendingStart>,
    next_match: u64,
    limits: Limits,
    /// When the rate limit allows the next delayed task.
    limited_until: Option<Time>,
    rates: [Option<Rates>; PRIORITY_LAST as usize],
    limited: Rate,
    suggestions: RateLimiter,
}

impl Queue {
    /// A new queue. Any shard may hold tasks for it. `rate_max` is the system's limit in tasks a second.
    #[must_use]
    pub fn new(now: Time, shards: &[ShardId], config: Arc<QueueConfig>, rate_max: f64) -> Self {
        Self {
            waiting: WaitingTasks::default(),
            unread: UnreadBacklog::for_all_shards(shards),
            later: Vec::new(),
            pollers: Pollers::default(),
            evicted: EvictedRuns::default(),
            starting: HashMap::default(),
            next_match: 0,
            limits: Limits::new(config, rate_max),
            limited_until: None,
            rates: [const { None }; PRIORITY_LAST as usize],
            limited: Rate::new(now),
            suggestions: RateLimiter::default(),
        }
    }

    /// The queue's configuration changed.
    pub fn configure(&mut self, now: Time, config: Arc<QueueConfig>) -> Vec<QueueAction> {
        self.limits.configure(config, now);
        self.work(now)
    }

    fn rates(&mut self, now: Time, priority: u8) -> &mut Rates {
        let index = usize::from(priority.clamp(1, PRIORITY_LAST)) - 1;
        self.rates[index]
            .get_or_insert_with(|| Rates { added: Rate::new(now), dispatched: Rate::new(now) })
    }

    /// A shard offers a task.
    pub fn offer(&mut self, now: Time, offer: Offer) -> Vec<QueueAction> {
        self.rates(now, offer.priority.key).added.count(now);
        let key = (offer.run_id, offer.task.clone());
        self.take_in(now, offer);
        let actions = self.work(now);
        for action in &actions {
            if let QueueAction::Start { match_id, offer, .. } = action
                && (offer.run_id, &offer.task) == (key.0, &key.1)
                && let Some(start) = self.starting.get_mut(match_id)
            {
                start.is_sync = true;
            }
        }
        actions
    }

    /// Keeps a task in memory if it is among the best.
    fn take_in(&mut self, now: Time, offer: Offer) {
        let position = BacklogPosition::of(&offer);
        let has_row = position.sequence > 0;
        if has_row && !offer.sticky && self.unread.covers(offer.shard, &position) {
            return;
        }
        if let Some(known) = self.waiting.get_mut(&offer) {
            // The task may have a new stamp, or another shard. If this offer is the older one, its start corrects that.
            known.offer = offer;
            return;
        }
        if self.waiting.count() >= OFFERS_MAX && !self.make_room(&offer, &position) {
            if has_row {
                let in_memory = self.waiting.in_lane(position.lane);
                self.unread.resume_lane(offer.shard, position, in_memory);
            }
            return;
        }
        self.waiting.insert(WaitingTask { offer, since: now });
        self.unread.lane_holds(position.lane, self.waiting.in_lane(position.lane));
    }

    /// Evicts tasks to make room for a better one. Evicts tasks of a later priority, of a key with more than
    /// its share, or later tasks of the same key.
    fn make_room(&mut self, offer: &Offer, position: &BacklogPosition) -> bool {
        let Some((priority, key, count)) = self.waiting.longest_of_last() else { return false };
        let own_key = &*offer.priority.fairness_key;
        let own = self.waiting.of_key(offer.priority.key, own_key);
        let is_better = match offer.priority.key.cmp(&priority) {
            std::cmp::Ordering::Less => true,
            std::cmp::Ordering::Equal if *key == *own_key => {
                self.waiting.last_of(priority, &key).is_some_and(|last| *position < last)
            }
            std::cmp::Ordering::Equal => own < count / 2,
            std::cmp::Ordering::Greater => false,
        };
        if !is_better {
            return false;
        }
        let evicted = self.waiting.take_last(priority, &key, EVICT.min(count / 2 + 1));
        let has_room = !evicted.is_empty();
        for old in evicted {
            let position = BacklogPosition::of(&old);
            let in_memory = self.waiting.in_lane(position.lane);
            self.unread.resume_lane(old.shard, position, in_memory);
        }
        has_room
    }

    /// A worker polls and waits until `deadline`.
    pub fn poll(
        &mut self,
        now: Time,
        poll_id: u64,
        poller: Poller,
        deadline: Time,
    ) -> Vec<QueueAction> {
        self.limits.record_worker_rate(poller.tasks_per_second_max, now);
        if !self.pollers.add(now, poll_id, poller, deadline) {
            return vec![QueueAction::Answer { poll_id, task: None, is_sync: false }];
        }
        self.work(now)
    }

    /// The caller of a poll went away.
    pub fn cancel(&mut self, poll_id: u64) {
        self.pollers.remove(poll_id);
    }

    /// Ends the waiting polls that match, with empty replies.
    pub fn release(&mut self, is_meant: impl Fn(&Poller) -> bool) -> Vec<QueueAction> {
        empty(self.pollers.release(is_meant))
    }

    /// A worker shuts down. Its polls get empty replies, and it is no longer listed as a poller.
    pub fn shut_down(&mut self, worker_instance_key: &str, identity: &str) -> Vec<QueueAction> {
        self.pollers.forget(identity);
        self.release(|p| p.worker_instance_key == worker_instance_key)
    }

    /// The worker of a sticky queue shuts down. The queue gives its tasks back.
    pub fn abandon(&mut self, now: Time) -> Vec<QueueAction> {
        let mut actions = self.release(|_| true);
        self.pollers.last_poll = None;
        actions.extend(self.work(now));
        actions
    }

    /// Handles the result of a start.
    pub fn started(&mut self, now: Time, match_id: u64, outcome: StartOutcome) -> Vec<QueueAction> {
        let Some(start) = self.starting.remove(&match_id) else {
            return Vec::new();
        };
        let mut actions = Vec::new();
        match outcome {
            StartOutcome::Task(mut task) => {
                self.rates(now, start.offer.priority.key).dispatched.count(now);
                // If the poller went away meanwhile, the task runs into its timeout.
                if let Some(poll) = self.pollers.remove(start.poll_id) {
                    self.evicted.record(start.offer.run_id, &task, &poll.poller);
                    self.advise(now, poll.since, &mut task);
                    let (poll_id, is_sync) = (start.poll_id, start.is_sync);
                    actions.push(QueueAction::Answer { poll_id, task: Some(task), is_sync });
                }
            }
            StartOutcome::Stale => {
                self.limits.give_back(&start.offer.priority.fairness_key, start.weight);
                self.pollers.wait_again(start.poll_id);
            }
            StartOutcome::Elsewhere(shard) => {
                self.limits.give_back(&start.offer.priority.fairness_key, start.weight);
                self.pollers.wait_again(start.poll_id);
                self.take_in(now, Offer { shard, ..start.offer });
            }
            StartOutcome::Unavailable => {
                self.limits.give_back(&start.offer.priority.fairness_key, start.weight);
                self.unread.record_failure(start.offer.shard, now + SHARD_RETRY_DELAY);
                // The shard's backlog has no row for this task. It is a query, for example.
                if BacklogPosition::of(&start.offer).sequence == 0 {
                    self.later.push((now + SHARD_RETRY_DELAY, start.offer));
                }
                self.pollers.wait_again(start.poll_id);
            }
        }
        actions.extend(self.work(now));
        actions
    }

    /// Reports to the worker the size of the backlog, and whether to poll more or less.
    fn advise(&mut self, now: Time, poll_since: Time, task: &mut StartedTask) {
        let decision = self
            .poll_delta(now, poll_since)
            .map(|delta| PollerScalingDecision { poll_request_delta_suggestion: delta });
        match task {
            StartedTask::Workflow(task) => {
                let task = &mut task.response;
                task.backlog_count_hint = i64::try_from(self.waiting.count()).unwrap_or(i64::MAX);
                task.poller_scaling_decision = decision;
            }
            StartedTask::Activity(task) => task.poller_scaling_decision = decision,
            StartedTask::Nexus(task) => task.poller_scaling_decision = decision,
        }
    }

    fn poll_delta(&mut self, now: Time, poll_since: Time) -> Option<i32> {
        if now.since(poll_since) >= SCALE_DOWN_WAIT {
            return Some(-1);
        }
        let pollers = u32::try_from(self.pollers.seen_count().max(1)).unwrap_or(u32::MAX);
        let limit = AllowedRate::of(Some(SCALE_RATE * f64::from(pollers)));
        if self.suggestions.ready(limit) > now {
            return None;
        }
        self.suggestions.take(limit, BURST, now);
        let is_late = self.waiting.has_next_from_before(now - SCALE_UP_AGE);
        let (mut added, mut dispatched) = (0.0, 0.0);
        for rates in self.rates.iter().flatten() {
            added += rates.added.per_second(now);
            dispatched += rates.dispatched.per_second(now);
        }
        (is_late || added > SCALE_UP_RATIO * dispatched).then_some(1)
    }

    /// Handles a page of a shard's backlog.
    pub fn backlog(&mut self, now: Time, shard: ShardId, page: BacklogPage) -> Vec<QueueAction> {
        self.unread.record_answer(shard);
        for position in page.more {
            let in_memory = self.waiting.in_lane(position.lane);
            self.unread.resume_lane(shard, position, in_memory);
        }
        if let Some(from) = page.lane_scan {
            self.unread.resume_lane_scan(shard, from);
        }
        for offer in page.offers {
            self.take_in(now, offer);
        }
        self.work(now)
    }

    /// A shard failed to read its backlog.
    pub fn backlog_failed(&mut self, now: Time, shard: ShardId) -> Vec<QueueAction> {
        self.unread.record_failure(shard, now + SHARD_RETRY_DELAY);
        self.work(now)
    }

    /// A shard has a new leader. The old leader may have lost offers that were on their way, so the queue reads
    /// the shard's backlog again.
    pub fn refresh(&mut self, now: Time, shard: ShardId) -> Vec<QueueAction> {
        self.unread.restart_shard(shard);
        self.work(now)
    }

    /// Ends polls whose wait is over, and gives back sticky tasks that have no poller.
    pub fn tick(&mut self, now: Time) -> Vec<QueueAction> {
        self.unread.expire(now);
        for (at, offer) in std::mem::take(&mut self.later) {
            if at <= now {
                self.take_in(now, offer);
            } else {
                self.later.push((at, offer));
            }
        }
        let mut actions = empty(self.pollers.expire(now));
        actions.extend(self.work(now));
        actions
    }

    /// When [`Queue::tick`] is due next.
    #[must_use]
    pub fn next_tick(&self) -> Option<Time> {
        let polls = self.pollers.next_deadline().into_iter();
        let is_waiting = self.pollers.is_waiting();
        let retries = self.unread.next_retry().filter(|_| is_waiting);
        let limited = self.limited_until.filter(|at| is_waiting && *at < Time::MAX);
        let sticky = (!is_waiting && self.waiting.is_sticky())
            .then(|| self.pollers.last_poll.unwrap_or(Time::ZERO) + STICKY_WINDOW);
        let later = self.later.iter().map(|(at, _)| *at);
        polls.chain(retries).chain(limited).chain(sticky).chain(later).min()
    }

    /// True if a task is on its way to a worker, or only a rate limit delays it.
    #[must_use]
    pub fn is_handing_out(&self) -> bool {
        let is_held_back = self.waiting.count() > 0
            && self.pollers.is_waiting()
            && self.limited_until.is_none_or(|at| at < Time::MAX);
        !self.starting.is_empty() || is_held_back
    }

    /// True if the queue can be dropped from memory.
    #[must_use]
    pub fn is_idle(&self, now: Time) -> bool {
        let is_quiet = |r: &Rates| r.added.is_quiet(now) && r.dispatched.is_quiet(now);
        self.waiting.count() == 0
            && self.pollers.is_empty()
            && self.starting.is_empty()
            && self.later.is_empty()
            && self.pollers.last_poll.is_none_or(|at| now.since(at) > POLLER_TTL)
            && self.rates.iter().flatten().all(is_quiet)
    }

    /// True if dropping the queue loses only its statistics: shards have all its tasks, and no rate limit delays any.
    #[must_use]
    pub fn can_be_dropped(&self, now: Time) -> bool {
        self.pollers.is_empty()
            && self.starting.is_empty()
            && self.later.is_empty()
            && !self.unread.has_reads()
            && self.limited.is_quiet(now)
            && !self.waiting.is_sticky()
            && !self.waiting.has_tasks_without_row()
    }

    /// Matches waiting tasks with polls.
    fn work(&mut self, now: Time) -> Vec<QueueAction> {
        let mut actions = Vec::new();
        self.give_sticky_back(now, &mut actions);
        self.limited_until = None;
        while self.pollers.is_waiting() {
            let ready = self.limits.ready();
            if ready > now && self.waiting.count() > 0 {
                self.hold_back(now, ready);
                break;
            }
            let mut key_ready = Time::MAX;
            let limits = &self.limits;
            let next = self.waiting.next(|key| {
                let at = limits.key_ready(key);
                if at > now {
                    key_ready = key_ready.min(at);
                }
                at <= now
            });
            let has_room = self.waiting.count() < READ_BELOW;
            let blockers = self.unread.blockers(now, next.as_ref().map(|n| &n.position), has_room);
            actions.extend(blockers.reads.into_iter().map(QueueAction::Read));
            if blockers.hold {
                break;
            }
            let Some(next) = next else {
                if self.waiting.count() > 0 {
                    self.hold_back(now, key_ready);
                }
                break;
            };
            if !self.start(now, &next, &mut actions) {
                break;
            }
        }
        actions
    }

    fn hold_back(&mut self, now: Time, until: Time) {
        self.limited.count(now);
        self.limited_until = Some(until);
    }

    fn start(&mut self, now: Time, next: &NextTask, actions: &mut Vec<QueueAction>) -> bool {
        let Some(offer) = self.waiting.peek(next) else { return false };
        let weight = self.limits.weight(&offer.priority);
        let preferred = self.evicted.preferred_worker(offer.run_id);
        let Some((poll_id, poll)) = self.pollers.next(preferred) else { return false };
        let poller = poll.poller.clone();
        let Some(WaitingTask { offer, .. }) = self.waiting.take(next, weight) else {
            return false;
        };
        self.limits.take(&next.key, weight, now);
        self.unread.lane_holds(next.position.lane, self.waiting.in_lane(next.position.lane));
        self.next_match += 1;
        let start = PendingStart { poll_id, weight, is_sync: false, offer: offer.clone() };
        self.starting.insert(self.next_match, start);
        actions.push(QueueAction::Start { match_id: self.next_match, offer, poller });
        true
    }

    fn give_sticky_back(&mut self, now: Time, actions: &mut Vec<QueueAction>) {
        let is_polled = self.pollers.is_waiting()
            || self.pollers.last_poll.is_some_and(|at| now.since(at) < STICKY_WINDOW);
        if is_polled || self.waiting.count() == 0 || !self.waiting.is_sticky() {
            return;
        }
        for offer in self.waiting.take_all(|offer| offer.sticky) {
            actions.push(QueueAction::StickyUnavailable(offer));
        }
    }

    /// The number of tasks in memory.
    #[must_use]
    pub fn in_memory(&self) -> usize {
        self.waiting.count()
    }
}

fn empty(polls: Vec<u64>) -> Vec<QueueAction> {
    polls
        .into_iter()
        .map(|poll_id| QueueAction::Answer { poll_id, task: None, is_sync: false })
        .collect()
}
