//! Random runs of a schedule on a virtual clock, with outages, crashes, pauses and slow workflows. No time of
//! its spec is lost or handled twice, whatever the overlap policy.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use everspan_execution::{
    State,
    message::{Body, Message},
    schedule::{self, ScheduleTransaction},
};
use everspan_proto::{
    common::{Payload, Payloads, WorkflowType},
    enums::{EventType, ScheduleOverlapPolicy as Policy},
    history::{HistoryEvent, WorkflowExecutionCompletedEventAttributes, history_event::Attributes},
    schedule::{
        BackfillRequest, IntervalSpec, Schedule, ScheduleAction, ScheduleListInfo, SchedulePatch,
        SchedulePolicies, ScheduleSpec, ScheduleState, TriggerImmediatelyRequest,
        schedule_action::Action,
    },
    workflow::NewWorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_types::{NamespaceId, RunId, Time};
use proptest::prelude::*;
use prost::Message as _;
use uuid::Uuid;

const START: Time = Time::from_millis(1_700_000_000_000);
const POLICIES: [Policy; 6] = [
    Policy::Skip,
    Policy::BufferOne,
    Policy::BufferAll,
    Policy::CancelOther,
    Policy::TerminateOther,
    Policy::AllowAll,
];

fn seconds(n: u64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds: i64::try_from(n).unwrap(), nanos: 0 })
}

#[derive(Clone, Debug)]
enum Step {
    /// The server is up for this many seconds.
    Up(u64),
    /// The server is down for this many seconds.
    Down(u64),
    /// The server crashes and restarts at once.
    Crash,
    Pause,
    Unpause,
    Trigger,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (1..200_u64).prop_map(Step::Up),
        2 => (1..400_u64).prop_map(Step::Down),
        1 => Just(Step::Crash),
        1 => Just(Step::Pause),
        1 => Just(Step::Unpause),
        1 => Just(Step::Trigger),
    ]
}

struct Workflow {
    number: i64,
    run_id: RunId,
    ends_at: Time,
}

struct World {
    now: Time,
    state: State,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Messages on their way to workflows.
    messages: VecDeque<Message>,
    is_delivering: bool,
    /// Running workflows by workflow ID.
    running: BTreeMap<String, Workflow>,
    /// How long a workflow takes.
    takes: Duration,
    policy: Policy,
    /// Times for which a workflow started, without triggers.
    taken: Vec<String>,
    triggered: usize,
    most_at_once: usize,
}

impl World {
    fn new(every: u64, takes: u64, jitter: u64, policy: Policy) -> Self {
        let action = NewWorkflowExecutionInfo {
            workflow_id: "w".into(),
            workflow_type: Some(WorkflowType { name: "W".into() }),
            ..Default::default()
        };
        let interval = IntervalSpec { interval: seconds(every), phase: None };
        let schedule = Schedule {
            spec: Some(ScheduleSpec {
                interval: vec![interval],
                jitter: seconds(jitter),
                ..Default::default()
            }),
            action: Some(ScheduleAction { action: Some(Action::StartWorkflow(action)) }),
            policies: Some(SchedulePolicies {
                overlap_policy: policy as i32,
                catchup_window: seconds(300),
                ..Default::default()
            }),
            state: None,
        };
        let request = api::CreateScheduleRequest {
            namespace: "default".into(),
            schedule_id: "s".into(),
            schedule: Some(schedule),
            ..Default::default()
        };
        let run_id = RunId(Uuid::from_u128(7));
        let mut world = Self {
            now: START,
            state: schedule::create(START, NamespaceId(Uuid::nil()), run_id, &request),
            rows: BTreeMap::new(),
            messages: VecDeque::new(),
            is_delivering: false,
            running: BTreeMap::new(),
            takes: Duration::from_secs(takes),
            policy,
            taken: Vec::new(),
            triggered: 0,
            most_at_once: 0,
        };
        world.transact(|_| {});
        world
    }

