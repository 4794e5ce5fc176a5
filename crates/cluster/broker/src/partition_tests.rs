//! Tests with several partitions of one queue, whose messages are late, reordered or lost.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use everspan_types::{Offer, Poller, ShardId, StartedTask, Time};
use proptest::prelude::*;

use crate::{
    BacklogPage, BacklogPosition, Lane, Partitioning, ShardLeaders,
    partition::{Partition, PartitionEffects, PartitionStep},
    queue::{Handover, QueueAction, StartOutcome},
    tests::{RATE_MAX, T0, offer},
};

const SHARDS: [ShardId; 5] = [ShardId(1), ShardId(2), ShardId(3), ShardId(4), ShardId(7)];

/// A message that is on its way.
#[derive(Clone, Debug)]
enum TestMessage {
    Offer {
        to: u32,
        offer: Offer,
    },
    Poll {
        to: u32,
        id: u64,
    },
    Want {
        to: u32,
        by: u32,
        polls: usize,
    },
    Refresh {
        to: u32,
        shard: ShardId,
    },
    Started {
        to: u32,
        incarnation: u32,
        match_id: u64,
        is_there: bool,
    },
    Page {
        to: u32,
        incarnation: u32,
        shard: ShardId,
        page: BacklogPage,
    },
    /// A partition learns the new partitioning.
    Divided {
        to: u32,
    },
}

#[derive(Clone, Debug)]
enum TestEvent {
    /// A shard gets a new task.
    Task {
        shard: usize,
        priority: u8,
    },
    Poll,
    /// Messages arrive, in any order.
    Arrive(Vec<prop::sample::Index>),
    /// A message is lost. Only messages that are repeated can be.
    Lose(prop::sample::Index),
    Pass(u64),
    /// The partitions change. Shards and workers learn it at once, or later.
    Divide(Partitioning, bool),
    /// The broker of a partition dies.
    Die(prop::sample::Index),
}

/// The partitions, with a simplified driver for each.
struct PartitionHarness {
    now: Time,
    rows: BTreeMap<ShardId, BTreeMap<BacklogPosition, Offer>>,
    partitions: BTreeMap<u32, (Partition, u32)>,
    partitioning: Partitioning,
    /// The partitioning that shards and workers know.
    known: Partitioning,
    messages: Vec<TestMessage>,
    /// Where each poll waits or goes.
    polls: BTreeMap<u64, u32>,
    next: u64,
    incarnations: u32,
    lent: usize,
}

impl PartitionHarness {
    fn new(of: u32) -> Self {
        let mut world = Self {
            now: T0,
            rows: SHARDS.iter().map(|shard| (*shard, BTreeMap::new())).collect(),
            partitions: BTreeMap::new(),
            partitioning: Partitioning::plain(of),
            known: Partitioning::plain(of),
            messages: Vec::new(),
            polls: BTreeMap::new(),
            next: 0,
            incarnations: 0,
            lent: 0,
        };
        world.open();
        world
    }

    fn of(&self) -> u32 {
        self.partitioning.partitions()
    }

    fn open(&mut self) {
        for number in 0..self.of() {
            if !self.partitions.contains_key(&number) {
                self.incarnations += 1;
                let assignment = (number, self.partitioning.clone());
                let new = Partition::new(self.now, assignment, &SHARDS, Arc::default(), RATE_MAX);
                self.partitions.insert(number, (new, self.incarnations));
                self.work(number, |partition, now| partition.with(now, |_| Vec::new()));
            }
        }
    }

    fn work(&mut self, number: u32, f: impl FnOnce(&mut Partition, Time) -> PartitionEffects) {
        let Some((partition, incarnation)) = self.partitions.get_mut(&number) else { return };
        let (work, incarnation) = (f(partition, self.now), *incarnation);
        for action in work.actions {
            self.act(number, incarnation, action);
        }
        for step in work.steps {
            match step {
                PartitionStep::Lend { poll_id, to } => {
                    self.lent += 1;
                    self.polls.insert(poll_id, to);
                    self.messages.push(TestMessage::Poll { to, id: poll_id });
                }
                PartitionStep::Want { polls } => {
                    let others = (0..self.of()).filter(|to| *to != number);
                    let want = |to| TestMessage::Want { to, by: number, polls };
                    self.messages.extend(others.map(want));
                }
            }
        }
    }

