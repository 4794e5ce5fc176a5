//! One partition of a task queue, and its relation to the others.
//!
//! A queue has one partition, or several while its load requires them ([`crate::scale`]). Each partition has
//! the tasks of some shards ([`Partitioning`]) and matches them like a separate queue. Polls spread over the
//! partitions. A partition with waiting tasks and no polls requests polls from the others. Partitions with
//! polls and no tasks redirect their polls to it. So no poll waits for long while a task waits elsewhere.
//! Partitions that have both send nothing.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use everspan_types::{Backoff, ShardId, Time};

use crate::{
    config::QueueConfig,
    partitioning::Partitioning,
    queue::{Handover, Queue, QueueAction, Surplus},
};

/// Delay before a partition without polls requests some. Usually the next poll arrives earlier.
const POLL_REQUEST_DELAY: Duration = Duration::from_millis(5);
/// Intervals between two requests for polls.
const POLL_REQUEST_BACKOFF: Backoff =
    Backoff { first: POLL_REQUEST_DELAY, max: Duration::from_secs(1) };
/// How long a request for polls is valid. The other partition repeats it before that.
const POLL_REQUEST_TTL: Duration = Duration::from_secs(2);
/// How long a partition that moves away still passes on the shards that others handed to it. After that, the
/// new owner has read all shards.
const HANDOVER_TTL: Duration = Duration::from_secs(30);
/// Most polls requested from each partition at a time.
const WANT_MAX: usize = 100;

/// Side effects of a partition, beside the [`QueueAction`]s of its queue.
#[derive(Debug, PartialEq)]
pub enum PartitionStep {
    /// Send a waiting poll to another partition.
    Lend { poll_id: u64, to: u32 },
    /// Request this many polls from each other partition.
    Want { polls: usize },
}

/// Side effects of a partition and its queue.
#[derive(Debug, Default, PartialEq)]
pub struct PartitionEffects {
    pub actions: Vec<QueueAction>,
    pub steps: Vec<PartitionStep>,
}

/// One partition of a task queue.
#[derive(Debug)]
pub struct Partition {
    pub queue: Queue,
    number: u32,
    partitioning: Partitioning,
    /// Partitions that want polls: how many, and until when the request is valid.
    wanting: BTreeMap<u32, (Time, usize)>,
    /// When this partition next requests polls.
    next_want: Option<Time>,
    /// Interval until the request after that.
    want_every: Duration,
    /// When another partition last handed shards over to this one.
    handed_over_at: Option<Time>,
}

impl Partition {
    /// A new partition. `shards` lists all shards.
    #[must_use]
    pub fn new(
        now: Time,
        (number, partitioning): (u32, Partitioning),
        shards: &[ShardId],
        config: Arc<QueueConfig>,
        rate_max: f64,
    ) -> Self {
        let own = |shard: &&ShardId| partitioning.partition_of(**shard) == number;
        let own: Vec<ShardId> = shards.iter().filter(own).copied().collect();
        let mut queue = Queue::new(now, &own, config, rate_max);
        if partitioning.partitions() > 1 {
            queue.divide(now, partitioning.partitions());
        }
        let wanting = BTreeMap::new();
        Self {
            queue,
            number,
            partitioning,
            wanting,
            next_want: None,
            want_every: POLL_REQUEST_DELAY,
            handed_over_at: None,
        }
    }

    /// The number of partitions that this one knows of.
    #[must_use]
    pub fn of(&self) -> u32 {
        self.partitioning.partitions()
    }

    /// True if this partition has the shard's tasks.
    #[must_use]
    pub fn has(&self, shard: ShardId) -> bool {
        self.partitioning.partition_of(shard) == self.number
    }

    /// Runs `f` on the queue, then checks for surplus polls and tasks.
    pub fn with(
        &mut self,
        now: Time,
        f: impl FnOnce(&mut Queue) -> Vec<QueueAction>,
    ) -> PartitionEffects {
        let actions = f(&mut self.queue);
        PartitionEffects {
            actions,
            steps: if self.of() > 1 { self.share(now) } else { Vec::new() },
        }
    }

    /// Runs what is due.
    pub fn tick(&mut self, now: Time) -> PartitionEffects {
        self.with(now, |queue| queue.tick(now))
    }

    /// When [`Partition::tick`] is due next.
    #[must_use]
    pub fn next_tick(&self) -> Option<Time> {
        self.queue.next_tick().into_iter().chain(self.next_want).min()
    }

