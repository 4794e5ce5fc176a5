//! Random limits and programs against a plain model, which knows only what workers have started and ended. The messages
//! of different senders arrive in any order.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_execution::{PendingTask, waiting_tasks};
use everspan_proto::{
    command::{Command, ScheduleActivityTaskCommandAttributes, command::Attributes},
    common::{ActivityType, Priority, WorkflowType},
    enums::CommandType,
    workflowservice as api,
};
use everspan_shard::{Effect, call::ShardCall};
use everspan_types::{
    Poller, StartedTask, TaskRef,
    concurrency::{
        ConcurrencyLimit, ConcurrencyLimits, ConcurrencyScope, ConcurrencyState, KnownLimits,
        PermitCount,
    },
    splitmix,
};

use crate::{
    common::{NAMESPACE, command, queue, seconds},
    permits::{CALL, Family, child, completion},
};

const ACTIVITY: &str = "activity";
const TYPES: [&str; 2] = ["Order", "Sync"];
const KEYS: [&str; 3] = ["a", "b", "c"];
/// A fairness key with eight times the weight of the others.
const HEAVY: &str = "heavy";
/// A task queue without workers, and the prefix of the keys of its workflows.
const UNPOLLED: &str = "unpolled";
const PERMITS_MAX: usize = 3;
/// The model fires timers up to this far ahead. Every timeout of the test workflows is longer.
const HORIZON: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
struct Limit {
    /// A workflow type or [`ACTIVITY`]. None for all workflows.
    kind: Option<&'static str>,
    is_by_key: bool,
    permits: usize,
}

impl Limit {
    fn counts(&self, work: &Work) -> bool {
        self.kind.map_or(work.kind != ACTIVITY, |kind| kind == work.kind)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    Waiting,
    Running,
    Ended,
}

/// A workflow or an activity. Its index is its ID, and its order of arrival.
#[derive(Clone, Debug)]
struct Work {
    kind: &'static str,
    key: &'static str,
    priority: i32,
    parent: Option<usize>,
    stage: Stage,
    /// The run and the token of an attempt.
    attempt: Option<(usize, Bytes)>,
    /// How often later work of the same kind and key has overtaken this work.
    passed: usize,
}

struct Model {
    seed: u64,
    random: u64,
    server: Family,
    limits: Vec<Limit>,
    work: Vec<Work>,
    /// Workers take no first task and no activity of this key.
    throttled: Option<&'static str>,
    /// The work that has started since the model was last idle.
    started: Vec<usize>,
    /// The work that workers have tried to start since then. Several workers race for the permits.
    asked: Vec<usize>,
}

impl Model {
    fn new(seed: u64) -> Self {
        let server = Family::new(KnownLimits::None);
        let mut model = Self {
            seed,
            random: seed,
            server,
            limits: Vec::new(),
            work: Vec::new(),
            throttled: None,
            started: Vec::new(),
            asked: Vec::new(),
        };
        let kinds = TYPES.into_iter().chain([ACTIVITY]);
        let mut scopes: Vec<_> = kinds
            .flat_map(|kind| [(Some(kind), true), (Some(kind), false)])
            .chain([(None, true)])
            .collect();
        for _ in 0..2 + model.below(5) {
            let (kind, is_by_key) = scopes.swap_remove(model.below(scopes.len()));
            let permits = 1 + model.below(PERMITS_MAX);
            model.limits.push(Limit { kind, is_by_key, permits });
        }
        model.server = Family::new(model.known_limits(ConcurrencyState::Active));
        model
    }

    /// A model with one limit on all workflows of the first type, plus random limits by key.
    fn with_whole_limit(seed: u64, permits: usize) -> Self {
        let mut model = Self::new(seed);
        model.limits.retain(|limit| limit.is_by_key);
        model.limits.push(Limit { kind: Some(TYPES[0]), is_by_key: false, permits });
        model.server = Family::new(model.known_limits(ConcurrencyState::Active));
        model
    }

