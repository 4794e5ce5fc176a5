//! `everspan activity pause` and `unpause`.

use std::time::Duration;

use clap::Args;
use everspan_proto::{
    batch::{BatchOperationUnpauseActivities, batch_operation_unpause_activities},
    common::WorkflowExecution,
    workflow::PendingActivityInfo,
    workflowservice::{
        self as api, pause_activity_request, start_batch_operation_request::Operation,
        unpause_activity_request::Activity as Selector,
    },
};
use everspan_types::duration;
use uuid::Uuid;

use crate::{
    api_client::{
        error::{ClientError, Result},
        flags::{RunFlags, TargetFlags, not_blank},
        new_workflow::proto_duration,
        printer,
        session::Session,
    },
    plural::counted_as,
    workflow::batch,
};

#[derive(Debug, Args)]
pub(crate) struct PauseFlags {
    /// Activity ID
    #[arg(long, short = 'a', value_name = "ID", value_parser = not_blank)]
    activity_id: String,
    #[command(flatten)]
    run: RunFlags,
    /// Reason that the server records
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    reason: Option<String>,
}

#[derive(Debug, Args)]
// Only a batch job records a reason.
#[command(mut_arg("reason", |reason| reason.conflicts_with("workflow_id")))]
pub(crate) struct UnpauseFlags {
    /// Activity ID
    #[arg(long, short = 'a', value_name = "ID", value_parser = not_blank)]
    #[arg(conflicts_with_all = ["query", "activity_type"])]
    #[arg(required_unless_present_any = ["query", "activity_type"])]
    activity_id: Option<String>,
    /// Unpause the activities of this type [default with --query: all]
    #[arg(long, value_name = "NAME", value_parser = not_blank)]
    activity_type: Option<String>,
    #[command(flatten)]
    target: TargetFlags,
    /// Count attempts from 1 again
    #[arg(long)]
    reset_attempts: bool,
    /// Drop the details of the last heartbeat
    #[arg(long)]
    reset_heartbeats: bool,
    /// Delay each activity by a random time up to this
    #[arg(long, value_name = "TIME", value_parser = duration::flag)]
    jitter: Option<Duration>,
}

pub(super) async fn pause(session: &Session<'_>, flags: &PauseFlags) -> Result<()> {
    let request = api::PauseActivityRequest {
        namespace: session.namespace(),
        execution: Some(flags.run.execution()),
        identity: session.identity(),
        activity: Some(pause_activity_request::Activity::Id(flags.activity_id.clone())),
        reason: flags.reason.clone().unwrap_or_default(),
        request_id: Uuid::new_v4().to_string(),
    };
    session.call(&request).await?;
    session.out.line(&format!("Paused the activity {}", flags.activity_id))
}

pub(super) async fn unpause(session: &Session<'_>, flags: &UnpauseFlags) -> Result<()> {
    let Some(execution) = flags.target.execution() else {
        return start_job(session, flags).await;
    };
    let selected = selected_activities(session, &execution, flags).await?;
    if selected.is_empty() {
        return Err(ClientError::Outcome(format!(
            "{} has no such pending activity. `everspan workflow describe` shows them",
            execution.workflow_id
        )));
    }
    // The server accepts the request for an activity that is not paused, and ignores it.
    let paused = selected.iter().filter(|activity| activity.paused).count();
    if paused == 0 {
        printer::warn("nothing was unpaused: no such activity is paused");
        return Ok(());
    }
    let by_type = flags.activity_type.clone().map(Selector::Type);
    let request = api::UnpauseActivityRequest {
        namespace: session.namespace(),
        execution: Some(execution.clone()),
        identity: session.identity(),
        activity: flags.activity_id.clone().map(Selector::Id).or(by_type),
        reset_attempts: flags.reset_attempts,
        reset_heartbeat: flags.reset_heartbeats,
        jitter: proto_duration(flags.jitter),
    };
    let is_done = async || {
        let selected = selected_activities(session, &execution, flags).await?;
        Ok(!selected.iter().any(|activity| activity.paused))
    };
    session.call_unless_done(&request, is_done).await?;
    session.out.line(&format!("Unpaused {}", counted_as(paused, "activity", "activities")))
}

/// The run's pending activities with the ID or type in `flags`.
async fn selected_activities(
    session: &Session<'_>,
    execution: &WorkflowExecution,
    flags: &UnpauseFlags,
) -> Result<Vec<PendingActivityInfo>> {
    let mut activities = session.describe(execution).await?.pending_activities;
    activities.retain(|activity| match &flags.activity_id {
        Some(id) => activity.activity_id == *id,
        None => activity.activity_type.as_ref().map(|t| &t.name) == flags.activity_type.as_ref(),
    });
    Ok(activities)
}

async fn start_job(session: &Session<'_>, flags: &UnpauseFlags) -> Result<()> {
    use batch_operation_unpause_activities::Activity::{MatchAll, Type};
    let operation = BatchOperationUnpauseActivities {
        identity: session.identity(),
        activity: Some(flags.activity_type.clone().map_or(MatchAll(true), Type)),
        reset_attempts: flags.reset_attempts,
        reset_heartbeat: flags.reset_heartbeats,
        jitter: proto_duration(flags.jitter),
    };
    batch::start(session, &flags.target, Operation::UnpauseActivitiesOperation(operation)).await
}
