//! `everspan workflow pause` and `unpause`.

use clap::Args;
use everspan_proto::workflowservice as api;
use uuid::Uuid;

use super::{
    error::Result,
    flags::{RunFlags, reason_or_default},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct PauseFlags {
    #[command(flatten)]
    run: RunFlags,
    /// Reason that the server records
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    reason: Option<String>,
}

pub(super) async fn pause(session: &Session<'_>, flags: &PauseFlags) -> Result<()> {
    let run = flags.run.execution();
    let request = api::PauseWorkflowExecutionRequest {
        namespace: session.namespace(),
        workflow_id: run.workflow_id,
        run_id: run.run_id,
        identity: session.identity(),
        reason: reason_or_default(flags.reason.as_deref()),
        request_id: Uuid::new_v4().to_string(),
    };
    session.call(&request).await?;
    session.out.line(&format!("Paused {}", request.workflow_id))
}

pub(super) async fn unpause(session: &Session<'_>, flags: &PauseFlags) -> Result<()> {
    let run = flags.run.execution();
    let request = api::UnpauseWorkflowExecutionRequest {
        namespace: session.namespace(),
        workflow_id: run.workflow_id,
        run_id: run.run_id,
        identity: session.identity(),
        reason: reason_or_default(flags.reason.as_deref()),
        request_id: Uuid::new_v4().to_string(),
    };
    session.call(&request).await?;
    session.out.line(&format!("Unpaused {}", request.workflow_id))
}
