//! Applies the events of Nexus operations: scheduled, started, cancel requested and closed.

use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    failure::Failure,
    history::{
        NexusOperationCancelRequestedEventAttributes, NexusOperationScheduledEventAttributes,
    },
};
use everspan_types::Time;

use crate::{
    convert::duration,
    state::{
        State,
        nexus::{Cancel, Operation, Phase},
    },
};

impl Operation {
    /// Builds an operation from its scheduled event.
    #[must_use]
    pub fn from_scheduled_event(
        id: i64,
        time: Time,
        a: &NexusOperationScheduledEventAttributes,
    ) -> Self {
        Self {
            scheduled_event_id: id,
            endpoint: a.endpoint.clone(),
            endpoint_id: a.endpoint_id.clone(),
            service: a.service.clone(),
            operation: a.operation.clone(),
            request_id: a.request_id.clone(),
            scheduled_time: time,
            schedule_to_close: duration(a.schedule_to_close_timeout.as_ref()),
            schedule_to_start: duration(a.schedule_to_start_timeout.as_ref()),
            start_to_close: duration(a.start_to_close_timeout.as_ref()),
            ..Self::default()
        }
    }

    /// Applies the started event.
    pub(crate) fn apply_started(&mut self, time: Time, token: &str) {
        if self.started_time.is_none() {
            self.start.end(time, None);
            self.start.phase = Phase::Succeeded;
            self.started_time = Some(time);
            token.clone_into(&mut self.token);
        }
    }
}

pub(super) fn cancel_requested(
    state: &mut State,
    id: i64,
    a: &NexusOperationCancelRequestedEventAttributes,
) {
    if let Some(operation) = state.nexus.get_mut(&a.scheduled_event_id) {
        operation.cancel = Some(Cancel { requested_event_id: id, ..Cancel::default() });
    }
}

/// Applies the handler's answer to a cancel request.
pub(super) fn cancel_request_ended(
    state: &mut State,
    id: i64,
    time: Time,
    failure: Option<&Failure>,
) {
    let cancel = state.nexus.get_mut(&id).and_then(|operation| operation.cancel.as_mut());
    if let Some(Cancel { request, .. }) = cancel {
        request.end(time, failure.cloned());
        request.phase = if failure.is_some() { Phase::Failed } else { Phase::Succeeded };
    }
}

impl State {
    /// Applies the event that closes an operation. An operation of a workflow is removed from the state. A standalone
    /// operation closes its execution, and is kept so that it can be described.
    pub(super) fn close_operation(
        &mut self,
        id: i64,
        status: Status,
        time: Time,
        failure: Option<&Failure>,
    ) {
        if self.standalone_operation.is_none() {
            self.nexus.remove(&id);
            return;
        }
        self.close_standalone(status, time);
        let Some(operation) = self.nexus.get_mut(&id) else { return };
        if operation.started_time.is_none() && status != Status::TimedOut {
            // The response to the start request closed the operation.
            let cause = failure.and_then(|failure| failure.cause.as_deref());
            operation.start.end(time, cause.cloned());
            operation.start.phase =
                if failure.is_some() { Phase::Failed } else { Phase::Succeeded };
        }
    }
}
