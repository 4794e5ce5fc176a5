//! Decides which parts of a run count as persistently failing, and maintains the search attribute
//! `EverspanReportedProblems`. Lists and new shard leaders use it to find runs that may be stuck. The Temporal server
//! has no such attribute, so it is available only in filters.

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
/// Attribute value for runs with an activity that keeps failing.
pub const CATEGORY: &str = "category=ActivityFailed";
/// Attribute value for runs whose workflow code fails.
pub const CODE: &str = "category=WorkflowCodeFailed";
/// Attribute value for runs with a Nexus operation that keeps failing.
pub const OPERATIONS: &str = "category=NexusOperationFailed";
/// Attribute value for runs with a long-running activity attempt. They are stuck only if its worker is gone.
pub const LONG_ATTEMPTS: &str = "category=LongAttempt";
/// Attribute value for runs that reject new updates because too many earlier ones have not completed.
pub const UPDATES: &str = "category=UpdatesBlocked";
/// Attribute value for schedules that skip starts because their last workflow is still running.
pub const SKIPS: &str = "category=ScheduleSkips";
/// Attribute value for runs that are near one of their limits.
pub const NEAR_LIMIT: &str = "category=NearLimit";
/// Prefix of the attribute values that name a failing activity type.
pub const TYPE: &str = "activityType=";
/// Prefix of the attribute values that name a failing Nexus operation.
pub const OPERATION: &str = "operation=";
/// Prefix of the attribute values that name the worker of a long-running attempt.
pub const WORKER: &str = "worker=";
/// Maximum number of activity types in the attribute, and likewise of operations and of workers.
const NAMES_MAX: usize = 50;
/// Prefix of the attribute values that give the cause of an error. There is one such value for each failing activity
/// type, for each failing Nexus operation, and for failing workflow code.
pub const ERROR: &str = "error=";
/// Number of consecutive failures that counts as persistent, however quickly they occur.
const FAILURES_MAX: u32 = 5;
/// Two to four consecutive failures count as persistent once they have delayed the run this long.
const FAILING_TIME_THRESHOLD: Duration = Duration::from_secs(10);
/// Minimum time for which an attempt must send heartbeats before its activity counts as recovered.
const RECOVERY_TIME_MIN: Duration = Duration::from_secs(30);

/// A run with more activities is reviewed as a whole only once in [`REVIEW_INTERVAL`]. Otherwise the cost of a fan-out
/// would grow with its square.
const REVIEWED_AT_ONCE_MAX: usize = 64;
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a change has looked at all of a run's activities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Review {
    /// Those that it touched were enough.
    #[default]
    Unneeded,
    /// The run is woken for that within a second. Until then, summaries of its activities may be outdated.
    Deferred,
    Done,
}

/// The review in a run's last change, and when its last whole one was. It is not stored, and takes no part in
/// comparisons.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastReview {
    outcome: Review,
    done_at: Option<Time>,
}

impl PartialEq for LastReview {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// True if the running attempt has sent heartbeats for twice the average time between the failures.
fn has_recovered(activity: &Activity, failures: u32, lost: Duration) -> bool {
    let (Some(started), Some(heartbeat)) = (&activity.started, activity.last_heartbeat_time) else {
        return false;
    };
    heartbeat.since(started.time) >= RECOVERY_TIME_MIN.max(lost.saturating_mul(2) / failures.max(1))
}

/// True if this many consecutive failures count as persistent. `lost` is the time that they cost.
fn is_lasting(failures: u32, lost: Duration) -> bool {
    failures >= FAILURES_MAX || failures >= 2 && lost >= FAILING_TIME_THRESHOLD
}

impl Operation {
    /// The operation's name in the form `service.operation`.
    pub(crate) fn full_name(&self) -> String {
        format!("{}.{}", self.service, self.operation)
    }

    /// When the operation's current request began to fail. None unless it fails persistently.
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
    /// True if the run is open and not paused. Only such runs can be stuck.
    pub(crate) fn is_active(&self) -> bool {
        self.is_running() && !self.is_paused()
    }

    /// When an activity began to fail. None unless it fails persistently and is not paused.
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

    /// Maps each persistently failing activity type to the error cause of the first such activity.
    pub(crate) fn activity_causes(&self) -> BTreeMap<String, String> {
        let failing = self.activities.values().filter(|a| self.failing_since(a).is_some());
        first_causes(
            failing.filter_map(|a| Some((a.activity_type.as_str(), a.last_failure.as_ref()?))),
        )
    }

