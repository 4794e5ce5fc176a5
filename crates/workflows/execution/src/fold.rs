//! Applies events to the state of a run. This is the only place that does so, both for new events and when
//! a history is read back. [`apply`] is the table of all events that have an effect. Each family of events
//! has a file with the longer effects.

mod activity;
mod builds;
mod callback;
mod child;
mod durable;
mod external;
mod nexus;
mod options;
mod pause;
mod time_skipping;
mod timer;
mod update;
mod versioning;
mod workflow;

use everspan_proto::{
    enums::{EventType, WorkflowExecutionStatus as Status, WorkflowTaskFailedCause},
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::Time;

pub use self::durable::{Durable, durable};
pub(crate) use self::options::record_event_id;

use crate::state::{ExternalPayloads, State, nexus::Operation};

/// Applies one event to the state. The event's ID is used only for types that later events refer to. Buffered events
/// have no ID yet, and are never of such a type.
pub fn apply(state: &mut State, event: &HistoryEvent) {
    let id = event.event_id;
    let time = event.event_time.as_ref().map_or(Time::ZERO, Time::from_proto);
    let elsewhere = ExternalPayloads::of(event);
    if elsewhere != ExternalPayloads::default() {
        state.external_payloads.add(elsewhere);
    }
    let Some(attributes) = &event.attributes else { return };
    match attributes {
        Attributes::WorkflowExecutionStartedEventAttributes(a) => {
            workflow::apply_started(state, a, event, time);
        }
        Attributes::WorkflowTaskCompletedEventAttributes(a) => {
            state.info.previous_started_event_id = a.started_event_id;
            versioning::apply_completed(state, a);
        }
        Attributes::WorkflowTaskFailedEventAttributes(a)
            // A worker may also send that cause, but without a run.
            if a.cause() == WorkflowTaskFailedCause::ResetWorkflow && !a.new_run_id.is_empty() =>
        {
            state.begin_again(time);
        }
        Attributes::WorkflowExecutionCompletedEventAttributes(a) => {
            state.info.new_run_id.clone_from(&a.new_execution_run_id);
        }
        Attributes::WorkflowExecutionFailedEventAttributes(a) => {
            state.info.new_run_id.clone_from(&a.new_execution_run_id);
        }
        Attributes::WorkflowExecutionTimedOutEventAttributes(a) => {
            state.info.new_run_id.clone_from(&a.new_execution_run_id);
        }
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a) => {
            state.info.new_run_id.clone_from(&a.new_execution_run_id);
        }
        Attributes::WorkflowExecutionSignaledEventAttributes(_) => state.info.signal_count += 1,
        Attributes::WorkflowExecutionCancelRequestedEventAttributes(_) => {
            state.info.cancel_requested = true;
        }
        Attributes::UpsertWorkflowSearchAttributesEventAttributes(a) => {
            workflow::search_attributes_changed(state, a);
        }
        Attributes::WorkflowPropertiesModifiedEventAttributes(a) => {
            workflow::memo_changed(state, a);
        }
        Attributes::WorkflowExecutionPausedEventAttributes(a) => pause::apply_paused(state, a, time),
        Attributes::WorkflowExecutionUnpausedEventAttributes(_) => pause::apply_unpaused(state),
        Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(a) => {
            options::apply_updated(state, event, a);
        }
        Attributes::WorkflowExecutionTimeSkippingTransitionedEventAttributes(a) => {
            time_skipping::apply_transitioned(state, a, time);
        }
        Attributes::ActivityTaskScheduledEventAttributes(a) => {
            activity::apply_scheduled(state, id, a, time);
        }
        Attributes::ActivityTaskCancelRequestedEventAttributes(a) => {
            activity::cancel_requested(state, id, a);
        }
        Attributes::ActivityTaskCompletedEventAttributes(a) => {
            state.close_activity(a.scheduled_event_id, Status::Completed, time);
        }
        Attributes::ActivityTaskFailedEventAttributes(a) => {
            state.close_activity(a.scheduled_event_id, Status::Failed, time);
        }
        Attributes::ActivityTaskTimedOutEventAttributes(a) => {
            state.close_activity(a.scheduled_event_id, Status::TimedOut, time);
        }
        Attributes::ActivityTaskCanceledEventAttributes(a) => {
            state.close_activity(a.scheduled_event_id, Status::Canceled, time);
        }
        Attributes::TimerStartedEventAttributes(a) => timer::apply_started(state, id, a, time),
        Attributes::TimerFiredEventAttributes(a) => {
            timer::apply_ended(state, &a.timer_id, a.started_event_id);
        }
        Attributes::TimerCanceledEventAttributes(a) => {
            timer::apply_ended(state, &a.timer_id, a.started_event_id);
        }
        Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
            child::apply_initiated(state, id, a);
        }
        Attributes::ChildWorkflowExecutionStartedEventAttributes(a) => {
            child::apply_started(state, id, a);
        }
        Attributes::StartChildWorkflowExecutionFailedEventAttributes(a) => {
            state.children.remove(&a.initiated_event_id);
        }
        Attributes::ChildWorkflowExecutionCompletedEventAttributes(a) => {
            state.children.remove(&a.initiated_event_id);
        }
        Attributes::ChildWorkflowExecutionFailedEventAttributes(a) => {
            state.children.remove(&a.initiated_event_id);
        }
        Attributes::ChildWorkflowExecutionCanceledEventAttributes(a) => {
            state.children.remove(&a.initiated_event_id);
        }
        Attributes::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
            state.children.remove(&a.initiated_event_id);
        }
        Attributes::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
            state.children.remove(&a.initiated_event_id);
        }
        Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => {
            external::signal_initiated(state, id, a);
        }
        Attributes::ExternalWorkflowExecutionSignaledEventAttributes(a) => {
            state.external_signals.remove(&a.initiated_event_id);
        }
        Attributes::SignalExternalWorkflowExecutionFailedEventAttributes(a) => {
            state.external_signals.remove(&a.initiated_event_id);
        }
        Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a) => {
            external::cancel_initiated(state, id, a);
        }
        Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => {
            state.external_cancels.remove(&a.initiated_event_id);
        }
        Attributes::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => {
            state.external_cancels.remove(&a.initiated_event_id);
        }
        Attributes::NexusOperationScheduledEventAttributes(a) => {
            state.nexus.insert(id, Operation::from_scheduled_event(id, time, a));
        }
        Attributes::NexusOperationStartedEventAttributes(a) => {
            if let Some(operation) = state.nexus.get_mut(&a.scheduled_event_id) {
                operation.apply_started(time, &a.operation_token);
            }
        }
        Attributes::NexusOperationCancelRequestedEventAttributes(a) => {
            nexus::cancel_requested(state, id, a);
        }
        Attributes::NexusOperationCancelRequestCompletedEventAttributes(a) => {
            nexus::cancel_request_ended(state, a.scheduled_event_id, time, None);
        }
        Attributes::NexusOperationCancelRequestFailedEventAttributes(a) => {
            nexus::cancel_request_ended(state, a.scheduled_event_id, time, a.failure.as_ref());
        }
        Attributes::NexusOperationCompletedEventAttributes(a) => {
            state.close_operation(a.scheduled_event_id, Status::Completed, time, None);
        }
        Attributes::NexusOperationFailedEventAttributes(a) => {
            let failure = a.failure.as_ref();
            state.close_operation(a.scheduled_event_id, Status::Failed, time, failure);
        }
        Attributes::NexusOperationCanceledEventAttributes(a) => {
            let failure = a.failure.as_ref();
            state.close_operation(a.scheduled_event_id, Status::Canceled, time, failure);
        }
        Attributes::NexusOperationTimedOutEventAttributes(a) => {
            let failure = a.failure.as_ref();
            state.close_operation(a.scheduled_event_id, Status::TimedOut, time, failure);
        }
        Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(a) => {
            update::apply_admitted(state, a, time);
        }
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
            update::apply_accepted(state, id, a, time);
        }
        Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
            update::apply_completed(state, id, a);
        }
        _ => {}
    }
    if let Some(status) = closing_status(event.event_type()) {
        state.info.status = status as i32;
        state.info.close_time = Some(time);
        // Pending items stay: the Temporal server also shows them for a closed run.
    }
}