    fn transact(&mut self, change: impl FnOnce(&mut ScheduleTransaction<'_>)) {
        let mut tx = ScheduleTransaction::new(&mut self.state, self.now).unwrap();
        change(&mut tx);
        let done = tx.finish();
        assert!(!done.is_over);
        for (key, value) in self.state.take_changed_rows() {
            self.rows.insert(key, value.unwrap());
        }
        self.messages.extend(done.messages);
        // Messages that result from others wait for their turn.
        if !std::mem::replace(&mut self.is_delivering, true) {
            while let Some(message) = self.messages.pop_front() {
                self.deliver(message);
            }
            self.is_delivering = false;
        }
    }

    fn deliver(&mut self, message: Message) {
        let number = message.sender.initiated_event_id;
        let id = message.workflow_id;
        match message.body {
            Body::StartScheduled { request } => {
                assert_eq!(request.workflow_id, id);
                if self.running.contains_key(&id) {
                    return self.transact(|t| t.not_started(number));
                }
                let run_id = RunId(Uuid::from_u128(u128::try_from(number).unwrap()));
                let ends_at = self.now + self.takes;
                self.running.insert(id.clone(), Workflow { number, run_id, ends_at });
                self.taken.push(id);
                self.most_at_once = self.most_at_once.max(self.running.len());
                self.transact(|t| t.record_start(number, run_id));
            }
            Body::EndScheduled { first_run_id, is_terminate, .. } => {
                assert_eq!(is_terminate, self.policy == Policy::TerminateOther);
                // Each due action repeats a cancel request, which may arrive after the close.
                if !is_terminate && self.taken.contains(&id) && !self.running.contains_key(&id) {
                    return;
                }
                assert_eq!(self.running[&id].run_id, first_run_id);
                self.close(&id, EventType::WorkflowExecutionTerminated);
            }
            other => panic!("{other:?}"),
        }
    }

    fn close(&mut self, id: &str, kind: EventType) {
        let Some(workflow) = self.running.remove(id) else { return };
        let attributes = WorkflowExecutionCompletedEventAttributes::default();
        let event = HistoryEvent {
            event_type: kind as i32,
            attributes: Some(Attributes::WorkflowExecutionCompletedEventAttributes(attributes)),
            ..Default::default()
        };
        self.transact(|t| t.record_close(workflow.number, id, workflow.run_id, &event));
    }

    /// Runs everything that happens until `end`, in order.
    fn run_until(&mut self, end: Time) {
        loop {
            let wake = everspan_execution::next_deadline(&self.state);
            let close = self.running.iter().map(|(id, w)| (w.ends_at, id.clone())).min();
            let next = wake.into_iter().chain(close.as_ref().map(|(at, _)| *at)).min();
            let Some(next) = next.filter(|at| *at <= end) else { break };
            self.now = self.now.max(next);
            match close {
                Some((at, id)) if at <= self.now => {
                    self.close(&id, EventType::WorkflowExecutionCompleted);
                }
                _ => self.transact(|_| {}),
            }
        }
        self.now = end;
    }

    fn reload(&mut self) {
        let rows = self.rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice()));
        let state = State::from_rows(rows).unwrap();
        assert_eq!(state, self.state);
        self.state = state;
    }

    fn patch(&mut self, patch: SchedulePatch) {
        let request = api::PatchScheduleRequest { patch: Some(patch), ..Default::default() };
        self.transact(|t| t.patch(&request));
    }

    /// The times of the spec within a range, without its start.
    fn times(&self, from: Time, to: Time) -> usize {
        self.times_until(to) - self.times_until(from)
    }

    fn times_until(&self, to: Time) -> usize {
        let (mut count, mut from) = (0, START);
        loop {
            let request = api::ListScheduleMatchingTimesRequest {
                start_time: Some(from.to_proto()),
                end_time: Some(to.to_proto()),
                ..Default::default()
            };
            let times = schedule::matching_times(&self.state, &request).unwrap();
            count += times.len();
            match times.last() {
                Some(last) if times.len() == 1_000 => from = Time::from_proto(last),
                _ => return count,
            }
        }
    }

    fn info(&self) -> everspan_proto::schedule::ScheduleInfo {
        schedule::describe(&self.state, self.now).unwrap().info.unwrap()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn schedule_handles_each_due_time_exactly_once(
        steps in prop::collection::vec(step(), 1..20),
        every in 1..40_u64,
        takes in 0..90_u64,
        jitter in prop_oneof![Just(0), 1..60_u64],
        policy in prop::sample::select(&POLICIES),
    ) {
        let mut world = World::new(every, takes, jitter, policy);
        let (mut due, mut since, mut has_paused) = (0, Some(START), false);
        for step in steps {
            match step {
                Step::Up(n) => world.run_until(world.now + Duration::from_secs(n)),
                Step::Down(n) => world.now = world.now + Duration::from_secs(n),
                Step::Crash => world.reload(),
                Step::Pause => {
                    due += since.take().map_or(0, |since| world.times(since, world.now));
                    world.patch(SchedulePatch { pause: "p".into(), ..Default::default() });
                    has_paused = true;
                }
                Step::Unpause => {
                    world.patch(SchedulePatch { unpause: "u".into(), ..Default::default() });
                    since.get_or_insert(world.now);
                }
                Step::Trigger => {
                    // Gives a workflow ID that no time of the spec has.
                    let time = Time::from_millis(1_000_000 * (1 + world.triggered as u64));
                    world.triggered += 1;
                    let trigger = TriggerImmediatelyRequest {
                        scheduled_time: Some(time.to_proto()),
                        ..Default::default()
                    };
                    let trigger_immediately = Some(trigger);
                    world.patch(SchedulePatch { trigger_immediately, ..Default::default() });
                }
            }
        }
        // Actions from an outage run later.
        world.run_until(world.now + Duration::from_secs(10));
        due += since.map_or(0, |since| world.times(since, world.now));

        let mut unique = world.taken.clone();
        unique.sort();
        unique.dedup();
        prop_assert_eq!(unique.len(), world.taken.len(), "taken twice");
        if policy != Policy::AllowAll {
            prop_assert!(world.most_at_once <= 1);
        }
        let info = world.info();
        prop_assert_eq!(info.action_count, i64::try_from(world.taken.len()).unwrap());
        let seen = info.action_count
            + info.missed_catchup_window
            + info.overlap_skipped
            + info.buffer_dropped
            + info.buffer_size;
        let due = i64::try_from(due + world.triggered).unwrap();
        prop_assert_eq!(seen, due);
        if policy == Policy::AllowAll && !has_paused {
            prop_assert_eq!(info.overlap_skipped + info.buffer_dropped + info.buffer_size, 0);
        }
    }
}

