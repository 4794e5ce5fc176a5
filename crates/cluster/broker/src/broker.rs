//! A broker: some of a node's partitions of task queues, as the server and the simulator run them.
//! [`Broker::handle`] takes an input and returns side effects. It knows no actors, threads or clocks.

mod memory;
pub mod message;
mod partitions;
mod stopped_workers;

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap, hash_map::RandomState},
    hash::BuildHasher,
    sync::Arc,
    time::Duration,
};

use everspan_types::{NamespaceId, Offer, Poller, QueueKey, ShardId, TaskKind, Time, plain_queue};

use self::{
    message::{Action, Broadcast, BrokerContext, Input, ReservedPoll},
    stopped_workers::StoppedWorkers,
};
use crate::{
    backlog::{BACKLOG_PAGE, BacklogRequest},
    metrics,
    partition::{Partition, PartitionEffects},
    partitioning::Partitioning,
    plans::PartitionKey,
    polled::{POLLED_QUEUES_MAX, PolledQueue},
    queue::{self, Queue, QueueStatus, StartOutcome},
    scale::{PartitionLimits, Scale},
    source::StartError,
    wire::PollReply,
};

/// How often a broker measures the load of its queues.
pub const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// Measurements between two rounds of housekeeping, which drops idle queues and sets gauges.
const HOUSEKEEPING: u64 = 5;
/// Least growth of the queues, in bytes, after which a broker checks whether the node is short of memory.
const GROWTH_MIN: usize = 1 << 20;

#[derive(Debug)]
struct Slot {
    partition: Partition,
    /// When the partition's next tick is due. Matches its entry in the heap.
    tick: Option<Time>,
    /// True if another broker has the partition, or if it no longer exists. Nothing waits here then, and the
    /// slot is removed after the last start ends.
    is_leaving: bool,
    /// Tasks offered and handed out since the last measurement. Tasks of sticky queues do not count.
    offered: u32,
    given: u32,
    /// True if a poll or a task was for a sticky queue. Lists of queues leave it out.
    is_sticky: bool,
    /// False for a cluster's sticky queue. Every worker has one, so shards repeat their offers instead of being asked.
    reads_shards: bool,
    /// Decides the number of partitions. Used only by the first partition of a queue.
    scale: Scale,
    /// Time of the partition's last input.
    used: Time,
}

impl Slot {
    fn count_offer(&mut self, is_sticky: bool) {
        if is_sticky {
            self.is_sticky = true;
        } else {
            self.offered += 1;
        }
    }
}

/// Some of a node's partitions. `C` identifies the caller of a poll. `S` hashes queue names, which clients
/// choose.
#[derive(Debug)]
pub struct Broker<C, S = RandomState> {
    /// Most tasks a second of each queue.
    rate_max: f64,
    limits: PartitionLimits,
    slots: HashMap<Arc<PartitionKey>, Slot, S>,
    polls: foldhash::HashMap<u64, C>,
    /// When partitions are due for a tick. An entry is void if it differs from its slot's tick.
    ticks: BinaryHeap<Reverse<(Time, Arc<PartitionKey>)>>,
    /// When the driver sends the next [`Input::Tick`].
    armed: Option<Time>,
    stopped: StoppedWorkers,
    /// What this broker has added to the gauge of queues.
    gauged: i64,
    /// Approximate memory of the queues, now and at the last full count.
    bytes: usize,
    counted_bytes: usize,
    measured: Time,
    measurements: u64,
    /// Side effects of the current input.
    actions: Vec<Action<C>>,
}

impl<C, S: BuildHasher + Default> Broker<C, S> {
    /// A broker without queues.
    #[must_use]
    pub fn new(now: Time, rate_max: f64, limits: PartitionLimits) -> Self {
        Self {
            rate_max,
            limits,
            slots: HashMap::default(),
            polls: HashMap::default(),
            ticks: BinaryHeap::new(),
            armed: None,
            stopped: StoppedWorkers::default(),
            gauged: 0,
            bytes: 0,
            counted_bytes: 0,
            measured: now,
            measurements: 0,
            actions: Vec::new(),
        }
    }

