//! `everspan workflow signal`, `cancel` and `terminate`.

use clap::Args;
use everspan_proto::{
    batch::{BatchOperationCancellation, BatchOperationSignal, BatchOperationTermination},
    enums::WorkflowExecutionStatus,
    workflowservice::{self as api, start_batch_operation_request::Operation},
};

use super::{
    batch,
    error::Result,
    flags::{RequestIdFlag, TargetFlags, not_blank},
    input::InputFlags,
    printer,
    session::{self, Session},
    text,
};

#[derive(Debug, Args)]
// A single signal has no place for a reason.
#[command(mut_arg("reason", |reason| reason.conflicts_with("workflow_id")))]
#[command(mut_arg("request_id", |id| id.conflicts_with("query")))]
pub(crate) struct SignalFlags {
    #[command(flatten)]
    target: TargetFlags,
    /// Name of the signal
    #[arg(long, alias = "type", value_name = "NAME", value_parser = not_blank)]
    name: String,
    #[command(flatten)]
    input: InputFlags,
    #[command(flatten)]
    request_id: RequestIdFlag,
}

#[derive(Debug, Args)]
#[command(mut_arg("request_id", |id| id.conflicts_with("query")))]
pub(crate) struct CancelFlags {
    #[command(flatten)]
    target: TargetFlags,
    #[command(flatten)]
    request_id: RequestIdFlag,
}

pub(super) async fn signal(session: &Session<'_>, flags: &SignalFlags) -> Result<()> {
    let (input, header) = (flags.input.payloads()?, flags.input.header());
    let (signal, identity) = (flags.name.clone(), session.identity());
    let Some(execution) = flags.target.execution() else {
        let operation = BatchOperationSignal { signal, input, header, identity };
        return batch::start(session, &flags.target, Operation::SignalOperation(operation)).await;
    };
    let done = format!("Sent the signal {signal} to {}", execution.workflow_id);
    let request = api::SignalWorkflowExecutionRequest {
        namespace: session.namespace(),
        workflow_execution: Some(execution),
        signal_name: signal,
        input,
        header,
        identity,
        request_id: flags.request_id.or_random(),
        ..Default::default()
    };
    session.call(&request).await?;
    session.out.line(&done)
}

pub(super) async fn cancel(session: &Session<'_>, flags: &CancelFlags) -> Result<()> {
    let identity = session.identity();
    let Some(execution) = flags.target.execution() else {
        let operation = Operation::CancellationOperation(BatchOperationCancellation { identity });
        return batch::start(session, &flags.target, operation).await;
    };
    // The server accepts the request for a closed run, and ignores it.
    let status = session.info(&execution).await?.status();
    if !session::is_open(status) {
        let (id, status) = (&execution.workflow_id, text::status(status));
        printer::warn(&format!("nothing was canceled: the run of {id} has the status {status}"));
        return Ok(());
    }
    session.announce(&format!("Cancel 1 workflow, {},", execution.workflow_id));
    let done = format!("Requested the cancellation of {}", execution.workflow_id);
    let request = api::RequestCancelWorkflowExecutionRequest {
        namespace: session.namespace(),
        workflow_execution: Some(execution),
        identity,
        request_id: flags.request_id.or_random(),
        reason: flags.target.reason.clone().unwrap_or_default(),
        ..Default::default()
    };
    session.call(&request).await?;
    session.out.line(&done)
}

pub(super) async fn terminate(session: &Session<'_>, target: &TargetFlags) -> Result<()> {
    let identity = session.identity();
    let Some(execution) = target.execution() else {
        let operation = BatchOperationTermination { identity, details: None };
        return batch::start(session, target, Operation::TerminationOperation(operation)).await;
    };
    // The request has no ID. Naming the chain of runs keeps a retry from ending a later workflow with the same ID.
    let info = session.info(&execution).await?;
    let run = info.execution.unwrap_or_default();
    session.announce(&format!("Terminate 1 workflow, {},", run.workflow_id));
    let request = api::TerminateWorkflowExecutionRequest {
        namespace: session.namespace(),
        workflow_execution: Some(execution),
        first_execution_run_id: info.first_run_id,
        reason: target.reason(),
        identity,
        ..Default::default()
    };
    let is_done =
        async || Ok(session.info(&run).await?.status() == WorkflowExecutionStatus::Terminated);
    session.call_unless_done(&request, is_done).await?;
    session.out.line(&format!("Terminated {}", run.workflow_id))
}
