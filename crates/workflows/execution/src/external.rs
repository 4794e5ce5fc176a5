//! Signals and cancel requests between workflows: the sender handles responses, and the receiver handles requests.

// Events still carry the deprecated field `control`.
#![allow(deprecated)]

use everspan_proto::{
    common::WorkflowExecution,
    enums::EventType,
    history::{
        ExternalWorkflowExecutionCancelRequestedEventAttributes,
        ExternalWorkflowExecutionSignaledEventAttributes,
        RequestCancelExternalWorkflowExecutionFailedEventAttributes,
        SignalExternalWorkflowExecutionFailedEventAttributes, history_event::Attributes,
    },
    workflowservice::{
        RequestCancelWorkflowExecutionRequest, SignalWorkflowExecutionRequest,
        TerminateWorkflowExecutionRequest,
    },
};
use everspan_types::{Error, Result};

use crate::{
    message::Body,
    signal::Signal,
    state::{ExternalRequest, Parent},
    transaction::{SERVER_IDENTITY, Transaction},
};

/// Reason in the event when a close policy terminates a child. As in the Temporal server.
pub(crate) const CLOSED_BY_PARENT: &str = "by parent close policy";

/// The workflow that a signal or cancel request was sent to, with the fields that history events need.
struct ExternalTarget {
    namespace: String,
    namespace_id: String,
    workflow_execution: Option<WorkflowExecution>,
    /// Opaque value from the sender.
    control: String,
}

