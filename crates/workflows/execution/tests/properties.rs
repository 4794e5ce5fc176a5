//! Property tests over random input sequences for a run. After every step, the history folds back to the state, the
//! rows decode to the state, and the offers match the waiting tasks in the state. A refused input changes nothing.

#![allow(clippy::unwrap_used, missing_docs)]

mod commands;
mod moves;
mod nexus;
mod operations;
mod permits;
mod steps;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
    time::Duration,
};

use commands::messages;
use everspan_execution::{
    ActivityRef, Ctx, Start, State, TaskChange, Transaction, Transition,
    convert::proto_duration,
    fold,
    message::{Body, Message},
    next_deadline, start,
    state::{Parent, Root, nexus::Phase, versioning::InheritedVersion},
};
use everspan_proto::{
    common::{RetryPolicy, WorkflowType},
    enums::WorkflowTaskFailedCause,
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
    history::HistoryEvent,
    taskqueue::{StickyExecutionAttributes, TaskQueue},
    workflowservice as api,
};
use everspan_types::{
    Limits, NamespaceId, Poller, Result, Routing, RunId, TaskKind, TaskRef, TaskToken, Time,
    concurrency::KnownLimits, retention::Retention,
};
use permits::Gates;
use proptest::prelude::*;
use steps::{CommandDraft, Step, step};

fn ctx(now: Time, limits: &Limits) -> Ctx<'_> {
    static ROUTING: LazyLock<Routing> = LazyLock::new(Routing::default);
    let endpoints = nexus::endpoints(now);
    let concurrency = &KnownLimits::None;
    Ctx {
        now,
        limits,
        retention: Retention::default(),
        principal: None,
        protocol: everspan_types::wire::PROTOCOL,
        concurrency,
        endpoints,
        routing: &ROUTING,
    }
}

/// A run with all data that a store would have.
struct Model {
    now: Time,
    limits: Limits,
    state: State,
    history: Vec<HistoryEvent>,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    offers: Vec<(TaskKind, TaskRef, String)>,
    token: Option<TaskToken>,
    activity_tokens: BTreeMap<i64, TaskToken>,
    /// Messages without an answer yet.
    messages: Vec<Message>,
    gates: Gates,
}

impl Model {
    fn new() -> Self {
        Self::with_limits(KnownLimits::None)
    }

    fn with_limits(concurrency: KnownLimits) -> Self {
        let limits = Limits {
            buffered_events_max: 5,
            updates_in_flight_max: 4,
            updates_max: 6,
            ..Limits::default()
        };
        let now = Time::from_millis(1_700_000_000_000);
        let request = api::StartWorkflowExecutionRequest {
            workflow_id: "w".into(),
            request_id: "r".into(),
            task_queue: Some(TaskQueue { name: "q".into(), ..TaskQueue::default() }),
            workflow_run_timeout: Some(proto_duration(Duration::from_secs(300))),
            retry_policy: Some(RetryPolicy { maximum_attempts: 2, ..RetryPolicy::default() }),
            workflow_type: Some(WorkflowType { name: "w".into() }),
            priority: (concurrency != KnownLimits::None).then(|| {
                everspan_proto::common::Priority {
                    fairness_key: "key".into(),
                    ..Default::default()
                }
            }),
            ..Default::default()
        };
        let begin = Start {
            namespace: NamespaceId(uuid::Uuid::nil()),
            run_id: RunId(uuid::Uuid::from_u128(1)),
            request: &request,
            signal: None,
            parent: Some((
                Parent {
                    namespace: NamespaceId(uuid::Uuid::nil()),
                    namespace_name: "n".into(),
                    workflow_id: "parent".into(),
                    run_id: RunId(uuid::Uuid::from_u128(2)),
                    initiated_event_id: 5,
                },
                Root { workflow_id: "root".into(), run_id: "r".into() },
            )),
            chain: None,
            inherited: InheritedVersion::default(),
            time_skipping: None,
        };
        let (state, t) =
            start(Ctx { concurrency: &concurrency, ..ctx(now, &limits) }, begin).unwrap();
        let mut model = Self {
            now,
            limits,
            state,
            history: Vec::new(),
            rows: BTreeMap::new(),
            offers: Vec::new(),
            token: None,
            activity_tokens: BTreeMap::new(),
            messages: Vec::new(),
            gates: Gates::new(concurrency),
        };
        model.keep(t);
        model
    }