    /// Handles an input and returns the side effects in order.
    pub fn handle(&mut self, at: BrokerContext<'_>, input: Input<C>) -> Vec<Action<C>> {
        match input {
            Input::Offer { partition, offer } => self.offer(at, &partition, offer),
            Input::Poll { partition, poll_id, poller, wait, caller } => {
                self.poll(at, &partition, poll_id, poller, wait, caller);
            }
            Input::Cancel { partition, poll_id } => {
                self.polls.remove(&poll_id);
                if let Some(slot) = self.slots.get_mut(&partition) {
                    slot.partition.queue.cancel(poll_id);
                }
            }
            Input::Started { partition, match_id, outcome } => {
                let outcome = match outcome {
                    Ok(task) => StartOutcome::Task(task),
                    Err(StartError::Stale) => StartOutcome::Stale,
                    Err(StartError::Unavailable(_)) => StartOutcome::Unavailable,
                    Err(StartError::Elsewhere(shard)) => StartOutcome::Elsewhere(shard),
                };
                self.with_known(at, &partition, |q, now| q.started(now, match_id, outcome));
            }
            Input::Backlog { partition, shard, page } => {
                self.with_known(at, &partition, |q, now| match page {
                    Ok(page) => q.backlog(now, shard, page),
                    Err(_) => q.backlog_failed(now, shard),
                });
            }
            Input::Abandon(sticky) => self.with_known(at, &sticky, Queue::abandon),
            Input::Broadcast(broadcast) => self.handle_broadcast(at, broadcast),
            Input::ToPartition { to, message } => self.handle_partition_message(at, &to, message),
            Input::Tick => self.tick(at),
            Input::Measure => {
                self.measure(at);
                self.measurements += 1;
                if self.measurements.is_multiple_of(HOUSEKEEPING) {
                    self.keep_house(at);
                }
                self.evict_if_short(at);
            }
        }
        if self.bytes > self.counted_bytes + self.counted_bytes / 8 + GROWTH_MIN {
            self.evict_if_short(at);
        }
        std::mem::take(&mut self.actions)
    }

    fn handle_broadcast(&mut self, at: BrokerContext<'_>, broadcast: Broadcast) {
        match broadcast {
            Broadcast::Reconfigured(queue) => {
                let keys = match &queue {
                    Some(queue) => self.of_queue(at, queue),
                    None => self.keys(),
                };
                for key in keys {
                    let config = at.driver.config(&key.queue);
                    self.with_known(at, &key, |q, now| q.configure(now, config));
                }
            }
            Broadcast::ShutDown { queues, worker_instance_key, identity } => {
                let of_queue = |queue| self.of_queue(at, queue);
                let keys: Vec<Arc<PartitionKey>> = queues.iter().flat_map(of_queue).collect();
                for key in keys {
                    self.with_known(at, &key, |q, _| q.shut_down(&worker_instance_key, &identity));
                }
                // A worker's queues are all of one namespace.
                if let Some(queue) = queues.first() {
                    self.stopped.insert(at.now, queue.namespace, worker_instance_key);
                }
            }
            Broadcast::Stops => {
                for key in self.keys() {
                    self.with_known(at, &key, |q, _| q.release(|_| true));
                }
            }
            Broadcast::Refresh(shard) => self.refresh(at, shard, |_| true),
            Broadcast::Rerouted(queues, shard) => self.refresh(at, shard, |queue| {
                let is_same = |other: &QueueKey| {
                    (other.namespace, other.kind) == (queue.namespace, queue.kind)
                        && other.name == plain_queue(&queue.name)
                };
                queues.iter().any(is_same)
            }),
            Broadcast::NodesChanged => self.nodes_changed(at),
            Broadcast::Planned(queue) => self.apply_new_plan(at, &queue),
        }
    }

