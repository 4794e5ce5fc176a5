//! Runs and their gates on one shard. Messages arrive in the order of their sending.

#![allow(clippy::unwrap_used)]

mod debounce;
mod rates;

use std::{collections::BTreeSet, collections::VecDeque, sync::Arc, time::Duration};

use everspan_execution::{
    message::{Body, Message},
    waits::check_message,
};
use everspan_proto::{
    command::{
        Command, CompleteWorkflowExecutionCommandAttributes,
        StartChildWorkflowExecutionCommandAttributes, command::Attributes,
    },
    common::{ActivityType, WorkflowType},
    enums::{CommandType, ParentClosePolicy},
    workflowservice as api,
};
use everspan_shard::{
    CallId, Effect, GateQuery, Outcome, Run, Shard, ShardMessage, StartParams, call::ShardCall,
    receive_without_run, start_child, start_run,
};
use everspan_types::{
    NamespaceId, Poller, RunId, StartedTask, TaskRef, Time,
    concurrency::{
        ConcurrencyLimit, ConcurrencyLimits, ConcurrencyLookup, ConcurrencyScope,
        ConcurrencySource, ConcurrencyState, GateName, KnownLimits, PermitCount,
    },
};
use parking_lot::Mutex;
use uuid::Uuid;

use crate::common::{NAMESPACE, command, commit, empty_shard, queue, seconds};

const NOW: Time = Time::from_millis(1_700_000_000_000);
pub(crate) const CALL: CallId = CallId(1);
/// The workflow type that is limited to one permit.
const LIMITED: &str = "Limited";

struct NodeLimits(Mutex<KnownLimits>);

impl ConcurrencySource for NodeLimits {
    fn of(&self, _: NamespaceId) -> KnownLimits {
        self.0.lock().clone()
    }

    fn all(&self) -> Vec<Arc<ConcurrencyLimits>> {
        match self.of(NAMESPACE) {
            KnownLimits::Some(limits) => vec![limits],
            KnownLimits::None | KnownLimits::Unknown => Vec::new(),
        }
    }
}

fn one_permit(state: ConcurrencyState) -> KnownLimits {
    let scope = ConcurrencyScope::Workflows { workflow_type: LIMITED.into() };
    let limit = ConcurrencyLimit::new(1, scope, PermitCount::AtMost(1));
    let limits = [(1, Arc::new(ConcurrencyLimit { state, revision: 1, ..limit }))].into();
    let all = ConcurrencyLimits { namespace: NAMESPACE, last_number: 1, revision: 1, limits };
    KnownLimits::Some(Arc::new(all))
}

pub(crate) fn child(id: &str, workflow_type: &str) -> Command {
    let attributes = StartChildWorkflowExecutionCommandAttributes {
        workflow_id: id.into(),
        workflow_type: Some(WorkflowType { name: workflow_type.into() }),
        parent_close_policy: ParentClosePolicy::Abandon as i32,
        ..Default::default()
    };
    let attributes = Attributes::StartChildWorkflowExecutionCommandAttributes(attributes);
    command(CommandType::StartChildWorkflowExecution, attributes)
}

pub(crate) fn completion() -> Command {
    let attributes = CompleteWorkflowExecutionCommandAttributes::default();
    let attributes = Attributes::CompleteWorkflowExecutionCommandAttributes(attributes);
    command(CommandType::CompleteWorkflowExecution, attributes)
}

pub(crate) struct Family {
    pub(crate) shard: Shard,
    limits: Arc<NodeLimits>,
    pub(crate) runs: Vec<Run>,
    pub(crate) messages: VecDeque<Message>,
    pub(crate) now: Time,
}

impl Family {
    pub(crate) fn new(limits: KnownLimits) -> Self {
        let limits = Arc::new(NodeLimits(Mutex::new(limits)));
        let mut shard = empty_shard().with_concurrency(ConcurrencyLookup::new(limits.clone()));
        shard.load_slots().unwrap();
        shard.load_totals();
        let mut family =
            Self { shard, limits, runs: Vec::new(), messages: VecDeque::new(), now: NOW };
        family.settle();
        family
    }

    /// Replaces the limits, and lets the runs and the gates follow.
    pub(crate) fn set_limits(&mut self, limits: KnownLimits) {
        *self.limits.0.lock() = limits;
        self.settle();
    }

