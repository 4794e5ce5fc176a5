//! `everspan workflow update`.

use clap::{Args, Subcommand};
use everspan_proto::{
    common::Payload,
    enums::UpdateWorkflowExecutionLifecycleStage as Stage,
    update::{Input, Meta, Outcome, Request, WaitPolicy, outcome::Value},
    workflowservice as api,
};
use uuid::Uuid;

use super::{
    error::{ClientError, Result},
    flags::{RunFlags, not_blank},
    input::InputFlags,
    json::JsonObject,
    printer,
    session::Session,
    text,
};

#[derive(Debug, Subcommand)]
pub(crate) enum UpdateCommand {
    /// Send an update, and wait for its result. Exits with 1 if it is rejected or fails
    Execute(UpdateFlags),
}

#[derive(Debug, Args)]
pub(crate) struct UpdateFlags {
    #[command(flatten)]
    run: RunFlags,
    /// Name of the update
    #[arg(long, alias = "type", value_name = "NAME", value_parser = not_blank)]
    name: String,
    /// An update runs only once with each ID [default: a random ID]
    #[arg(long, value_name = "ID", value_parser = not_blank)]
    update_id: Option<String>,
    /// Fail unless the workflow began with this run
    #[arg(long, value_name = "ID", value_parser = not_blank)]
    first_execution_run_id: Option<String>,
    #[command(flatten)]
    input: InputFlags,
}

pub(super) async fn execute(session: &Session<'_>, flags: &UpdateFlags) -> Result<()> {
    let (out, id) =
        (&session.out, flags.update_id.clone().unwrap_or_else(|| Uuid::new_v4().to_string()));
    let result = match send(session, flags, &id).await?.value {
        Some(Value::Failure(failure)) => {
            let failure = text::failure_line(Some(&failure));
            return Err(ClientError::Outcome(format!("the update failed: {failure}")));
        }
        Some(Value::Success(result)) => Some(result).filter(|result| !result.payloads.is_empty()),
        None => None,
    };
    out.line(&text::payloads(result.as_ref()))?;
    let object = JsonObject::default().text("name", &flags.name).text("updateId", &id);
    let result = result.filter(|result| !matches!(&result.payloads[..], [only] if is_null(only)));
    out.json(&object.json("result", &out.result_to_json(result.as_ref())?).finish())
}

/// True for what a handler without a result returns.
fn is_null(payload: &Payload) -> bool {
    payload.metadata.get("encoding").is_some_and(|encoding| encoding[..] == *b"binary/null")
}

async fn send(session: &Session<'_>, flags: &UpdateFlags, id: &str) -> Result<Outcome> {
    let until = |stage: Stage| Some(WaitPolicy { lifecycle_stage: stage.into() });
    let input = Input {
        name: flags.name.clone(),
        args: flags.input.payloads()?,
        header: flags.input.header(),
    };
    let meta = Meta { update_id: id.to_owned(), identity: session.identity() };
    let request = api::UpdateWorkflowExecutionRequest {
        namespace: session.namespace(),
        workflow_execution: Some(flags.run.execution()),
        first_execution_run_id: flags.first_execution_run_id.clone().unwrap_or_default(),
        wait_policy: until(Stage::Accepted),
        request: Some(Request { meta: Some(meta), input: Some(input), ..Default::default() }),
    };
    let mut reply = session.call(&request).await?;
    if reply.stage() < Stage::Accepted {
        printer::warn(&format!("no worker has accepted the update {id} yet; still waiting"));
    }
    // The server stores an update only once it is accepted.
    while reply.stage() < Stage::Accepted {
        reply = session.call(&request).await?;
    }
    let poll = api::PollWorkflowExecutionUpdateRequest {
        namespace: session.namespace(),
        update_ref: reply.update_ref,
        identity: session.identity(),
        wait_policy: until(Stage::Completed),
    };
    loop {
        match reply.outcome {
            Some(outcome) => return Ok(outcome),
            None => reply.outcome = session.call(&poll).await?.outcome,
        }
    }
}