    fn act(&mut self, number: u32, incarnation: u32, action: QueueAction) {
        match action {
            QueueAction::Start { match_id, offer, .. } => {
                let rows = self.rows.get_mut(&offer.shard).expect("a shard");
                let is_there = rows.remove(&BacklogPosition::of(&offer)).is_some();
                self.messages.push(TestMessage::Started {
                    to: number,
                    incarnation,
                    match_id,
                    is_there,
                });
            }
            QueueAction::Answer { poll_id, task, .. } => {
                self.polls.remove(&poll_id);
                if task.is_none() {
                    // The worker polls again.
                    self.poll();
                }
            }
            QueueAction::Read(read) => {
                let rows = &self.rows[&read.shard];
                let mut page = BacklogPage::default();
                let mut all: BTreeMap<BacklogPosition, Offer> = BTreeMap::new();
                let lanes = read.lanes.iter().map(|from| (*from, Some(from.lane)));
                for (from, lane) in lanes.chain(read.lane_scan.map(|from| (from, None::<Lane>))) {
                    let is_meant =
                        |position: &BacklogPosition| lane.is_none_or(|lane| position.lane == lane);
                    let found = rows.range(from..).filter(|(position, _)| is_meant(position));
                    all.extend(found.map(|(position, offer)| (*position, offer.clone())));
                }
                page.offers = all.into_values().collect();
                self.messages.push(TestMessage::Page {
                    to: number,
                    incarnation,
                    shard: read.shard,
                    page,
                });
            }
            QueueAction::StickyUnavailable(_) => unreachable!("nothing is sticky"),
        }
    }

    fn poll(&mut self) {
        self.next += 1;
        let to = u32::try_from(self.next).unwrap_or(0) % self.known.partitions();
        self.polls.insert(self.next, to);
        self.messages.push(TestMessage::Poll { to, id: self.next });
    }

    fn pass_on(&mut self, left: Handover) {
        assert!(left.offers.is_empty(), "all tasks have rows");
        let refresh =
            |shard| TestMessage::Refresh { to: self.partitioning.partition_of(shard), shard };
        self.messages.extend(left.shards.into_iter().map(refresh));
    }

    fn settle(&mut self, number: u32) {
        let Some((partition, _)) = self.partitions.get_mut(&number) else { return };
        if number < self.partitioning.partitions() {
            let mut left = Handover::default();
            let partitioning = self.partitioning.clone();
            self.work(number, |partition, now| {
                let (others, work) = partition.divide(now, &partitioning, &SHARDS);
                left = others;
                work
            });
            self.pass_on(left);
            return;
        }
        let (left, released) = partition.leave(self.now);
        let is_over = !partition.queue.is_starting();
        let incarnation = self.partitions[&number].1;
        for action in released {
            self.act(number, incarnation, action);
        }
        self.pass_on(left);
        if is_over {
            self.partitions.remove(&number);
        }
    }

    fn arrive(&mut self, message: TestMessage) {
        let is_current = |world: &Self, to: u32, incarnation: u32| {
            world.partitions.get(&to).is_some_and(|(_, now)| *now == incarnation)
        };
        match message {
            TestMessage::Offer { to, offer } => {
                let to = if to < self.of() { to } else { to % self.of() };
                self.work(to, |p, now| p.with(now, |queue| queue.offer(now, offer)));
            }
            TestMessage::Poll { to, id } => {
                let to = if to < self.of() { to } else { to % self.of() };
                self.polls.insert(id, to);
                let until = self.now + Duration::from_secs(60);
                let poller = Poller::default();
                self.work(to, |p, now| p.with(now, |queue| queue.poll(now, id, poller, until)));
            }
            TestMessage::Want { to, by, polls } => {
                self.work(to, |p, now| p.record_poll_request(now, by, polls))
            }
            TestMessage::Refresh { to, shard } => {
                let to = if to < self.of() { to } else { self.partitioning.partition_of(shard) };
                self.work(to, |p, now| p.take_over_shards(now, &[shard]));
            }
            TestMessage::Started { to, incarnation, match_id, is_there }
                if is_current(self, to, incarnation) =>
            {
                let outcome = match is_there {
                    true => StartOutcome::Task(StartedTask::Activity(Box::default())),
                    false => StartOutcome::Stale,
                };
                self.work(to, |p, now| p.with(now, |q| q.started(now, match_id, outcome)));
                if to >= self.of() {
                    self.settle(to);
                }
            }
            TestMessage::Page { to, incarnation, shard, page }
                if is_current(self, to, incarnation) =>
            {
                self.work(to, |p, now| p.with(now, |queue| queue.backlog(now, shard, page)));
            }
            TestMessage::Divided { to } => self.settle(to),
            // The broker that asked has died.
            TestMessage::Started { .. } | TestMessage::Page { .. } => {}
        }
    }

    fn tick(&mut self) {
        for number in self.partitions.keys().copied().collect::<Vec<_>>() {
            let due = self.partitions[&number].0.next_tick().is_some_and(|at| at <= self.now);
            if due {
                self.work(number, Partition::tick_at);
            }
        }
    }