    /// Maps each persistently failing Nexus operation name to the error cause of the first such operation.
    pub(crate) fn operation_causes(&self) -> BTreeMap<String, String> {
        let failing = self.nexus.values().filter(|o| o.failing_since().is_some());
        first_causes(
            failing.filter_map(|o| Some((o.full_name(), o.request()?.last_failure.as_ref()?))),
        )
    }

    /// The error cause of the workflow's code. None unless the code is failing.
    pub(crate) fn code_cause(&self) -> Option<String> {
        self.is_code_failing().then(|| {
            let summary = self.code_streak().map(|streak| streak.summary.as_str());
            failure::cause_of("", "", summary.or_else(|| self.reported_cause()).unwrap_or(""))
        })
    }

    /// True if [`ATTRIBUTE`] contains this value.
    #[must_use]
    pub fn has_problem(&self, value: &str) -> bool {
        let payload = self.info.search_attributes.indexed_fields.get(ATTRIBUTE);
        let list = payload.and_then(|payload| std::str::from_utf8(&payload.data).ok());
        list.is_some_and(|list| list.contains(&json_string(value)))
    }

    /// Whether the last change has looked at all of the run's activities.
    #[must_use]
    pub fn review(&self) -> Review {
        self.last_review.outcome
    }

    /// Updates [`ATTRIBUTE`]. Call it at the end of each change, before the state is encoded. Returns the time, by the
    /// node's clock, at which a running attempt or blocked updates will have lasted long enough to report, so that the
    /// run can be woken then.
    pub(crate) fn report_problems(&mut self, now: Time, limits: &Limits) -> Option<Time> {
        let long = limits.unpolled_task_wait_max;
        let is_large = self.activities.len() > REVIEWED_AT_ONCE_MAX && self.is_active();
        let next_review = self.last_review.done_at.map(|at| at + REVIEW_INTERVAL);
        let deferred_until = next_review.filter(|at| is_large && now < *at);
        if deferred_until.is_none() {
            self.drop_ended_streaks();
        }
        self.last_review.outcome = Review::Unneeded;
        let is_reported = self.info.search_attributes.indexed_fields.contains_key(ATTRIBUTE);
        let long_at = |activity: &Activity| {
            let started = activity.started.as_ref().filter(|_| activity.paused.is_none())?;
            (!started.identity.is_empty()).then(|| started.time + long)
        };
        let is_long = |activity: &Activity| long_at(activity).is_some_and(|at| at <= now);
        let matters = |activity| is_long(activity) || self.failing_since(activity).is_some();
        let is_near_limit = limits.near_limit(&self.sizes()).is_some();
        // A run may have thousands of activities. Most changes look only at those that they touched. A run without a
        // wake-up has just used it up, or has no started attempt.
        if !is_reported
            && !is_near_limit
            && self.info.wake_at.is_some()
            && self.streaks.is_empty()
            && !(is_large && self.permits.touched_keys().next().is_some())
            && !self.activities.changed_values().any(matters)
            && !self.nexus.changed_values().any(|operation| operation.failing_since().is_some())
        {
            return self
                .activities
                .changed_values()
                .filter_map(long_at)
                .min()
                .map(|t| self.wall_clock(t));
        }
        if let Some(at) = deferred_until {
            self.last_review.outcome = Review::Deferred;
            return Some(self.wall_clock(at));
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
        self.last_review = LastReview { outcome: Review::Done, done_at: Some(now) };
        next.map(|at| self.wall_clock(at))
    }

    /// Number of starts that a schedule has skipped; 0 for other executions.
    #[must_use]
    pub fn skipped_starts(&self) -> i64 {
        self.schedule.as_ref().map_or(0, |schedule| schedule.progress.skipped)
    }

    /// Updates a schedule's count of consecutive skipped starts and [`ATTRIBUTE`] after a change. `before` is
    /// [`State::skipped_starts`] before that change.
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

/// Maps each name to the cause of its first failure, so that a run is reported once per failing activity type or
/// operation.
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

/// The identity of the worker that is running an attempt of the activity.
fn worker(activity: &Activity) -> Option<&str> {
    Some(&activity.started.as_ref()?.identity)
}
