//! `everspan activity`: ends or pauses a pending activity. Flags are those of `temporal activity`.

mod pause;

use clap::{Args, Subcommand};
use everspan_proto::{
    common::{Payload, Payloads},
    workflowservice as api,
};
use everspan_types::failure::manual_failure;
use tonic::Code;

use crate::api_client::{
    self, ApiCommandArgs,
    error::{ClientError, Result},
    flags::not_blank,
    input::json_value,
    json::JsonObject,
    session::Session,
};

/// Flags of `everspan activity`.
pub(crate) type ActivityArgs = ApiCommandArgs<ActivityCommand>;

#[derive(Debug, Subcommand)]
pub(crate) enum ActivityCommand {
    #[command(flatten)]
    End(EndCommand),
    /// Pause a workflow's activity: it starts no new attempt
    Pause(pause::PauseFlags),
    /// Let paused activities continue, in one workflow or in all that match a filter
    Unpause(pause::UnpauseFlags),
}

#[derive(Debug, Subcommand)]
pub(crate) enum EndCommand {
    /// Complete a pending activity in place of its worker
    Complete {
        #[command(flatten)]
        target: ActivityFlags,
        /// Its result
        #[arg(long, value_name = "JSON", value_parser = json_value, allow_hyphen_values = true)]
        result: Payload,
    },
    /// Fail a running activity, without a retry
    Fail {
        #[command(flatten)]
        target: ActivityFlags,
        /// Message of the failure
        #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
        reason: Option<String>,
        /// Details of the failure
        #[arg(long, value_name = "JSON", value_parser = json_value, allow_hyphen_values = true)]
        detail: Option<Payload>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ActivityFlags {
    /// Activity ID
    #[arg(long, short = 'a', value_name = "ID", value_parser = not_blank)]
    activity_id: String,
    /// Workflow ID, unless the activity is standalone
    #[arg(long, short = 'w', value_name = "ID", value_parser = not_blank)]
    workflow_id: Option<String>,
    /// Run ID [default: the latest run]
    #[arg(long, short = 'r', value_name = "ID", value_parser = not_blank)]
    run_id: Option<String>,
}

/// Runs the command.
pub(crate) fn run(args: &ActivityArgs) -> Result<()> {
    api_client::run(&args.common, async |session| match &args.command {
        ActivityCommand::End(command) => {
            end(session, command).await.map_err(|error| explain(error, command))
        }
        ActivityCommand::Pause(flags) => pause::pause(session, flags).await,
        ActivityCommand::Unpause(flags) => pause::unpause(session, flags).await,
    })
}

/// Adds the causes that the server's text lacks.
fn explain(error: ClientError, command: &EndCommand) -> ClientError {
    let (EndCommand::Complete { target, .. } | EndCommand::Fail { target, .. }) = command;
    let hint = match command {
        _ if !error.has_code(Code::NotFound) => return error,
        _ if target.workflow_id.is_none() => "An activity of a workflow needs --workflow-id",
        EndCommand::Fail { .. } => "An activity can fail only while a worker runs an attempt",
        EndCommand::Complete { .. } => "`everspan workflow describe` shows the pending activities",
    };
    ClientError::Outcome(format!("{error}\n{hint}"))
}

async fn end(session: &Session<'_>, command: &EndCommand) -> Result<()> {
    let (EndCommand::Complete { target, .. } | EndCommand::Fail { target, .. }) = command;
    let (namespace, identity) = (session.namespace(), session.identity());
    let (activity_id, run_id) =
        (target.activity_id.clone(), target.run_id.clone().unwrap_or_default());
    let workflow_id = target.workflow_id.clone().unwrap_or_default();
    let one = |payload: &Payload| Payloads { payloads: vec![payload.clone()] };
    // These requests have no ID. A repeated one could end a later activity with the same ID.
    let done = match command {
        EndCommand::Complete { result, .. } => {
            let request = api::RespondActivityTaskCompletedByIdRequest {
                namespace,
                workflow_id,
                run_id,
                activity_id,
                identity,
                result: Some(one(result)),
                ..Default::default()
            };
            session.call_once(&request).await?;
            "Completed"
        }
        EndCommand::Fail { reason, detail, .. } => {
            let reason = reason.as_deref().unwrap_or_default();
            let request = api::RespondActivityTaskFailedByIdRequest {
                failure: Some(manual_failure(reason, &identity, detail.as_ref().map(one))),
                namespace,
                workflow_id,
                run_id,
                activity_id,
                identity,
                ..Default::default()
            };
            session.call_once(&request).await?;
            "Failed"
        }
    };
    session.out.line(&format!("{done} the activity {}", target.activity_id))?;
    session.out.json(&JsonObject::default().text("activityId", &target.activity_id).finish())
}
