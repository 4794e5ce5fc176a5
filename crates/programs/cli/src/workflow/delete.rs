//! `everspan workflow delete`.

use clap::Args;
use everspan_proto::{
    batch::BatchOperationDeletion,
    workflowservice::{self as api, start_batch_operation_request::Operation},
};
use tonic::Code;

use super::{
    batch,
    error::{ClientError, Result},
    flags::TargetFlags,
    session::Session,
};

#[derive(Debug, Args)]
// A single deletion has no place for a reason.
#[command(mut_arg("reason", |reason| reason.conflicts_with("workflow_id")))]
pub(crate) struct DeleteFlags {
    #[command(flatten)]
    target: TargetFlags,
}

pub(super) async fn delete(session: &Session<'_>, flags: &DeleteFlags) -> Result<()> {
    let Some(execution) = flags.target.execution() else {
        let operation = BatchOperationDeletion { identity: session.identity() };
        return batch::start(session, &flags.target, Operation::DeletionOperation(operation)).await;
    };
    // Naming the run keeps a retry from deleting another one.
    let run = session.info(&execution).await?.execution.unwrap_or(execution);
    let request = api::DeleteWorkflowExecutionRequest {
        namespace: session.namespace(),
        workflow_execution: Some(run.clone()),
    };
    let is_done = async || match session.info(&run).await {
        Err(ClientError::Call(status)) if status.code() == Code::NotFound => Ok(true),
        info => info.map(|_| false),
    };
    session.announce(&format!("Delete 1 run of {}", run.workflow_id));
    session.call_unless_done(&request, is_done).await?;
    session.out.line(&format!("Deleted the run {} of {}", run.run_id, run.workflow_id))
}
