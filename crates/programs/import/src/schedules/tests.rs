use everspan_execution::state::schedule::{Backfill, DueAction};
use everspan_proto::{
    common::WorkflowExecution,
    enums::ScheduleOverlapPolicy as Policy,
    schedule::{
        IntervalSpec, Schedule, ScheduleAction, ScheduleActionResult, ScheduleInfo,
        SchedulePolicies, ScheduleSpec, schedule_action::Action,
    },
};
use everspan_types::Time;

use super::{
    hold::blocker,
    owed::OwedActions,
    read::{Reading, snapshot_from_description},
    *,
};

fn at(seconds: u64) -> Time {
    Time::from_millis(seconds * 1_000)
}

fn due_action(seconds: u64) -> DueAction {
    DueAction { nominal: at(seconds), actual: at(seconds), policy: 0, is_manual: false }
}

/// A schedule with an action every ten seconds, which has handled those until second 100.
fn schedule(policy: Policy) -> ScheduleSnapshot {
    let interval = Some(prost_types::Duration { seconds: 10, nanos: 0 });
    let interval = vec![IntervalSpec { interval, phase: None }];
    let schedule = Schedule {
        spec: Some(ScheduleSpec { interval, ..Default::default() }),
        action: Some(ScheduleAction { action: Some(Action::StartWorkflow(Default::default())) }),
        policies: Some(SchedulePolicies { overlap_policy: policy as i32, ..Default::default() }),
        state: Some(ScheduleState::default()),
    };
    ScheduleSnapshot { schedule, reached: at(100), taken: at(105), ..Default::default() }
}

fn with_jitter(seed: &str) -> ScheduleSnapshot {
    let mut snapshot = ScheduleSnapshot { seed: seed.into(), ..schedule(Policy::AllowAll) };
    let jitter = Some(prost_types::Duration { seconds: 9, nanos: 0 });
    snapshot.schedule.spec.get_or_insert_default().jitter = jitter;
    snapshot
}

/// Joins a schedule with itself, paused at second 135 and changed by `change`.
fn join_after_pause(
    before: &ScheduleSnapshot,
    change: impl Fn(&mut ScheduleSnapshot),
) -> ScheduleSnapshot {
    let mut after = ScheduleSnapshot { reached: at(135), ..before.clone() };
    after.schedule.state = Some(ScheduleState { paused: true, ..Default::default() });
    change(&mut after);
    pause_snapshots::join(before, &after, &pause_snapshots::started_times(before, &after).unwrap())
}

fn start(snapshot: &mut ScheduleSnapshot, seconds: u64) {
    let schedule_time = Some(at(seconds).to_proto());
    snapshot.info.action_count += 1;
    snapshot.info.recent_actions.push(ScheduleActionResult { schedule_time, ..Default::default() });
}

/// The first and last second of each backfill that is owed, if the original resumes at second 145.
fn owed(copy: &ScheduleSnapshot, kept: &ScheduleSnapshot) -> Vec<(i64, i64)> {
    let on_source = ScheduleInfo { update_time: Some(at(145).to_proto()), ..Default::default() };
    let patches = OwedActions { copy, kept }.patches(&on_source);
    let ranges = patches.into_iter().flat_map(|patch| patch.backfill_request);
    ranges
        .map(|range| (range.start_time.unwrap().seconds, range.end_time.unwrap().seconds))
        .collect()
}

#[test]
fn schedule_actions_dropped_by_pause_remain_due() {
    let found = join_after_pause(&schedule(Policy::AllowAll), |after| start(after, 110));
    assert_eq!((found.reached, found.state().paused), (at(110), false));
}

#[test]
fn schedule_actions_skipped_for_overlap_stay_skipped() {
    let found = join_after_pause(&schedule(Policy::Skip), |after| {
        start(after, 110);
        after.info.overlap_skipped = 1;
    });
    assert_eq!(found.reached, at(120));
}

