//! Validates the events of an imported history.

use everspan_proto::{
    enums::EventType,
    history::{HistoryEvent, history_event::Attributes},
};

use crate::{fold::closing_status, state::State};

const UNKNOWN: &str = "this release does not know events of this type";

/// Returns why the event cannot be imported next, or None if it can.
pub(super) fn refusal(state: &State, event: &HistoryEvent) -> Option<String> {
    let next = state.info.next_event_id;
    if event.event_id != next {
        return Some(format!("event {next} is missing before it"));
    }
    if state.info.close_time.is_none() && is_opaque(state, event) {
        return None;
    }
    let Some(attributes) = &event.attributes else {
        let is_known = event.event_type() != EventType::Unspecified;
        return Some(if is_known { "it has no attributes" } else { UNKNOWN }.into());
    };
    let is_first = matches!(attributes, Attributes::WorkflowExecutionStartedEventAttributes(_));
    if is_first != (next == 1) {
        return Some("a history must have exactly one start event, as its first event".into());
    }
    if state.info.close_time.is_some() {
        return Some("it follows the run's close event".into());
    }
    if closing_status(event.event_type()).is_some() != closes(attributes) {
        return Some("its attributes do not match its event type".into());
    }
    // Most runs from files never begin. The command checks those that do.
    let lacking = unsupported_feature(attributes).filter(|_| !state.is_from_file());
    lacking.map(str::to_owned).or_else(|| dangling_reference(state, attributes))
}

/// True for an event of an unknown type in an imported history file. Such an event is stored, but has no effect.
pub(super) fn is_opaque(state: &State, event: &HistoryEvent) -> bool {
    state.is_from_file() && event.event_id > 1 && event.event_type() == EventType::Unspecified
}

/// Returns why a run with this event can only be imported read-only, or None if the event does not prevent it from
/// running here.
#[must_use]
pub fn blocker_to_begin(event: &HistoryEvent) -> Option<&'static str> {
    if event.event_type() == EventType::Unspecified {
        return (!event.worker_may_ignore).then_some(UNKNOWN);
    }
    unsupported_feature(event.attributes.as_ref()?)
}

/// Returns the feature of the event that this server lacks, if any.
fn unsupported_feature(attributes: &Attributes) -> Option<&'static str> {
    const OLD: &str = "it uses worker versioning by build ID, which this server does not have";
    const SESSIONS: &str = "it uses worker sessions, which this server does not have";
    match attributes {
        Attributes::WorkflowExecutionStartedEventAttributes(a)
            if a.inherited_session_info.is_some() =>
        {
            Some(SESSIONS)
        }
        Attributes::WorkflowTaskStartedEventAttributes(a) if a.session_info.is_some() => {
            Some(SESSIONS)
        }
        #[allow(deprecated)]
        Attributes::WorkflowExecutionStartedEventAttributes(a)
            if !a.inherited_build_id.is_empty()
                || a.source_version_stamp.as_ref().is_some_and(|stamp| stamp.use_versioning) =>
        {
            Some(OLD)
        }
        #[allow(deprecated)]
        Attributes::WorkflowTaskCompletedEventAttributes(a)
            if a.deployment_version.is_none()
                && a.worker_version.as_ref().is_some_and(|stamp| stamp.use_versioning) =>
        {
            Some(OLD)
        }
        _ => None,
    }
}

/// Returns an error text if the event refers to an activity, child, request or Nexus operation that is not pending.
fn dangling_reference(state: &State, attributes: &Attributes) -> Option<String> {
    let (what, id, is_there) = match attributes {
        Attributes::ActivityTaskStartedEventAttributes(a) => activity(state, a.scheduled_event_id),
        Attributes::ActivityTaskCompletedEventAttributes(a) => {
            activity(state, a.scheduled_event_id)
        }
        Attributes::ActivityTaskFailedEventAttributes(a) => activity(state, a.scheduled_event_id),
        Attributes::ActivityTaskTimedOutEventAttributes(a) => activity(state, a.scheduled_event_id),
        Attributes::ActivityTaskCanceledEventAttributes(a) => activity(state, a.scheduled_event_id),
        Attributes::StartChildWorkflowExecutionFailedEventAttributes(a) => {
            child(state, a.initiated_event_id)
        }
        Attributes::ChildWorkflowExecutionStartedEventAttributes(a) => {
            child(state, a.initiated_event_id)
        }
        Attributes::ChildWorkflowExecutionCompletedEventAttributes(a) => {
            child(state, a.initiated_event_id)
        }
        Attributes::ChildWorkflowExecutionFailedEventAttributes(a) => {
            child(state, a.initiated_event_id)
        }
        Attributes::ChildWorkflowExecutionCanceledEventAttributes(a) => {
            child(state, a.initiated_event_id)
        }
        Attributes::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
            child(state, a.initiated_event_id)
        }
        Attributes::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
            child(state, a.initiated_event_id)
        }
        Attributes::ExternalWorkflowExecutionSignaledEventAttributes(a) => {
            let id = a.initiated_event_id;
            ("the signal", id, state.external_signals.contains(&id))
        }
        Attributes::SignalExternalWorkflowExecutionFailedEventAttributes(a) => {
            let id = a.initiated_event_id;
            ("the signal", id, state.external_signals.contains(&id))
        }
        Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => {
            let id = a.initiated_event_id;
            ("the cancel request", id, state.external_cancels.contains(&id))
        }
        Attributes::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => {
            let id = a.initiated_event_id;
            ("the cancel request", id, state.external_cancels.contains(&id))
        }
        Attributes::NexusOperationStartedEventAttributes(a) => {
            operation(state, a.scheduled_event_id)
        }
        Attributes::NexusOperationCompletedEventAttributes(a) => {
            operation(state, a.scheduled_event_id)
        }
        Attributes::NexusOperationFailedEventAttributes(a) => {
            operation(state, a.scheduled_event_id)
        }
        Attributes::NexusOperationCanceledEventAttributes(a) => {
            operation(state, a.scheduled_event_id)
        }
        Attributes::NexusOperationTimedOutEventAttributes(a) => {
            operation(state, a.scheduled_event_id)
        }
        _ => return None,
    };
    (!is_there).then(|| format!("{what} of event {id} is not pending"))
}

fn activity(state: &State, id: i64) -> (&'static str, i64, bool) {
    ("the activity", id, state.activities.contains(&id))
}

fn child(state: &State, id: i64) -> (&'static str, i64, bool) {
    ("the child", id, state.children.contains(&id))
}

fn operation(state: &State, id: i64) -> (&'static str, i64, bool) {
    ("the Nexus operation", id, state.nexus.contains(&id))
}

fn closes(attributes: &Attributes) -> bool {
    matches!(
        attributes,
        Attributes::WorkflowExecutionCompletedEventAttributes(_)
            | Attributes::WorkflowExecutionFailedEventAttributes(_)
            | Attributes::WorkflowExecutionTimedOutEventAttributes(_)
            | Attributes::WorkflowExecutionCanceledEventAttributes(_)
            | Attributes::WorkflowExecutionTerminatedEventAttributes(_)
            | Attributes::WorkflowExecutionContinuedAsNewEventAttributes(_)
    )
}
