//! Checks task queues: no task waits while a poll waits on the same queue, even if the queue is divided.

use std::time::Duration;

use everspan_proto::{
    enums::EventType,
    history::{HistoryEvent, history_event::Attributes},
    taskqueue::TaskQueue,
};
use everspan_types::{QueueKey, TaskKind, Time};

use crate::{
    histories::{Histories, Run, time},
    record::{
        Observations,
        tasks::{LongPoll, MATCHED_AFTER},
    },
    setup::NAMESPACE,
};

/// Grace period after the faults, in which tasks may still wait.
const FOUND_AFTER: Duration = Duration::from_secs(20);

/// Adds all violations to `wrong`.
pub(crate) fn check(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    // A history does not show how long a task waited for a place.
    let Some(calm_since) = record.calm_since.filter(|_| !record.places.has_limits()) else {
        return;
    };
    let calm = calm_since + FOUND_AFTER;
    for run in histories.runs.values() {
        // Tasks of a paused run wait until a client unpauses it.
        let is_paused = |e: &HistoryEvent| e.event_type() == EventType::WorkflowExecutionPaused;
        if run.events.iter().any(is_paused) || record.reset_activities.contains(&run.workflow_id) {
            continue;
        }
        for (event, queue, from, until) in waits(run) {
            let beside = |poll: &&LongPoll| {
                let (begin, end) = (from.max(poll.from).max(calm), until.min(poll.until));
                poll.queue == queue && end.since(begin) > MATCHED_AFTER
            };
            if let Some(poll) = record.long_polls.iter().find(beside) {
                wrong.push(format!(
                    "run {}: the task of event {event} waited from {from:?} to {until:?}, beside a poll \
                     that waited from {:?} to {:?}",
                    run.id, poll.from, poll.until
                ));
            }
        }
    }
}

fn key(kind: TaskKind, queue: Option<&TaskQueue>) -> QueueKey {
    let name = queue.map(|queue| queue.name.clone()).unwrap_or_default();
    QueueKey { namespace: NAMESPACE, kind, name }
}

/// Tasks of a run that a worker took at the first attempt: event, queue, and when the wait began and ended.
fn waits(run: &Run) -> Vec<(i64, QueueKey, Time, Time)> {
    let event = |id: i64| run.events.iter().find(|event| event.event_id == id);
    let found = run.events.iter().filter_map(|started| {
        let (scheduled, kind) = match started.attributes.as_ref()? {
            Attributes::WorkflowTaskStartedEventAttributes(a) => {
                (event(a.scheduled_event_id)?, TaskKind::Workflow)
            }
            Attributes::ActivityTaskStartedEventAttributes(a) if a.attempt == 1 => {
                (event(a.scheduled_event_id)?, TaskKind::Activity)
            }
            _ => return None,
        };
        let queue = match scheduled.attributes.as_ref()? {
            Attributes::WorkflowTaskScheduledEventAttributes(a) if a.attempt == 1 => &a.task_queue,
            Attributes::ActivityTaskScheduledEventAttributes(a) => &a.task_queue,
            _ => return None,
        };
        Some((scheduled.event_id, key(kind, queue.as_ref()), time(scheduled), time(started)))
    });
    found.collect()
}
