//! Applies the events that initiate and start child workflows.

use everspan_proto::history::{
    ChildWorkflowExecutionStartedEventAttributes,
    StartChildWorkflowExecutionInitiatedEventAttributes,
};

use crate::state::{Child, State};

pub(super) fn apply_initiated(
    state: &mut State,
    id: i64,
    a: &StartChildWorkflowExecutionInitiatedEventAttributes,
) {
    let child = Child {
        initiated_event_id: id,
        workflow_id: a.workflow_id.clone(),
        workflow_type: a.workflow_type.clone().unwrap_or_default().name,
        parent_close_policy: a.parent_close_policy,
        #[allow(deprecated)]
        control: a.control.clone(),
        ..Child::default()
    };
    state.children.insert(id, child);
}

pub(super) fn apply_started(
    state: &mut State,
    id: i64,
    a: &ChildWorkflowExecutionStartedEventAttributes,
) {
    if let Some(child) = state.children.get_mut(&a.initiated_event_id) {
        child.started_event_id = id;
        child.run_id = a.workflow_execution.clone().unwrap_or_default().run_id;
    }
}