    /// Another partition requests this many polls.
    pub fn record_poll_request(&mut self, now: Time, by: u32, polls: usize) -> PartitionEffects {
        if by != self.number && self.of() > 1 {
            self.wanting.insert(by, (now + POLL_REQUEST_TTL, polls.min(WANT_MAX)));
        }
        self.with(now, |_| Vec::new())
    }

    /// Another partition hands these shards over to this one.
    pub fn take_over_shards(&mut self, now: Time, shards: &[ShardId]) -> PartitionEffects {
        self.handed_over_at = Some(now);
        self.with(now, |queue| shards.iter().flat_map(|shard| queue.refresh(now, *shard)).collect())
    }

    /// Applies a partitioning. Reads the shards that this partition gains, and hands over the tasks of those it
    /// loses. Even if the partitioning is unchanged, the partition may hold tasks of other shards, because another
    /// node used an outdated partitioning. `shards` lists all shards.
    pub fn divide(
        &mut self,
        now: Time,
        partitioning: &Partitioning,
        shards: &[ShardId],
    ) -> (Handover, PartitionEffects) {
        let (number, of) = (self.number, partitioning.partitions());
        let before = std::mem::replace(&mut self.partitioning, partitioning.clone());
        if of != before.partitions() {
            self.wanting.clear();
            self.wants_nothing();
            self.queue.divide(now, of);
        }
        let left = self.queue.keep(|shard| partitioning.partition_of(shard) == number);
        let is_new = |shard: &&ShardId| {
            partitioning.partition_of(**shard) == number && before.partition_of(**shard) != number
        };
        let new: Vec<ShardId> = shards.iter().filter(is_new).copied().collect();
        let work = self.with(now, |queue| {
            new.into_iter().flat_map(|shard| queue.refresh(now, shard)).collect()
        });
        (left, work)
    }

    /// The partition moves to another broker, or no longer exists. Releases its polls and hands over its tasks.
    /// Starts that are under way end here.
    pub fn leave(&mut self, now: Time) -> (Handover, Vec<QueueAction>) {
        self.next_want = None;
        let mut left = self.queue.keep(|_| false);
        let is_recent_handover = self.handed_over_at.is_some_and(|at| now.since(at) < HANDOVER_TTL);
        if !is_recent_handover && !self.queue.was_offered(now) {
            left.shards.clear();
        }
        (left, self.queue.release(|_| true))
    }

    fn share(&mut self, now: Time) -> Vec<PartitionStep> {
        match self.queue.surplus(now) {
            Surplus::Polls(polls) => {
                self.wants_nothing();
                self.lend(now, polls)
            }
            Surplus::Tasks(tasks) => self.want(now, tasks),
            Surplus::Held => {
                // Ticks continue only while one is due. So schedule one to check again.
                self.next_want = self
                    .next_want
                    .filter(|at| *at > now)
                    .or(Some(now + POLL_REQUEST_BACKOFF.max / 2));
                Vec::new()
            }
            Surplus::Nothing => {
                self.wants_nothing();
                Vec::new()
            }
        }
    }

    fn wants_nothing(&mut self) {
        self.next_want = None;
        self.want_every = POLL_REQUEST_DELAY;
    }

    fn want(&mut self, now: Time, tasks: usize) -> Vec<PartitionStep> {
        let at = *self.next_want.get_or_insert(now + POLL_REQUEST_DELAY);
        if at > now {
            return Vec::new();
        }
        self.want_every = POLL_REQUEST_BACKOFF.after(self.want_every);
        self.next_want = Some(now + self.want_every);
        let others = self.of() as usize - 1;
        vec![PartitionStep::Want { polls: tasks.div_ceil(others).min(WANT_MAX) }]
    }

    /// Sends polls in turns to the partitions that want some.
    fn lend(&mut self, now: Time, polls: usize) -> Vec<PartitionStep> {
        self.wanting.retain(|_, (until, count)| *until > now && *count > 0);
        let mut steps = Vec::new();
        let mut left = polls;
        while left > 0 && !self.wanting.is_empty() {
            for (to, (_, count)) in &mut self.wanting {
                if left == 0 {
                    break;
                }
                let lent = self.queue.lend(1);
                steps.extend(
                    lent.into_iter().map(|poll_id| PartitionStep::Lend { poll_id, to: *to }),
                );
                left -= 1;
                *count -= 1;
            }
            self.wanting.retain(|_, (_, count)| *count > 0);
        }
        steps
    }
}
