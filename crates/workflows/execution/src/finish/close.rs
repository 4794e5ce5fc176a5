//! Closes the run for reasons outside the workflow: termination, timeouts, limits.

use everspan_proto::{
    common::{Link, Payloads},
    enums::{EventType, RetryState, WorkflowTaskFailedCause},
    history::{
        HistoryEvent, WorkflowExecutionTerminatedEventAttributes,
        WorkflowExecutionTimedOutEventAttributes, history_event::Attributes,
    },
    workflowservice::TerminateWorkflowExecutionRequest,
};
use everspan_types::Result;
use everspan_types::size_limits::MESSAGE_TOO_LARGE;

use crate::{
    errors::run_closed_error,
    state::ResetTo,
    transaction::{SERVER_IDENTITY, Transaction},
};

/// Identity that terminates a run for a reset.
const RESETTER_IDENTITY: &str = "history-resetter";
/// Reasons of terminations that the server performs on a user's behalf.
pub(crate) const REPLACED_BY_NEW_RUN: &str = "TerminateIfRunning WorkflowIdReusePolicy";
pub(crate) const DELETED: &str = "Delete workflow execution";

/// A text as the details of a termination.
fn text_details(text: &str) -> Payloads {
    let payload = everspan_proto::common::Payload {
        metadata: [("encoding".to_owned(), bytes::Bytes::from_static(b"json/plain"))].into(),
        data: crate::convert::json_string(text).into(),
        ..Default::default()
    };
    Payloads { payloads: vec![payload] }
}

impl Transaction<'_> {
    /// Terminates the run at once, without involving a worker.
    ///
    /// # Errors
    /// `NOT_FOUND` on a closed run.
    pub fn terminate(&mut self, request: &TerminateWorkflowExecutionRequest) -> Result<()> {
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        self.abandon_workflow_task();
        self.withdraw_all();
        let event = self.terminated_event(
            &request.reason,
            request.details.clone(),
            &request.identity,
            request.links.clone(),
        );
        self.write_event(event);
        Ok(())
    }

    /// Terminates the run to make room for a new one under the same workflow ID.
    pub fn terminate_for_new_run(&mut self, new_run_id: &str) {
        self.abandon_workflow_task();
        self.withdraw_all();
        let details = text_details(&format!("terminated by new runID: {new_run_id}"));
        let event =
            self.terminated_event(REPLACED_BY_NEW_RUN, Some(details), SERVER_IDENTITY, Vec::new());
        self.write_event(event);
    }

    /// Terminates the run because its worker's response exceeds the size limit of messages.
    pub(crate) fn terminate_as_too_large(&mut self) {
        self.abandon_workflow_task();
        // The SDKs' tests compare the whole reason, so the advice goes into the details.
        let advice = self.ctx.limits.payload_advice(&self.state.info.namespace_name);
        let details = text_details(&format!(
            "The payloads of one workflow task were larger than a request may be, which is twice the payload \
             limit. Start fewer steps at once, or raise that limit. {advice}"
        ));
        self.write_terminated(MESSAGE_TOO_LARGE, Some(details), SERVER_IDENTITY);
    }

    /// Terminates the run because it is about to be deleted.
    pub fn terminate_for_delete(&mut self) {
        self.abandon_workflow_task();
        self.write_terminated(DELETED, None, SERVER_IDENTITY);
    }

    pub(crate) fn write_terminated(
        &mut self,
        reason: &str,
        details: Option<Payloads>,
        identity: &str,
    ) {
        self.withdraw_all();
        let event = self.terminated_event(reason, details, identity, Vec::new());
        self.write_event(event);
    }

    fn terminated_event(
        &self,
        reason: &str,
        details: Option<Payloads>,
        identity: &str,
        links: Vec<Link>,
    ) -> HistoryEvent {
        HistoryEvent {
            event_time: Some(self.ctx.now.to_proto()),
            event_type: EventType::WorkflowExecutionTerminated as i32,
            links,
            attributes: Some(Attributes::WorkflowExecutionTerminatedEventAttributes(
                WorkflowExecutionTerminatedEventAttributes {
                    reason: reason.to_owned(),
                    details,
                    identity: identity.to_owned(),
                },
            )),
            ..HistoryEvent::default()
        }
    }

    /// Closes the run at its timeout.
    pub(crate) fn time_out(&mut self, retry_state: RetryState, new_execution_run_id: String) {
        self.abandon_workflow_task();
        self.withdraw_all();
        self.write(
            EventType::WorkflowExecutionTimedOut,
            Attributes::WorkflowExecutionTimedOutEventAttributes(
                WorkflowExecutionTimedOutEventAttributes {
                    retry_state: retry_state as i32,
                    new_execution_run_id,
                },
            ),
        );
    }

    /// Fails the running workflow task, if any, and writes the buffered events, so that the closing event can follow.
    fn abandon_workflow_task(&mut self) {
        if self.state.started_workflow_task().is_some() {
            let cause = WorkflowTaskFailedCause::ForceCloseCommand;
            self.fail_workflow_task(cause, None, SERVER_IDENTITY, "");
        }
        self.flush_buffer();
    }

    /// Removes all of the run's waiting tasks from their task queues.
    pub(crate) fn withdraw_all(&mut self) {
        self.withdraw_workflow_task();
        let ids: Vec<i64> = self.state.activities.iter().map(|(id, _)| *id).collect();
        for id in ids {
            self.withdraw_activity(id);
        }
        let ids: Vec<i64> = self.state.nexus.iter().map(|(id, _)| *id).collect();
        for id in ids {
            self.withdraw_nexus(id);
        }
        self.state.info.first_task_at = None;
    }

    /// Terminates the run if it exceeds a size limit, and returns the reason.
    pub(super) fn limit_sizes(&mut self) -> Option<String> {
        let (text, exceeded) =
            self.exceeded_limit(0, self.unwritten_bytes()).filter(|_| self.state.is_running())?;
        let reason = exceeded.message(text, &self.state.info.namespace_name);
        self.abandon_workflow_task();
        self.write_terminated(&reason, None, SERVER_IDENTITY);
        Some(reason)
    }

    /// Terminates the run because a reset replaces it. `to` is set if the reset point is in this run, and not
    /// in an earlier one of the chain.
    pub fn terminate_for_reset(&mut self, reason: &str, to: Option<ResetTo>) {
        self.abandon_workflow_task();
        self.state.info.reset_to = to;
        self.write_terminated(reason, None, RESETTER_IDENTITY);
    }
}

/// True if the event terminates the run for a reset. The workflow continues in a new run, so the close is not reported
/// to other executions.
pub(super) fn is_reset(event: &HistoryEvent) -> bool {
    matches!(&event.attributes,
        Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a))
            if a.identity == RESETTER_IDENTITY)
}
