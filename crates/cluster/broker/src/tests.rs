//! Tests of whole queues, with sorted maps in place of shards.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use everspan_types::{
    NamespaceId, Offer, Poller, Priority, QueueKey, RunId, ShardId, StartedTask, TaskKind, TaskRef,
    Time,
};

use crate::{
    BacklogPage, BacklogPosition, Lane, Queue, QueueConfig,
    queue::{OFFERS_MAX, QueueAction, StartOutcome},
};

pub(crate) const T0: Time = Time::from_millis(1_700_000_000_000);
pub(crate) const RATE_MAX: f64 = 1e6;

fn key() -> QueueKey {
    QueueKey {
        namespace: NamespaceId(RunId::FIRST.0),
        kind: TaskKind::Activity,
        name: "queue".into(),
    }
}

pub(crate) fn offer(shard: u32, n: u64, priority: u8, fairness_key: &str) -> Offer {
    Offer {
        queue: key(),
        shard: ShardId(shard),
        workflow_id: String::new(),
        run_id: RunId::FIRST,
        task: TaskRef::Activity { scheduled_event_id: n as i64, stamp: 1 },
        sequence: (T0 + Duration::from_micros(n)).as_nanos(),
        priority: Priority {
            key: priority,
            fairness_key: fairness_key.into(),
            ..Priority::default()
        },
        sticky: false,
    }
}

fn number(offer: &Offer) -> i64 {
    match offer.task {
        TaskRef::Activity { scheduled_event_id, .. } => scheduled_event_id,
        _ => 0,
    }
}

fn task() -> StartedTask {
    StartedTask::Activity(Box::default())
}

/// A queue and its shards. Runs actions at once.
struct QueueHarness {
    now: Time,
    queue: Queue,
    rows: BTreeMap<ShardId, BTreeMap<BacklogPosition, Offer>>,
    next_poll: u64,
    /// Tasks in the order of their start.
    started: Vec<Offer>,
    empty: usize,
    sticky_back: Vec<Offer>,
    answers: Vec<StartedTask>,
    stale: HashSet<i64>,
    most_in_memory: usize,
    rows_read: usize,
}

impl QueueHarness {
    fn new(shards: u32) -> Self {
        Self::with(shards, QueueConfig::default())
    }

    fn with(shards: u32, config: QueueConfig) -> Self {
        let ids: Vec<ShardId> = (1..=shards).map(ShardId).collect();
        Self {
            now: T0,
            queue: Queue::new(T0, &ids, Arc::new(config), RATE_MAX),
            rows: ids.into_iter().map(|id| (id, BTreeMap::new())).collect(),
            next_poll: 0,
            started: Vec::new(),
            empty: 0,
            sticky_back: Vec::new(),
            answers: Vec::new(),
            stale: HashSet::new(),
            most_in_memory: 0,
            rows_read: 0,
        }
    }

    /// Stores a task without offering it.
    fn store(&mut self, offer: Offer) {
        let rows = self.rows.get_mut(&offer.shard).expect("a shard");
        rows.insert(BacklogPosition::of(&offer), offer);
    }

    fn offer(&mut self, offer: Offer) {
        self.store(offer.clone());
        let actions = self.queue.offer(self.now, offer);
        self.act(actions);
    }

    fn poll_as(&mut self, poller: Poller) {
        self.next_poll += 1;
        let deadline = self.now + Duration::from_secs(60);
        let actions = self.queue.poll(self.now, self.next_poll, poller, deadline);
        self.act(actions);
    }

    fn poll(&mut self) {
        self.poll_as(Poller { identity: "worker".into(), ..Poller::default() });
    }

    fn tick(&mut self, after: Duration) {
        self.now = self.now + after;
        let actions = self.queue.tick(self.now);
        self.act(actions);
    }

