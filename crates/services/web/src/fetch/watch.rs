//! Fetches the state of executions, for lists and detail pages.

use everspan_history::{RunSteps, Standstill};
use everspan_proto::{
    failure::Failure,
    history::{HistoryEvent, history_event::Attributes},
    workflowservice::{self as api, describe_nexus_operation_execution_response::Outcome},
};
use everspan_types::{rpc::RpcSubject, stuck::RunVerdict};
use tonic::Status;

use super::{
    permits::{self, WaitDetail},
    reader,
};
use crate::{
    listing::{self, ExecutionKind, Listed},
    pieces::mark::Mark,
    run::{
        RunName, standalone,
        state::{self, RunState},
        step_labels::WORDING,
        trouble,
    },
    stuck,
    visit::Visit,
};

/// Number of latest events that a list row searches for a pending timer.
const RECENT: i32 = 50;
/// Number of latest events that are searched for the reason why a run closed.
const LAST: i32 = 10;

/// Asks the server why a workflow is not progressing. For a closed workflow, returns nothing and makes no request.
pub(crate) async fn verdicts(
    visit: &Visit,
    run: &RunName,
    described: &api::DescribeWorkflowExecutionResponse,
) -> Vec<RunVerdict> {
    if described.workflow_execution_info.as_ref().is_none_or(|info| info.close_time.is_some()) {
        return Vec::new();
    }
    visit.run_verdicts(&run.namespace, RpcSubject::Workflow, (&run.id, &run.run)).await
}

/// Asks the server why a standalone execution is stuck or delayed, and returns that reason as its state. Returns
/// `state` unchanged if the server reports nothing.
pub(crate) async fn state_with_verdict(
    visit: &Visit,
    subject: RpcSubject,
    run: &RunName,
    state: RunState,
) -> RunState {
    if !matches!(state.mark, Mark::Works | Mark::Waits) {
        return state;
    }
    match visit.run_verdicts(&run.namespace, subject, (&run.id, &run.run)).await.first() {
        Some(RunVerdict { group, .. }) => {
            let mark = if group.cause.is_stuck() { Mark::Stuck } else { Mark::Waits };
            RunState::new(mark, stuck::line(group, visit.now))
        }
        None => state,
    }
}

/// Finds the most recent workflow task failure in `events`, which are sorted newest first.
pub(crate) fn code_failure(events: &[HistoryEvent]) -> Option<&Failure> {
    events.iter().find_map(|event| match &event.attributes {
        Some(Attributes::WorkflowTaskFailedEventAttributes(a)) => a.failure.as_ref(),
        _ => None,
    })
}

/// Describes a workflow's run. Without a run ID, the latest.
pub(crate) async fn describe(
    visit: &Visit,
    run: &RunName,
) -> Result<api::DescribeWorkflowExecutionResponse, Status> {
    let request = api::DescribeWorkflowExecutionRequest {
        namespace: run.namespace.clone(),
        execution: Some(run.execution()),
    };
    visit.call(&request).await
}

/// Fetches the current state of one execution in a list, and returns it with the updated list entry.
pub(crate) async fn row(
    visit: &Visit,
    kind: ExecutionKind,
    namespace: &str,
    listed: &Listed,
) -> Result<(Listed, RunState), Status> {
    let (id, run) = (listed.id.clone(), listed.run.clone());
    let run = RunName { namespace: namespace.to_owned(), id, run };
    match kind {
        ExecutionKind::Workflow => workflow(visit, &run, listed).await,
        ExecutionKind::Activity => activity(visit, run, listed).await,
        ExecutionKind::Operation => operation(visit, run, listed).await,
    }
}

async fn workflow(
    visit: &Visit,
    run: &RunName,
    listed: &Listed,
) -> Result<(Listed, RunState), Status> {
    use everspan_proto::enums::WorkflowExecutionStatus as S;
    let mut listed = listed.clone();
    if state::is_open(listed.status) {
        let described = describe(visit, run).await?;
        listed = described.workflow_execution_info.clone().map_or(listed, Listed::from);
        if state::is_open(listed.status) {
            let state = open_workflow(visit, run, &described).await?;
            return Ok((listed, state));
        }
    }
    let state = match (listed.status, &listed.info) {
        (S::Failed | S::TimedOut | S::Canceled | S::Terminated, Some(info)) => {
            state::closed_state(info, &reader::latest(visit, run, LAST).await?)
        }
        (status, _) => state::bare(status),
    };
    Ok((listed, state))
}

