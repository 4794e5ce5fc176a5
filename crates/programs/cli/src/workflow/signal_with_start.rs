//! `everspan workflow signal-with-start`.

use std::path::PathBuf;

use clap::Args;
use everspan_proto::workflowservice::SignalWithStartWorkflowExecutionRequest;

use super::{
    error::{ClientError, Result},
    flags::{not_blank, pair},
    input::InputFlags,
    json::JsonObject,
    session::Session,
    start::StartFlags,
};

#[derive(Debug, Args)]
pub(crate) struct SignalWithStartFlags {
    #[command(flatten)]
    start: StartFlags,
    /// Name of the signal
    #[arg(long, alias = "signal-type", value_name = "NAME", value_parser = not_blank)]
    signal_name: String,
    /// Like --input, for the signal
    #[arg(long, value_name = "JSON", allow_hyphen_values = true)]
    signal_input: Vec<String>,
    /// Like --input-file
    #[arg(long, value_name = "FILE", conflicts_with = "signal_input")]
    signal_input_file: Vec<PathBuf>,
    /// Like --input-meta
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    signal_input_meta: Vec<(String, String)>,
    /// Like --input-base64
    #[arg(long)]
    signal_input_base64: bool,
}

pub(super) async fn send(session: &Session<'_>, flags: &SignalWithStartFlags) -> Result<()> {
    if flags.start.fail_existing {
        return Err(ClientError::Usage(
            "--fail-existing does not apply: this command signals an existing workflow",
        ));
    }
    let input = InputFlags {
        input: flags.signal_input.clone(),
        input_file: flags.signal_input_file.clone(),
        input_meta: flags.signal_input_meta.clone(),
        input_base64: flags.signal_input_base64,
        headers: Vec::new(),
    };
    let signal_input =
        input.payloads().map_err(|error| ClientError::Input(format!("the signal's {error}")))?;
    let start = flags.start.request(session)?;
    let request = SignalWithStartWorkflowExecutionRequest {
        signal_name: flags.signal_name.clone(),
        signal_input,
        namespace: start.namespace,
        workflow_id: start.workflow_id,
        workflow_type: start.workflow_type,
        task_queue: start.task_queue,
        input: start.input,
        header: start.header,
        workflow_execution_timeout: start.workflow_execution_timeout,
        workflow_run_timeout: start.workflow_run_timeout,
        workflow_task_timeout: start.workflow_task_timeout,
        workflow_start_delay: start.workflow_start_delay,
        identity: start.identity,
        request_id: start.request_id,
        workflow_id_reuse_policy: start.workflow_id_reuse_policy,
        workflow_id_conflict_policy: start.workflow_id_conflict_policy,
        cron_schedule: start.cron_schedule,
        memo: start.memo,
        search_attributes: start.search_attributes,
        user_metadata: start.user_metadata,
        priority: start.priority,
        ..Default::default()
    };
    let (reply, id) = (session.call(&request).await?, &request.workflow_id);
    let began = if reply.started { "Started it" } else { "It was already running" };
    session.out.line(&format!(
        "Sent the signal {} to {id}. {began} as run {}",
        flags.signal_name, reply.run_id
    ))?;
    let object = JsonObject::default()
        .text("workflowId", id)
        .text("runId", &reply.run_id)
        .text("namespace", &request.namespace)
        .json("started", &reply.started.to_string());
    session.out.json(&object.finish())
}