    fn act(&mut self, actions: Vec<QueueAction>) {
        let mut actions: VecDeque<QueueAction> = actions.into();
        while let Some(action) = actions.pop_front() {
            let more = match action {
                QueueAction::Start { match_id, offer, .. } => {
                    let rows = self.rows.get_mut(&offer.shard).expect("a shard");
                    let is_there =
                        rows.remove(&BacklogPosition::of(&offer)).is_some() || offer.sequence == 0;
                    let outcome = if is_there && !self.stale.contains(&number(&offer)) {
                        self.started.push(offer);
                        StartOutcome::Task(task())
                    } else {
                        StartOutcome::Stale
                    };
                    self.queue.started(self.now, match_id, outcome)
                }
                QueueAction::Answer { task: None, .. } => {
                    self.empty += 1;
                    Vec::new()
                }
                QueueAction::Answer { task: Some(task), .. } => {
                    self.answers.push(task);
                    Vec::new()
                }
                QueueAction::Read(read) => {
                    let page = self.read(read.shard, &read.lanes, read.lane_scan, read.lane_limit);
                    self.rows_read += page.offers.len();
                    self.queue.backlog(self.now, read.shard, page)
                }
                QueueAction::StickyUnavailable(offer) => {
                    // The task now waits in another queue.
                    self.rows
                        .get_mut(&offer.shard)
                        .expect("a shard")
                        .remove(&BacklogPosition::of(&offer));
                    self.sticky_back.push(offer);
                    Vec::new()
                }
            };
            actions.extend(more);
            self.most_in_memory = self.most_in_memory.max(self.queue.in_memory());
        }
    }

    /// Reads like a shard, simplified.
    fn read(
        &self,
        shard: ShardId,
        lanes: &[BacklogPosition],
        lane_scan: Option<BacklogPosition>,
        lane_limit: usize,
    ) -> BacklogPage {
        let rows = &self.rows[&shard];
        let mut page = BacklogPage::default();
        let mut lane = |from: BacklogPosition| {
            let mut in_lane = rows.range(from..).take_while(|(p, _)| p.lane == from.lane);
            page.offers.extend(in_lane.by_ref().take(lane_limit).map(|(_, o)| o.clone()));
            page.more.extend(in_lane.next().map(|(p, _)| *p));
        };
        lanes.iter().for_each(|from| lane(*from));
        let mut from = lane_scan;
        let mut seen = 0;
        while let Some(at) = from {
            let Some((first, _)) = rows.range(at..).next() else {
                from = None;
                break;
            };
            if seen == 31 {
                break;
            }
            seen += 1;
            lane(*first);
            let next = Lane { lane: first.lane.lane + 1, ..first.lane };
            from = Some(BacklogPosition::start_of(next));
        }
        page.lane_scan = from;
        page
    }

    fn numbers(&self) -> Vec<i64> {
        self.started.iter().map(number).collect()
    }
}

#[test]
fn backlog_rows_read_barely_grow_with_shard_count() {
    let rows_read = |shards: u32| {
        let mut world = QueueHarness::new(shards);
        (1..=45_000).for_each(|n| world.store(offer(n as u32 % shards + 1, n, 3, "")));
        (0..12_500).for_each(|_| world.poll());
        assert_eq!(world.numbers(), (1..=12_500).collect::<Vec<_>>());
        world.rows_read
    };
    let (few, many) = (rows_read(4), rows_read(48));
    assert!(many * 10 <= few * 12, "{few} rows with 4 shards, {many} with 48");
}

#[test]
fn tasks_are_dispatched_by_priority_then_by_time() {
    let mut world = QueueHarness::new(2);
    for (n, priority) in [(1, 3), (2, 5), (3, 1), (4, 3), (5, 1)] {
        world.offer(offer(n as u32 % 2 + 1, n, priority, ""));
    }
    for _ in 0..5 {
        world.poll();
    }
    assert_eq!(world.numbers(), [3, 5, 1, 4, 2]);
}