async fn open_workflow(
    visit: &Visit,
    run: &RunName,
    described: &api::DescribeWorkflowExecutionResponse,
) -> Result<RunState, Status> {
    if let Some(mode) = Standstill::from_description(described) {
        return Ok(state::inactive_state(mode));
    }
    // Only these need the history: others say in their description what they wait for.
    let is_quiet = described.pending_activities.is_empty()
        && described.pending_children.is_empty()
        && described.pending_nexus_operations.is_empty();
    let fails = described.pending_workflow_task.as_ref().is_some_and(|task| task.attempt > 1);
    let recent =
        if is_quiet || fails { reader::latest(visit, run, RECENT).await? } else { Vec::new() };
    let verdicts = verdicts(visit, run, described).await;
    let mut troubles = trouble::troubles(described, code_failure(&recent), &verdicts, visit.now);
    if troubles.is_empty() && state::working_state(described).is_none() {
        troubles = permits::troubles(visit, run, described, WaitDetail::Row).await;
    }
    let mut steps = RunSteps::default();
    recent.iter().rev().for_each(|event| steps.fold_with(event, &WORDING));
    let is_whole = recent.last().is_some_and(|event| event.event_id == 1);
    Ok(state::open(described, (&steps, is_whole), &troubles, visit.now))
}

async fn activity(
    visit: &Visit,
    run: RunName,
    listed: &Listed,
) -> Result<(Listed, RunState), Status> {
    let found = describe_activity(visit, run.clone(), false).await?;
    let info = found.info.unwrap_or_default();
    let state = standalone::activity(&info, found.outcome.as_ref(), visit.now);
    let state = permits::of_activity(visit, &run, info.search_attributes.as_ref(), state).await;
    let state = state_with_verdict(visit, RpcSubject::Activity, &run, state).await;
    let status = listing::activity_status(info.status());
    let took = listing::took(info.schedule_time.as_ref(), info.close_time.as_ref());
    Ok((Listed { status, took, ..listed.clone() }, state))
}

async fn operation(
    visit: &Visit,
    run: RunName,
    listed: &Listed,
) -> Result<(Listed, RunState), Status> {
    let found = describe_operation(visit, run.clone(), false).await?;
    let info = found.info.unwrap_or_default();
    let failure = match &found.outcome {
        Some(Outcome::Failure(failure)) => Some(failure),
        _ => None,
    };
    let state = standalone::operation(&info, failure, visit.now);
    let state = state_with_verdict(visit, RpcSubject::Operation, &run, state).await;
    let status = listing::operation_status(info.status());
    let took = listing::took(info.schedule_time.as_ref(), info.close_time.as_ref());
    Ok((Listed { status, took, ..listed.clone() }, state))
}

/// Describes a standalone activity.
pub(crate) async fn describe_activity(
    visit: &Visit,
    run: RunName,
    include_input: bool,
) -> Result<api::DescribeActivityExecutionResponse, Status> {
    let request = api::DescribeActivityExecutionRequest {
        namespace: run.namespace,
        activity_id: run.id,
        run_id: run.run,
        include_input,
        include_outcome: true,
        include_last_failure: true,
        include_heartbeat_details: include_input,
        ..Default::default()
    };
    visit.call(&request).await
}

/// Describes a standalone Nexus operation.
pub(crate) async fn describe_operation(
    visit: &Visit,
    run: RunName,
    include_input: bool,
) -> Result<api::DescribeNexusOperationExecutionResponse, Status> {
    let request = api::DescribeNexusOperationExecutionRequest {
        namespace: run.namespace,
        operation_id: run.id,
        run_id: run.run,
        include_input,
        include_outcome: true,
        ..Default::default()
    };
    visit.call(&request).await
}
