//! Child workflows, from the parent's side: reports of their start and close.

// Events still carry the deprecated field `control`.
#![allow(deprecated)]

use everspan_proto::{
    common::{Header, WorkflowExecution, WorkflowType},
    enums::{EventType, StartChildWorkflowExecutionFailedCause},
    history::{
        ChildWorkflowExecutionCanceledEventAttributes,
        ChildWorkflowExecutionCompletedEventAttributes,
        ChildWorkflowExecutionFailedEventAttributes, ChildWorkflowExecutionStartedEventAttributes,
        ChildWorkflowExecutionTerminatedEventAttributes,
        ChildWorkflowExecutionTimedOutEventAttributes, HistoryEvent,
        StartChildWorkflowExecutionFailedEventAttributes, history_event::Attributes,
    },
};
use everspan_types::RunId;

use crate::{state::Child, transaction::Transaction};

impl Transaction<'_> {
    /// Records that a child started. The call is idempotent, and ignores a child that is no longer pending.
    pub fn child_started(
        &mut self,
        initiated_event_id: i64,
        run_id: RunId,
        header: Option<Header>,
    ) {
        let is_pending = |c: &&Child| c.run_id.is_empty();
        let Some(child) = self.state.children.get(&initiated_event_id).filter(is_pending).cloned()
        else {
            return;
        };
        if !self.state.is_running() {
            return;
        }
        self.share_permits_after_reset(initiated_event_id, &child.workflow_id, run_id);
        self.hold(
            EventType::ChildWorkflowExecutionStarted,
            Attributes::ChildWorkflowExecutionStartedEventAttributes(
                ChildWorkflowExecutionStartedEventAttributes {
                    namespace: self.state.namespace_of(initiated_event_id).1.to_owned(),
                    namespace_id: self.state.namespace_of(initiated_event_id).0.to_string(),
                    initiated_event_id,
                    workflow_execution: Some(execution(&child.workflow_id, run_id)),
                    workflow_type: Some(WorkflowType { name: child.workflow_type }),
                    header,
                },
            ),
        );
        self.ensure_workflow_task();
    }

    /// Records that a child could not start. Ignores a child that has already started.
    pub fn child_not_started(&mut self, initiated_event_id: i64, cause: i32) {
        let is_pending = |c: &Child| c.run_id.is_empty();
        if self.state.is_running()
            && self.state.children.get(&initiated_event_id).is_some_and(is_pending)
        {
            let cause = StartChildWorkflowExecutionFailedCause::try_from(cause).unwrap_or_default();
            self.refuse_child(initiated_event_id, cause);
            self.ensure_workflow_task();
        }
    }

    /// Reports to the workflow why a child cannot start.
    pub(crate) fn refuse_child(
        &mut self,
        initiated_event_id: i64,
        cause: StartChildWorkflowExecutionFailedCause,
    ) {
        let child = self.state.children.get(&initiated_event_id).cloned();
        let Some(child) = child else { return };
        self.hold(
            EventType::StartChildWorkflowExecutionFailed,
            Attributes::StartChildWorkflowExecutionFailedEventAttributes(
                StartChildWorkflowExecutionFailedEventAttributes {
                    namespace: self.state.namespace_of(initiated_event_id).1.to_owned(),
                    namespace_id: self.state.namespace_of(initiated_event_id).0.to_string(),
                    workflow_id: child.workflow_id,
                    workflow_type: Some(WorkflowType { name: child.workflow_type }),
                    cause: cause as i32,
                    control: child.control,
                    initiated_event_id,
                    // The Temporal server leaves it empty here.
                    workflow_task_completed_event_id: 0,
                },
            ),
        );
    }

    /// Records that a child closed, with the closing event of its last run.
    pub fn child_closed(
        &mut self,
        initiated_event_id: i64,
        first_run_id: RunId,
        run_id: RunId,
        event: &HistoryEvent,
    ) {
        let is_same = |c: &&Child| c.run_id == first_run_id.to_string();
        let Some(child) = self.state.children.get(&initiated_event_id).filter(is_same).cloned()
        else {
            return;
        };
        if !self.state.is_running() {
            return;
        }
        let namespace = self.state.namespace_of(initiated_event_id).1.to_owned();
        let namespace_id = self.state.namespace_of(initiated_event_id).0.to_string();
        let workflow_execution = Some(execution(&child.workflow_id, run_id));
        let workflow_type = Some(WorkflowType { name: child.workflow_type.clone() });
        let started_event_id = child.started_event_id;
        macro_rules! closed {
            ($kind:ident, $variant:ident, $attributes:ident { $($field:ident: $value:expr),* }) => {
                (EventType::$kind, Attributes::$variant($attributes {
                    namespace,
                    namespace_id,
                    workflow_execution,
                    workflow_type,
                    initiated_event_id,
                    started_event_id,
                    $($field: $value),*
                }))
            };
        }
        let (kind, attributes) = match &event.attributes {
            Some(Attributes::WorkflowExecutionCompletedEventAttributes(a)) => closed!(
                ChildWorkflowExecutionCompleted,
                ChildWorkflowExecutionCompletedEventAttributes,
                ChildWorkflowExecutionCompletedEventAttributes { result: a.result.clone() }
            ),
            Some(Attributes::WorkflowExecutionFailedEventAttributes(a)) => closed!(
                ChildWorkflowExecutionFailed,
                ChildWorkflowExecutionFailedEventAttributes,
                ChildWorkflowExecutionFailedEventAttributes {
                    failure: a.failure.clone(),
                    retry_state: a.retry_state
                }
            ),
            Some(Attributes::WorkflowExecutionCanceledEventAttributes(a)) => closed!(
                ChildWorkflowExecutionCanceled,
                ChildWorkflowExecutionCanceledEventAttributes,
                ChildWorkflowExecutionCanceledEventAttributes { details: a.details.clone() }
            ),
            Some(Attributes::WorkflowExecutionTimedOutEventAttributes(a)) => closed!(
                ChildWorkflowExecutionTimedOut,
                ChildWorkflowExecutionTimedOutEventAttributes,
                ChildWorkflowExecutionTimedOutEventAttributes { retry_state: a.retry_state }
            ),
            _ => closed!(
                ChildWorkflowExecutionTerminated,
                ChildWorkflowExecutionTerminatedEventAttributes,
                ChildWorkflowExecutionTerminatedEventAttributes {}
            ),
        };
        self.hold(kind, attributes);
        self.ensure_workflow_task();
    }
}

fn execution(workflow_id: &str, run_id: RunId) -> WorkflowExecution {
    WorkflowExecution { workflow_id: workflow_id.to_owned(), run_id: run_id.to_string() }
}