#[test]
fn schedule_update_after_outage_loses_no_due_actions() {
    let mut world = World::new(1, 1, 0, Policy::AllowAll);
    world.now = START + Duration::from_secs(250);
    let schedule = schedule::describe(&world.state, world.now).unwrap().schedule;
    let request = api::UpdateScheduleRequest { schedule, ..Default::default() };
    world.transact(|t| t.update(&request).unwrap());
    world.run_until(START + Duration::from_secs(260));
    assert_eq!(world.taken.len(), 260);
}

#[test]
fn schedule_pause_after_outage_starts_or_skips_every_due_action() {
    let mut world = World::new(1, 0, 0, Policy::AllowAll);
    world.now = START + Duration::from_secs(250);
    world.patch(SchedulePatch { pause: "p".into(), ..Default::default() });
    world.run_until(START + Duration::from_secs(260));
    let info = world.info();
    assert_eq!(info.action_count + info.overlap_skipped, 250);
}

#[test]
fn long_backfill_handles_each_time_exactly_once() {
    for (policy, started, skipped) in
        [(Policy::AllowAll, 2_000, 0), (Policy::BufferAll, 2_000, 0), (Policy::Skip, 1, 1_999)]
    {
        let mut world = World::new(3_600, 1, 0, policy);
        let request = BackfillRequest {
            start_time: Some(Time::from_millis(3_600_000).to_proto()),
            end_time: Some(Time::from_millis(2_000 * 3_600_000).to_proto()),
            overlap_policy: 0,
        };
        world.patch(SchedulePatch { backfill_request: vec![request], ..Default::default() });
        world.run_until(START + Duration::from_secs(2_100));
        let info = world.info();
        assert_eq!((info.action_count, info.overlap_skipped), (started, skipped), "{policy:?}");
        assert_eq!((info.buffer_dropped, info.buffer_size), (0, 0));
    }
}