#[test]
fn query_task_is_retried_when_its_shard_is_unavailable() {
    let shard = ShardId(1);
    let mut queue = Queue::new(T0, &[shard], Arc::default(), 1e6);
    let mut query = offer(1, 1, 3, "");
    (query.sequence, query.task) = (0, TaskRef::Query { query_id: 7 });
    assert_eq!(queue.offer(T0, query.clone()), []);
    // The shard's backlog is empty: it has no row for the query.
    let start = |queue: &mut Queue, now: Time, actions: Vec<QueueAction>| {
        let read = |action: &QueueAction| matches!(action, QueueAction::Read(_));
        let mut all = actions;
        while let Some(at) = all.iter().position(read) {
            all.remove(at);
            all.extend(queue.backlog(now, shard, BacklogPage::default()));
        }
        match &all[..] {
            [QueueAction::Start { match_id, offer, .. }] => (*match_id, offer.clone()),
            other => panic!("{other:?}"),
        }
    };
    let polled = queue.poll(T0, 1, Poller::default(), T0 + Duration::from_secs(60));
    let (first, _) = start(&mut queue, T0, polled);
    let after = queue.started(T0, first, StartOutcome::Unavailable);
    assert!(!after.iter().any(|action| matches!(action, QueueAction::Start { .. })));
    let again = queue.next_tick().expect("it is tried again");
    let ticked = queue.tick(again);
    let (_, offered) = start(&mut queue, again, ticked);
    assert_eq!(offered, query);
}

#[test]
fn fairness_keys_are_served_in_proportion_to_their_weights() {
    let mut world = QueueHarness::new(1);
    for n in 1..=400 {
        for (at, key, weight) in [(0, "heavy", 3_000), (1_000, "light", 1_000)] {
            let mut offer = offer(1, n + at, 3, key);
            offer.priority.fairness_weight = weight;
            world.offer(offer);
        }
    }
    for _ in 0..200 {
        world.poll();
    }
    let heavy = world.started.iter().filter(|o| o.priority.fairness_key == "heavy").count();
    assert!((148..=152).contains(&heavy), "{heavy} of 200");
}

#[test]
fn configured_fairness_weights_override_task_weights() {
    let config =
        QueueConfig { weights: BTreeMap::from([("b".to_owned(), 9.0)]), ..QueueConfig::default() };
    let mut world = QueueHarness::with(1, config);
    for n in 1..=200 {
        world.offer(offer(1, n, 3, "a"));
        world.offer(offer(1, n + 1_000, 3, "b"));
    }
    for _ in 0..100 {
        world.poll();
    }
    let b = world.started.iter().filter(|o| o.priority.fairness_key == "b").count();
    assert!((88..=92).contains(&b), "{b} of 100");
}

#[test]
fn new_fairness_key_does_not_wait_for_another_keys_backlog() {
    let mut world = QueueHarness::new(3);
    // More tasks than fit into memory, over all shards.
    for n in 1..=(OFFERS_MAX as u64 * 3) {
        world.offer(offer(n as u32 % 3 + 1, n, 3, "crowd"));
    }
    for _ in 0..50 {
        world.poll();
    }
    world.offer(offer(1, 1_000_000, 3, "newcomer"));
    world.offer(offer(2, 1_000_001, 1, "crowd"));
    for _ in 0..4 {
        world.poll();
    }
    let late = &world.numbers()[50..];
    assert_eq!(late[0], 1_000_001);
    assert!(late.contains(&1_000_000), "{late:?}");
}

#[test]
fn backlog_larger_than_memory_is_dispatched_completely_and_in_order() {
    let mut world = QueueHarness::new(3);
    let count = OFFERS_MAX as u64 * 3;
    // A fixed shuffle: 7,919 is prime to the count.
    for n in 0..count {
        let n = n * 7_919 % count + 1;
        let offer = offer(n as u32 % 3 + 1, n, (n % 5 + 1) as u8, "");
        // The queue learns of half of them before the first poll, and of the others only by reading.
        if n.is_multiple_of(2) { world.store(offer) } else { world.offer(offer) }
    }
    for _ in 0..count {
        world.poll();
    }
    let mut expected: Vec<(u8, u64)> = (1..=count).map(|n| ((n % 5 + 1) as u8, n)).collect();
    expected.sort_unstable();
    let got: Vec<(u8, u64)> =
        world.started.iter().map(|o| (o.priority.key, number(o) as u64)).collect();
    assert_eq!(got.len(), expected.len());
    assert!(got == expected, "order differs");
    assert!(world.most_in_memory <= OFFERS_MAX);
}

