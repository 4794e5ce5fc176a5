//! Retries a run from its failed step.

use std::collections::HashMap;

use everspan_history::reset::{self, FailedStep, ResetBase, RetryPlan};
use everspan_proto::{
    common::WorkflowExecution, enums::WorkflowExecutionStatus, workflowservice as api,
};
use everspan_types::{failure::FailureRecord, reset_guard};

use super::entry::{RetryEntry, RetryStatus};
use crate::workflow::{error::Result, history, session::Session};

/// A reset would terminate a later run.
async fn is_latest(session: &Session<'_>, run: &WorkflowExecution) -> Result<bool> {
    let latest = session.latest(&run.workflow_id).await?;
    Ok(latest.is_some_and(|info| info.execution.as_ref() == Some(run)))
}

/// None if the run has not failed, or if its workflow went on in another run.
pub(super) async fn plan(
    session: &Session<'_>,
    run: &WorkflowExecution,
    from_step: Option<&str>,
) -> Result<Option<RetryEntry>> {
    let described = session.describe(run).await?;
    let info = described.workflow_execution_info.unwrap_or_default();
    let run = info.execution.as_ref().unwrap_or(run);
    let was_reset = described.workflow_extended_info.is_some_and(|i| !i.reset_run_id.is_empty());
    let close_event = match info.status() {
        WorkflowExecutionStatus::Terminated => Some(history::close_event(session, run).await?),
        _ => None,
    };
    let has_failed = reset::is_retryable(info.status(), close_event.as_ref());
    if !has_failed || was_reset || !is_latest(session, run).await? {
        return Ok(None);
    }
    let (steps, last) = history::steps(session, run).await?;
    let mut children = HashMap::new();
    for (event, namespace, id) in reset::unfinished_children(&steps, &session.namespace()) {
        let is_open = session.is_open_in(namespace, id).await?;
        children.extend(is_open.map(|is_open| (event, is_open)));
    }
    let (pending, now) = (&described.pending_activities, everspan_clock::now());
    let base = ResetBase { steps: &steps, is_open: false, children: &children, pending, now };
    let error = last.as_ref().and_then(FailureRecord::of_close).map(|record| record.headline());
    let mut entry = RetryEntry { error, ..RetryEntry::new(run) };
    let Some(plan) = last.and_then(|last| RetryPlan::new(&base, &last)) else {
        entry.skip("it has no workflow task to go back to");
        return Ok(Some(entry));
    };
    let Some(plan) = from_step.map_or(Some(plan), |name| plan.going_back_to(&base, name)) else {
        let (name, known) = (from_step.unwrap_or_default(), plan.step_names(&base));
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        entry.skip(&format!("it has no step {name} up to its failure. Its steps: {known}"));
        return Ok(Some(entry));
    };
    Ok(Some(RetryEntry {
        step: plan.failed.step().map(|step| step.name.to_string()),
        from_step: from_step.map(str::to_owned),
        event_id: Some(plan.point),
        warnings: plan.warnings(&base, &info).iter().map(ToString::to_string).collect(),
        restarted_children: plan.restarted_children(&base),
        note: note(&base, &plan),
        ..entry
    }))
}

fn note(base: &ResetBase<'_>, plan: &RetryPlan<'_>) -> Option<String> {
    let timer = plan.restarted_timer(base).map(|remark| remark.to_string());
    let kept = plan.kept_steps(base).map(|remark| remark.to_string());
    note_on_code(base, plan)
        .into_iter()
        .chain(timer)
        .chain(kept)
        .reduce(|one, other| one + " " + &other)
}

fn note_on_code(base: &ResetBase<'_>, plan: &RetryPlan<'_>) -> Option<String> {
    if matches!(plan.failed, FailedStep::Code) {
        return Some(
            "The workflow's own code failed. It fails again unless you have changed it.".into(),
        );
    }
    let start = reset::point(base.steps, Some(plan.failed.step()?.first))?;
    Some(format!("{} `reset --event-id {start}` does that.", plan.kept_input()?))
}

pub(super) async fn retry(
    session: &Session<'_>,
    entry: &mut RetryEntry,
    reason: &str,
) -> Result<()> {
    let (run, point) = (entry.run(), entry.event_id.unwrap_or_default());
    // Other servers ignore the guard in the request ID.
    if !is_latest(session, &run).await? {
        entry.skip("its workflow has a later run");
        return Ok(());
    }
    let request = api::ResetWorkflowExecutionRequest {
        namespace: session.namespace(),
        request_id: reset_guard::request_id(&run.run_id, &point.to_string()),
        workflow_execution: Some(run),
        reason: reason.to_owned(),
        workflow_task_finish_event_id: point,
        identity: session.identity(),
        ..Default::default()
    };
    let new = WorkflowExecution { run_id: session.call(&request).await?.run_id, ..entry.run() };
    // All commands use one request ID, so that every server resets once. Only the reason tells whose request it took.
    let origin = history::steps(session, &new).await.ok().and_then(|(steps, _)| steps.origin);
    if origin.is_some_and(|origin| origin.reason != reason) {
        entry.skip("another command has retried it");
        return Ok(());
    }
    entry.new_run_id = Some(new.run_id);
    entry.status = RetryStatus::Retried;
    Ok(())
}
