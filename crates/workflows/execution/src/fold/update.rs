//! Applies the events of updates: admitted by a reset, accepted and completed.

use everspan_proto::{
    enums::EventType,
    history::{
        WorkflowExecutionUpdateAcceptedEventAttributes,
        WorkflowExecutionUpdateAdmittedEventAttributes,
        WorkflowExecutionUpdateCompletedEventAttributes,
    },
};
use everspan_types::Time;

use crate::state::{AttachedRequest, State, update::UpdateRecord};

pub(super) fn apply_admitted(
    state: &mut State,
    a: &WorkflowExecutionUpdateAdmittedEventAttributes,
    time: Time,
) {
    let request = a.request.clone().unwrap_or_default();
    let id = request.meta.clone().unwrap_or_default().update_id;
    state.set_nexus_context_of_update(&id, &request);
    state.add_callbacks(&request.completion_callbacks, time, &request.request_id, &id);
    if !request.request_id.is_empty() {
        // The Temporal server gives no event ID here, neither before nor after acceptance.
        let event_type = EventType::WorkflowExecutionUpdateAdmitted as i32;
        let attached = AttachedRequest { event_type, event_id: 0 };
        state.attached_requests.insert(request.request_id, attached);
    }
    let record = UpdateRecord {
        accepted_event_id: 0,
        completed_event_id: 0,
        // The caller's request belonged to the run before.
        request_id: String::new(),
    };
    state.updates.insert(id.clone(), record);
    state.registry.admit(id, None, time);
}

pub(super) fn apply_accepted(
    state: &mut State,
    event_id: i64,
    a: &WorkflowExecutionUpdateAcceptedEventAttributes,
    time: Time,
) {
    let id = &a.protocol_instance_id;
    state.registry.take(id);
    let request = a.accepted_request.clone().unwrap_or_default();
    state.set_nexus_context_of_update(id, &request);
    state.add_callbacks(&request.completion_callbacks, time, &request.request_id, id);
    let record = UpdateRecord {
        accepted_event_id: event_id,
        completed_event_id: 0,
        request_id: request.request_id,
    };
    state.updates.insert(id.clone(), record);
}

pub(super) fn apply_completed(
    state: &mut State,
    event_id: i64,
    a: &WorkflowExecutionUpdateCompletedEventAttributes,
) {
    let id = a.meta.as_ref().map_or("", |m| m.update_id.as_str()).to_owned();
    if let Some(record) = state.updates.get_mut(&id) {
        record.completed_event_id = event_id;
    }
}