    /// Reserves a poll: see [`Queue::reserve`]. Do not call it while an input that
    /// [precedes reservations](Input::precedes_reservations) is in the broker's mailbox.
    pub fn reserve(
        &mut self,
        now: Time,
        partition: PartitionKey,
        offer: &Offer,
    ) -> Option<ReservedPoll> {
        let slot = self.slots.get_mut(&partition).filter(|slot| !slot.is_leaving)?;
        let (match_id, poller) = slot.partition.queue.reserve(now, offer)?;
        slot.used = now;
        slot.count_offer(offer.sticky);
        slot.given += u32::from(!offer.sticky);
        Some(ReservedPoll { partition: Arc::new(partition), match_id, poller })
    }

    /// True if any queue is handing out tasks.
    #[must_use]
    pub fn is_handing_out(&self) -> bool {
        self.slots.values().any(|slot| slot.partition.queue.is_handing_out())
    }

    /// The status of a partition, and side effects. No status while the node is starting.
    pub fn describe(
        &mut self,
        at: BrokerContext<'_>,
        partition: &PartitionKey,
    ) -> (Option<QueueStatus>, Vec<Action<C>>) {
        let mut status = None;
        self.with(at, partition, |q, now| {
            status = Some(q.status(now));
            Vec::new()
        });
        (status, std::mem::take(&mut self.actions))
    }

    /// The queues of a namespace that workers poll, or that had tasks recently, without sticky ones.
    #[must_use]
    pub fn polled_queues(&self, now: Time, namespace: NamespaceId) -> Vec<PolledQueue> {
        let own = self.slots.iter().filter(|(key, slot)| {
            key.queue.namespace == namespace && !slot.is_sticky && !slot.is_leaving
        });
        let known = own.map(|(key, slot)| {
            PolledQueue::new(key.queue.clone(), &slot.partition.queue.status(now))
        });
        // A description opens a queue, too.
        known.filter(|queue| !queue.is_quiet()).take(POLLED_QUEUES_MAX).collect()
    }

    fn keys(&self) -> Vec<Arc<PartitionKey>> {
        self.slots.keys().cloned().collect()
    }

    fn offer(&mut self, at: BrokerContext<'_>, partition: &PartitionKey, offer: Offer) {
        if at.driver.plans().replacement_for(partition).is_some() {
            return self.actions.push(Action::Offer(offer));
        }
        let is_sticky = offer.sticky;
        self.open_for(at, partition, is_sticky);
        self.with(at, partition, |queue, now| queue.offer(now, offer));
        if let Some(slot) = self.slots.get_mut(partition) {
            slot.count_offer(is_sticky);
        }
    }

    fn poll(
        &mut self,
        at: BrokerContext<'_>,
        partition: &PartitionKey,
        poll_id: u64,
        poller: Poller,
        wait: Duration,
        caller: C,
    ) {
        if self.stopped.contains(at.now, partition.queue.namespace, &poller.worker_instance_key) {
            return self.actions.push(Action::Answer(caller, PollReply::Empty));
        }
        if let Some(number) = at.driver.plans().replacement_for(partition) {
            return self.actions.push(Action::Answer(caller, PollReply::At(number)));
        }
        self.polls.insert(poll_id, caller);
        let is_sticky = poller.is_sticky;
        self.open_for(at, partition, is_sticky);
        self.with(at, partition, |queue, now| queue.poll(now, poll_id, poller, now + wait));
        if let Some(slot) = self.slots.get_mut(partition) {
            slot.is_sticky |= is_sticky;
        }
    }