#[test]
fn fairness_keys_are_served_evenly_when_the_backlog_exceeds_memory() {
    let mut world = QueueHarness::new(2);
    let (keys, each) = (500u64, 60u64);
    for n in 0..keys * each {
        world.store(offer(n as u32 % 2 + 1, n + 1, 3, &format!("key-{}", n / each)));
    }
    // Start a third of all tasks: each key should get about a third of its own.
    for _ in 0..keys * each / 3 {
        world.poll();
    }
    let mut by_key: HashMap<&str, u64> = HashMap::new();
    for offer in &world.started {
        *by_key.entry(&offer.priority.fairness_key).or_default() += 1;
    }
    // The few keys that share a lane with another may have to wait.
    let third = each / 3 - 4..=each / 3 + 4;
    let fair = by_key.values().filter(|n| third.contains(n)).count() as u64;
    assert!(fair >= keys - 10, "{fair} of {keys}");
    for _ in 0..keys * each {
        world.poll();
    }
    assert_eq!(world.started.len() as u64, keys * each);
}

#[test]
fn rate_limit_is_enforced_and_the_api_setting_overrides_workers() {
    let mut world = QueueHarness::new(1);
    for n in 1..=1_000 {
        world.offer(offer(1, n, 3, ""));
    }
    let poller = || Poller { tasks_per_second_max: Some(10.0), ..Poller::default() };
    for _ in 0..200 {
        world.poll_as(poller());
    }
    assert_eq!(world.started.len(), 11);
    for _ in 0..50 {
        world.tick(Duration::from_millis(100));
    }
    assert_eq!(world.started.len(), 61);
    assert!(world.queue.status(world.now).is_rate_limited);
    assert!(world.queue.is_handing_out(), "the next one goes soon");
    let pause = QueueConfig { rate: Some(0.0), ..QueueConfig::default() };
    let actions = world.queue.configure(world.now, Arc::new(pause));
    world.act(actions);
    world.tick(Duration::from_secs(30));
    assert_eq!(world.started.len(), 61);
    assert_eq!(world.queue.next_tick(), Some(T0 + Duration::from_secs(60)));
    assert!(!world.queue.is_handing_out(), "none goes");
    let open = QueueConfig { rate: Some(1_000.0), ..QueueConfig::default() };
    let actions = world.queue.configure(world.now, Arc::new(open));
    world.act(actions);
    assert_eq!(world.started.len(), 200);
    assert_eq!(world.queue.status(world.now).rate_limit, 1_000.0);
}

#[test]
fn rate_limited_fairness_key_does_not_block_other_keys() {
    let config = QueueConfig { fairness_key_rate: Some(5.0), ..QueueConfig::default() };
    let mut world = QueueHarness::with(1, config);
    for n in 1..=100 {
        world.offer(offer(1, n, 3, "busy"));
    }
    for _ in 0..50 {
        world.poll();
    }
    assert_eq!(world.started.len(), 6);
    world.offer(offer(1, 500, 3, "other"));
    assert_eq!(world.numbers().last(), Some(&500));
    for _ in 0..20 {
        world.tick(Duration::from_millis(100));
    }
    assert_eq!(world.started.len(), 17);
}

#[test]
fn stale_task_consumes_neither_a_poll_nor_rate_limit() {
    let mut world = QueueHarness::new(1);
    world.stale = (1..=50).collect();
    for n in 1..=60 {
        world.offer(offer(1, n, 3, ""));
    }
    let poller = || Poller { tasks_per_second_max: Some(5.0), ..Poller::default() };
    for _ in 0..5 {
        world.poll_as(poller());
    }
    assert_eq!(world.numbers(), [51, 52, 53, 54, 55]);
}

