//! The rule for what keeps failing, and the search attribute `EverspanReportedProblems`. With it, lists and new leaders
//! find the runs that may be stuck. The Temporal server has no such attribute, so only filters know it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_proto::{
    common::SearchAttributes,
    failure::{Failure, failure::FailureInfo},
};
use everspan_types::{
    Limits, Time,
    failure::{self, FailureRecord},
};

use super::{
    Activity, State, Streak,
    nexus::{Operation, Phase, UNANSWERED},
};
use crate::convert::{json_string, keyword_list};

/// Name of the search attribute.
pub const ATTRIBUTE: &str = "EverspanReportedProblems";
/// The value of runs with an activity that keeps failing.
pub const CATEGORY: &str = "category=ActivityFailed";
/// The value of runs whose workflow code fails.
pub const CODE: &str = "category=WorkflowCodeFailed";
/// The value of runs with a Nexus operation that keeps failing.
pub const OPERATIONS: &str = "category=NexusOperationFailed";
/// The value of runs with an attempt that has run for long. They are stuck only if its worker is gone.
pub const LONG_ATTEMPTS: &str = "category=LongAttempt";
/// The value of runs that refuse updates, since too many of theirs do not complete.
pub const UPDATES: &str = "category=UpdatesBlocked";
/// The value of schedules that skip starts behind a workflow.
pub const SKIPS: &str = "category=ScheduleSkips";
/// The value of runs whose history is near a limit.
pub const NEAR_LIMIT: &str = "category=NearLimit";
/// Start of the values that name a type of activity.
pub const TYPE: &str = "activityType=";
/// Start of the values that name a Nexus operation.
pub const OPERATION: &str = "operation=";
/// Start of the values that name the worker of a long attempt.
pub const WORKER: &str = "worker=";
/// Most values of each of these three sorts.
const NAMES_MAX: usize = 50;
/// Start of the values with the cause of an error: one for each type, each operation and the code.
pub const ERROR: &str = "error=";
/// Failures in a row that count however quickly they come.
const FAILURES_MAX: u32 = 5;
/// How long two to four failures in a row must hold a run up to count.
const FAILING_TIME_THRESHOLD: Duration = Duration::from_secs(10);
/// How long an attempt must send heartbeats at least to outweigh the failures before it.
const RECOVERY_TIME_MIN: Duration = Duration::from_secs(30);

/// True if the running attempt has sent heartbeats for twice the average time between the failures.
fn has_recovered(activity: &Activity, failures: u32, lost: Duration) -> bool {
    let (Some(started), Some(heartbeat)) = (&activity.started, activity.last_heartbeat_time) else {
        return false;
    };
    heartbeat.since(started.time) >= RECOVERY_TIME_MIN.max(lost.saturating_mul(2) / failures.max(1))
}

/// True if this many failures in a row are more than a hiccup. `lost` is the time that they cost.
fn is_lasting(failures: u32, lost: Duration) -> bool {
    failures >= FAILURES_MAX || failures >= 2 && lost >= FAILING_TIME_THRESHOLD
}

impl Operation {
    /// Its service and its name.
    pub(crate) fn full_name(&self) -> String {
        format!("{}.{}", self.service, self.operation)
    }

    /// Since when its current request keeps failing, if it does.
    pub(crate) fn failing_since(&self) -> Option<Time> {
        let request = self.request()?;
        let failure = request.last_failure.as_ref()?;
        let cancel = self.cancel.as_ref().and_then(|cancel| cancel.requested_time);
        let since = cancel.filter(|_| self.started_time.is_some()).unwrap_or(self.scheduled_time);
        let lost = request.last_attempt_complete_time.unwrap_or(since).since(since);
        // A request that an open circuit breaker holds back makes no attempts.
        let is_blocked = matches!(&failure.failure_info,
            Some(FailureInfo::ApplicationFailureInfo(info)) if info.r#type == UNANSWERED);
        let is_open = !matches!(request.phase, Phase::Succeeded | Phase::Failed);
        (is_open && (is_blocked || is_lasting(request.attempt.unsigned_abs(), lost)))
            .then_some(since)
    }
}

impl State {
    /// True if the run is open and not paused. Others are never stuck.
    pub(crate) fn is_active(&self) -> bool {
        self.is_running() && !self.is_paused()
    }

