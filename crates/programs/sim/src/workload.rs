//! The calls of clients. To add a kind of call, add a row to [`CALLS`]: a function that makes one, and a
//! function that checks the effect of an acknowledged one.

mod operations;
mod reads;
pub(crate) mod schedules;
pub(crate) mod writes;

use std::time::Duration;

use everspan_execution::convert::proto_duration;
use everspan_proto::{
    common::{Priority, RetryPolicy, WorkflowExecution, WorkflowType},
    enums::{
        HistoryEventFilterType, WorkflowIdConflictPolicy as Conflict,
        WorkflowIdReusePolicy as Reuse,
    },
    query::WorkflowQuery,
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_shard::call::Call;

use self::operations::{
    activity_options, delete, history_reverse, pause_activities, pause_run, poll_update,
    reset_activities, reset_run, unpause_activities, unpause_run, update, update_with_start,
    workflow_options,
};
use crate::{
    payload,
    record::calls::{AcknowledgedCall, CallDraft, CallKind, CheckResult},
    rng::Rng,
    setup::{FAIRNESS_KEYS, QUEUE},
};

/// Calls of clients in every seed.
pub(crate) const CALLS: &[CallKind] = &[
    row("start", 20, start, writes::check_start),
    row("signal", 25, signal, writes::check_signal),
    row("signal-with-start", 12, signal_with_start, writes::started_and_signaled),
    row("cancel", 6, cancel, writes::cancel_requested),
    row("terminate", 2, terminate, writes::check_terminate),
    row("query", 8, query, reads::check_query),
    row("describe", 8, describe, reads::check_describe),
    row("history", 8, history, reads::history_read),
    row("history-poll", 8, history_poll, reads::history_read),
    row("reset-sticky", 2, reset_sticky, writes::unstuck),
    row("history-reverse", 2, history_reverse, reads::reverse_read),
    row("update", 10, update, writes::check_update),
    row("update-poll", 5, poll_update, writes::check_update),
    row("update-with-start", 5, update_with_start, writes::check_update),
    row("reset", 3, reset_run, writes::was_reset),
    row("workflow-options", 2, workflow_options, writes::options_set),
    row("pause", 2, pause_run, writes::check_pause),
    row("unpause", 4, unpause_run, writes::check_unpause),
];

/// Further calls in some seeds. In the others, activities and closed runs take their course.
pub(crate) const MEDDLING: &[CallKind] = &[
    row("delete", 2, delete, writes::check_delete),
    row("pause-activities", 3, pause_activities, writes::activities_paused),
    row("unpause-activities", 4, unpause_activities, writes::activities_unpaused),
    row("reset-activities", 3, reset_activities, writes::activities_reset),
    row("activity-options", 3, activity_options, writes::activity_options_set),
];

const fn row(
    name: &'static str,
    weight: u32,
    make: fn(&mut CallDraft<'_>) -> Call,
    check: fn(&AcknowledgedCall<'_>) -> CheckResult,
) -> CallKind {
    CallKind { name, weight, make: Some(make), check: Some(check) }
}

/// The signal that ends an idle workflow after the faults.
pub(crate) const CLOSER: CallKind = row("closing signal", 0, signal, writes::check_signal);
/// Terminates a workflow that would never end.
pub(crate) const TERMINATOR: CallKind =
    row("closing terminate", 0, terminate, writes::check_terminate);
pub(crate) const UNPAUSE: CallKind = row("closing unpause", 0, unpause_run, writes::check_unpause);
pub(crate) const UNPAUSE_ACTIVITIES: CallKind =
    row("closing unpause of activities", 0, unpause_activities, writes::activities_unpaused);

pub(crate) fn execution(d: &CallDraft<'_>) -> Option<WorkflowExecution> {
    let (workflow_id, run_id) = (d.workflow_id.to_owned(), d.run_id.clone());
    Some(WorkflowExecution { workflow_id, run_id })
}

pub(crate) fn millis(rng: &mut Rng, low: u64, high: u64) -> Option<prost_types::Duration> {
    Some(proto_duration(Duration::from_millis(rng.between(low, high))))
}

pub(crate) fn seconds(rng: &mut Rng, choices: &[u64]) -> Option<prost_types::Duration> {
    let chosen = *rng.pick(choices)?;
    (chosen > 0).then(|| proto_duration(Duration::from_secs(chosen)))
}

pub(crate) fn queue(name: &str) -> Option<TaskQueue> {
    Some(TaskQueue { name: name.to_owned(), ..TaskQueue::default() })
}

fn start(d: &mut CallDraft<'_>) -> Call {
    Call::StartWorkflowExecution(Box::new(start_request(d)))
}

/// A random retry policy.
pub(crate) fn retry_policy(rng: &mut Rng) -> RetryPolicy {
    RetryPolicy {
        initial_interval: millis(rng, 100, 2_000),
        backoff_coefficient: 1.5,
        maximum_interval: millis(rng, 2_000, 5_000),
        maximum_attempts: rng.between(2, 3) as i32,
        ..RetryPolicy::default()
    }
}

pub(crate) fn start_request(d: &mut CallDraft<'_>) -> api::StartWorkflowExecutionRequest {
    const CONFLICTS: [Conflict; 6] = [
        Conflict::Unspecified,
        Conflict::Fail,
        Conflict::UseExisting,
        Conflict::UseExisting,
        Conflict::Fail,
        Conflict::TerminateExisting,
    ];
    const REUSES: [Reuse; 5] = [
        Reuse::Unspecified,
        Reuse::AllowDuplicate,
        Reuse::AllowDuplicate,
        Reuse::AllowDuplicateFailedOnly,
        Reuse::RejectDuplicate,
    ];
    api::StartWorkflowExecutionRequest {
        workflow_id: d.workflow_id.to_owned(),
        workflow_type: Some(WorkflowType { name: "simulated".into() }),
        task_queue: queue(QUEUE),
        input: payload::text(d.name),
        request_id: d.name.to_owned(),
        identity: d.name.to_owned(),
        retry_policy: d.rng.chance(20).then(|| retry_policy(d.rng)),
        cron_schedule: if d.rng.chance(5) { "@every 3s".into() } else { String::new() },
        workflow_execution_timeout: seconds(d.rng, &[0, 0, 0, 90]),
        workflow_run_timeout: seconds(d.rng, &[0, 0, 20, 60]),
        workflow_task_timeout: seconds(d.rng, &[1, 3, 10]),
        workflow_start_delay: seconds(d.rng, &[0, 0, 0, 0, 0, 5]),
        workflow_id_conflict_policy: d.rng.pick(&CONFLICTS).map_or(0, |p| *p as i32),
        workflow_id_reuse_policy: d.rng.pick(&REUSES).map_or(0, |p| *p as i32),
        priority: priority(d.workflow_id),
        ..Default::default()
    }
}

/// Gives a workflow ID one of two fairness keys.
fn priority(workflow_id: &str) -> Option<Priority> {
    let key = FAIRNESS_KEYS[usize::from(workflow_id.bytes().last()?) % FAIRNESS_KEYS.len()];
    Some(Priority { fairness_key: key.into(), ..Default::default() })
}

fn signal(d: &mut CallDraft<'_>) -> Call {
    Call::SignalWorkflowExecution(Box::new(api::SignalWorkflowExecutionRequest {
        workflow_execution: execution(d),
        signal_name: "poke".into(),
        input: payload::text(d.name),
        identity: d.name.to_owned(),
        request_id: d.name.to_owned(),
        ..Default::default()
    }))
}

fn signal_with_start(d: &mut CallDraft<'_>) -> Call {
    let conflicts = if d.rng.chance(20) {
        [Conflict::TerminateExisting; 2]
    } else {
        [Conflict::Unspecified, Conflict::UseExisting]
    };
    Call::SignalWithStartWorkflowExecution(Box::new(api::SignalWithStartWorkflowExecutionRequest {
        workflow_id: d.workflow_id.to_owned(),
        workflow_type: Some(WorkflowType { name: "simulated".into() }),
        task_queue: queue(QUEUE),
        input: payload::text(d.name),
        request_id: d.name.to_owned(),
        identity: d.name.to_owned(),
        signal_name: "poke".into(),
        signal_input: payload::text(d.name),
        workflow_run_timeout: seconds(d.rng, &[0, 20, 60]),
        workflow_task_timeout: seconds(d.rng, &[1, 3, 10]),
        workflow_id_conflict_policy: d.rng.pick(&conflicts).map_or(0, |p| *p as i32),
        ..Default::default()
    }))
}

fn cancel(d: &mut CallDraft<'_>) -> Call {
    Call::RequestCancelWorkflowExecution(Box::new(api::RequestCancelWorkflowExecutionRequest {
        workflow_execution: execution(d),
        identity: d.name.to_owned(),
        request_id: d.name.to_owned(),
        reason: d.name.to_owned(),
        ..Default::default()
    }))
}

fn terminate(d: &mut CallDraft<'_>) -> Call {
    Call::TerminateWorkflowExecution(Box::new(api::TerminateWorkflowExecutionRequest {
        workflow_execution: execution(d),
        reason: d.name.to_owned(),
        identity: d.name.to_owned(),
        ..Default::default()
    }))
}

fn query(d: &mut CallDraft<'_>) -> Call {
    Call::QueryWorkflow(Box::new(api::QueryWorkflowRequest {
        execution: execution(d),
        query: Some(WorkflowQuery {
            query_type: "echo".into(),
            query_args: payload::text(d.name),
            ..Default::default()
        }),
        ..Default::default()
    }))
}

fn describe(d: &mut CallDraft<'_>) -> Call {
    Call::DescribeWorkflowExecution(Box::new(api::DescribeWorkflowExecutionRequest {
        execution: execution(d),
        ..Default::default()
    }))
}

fn history(d: &mut CallDraft<'_>) -> Call {
    Call::GetWorkflowExecutionHistory(Box::new(api::GetWorkflowExecutionHistoryRequest {
        execution: execution(d),
        ..Default::default()
    }))
}

fn history_poll(d: &mut CallDraft<'_>) -> Call {
    let filter = if d.rng.chance(50) {
        HistoryEventFilterType::CloseEvent
    } else {
        HistoryEventFilterType::AllEvent
    };
    Call::GetWorkflowExecutionHistory(Box::new(api::GetWorkflowExecutionHistoryRequest {
        execution: execution(d),
        wait_new_event: true,
        history_event_filter_type: filter as i32,
        ..Default::default()
    }))
}

fn reset_sticky(d: &mut CallDraft<'_>) -> Call {
    Call::ResetStickyTaskQueue(Box::new(api::ResetStickyTaskQueueRequest {
        execution: execution(d),
        ..Default::default()
    }))
}