#[test]
fn task_resubmitted_while_its_stale_copy_is_being_started_is_still_dispatched() {
    let mut harness = QueueHarness::new(1);
    harness.poll();
    // This offer's change is never committed. The next leader schedules the same task.
    let actions = harness.queue.offer(T0, offer(1, 5, 3, ""));
    let [QueueAction::Start { match_id, .. }] = actions[..] else { panic!("{actions:?}") };
    harness.offer(offer(1, 5, 3, ""));
    let actions = harness.queue.started(T0, match_id, StartOutcome::Stale);
    harness.act(actions);
    assert_eq!(harness.numbers(), [5]);
}

#[test]
fn task_submitted_twice_is_queued_once_with_its_latest_shard() {
    let mut harness = QueueHarness::new(2);
    harness.poll();
    harness.tick(Duration::from_secs(60));
    harness.offer(offer(1, 5, 3, "tenant"));
    harness.offer(offer(2, 5, 3, "tenant"));
    assert_eq!(harness.queue.in_memory(), 1);
    harness.poll();
    assert_eq!(harness.started, [offer(2, 5, 3, "tenant")]);
}

#[test]
fn sticky_tasks_return_to_their_shard_when_nobody_polls() {
    let mut world = QueueHarness::new(1);
    let sticky = |n| Offer { sticky: true, ..offer(1, n, 3, "") };
    world.offer(sticky(1));
    assert_eq!(world.sticky_back.len(), 1, "nobody ever polled");
    world.poll();
    world.tick(Duration::from_secs(60));
    assert_eq!(world.empty, 1);
    world.poll();
    world.offer(sticky(2));
    assert_eq!(world.numbers(), [2]);
    world.offer(sticky(3));
    assert_eq!(world.sticky_back.len(), 1, "polled a moment ago");
    let at = world.queue.next_tick().expect("a tick");
    assert_eq!(at, world.now + Duration::from_secs(10));
    world.tick(Duration::from_secs(10));
    assert_eq!(world.sticky_back.len(), 2);
    world.offer(sticky(4));
    assert_eq!(world.sticky_back.len(), 3, "at once");
}

#[test]
fn worker_shutdown_ends_its_polls_with_empty_replies() {
    let mut world = QueueHarness::new(1);
    let poller = |key: &str| Poller {
        identity: key.into(),
        worker_instance_key: key.into(),
        ..Poller::default()
    };
    world.poll_as(poller("a"));
    world.poll_as(poller("b"));
    world.poll_as(poller("a"));
    let actions = world.queue.shut_down("a", "a");
    world.act(actions);
    assert_eq!(world.empty, 2);
    let status = world.queue.status(world.now);
    assert_eq!(status.pollers.iter().map(|p| &*p.identity).collect::<Vec<_>>(), ["b"]);
    world.offer(offer(1, 1, 3, ""));
    assert_eq!(world.answers.len(), 1);
}

#[test]
fn poller_scaling_advises_down_after_long_waits_and_up_for_old_tasks() {
    let delta = |task: &StartedTask| match task {
        StartedTask::Activity(task) => {
            task.poller_scaling_decision.as_ref().map(|d| d.poll_request_delta_suggestion)
        }
        StartedTask::Workflow(_) | StartedTask::Nexus(_) => None,
    };
    let mut world = QueueHarness::new(1);
    world.poll();
    world.tick(Duration::from_secs(2));
    world.offer(offer(1, 1, 3, ""));
    assert_eq!(delta(&world.answers[0]), Some(-1), "it waited for two seconds");
    for n in 2..=5 {
        world.offer(offer(1, n, 3, ""));
    }
    world.tick(Duration::from_secs(1));
    world.poll();
    assert_eq!(delta(&world.answers[1]), Some(1), "tasks wait for a second");
    assert_eq!(world.numbers().len(), 2);
}

