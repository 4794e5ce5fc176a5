//! The part of a history before a reset point, reduced to what the new run's state needs.

use std::collections::BTreeMap;

use everspan_proto::history::{HistoryEvent, history_event::Attributes};

use crate::{fold, state::State};

/// Takes the events before a reset point in portions. It keeps no payloads of finished steps, signals or updates, so
/// its memory does not grow with their size.
#[derive(Clone, Debug, Default)]
pub struct ResetPrefix {
    /// The state after the events so far.
    pub(super) state: State,
    /// What [`outline`] keeps of them.
    outlines: Vec<HistoryEvent>,
    /// The requests to other workflows that have no response so far. The new run sends them again.
    requests: BTreeMap<i64, HistoryEvent>,
}

impl ResetPrefix {
    /// Takes all events at once.
    #[must_use]
    pub fn of(events: &[HistoryEvent]) -> Self {
        let mut prefix = Self::default();
        prefix.extend(events);
        prefix
    }

    /// Takes the next events.
    pub fn extend(&mut self, events: &[HistoryEvent]) {
        for event in events {
            fold::apply_stored(&mut self.state, event);
            if self.state.is_unanswered(event.event_id) {
                self.requests.insert(event.event_id, event.clone());
            } else {
                self.outlines.extend(outline(event));
            }
        }
        self.requests.retain(|id, _| self.state.is_unanswered(*id));
    }

    /// The events that were kept, in order.
    pub(super) fn events(&self) -> Vec<&HistoryEvent> {
        let mut events: Vec<_> = self.outlines.iter().chain(self.requests.values()).collect();
        events.sort_by_key(|event| event.event_id);
        events
    }
}

/// An event without its payloads, if [`super::ResetState::new`] reads events of its type.
fn outline(event: &HistoryEvent) -> Option<HistoryEvent> {
    let mut attributes = event.attributes.clone()?;
    match &mut attributes {
        Attributes::WorkflowTaskFailedEventAttributes(a) => a.failure = None,
        Attributes::ActivityTaskStartedEventAttributes(a) => a.last_failure = None,
        Attributes::WorkflowExecutionSignaledEventAttributes(a) => {
            (a.input, a.header) = (None, None);
        }
        Attributes::WorkflowExecutionStartedEventAttributes(_)
        | Attributes::WorkflowTaskScheduledEventAttributes(_)
        | Attributes::WorkflowTaskStartedEventAttributes(_)
        | Attributes::WorkflowTaskCompletedEventAttributes(_)
        | Attributes::WorkflowTaskTimedOutEventAttributes(_)
        | Attributes::WorkflowExecutionPausedEventAttributes(_)
        | Attributes::WorkflowExecutionUnpausedEventAttributes(_) => {}
        _ => return None,
    }
    Some(HistoryEvent {
        event_id: event.event_id,
        event_time: event.event_time,
        event_type: event.event_type,
        attributes: Some(attributes),
        ..HistoryEvent::default()
    })
}
