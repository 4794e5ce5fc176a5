//! Tasks that workers are running or are about to take. A test server does not skip time while there are any.

use std::{collections::BTreeMap, time::Duration};

use everspan_types::Time;

use crate::state::{State, nexus::Phase, permits::WORKFLOW};

/// How long a waiting task counts as about to start. After that, it is assumed to have no worker, and a test expects
/// its timeouts soon. A retried workflow task also counts only this long, since SDKs hold such tasks until they time
/// out.
pub const TASK_PICKUP_WINDOW: Duration = Duration::from_secs(5);

/// The tasks in flight of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InFlightTasks {
    /// Task queues of started activities, by scheduled event ID and stamp.
    pub started: BTreeMap<(i64, u32), String>,
    /// Task queues of waiting activities, with the time of the latest offer.
    pub offered: BTreeMap<String, Time>,
    /// When the run's other tasks stop counting as in flight, unless the run changes. In the past if there are none.
    pub until: Time,
}

impl InFlightTasks {
    /// Collects the tasks in flight from the state of a run.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let callbacks =
            state.deliveries.values().filter_map(|delivery| match delivery.request.phase {
                Phase::Taken { .. } => Some(Time::MAX),
                Phase::Offered { since, .. } => Some(since + TASK_PICKUP_WINDOW),
                _ => None,
            });
        let callbacks = callbacks.max().unwrap_or_default();
        if !state.is_running() {
            return Self { until: callbacks, ..Self::default() };
        }
        let soon = |since: Time| state.wall_clock(since) + TASK_PICKUP_WINDOW;
        // A waiter's permit may be on its way, so its task counts from when it is due.
        let due = |owner, at| state.admitted_time(owner, at).unwrap_or(state.wall_clock(at));
        let task = state.info.workflow_task.as_ref().and_then(|task| match task.started_time {
            Some(_) if task.attempt == 1 => Some(Time::MAX),
            Some(since) => Some(soon(since)),
            None => (!state.is_paused())
                .then(|| due(WORKFLOW, task.scheduled_time) + TASK_PICKUP_WINDOW),
        });
        let requests =
            state.nexus.values().filter_map(|operation| match operation.request()?.phase {
                Phase::Taken { .. } => Some(Time::MAX),
                Phase::Offered { since, .. } => Some(soon(since)),
                _ => None,
            });
        let until = task.into_iter().chain(requests).max().unwrap_or_default().max(callbacks);
        let mut all = Self { until, ..Self::default() };
        for (event, activity) in state.activities.iter() {
            let queue = &activity.task_queue;
            if let Some(started) = &activity.started {
                all.started.insert((*event, started.stamp), queue.clone());
            } else if activity.is_offered() {
                let since = due(*event, activity.attempt_scheduled_time);
                let last = all.offered.entry(queue.clone()).or_default();
                *last = since.max(*last);
            }
        }
        all
    }
}