    /// The runs and gates that protocol 13 stored, under the limit of one permit. Their permits are not declared, and a
    /// parent shares its permit with all descendants.
    fn stored(rows: &str) -> Self {
        let mut family = Self::new(one_permit(ConcurrencyState::Active));
        let (mut out, mut runs) = (Outcome::default(), BTreeSet::new());
        for (key, row) in everspan_types::golden::from_text(rows).unwrap() {
            if key[0] == b'r' {
                runs.insert(RunId(Uuid::from_slice(&key[1..17]).unwrap()));
            }
            out.batch.put(key, row);
        }
        let shard = &mut family.shard;
        shard.store.table.apply(1_000, out.batch);
        shard.load_totals();
        shard.gates.load(&shard.store.table).unwrap();
        family.runs.extend(runs.into_iter().map(|run| shard.store.load_any(run).unwrap().unwrap()));
        family
    }

    /// Commits a change, and takes its messages out of it.
    pub(crate) fn commit(&mut self, mut out: Outcome) -> Vec<Effect> {
        for (_, raw) in out.batch.ops.extract_if(.., |(key, _)| key.starts_with(b"o")) {
            if let ShardMessage::Message(message) = ShardMessage::from_bytes(&raw.unwrap()).unwrap()
            {
                self.messages.push_back(message);
            }
        }
        commit(&mut self.shard, out.batch);
        self.runs.extend(out.runs);
        out.effects
    }

    fn new_run(&self) -> RunId {
        RunId(Uuid::from_u128(self.shard.store.table.applied().into()))
    }

    fn latest(&self, id: &str) -> usize {
        self.runs.iter().rposition(|run| run.workflow_id() == id).unwrap()
    }

    fn deliver(&mut self) {
        while let Some(message) = self.messages.pop_front() {
            self.receive(message);
        }
    }

    /// Delivers the messages that have the same sender and receiver as this one.
    pub(crate) fn deliver_lane_of(&mut self, at: usize) {
        let lane = |m: &Message| (m.sender.workflow_id.clone(), m.workflow_id.clone());
        let chosen = lane(&self.messages[at]);
        while let Some(at) = self.messages.iter().position(|m| lane(m) == chosen) {
            let message = self.messages.remove(at).unwrap();
            self.receive(message);
        }
    }

    /// Advances the clock to the next deadline of a permit or a first task. Returns false if none is due `within` that
    /// time.
    pub(crate) fn wake_next(&mut self, within: Duration) -> bool {
        let wakes = self.runs.iter().enumerate().filter_map(|(at, run)| {
            Some((
                run.state()
                    .permit_deadline()
                    .into_iter()
                    .chain(run.state().info.first_task_at)
                    .min()?,
                at,
            ))
        });
        let Some((time, at)) = wakes.min().filter(|(time, _)| *time <= self.now + within) else {
            return false;
        };
        self.now = self.now.max(time);
        let out = self.runs[at].wake(&mut self.shard, self.now);
        self.commit(out);
        true
    }

    fn receive(&mut self, message: Message) {
        let out = match &message.body {
            Body::ToGate { gate, call } => self.shard.gates.receive(
                &self.shard.store,
                &mut self.shard.messages,
                &mut self.shard.alarm,
                self.now,
                NAMESPACE,
                gate,
                call,
            ),
            _ => {
                let new_run = self.new_run();
                let is_receiver = |run: &&mut Run| {
                    run.workflow_id() == message.workflow_id
                        && message.run_id.is_none_or(|id| id == run.id())
                };
                match self.runs.iter_mut().rfind(is_receiver) {
                    Some(run) => run.receive(&mut self.shard, self.now, &message),
                    None if !message.is_start() => {
                        Ok(receive_without_run(&mut self.shard, &message))
                    }
                    None => start_child(&mut self.shard, self.now, new_run, &message),
                }
            }
        };
        self.commit(out.unwrap());
    }

    /// Delivers all messages, and ends all sweeps and reviews.
    fn settle(&mut self) {
        self.deliver();
        while let Some(step) = self
            .shard
            .gates
            .step(
                &self.shard.store,
                &mut self.shard.messages,
                &mut self.shard.alarm,
                self.now,
                true,
            )
            .unwrap()
        {
            self.commit(step.outcome.unwrap());
            self.deliver();
        }
    }

    fn finish_audit(&mut self) {
        while let Some(step) =
            self.shard.gates.continue_audit(&self.shard.store, &mut self.shard.messages).unwrap()
        {
            self.commit(step.outcome.unwrap_or_default());
        }
        self.deliver();
    }

    pub(crate) fn begin(&mut self, call: impl ShardCall) -> Vec<Effect> {
        let (namespace, new_run) = (NAMESPACE, self.new_run());
        let start_params =
            StartParams { now: self.now, id: CALL, namespace, new_run, deadline: self.now };
        let (run, out) = start_run(&mut self.shard, start_params, &call.into_call()).unwrap();
        self.runs.push(run);
        self.commit(out)
    }