    fn transact<T>(&mut self, decide: impl FnOnce(&mut Transaction<'_>) -> Result<T>) -> Option<T> {
        let before = self.state.clone();
        let limits = self.limits.clone();
        let started = self.history.first().cloned().map(Arc::new);
        let concurrency = &self.gates.limits.clone();
        let ctx = Ctx { concurrency, ..ctx(self.now, &limits) };
        let mut tx = Transaction::new(&mut self.state, ctx).with_first_event(started);
        match decide(&mut tx) {
            Ok(value) => {
                let t = tx.finish();
                self.keep(t);
                Some(value)
            }
            Err(_) => {
                drop(tx);
                assert_eq!(before, self.state, "a refused input changed the state");
                None
            }
        }
    }

    fn keep(&mut self, mut t: Transition) {
        let next = t.next.take();
        if t.closed {
            let is_reported = t.messages.iter().any(|m| matches!(m.body, Body::ChildClosed { .. }));
            assert_eq!(is_reported, next.is_none(), "the parent hears of the last run's close");
        }
        self.gates.take(&mut t.messages);
        self.messages.append(&mut t.messages);
        for event in &t.events {
            let expected = self.history.last().map_or(1, |e| e.event_id + 1);
            assert_eq!(event.event_id, expected, "event IDs have no gaps");
            self.history.push(event.clone());
        }
        for change in t.tasks {
            let key = |p: &everspan_execution::PendingTask| {
                (p.kind, p.task.clone(), format!("{}/{}", p.queue, p.sequence))
            };
            match change {
                TaskChange::Keep(task) => assert!(self.offers.contains(&key(&task))),
                TaskChange::Add(task) => self.offers.push(key(&task)),
                TaskChange::Remove(task) => {
                    let key = key(&task);
                    let at = self.offers.iter().position(|o| *o == key);
                    self.offers.remove(at.expect("only an offer that stands is withdrawn"));
                }
            }
        }
        if t.is_soft {
            assert!(t.events.is_empty() && !t.closed);
            return self.check();
        }
        for (key, value) in self.state.take_changed_rows() {
            match value {
                Some(value) => drop(self.rows.insert(key, value)),
                None => drop(self.rows.remove(&key)),
            }
        }
        self.check();
        if let Some(next) = next {
            assert_eq!(self.state.info.new_run_id, next.state.info.run_id.to_string());
            assert_eq!(self.state.info.first_run_id, next.state.info.first_run_id);
            let (now, limits) = (self.now, self.limits.clone());
            *self = Self {
                now,
                limits,
                state: next.state,
                history: Vec::new(),
                rows: BTreeMap::new(),
                offers: Vec::new(),
                token: None,
                activity_tokens: BTreeMap::new(),
                messages: Vec::new(),
                gates: self.gates.clone(),
            };
            self.keep(next.transition);
        }
    }

    fn check(&self) {
        let held = self.state.buffered.values().map(|b| &b.0);
        let folded = fold::replay(&self.history, held);
        assert_eq!(fold::durable(&folded), fold::durable(&self.state), "history == state");
        let read =
            State::from_rows(self.rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice()))).unwrap();
        let mut stored = self.state.stored_state();
        // A soft change may have left these.
        stored.info.workflow_task_stamp = read.info.workflow_task_stamp;
        stored.info.sticky.clone_from(&read.info.sticky);
        assert_eq!(read, stored, "rows == state");
        if self.skips_time() {
            let next = next_deadline(&self.state);
            assert!(
                next.is_none_or(|at| at <= self.now),
                "time goes ahead of a run that waits for it"
            );
        }
        if !self.state.is_running() {
            assert!(self.state.registry.is_idle(), "a closed run has no updates in flight");
        } else if !self.state.registry.is_idle() && !self.state.is_paused() {
            let task = self.state.info.workflow_task.is_some();
            assert!(task, "an update on its way has a workflow task to travel on");
        }
        let accepted = self.state.updates.values().filter(|u| u.completed_event_id == 0).count();
        assert!(self.state.registry.len() + accepted <= self.limits.updates_in_flight_max);
        let mut expected = Vec::new();
        if self.state.is_running() {
            if let Some(t) = self.state.info.workflow_task.as_ref().filter(|t| !t.is_started())
                && let Some(since) = self.offered_since(0, t.scheduled_time)
            {
                let (scheduled_event_id, stamp) = (t.scheduled_event_id, t.stamp);
                let task = TaskRef::Workflow { scheduled_event_id, stamp };
                expected.push((TaskKind::Workflow, task, format!("{}/{since}", t.queue)));
            }
            for a in self.state.activities.values().filter(|a| a.is_offered()) {
                let (scheduled_event_id, stamp) = (a.scheduled_event_id, a.stamp);
                let task = TaskRef::Activity { scheduled_event_id, stamp };
                if let Some(since) =
                    self.offered_since(scheduled_event_id, a.attempt_scheduled_time)
                {
                    expected.push((TaskKind::Activity, task, format!("{}/{since}", a.task_queue)));
                }
            }
            for o in self.state.nexus.values() {
                let Some(Phase::Offered { since, endpoint, .. }) = o.request().map(|r| &r.phase)
                else {
                    continue;
                };
                let task = TaskRef::Nexus {
                    namespace: self.state.info.namespace,
                    scheduled_event_id: o.scheduled_event_id,
                    stamp: o.stamp,
                };
                let position =
                    format!("{}/{}", endpoint.queue, self.state.wall_clock(*since).as_nanos());
                expected.push((TaskKind::Nexus, task, position));
            }
            let progress =
                self.state.info.workflow_task.is_some() || self.state.buffered.is_empty();
            if self.state.is_paused() {
                let task = self.state.info.workflow_task.as_ref();
                assert!(task.is_none_or(|t| t.is_started()), "a paused run offers no task");
                assert!(self.state.activities.values().all(|a| !a.is_offered()), "nor an activity");
            }
            assert!(progress, "held-back events have a workflow task to wait for");
        }
        let sort = |mut v: Vec<(TaskKind, TaskRef, String)>| {
            v.sort_by_key(|o| format!("{o:?}"));
            v
        };
        assert_eq!(sort(self.offers.clone()), sort(expected), "offers == what waits");
    }

    /// True if the run skips time and nothing prevents it.
    fn skips_time(&self) -> bool {
        let state = &self.state;
        let is_waiting = state.activities.is_empty()
            && state.children.is_empty()
            && state.nexus.is_empty()
            && state.external_signals.is_empty()
            && state.external_cancels.is_empty()
            && state.info.workflow_task.is_none();
        state.time_skipping.is_enabled() && state.is_running() && !state.is_paused() && is_waiting
    }

    fn nth_activity(&self, n: u8) -> Option<i64> {
        self.state.activities.iter().map(|(id, _)| *id).nth(usize::from(n))
    }

    fn activity_token(&self, n: u8) -> Option<TaskToken> {
        self.activity_tokens.values().nth(usize::from(n)).cloned()
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Signal(n) => {
                let r = api::SignalWorkflowExecutionRequest {
                    signal_name: "s".into(),
                    request_id: if n < 2 { format!("same-{n}") } else { String::new() },
                    ..Default::default()
                };
                self.transact(|t| t.signal((&r).into()));
            }
            Step::Update(n) => {
                let r = everspan_proto::update::Request {
                    meta: Some(everspan_proto::update::Meta {
                        update_id: format!("u{n}"),
                        ..Default::default()
                    }),
                    ..Default::default()
                };
                if self.transact(|t| t.admit_update(&r, 0)).is_some() {
                    assert!(self.state.update_status(&format!("u{n}")).is_some());
                }
            }
            Step::Crash => {
                let rows = self.rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice()));
                self.state = State::from_rows(rows).unwrap();
                // Offers that were only in memory are stale.
                self.offers.retain(|(kind, ..)| *kind != TaskKind::Workflow);
                let waiting = self.state.info.workflow_task.as_ref().filter(|t| !t.is_started());
                if let Some(t) = waiting.filter(|_| self.state.is_running())
                    && let Some(since) = self.offered_since(0, t.scheduled_time)
                {
                    let (scheduled_event_id, stamp) = (t.scheduled_event_id, t.stamp);
                    let task = TaskRef::Workflow { scheduled_event_id, stamp };
                    self.offers.push((TaskKind::Workflow, task, format!("{}/{since}", t.queue)));
                }
                self.check();
            }
            Step::Cancel => {
                self.transact(|t| t.request_cancel(&Default::default()));
            }
            Step::StartTask => {
                let Some(task) = &self.state.info.workflow_task else { return };
                let (scheduled_event_id, stamp) = (task.scheduled_event_id, task.stamp);
                self.require_permits(&TaskRef::Workflow { scheduled_event_id, stamp });
                let poller = Poller { identity: "worker".into(), ..Poller::default() };
                if self.transact(|t| t.start_workflow_task(stamp, &poller)).is_some() {
                    self.token = self.current_token();
                }
            }
            Step::StaleTask => {
                let poller = Poller::default();
                self.transact(|t| t.start_workflow_task(u32::MAX, &poller));
            }
            Step::Complete { commands, sticky, force, inline } => {
                let Some(token) = self.token.clone() else { return };
                let messages = commands.iter().flat_map(messages).collect();
                let commands = commands
                    .into_iter()
                    .filter(|a| !matches!(a, CommandDraft::SendMessage(..)))
                    .map(|a| self.command(a))
                    .collect();
                let queue = TaskQueue { name: "sticky".into(), ..TaskQueue::default() };
                let r = api::RespondWorkflowTaskCompletedRequest {
                    commands,
                    messages,
                    force_create_new_workflow_task: force,
                    return_new_workflow_task: inline,
                    sticky_attributes: sticky.then(|| StickyExecutionAttributes {
                        worker_task_queue: Some(queue),
                        schedule_to_start_timeout: Some(proto_duration(Duration::from_secs(5))),
                    }),
                    ..Default::default()
                };
                if let Some(done) = self.transact(|t| t.complete_workflow_task(&token, &r)) {
                    self.token = self.current_token();
                    for id in done.eager.iter().map(|event| event.event_id) {
                        let activity = self.state.activities.get(&id).unwrap();
                        assert!(activity.started.is_some(), "an eager activity is started");
                        self.keep_activity_token(id);
                    }
                }
            }
            Step::FailTask => {
                let Some(token) = self.token.take() else { return };
                let r = api::RespondWorkflowTaskFailedRequest {
                    cause: WorkflowTaskFailedCause::NonDeterministicError as i32,
                    ..Default::default()
                };
                self.transact(|t| t.respond_workflow_task_failed(&token, &r));
            }
            Step::StartActivity(n) => {
                let Some(id) = self.nth_activity(n) else { return };
                let Some(stamp) = self.state.activities.get(&id).map(|a| a.stamp) else { return };
                self.require_permits(&TaskRef::Activity { scheduled_event_id: id, stamp });
                let poller = Poller { identity: "worker".into(), ..Poller::default() };
                if self.transact(|t| t.start_activity(id, stamp, &poller)).is_some() {
                    self.keep_activity_token(id);
                }
            }
            Step::CompleteActivity(n) => {
                let Some(token) = self.activity_token(n) else { return };
                let which = ActivityRef::Token(&token);
                self.transact(|t| t.complete_activity(which, None, "worker", None));
            }
            Step::FailActivity(n, is_final) => {
                let Some(token) = self.activity_token(n) else { return };
                let failure = Failure {
                    message: "no".into(),
                    failure_info: Some(FailureInfo::ApplicationFailureInfo(
                        ApplicationFailureInfo { non_retryable: is_final, ..Default::default() },
                    )),
                    ..Failure::default()
                };
                let which = ActivityRef::Token(&token);
                self.transact(|t| t.fail_activity(which, Some(failure), None, "worker", None));
            }
            Step::CancelActivity(n) => {
                let Some(token) = self.activity_token(n) else { return };
                self.transact(|t| t.cancel_activity(ActivityRef::Token(&token), None, "worker"));
            }
            Step::Heartbeat(n) => {
                let Some(token) = self.activity_token(n) else { return };
                self.transact(|t| t.heartbeat_activity(ActivityRef::Token(&token), None, "worker"));
            }
            Step::CompleteById(n) => {
                let id = format!("a{n}");
                self.transact(|t| t.complete_activity(ActivityRef::Id(&id), None, "cli", None));
            }
            Step::Pass(millis) => {
                self.now = self.now + Duration::from_millis(millis.into());
                // The second wake-up handles deadlines that the first one skipped to.
                for _ in 0..2 {
                    self.transact(|t| {
                        t.wake();
                        Ok(())
                    });
                }
                let next = next_deadline(&self.state);
                assert!(next.is_none_or(|at| at > self.now), "nothing due is left undone");
                let next = everspan_execution::speculative_deadline(&self.state);
                assert!(next.is_none_or(|at| at > self.now), "nothing due is left undone");
            }
            Step::LeaveSticky => {
                let stamp = self.state.info.workflow_task_stamp;
                self.transact(|t| {
                    t.leave_sticky_queue(stamp);
                    Ok(())
                });
            }
            Step::Answer(n, taken) => {
                if self.messages.is_empty() {
                    return;
                }
                let message = self.messages.remove(usize::from(n) % self.messages.len());
                let id = message.sender.initiated_event_id;
                let child = RunId(uuid::Uuid::from_u128(id.unsigned_abs().into()));
                self.transact(|t| {
                    match message.body {
                        Body::StartChild { .. }
                        | Body::StartChildAhead { .. }
                        | Body::StartDescendant { .. }
                            if taken =>
                        {
                            t.child_started(id, child, None);
                        }
                        Body::StartChild { .. }
                        | Body::StartChildAhead { .. }
                        | Body::StartDescendant { .. } => {
                            t.child_not_started(id, 1);
                        }
                        Body::Signal { .. } => t.signal_answered(id, i32::from(!taken)),
                        Body::Cancel { .. } => t.cancel_answered(id, i32::from(!taken)),
                        Body::SignalAnswer { failed } => t.signal_answered(id, failed),
                        Body::CancelAnswer { failed } => t.cancel_answered(id, failed),
                        _ => {}
                    }
                    Ok(())
                });
            }
            Step::CloseChild(n) => {
                let Some((id, run)) = self
                    .state
                    .children
                    .values()
                    .filter(|c| !c.run_id.is_empty())
                    .nth(usize::from(n))
                    .map(|c| (c.initiated_event_id, c.run_id.parse().map(RunId).unwrap()))
                else {
                    return;
                };
                let event = HistoryEvent::default();
                self.transact(|t| {
                    t.child_closed(id, run, run, &event);
                    Ok(())
                });
            }
            Step::Terminate => {
                self.transact(|t| t.terminate(&Default::default()));
            }
            Step::TakeNexus(n) => self.take_nexus(n),
            Step::AnswerNexus(n, how) => self.answer_nexus(n, how),
            Step::EndNexus(n, completes) => self.end_nexus(n, completes),
            Step::Operate(operation) => self.operate(operation),
            Step::Move => self.move_run(),
        }
    }

    fn keep_activity_token(&mut self, id: i64) {
        let activity = self.state.activities.get(&id).unwrap();
        let stamp = activity.started.as_ref().unwrap().stamp;
        let token = TaskToken {
            namespace: self.state.info.namespace,
            workflow_id: "w".into(),
            run_id: self.state.info.run_id,
            task: TaskRef::Activity { scheduled_event_id: id, stamp },
            attempt: activity.attempt,
            started_event_id: 0,
        };
        self.activity_tokens.insert(id, token);
    }

    fn current_token(&self) -> Option<TaskToken> {
        let task = self.state.started_workflow_task()?;
        Some(TaskToken {
            namespace: self.state.info.namespace,
            workflow_id: "w".into(),
            run_id: self.state.info.run_id,
            task: TaskRef::Workflow {
                scheduled_event_id: task.scheduled_event_id,
                stamp: task.stamp,
            },
            attempt: task.attempt,
            started_event_id: task.started_event_id,
        })
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_inputs_keep_history_and_state_consistent(
        steps in prop::collection::vec(step(), 1..60)
    ) {
        let mut model = Model::new();
        for step in steps {
            model.apply(step);
        }
    }
}
