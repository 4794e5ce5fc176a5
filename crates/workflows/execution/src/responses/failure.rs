//! Workflow tasks that a worker reports as failed, and responses that are too large.

// Workers still send deprecated fields: binary checksums.
#![allow(deprecated)]

use everspan_proto::{
    enums::WorkflowTaskFailedCause, workflowservice::RespondWorkflowTaskFailedRequest,
};
use everspan_types::{Result, TaskToken};

use super::completion::command_failure;
use crate::{
    errors::run_closed_error,
    transaction::{SERVER_IDENTITY, Transaction},
};

impl Transaction<'_> {
    /// Handles a worker's report that its workflow task failed.
    ///
    /// # Errors
    /// `NOT_FOUND` if the worker no longer has the task.
    pub fn respond_workflow_task_failed(
        &mut self,
        token: &TaskToken,
        request: &RespondWorkflowTaskFailedRequest,
    ) -> Result<()> {
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        self.task_of(token)?;
        if request.cause() == WorkflowTaskFailedCause::GrpcMessageTooLarge {
            // A retry would not be smaller.
            self.terminate_as_too_large();
            return Ok(());
        }
        self.fail_workflow_task(
            request.cause(),
            request.failure.clone(),
            &request.identity,
            &request.binary_checksum,
        );
        self.schedule_next_workflow_task();
        Ok(())
    }

    /// Fails the workflow task and terminates the run because the worker's response is too large. A retry
    /// would not be smaller.
    ///
    /// # Errors
    /// `NOT_FOUND` if the worker no longer has the task.
    pub fn refuse_as_too_large(
        &mut self,
        token: &TaskToken,
        message: &str,
        identity: &str,
    ) -> Result<()> {
        self.task_of(token)?;
        self.abort_sent_updates();
        let failure = Some(command_failure(message));
        self.fail_workflow_task(WorkflowTaskFailedCause::RequestTooLarge, failure, identity, "");
        self.flush_buffer();
        self.write_terminated(message, None, SERVER_IDENTITY);
        Ok(())
    }
}
