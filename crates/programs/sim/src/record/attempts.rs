//! The attempts that workers still run after their runs have closed or were deleted. It reads no permits.

use std::collections::BTreeMap;

use everspan_execution::{State, state::Activity};
use everspan_shard::call::Request;
use everspan_types::{Priority, RunId, Time};

/// An attempt, as its open run last had it.
#[derive(Debug)]
pub(super) struct StartedAttempt {
    pub(super) run: RunId,
    pub(super) task_queue: String,
    pub(super) activity_type: String,
    /// Its key at its start.
    pub(super) fairness_key: String,
    /// When an entry first had its activity.
    pub(super) seen: Time,
    workflow_id: String,
    scheduled_event_id: i64,
    attempt: i32,
    start: Option<(Time, u32)>,
    /// Its first timeout, by the clock of its node.
    deadline: Time,
}

/// The started attempts of all runs.
#[derive(Debug, Default)]
pub(crate) struct AttemptLedger {
    started: BTreeMap<RunId, Vec<StartedAttempt>>,
    seen: BTreeMap<(RunId, i64), Time>,
    /// When a call about an activity last reached a shard, by workflow ID.
    called: BTreeMap<String, Time>,
    /// The latest time that the clock of any node has shown.
    clock: Time,
}

impl AttemptLedger {
    pub(crate) fn record_clock(&mut self, shown: Time) {
        self.clock = self.clock.max(shown);
    }

    pub(crate) fn record_call(&mut self, now: Time, request: &Request) {
        if request.call.name().contains("Activity") {
            self.called.insert(request.workflow_id.clone(), now);
        }
    }

    pub(super) fn record_state(&mut self, now: Time, state: &State) {
        let (info, run) = (&state.info, state.info.run_id);
        let started = self.started.entry(run).or_default();
        if !state.is_running() {
            return started.retain(|old| {
                let activity = state.activities.get(&old.scheduled_event_id);
                activity.is_some_and(|a| a.started.is_some() && a.attempt == old.attempt)
            });
        }
        let before = std::mem::take(started);
        for (id, activity) in state.activities.iter() {
            let seen = *self.seen.entry((run, *id)).or_insert(now);
            let priority = Priority::of(activity.priority.as_ref(), info.priority.as_ref());
            let start = activity.started.as_ref().map(|started| (started.time, started.stamp));
            let old = before.iter().find(|old| (old.scheduled_event_id, old.start) == (*id, start));
            started.extend(first_timeout(activity).map(|at| StartedAttempt {
                run,
                task_queue: activity.task_queue.clone(),
                activity_type: activity.activity_type.clone(),
                fairness_key: old.map_or(priority.fairness_key, |old| old.fairness_key.clone()),
                start,
                seen,
                workflow_id: info.workflow_id.clone(),
                scheduled_event_id: *id,
                attempt: activity.attempt,
                deadline: state.wall_clock(at),
            }));
        }
    }

    /// Those that cannot have ended: no clock has reached their timeout, and no call can have been about them.
    pub(super) fn unfinished_attempts(&self) -> impl Iterator<Item = &StartedAttempt> {
        self.started.values().flatten().filter(|attempt| {
            attempt.deadline > self.clock
                && self.called.get(&attempt.workflow_id).is_none_or(|at| *at < attempt.seen)
        })
    }
}

/// None unless a worker has started it.
fn first_timeout(activity: &Activity) -> Option<Time> {
    let started = activity.started.as_ref()?.time;
    let timeouts = [
        (activity.scheduled_time, activity.schedule_to_close),
        (started, activity.start_to_close),
        (started, activity.heartbeat),
    ];
    timeouts.into_iter().filter(|(_, wait)| !wait.is_zero()).map(|(from, wait)| from + wait).min()
}
