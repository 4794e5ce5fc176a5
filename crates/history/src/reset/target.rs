//! Finds the events that the API's targets of a reset stand for.

use everspan_proto::{enums::EventType, history::HistoryEvent, workflow::ResetPointInfo};
use everspan_types::Time;

/// A search for the first completed workflow task, or for the last one if the pages come in reverse.
#[derive(Debug, Default)]
pub struct TaskSearch {
    /// The point if no task was completed: the event after the earliest scheduled one. It may not exist yet.
    pub fallback: Option<i64>,
    /// The highest event ID so far.
    pub last_event: i64,
}

impl TaskSearch {
    /// Inspects the next page. Returns the event that completed a task, if it has one.
    pub fn find(&mut self, events: &[HistoryEvent]) -> Option<i64> {
        for event in events {
            self.last_event = self.last_event.max(event.event_id);
            match event.event_type() {
                EventType::WorkflowTaskCompleted => return Some(event.event_id),
                EventType::WorkflowTaskScheduled => {
                    self.fallback = Some(self.fallback.unwrap_or(i64::MAX).min(event.event_id + 1));
                }
                _ => {}
            }
        }
        None
    }
}

/// Why the reset point of a build is of no use.
#[derive(Debug, thiserror::Error)]
pub enum BuildPointError {
    #[error("does not exist")]
    Missing,
    #[error("does not allow a reset")]
    NotResettable,
    #[error("has expired")]
    Expired,
    #[error("is in another run")]
    OtherRun,
}

/// The run and the event of the first workflow task that a build completed. `now` is the server's time, if known.
///
/// # Errors
/// If there is no such point to reset to, or if it is outside `only_run`.
pub fn build_point(
    points: Vec<ResetPointInfo>,
    build_id: &str,
    now: Option<Time>,
    only_run: Option<&str>,
) -> Result<(String, i64), BuildPointError> {
    let point = points.into_iter().find(|point| point.build_id == build_id);
    let point = point.ok_or(BuildPointError::Missing)?;
    if !point.resettable {
        return Err(BuildPointError::NotResettable);
    }
    if point.expire_time.zip(now).is_some_and(|(at, now)| Time::from_proto(&at) < now) {
        return Err(BuildPointError::Expired);
    }
    if only_run.is_some_and(|run| run != point.run_id) {
        return Err(BuildPointError::OtherRun);
    }
    Ok((point.run_id, point.first_workflow_task_completed_id))
}