    /// Makes the matching queues reread a shard's backlog.
    fn refresh(
        &mut self,
        at: BrokerContext<'_>,
        shard: ShardId,
        is_meant: impl Fn(&QueueKey) -> bool,
    ) {
        let slots = self.slots.iter().filter(|(_, slot)| slot.reads_shards);
        let meant = slots.filter(|(key, slot)| slot.partition.has(shard) && is_meant(&key.queue));
        let keys: Vec<Arc<PartitionKey>> = meant.map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.with_known(at, &key, |queue, now| queue.refresh(now, shard));
        }
    }

    /// Prepares a partition for a poll or a task, which tells the kind of its queue.
    fn open_for(&mut self, at: BrokerContext<'_>, key: &PartitionKey, is_sticky: bool) {
        if at.driver.is_alone() {
            return;
        }
        match self.slots.get_mut(key) {
            None => self.open_slot(at, key, !is_sticky),
            // A client has used the name of a normal queue for a sticky one.
            Some(slot) if !is_sticky && !slot.reads_shards => {
                slot.reads_shards = true;
                self.refresh_all_shards(at, key);
            }
            Some(_) => {}
        }
    }

    fn open_slot(&mut self, at: BrokerContext<'_>, key: &PartitionKey, reads_shards: bool) {
        let shards = at.driver.shards();
        if shards.is_empty() {
            // The node is starting. The first poll finds the tasks that are offered now. Do not open the
            // queue yet: without shards it would never read a backlog.
            return;
        }
        let config = at.driver.config(&key.queue);
        let mut partitioning = at.driver.plans().partitioning(&key.queue);
        if key.number >= partitioning.partitions() {
            partitioning = Partitioning::plain(key.number + 1);
        }
        let assignment = (key.number, partitioning);
        let unread = if reads_shards { &shards[..] } else { &[] };
        let slot = Slot {
            partition: Partition::new(at.now, assignment, unread, config, self.rate_max),
            tick: None,
            is_leaving: false,
            offered: 0,
            given: 0,
            is_sticky: false,
            reads_shards,
            scale: Scale::default(),
            used: at.now,
        };
        self.bytes += slot.memory_bytes();
        self.slots.insert(Arc::new(key.clone()), slot);
    }

    /// Runs `f` on the queue of a partition. Opens the partition first if it is not here.
    fn with(
        &mut self,
        at: BrokerContext<'_>,
        key: &PartitionKey,
        f: impl FnOnce(&mut Queue, Time) -> Vec<queue::QueueAction>,
    ) {
        if !self.slots.contains_key(key) {
            self.open_slot(at, key, true);
        }
        if self.slots.get_mut(key).is_some_and(|slot| std::mem::take(&mut slot.is_leaving)) {
            // Another broker had the partition for a while, and got offers that this one does not know.
            self.refresh_all_shards(at, key);
        }
        self.with_known(at, key, f);
    }

    /// Runs `f` on the queue of a partition, if the partition is here.
    fn with_known(
        &mut self,
        at: BrokerContext<'_>,
        key: &PartitionKey,
        f: impl FnOnce(&mut Queue, Time) -> Vec<queue::QueueAction>,
    ) {
        self.work(at, key, |partition| partition.with(at.now, |queue| f(queue, at.now)));
    }

    /// Like `with_known`, but for the whole partition.
    fn work(
        &mut self,
        at: BrokerContext<'_>,
        key: &PartitionKey,
        f: impl FnOnce(&mut Partition) -> PartitionEffects,
    ) {
        let Some((key, _)) = self.slots.get_key_value(key) else { return };
        let key = key.clone();
        let Some(slot) = self.slots.get_mut(&key) else { return };
        let bytes_before = slot.memory_bytes();
        let PartitionEffects { mut actions, steps } = f(&mut slot.partition);
        slot.used = at.now;
        self.bytes = (self.bytes + slot.memory_bytes()).saturating_sub(bytes_before);
        let is_leaving = slot.is_leaving;
        let mut left = None;
        if is_leaving {
            let (tasks, released) = slot.partition.leave(at.now);
            actions.extend(released);
            left = Some(tasks);
        }
        let is_over = is_leaving && !slot.partition.queue.is_starting();
        let next = slot.partition.next_tick();
        // A tick that comes too early is harmless, and cheaper than removing it.
        let earlier = next.filter(|at| slot.tick.is_none_or(|old| *at < old));
        if earlier.is_some() {
            slot.tick = earlier;
        }
        let given = |action: &&queue::QueueAction| match action {
            queue::QueueAction::Start { offer, .. } => !offer.sticky,
            _ => false,
        };
        slot.given += u32::try_from(actions.iter().filter(given).count()).unwrap_or(0);
        if is_over {
            self.slots.remove(&key);
        }
        for action in actions {
            self.act(&key, action, is_leaving);
        }
        for step in steps {
            self.step(at, &key, step);
        }
        if let Some(left) = left {
            self.pass_on(at, &key, left);
        }
        if let Some(tick) = earlier.filter(|_| !is_over) {
            self.ticks.push(Reverse((tick, key)));
            self.arm(tick);
        }
    }

    /// Turns a queue's action into one for the driver.
    fn act(&mut self, key: &Arc<PartitionKey>, action: queue::QueueAction, is_leaving: bool) {
        let partition = key.clone();
        self.actions.push(match action {
            queue::QueueAction::Start { match_id, offer, poller } => {
                Action::Start { partition, match_id, offer, poller }
            }
            queue::QueueAction::Answer { poll_id, task, is_sync } => {
                let Some(caller) = self.polls.remove(&poll_id) else { return };
                count_answer(key.queue.kind, task.is_some(), is_sync);
                let polled = match task {
                    Some(task) => PollReply::Task(task),
                    None if is_leaving => PollReply::Moved,
                    None => PollReply::Empty,
                };
                Action::Answer(caller, polled)
            }
            queue::QueueAction::Read(read) => {
                let request = BacklogRequest {
                    queue: key.queue.clone(),
                    lanes: read.lanes,
                    lane_scan: read.lane_scan,
                    limit: BACKLOG_PAGE,
                    lane_limit: read.lane_limit,
                };
                Action::Read { partition, shard: read.shard, request }
            }
            queue::QueueAction::StickyUnavailable(offer) => Action::StickyUnavailable(offer),
        });
    }

    /// Schedules a tick.
    fn arm(&mut self, tick: Time) {
        if self.armed.is_none_or(|armed| tick < armed) {
            self.armed = Some(tick);
            self.actions.push(Action::TickAt(tick));
        }
    }

    fn tick(&mut self, at: BrokerContext<'_>) {
        self.armed = None;
        while let Some(Reverse((tick, _))) = self.ticks.peek() {
            if *tick > at.now {
                break;
            }
            let Some(Reverse((tick, key))) = self.ticks.pop() else { break };
            match self.slots.get_mut(&key) {
                Some(slot) if slot.tick == Some(tick) => slot.tick = None,
                _ => continue,
            }
            self.work(at, &key, |partition| partition.tick(at.now));
        }
        if let Some(Reverse((tick, _))) = self.ticks.peek() {
            self.arm((*tick).max(at.now + Duration::from_millis(1)));
        }
    }

    /// Drops idle queues and updates their metric.
    fn keep_house(&mut self, at: BrokerContext<'_>) {
        self.stopped.expire(at.now);
        self.reconcile(at);
        self.slots.retain(|_, Slot { partition, .. }| {
            partition.of() > 1 || !partition.queue.is_idle(at.now)
        });
        if let Some(gauge) = metrics::QUEUES.as_ref() {
            // The brokers of a node share the gauge.
            let queues = i64::try_from(self.slots.len()).unwrap_or(i64::MAX);
            gauge.add(queues - std::mem::replace(&mut self.gauged, queues));
        }
    }
}

fn count_answer(kind: TaskKind, is_task: bool, is_sync: bool) {
    let counters = match (is_task, is_sync) {
        (false, _) => [metrics::POLLS_EMPTY.as_ref(), None],
        (true, true) => [metrics::TASKS_STARTED.as_ref(), metrics::TASKS_SYNC_MATCHED.as_ref()],
        (true, false) => [metrics::TASKS_STARTED.as_ref(), None],
    };
    for counter in counters.into_iter().flatten() {
        counter.with_label_values(&[kind.name()]).inc();
    }
}
