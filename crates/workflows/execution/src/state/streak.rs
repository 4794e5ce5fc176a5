//! Consecutive failures: when they began, and how many there were. Only a run that fails has such rows.

use std::collections::BTreeMap;

use everspan_proto::{
    enums::TimeoutType,
    failure::{Failure, failure::FailureInfo},
};
use everspan_types::{
    Time,
    failure::{headline, is_benign},
};
use serde::{Deserialize, Serialize};

use super::{
    Activity, State,
    problems::{HARMLESS, Problem},
};
use crate::convert::camel;

/// The key under which a run records the consecutive failures of its workflow tasks. The records of activities and
/// updates are keyed by event ID, and no event has this ID.
const WORKFLOW_TASKS: i64 = 0;

/// A series of consecutive failures of one activity or of a run's workflow tasks, or of starts that a schedule skipped
/// while one workflow ran. The same record also marks when an open update first caused another update to be rejected.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Streak {
    /// Time of the first failure or skip, by the run's clock.
    pub since: Time,
    pub count: u32,
    /// The last failure that a worker reported for a workflow task. It is kept because SDKs let later attempts time out
    /// without a report.
    pub summary: String,
}

impl State {
    /// The failures of workflow tasks since the last completed one.
    pub(crate) fn code_streak(&self) -> Option<&Streak> {
        self.streaks.get(&WORKFLOW_TASKS)
    }

    /// Records a failed workflow task. Call it before the run forgets its sticky queue.
    pub(crate) fn record_task_failure(
        &mut self,
        now: Time,
        problem: Problem,
        failure: Option<&Failure>,
    ) {
        let summary = match problem {
            _ if HARMLESS.contains(&problem) => return,
            Problem::TimedOut(_) => None,
            Problem::Failed(cause) => Some(match failure.map(summary) {
                Some(text) if !text.is_empty() => text,
                _ => camel(cause.as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_"),
            }),
        };
        let first = || Streak { since: now, ..Streak::default() };
        let mut streak = self.code_streak().cloned().unwrap_or_else(first);
        // A worker's cache may be at fault. The next attempt replays the history, and counts.
        streak.count = streak.count.saturating_add(u32::from(self.info.sticky.is_none()));
        streak.summary = summary.unwrap_or(streak.summary);
        self.streaks.insert(WORKFLOW_TASKS, streak);
    }

    /// Clears the record of consecutive workflow task failures.
    pub(crate) fn end_code_streak(&mut self) {
        if self.code_streak().is_some() {
            self.streaks.remove(&WORKFLOW_TASKS);
        }
    }

    /// The start time and the length of an activity's current series of failures. A benign failure does not count, and
    /// ends the series.
    pub(crate) fn activity_streak(&self, activity: &Activity) -> Option<(Time, u32)> {
        let failure = activity.last_failure.as_ref().filter(|_| activity.attempt > 1)?;
        match self.streaks.get(&activity.scheduled_event_id) {
            Some(streak) => (streak.count > 0).then_some((streak.since, streak.count)),
            None if is_benign(failure) => None,
            // It failed under an earlier release, or on another server.
            None => Some((activity.scheduled_time, activity.attempt.unsigned_abs() - 1)),
        }
    }

    /// Records a failed attempt that will be retried. Call it before the activity's attempt number advances.
    pub(crate) fn record_attempt_failure(&mut self, now: Time, event: i64, failure: &Failure) {
        let Some(activity) = self.activities.get(&event) else { return };
        let (since, count) = self.activity_streak(activity).unwrap_or((now, 0));
        // The stored failure may lose its category, so an empty streak stands for a benign one.
        let streak = match is_benign(failure) {
            true => Streak::default(),
            false => Streak { since, count: count.saturating_add(1), summary: String::new() },
        };
        if self.streaks.get(&event) != Some(&streak) {
            self.streaks.insert(event, streak);
        }
    }

    /// The open updates that have blocked another update: for each, its accepted event ID and when it first blocked
    /// one.
    pub(crate) fn blocking_updates(&self) -> impl Iterator<Item = (i64, Time)> {
        let open = self.updates.unfinished_values().filter(|update| update.is_open());
        open.filter_map(|u| {
            Some((u.accepted_event_id, self.streaks.get(&u.accepted_event_id)?.since))
        })
    }

    /// Drops the `Streak` records of activities and updates that have closed or were reset, and all such records of a
    /// closed run.
    pub(crate) fn drop_ended_streaks(&mut self) {
        if self.streaks.is_empty() {
            return;
        }
        let updates: BTreeMap<i64, Time> = self.blocking_updates().collect();
        let goes_on = |key: &i64| {
            let is_retried = self.activities.get(key).is_some_and(|activity| activity.attempt > 1);
            self.info.close_time.is_none()
                && (*key == WORKFLOW_TASKS || is_retried || updates.contains_key(key))
        };
        let keys = self.streaks.iter().map(|(key, _)| *key);
        for key in keys.filter(|key| !goes_on(key)).collect::<Vec<_>>() {
            self.streaks.remove(&key);
        }
    }
}

/// A failure in a few words: "KeyError: 'customer'".
pub(crate) fn summary(failure: &Failure) -> String {
    let timeout = match &failure.failure_info {
        Some(FailureInfo::TimeoutFailureInfo(info)) => Some(info.timeout_type()),
        _ => None,
    };
    match timeout {
        Some(TimeoutType::StartToClose) => "its attempts time out".to_owned(),
        Some(TimeoutType::Heartbeat) => "its heartbeats time out".to_owned(),
        _ => headline(failure),
    }
}
