//! Checks the replies to clients' writes. Each effect was committed between the first request and the reply.

use everspan_execution::{State, convert::duration, state::Activity};
use everspan_proto::{
    enums::{UpdateWorkflowExecutionLifecycleStage as Stage, WorkflowIdConflictPolicy as Conflict},
    failure::{Failure, failure::FailureInfo},
    history::history_event::Attributes,
    update::{Outcome, UpdateRef, outcome::Value},
    workflowservice::execute_multi_operation_response::response::Response,
};
use everspan_shard::call::{Call, Reply};

use crate::{
    histories::{Run, admitted_update, signal_of},
    record::calls::{AcknowledgedCall, CheckResult, ensure},
};

pub(crate) fn check_start(p: &AcknowledgedCall<'_>) -> CheckResult {
    let (Call::StartWorkflowExecution(request), Reply::StartWorkflowExecution(r)) =
        (&p.op.request.call, p.reply)
    else {
        return Err("another reply".into());
    };
    let may_attach = request.workflow_id_conflict_policy() == Conflict::UseExisting;
    began_or_found(p, &r.run_id, &request.request_id, r.started || !may_attach)
}

/// The request began the run, or found it open.
fn began_or_found(
    p: &AcknowledgedCall<'_>,
    run_id: &str,
    request_id: &str,
    began: bool,
) -> CheckResult {
    let run = p.run(run_id)?;
    if began {
        return ensure(run.state.info.start_request_id == request_id, "another call began its run");
    }
    ensure(p.span.overlaps(run.created, run.closed), "its run was closed")
}

pub(super) fn check_signal(p: &AcknowledgedCall<'_>) -> CheckResult {
    p.must_have_event(|a| signal_of(a).as_ref() == Some(&p.op.name))
}

pub(super) fn started_and_signaled(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Reply::SignalWithStartWorkflowExecution(r) = p.reply else {
        return Err("another reply".into());
    };
    began_or_found(p, &r.run_id, &p.op.name, r.started)?;
    let is_it = |a: &Attributes| signal_of(a).as_ref() == Some(&p.op.name);
    ensure(p.run(&r.run_id)?.has_event_by(p.span.until, is_it), "its run lacks the signal")
}

pub(crate) fn cancel_requested(p: &AcknowledgedCall<'_>) -> CheckResult {
    p.histories.must_be_canceling(&p.op.request.workflow_id, &p.op.named_run(), p.span)
}

pub(super) fn check_terminate(p: &AcknowledgedCall<'_>) -> CheckResult {
    p.must_have_event(|a| match a {
        Attributes::WorkflowExecutionTerminatedEventAttributes(a) => a.reason == p.op.name,
        _ => false,
    })
}

pub(super) fn check_pause(p: &AcknowledgedCall<'_>) -> CheckResult {
    p.must_have_event(|a| match a {
        Attributes::WorkflowExecutionPausedEventAttributes(a) => a.identity == p.op.name,
        _ => false,
    })
}

pub(super) fn check_unpause(p: &AcknowledgedCall<'_>) -> CheckResult {
    p.must_have_event(|a| match a {
        Attributes::WorkflowExecutionUnpausedEventAttributes(a) => a.identity == p.op.name,
        _ => false,
    })
}

pub(super) fn was_reset(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Reply::ResetWorkflowExecution(r) = p.reply else { return Err("another reply".into()) };
    let reset = p.run(&r.run_id)?.reset.as_ref();
    ensure(reset.is_some_and(|reset| reset.by == p.op.name), "it did not begin that run")
}

pub(super) fn check_delete(p: &AcknowledgedCall<'_>) -> CheckResult {
    p.must_have_state("was deleted", |run, _| p.span.has(run.deleted))
}

pub(super) fn unstuck(p: &AcknowledgedCall<'_>) -> CheckResult {
    p.must_have_state("lost its sticky queue", |_, state| state.info.sticky.is_none())
}

pub(super) fn options_set(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::UpdateWorkflowExecutionOptions(r) = &p.op.request.call else { return Ok(()) };
    let expected =
        r.workflow_execution_options.as_ref().and_then(|options| options.priority.as_ref());
    p.must_have_state("had that priority", |_, state| state.info.priority.as_ref() == expected)
}

fn all_activities(
    p: &AcknowledgedCall<'_>,
    is_so: impl Fn(&Run, &Activity) -> bool,
) -> CheckResult {
    p.must_have_state("had such activities", |run, state| {
        !state.activities.is_empty()
            && state.activities.values().all(|activity| is_so(run, activity))
    })
}

pub(super) fn activities_paused(p: &AcknowledgedCall<'_>) -> CheckResult {
    all_activities(p, |_, a| a.paused.as_ref().is_some_and(|pause| pause.identity == p.op.name))
}

