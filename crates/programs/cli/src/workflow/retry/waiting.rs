//! Retries failing workflow tasks, and activities that are waiting for their next attempt.

use everspan_proto::{
    common::WorkflowExecution,
    workflow::{PendingActivityInfo, PendingWorkflowTaskInfo},
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::{
    failure,
    retry_now::{self, RetryScope},
};

use super::entry::{RetryEntry, RetryStatus};
use crate::workflow::{error::Result, session::Session};

const ALREADY_DUE: &str = "the next attempt is already due, and no worker has started it yet";

pub(super) fn plan(
    run: &WorkflowExecution,
    described: &DescribeWorkflowExecutionResponse,
) -> Vec<RetryEntry> {
    let task = described.pending_workflow_task.iter().filter(|task| task.attempt > 1);
    let activities = described.pending_activities.iter().filter(|activity| {
        activity.last_started_time.is_none()
            && (activity.attempt > 1 || activity.next_attempt_schedule_time.is_some())
    });
    let activities = activities.map(|activity| plan_activity(run, activity));
    let mut entries: Vec<_> = task.map(|task| plan_task(run, task)).chain(activities).collect();
    if described.workflow_extended_info.as_ref().is_some_and(|info| info.pause_info.is_some()) {
        entries.iter_mut().for_each(|entry| entry.skip("the workflow is paused"));
    }
    entries
}

fn plan_task(run: &WorkflowExecution, task: &PendingWorkflowTaskInfo) -> RetryEntry {
    let mut entry = RetryEntry { step: Some("workflow task".into()), ..RetryEntry::new(run) };
    if task.started_time.is_none() {
        entry.skip(ALREADY_DUE);
    }
    entry
}

fn plan_activity(run: &WorkflowExecution, activity: &PendingActivityInfo) -> RetryEntry {
    let is_last = activity.attempt == activity.maximum_attempts;
    let mut entry = RetryEntry {
        step: activity.activity_type.clone().map(|kind| kind.name),
        error: activity.last_failure.as_ref().map(failure::headline),
        activity_id: Some(activity.activity_id.clone()),
        note: is_last.then(|| "This is the last attempt that its retry policy allows.".into()),
        ..RetryEntry::new(run)
    };
    if activity.paused {
        entry.skip("the activity is paused");
    } else if activity.next_attempt_schedule_time.is_none() {
        entry.skip(ALREADY_DUE);
    }
    entry
}

pub(super) async fn retry(session: &Session<'_>, entry: &mut RetryEntry) -> Result<()> {
    let scope = entry.activity_id.as_deref().map_or(RetryScope::WorkflowTask, RetryScope::Activity);
    let request = retry_now::request(session.namespace(), entry.run(), scope, session.identity());
    // The request has no ID. If its response is lost, repeating it starts at most one more attempt early.
    match retry_now::is_retried(&session.call(&request).await?) {
        Some(true) => entry.status = RetryStatus::Retried,
        Some(false) => entry.skip_as_obsolete("it is no longer waiting for a retry"),
        None => entry.skip(retry_now::UNSUPPORTED),
    }
    Ok(())
}
