//! A schedule from another server: its stages, the time in which it was suspended, and its stored forms.

#![allow(clippy::unwrap_used)]

use everspan_execution::{
    State,
    message::{Body, Message},
    schedule::{self, ClosedWorkflow, ScheduleSnapshot, ScheduleStep, ScheduleTransaction},
    state::schedule::{Backfill, DueAction, ScheduleImport, ScheduleStage},
};
use everspan_proto::{
    common::WorkflowExecution,
    enums::{EventType, ScheduleOverlapPolicy as Policy},
    history::HistoryEvent,
    schedule::{
        IntervalSpec, Schedule, ScheduleAction, SchedulePolicies, ScheduleSpec,
        schedule_action::Action,
    },
    workflow::NewWorkflowExecutionInfo,
    workflowservice::CreateScheduleRequest,
};
use everspan_types::{
    NamespaceId, RunId, Time,
    golden::{RecordKind, Rows},
};
use uuid::Uuid;

const RUNNING: RunId = RunId(Uuid::from_u128(3));

fn at(seconds: u64) -> Time {
    Time::from_millis(seconds * 1_000)
}

/// A schedule that stopped at second 105 with a running workflow. Its interval and catch-up window are ten seconds.
fn snapshot(policy: Policy, stage: ScheduleStage) -> ScheduleSnapshot {
    let ten = Some(prost_types::Duration { seconds: 10, nanos: 0 });
    let interval = vec![IntervalSpec { interval: ten, phase: None }];
    let action = NewWorkflowExecutionInfo { workflow_id: "w".into(), ..Default::default() };
    let overlap_policy = policy as i32;
    let mut snapshot = ScheduleSnapshot {
        schedule: Schedule {
            spec: Some(ScheduleSpec { interval, ..Default::default() }),
            action: Some(ScheduleAction { action: Some(Action::StartWorkflow(action)) }),
            policies: Some(SchedulePolicies {
                overlap_policy,
                catchup_window: ten,
                ..Default::default()
            }),
            state: None,
        },
        seed: "old-s".into(),
        reached: at(100),
        taken: at(105),
        import: Some(ScheduleImport { stage, source: "old".into(), held_run: "held".into() }),
        ..Default::default()
    };
    let running = WorkflowExecution { workflow_id: "w-0".into(), run_id: RUNNING.to_string() };
    snapshot.info.running_workflows.push(running);
    snapshot
}

fn change(
    state: &mut State,
    now: u64,
    change: impl FnOnce(&mut ScheduleTransaction<'_>),
) -> Vec<Message> {
    let mut tx = ScheduleTransaction::new(state, at(now)).unwrap();
    change(&mut tx);
    tx.finish().messages
}

fn copy(snapshot: &ScheduleSnapshot) -> State {
    let request = CreateScheduleRequest { schedule_id: "s".into(), ..Default::default() };
    let mut state =
        schedule::create(at(106), NamespaceId(Uuid::nil()), RunId(Uuid::nil()), &request);
    assert_eq!(change(&mut state, 106, |tx| tx.put(snapshot).unwrap()), []);
    state
}

fn closed_at(seconds: u64) -> ClosedWorkflow {
    let event = HistoryEvent {
        event_type: EventType::WorkflowExecutionCompleted as i32,
        event_time: Some(at(seconds).to_proto()),
        ..Default::default()
    };
    ClosedWorkflow { workflow_id: "w-0".into(), event }
}

#[test]
fn imported_schedule_cannot_begin_while_original_may_start_workflows() {
    let mut state = copy(&snapshot(Policy::AllowAll, ScheduleStage::Held));
    assert_eq!(change(&mut state, 200, |tx| assert!(tx.begin_import(&[]).is_err())), []);
    assert_eq!(everspan_execution::next_deadline(&state), None);
}

#[test]
fn migration_time_does_not_count_against_catchup_window() {
    let mut state = copy(&snapshot(Policy::BufferAll, ScheduleStage::Ready));
    let sent = change(&mut state, 205, |tx| tx.begin_import(&[]).unwrap());
    let bodies: Vec<Body> = sent.into_iter().map(|message| message.body).collect();
    assert_eq!(bodies, [Body::WatchScheduled { first_run_id: RUNNING }]);
    change(&mut state, 235, |_| {});
    let info = ScheduleSnapshot::of(&state, at(235)).unwrap().info;
    assert_eq!((info.buffer_size, info.missed_catchup_window), (11, 2));
}

#[test]
fn imported_schedule_skips_times_that_overlapped_its_last_workflow() {
    let mut state = copy(&snapshot(Policy::Skip, ScheduleStage::Ready));
    let sent = change(&mut state, 135, |tx| tx.begin_import(&[closed_at(125)]).unwrap());
    let ids: Vec<String> = sent.into_iter().map(|message| message.workflow_id).collect();
    assert_eq!(ids, ["w-1970-01-01T00:02:10Z"]);
}

#[test]
fn missing_workflow_does_not_block_imported_schedule() {
    let mut state = copy(&snapshot(Policy::BufferAll, ScheduleStage::Ready));
    let sent = change(&mut state, 115, |tx| tx.begin_import(&[]).unwrap());
    let sent = change(&mut state, 116, |tx| tx.not_started(sent[0].sender.initiated_event_id));
    assert!(matches!(sent[..], [Message { body: Body::StartScheduled { .. }, .. }]));
}

fn kind<'a>(name: &'a str, rows: &Rows) -> RecordKind<'a> {
    RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name, version: rows[0].1[0] }
}

#[test]
fn golden_migrated_schedule_encoding_is_unchanged() {
    let mut sample = copy(&snapshot(Policy::Skip, ScheduleStage::Ready));
    let watch = change(&mut sample, 107, |tx| tx.begin_import(&[]).unwrap()).remove(0);
    let rows: Rows =
        sample.take_changed_rows().into_iter().filter_map(|(k, v)| Some((k, v?))).collect();
    kind("moved-schedule-rows", &rows).check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
    let rows = vec![(Vec::new(), watch.to_bytes())];
    kind("watch-scheduled", &rows).check(&watch, &rows, |rows| Message::from_bytes(&rows[0].1));
}

/// The command of one release sends these to the server of another.
#[test]
fn golden_schedule_migration_steps_encoding_is_unchanged() {
    use ScheduleStage::{Begun, Copied, Held, Ready, Returning};
    let put = |stage| {
        let buffer =
            vec![DueAction { nominal: at(90), actual: at(91), policy: 3, is_manual: true }];
        let backfills = vec![Backfill { after: at(1), end: at(50), policy: 3 }];
        let whole = ScheduleSnapshot { buffer, backfills, ..snapshot(Policy::Skip, stage) };
        ScheduleStep::Put(Box::new(whole))
    };
    let mut steps =
        vec![ScheduleStep::Describe, ScheduleStep::Begin(vec![closed_at(9)]), ScheduleStep::Return];
    steps.extend([Copied, Held, Ready, Begun, Returning].map(put));
    let rows: Rows = (0..).zip(&steps).map(|(key, step)| (vec![key], step.to_bytes())).collect();
    kind("schedule-steps", &rows).check(&steps, &rows, |rows| {
        rows.iter().map(|(_, raw)| ScheduleStep::from_bytes(raw)).collect()
    });
}
