//! The run's outstanding requests to other workflows. The other server can no longer deliver the replies, so the
//! run sends them again.
//!
//! Temporal 1.31 does not record the request IDs of signals, so a signal that a client sends to both servers arrives
//! twice. No history records the request ID of a reset, so a repeated reset takes effect again if its run was not
//! migrated, or came from a file or from Temporal.

// Events still carry deprecated fields.
#![allow(deprecated)]

use everspan_proto::{
    common::WorkflowExecution,
    enums::{
        CancelExternalWorkflowExecutionFailedCause as CancelCause,
        SignalExternalWorkflowExecutionFailedCause as SignalCause,
        StartChildWorkflowExecutionFailedCause as StartCause, WorkflowIdConflictPolicy,
    },
    history::{
        HistoryEvent, StartChildWorkflowExecutionInitiatedEventAttributes,
        history_event::Attributes,
    },
    workflowservice::{
        RequestCancelWorkflowExecutionRequest, SignalWorkflowExecutionRequest,
        StartWorkflowExecutionRequest,
    },
};
use everspan_types::{RunId, merge_priority};

use crate::{
    convert::normal_override,
    message::Body,
    state::{State, versioning::InheritedVersion},
    transaction::{SERVER_IDENTITY, Transaction},
    waits::first_request_id,
};

impl State {
    /// IDs of the events whose requests have no answer yet, in order.
    #[must_use]
    pub fn unanswered_requests(&self) -> Vec<i64> {
        self.waits().into_iter().filter(|id| self.is_unanswered(*id)).collect()
    }

    /// The target namespace of an imported request, if it is not the run's own. Such a request must fail, because
    /// nobody has checked that its worker may write there.
    #[must_use]
    pub fn unreachable_namespace<'e>(&self, event: &'e HistoryEvent) -> Option<&'e str> {
        let (name, id, child) = match event.attributes.as_ref()? {
            Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
                (&a.namespace, &a.namespace_id, None)
            }
            Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => {
                let child = a.workflow_execution.as_ref().filter(|_| a.child_workflow_only);
                (&a.namespace, &a.namespace_id, child)
            }
            Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a) => {
                let child = a.workflow_execution.as_ref().filter(|_| a.child_workflow_only);
                (&a.namespace, &a.namespace_id, child)
            }
            _ => return None,
        };
        let is_own = name.is_empty()
            || *name == self.info.namespace_name
            || *id == self.info.namespace.to_string();
        // The files of a family may come from a namespace of another name. No stranger takes a request for a child.
        let is_for_child = child.is_some_and(|to| {
            self.children.values().filter(|child| child.workflow_id == to.workflow_id).count() == 1
        });
        (!is_own && !is_for_child && !self.is_foreign(event.event_id)).then_some(name.as_str())
    }
}

impl Transaction<'_> {
    /// Resends the child start, signal or cancel request that an event initiated.
    pub(super) fn repeat_request(&mut self, event: &HistoryEvent) {
        self.repeat_request_as(event, first_request_id(self.state.info.run_id, event));
    }

    /// Like [`Self::repeat_request`], with the given request ID.
    pub(crate) fn repeat_request_as(&mut self, event: &HistoryEvent, request_id: String) {
        let id = event.event_id;
        if self.state.unreachable_namespace(event).is_some() {
            return self.fail_for_unknown_namespace(id);
        }
        match &event.attributes {
            Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a)) => {
                self.start_child_again(event, a, request_id);
            }
            Some(Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(a)) => {
                let request = Box::new(SignalWorkflowExecutionRequest {
                    signal_name: a.signal_name.clone(),
                    input: a.input.clone(),
                    identity: SERVER_IDENTITY.into(),
                    request_id,
                    header: a.header.clone(),
                    ..SignalWorkflowExecutionRequest::default()
                });
                let body = Body::Signal { request, child_only: a.child_workflow_only };
                self.send_again(a.workflow_execution.as_ref(), id, body);
            }
            Some(Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a)) => {
                let request = Box::new(RequestCancelWorkflowExecutionRequest {
                    identity: SERVER_IDENTITY.into(),
                    request_id,
                    reason: a.reason.clone(),
                    ..RequestCancelWorkflowExecutionRequest::default()
                });
                let body =
                    Body::Cancel { request, child_only: a.child_workflow_only, answer: true };
                self.send_again(a.workflow_execution.as_ref(), id, body);
            }
            _ => {}
        }
    }

    /// Fails a request to an unknown namespace by sending this run a failure reply. The run cannot be changed directly,
    /// because this happens during a read-only check of its pending requests.
    fn fail_for_unknown_namespace(&mut self, event_id: i64) {
        let body = if self.state.children.contains(&event_id) {
            Body::ChildNotStarted { cause: StartCause::NamespaceNotFound as i32 }
        } else if self.state.external_signals.contains(&event_id) {
            Body::SignalAnswer { failed: SignalCause::NamespaceNotFound as i32 }
        } else {
            Body::CancelAnswer { failed: CancelCause::NamespaceNotFound as i32 }
        };
        let mut answer = self.message(&self.state.info.workflow_id, event_id, body);
        answer.run_id = Some(self.state.info.run_id);
        self.messages.push(answer);
    }

    fn send_again(&mut self, to: Option<&WorkflowExecution>, event_id: i64, body: Body) {
        let Some(to) = to else { return };
        let mut message = self.message(&to.workflow_id, event_id, body);
        message.run_id = to.run_id.parse().ok().map(RunId);
        if to.workflow_id == self.state.info.workflow_id && !self.state.is_foreign(event_id) {
            // As for the command: a workflow does not find itself.
            self.messages.extend(message.not_found());
        } else {
            self.messages.push(message);
        }
    }

    fn start_child_again(
        &mut self,
        event: &HistoryEvent,
        a: &StartChildWorkflowExecutionInitiatedEventAttributes,
        request_id: String,
    ) {
        let id = event.event_id;
        let queue = a.task_queue.as_ref().map_or("", |queue| queue.name.as_str());
        let (inherited, given) = match &a.versioning_override {
            Some(given) => (InheritedVersion::default(), Some(normal_override(given))),
            None if self.state.is_foreign(id) => (InheritedVersion::default(), None),
            None => self.inherited_by_child(queue),
        };
        let info = &self.state.info;
        let request = Box::new(StartWorkflowExecutionRequest {
            namespace: self.state.namespace_of(id).1.to_owned(),
            workflow_id: a.workflow_id.clone(),
            workflow_type: a.workflow_type.clone(),
            task_queue: a.task_queue.clone(),
            input: a.input.clone(),
            workflow_execution_timeout: a.workflow_execution_timeout,
            workflow_run_timeout: a.workflow_run_timeout,
            workflow_task_timeout: a.workflow_task_timeout,
            workflow_id_reuse_policy: a.workflow_id_reuse_policy,
            workflow_id_conflict_policy: WorkflowIdConflictPolicy::Fail as i32,
            retry_policy: a.retry_policy.clone(),
            cron_schedule: a.cron_schedule.clone(),
            memo: a.memo.clone(),
            search_attributes: a.search_attributes.clone(),
            header: a.header.clone(),
            user_metadata: event.user_metadata.clone(),
            versioning_override: given,
            time_skipping_config: a.time_skipping_config.clone(),
            request_id,
            priority: merge_priority(info.priority.as_ref(), a.priority.as_ref()),
            ..StartWorkflowExecutionRequest::default()
        });
        self.send_child_start(id, request, inherited, a.time_skipping_state_propagation);
    }
}