    /// Since when an activity keeps failing, if it does and is not paused.
    pub(crate) fn failing_since(&self, activity: &Activity) -> Option<Time> {
        let (since, failures) = self.activity_streak(activity)?;
        // The time between a waiter's failures may have passed in the queue.
        let is_waiter = self.awaited_permit(activity.scheduled_event_id).is_some();
        let lost =
            if is_waiter { Duration::ZERO } else { activity.attempt_scheduled_time.since(since) };
        let is_failing = is_lasting(failures, lost) && !has_recovered(activity, failures, lost);
        (activity.paused.is_none() && is_failing).then_some(since)
    }

    /// True if the workflow's code fails. One failure that a worker reports is enough, since code is deterministic. One
    /// timeout is not: a worker may have stopped.
    pub(crate) fn is_code_failing(&self) -> bool {
        let is_failing = |s: &Streak| s.count >= if s.summary.is_empty() { 2 } else { 1 };
        self.code_streak().is_some_and(is_failing) || self.reports_faulty_code()
    }

    /// The types of the activities that keep failing, each with the cause of the first one's error.
    pub(crate) fn activity_causes(&self) -> BTreeMap<String, String> {
        let failing = self.activities.values().filter(|a| self.failing_since(a).is_some());
        first_causes(
            failing.filter_map(|a| Some((a.activity_type.as_str(), a.last_failure.as_ref()?))),
        )
    }

    /// The same for Nexus operations.
    pub(crate) fn operation_causes(&self) -> BTreeMap<String, String> {
        let failing = self.nexus.values().filter(|o| o.failing_since().is_some());
        first_causes(
            failing.filter_map(|o| Some((o.full_name(), o.request()?.last_failure.as_ref()?))),
        )
    }

    /// The cause of the error in the workflow's code, if that fails.
    pub(crate) fn code_cause(&self) -> Option<String> {
        self.is_code_failing().then(|| {
            let summary = self.code_streak().map(|streak| streak.summary.as_str());
            failure::cause_of("", "", summary.or_else(|| self.reported_cause()).unwrap_or(""))
        })
    }

    /// True if the attribute has this value.
    #[must_use]
    pub fn has_problem(&self, value: &str) -> bool {
        let payload = self.info.search_attributes.indexed_fields.get(ATTRIBUTE);
        let list = payload.and_then(|payload| std::str::from_utf8(&payload.data).ok());
        list.is_some_and(|list| list.contains(&json_string(value)))
    }

    /// Updates the attribute. Call it at the end of each change, before the changed rows are taken. Returns when
    /// the run must wake because an attempt or a block of updates will have lasted for long, by the node's clock.
    pub(crate) fn report_problems(&mut self, now: Time, limits: &Limits) -> Option<Time> {
        let long = limits.unpolled_task_wait_max;
        self.drop_ended_streaks();
        let is_reported = self.info.search_attributes.indexed_fields.contains_key(ATTRIBUTE);
        let long_at = |activity: &Activity| {
            let started = activity.started.as_ref().filter(|_| activity.paused.is_none())?;
            (!started.identity.is_empty()).then(|| started.time + long)
        };
        let is_long = |activity: &Activity| long_at(activity).is_some_and(|at| at <= now);
        let matters = |activity| is_long(activity) || self.failing_since(activity).is_some();
        let is_near_limit =
            limits.near_limit(self.info.next_event_id - 1, self.info.history_bytes).is_some();
        // A run may have thousands of activities. Most changes look only at those that they touched. A run without a
        // wake-up has just used it up, or has no started attempt.
        if !is_reported
            && !is_near_limit
            && self.info.wake_at.is_some()
            && self.streaks.is_empty()
            && !self.activities.changed().any(matters)
            && !self.nexus.changed().any(|operation| operation.failing_since().is_some())
        {
            return self.activities.changed().filter_map(long_at).min().map(|t| self.wall_clock(t));
        }
        let (mut words, mut next) = (Vec::new(), None);
        if self.is_active() {
            let mut add = |category: &str, start: &str, names: BTreeSet<&str>| {
                words.extend((!names.is_empty()).then(|| category.to_owned()));
                words.extend(names.iter().take(NAMES_MAX).map(|name| format!("{start}{name}")));
            };
            let (activities, operations) = (self.activity_causes(), self.operation_causes());
            add(CATEGORY, TYPE, activities.keys().map(String::as_str).collect());
            add(OPERATIONS, OPERATION, operations.keys().map(String::as_str).collect());
            let slow = self.activities.values().filter(|activity| is_long(activity));
            let workers: BTreeSet<&str> = slow.filter_map(worker).collect();
            let is_new = |a: &&Activity| worker(a).is_some_and(|name| !workers.contains(name));
            next = self.activities.values().filter(is_new).filter_map(long_at).min();
            add(LONG_ATTEMPTS, WORKER, workers);
            if self.blocking_updates().count() >= limits.updates_in_flight_max {
                match self.blocking_updates().map(|(_, since)| since + long).max() {
                    Some(at) if at <= now => words.push(UPDATES.to_owned()),
                    at => next = next.into_iter().chain(at).min(),
                }
            }
            let code = self.code_cause();
            words.extend(code.is_some().then(|| CODE.to_owned()));
            let causes = activities.values().chain(operations.values()).chain(&code);
            words.extend(causes.map(|cause| format!("{ERROR}{cause}")));
        }
        words.extend((is_near_limit && self.is_running()).then(|| NEAR_LIMIT.to_owned()));
        self.set_problems(&words);
        next.map(|at| self.wall_clock(at))
    }