#[test]
fn schedule_without_remaining_actions_expires_after_a_week() {
    let mut world = World::new(60, 1, 0, Policy::Skip);
    let schedule = schedule::describe(&world.state, world.now).unwrap().schedule.unwrap();
    let state = ScheduleState { limited_actions: true, remaining_actions: 2, ..Default::default() };
    let schedule = Some(Schedule { state: Some(state), ..schedule });
    let request = api::UpdateScheduleRequest { schedule, ..Default::default() };
    world.transact(|t| t.update(&request).unwrap());
    let day = Duration::from_secs(24 * 3_600);
    world.run_until(START + day * 6);
    assert_eq!(world.taken.len(), 2);
    let end = everspan_execution::next_deadline(&world.state).unwrap();
    assert!(end > START + day * 7 && end < START + day * 8);
    assert!(ScheduleTransaction::new(&mut world.state, end).unwrap().finish().is_over);
}

/// Everything that a transaction starts is one log entry, which has a size limit.
#[test]
fn schedule_starts_only_as_many_workflows_at_once_as_fit_one_log_entry() {
    let mut world = World::new(1, 1_000_000, 0, Policy::BufferAll);
    let mut schedule = schedule::describe(&world.state, world.now).unwrap().schedule.unwrap();
    world.run_until(START + Duration::from_secs(200));
    let info = world.info();
    assert_eq!((info.action_count, info.buffer_size), (1, 199));

    // Waiting actions may now overlap, and their input has 2 MiB.
    let Some(Action::StartWorkflow(action)) = schedule.action.as_mut().unwrap().action.as_mut()
    else {
        panic!("no action")
    };
    let input = Payload { data: vec![0; 2 << 20].into(), ..Default::default() };
    action.input = Some(Payloads { payloads: vec![input] });
    schedule.policies.as_mut().unwrap().overlap_policy = Policy::AllowAll as i32;
    schedule.spec.as_mut().unwrap().interval[0].interval = seconds(100);
    let request = api::UpdateScheduleRequest { schedule: Some(schedule), ..Default::default() };
    let (mut started, mut now, mut turns) = (0, world.now, 0);
    while started < 199 {
        let mut tx = ScheduleTransaction::new(&mut world.state, now).unwrap();
        if turns == 0 {
            tx.update(&request).unwrap();
        }
        let sent = tx.finish().messages;
        let messages = sent.len();
        assert!((1..=4).contains(&messages), "{messages}");
        for message in sent {
            let number = message.sender.initiated_event_id;
            ScheduleTransaction::new(&mut world.state, now)
                .unwrap()
                .record_start(number, RunId(Uuid::nil()));
        }
        (started, turns) = (started + messages, turns + 1);
        now = everspan_execution::next_deadline(&world.state).unwrap();
    }
    assert_eq!(world.info().buffer_dropped, 0);
}

#[test]
fn schedule_update_with_large_jitter_catches_up_in_one_transaction() {
    let mut world = World::new(1, 1, 30 * 24 * 3_600, Policy::Skip);
    world.run_until(START + Duration::from_secs(10));
    world.now = START + Duration::from_secs(40 * 24 * 3_600);
    let schedule = schedule::describe(&world.state, world.now).unwrap().schedule;
    let request = api::UpdateScheduleRequest { schedule, ..Default::default() };
    world.transact(|t| t.update(&request).unwrap());
    let next = everspan_execution::next_deadline(&world.state).unwrap();
    assert!(next > world.now, "it has caught up in one transaction");
}