#[test]
fn buffered_actions_and_running_workflow_dropped_by_pause_are_restored() {
    let buffer = vec![due_action(80), due_action(90), due_action(100)];
    let mut before = ScheduleSnapshot { buffer: buffer.clone(), ..schedule(Policy::BufferAll) };
    before.info.running_workflows.push(WorkflowExecution::default());
    let found = join_after_pause(&before, |after| {
        after.buffer.clear();
        after.info.running_workflows.clear();
    });
    assert_eq!((&found.buffer, found.info.running_workflows.len()), (&buffer, 1));
    let found = join_after_pause(&before, |after| {
        start(after, 80);
        after.buffer = vec![due_action(90), due_action(100), due_action(110)];
    });
    assert_eq!(
        (found.buffer, found.reached),
        (vec![due_action(90), due_action(100), due_action(110)], at(110))
    );
}

#[test]
fn buffered_action_superseded_under_cancel_other_is_not_restored() {
    let buffer = vec![due_action(90), due_action(100)];
    let before = ScheduleSnapshot { buffer, ..schedule(Policy::CancelOther) };
    let found = join_after_pause(&before, |after| {
        start(after, 100);
        after.buffer.clear();
    });
    assert_eq!(found.buffer, []);
}

#[test]
fn schedule_rebuilt_from_describe_response_keeps_action_delayed_by_jitter() {
    let original = with_jitter("old");
    let next = original.actions_after(at(100)).next().unwrap();
    let info =
        ScheduleInfo { future_action_times: vec![next.actual.to_proto()], ..Default::default() };
    let (schedule, info) = (Some(original.schedule), Some(info));
    let found = api::DescribeScheduleResponse { schedule, info, ..Default::default() };
    let read = |seed: &str| snapshot_from_description(found.clone(), seed.into(), next.nominal);
    let snapshot = read("old");
    assert_eq!(snapshot.actions_after(snapshot.reached).next().as_ref(), Some(&next));
    assert_eq!(blocker(&Reading { snapshot, is_whole: false }), None);
    let why = blocker(&Reading { snapshot: read("other"), is_whole: false });
    assert!(why.is_some_and(|why| why.contains("would not run its action")));
}

#[test]
fn undoing_migration_backfills_actions_according_to_overlap_policy() {
    let owed = |policy| owed(&schedule(policy), &ScheduleSnapshot::default());
    assert_eq!(owed(Policy::BufferAll), [(110, 140)]);
    assert_eq!(owed(Policy::Skip), [(110, 110)]);
    assert_eq!(owed(Policy::BufferOne), [(110, 120)]);
    assert_eq!(owed(Policy::TerminateOther), [(140, 140)]);
}

#[test]
fn undoing_migration_does_not_backfill_actions_that_original_schedule_still_has() {
    let manual = |seconds| DueAction { is_manual: true, ..due_action(seconds) };
    let range = |after| Backfill { after: at(after), end: at(50), policy: 0 };
    let buffer = vec![manual(10), due_action(90)];
    let kept = ScheduleSnapshot { buffer, backfills: vec![range(10)], ..Default::default() };
    let buffer = vec![manual(10), due_action(90), manual(20), due_action(100), manual(10)];
    let copy =
        ScheduleSnapshot { buffer, backfills: vec![range(20)], ..schedule(Policy::BufferAll) };
    assert_eq!(owed(&copy, &kept), [(10, 10), (100, 140)]);
}

#[test]
fn actions_backfilled_when_undoing_migration_count_against_remaining_actions() {
    let mut copy =
        ScheduleSnapshot { buffer: vec![due_action(100)], ..schedule(Policy::BufferAll) };
    let limited =
        ScheduleState { limited_actions: true, remaining_actions: 3, ..Default::default() };
    copy.schedule.state = Some(limited);
    let kept = ScheduleSnapshot::default();
    assert_eq!(owed(&copy, &kept), [(100, 100)]);
    let state = OwedActions { copy: &copy, kept: &kept }.definition().state.unwrap();
    assert_eq!(state.remaining_actions, 2);
}
