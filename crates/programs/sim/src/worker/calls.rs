//! Calls that answer tasks, and the events that acknowledged ones must have left. Workers make them; see
//! [`crate::worker`].

use everspan_execution::state::{
    Activity,
    nexus::{Operation, Phase},
};
use everspan_proto::{
    enums::CommandType,
    failure::failure::FailureInfo,
    history::{HistoryEvent, history_event::Attributes},
    nexus_api::{response::Variant, start_operation_response::Variant as Outcome},
    workflowservice::RespondWorkflowTaskCompletedRequest,
};
use everspan_shard::call::{Call, Reply};
use everspan_types::{NexusToken, TaskRef, TaskToken};

use crate::{
    commands,
    histories::{Run, completed_by},
    record::calls::{AcknowledgedCall, CallKind, CheckResult, ensure},
    workload::writes,
};

const fn row(name: &'static str, check: fn(&AcknowledgedCall<'_>) -> CheckResult) -> CallKind {
    CallKind { name, weight: 0, make: None, check: Some(check) }
}

pub(crate) const COMPLETE_TASK: CallKind = row("complete-task", check_task_completion);
pub(crate) const FAIL_TASK: CallKind = row("fail-task", check_task_failure);
/// The reply to the query shows its effect.
pub(crate) const ANSWER_QUERY: CallKind =
    CallKind { name: "answer-query", weight: 0, make: None, check: None };
pub(crate) const COMPLETE_ACTIVITY: CallKind = row("complete-activity", activity_completed);
pub(crate) const COMPLETE_ACTIVITY_BY_ID: CallKind =
    row("complete-activity-by-id", completed_by_id);
pub(crate) const FAIL_ACTIVITY: CallKind = row("fail-activity", activity_failed);
pub(crate) const CANCEL_ACTIVITY: CallKind = row("cancel-activity", activity_canceled);
pub(crate) const ANSWER_REQUEST: CallKind = row("answer-request", request_answered);
pub(crate) const BEGIN_OPERATION: CallKind = row("begin-operation", writes::check_start);
pub(crate) const END_OPERATION: CallKind = row("end-operation", writes::cancel_requested);
pub(crate) const HEARTBEAT: CallKind = row("heartbeat", heartbeat);

/// All calls of workers.
pub(crate) const RESPONSES: &[CallKind] = &[
    COMPLETE_TASK,
    FAIL_TASK,
    ANSWER_QUERY,
    COMPLETE_ACTIVITY,
    COMPLETE_ACTIVITY_BY_ID,
    FAIL_ACTIVITY,
    CANCEL_ACTIVITY,
    ANSWER_REQUEST,
    BEGIN_OPERATION,
    END_OPERATION,
    HEARTBEAT,
];

fn run_of<'a>(p: &'a AcknowledgedCall<'_>, token: &[u8]) -> Result<(&'a Run, TaskToken), String> {
    let token = TaskToken::from_bytes(token).map_err(|e| e.to_string())?;
    Ok((p.histories.run(&token.run_id.to_string())?, token))
}

fn check_task_completion(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::RespondWorkflowTaskCompleted(r) = &p.op.request.call else { return Ok(()) };
    let (run, _) = run_of(p, &r.task_token)?;
    let is_it = |e: &&HistoryEvent| match &e.attributes {
        Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) => a.identity == p.op.name,
        _ => false,
    };
    let Some(completed) = run.events.iter().find(is_it) else {
        // A task that only had updates, all of which were rejected, leaves no events.
        let is_right = refuses_only(r);
        return is_right.then_some(()).ok_or(format!("run {} has no such completion", run.id));
    };
    ensure(p.span.has(run.commit_of(completed.event_id)), "it was not committed yet")?;
    let count = |kind: CommandType| r.commands.iter().filter(|c| c.command_type() == kind).count();
    for kind in r.commands.iter().map(|c| c.command_type()) {
        let Some(event) = commands::event_of(kind) else { continue };
        let is_effect = |e: &&HistoryEvent| {
            e.event_type() == event && completed_by(e) == Some(completed.event_id)
        };
        let found = run.events.iter().filter(is_effect).count();
        if found != count(kind) {
            return Err(format!(
                "{} commands {kind:?} of event {} of run {} left {found} events",
                count(kind),
                completed.event_id,
                run.id
            ));
        }
    }
    Ok(())
}

/// True if a completion only rejects updates.
fn refuses_only(r: &RespondWorkflowTaskCompletedRequest) -> bool {
    let mut messages = r.messages.iter().filter_map(|m| m.body.as_ref()).peekable();
    r.commands.is_empty()
        && messages.peek().is_some()
        && messages.all(|body| body.type_url.ends_with("Rejection"))
}

fn check_task_failure(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::RespondWorkflowTaskFailed(r) = &p.op.request.call else { return Ok(()) };
    let (_, token) = run_of(p, &r.task_token)?;
    if token.attempt > 1
        && let TaskRef::Workflow { scheduled_event_id, .. } = token.task
    {
        // A transient task leaves no event. Buffered events make the next attempt a first one, which can fail in the
        // same commit.
        return p.must_have_state("had ended the task", |run, state| {
            let later = scheduled_event_id + 1..state.info.next_event_id;
            let is_next_task = |e: &HistoryEvent| {
                later.contains(&e.event_id)
                    && matches!(&e.attributes, Some(Attributes::WorkflowTaskScheduledEventAttributes(a)) if a.attempt == 1)
            };
            state.info.workflow_task_attempt != token.attempt || run.events.iter().any(is_next_task)
        });
    }
    p.must_have_event(|a| match a {
        Attributes::WorkflowTaskFailedEventAttributes(a) => a.identity == p.op.name,
        _ => false,
    })
}