    fn start(&mut self, id: &str) {
        self.start_on(id, "q");
        self.deliver();
    }

    fn start_on(&mut self, id: &str, task_queue: &str) {
        self.begin(api::StartWorkflowExecutionRequest {
            workflow_id: id.into(),
            workflow_type: Some(WorkflowType { name: LIMITED.into() }),
            task_queue: queue(task_queue),
            ..Default::default()
        });
    }

    pub(crate) fn call(&mut self, id: &str, call: impl ShardCall) {
        let at = self.latest(id);
        let out = self.runs[at].handle(&mut self.shard, self.now, CALL, call.into_call(), self.now);
        for effect in self.commit(out) {
            assert!(!matches!(effect, Effect::Reply(_, Err(_))), "{effect:?}");
        }
    }

    /// Signals a workflow to get a workflow task, starts that task, and returns its token.
    fn take_task(&mut self, id: &str) -> bytes::Bytes {
        let signal_name = "go".into();
        self.call(id, api::SignalWorkflowExecutionRequest { signal_name, ..Default::default() });
        let at = self.latest(id);
        let task = self.runs[at].state().info.workflow_task.as_ref().unwrap();
        let task =
            TaskRef::Workflow { scheduled_event_id: task.scheduled_event_id, stamp: task.stamp };
        let out =
            self.runs[at].start_task(&mut self.shard, self.now, CALL, &task, &Poller::default());
        let token = self.commit(out).into_iter().find_map(|effect| match effect {
            Effect::Task(_, Ok(StartedTask::Workflow(task))) => {
                Some(task.decode_events().unwrap().task_token)
            }
            _ => None,
        });
        token.unwrap()
    }

    /// Completes a workflow task with these commands. The resulting messages stay undelivered.
    pub(crate) fn work(&mut self, id: &str, commands: Vec<Command>) {
        let task_token = self.take_task(id);
        let request =
            api::RespondWorkflowTaskCompletedRequest { task_token, commands, ..Default::default() };
        self.call(id, request);
    }

    /// The holders, sorted, and the waiters.
    fn gate(&self) -> [String; 2] {
        let gate = GateName { namespace: NAMESPACE, limit: 1, key: String::new() };
        let report = self.shard.gate_report(&GateQuery { gate, rows: 9, position_of: None });
        let report = report.unwrap().unwrap();
        [report.holders, report.waiters].map(|members| {
            let mut ids: Vec<String> = members.into_iter().map(|m| m.owner.workflow_id).collect();
            ids.sort();
            ids.join(" ")
        })
    }
}

#[test]
fn permit_passes_to_surviving_descendant_before_queued_workflow() {
    let mut family = Family::stored(include_str!("stored/shared-with-grandchild.hex"));
    assert_eq!(family.gate(), ["parent", "waiter"]);
    // A new leader does so, and the grandchild then holds a permit of its own.
    family.finish_audit();
    family.work("parent", vec![completion()]);
    family.deliver();
    assert_eq!(family.gate(), ["grandchild", "waiter"]);
    family.work("grandchild", vec![completion()]);
    family.deliver();
    assert_eq!(family.gate(), ["waiter", ""]);
}

#[test]
fn child_claims_permit_once_its_lagging_node_learns_the_limits() {
    let mut family = Family::stored(include_str!("stored/shared-without-waiter.hex"));
    family.work("parent", vec![completion()]);
    let run_id = family.runs[family.latest("child")].id();
    family.messages.push_back(Message::review_permits(NAMESPACE, "child", run_id));
    *family.limits.0.lock() = KnownLimits::Unknown;
    family.settle();
    assert_eq!(family.gate(), ["", ""]);
    *family.limits.0.lock() = one_permit(ConcurrencyState::Active);
    family.settle();
    assert_eq!(family.gate(), ["child", ""]);
}

#[test]
fn already_running_workflow_takes_permit_only_while_new_limit_counts_existing_runs() {
    // A run without a permit of an active limit is one that got its key after its first task.
    for (state, holders) in [(ConcurrencyState::Active, ""), (ConcurrencyState::Counting, "early")]
    {
        let mut family = Family::new(KnownLimits::None);
        family.start("early");
        family.work("early", Vec::new());
        *family.limits.0.lock() = one_permit(state);
        family.settle();
        assert_eq!(family.gate(), [holders, ""]);
    }
}

