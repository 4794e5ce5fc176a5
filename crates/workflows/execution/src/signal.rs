//! Signals and cancel requests from outside the workflow.

use everspan_proto::{
    common::{Header, Link, Payloads, WorkflowExecution},
    enums::EventType,
    history::{
        HistoryEvent, WorkflowExecutionCancelRequestedEventAttributes,
        WorkflowExecutionSignaledEventAttributes, history_event::Attributes,
    },
    workflowservice::{
        RequestCancelWorkflowExecutionRequest, SignalWithStartWorkflowExecutionRequest,
        SignalWorkflowExecutionRequest, StartWorkflowExecutionRequest,
    },
};
use everspan_types::{Error, Result};

use crate::{
    errors::{run_closed_error, workflow_closing},
    requests::RequestKind,
    transaction::Transaction,
};

/// A signal to a run.
#[derive(Clone, Debug)]
pub struct Signal {
    /// The signal's name.
    pub name: String,
    pub input: Option<Payloads>,
    /// Identity of the sender.
    pub identity: String,
    /// Headers of the sender.
    pub header: Option<Header>,
    /// Makes repeated sends idempotent; may be empty.
    pub request_id: String,
    /// Links to the cause of the signal.
    pub links: Vec<Link>,
    /// The sending workflow, if any.
    pub sender: Option<WorkflowExecution>,
}

impl From<&SignalWorkflowExecutionRequest> for Signal {
    fn from(r: &SignalWorkflowExecutionRequest) -> Self {
        Self {
            name: r.signal_name.clone(),
            input: r.input.clone(),
            identity: r.identity.clone(),
            header: r.header.clone(),
            request_id: r.request_id.clone(),
            links: r.links.clone(),
            sender: None,
        }
    }
}

impl From<&SignalWithStartWorkflowExecutionRequest> for Signal {
    fn from(r: &SignalWithStartWorkflowExecutionRequest) -> Self {
        Self {
            name: r.signal_name.clone(),
            input: r.signal_input.clone(),
            identity: r.identity.clone(),
            header: r.header.clone(),
            request_id: r.request_id.clone(),
            links: r.links.clone(),
            sender: None,
        }
    }
}

/// Extracts the start request from a signal-with-start.
#[must_use]
pub fn start_of(r: &SignalWithStartWorkflowExecutionRequest) -> StartWorkflowExecutionRequest {
    StartWorkflowExecutionRequest {
        namespace: r.namespace.clone(),
        workflow_id: r.workflow_id.clone(),
        workflow_type: r.workflow_type.clone(),
        task_queue: r.task_queue.clone(),
        input: r.input.clone(),
        workflow_execution_timeout: r.workflow_execution_timeout,
        workflow_run_timeout: r.workflow_run_timeout,
        workflow_task_timeout: r.workflow_task_timeout,
        identity: r.identity.clone(),
        request_id: r.request_id.clone(),
        workflow_id_reuse_policy: r.workflow_id_reuse_policy,
        workflow_id_conflict_policy: r.workflow_id_conflict_policy,
        retry_policy: r.retry_policy.clone(),
        cron_schedule: r.cron_schedule.clone(),
        memo: r.memo.clone(),
        search_attributes: r.search_attributes.clone(),
        header: r.header.clone(),
        workflow_start_delay: r.workflow_start_delay,
        user_metadata: r.user_metadata.clone(),
        links: r.links.clone(),
        versioning_override: r.versioning_override.clone(),
        priority: r.priority.clone(),
        time_skipping_config: r.time_skipping_config.clone(),
        ..Default::default()
    }
}