    fn known_limits(&self, state: ConcurrencyState) -> KnownLimits {
        let revision = 1 + u64::from(state == ConcurrencyState::Active);
        let mut all = ConcurrencyLimits { revision, ..ConcurrencyLimits::new(NAMESPACE) };
        for (number, &Limit { kind, is_by_key, permits }) in (1..).zip(&self.limits) {
            let scope = match kind {
                Some(ACTIVITY) => {
                    ConcurrencyScope::of(Some("q".into()), None, None, None, is_by_key)
                }
                _ => ConcurrencyScope::of(None, None, kind.map(String::from), None, is_by_key),
            };
            let limit =
                ConcurrencyLimit::new(number, scope.unwrap(), PermitCount::AtMost(permits as u32));
            all.limits.insert(number, Arc::new(ConcurrencyLimit { state, revision, ..limit }));
            all.last_number = number;
        }
        KnownLimits::Some(Arc::new(all))
    }

    fn below(&mut self, bound: usize) -> usize {
        (splitmix::next(&mut self.random) % bound as u64) as usize
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn at(&self, stage: Stage) -> Vec<usize> {
        (0..self.work.len()).filter(|id| self.work[*id].stage == stage).collect()
    }

    fn descends(&self, id: usize, ancestor: usize) -> bool {
        self.work[id]
            .parent
            .is_some_and(|parent| parent == ancestor || self.descends(parent, ancestor))
    }

    /// For each limit of `id`: what runs under it with the same key, and which of those have lent to none of the
    /// others.
    fn gates(&self, id: usize) -> Vec<(Limit, Vec<usize>, Vec<usize>)> {
        let own = &self.work[id];
        let gate = |limit: &Limit| {
            let mut running = self.at(Stage::Running);
            running.retain(|n| {
                limit.counts(&self.work[*n]) && (!limit.is_by_key || self.work[*n].key == own.key)
            });
            let mut working = running.clone();
            working.retain(|one| !running.iter().any(|other| self.descends(*other, *one)));
            (*limit, running, working)
        };
        self.limits.iter().filter(|limit| limit.counts(own)).map(gate).collect()
    }

    fn add(
        &mut self,
        kind: &'static str,
        key: &'static str,
        priority: i32,
        parent: Option<usize>,
    ) -> (String, Option<Priority>) {
        self.work.push(Work {
            kind,
            key,
            priority,
            parent,
            stage: Stage::Waiting,
            attempt: None,
            passed: 0,
        });
        let priority = Priority {
            priority_key: priority,
            fairness_key: key.into(),
            fairness_weight: if key == HEAVY { 8.0 } else { 1.0 },
        };
        ((self.work.len() - 1).to_string(), Some(priority))
    }

    fn start_workflow(&mut self, kind: &'static str, key: &'static str, priority: i32) {
        let (workflow_id, priority) = self.add(kind, key, priority, None);
        let workflow_type = Some(WorkflowType { name: kind.into() });
        self.server.begin(api::StartWorkflowExecutionRequest {
            workflow_id,
            workflow_type,
            task_queue: queue(if key.starts_with(UNPOLLED) { UNPOLLED } else { "q" }),
            priority,
            ..Default::default()
        });
    }

    fn command(
        &mut self,
        parent: usize,
        kind: &'static str,
        key: &'static str,
        priority: i32,
    ) -> Command {
        let (id, priority) = self.add(kind, key, priority, Some(parent));
        if kind != ACTIVITY {
            let mut start = child(&id, kind);
            if let Some(Attributes::StartChildWorkflowExecutionCommandAttributes(a)) =
                &mut start.attributes
            {
                a.priority = priority;
            }
            return start;
        }
        let attributes = ScheduleActivityTaskCommandAttributes {
            activity_id: id,
            activity_type: Some(ActivityType { name: kind.into() }),
            task_queue: queue("q"),
            start_to_close_timeout: seconds(1_000_000),
            priority,
            ..Default::default()
        };
        command(
            CommandType::ScheduleActivityTask,
            Attributes::ScheduleActivityTaskCommandAttributes(attributes),
        )
    }

    /// Closes a run. Its children and its running attempts go on.
    fn close_run(&mut self, id: usize, last: Command) {
        self.server.work(&id.to_string(), vec![last]);
        for work in &mut self.work {
            if (work.parent, work.kind, work.stage) == (Some(id), ACTIVITY, Stage::Waiting) {
                work.stage = Stage::Ended;
            }
        }
    }

    fn continue_as_new(&mut self, id: usize) {
        let attributes =
            Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(Default::default());
        self.close_run(id, command(CommandType::ContinueAsNewWorkflowExecution, attributes));
    }

    fn end(&mut self, id: usize) {
        self.work[id].stage = Stage::Ended;
        let Some((run, task_token)) = self.work[id].attempt.take() else {
            return self.close_run(id, completion());
        };
        let call = api::RespondActivityTaskCompletedRequest { task_token, ..Default::default() }
            .into_call();
        let server = &mut self.server;
        let out = server.runs[run].handle(&mut server.shard, server.now, CALL, call, server.now);
        server.commit(out);
    }

    fn step(&mut self) {
        let (kind, key, priority) =
            (self.pick(&TYPES), self.pick(&KEYS), self.pick(&[1, 3, 3, 3, 5]));
        let running = self.at(Stage::Running);
        let id = (!running.is_empty()).then(|| self.pick(&running));
        match (self.below(12), id) {
            (0, _) => self.throttled = self.throttled.xor(Some(key)),
            (1..=3, _) | (_, None) => self.start_workflow(kind, key, priority),
            (4..=7, Some(id)) if self.work[id].kind != ACTIVITY => {
                let own = self.work[id].key;
                let (kind, key) = (self.pick(&[kind, ACTIVITY]), self.pick(&[key, own, own]));
                let commands =
                    (0..=self.below(4)).map(|_| self.command(id, kind, key, priority)).collect();
                self.server.work(&id.to_string(), commands);
            }
            (8, Some(id)) if self.work[id].kind != ACTIVITY => {
                self.continue_as_new(id);
            }
            (_, Some(id)) => self.end(id),
        }
    }

    /// The task that a broker would hand out next: its run, and its work.
    fn next_task(&self) -> Option<(usize, usize, PendingTask)> {
        let open = self
            .server
            .runs
            .iter()
            .enumerate()
            .filter(|(_, run)| run.state().is_running() && run.is_idle());
        let tasks = open.flat_map(|(at, run)| {
            waiting_tasks(run.state()).into_iter().map(move |task| {
                let id = match &task.task {
                    TaskRef::Activity { scheduled_event_id, .. } => {
                        run.state().activities.get(scheduled_event_id).unwrap().activity_id.as_str()
                    }
                    _ => run.workflow_id(),
                };
                (at, id.parse::<usize>().unwrap(), task)
            })
        });
        tasks
            .filter(|(_, id, _)| self.wants_to_start(*id))
            .min_by_key(|(_, id, task)| (task.priority.key, task.sequence, *id))
    }

    fn wants_to_start(&self, id: usize) -> bool {
        let Work { stage, key, .. } = self.work[id];
        stage == Stage::Waiting && self.throttled != Some(key) && !key.starts_with(UNPOLLED)
    }

    fn record_starts(&mut self, run: usize, effects: Vec<Effect>) {
        for effect in effects {
            let id: usize = match effect {
                Effect::Task(_, Ok(StartedTask::Activity(task))) => {
                    let id: usize = task.activity_id.parse().unwrap();
                    self.work[id].attempt = Some((run, task.task_token));
                    id
                }
                Effect::Task(_, Ok(StartedTask::Workflow(task))) => {
                    let id = self.server.runs[run].workflow_id().to_owned();
                    let task_token = task.decode_events().unwrap().task_token;
                    self.server.call(
                        &id,
                        api::RespondWorkflowTaskCompletedRequest {
                            task_token,
                            ..Default::default()
                        },
                    );
                    id.parse().unwrap()
                }
                _ => continue,
            };
            self.work[id].stage = Stage::Running;
            self.started.push(id);
            for (limit, _, working) in self.gates(id) {
                assert!(working.len() <= limit.permits, "{working:?} exceed {limit:?}");
            }
        }
    }

    /// Performs one event: a timer, a task start or a delivery of messages. Returns false if none is possible.
    fn advance(&mut self) -> bool {
        if self.server.wake_next(Duration::ZERO) {
            return true;
        }
        for run in 0..self.server.runs.len() {
            let server = &mut self.server;
            if let Some(out) = server.runs[run].continue_held_start(&mut server.shard, server.now) {
                let effects = server.commit(out);
                self.record_starts(run, effects);
            }
        }
        let count = self.server.messages.len();
        if (count == 0 || self.below(4) == 0)
            && let Some((run, id, task)) = self.next_task()
        {
            self.asked.push(id);
            let server = &mut self.server;
            let out = server.runs[run].start_task(
                &mut server.shard,
                server.now,
                CALL,
                &task.task,
                &Poller::default(),
            );
            let effects = server.commit(out);
            self.record_starts(run, effects);
        } else if count > 0 {
            let at = self.below(count);
            self.server.deliver_lane_of(at);
        } else {
            return self.server.wake_next(HORIZON);
        }
        true
    }

    /// Runs until the model is idle, checks that all waiting work is rightly held back, and returns the work that has
    /// started.
    fn rest(&mut self) -> Vec<usize> {
        assert!((0..20_000).any(|_| !self.advance()), "no rest under {:?}", self.limits);
        self.server.now = self.server.now + Duration::from_secs(2);
        let started = std::mem::take(&mut self.started);
        let asked = std::mem::take(&mut self.asked);
        for id in (0..self.work.len()).filter(|id| self.wants_to_start(*id)).collect::<Vec<_>>() {
            let (gates, own) = (self.gates(id), &self.work[id]);
            let is_held_back = gates.iter().any(|(limit, running, working)| {
                running.len() >= limit.permits
                    && !working.iter().any(|lender| self.descends(id, *lender))
            });
            assert!(is_held_back, "{id} {own:?} waits beside a free place: {gates:?}");
            let passes = |n: &&usize| {
                let other = &self.work[**n];
                (other.kind, other.key, other.parent) == (own.kind, own.key, own.parent)
                    && (other.priority, **n) > (own.priority, id)
                    && !asked.contains(&id)
            };
            let passed = own.passed + started.iter().filter(passes).count();
            // Several permits go to siblings as they arrive. Under several limits, some are at the last one already.
            let allowed = match gates.as_slice() {
                [(limit, ..)]
                    if limit.permits == 1 || own.parent.is_none() || own.kind == ACTIVITY =>
                {
                    0
                }
                _ => gates.iter().map(|(limit, ..)| limit.permits).sum(),
            };
            assert!(passed <= allowed, "{started:?} pass {id} {own:?}: {gates:?}");
            self.work[id].passed = passed;
        }
        started
    }

    /// Ends one piece of running work. Returns what starts then, or none if nothing ran.
    fn end_any(&mut self) -> Option<Vec<usize>> {
        let running = self.at(Stage::Running);
        let id = (!running.is_empty()).then(|| self.pick(&running))?;
        self.end(id);
        Some(self.rest())
    }
}

impl Drop for Model {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        println!(
            "seed {} at {:?}: {:?}, {:?} throttled",
            self.seed, self.server.now, self.limits, self.throttled
        );
        self.work.iter().enumerate().for_each(|(id, work)| println!("{id} {work:?}"));
        for run in &self.server.runs {
            run.state().permits.iter().for_each(|own| println!("{} {own:?}", run.workflow_id()));
        }
    }
}

/// The seeds to test. Set `EVERSPAN_LIMIT_SEEDS=100..5000` to run others.
fn seeds() -> std::ops::Range<u64> {
    let range = std::env::var("EVERSPAN_LIMIT_SEEDS").unwrap_or_else(|_| "0..100".into());
    let (first, end) = range.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn random_workloads_respect_limits_and_order_without_idle_permits() {
    for mut model in seeds().map(Model::new) {
        for _ in 0..40 {
            model.step();
            model.rest();
        }
        model.throttled = None;
        model.rest();
        while model.end_any().is_some() {}
        assert!(model.at(Stage::Waiting).is_empty());
        let left = model.server.shard.store.table.scan(b"g", b"h", 1, false).unwrap();
        assert!(left.is_empty(), "{left:?}");
    }
}

#[test]
fn a_backlog_delays_neither_another_key_nor_a_higher_priority() {
    for mut model in seeds().step_by(4).map(Model::new) {
        let late = [("c", 3), ("a", 1)];
        for (key, priority) in [("a", 3); 20].into_iter().chain([("b", 3); 20]).chain(late) {
            model.start_workflow(TYPES[0], key, priority);
            model.rest();
        }
        let mut ahead = BTreeMap::new();
        while model.work[40..].iter().any(|work| work.stage == Stage::Waiting) {
            // The oldest ends, so that no key keeps its own permits by chance.
            let oldest = model.at(Stage::Running)[0];
            model.end(oldest);
            for id in model.rest() {
                *ahead.entry(model.work[id].key).or_insert(0) += 1;
            }
        }
        assert!(
            ahead.values().all(|count| *count <= PERMITS_MAX + 1),
            "{ahead:?} under {:?}",
            model.limits
        );
    }
}

#[test]
fn descendants_borrow_permits_of_new_limits_after_closed_runs_are_deleted() {
    for mut model in seeds().step_by(2).map(Model::new) {
        let limits = std::mem::take(&mut model.limits);
        model.server = Family::new(KnownLimits::None);
        model.start_workflow(TYPES[0], "a", 3);
        model.rest();
        let parent = model.below(3);
        for id in 0..=parent {
            model.throttled = (id == parent).then_some("a");
            let count = if id == parent { 4 } else { 1 };
            for _ in 0..count {
                let start = model.command(id, TYPES[0], "a", 3);
                model.server.work(&id.to_string(), vec![start]);
                model.rest();
            }
        }
        let ends = model.below(2) == 0;
        for id in 0..=parent {
            if ends && id > 0 {
                model.end(id);
            } else {
                model.continue_as_new(id);
                model.rest();
                model.server.work(&id.to_string(), Vec::new());
            }
            model.rest();
        }
        model.server.runs.retain(|run| run.state().is_running());
        (model.limits, model.throttled) = (limits, None);
        for state in [ConcurrencyState::Counting, ConcurrencyState::Active] {
            model.server.set_limits(model.known_limits(state));
        }
        model.rest();
        while let Some(id) = model.at(Stage::Running).pop().filter(|id| *id > parent) {
            model.end(id);
            model.rest();
        }
        assert!(model.at(Stage::Waiting).is_empty());
    }
}

#[test]
fn lower_priority_overtakes_a_key_only_if_key_is_at_its_limit() {
    for seed in seeds().step_by(2) {
        let mut model = Model::with_whole_limit(seed, 1 + seed as usize % PERMITS_MAX);
        for _ in 0..18 {
            let (key, priority) = model.pick(&[("a", 1), ("b", 3), ("c", 5)]);
            model.start_workflow(TYPES[0], key, priority);
            model.rest();
        }
        while let Some(started) = model.end_any() {
            for id in model.at(Stage::Waiting) {
                let is_passed =
                    started.iter().any(|n| model.work[*n].priority > model.work[id].priority);
                let is_at_limit = model
                    .gates(id)
                    .iter()
                    .any(|(limit, running, _)| limit.is_by_key && running.len() >= limit.permits);
                assert!(is_at_limit || !is_passed, "{started:?} pass {id}");
            }
        }
    }
}

#[test]
fn key_at_its_own_limit_keeps_its_fairness_weight() {
    for mut model in seeds().step_by(5).map(|seed| Model::with_whole_limit(seed, 1)) {
        for key in [HEAVY; 22].into_iter().chain(["a", "b"].repeat(5)) {
            model.start_workflow(TYPES[0], key, 3);
            model.rest();
        }
        let started: Vec<usize> = (0..20).flat_map(|_| model.end_any().unwrap()).collect();
        let heavy = started.iter().filter(|id| model.work[**id].key == HEAVY).count();
        assert!((15..=17).contains(&heavy), "{started:?}");
    }
}

#[test]
fn task_queue_without_workers_delays_other_work_once_not_once_per_limit_key() {
    let keys: Vec<&str> = (0..40).map(|n| &*format!("{UNPOLLED} {n}").leak()).collect();
    for seed in seeds().step_by(5) {
        let mut model = Model::with_whole_limit(seed, 1 + seed as usize % PERMITS_MAX);
        let deadline = model.server.now + Duration::from_secs(2);
        keys.iter().for_each(|key| model.start_workflow(TYPES[0], key, 3));
        model.start_workflow(TYPES[0], "a", 5);
        while model.started.is_empty() {
            assert!(model.advance() && model.server.now < deadline);
        }
    }
}