#[test]
fn child_started_during_reset_borrows_permit_of_the_new_run() {
    let mut family = Family::new(one_permit(ConcurrencyState::Active));
    family.start("parent");
    family.work("parent", vec![child("child", LIMITED)]);
    family.work("parent", Vec::new());
    let completed = family.runs[0].state().info.next_event_id - 1;
    let reset = api::ResetWorkflowExecutionRequest {
        workflow_task_finish_event_id: completed,
        request_id: "reset".into(),
        ..Default::default()
    };
    family.call("parent", reset);
    family.deliver();
    assert_eq!((family.runs.len(), family.gate()), (3, ["child parent".into(), String::new()]));
}

#[test]
fn a_standalone_activity_is_not_eager_while_the_limits_are_unknown() {
    for (limits, is_eager) in [(KnownLimits::None, true), (KnownLimits::Unknown, false)] {
        let mut family = Family::new(limits);
        family.begin(api::StartActivityExecutionRequest {
            activity_id: "mail".into(),
            activity_type: Some(ActivityType { name: "send".into() }),
            task_queue: queue("q"),
            start_to_close_timeout: seconds(60),
            request_id: "start".into(),
            request_eager_execution: true,
            ..Default::default()
        });
        let activity = family.runs[0].state().the_activity().unwrap();
        assert_eq!(activity.started.is_some(), is_eager);
    }
}

#[test]
fn permit_shared_under_old_protocol_can_be_borrowed_after_upgrade() {
    let mut family = Family::stored(include_str!("stored/shared-with-child.hex"));
    assert_eq!(family.gate(), ["parent", "old"]);
    family.start("new");
    for (id, command, gate) in [
        ("parent", child("second", LIMITED), ["first parent", "new old second"]),
        ("first", completion(), ["parent second", "new old"]),
        ("parent", completion(), ["second", "new old"]),
        ("second", completion(), ["old", "new"]),
        ("old", completion(), ["new", ""]),
        ("new", completion(), ["", ""]),
    ] {
        family.work(id, vec![command]);
        family.deliver();
        assert_eq!(family.gate(), gate, "after {id}");
    }
}

#[test]
fn unpolled_workflow_from_before_upgrade_gives_up_its_permit_after_audit() {
    let mut family = Family::stored(include_str!("stored/held-without-worker.hex"));
    assert_eq!(family.gate(), ["idle", "waiter"]);
    family.finish_audit();
    assert!(family.wake_next(Duration::from_secs(1)));
    family.deliver();
    assert_eq!(family.gate(), ["waiter", ""]);
}

#[test]
fn concurrency_limit_audit_recovers_from_any_lost_permit_message() {
    let end = api::TerminateWorkflowExecutionRequest::default;
    for lost in 1.. {
        let (mut family, mut sent) = (Family::new(one_permit(ConcurrencyState::Active)), 0);
        for step in 0..6 {
            match step {
                0 => family.start_on("away", "q"),
                1 => family.start_on("holder", "other"),
                2 => {
                    family.wake_next(Duration::from_secs(1));
                }
                3 => family.start_on("last", "q"),
                4 => family.call("away", end()),
                _ => family.call("holder", end()),
            }
            while let Some(message) = family.messages.pop_front() {
                sent += 1;
                if sent != lost {
                    family.receive(message);
                }
            }
        }
        family.shard.gates.request_audit_after_loss();
        family.finish_audit();
        family.receive(check_message(family.runs[2].state().at_event(0), true));
        family.deliver();
        assert_eq!(family.gate(), ["last", ""], "without message {lost}");
        family.work("last", vec![completion()]);
        family.deliver();
        assert_eq!(family.shard.store.table.scan(b"g", b"h", 9, false).unwrap(), []);
        if sent < lost {
            assert!(sent >= 9, "requests, grants, a yield and releases");
            break;
        }
    }
}

#[test]
fn at_most_three_polls_wait_for_tasks_that_yielded_their_permits() {
    let mut family = Family::new(one_permit(ConcurrencyState::Active));
    for name in ["a", "b", "c", "d", "e", "f"] {
        family.start_on(name, name);
        family.deliver();
        assert!(family.wake_next(Duration::from_secs(1)));
        family.deliver();
    }
    family.start("holder");
    let is_answered = [0, 1, 2, 3, 4, 5].map(|at: usize| {
        let task = everspan_execution::waiting_tasks(family.runs[at].state())
            .into_iter()
            .next()
            .unwrap()
            .task;
        let out = family.runs[at].start_task(
            &mut family.shard,
            family.now,
            CALL,
            &task,
            &Poller::default(),
        );
        family.commit(out);
        family.deliver();
        family.runs[at].continue_held_start(&mut family.shard, family.now).is_some()
    });
    assert_eq!(is_answered, [false, false, false, true, true, true]);
    assert_eq!(family.gate(), ["holder", "a b c d e f"]);
}
