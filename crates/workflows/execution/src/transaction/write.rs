//! Writes events, or buffers them while a worker has a workflow task.

use std::collections::HashMap;

use everspan_proto::{
    common::Link,
    enums::EventType,
    history::{HistoryEvent, history_event::Attributes},
    sdk::UserMetadata,
};
use prost::Message as _;

use super::Transaction;
use crate::{fold, state::BufferedEvent};

impl Transaction<'_> {
    /// Returns an event that this change wrote.
    pub(crate) fn written_event(&self, event_id: i64) -> Option<&HistoryEvent> {
        let first = self.events.first()?.event_id;
        self.events.get(usize::try_from(event_id - first).ok()?)
    }

    fn event(&self, kind: EventType, attributes: Attributes) -> HistoryEvent {
        HistoryEvent {
            event_time: Some(self.ctx.now.to_proto()),
            event_type: kind as i32,
            attributes: Some(attributes),
            ..HistoryEvent::default()
        }
    }

    /// Writes an event that comes from a command, a workflow task or a close.
    pub(crate) fn write(&mut self, kind: EventType, attributes: Attributes) -> i64 {
        let event = self.event(kind, attributes);
        self.write_event(event)
    }

    /// Same as [`Self::write`], with a summary from the command or call.
    pub(crate) fn write_with(
        &mut self,
        kind: EventType,
        attributes: Attributes,
        user_metadata: Option<UserMetadata>,
    ) -> i64 {
        let mut event = self.event(kind, attributes);
        event.user_metadata = user_metadata;
        self.write_event(event)
    }

    /// Same as [`Self::write`], with links from the call.
    pub(crate) fn write_linked(
        &mut self,
        kind: EventType,
        attributes: Attributes,
        links: Vec<Link>,
    ) -> i64 {
        let event = self.event(kind, attributes);
        self.write_event(HistoryEvent { links, ..event })
    }

    pub(crate) fn write_event(&mut self, mut event: HistoryEvent) -> i64 {
        self.attribute(&mut event);
        event.event_id = self.state.info.next_event_id;
        fold::apply(self.state, &event);
        self.number(event)
    }

    /// Sets the event's principal to the authenticated caller, if there is one.
    fn attribute(&self, event: &mut HistoryEvent) {
        if let Some(principal) = self.ctx.principal {
            event.principal = Some(principal.to_proto());
        }
    }

    /// Assigns the next ID to an event that was already applied to the state, and appends it. Returns the ID.
    fn number(&mut self, mut event: HistoryEvent) -> i64 {
        let id = self.state.info.next_event_id;
        event.event_id = id;
        event.task_id = self.next_task_id();
        self.state.info.next_event_id = id + 1;
        self.state.info.last_task_id = event.task_id;
        self.events.push(event);
        id
    }

    /// The `task_id` of the next event. The Temporal server counts the events of a shard. Here the ID follows
    /// the clock, in microseconds, and always ascends within a chain of runs.
    pub(crate) fn next_task_id(&self) -> i64 {
        let micros = i64::try_from(self.ctx.now.as_nanos() / 1_000).unwrap_or(i64::MAX);
        micros.max(self.state.info.last_task_id.saturating_add(1))
    }

    /// Applies and buffers an event from outside the workflow. It enters the history once no workflow task is running,
    /// because a worker responds to the history that it was given.
    pub(crate) fn hold(&mut self, kind: EventType, attributes: Attributes) {
        let event = self.event(kind, attributes);
        self.hold_event(event);
    }

    pub(crate) fn hold_event(&mut self, mut event: HistoryEvent) {
        self.attribute(&mut event);
        fold::apply(self.state, &event);
        self.state.info.buffered_bytes += event.encoded_len();
        let n = self.state.buffered.last_key().map_or(0, |n| n + 1);
        self.state.buffered.insert(n, BufferedEvent(event));
    }

    /// Writes the buffered events in order of arrival. Closes of activities and children come last, so that
    /// each follows its start.
    pub(crate) fn flush_buffer(&mut self) {
        if self.state.buffered.is_empty() {
            return;
        }
        let mut order: Vec<_> =
            self.state.buffered.iter().map(|(n, event)| (is_close(&event.0), *n)).collect();
        order.sort_unstable();
        self.state.info.buffered_bytes = 0;
        let mut started: HashMap<i64, i64> = HashMap::new();
        for (_, n) in order {
            let Some(BufferedEvent(mut event)) = self.state.buffered.remove(&n) else { continue };
            if let Some((scheduled, id)) = close_ids(&mut event)
                && let Some(started_id) = started.get(&scheduled)
            {
                *id = *started_id;
            }
            let scheduled = match &event.attributes {
                Some(Attributes::ActivityTaskStartedEventAttributes(a)) => {
                    Some(a.scheduled_event_id)
                }
                Some(Attributes::ChildWorkflowExecutionStartedEventAttributes(a)) => {
                    Some(a.initiated_event_id)
                }
                _ => None,
            };
            let id = self.number(event);
            if let Some(event) = self.events.last() {
                fold::record_event_id(self.state, event);
            }
            if let Some(scheduled) = scheduled {
                started.insert(scheduled, id);
                if let Some(child) = self.state.children.get_mut(&scheduled) {
                    child.started_event_id = id;
                }
            }
        }
    }

    /// Like [`Self::hold`], for an event that workers may ignore.
    pub(crate) fn hold_ignorable(&mut self, kind: EventType, attributes: Attributes) {
        self.hold_event(HistoryEvent {
            event_time: Some(self.ctx.now.to_proto()),
            event_type: kind as i32,
            worker_may_ignore: true,
            attributes: Some(attributes),
            ..HistoryEvent::default()
        });
    }
}

/// True if the event closes an activity, a child or a Nexus operation.
pub(crate) fn is_close(event: &HistoryEvent) -> bool {
    matches!(
        event.event_type(),
        EventType::ActivityTaskCompleted
            | EventType::ActivityTaskFailed
            | EventType::ActivityTaskTimedOut
            | EventType::ActivityTaskCanceled
            | EventType::ChildWorkflowExecutionCompleted
            | EventType::ChildWorkflowExecutionFailed
            | EventType::ChildWorkflowExecutionTimedOut
            | EventType::ChildWorkflowExecutionCanceled
            | EventType::ChildWorkflowExecutionTerminated
            | EventType::NexusOperationCompleted
            | EventType::NexusOperationFailed
            | EventType::NexusOperationCanceled
            | EventType::NexusOperationTimedOut
    )
}

/// For an event that closes an activity or a child: its scheduled or initiated event ID, and its started event ID field
/// to fill in.
fn close_ids(event: &mut HistoryEvent) -> Option<(i64, &mut i64)> {
    match event.attributes.as_mut()? {
        Attributes::ActivityTaskCompletedEventAttributes(a) => {
            Some((a.scheduled_event_id, &mut a.started_event_id))
        }
        Attributes::ActivityTaskFailedEventAttributes(a) => {
            Some((a.scheduled_event_id, &mut a.started_event_id))
        }
        Attributes::ActivityTaskTimedOutEventAttributes(a) => {
            Some((a.scheduled_event_id, &mut a.started_event_id))
        }
        Attributes::ActivityTaskCanceledEventAttributes(a) => {
            Some((a.scheduled_event_id, &mut a.started_event_id))
        }
        Attributes::ChildWorkflowExecutionCompletedEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        Attributes::ChildWorkflowExecutionFailedEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        Attributes::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        Attributes::ChildWorkflowExecutionCanceledEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        Attributes::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        _ => None,
    }
}
