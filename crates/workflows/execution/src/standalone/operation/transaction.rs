//! Cancellation and termination of standalone operations by clients.

use everspan_proto::{
    enums::EventType,
    history::{NexusOperationCancelRequestedEventAttributes, history_event::Attributes},
    workflowservice::{
        RequestCancelNexusOperationExecutionRequest, TerminateNexusOperationExecutionRequest,
    },
};
use everspan_types::{Error, Result};

use crate::{
    standalone_id::SCHEDULED_EVENT_ID, state::standalone::EndRequest, transaction::Transaction,
};

fn operation_closed_error() -> Error {
    Error::FailedPrecondition("operation already completed".into())
}

impl Transaction<'_> {
    /// Asks the handler to cancel the operation once it has started. The operation continues until the
    /// handler ends it. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the operation is closed, or after another cancel request.
    pub fn request_cancel_operation(
        &mut self,
        r: &RequestCancelNexusOperationExecutionRequest,
    ) -> Result<()> {
        if !self.record_cancel_request(
            EndRequest::new(&r.request_id, &r.identity, &r.reason),
            operation_closed_error(),
        )? {
            return Ok(());
        }
        self.write(
            EventType::NexusOperationCancelRequested,
            Attributes::NexusOperationCancelRequestedEventAttributes(
                NexusOperationCancelRequestedEventAttributes {
                    scheduled_event_id: SCHEDULED_EVENT_ID,
                    workflow_task_completed_event_id: 0,
                },
            ),
        );
        let now = self.ctx.now;
        let operation = self.state.nexus.get_mut(&SCHEDULED_EVENT_ID);
        if let Some(cancel) = operation.and_then(|operation| operation.cancel.as_mut()) {
            cancel.requested_time = Some(now);
        }
        self.cancel_nexus(SCHEDULED_EVENT_ID);
        Ok(())
    }

    /// Terminates the operation at once, without notifying the handler. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the operation is closed.
    pub fn terminate_operation(
        &mut self,
        r: &TerminateNexusOperationExecutionRequest,
    ) -> Result<()> {
        self.terminate_standalone(
            EndRequest::new(&r.request_id, &r.identity, &r.reason),
            operation_closed_error(),
        )
    }
}
