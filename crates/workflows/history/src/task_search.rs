//! Defines the first and the last workflow task for commands, jobs and the web UI.

use everspan_proto::{enums::EventType, history::HistoryEvent};

/// A search for the first completed workflow task, or for the last one if the pages come in reverse.
#[derive(Clone, Debug, Default)]
pub struct TaskSearch {
    /// The event after the earliest scheduled task. It may not exist yet.
    after_scheduled: Option<i64>,
    last_event: i64,
}

impl TaskSearch {
    /// Inspects the next page. Returns the event that completed a task, if it has one.
    pub fn find(&mut self, events: &[HistoryEvent]) -> Option<i64> {
        for event in events {
            self.last_event = self.last_event.max(event.event_id);
            match event.event_type() {
                EventType::WorkflowTaskCompleted => return Some(event.event_id),
                EventType::WorkflowTaskScheduled => {
                    let earlier = self.after_scheduled.unwrap_or(i64::MAX);
                    self.after_scheduled = Some(earlier.min(event.event_id + 1));
                }
                _ => {}
            }
        }
        None
    }

    /// The point if no task was completed: the event after the earliest scheduled one, if that exists.
    pub fn fallback(&self) -> Option<i64> {
        self.after_scheduled.filter(|id| *id <= self.last_event)
    }
}