pub(super) fn activities_unpaused(p: &AcknowledgedCall<'_>) -> CheckResult {
    all_activities(p, |_, a| a.paused.is_none())
}

pub(super) fn activities_reset(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::ResetActivity(r) = &p.op.request.call else { return Ok(()) };
    all_activities(p, |_, a| {
        a.attempt == 1
            && (a.started.is_none() || a.reset)
            && (r.keep_paused || a.paused.is_none())
            && (!r.reset_heartbeat || a.reset_heartbeats || a.heartbeat_details.is_none())
    })
}

pub(super) fn activity_options_set(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Call::UpdateActivityOptions(r) = &p.op.request.call else { return Ok(()) };
    all_activities(p, |run, a| {
        let expected = match (&r.activity_options, run.attributes(a.scheduled_event_id)) {
            (Some(given), _) => &given.retry_policy,
            (None, Some(Attributes::ActivityTaskScheduledEventAttributes(first))) => {
                &first.retry_policy
            }
            _ => return false,
        };
        expected.as_ref().is_some_and(|expected| {
            a.retry.maximum_attempts == expected.maximum_attempts
                && a.retry.initial_interval == duration(expected.initial_interval.as_ref())
        })
    })
}

pub(super) fn check_update(p: &AcknowledgedCall<'_>) -> CheckResult {
    match p.reply {
        Reply::UpdateWorkflowExecution(r) => {
            check_update_stage(p, r.update_ref.as_ref(), r.stage(), r.outcome.as_ref())
        }
        Reply::PollWorkflowExecutionUpdate(r) => {
            check_update_stage(p, r.update_ref.as_ref(), r.stage(), r.outcome.as_ref())
        }
        Reply::ExecuteMultiOperation(r) => {
            let responses: Vec<_> = r.responses.iter().flat_map(|r| &r.response).collect();
            let [Response::StartWorkflow(start), Response::UpdateWorkflow(r)] = responses[..]
            else {
                return Err("the reply lacks an operation".into());
            };
            began_or_found(p, &start.run_id, &p.op.name, start.started)?;
            check_update_stage(p, r.update_ref.as_ref(), r.stage(), r.outcome.as_ref())
        }
        _ => Err("another reply".into()),
    }
}

/// The run that the reply names had the update at this stage, with this outcome.
fn check_update_stage(
    p: &AcknowledgedCall<'_>,
    update: Option<&UpdateRef>,
    stage: Stage,
    outcome: Option<&Outcome>,
) -> CheckResult {
    let execution = update.and_then(|update| update.workflow_execution.as_ref());
    let run = p.run(&execution.ok_or("the reply names no run")?.run_id)?;
    let id = match &p.op.request.call {
        Call::PollWorkflowExecutionUpdate(r) => r.update_ref.as_ref().map_or("", |u| &u.update_id),
        _ => &p.op.name,
    };
    let failure = match outcome.and_then(|outcome| outcome.value.as_ref()) {
        Some(Value::Failure(failure)) => Some(type_of(failure)),
        _ => None,
    };
    let is_so = |state: &State| match (progress(run, state, id), failure) {
        (recorded, _) if recorded == (stage, outcome) => true,
        ((Stage::Accepted, _), Some("AcceptedUpdateCompletedWorkflow")) => !state.is_running(),
        // The simulated workers ignore an update that a reset has carried over.
        ((Stage::Admitted, _), Some("UnprocessedUpdate")) => {
            run.has_event_by(p.span.until, |a| admitted_update(a) == Some(id))
        }
        ((Stage::Admitted, _), Some(_)) => {
            p.record.may_have_called(run, p.span, |call| rejects(call, id))
        }
        _ => false,
    };
    if run.states_in(p.span).any(is_so) {
        return Ok(());
    }
    Err(format!("update {id} of run {} was not {stage:?} with {outcome:?}", run.id))
}

/// The stage and the outcome that the events of a state give to an update.
fn progress<'a>(run: &'a Run, state: &'a State, id: &str) -> (Stage, Option<&'a Outcome>) {
    let stages = run.events_of(state).filter_map(|event| match event.attributes.as_ref()? {
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
            (a.protocol_instance_id == id).then_some((Stage::Accepted, None))
        }
        Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
            (a.meta.as_ref()?.update_id == id).then_some((Stage::Completed, a.outcome.as_ref()))
        }
        _ => None,
    });
    stages.last().unwrap_or((Stage::Admitted, None))
}

fn type_of(failure: &Failure) -> &str {
    match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) => &info.r#type,
        _ => "",
    }
}

fn rejects(call: &Call, update_id: &str) -> bool {
    let Call::RespondWorkflowTaskCompleted(r) = call else { return false };
    let about = r.messages.iter().filter(|message| message.protocol_instance_id == update_id);
    about.flat_map(|message| &message.body).any(|body| body.type_url.ends_with("Rejection"))
}