/// The event that scheduled a token's activity.
fn scheduled_by(token: &[u8]) -> Result<i64, String> {
    match TaskToken::from_bytes(token).map(|token| token.task) {
        Ok(TaskRef::Activity { scheduled_event_id, .. }) => Ok(scheduled_event_id),
        _ => Err("the token is not an activity's".into()),
    }
}

fn must_have_activity(
    p: &AcknowledgedCall<'_>,
    id: i64,
    is_so: impl Fn(&Activity) -> bool,
) -> CheckResult {
    p.must_have_state("had such an activity", |_, state| {
        state.activities.get(&id).is_some_and(&is_so)
    })
}

fn must_have_completed(p: &AcknowledgedCall<'_>, is_meant: impl Fn(i64) -> bool) -> CheckResult {
    p.must_have_event(|a| match a {
        Attributes::ActivityTaskCompletedEventAttributes(a) => {
            a.identity == p.op.name && is_meant(a.scheduled_event_id)
        }
        _ => false,
    })
}

fn activity_completed(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::RespondActivityTaskCompleted(r) = &p.op.request.call else { return Ok(()) };
    let scheduled = scheduled_by(&r.task_token)?;
    must_have_completed(p, |id| id == scheduled)
}

fn completed_by_id(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::RespondActivityTaskCompletedById(r) = &p.op.request.call else { return Ok(()) };
    let run = p.run(&r.run_id)?;
    must_have_completed(p, |id| match run.attributes(id) {
        Some(Attributes::ActivityTaskScheduledEventAttributes(a)) => a.activity_id == r.activity_id,
        _ => false,
    })
}

/// The failure closed the activity, or is the reason for its next attempt.
fn activity_failed(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::RespondActivityTaskFailed(r) = &p.op.request.call else { return Ok(()) };
    let (id, (_, token)) = (scheduled_by(&r.task_token)?, run_of(p, &r.task_token)?);
    let closed = p.must_have_event(|a| match a {
        Attributes::ActivityTaskFailedEventAttributes(a) => {
            a.identity == p.op.name && a.scheduled_event_id == id
        }
        _ => false,
    });
    match r.failure.as_ref().and_then(|failure| failure.failure_info.as_ref()) {
        Some(FailureInfo::ApplicationFailureInfo(info))
            if closed.is_err() && !info.non_retryable =>
        {
            // A reset may have given the running attempt another number.
            let follows = |old: &Activity, new: &Activity| {
                let is_repeated = old.reset && old.retry.maximum_attempts == 1;
                let is_reported =
                    |stamp| token.task == TaskRef::Activity { scheduled_event_id: id, stamp };
                old.started.as_ref().is_some_and(|started| is_reported(started.stamp))
                    && new.started.is_none()
                    && new.attempt == old.attempt + i32::from(!is_repeated)
            };
            p.must_have_state("had the next attempt", |run, state| {
                let new = state.activities.get(&id).filter(|new| new.last_failure == r.failure);
                let mut earlier =
                    run.changes().filter_map(|(_, before, _)| before.activities.get(&id));
                new.is_some_and(|new| earlier.any(|old| follows(old, new)))
            })
        }
        _ => closed,
    }
}

fn activity_canceled(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::RespondActivityTaskCanceled(r) = &p.op.request.call else { return Ok(()) };
    let id = scheduled_by(&r.task_token)?;
    p.must_have_event(|a| match a {
        Attributes::ActivityTaskCanceledEventAttributes(a) => {
            a.identity == p.op.name && a.scheduled_event_id == id
        }
        _ => false,
    })
}

fn heartbeat(p: &AcknowledgedCall<'_>) -> CheckResult {
    let (Call::RecordActivityTaskHeartbeat(r), Reply::RecordActivityTaskHeartbeat(reply)) =
        (&p.op.request.call, p.reply)
    else {
        return Err("another reply".into());
    };
    must_have_activity(p, scheduled_by(&r.task_token)?, |a| {
        a.heartbeat_details == r.details
            && a.cancel_requested == reply.cancel_requested
            && a.paused.is_some() == reply.activity_paused
            && a.reset == reply.activity_reset
    })
}

/// A handler's reply ended its request in the way that it says, unless the operation had closed without it.
fn request_answered(p: &AcknowledgedCall<'_>) -> CheckResult {
    let (token, response) = match &p.op.request.call {
        Call::RespondNexusTaskCompleted(r) => {
            (&r.task_token, r.response.as_ref().and_then(|r| r.variant.as_ref()))
        }
        Call::RespondNexusTaskFailed(r) => (&r.task_token, None),
        _ => return Ok(()),
    };
    let token = NexusToken::from_bytes(token).map_err(|e| e.to_string())?;
    let is_answered = |operation: &Operation| match response {
        Some(Variant::StartOperation(start)) => {
            matches!(&start.variant, Some(Outcome::AsyncSuccess(begun)) if begun.operation_token == operation.token)
        }
        Some(Variant::CancelOperation(_)) => {
            operation.cancel.as_ref().is_some_and(|cancel| cancel.request.phase == Phase::Succeeded)
        }
        None => matches!(operation.start.phase, Phase::BackingOff { .. }),
    };
    p.must_have_state("had taken the reply", |_, state| {
        state.nexus.get(&token.scheduled_event_id).is_none_or(is_answered)
    })
}