impl Transaction<'_> {
    /// Records the result of a signal to another workflow. `failed` is a
    /// `SignalExternalWorkflowExecutionFailedCause`, or 0 for success.
    pub fn signal_answered(&mut self, initiated_event_id: i64, failed: i32) {
        let sent = self.state.external_signals.get(&initiated_event_id);
        let Some(to) = self.awaited_target(sent) else { return };
        if failed == 0 {
            self.hold(
                EventType::ExternalWorkflowExecutionSignaled,
                Attributes::ExternalWorkflowExecutionSignaledEventAttributes(
                    ExternalWorkflowExecutionSignaledEventAttributes {
                        initiated_event_id,
                        namespace: to.namespace,
                        namespace_id: to.namespace_id,
                        workflow_execution: to.workflow_execution,
                        control: to.control,
                    },
                ),
            );
        } else {
            self.hold(
                EventType::SignalExternalWorkflowExecutionFailed,
                Attributes::SignalExternalWorkflowExecutionFailedEventAttributes(
                    SignalExternalWorkflowExecutionFailedEventAttributes {
                        cause: failed,
                        // The Temporal server leaves it empty here.
                        workflow_task_completed_event_id: 0,
                        namespace: to.namespace,
                        namespace_id: to.namespace_id,
                        workflow_execution: to.workflow_execution,
                        initiated_event_id,
                        control: to.control,
                    },
                ),
            );
        }
        self.ensure_workflow_task();
    }

    /// Records the result of a cancel request to another workflow. `failed` is a
    /// `CancelExternalWorkflowExecutionFailedCause`, or 0 for success.
    pub fn cancel_answered(&mut self, initiated_event_id: i64, failed: i32) {
        let sent = self.state.external_cancels.get(&initiated_event_id);
        let Some(to) = self.awaited_target(sent) else { return };
        if failed == 0 {
            self.hold(
                EventType::ExternalWorkflowExecutionCancelRequested,
                Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(
                    ExternalWorkflowExecutionCancelRequestedEventAttributes {
                        initiated_event_id,
                        namespace: to.namespace,
                        namespace_id: to.namespace_id,
                        workflow_execution: to.workflow_execution,
                    },
                ),
            );
        } else {
            self.hold(
                EventType::RequestCancelExternalWorkflowExecutionFailed,
                Attributes::RequestCancelExternalWorkflowExecutionFailedEventAttributes(
                    RequestCancelExternalWorkflowExecutionFailedEventAttributes {
                        cause: failed,
                        workflow_task_completed_event_id: 0,
                        namespace: to.namespace,
                        namespace_id: to.namespace_id,
                        workflow_execution: to.workflow_execution,
                        initiated_event_id,
                        control: String::new(),
                    },
                ),
            );
        }
        self.ensure_workflow_task();
    }

    /// The target of a sent request. None unless this run is open and still waits for the response.
    fn awaited_target(&self, sent: Option<&ExternalRequest>) -> Option<ExternalTarget> {
        let sent = sent.filter(|_| self.state.is_running())?;
        let (id, name) = self.state.namespace_of(sent.initiated_event_id);
        Some(ExternalTarget {
            namespace: name.to_owned(),
            namespace_id: id.to_string(),
            workflow_execution: Some(WorkflowExecution {
                workflow_id: sent.workflow_id.clone(),
                run_id: sent.run_id.clone(),
            }),
            control: sent.control.clone(),
        })
    }

    /// Accepts a signal from another workflow.
    ///
    /// # Errors
    /// Same as [`Transaction::signal`]; `NOT_FOUND` if `child_only` is set and this run is not the sender's child.
    pub fn signal_from(
        &mut self,
        sender: &Parent,
        request: &SignalWorkflowExecutionRequest,
        child_only: bool,
    ) -> Result<()> {
        // After a reset, another run than the parent repeats the signal.
        if !self.state.signal_requests.contains(&request.request_id) {
            self.check_parent(sender, child_only)?;
        }
        self.signal(Signal { sender: Some(as_execution(sender)), ..request.into() })
    }

    /// Accepts a cancel request from another workflow.
    ///
    /// # Errors
    /// Same as [`Transaction::request_cancel`]; `NOT_FOUND` if `child_only` is set and this run is not the sender's
    /// child, or if the request names another first run.
    pub fn cancel_from(
        &mut self,
        sender: &Parent,
        request: &RequestCancelWorkflowExecutionRequest,
        child_only: bool,
        answer: bool,
    ) -> Result<()> {
        if !self.state.is_running() {
            return Ok(());
        }
        self.check_first_run(&request.first_execution_run_id)?;
        let id = &request.request_id;
        if id.is_empty() || *id != self.state.info.cancel_request_id {
            self.check_parent(sender, child_only && request.first_execution_run_id.is_empty())?;
        }
        // A close policy has no initiating event.
        let event_id = if answer { sender.initiated_event_id } else { 0 };
        self.request_cancel_from(request, Some((as_execution(sender), event_id)))
    }

    /// Terminates a child whose parent closed.
    ///
    /// # Errors
    /// `NOT_FOUND` if the run is closed, or is not the child that the sender means.
    pub fn terminate_from(&mut self, sender: &Parent, first_run_id: &str) -> Result<()> {
        self.check_first_run(first_run_id)?;
        // The first run identifies the child, even if a reset has given it another run as its parent.
        self.check_parent(sender, first_run_id.is_empty())?;
        self.terminate(&TerminateWorkflowExecutionRequest {
            reason: CLOSED_BY_PARENT.into(),
            identity: SERVER_IDENTITY.into(),
            ..Default::default()
        })
    }

    /// Links this imported workflow to the schedule that started it on the old server, so that its close is reported to
    /// that schedule.
    pub fn watch_for(&mut self, schedule: Parent) {
        self.state.info.scheduled_by = Some(schedule);
    }

    /// Cancels or terminates this workflow, so that its schedule can start the next one.
    ///
    /// # Errors
    /// `NOT_FOUND` if the run is closed, or is not the workflow that the schedule started.
    pub fn end_scheduled(&mut self, body: &Body) -> Result<()> {
        let Body::EndScheduled { first_run_id, is_terminate, identity, reason, request_id } = body
        else {
            return Ok(());
        };
        self.check_first_run(&first_run_id.to_string())?;
        if *is_terminate {
            return self.terminate(&TerminateWorkflowExecutionRequest {
                reason: reason.clone(),
                identity: identity.clone(),
                ..Default::default()
            });
        }
        self.request_cancel(&RequestCancelWorkflowExecutionRequest {
            reason: reason.clone(),
            identity: identity.clone(),
            request_id: request_id.clone(),
            ..Default::default()
        })
    }

    fn check_parent(&self, sender: &Parent, child_only: bool) -> Result<()> {
        let is_parent = self
            .state
            .info
            .parent
            .as_ref()
            .is_some_and(|p| p.workflow_id == sender.workflow_id && p.run_id == sender.run_id);
        if !child_only || is_parent || !self.state.is_running() {
            return Ok(());
        }
        Err(Error::not_found("workflow parent does not match"))
    }

    fn check_first_run(&self, first_run_id: &str) -> Result<()> {
        if first_run_id.is_empty() || first_run_id == self.state.info.first_run_id.to_string() {
            return Ok(());
        }
        Err(Error::not_found("workflow execution not found"))
    }
}

fn as_execution(sender: &Parent) -> WorkflowExecution {
    WorkflowExecution { workflow_id: sender.workflow_id.clone(), run_id: sender.run_id.to_string() }
}