    fn happen(&mut self, event: TestEvent) {
        match event {
            TestEvent::Task { shard, priority } => {
                self.next += 1;
                let shard = SHARDS[shard];
                let offer = offer(shard.0, self.next, priority, "");
                self.rows
                    .entry(shard)
                    .or_default()
                    .insert(BacklogPosition::of(&offer), offer.clone());
                self.messages
                    .push(TestMessage::Offer { to: self.known.partition_of(shard), offer });
            }
            TestEvent::Poll => self.poll(),
            TestEvent::Arrive(which) => {
                for index in which {
                    if !self.messages.is_empty() {
                        let message = self.messages.swap_remove(index.index(self.messages.len()));
                        self.arrive(message);
                    }
                }
            }
            TestEvent::Lose(which) => {
                if !self.messages.is_empty() {
                    let at = which.index(self.messages.len());
                    if matches!(self.messages[at], TestMessage::Want { .. }) {
                        self.messages.swap_remove(at);
                    }
                }
            }
            TestEvent::Pass(millis) => {
                let before = self.now;
                self.now = self.now + Duration::from_millis(millis);
                self.tick();
                if self.now.since(T0).as_secs() / 5 > before.since(T0).as_secs() / 5 {
                    self.reconcile();
                }
            }
            TestEvent::Divide(partitioning, is_known) => {
                if is_known {
                    self.known = partitioning.clone();
                }
                self.partitioning = partitioning;
                let all = self.partitions.keys().map(|to| TestMessage::Divided { to: *to });
                self.messages.extend(all.collect::<Vec<_>>());
                self.open();
            }
            TestEvent::Die(which) => {
                let numbers: Vec<u32> = self.partitions.keys().copied().collect();
                let number = numbers[which.index(numbers.len())];
                self.partitions.remove(&number);
                let is_there = |message: &TestMessage, id| matches!(message, TestMessage::Poll { id: other, .. } if *other == id);
                let lost: Vec<u64> = self
                    .polls
                    .iter()
                    .filter(|(id, at)| {
                        **at == number && !self.messages.iter().any(|l| is_there(l, **id))
                    })
                    .map(|(id, _)| *id)
                    .collect();
                for id in lost {
                    self.polls.remove(&id);
                    self.poll();
                }
                self.open();
                // As whenever nodes join or leave.
                for (number, shard) in numbers.iter().flat_map(|n| SHARDS.map(|shard| (*n, shard)))
                {
                    if self.partitioning.partition_of(shard) == number {
                        self.messages.push(TestMessage::Refresh { to: number, shard });
                    }
                }
            }
        }
    }

    /// Runs until nothing changes.
    fn rest(&mut self) {
        self.known = self.partitioning.clone();
        for _ in 0..200 {
            self.arrive_all();
            self.now = self.now + Duration::from_millis(50);
            self.tick();
            if self.now.since(T0).as_millis().is_multiple_of(2_500) {
                self.reconcile();
            }
        }
    }

    /// What brokers do every few seconds.
    fn reconcile(&mut self) {
        let all: Vec<u32> = self.partitions.keys().copied().collect();
        all.into_iter().for_each(|number| self.settle(number));
    }

    /// Delivers all messages, and those that follow from them.
    fn arrive_all(&mut self) {
        for _ in 0..100_000 {
            let Some(message) = self.messages.pop() else { return };
            self.arrive(message);
        }
        panic!("messages without end: {:?}", self.messages);
    }

    fn waiting_tasks(&self) -> usize {
        self.rows.values().map(BTreeMap::len).sum()
    }
}

impl Partition {
    fn tick_at(&mut self, now: Time) -> PartitionEffects {
        self.tick(now)
    }
}

fn partitionings() -> impl Strategy<Value = Partitioning> {
    let leaders = prop::option::of(prop::collection::vec(0..4_u64, 4..8));
    (1..6_u32, leaders).prop_map(|(partitions, leaders)| match leaders {
        Some(nodes) => Partitioning::beside(&ShardLeaders { me: 1, nodes }, partitions),
        None => Partitioning::plain(partitions),
    })
}

fn events() -> impl Strategy<Value = Vec<TestEvent>> {
    let index = any::<prop::sample::Index>;
    let event = prop_oneof![
        6 => (0..SHARDS.len(), 1..=5_u8).prop_map(|(shard, priority)| TestEvent::Task { shard, priority }),
        4 => Just(TestEvent::Poll),
        8 => prop::collection::vec(index(), 1..12).prop_map(TestEvent::Arrive),
        2 => index().prop_map(TestEvent::Lose),
        4 => (1..3_000_u64).prop_map(TestEvent::Pass),
        1 => (partitionings(), any::<bool>()).prop_map(|(new, known)| TestEvent::Divide(new, known)),
        1 => index().prop_map(TestEvent::Die),
    ];
    prop::collection::vec(event, 1..120)
}