    /// Number of starts that a schedule has skipped; 0 for other executions.
    #[must_use]
    pub fn skipped_starts(&self) -> i64 {
        self.schedule.as_ref().map_or(0, |schedule| schedule.progress.skipped)
    }

    /// Updates the streak and the attribute after a change of a schedule. `before` is [`State::skipped_starts`] before
    /// that change.
    pub fn report_skips(&mut self, now: Time, before: i64) {
        let running = self.schedule.as_ref().and_then(|s| s.progress.running.first());
        let number = running.map(|workflow| workflow.number);
        if self.streaks.last_key().is_some_and(|key| Some(*key) != number) {
            self.streaks.clear();
        }
        let more = u32::try_from(self.skipped_starts().saturating_sub(before)).unwrap_or(0);
        if let Some(number) = number.filter(|_| more > 0) {
            let first = || Streak { since: now, ..Streak::default() };
            let mut streak = self.streaks.get(&number).cloned().unwrap_or_else(first);
            streak.count = streak.count.saturating_add(more);
            self.streaks.insert(number, streak);
        }
        let word = (!self.streaks.is_empty()).then(|| SKIPS.to_owned());
        self.set_problems(word.as_slice());
    }

    fn set_problems(&mut self, words: &[String]) {
        let fields = &mut self.info.search_attributes.indexed_fields;
        if words.is_empty() {
            fields.remove(ATTRIBUTE);
        } else {
            fields.insert(ATTRIBUTE.to_owned(), keyword_list(words));
        }
    }

    /// The search attributes that descriptions show.
    pub(crate) fn shown_attributes(&self) -> SearchAttributes {
        let mut shown = self.info.search_attributes.clone();
        // A description has the priority itself.
        for name in super::priority::ATTRIBUTES
            .into_iter()
            .chain([ATTRIBUTE, super::permits::REPLACED_BY])
            .chain(failure::ATTRIBUTES)
        {
            shown.indexed_fields.remove(name);
        }
        self.show_waiters(&mut shown);
        self.show_mode(&mut shown);
        shown
    }
}

/// The cause of the first failure under each name. So a run is in one line for each of its failing steps.
fn first_causes<'a, N: Ord + AsRef<str>>(
    failures: impl Iterator<Item = (N, &'a Failure)>,
) -> BTreeMap<String, String> {
    let mut first = BTreeMap::new();
    for (name, failure) in failures {
        first.entry(name).or_insert(failure);
    }
    let named = first.into_iter().take(NAMES_MAX).map(|(name, failure)| {
        (name.as_ref().to_owned(), FailureRecord::of_step(name.as_ref(), failure).cause)
    });
    named.collect()
}

/// The worker that has an attempt of the activity.
fn worker(activity: &Activity) -> Option<&str> {
    Some(&activity.started.as_ref()?.identity)
}