impl Transaction<'_> {
    /// Accepts a signal. The call is idempotent for a request ID.
    ///
    /// # Errors
    /// `NOT_FOUND` on a closed run; `INVALID_ARGUMENT` over the limit of signals; `RESOURCE_EXHAUSTED`
    /// while the workflow tries to close.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        if self.accept_signal(signal)? {
            self.ensure_workflow_task();
        }
        Ok(())
    }

    /// Accepts the signal of a signal-with-start that finds this run open. Unlike a plain signal, it ends the wait
    /// for the first task. As in the Temporal server, that is a start delay or any back-off, also that of a cron run.
    ///
    /// # Errors
    /// As for [`Transaction::signal`].
    pub fn signal_with_start(&mut self, signal: Signal) -> Result<()> {
        if self.accept_signal(signal)? {
            self.state.info.first_task_at = None;
            self.ensure_workflow_task();
        }
        Ok(())
    }

    /// Records a signal. Returns false if it is a duplicate, or would exceed the run's size limits.
    fn accept_signal(&mut self, signal: Signal) -> Result<bool> {
        // Check this first: the signal may have ended the workflow, and the answer may have been lost.
        if !signal.request_id.is_empty() && self.state.signal_requests.contains(&signal.request_id)
        {
            // Write nothing, not even a task for a waiting update.
            self.is_soft = true;
            return Ok(false);
        }
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        if self.state.info.signal_count >= self.ctx.limits.signals_max {
            let limits = self.ctx.limits;
            return Err(Error::invalid(format!(
                "exceeded workflow execution limit for signal events. The limit is {}. {}",
                limits.signals_max,
                limits.message_limit_advice(&self.state.info.namespace_name)
            )));
        }
        self.check_not_closing()?;
        if !self.reserve_signal(signal.input.as_ref().map_or(0, prost::Message::encoded_len)) {
            return Ok(false);
        }
        self.take_signal(signal);
        Ok(true)
    }

    /// Rejects a call while the workflow is trying to close, so that signals and updates cannot keep it open forever.
    pub(crate) fn check_not_closing(&self) -> Result<()> {
        if self.state.info.close_attempted && self.state.started_workflow_task().is_some() {
            return Err(workflow_closing());
        }
        Ok(())
    }

    pub(crate) fn take_signal(&mut self, signal: Signal) {
        if !signal.request_id.is_empty() {
            self.state.signal_requests.insert(signal.request_id.clone(), ());
        }
        self.hold_event(HistoryEvent {
            event_time: Some(self.ctx.now.to_proto()),
            event_type: EventType::WorkflowExecutionSignaled as i32,
            links: signal.links,
            attributes: Some(Attributes::WorkflowExecutionSignaledEventAttributes(
                #[allow(deprecated)]
                WorkflowExecutionSignaledEventAttributes {
                    signal_name: signal.name,
                    input: signal.input,
                    identity: signal.identity,
                    header: signal.header,
                    request_id: signal.request_id,
                    external_workflow_execution: signal.sender,
                    ..WorkflowExecutionSignaledEventAttributes::default()
                },
            )),
            ..HistoryEvent::default()
        });
    }

    /// Requests cancellation of the workflow. The call is idempotent, and succeeds on a closed run without
    /// any effect.
    ///
    /// # Errors
    /// None, so far.
    pub fn request_cancel(
        &mut self,
        request: &RequestCancelWorkflowExecutionRequest,
    ) -> Result<()> {
        self.request_cancel_from(request, None)
    }

    /// Like [`Self::request_cancel`]. `sender` is the requesting workflow, if any, and the ID of its initiating event.
    pub(crate) fn request_cancel_from(
        &mut self,
        request: &RequestCancelWorkflowExecutionRequest,
        sender: Option<(WorkflowExecution, i64)>,
    ) -> Result<()> {
        // The Temporal server also answers with success if the run is closed or the request is repeated;
        // measured.
        if !self.state.is_running() || self.state.info.cancel_requested {
            self.is_soft = true;
            return Ok(());
        }
        // A cancel request ends the start delay; a plain signal does not.
        self.state.info.first_task_at = None;
        self.state.info.cancel_request_id.clone_from(&request.request_id);
        if sender.is_none() {
            self.state.record_request(RequestKind::Cancel, &request.request_id);
        }
        let (external_workflow_execution, initiated) = sender.unzip();
        self.hold_event(HistoryEvent {
            event_time: Some(self.ctx.now.to_proto()),
            event_type: EventType::WorkflowExecutionCancelRequested as i32,
            links: request.links.clone(),
            attributes: Some(Attributes::WorkflowExecutionCancelRequestedEventAttributes(
                WorkflowExecutionCancelRequestedEventAttributes {
                    cause: request.reason.clone(),
                    identity: request.identity.clone(),
                    external_initiated_event_id: initiated.unwrap_or_default(),
                    external_workflow_execution,
                },
            )),
            ..HistoryEvent::default()
        });
        self.ensure_workflow_task();
        Ok(())
    }
}