proptest! {
    /// In the end, no task waits while a poll does, whatever happened before. With enough polls, all tasks
    /// start. The shards ensure that each starts only once.
    #[test]
    fn tasks_and_polls_match_across_partitions_under_random_faults(of in 1..6_u32, events in events()) {
        let mut world = PartitionHarness::new(of);
        for event in events {
            world.happen(event);
        }
        world.rest();
        prop_assert!(world.waiting_tasks() == 0 || world.polls.is_empty(), "{} tasks and {} polls wait", world.waiting_tasks(), world.polls.len());
        for _ in 0..world.waiting_tasks() {
            world.poll();
        }
        world.rest();
        prop_assert_eq!(world.waiting_tasks(), 0, "{} polls wait", world.polls.len());
    }
}

#[test]
fn partitions_with_both_tasks_and_polls_request_no_polls_from_others() {
    let mut world = PartitionHarness::new(4);
    (0..40).for_each(|_| world.poll());
    world.rest();
    let lent = world.lent;
    for n in 0..40 {
        world.happen(TestEvent::Task { shard: n % 4, priority: 3 });
        while let Some(message) = world.messages.pop() {
            assert!(!matches!(message, TestMessage::Want { .. }));
            world.arrive(message);
        }
    }
    assert_eq!((world.waiting_tasks(), world.lent), (0, lent));
}

#[test]
fn single_poll_moves_promptly_to_the_partition_with_tasks() {
    let mut world = PartitionHarness::new(4);
    world.poll();
    world.rest();
    for shard in 0..4 {
        let began = world.now;
        world.happen(TestEvent::Task { shard, priority: 3 });
        while world.waiting_tasks() > 0 {
            world.arrive_all();
            world.now = world.now + Duration::from_millis(1);
            world.tick();
        }
        assert!(world.now.since(began) < Duration::from_millis(20));
        world.arrive_all();
        world.poll();
    }
}

#[test]
fn queue_rate_limit_applies_to_all_partitions_together() {
    let config = crate::QueueConfig { rate: Some(40.0), ..crate::QueueConfig::default() };
    let mut world = PartitionHarness::new(4);
    for (partition, _) in world.partitions.values_mut() {
        partition.queue.configure(T0, Arc::new(config.clone()));
        assert!((partition.queue.status(T0).rate_limit - 40.0).abs() < 1e-9);
    }
    (0..1_000).for_each(|n| world.happen(TestEvent::Task { shard: n % 4, priority: 3 }));
    (0..1_000).for_each(|_| world.poll());
    while world.now < T0 + Duration::from_secs(10) {
        world.arrive_all();
        world.now = world.now + Duration::from_millis(5);
        world.tick();
    }
    // A burst of one second's worth, and ten more seconds.
    let started = 1_000 - world.waiting_tasks();
    assert!((430..=450).contains(&started), "{started}");
}

#[test]
fn partition_with_an_unresponsive_shard_does_not_busy_loop() {
    let mut partition =
        Partition::new(T0, (1, Partitioning::plain(2)), &SHARDS, Arc::default(), RATE_MAX);
    let until = T0 + Duration::from_millis(10);
    let work = partition.with(T0, |q| q.poll(T0, 1, Poller::default(), until));
    for action in work.actions {
        let QueueAction::Read(read) = action else { panic!("{action:?}") };
        partition.with(T0, |queue| queue.backlog_failed(T0, read.shard));
    }
    let mut now = T0;
    for _ in 0..20 {
        let at = partition.next_tick().expect("it has unread shards");
        assert!(at > now, "{at:?} is not after {now:?}");
        now = at;
        partition.tick(now);
    }
    assert!(now.since(T0) > Duration::from_secs(2));
}

#[test]
fn repartitioning_assigns_a_moved_task_by_its_latest_shard() {
    let halves = Partitioning::plain(2);
    let of = |number| SHARDS.into_iter().find(|shard| halves.partition_of(*shard) == number);
    let (here, there) = (of(0).expect("a shard"), of(1).expect("a shard"));
    for (first, last, gone) in [(here, there, vec![there]), (there, here, vec![])] {
        let mut partition =
            Partition::new(T0, (0, Partitioning::WHOLE), &[], Arc::default(), RATE_MAX);
        for shard in [first, last] {
            partition.with(T0, |queue| queue.offer(T0, offer(shard.0, 1, 3, "")));
        }
        assert_eq!(partition.queue.in_memory(), 1);
        let (left, _) = partition.divide(T0, &halves, &[]);
        assert_eq!(partition.queue.in_memory(), 1 - gone.len());
        assert_eq!(left, Handover { offers: Vec::new(), shards: gone.into_iter().collect() });
    }
}