/// The run's status after an event of this type. None if the event does not close the run.
#[must_use]
pub fn closing_status(kind: EventType) -> Option<Status> {
    Some(match kind {
        EventType::WorkflowExecutionCompleted => Status::Completed,
        EventType::WorkflowExecutionFailed => Status::Failed,
        EventType::WorkflowExecutionCanceled => Status::Canceled,
        EventType::WorkflowExecutionTerminated => Status::Terminated,
        EventType::WorkflowExecutionTimedOut => Status::TimedOut,
        EventType::WorkflowExecutionContinuedAsNew => Status::ContinuedAsNew,
        _ => return None,
    })
}

/// Applies the next event of a stored history.
pub(crate) fn apply_stored(state: &mut State, event: &HistoryEvent) {
    apply(state, event);
    state.info.next_event_id = event.event_id + 1;
    state.info.last_task_id = event.task_id;
}

/// Rebuilds the state from a history. `held` are the buffered events, which wait for the current workflow task to end.
#[must_use]
pub fn replay<'a>(
    events: impl IntoIterator<Item = &'a HistoryEvent>,
    held: impl IntoIterator<Item = &'a HistoryEvent>,
) -> State {
    let mut state = State::default();
    for event in events {
        apply_stored(&mut state, event);
    }
    for event in held {
        apply(&mut state, event);
    }
    state
}

impl State {
    /// Closes a standalone execution when its activity or operation closes.
    fn close_standalone(&mut self, status: Status, time: Time) {
        self.info.status = status as i32;
        self.info.close_time = Some(time);
    }
}