#[test]
fn simultaneous_schedule_triggers_each_start_a_workflow() {
    for policy in [Policy::AllowAll, Policy::BufferAll] {
        let mut world = World::new(1, 10, 0, policy);
        world.now = START + Duration::from_millis(5);
        let trigger = || SchedulePatch {
            trigger_immediately: Some(TriggerImmediatelyRequest::default()),
            ..Default::default()
        };
        world.patch(SchedulePatch { pause: "p".into(), ..Default::default() });
        for _ in 0..5 {
            world.patch(trigger());
        }
        world.run_until(START + Duration::from_secs(60));
        let (info, mut ids) = (world.info(), world.taken.clone());
        ids.sort();
        ids.dedup();
        assert_eq!((ids.len(), info.action_count, info.overlap_skipped), (5, 5, 0), "{policy:?}");
    }
}

#[test]
fn manual_trigger_does_not_take_workflow_id_of_scheduled_action() {
    let mut world = World::new(60, 1_000, 50, Policy::AllowAll);
    // The first action is still to come because of its jitter.
    let due = everspan_execution::next_deadline(&world.state).unwrap();
    let nominal = Time::from_millis(1_700_000_040_000);
    assert!(due > nominal + Duration::from_millis(2), "{due:?}");
    world.now = nominal + Duration::from_millis(1);
    let trigger_immediately = Some(TriggerImmediatelyRequest::default());
    world.patch(SchedulePatch { trigger_immediately, ..Default::default() });
    world.run_until(due);
    assert_eq!(world.taken, ["w-2023-11-14T22:14:00.001Z", "w-2023-11-14T22:14:00Z"]);
}

#[test]
fn schedule_pause_that_ends_within_jitter_does_not_skip_the_action() {
    let mut world = World::new(60, 1, 50, Policy::Skip);
    let due = everspan_execution::next_deadline(&world.state).unwrap();
    world.now = due - Duration::from_millis(2);
    world.patch(SchedulePatch { pause: "p".into(), ..Default::default() });
    world.now = due - Duration::from_millis(1);
    world.patch(SchedulePatch { unpause: "u".into(), ..Default::default() });
    world.run_until(due);
    assert_eq!(world.taken, ["w-2023-11-14T22:14:00Z"]);
}

#[test]
fn action_whose_workflow_id_is_in_use_counts_as_skipped() {
    let mut world = World::new(60, 150, 0, Policy::AllowAll);
    let mut schedule = schedule::describe(&world.state, world.now).unwrap().schedule.unwrap();
    schedule.policies.as_mut().unwrap().keep_original_workflow_id = true;
    let request = api::UpdateScheduleRequest { schedule: Some(schedule), ..Default::default() };
    world.transact(|t| t.update(&request).unwrap());
    // Due after 40, 100, 160 and 220 seconds.
    world.run_until(START + Duration::from_secs(230));
    let info = world.info();
    assert_eq!((world.taken.len(), info.action_count, info.overlap_skipped), (2, 2, 2));
}

#[test]
fn schedule_list_entry_shows_only_future_action_times() {
    let mut world = World::new(60, 1, 30, Policy::Skip);
    world.patch(SchedulePatch { pause: "p".into(), ..Default::default() });
    let memo = schedule::list_memo(&world.state.info, world.state.schedule.as_deref().unwrap());
    let raw = memo.fields[schedule::LIST_INFO].data.clone();
    for minutes in [0, 2, 1_000] {
        world.now = START + Duration::from_secs(60 * minutes);
        let mut listed = ScheduleListInfo::decode(raw.clone()).unwrap();
        let namespace = world.state.info.namespace;
        schedule::renew_listed(&mut listed, namespace, "s", world.now);
        assert_eq!(listed.future_action_times.len(), 5);
        assert_eq!(listed.future_action_times, world.info().future_action_times[..5]);
    }
    // Lists lack time zones from clients: past times disappear, and no new ones are added.
    let mut listed = ScheduleListInfo::decode(raw).unwrap();
    let daily = ScheduleSpec { cron_string: vec!["@daily".into()], ..Default::default() };
    listed.spec = Some(schedule::canonical(&daily).unwrap());
    schedule::renew_listed(
        &mut listed,
        NamespaceId(Uuid::nil()),
        "s",
        START + Duration::from_secs(130),
    );
    assert_eq!(listed.future_action_times.len(), 3);
}
