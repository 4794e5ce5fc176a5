//! Applies the events that change a run's options or attach requests to it.

use everspan_proto::history::{
    HistoryEvent, WorkflowExecutionOptionsUpdatedEventAttributes, history_event::Attributes,
};
use everspan_types::Time;

use super::{time_skipping, versioning};
use crate::state::{AttachedRequest, State};

/// Applies an options-updated event to the state.
pub(super) fn apply_updated(
    state: &mut State,
    event: &HistoryEvent,
    a: &WorkflowExecutionOptionsUpdatedEventAttributes,
) {
    if !a.attached_request_id.is_empty() {
        let request = AttachedRequest { event_type: event.event_type, event_id: event.event_id };
        state.attached_requests.insert(a.attached_request_id.clone(), request);
    }
    let time = event.event_time.as_ref().map_or(Time::ZERO, Time::from_proto);
    state.add_callbacks(&a.attached_completion_callbacks, time, &a.attached_request_id, "");
    for update in &a.workflow_update_options {
        let by = &update.attached_request_id;
        if !by.is_empty() {
            let request =
                AttachedRequest { event_type: event.event_type, event_id: event.event_id };
            state.attached_requests.insert(by.clone(), request);
        }
        state.add_callbacks(&update.attached_completion_callbacks, time, by, &update.update_id);
    }
    if a.priority.is_some() {
        state.info.priority.clone_from(&a.priority);
    }
    versioning::options_updated(state, a);
    if a.time_skipping_config_updated {
        time_skipping::apply_updated(state, a.time_skipping_config.as_ref(), time);
    }
}

/// Once a buffered options-updated event has its event ID, stores that ID in the records of the requests that the event
/// attached to the run.
pub(crate) fn record_event_id(state: &mut State, event: &HistoryEvent) {
    let Some(Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(a)) = &event.attributes
    else {
        return;
    };
    let of_updates = a.workflow_update_options.iter().map(|update| &update.attached_request_id);
    for id in of_updates.chain([&a.attached_request_id]) {
        if let Some(request) = state.attached_requests.get_mut(id) {
            request.event_id = event.event_id;
        }
    }
}
