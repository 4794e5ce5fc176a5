//! Applies the events that initiate signals and cancel requests to other workflows.

// Events still carry the deprecated field `control`.
#![allow(deprecated)]

use everspan_proto::{
    common::WorkflowExecution,
    history::{
        RequestCancelExternalWorkflowExecutionInitiatedEventAttributes,
        SignalExternalWorkflowExecutionInitiatedEventAttributes,
    },
};

use crate::state::{ExternalRequest, State};

pub(super) fn signal_initiated(
    state: &mut State,
    id: i64,
    a: &SignalExternalWorkflowExecutionInitiatedEventAttributes,
) {
    let sent = request(id, a.workflow_execution.as_ref(), &a.control);
    state.external_signals.insert(id, sent);
}

pub(super) fn cancel_initiated(
    state: &mut State,
    id: i64,
    a: &RequestCancelExternalWorkflowExecutionInitiatedEventAttributes,
) {
    let sent = request(id, a.workflow_execution.as_ref(), &a.control);
    state.external_cancels.insert(id, sent);
}

fn request(
    initiated_event_id: i64,
    target: Option<&WorkflowExecution>,
    control: &str,
) -> ExternalRequest {
    let target = target.cloned().unwrap_or_default();
    ExternalRequest {
        initiated_event_id,
        workflow_id: target.workflow_id,
        run_id: target.run_id,
        control: control.to_owned(),
    }
}