#[test]
fn failed_backlog_read_is_retried_without_blocking_other_shards() {
    let shards = [ShardId(1), ShardId(2)];
    let mut queue = Queue::new(T0, &shards, Arc::default(), RATE_MAX);
    let actions = queue.poll(T0, 1, Poller::default(), T0 + Duration::from_secs(60));
    assert_eq!(actions.len(), 2);
    assert!(queue.backlog_failed(T0, ShardId(1)).is_empty());
    let page = BacklogPage { offers: vec![offer(2, 1, 3, "")], ..BacklogPage::default() };
    let actions = queue.backlog(T0, ShardId(2), page);
    assert!(matches!(&actions[..], [QueueAction::Start { .. }]));
    queue.poll(T0, 2, Poller::default(), T0 + Duration::from_secs(60));
    let at = queue.next_tick().expect("a tick");
    assert_eq!(at, T0 + Duration::from_millis(500));
    let actions = queue.tick(at);
    assert!(matches!(&actions[..], [QueueAction::Read(read)] if read.shard == ShardId(1)));
    // The shard may look for a leader for seconds. Tasks of other shards start meanwhile.
    let actions = queue.offer(at, offer(2, 2, 3, ""));
    assert!(matches!(&actions[..], [QueueAction::Start { .. }]));
}

#[test]
fn worker_that_evicted_a_run_is_preferred_once_for_its_next_task() {
    let mut queue = Queue::new(T0, &[], Arc::default(), RATE_MAX);
    for (id, worker) in (1..).zip(["a", "b", "c", "a", "a", "b"]) {
        let poller = Poller { worker_instance_key: worker.into(), ..Poller::default() };
        queue.poll(T0, id, poller, Time::MAX);
    }
    for worker in ["a", "a", "b", "b"] {
        let actions = queue.offer(T0, offer(1, 1, 3, ""));
        let [QueueAction::Start { match_id, poller, .. }] = &actions[..] else {
            panic!("{actions:?}")
        };
        assert_eq!(poller.worker_instance_key, worker);
        let mut eviction = Box::<everspan_types::PolledWorkflowTask>::default();
        eviction.response.started_event_id = crate::EVICTION_EVENT_ID;
        queue.started(T0, *match_id, StartOutcome::Task(StartedTask::Workflow(eviction)));
    }
}

#[test]
fn queries_go_in_order_of_arrival_and_alternate_with_older_stored_tasks() {
    let mut harness = QueueHarness::new(1);
    (1..=3).for_each(|n| harness.offer(offer(1, n, 3, "")));
    for query_id in [9, 7, 8, 7, 6, 5] {
        harness.now = harness.now + Duration::from_millis(1);
        let query = Offer { sequence: 0, task: TaskRef::Query { query_id }, ..offer(1, 0, 3, "") };
        harness.offer(query.clone());
        harness.rows.values_mut().for_each(|rows| drop(rows.remove(&BacklogPosition::of(&query))));
    }
    harness.offer(offer(1, 1_000_000, 3, ""));
    let mut order = Vec::new();
    for poll_id in 100..109 {
        let mut actions = harness.queue.poll(harness.now, poll_id, Poller::default(), Time::MAX);
        if let [QueueAction::Read(read)] = &actions[..] {
            let offers = harness.rows[&read.shard].values().cloned().collect();
            actions = harness.queue.backlog(
                harness.now,
                read.shard,
                BacklogPage { offers, ..BacklogPage::default() },
            );
        }
        let [QueueAction::Start { offer, .. }] = &actions[..] else { panic!("{actions:?}") };
        order.push(match offer.task {
            TaskRef::Query { query_id } => format!("q{query_id}"),
            _ => number(offer).to_string(),
        });
    }
    assert_eq!(order.join(" "), "q9 1 q7 2 q8 3 q6 q5 1000000");
}
