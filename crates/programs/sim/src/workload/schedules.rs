//! The calls of clients that keep a schedule each. To add a kind of call, add a row to [`SCHEDULING`].
//!
//! A client repeats each call until it is answered, and only then makes the next one. So the definition of
//! its schedule is known at any time, except during a call. `check/schedules.rs` relies on this.

use std::time::Duration;

use everspan_execution::{
    State,
    convert::proto_duration,
    schedule::{self, WORKFLOW_ID_PREFIX},
};
use everspan_proto::{
    common::WorkflowType,
    enums::{ScheduleOverlapPolicy as Policy, WorkflowExecutionStatus as Status},
    schedule::{
        BackfillRequest, IntervalSpec, Schedule, ScheduleAction, SchedulePatch, SchedulePolicies,
        ScheduleSpec, ScheduleState, TriggerImmediatelyRequest, schedule_action::Action,
    },
    workflow::NewWorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_shard::call::{Call, Reply};
use everspan_types::Time;
use prost_types::Timestamp;

use super::{queue, retry_policy, row, seconds};
use crate::{
    record::calls::{AcknowledgedCall, CallDraft, CallKind, CheckResult, ensure},
    setup::QUEUE,
};

/// Type of the workflows that schedules start.
pub(crate) const TYPE: &str = "scheduled";
/// Start of the times for backfills, in Unix seconds. They are before those of any schedule, and each call
/// has its own.
const BACKFILLED: i64 = 1_500_000_000;
/// Start of the times for triggers, in Unix seconds. No spec has such times, and each call has its own.
const TRIGGERED: i64 = 1_600_000_000;
/// Seconds between the times of two backfills.
const BACKFILL_EVERY: i64 = 1_000;

/// Calls that do not change a schedule's definition.
pub(crate) const TRIGGER: &str = "trigger";
pub(crate) const BACKFILL: &str = "backfill";

/// Calls for an existing schedule.
pub(crate) const SCHEDULING: &[CallKind] = &[
    row("describe-schedule", 30, describe, check_describe),
    row(TRIGGER, 14, trigger, check_trigger),
    // `check/schedules.rs` counts its actions.
    CallKind { name: BACKFILL, weight: 8, make: Some(backfill), check: None },
    row("pause-schedule", 6, pause, check_change),
    row("unpause-schedule", 12, unpause, check_change),
    row("update-schedule", 10, update, check_change),
    row("delete-schedule", 4, delete, check_delete),
];

pub(crate) const CREATE: CallKind = row("create-schedule", 0, create, check_change);
/// Pauses a schedule at the end.
pub(crate) const STOP: CallKind = row("closing pause of a schedule", 0, pause, check_change);
/// Describes a schedule after its last action.
pub(crate) const LAST_DESCRIBE: CallKind =
    row("closing description of a schedule", 0, describe, check_describe);

/// The schedule ID in the API, from the ID of the schedule's workflow.
pub(crate) fn id_of(workflow_id: &str) -> &str {
    workflow_id.strip_prefix(WORKFLOW_ID_PREFIX).unwrap_or(workflow_id)
}

/// The call's number, from which its unique times derive.
fn number(d: &CallDraft<'_>) -> i64 {
    d.name.trim_start_matches("op").parse().unwrap_or(0)
}

fn policy(d: &mut CallDraft<'_>) -> i32 {
    const POLICIES: [Policy; 6] = [
        Policy::Skip,
        Policy::BufferOne,
        Policy::BufferAll,
        Policy::CancelOther,
        Policy::TerminateOther,
        Policy::AllowAll,
    ];
    d.rng.pick(&POLICIES).map_or(0, |policy| *policy as i32)
}

fn definition(d: &mut CallDraft<'_>) -> Schedule {
    let every = [2, 3, 5, 10][d.rng.below(4)];
    let interval = IntervalSpec {
        interval: seconds(d.rng, &[every]),
        phase: Some(proto_duration(Duration::from_secs(d.rng.between(0, every - 1)))),
    };
    let action = NewWorkflowExecutionInfo {
        workflow_id: id_of(d.workflow_id).to_owned(),
        workflow_type: Some(WorkflowType { name: TYPE.into() }),
        task_queue: queue(QUEUE),
        workflow_run_timeout: seconds(d.rng, &[0, 10, 30]),
        workflow_task_timeout: seconds(d.rng, &[1, 3, 10]),
        retry_policy: d.rng.chance(10).then(|| retry_policy(d.rng)),
        ..Default::default()
    };
    Schedule {
        spec: Some(ScheduleSpec {
            interval: vec![interval],
            jitter: seconds(d.rng, &[0, 0, 0, 1]),
            ..Default::default()
        }),
        action: Some(ScheduleAction { action: Some(Action::StartWorkflow(action)) }),
        policies: Some(SchedulePolicies {
            overlap_policy: policy(d),
            catchup_window: seconds(d.rng, &[0, 0, 10, 60]),
            ..Default::default()
        }),
        state: Some(ScheduleState {
            notes: d.name.to_owned(),
            paused: d.rng.chance(10),
            limited_actions: d.rng.chance(30),
            remaining_actions: d.rng.between(1, 8) as i64,
        }),
    }
}

fn create(d: &mut CallDraft<'_>) -> Call {
    Call::CreateSchedule(Box::new(api::CreateScheduleRequest {
        namespace: "simulated".into(),
        schedule_id: id_of(d.workflow_id).to_owned(),
        schedule: Some(definition(d)),
        request_id: d.name.to_owned(),
        identity: d.name.to_owned(),
        ..Default::default()
    }))
}

fn update(d: &mut CallDraft<'_>) -> Call {
    Call::UpdateSchedule(Box::new(api::UpdateScheduleRequest {
        schedule_id: id_of(d.workflow_id).to_owned(),
        schedule: Some(definition(d)),
        request_id: d.name.to_owned(),
        identity: d.name.to_owned(),
        ..Default::default()
    }))
}

pub(crate) fn describe(d: &mut CallDraft<'_>) -> Call {
    Call::DescribeSchedule(Box::new(api::DescribeScheduleRequest {
        schedule_id: id_of(d.workflow_id).to_owned(),
        ..Default::default()
    }))
}

fn delete(d: &mut CallDraft<'_>) -> Call {
    Call::DeleteSchedule(Box::new(api::DeleteScheduleRequest {
        schedule_id: id_of(d.workflow_id).to_owned(),
        identity: d.name.to_owned(),
        ..Default::default()
    }))
}

fn patch(d: &CallDraft<'_>, patch: SchedulePatch) -> Call {
    Call::PatchSchedule(Box::new(api::PatchScheduleRequest {
        schedule_id: id_of(d.workflow_id).to_owned(),
        patch: Some(patch),
        request_id: d.name.to_owned(),
        identity: d.name.to_owned(),
        ..Default::default()
    }))
}

fn trigger(d: &mut CallDraft<'_>) -> Call {
    let number = number(d);
    let nanos = i32::try_from((number + 1) * 1_000).unwrap_or(1);
    let requested = TriggerImmediatelyRequest {
        overlap_policy: if d.rng.chance(50) { 0 } else { policy(d) },
        scheduled_time: Some(Timestamp { seconds: TRIGGERED + number, nanos }),
    };
    patch(d, SchedulePatch { trigger_immediately: Some(requested), ..Default::default() })
}

fn backfill(d: &mut CallDraft<'_>) -> Call {
    let start = BACKFILLED + number(d) * BACKFILL_EVERY;
    let time = |seconds| Some(Timestamp { seconds, nanos: 0 });
    let requested = BackfillRequest {
        start_time: time(start),
        end_time: time(start + d.rng.between(0, 12) as i64),
        overlap_policy: if d.rng.chance(50) { 0 } else { policy(d) },
    };
    patch(d, SchedulePatch { backfill_request: vec![requested], ..Default::default() })
}

fn pause(d: &mut CallDraft<'_>) -> Call {
    patch(d, SchedulePatch { pause: d.name.to_owned(), ..Default::default() })
}

fn unpause(d: &mut CallDraft<'_>) -> Call {
    patch(d, SchedulePatch { unpause: d.name.to_owned(), ..Default::default() })
}

/// ID of the workflow that a schedule starts for a time.
pub(crate) fn started_for(schedule: &str, time: &Timestamp) -> String {
    format!("{schedule}-{time}")
}

/// The notes, the pause and the remaining actions of a committed schedule.
pub(crate) fn state_of(state: &State) -> Option<ScheduleState> {
    schedule::describe(state, Time::ZERO).ok()?.schedule?.state
}

/// Each change of a schedule has its name in the notes.
fn check_change(p: &AcknowledgedCall<'_>) -> CheckResult {
    p.must_have_state("had its notes", |_, state| {
        state_of(state).is_some_and(|s| s.notes == p.op.name)
    })
}

fn check_delete(p: &AcknowledgedCall<'_>) -> CheckResult {
    let mut runs = p.histories.of(&p.op.request.workflow_id);
    ensure(runs.any(|run| p.span.has(run.closed)), "the schedule is still there")
}

/// A trigger that allows overlap starts its action at once.
fn check_trigger(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::PatchSchedule(r) = &p.op.request.call else { return Ok(()) };
    let Some(requested) = r.patch.as_ref().and_then(|patch| patch.trigger_immediately.as_ref())
    else {
        return Ok(());
    };
    let id = started_for(&r.schedule_id, &requested.scheduled_time.unwrap_or_default());
    if requested.overlap_policy() == Policy::AllowAll && p.histories.of(&id).next().is_none() {
        return Err(format!("workflow {id} does not exist"));
    }
    Ok(())
}

/// Reported actions exist, and ended with the reported status.
fn check_describe(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Reply::DescribeSchedule(r) = p.reply else { return Err("another reply".into()) };
    let Some(info) = &r.info else { return Err("nothing described".into()) };
    for execution in &info.running_workflows {
        p.histories.run(&execution.run_id)?;
    }
    for taken in &info.recent_actions {
        let execution = taken.start_workflow_result.clone().unwrap_or_default();
        let last = p.histories.last_of_chain(p.histories.run(&execution.run_id)?);
        let reported = taken.start_workflow_status;
        if reported != Status::Running as i32 && reported != last.status {
            return Err(format!("run {} had status {reported}, and has {}", last.id, last.status));
        }
    }
    Ok(())
}
