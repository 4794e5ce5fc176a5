//! Changes to pending activities by operators: pause, unpause, reset, new options. They write no events, and
//! end with the activity.
//!
//! A schedule-to-start timeout that equals the schedule-to-close timeout changes with it, unlike in Temporal. In a
//! workflow, `restore_original_options` applies immediately, and changed timeouts count from the reset. For a
//! standalone activity, it applies after the running attempt.

use std::{collections::BTreeSet, time::Duration};

use everspan_proto::{
    activity::ActivityOptions,
    command::ScheduleActivityTaskCommandAttributes,
    common::{ActivityType, RetryPolicy as ProtoPolicy},
    history::ActivityTaskScheduledEventAttributes,
    taskqueue::TaskQueue,
    workflowservice::UpdateActivityOptionsRequest,
};
use everspan_types::{Error, RESERVED_QUEUE, Result, Time, splitmix};

use super::ActivityTimeouts;
use crate::{
    convert::{duration, normal_queue, proto_duration},
    errors::run_closed_error,
    execution_options::change_priority,
    field_mask,
    requests::RequestKind,
    retry::{RetryPolicy, next_retry_delay},
    state::{Activity, State, pause::Pause},
    transaction::Transaction,
};

/// Selects the activities that an operator's call applies to.
#[derive(Clone, Copy, Debug)]
pub enum Selector<'a> {
    /// The activity with this ID.
    Id(&'a str),
    /// All activities of this type.
    Type(&'a str),
    /// All pending activities.
    All,
}

impl Selector<'_> {
    /// The key under which a run deduplicates the request with ID `id`. The key includes this selector, because
    /// requests for other activities may use the same ID.
    #[must_use]
    pub fn request_id(self, id: &str) -> String {
        match self {
            _ if id.is_empty() => String::new(),
            Selector::Id(name) => format!("id/{name}/{id}"),
            Selector::Type(name) => format!("type/{name}/{id}"),
            Selector::All => format!("all/{id}"),
        }
    }
}

/// Returns the scheduled event IDs of the selected activities, in order.
///
/// # Errors
/// `NOT_FOUND` if there are none.
pub fn select(state: &State, which: Selector<'_>) -> Result<Vec<i64>> {
    let event = |activity: &Activity| activity.scheduled_event_id;
    let activities = state.activities.values();
    let ids: Vec<i64> = match which {
        Selector::Id(id) => state.activities.by_activity_id(id).map(event).into_iter().collect(),
        Selector::Type(name) => activities.filter(|a| a.activity_type == name).map(event).collect(),
        Selector::All => activities.map(event).collect(),
    };
    if ids.is_empty() {
        return Err(Error::not_found(
            "Can't find pending activity with such ID. Invalid activityID or activity already \
             completed",
        ));
    }
    Ok(ids)
}

/// An activity's options from its scheduled event.
#[derive(Clone, Debug)]
pub struct OriginalOptions {
    pub scheduled_event_id: i64,
    pub attributes: ActivityTaskScheduledEventAttributes,
}

/// Options for unpausing activities.
#[derive(Clone, Copy, Debug, Default)]
pub struct UnpauseOptions {
    /// Restart with attempt 1.
    pub reset_attempts: bool,
    /// Drop the heartbeat details.
    pub reset_heartbeat: bool,
    /// The next attempt starts within this time.
    pub jitter: Duration,
}

/// Options for resetting activities.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResetOptions {
    /// Drop the heartbeat details.
    pub reset_heartbeat: bool,
    /// Keep paused activities paused.
    pub keep_paused: bool,
    /// The next attempt starts within this time.
    pub jitter: Duration,
}

impl Activity {
    /// True if no worker has the activity and nobody asked to cancel it.
    fn is_scheduled(&self) -> bool {
        self.started.is_none() && !self.cancel_requested
    }

    /// Clears the reset flags when a new attempt is scheduled, and drops the heartbeat details if the reset asked for
    /// it.
    pub(super) fn forget_reset(&mut self) {
        if self.reset_heartbeats {
            self.heartbeat_details = None;
            self.last_heartbeat_time = None;
        }
        self.reset = false;
        self.reset_heartbeats = false;
    }

    /// Restores the activity's original options as part of a reset. A running attempt may have outlasted the original
    /// timeouts, so they count from `now`.
    fn restore_options(&mut self, original: &OriginalOptions, now: Time) {
        let before = (self.start_to_close, self.heartbeat);
        self.set_options(&original_options(&original.attributes));
        if self.started.is_some() && before != (self.start_to_close, self.heartbeat) {
            self.attempt_scheduled_time = now;
        }
    }

    /// Ends a pause. Paused time does not count for the timeouts.
    fn unpause(&mut self, now: Time) {
        if let Some(pause) = self.paused.take() {
            self.count_from(self.scheduled_time + now.since(pause.time));
        }
        if self.started.is_none() {
            self.stamp += 1;
        }
    }

    /// When the current attempt is due, now that the retry policy has changed from `before`. Only a backoff computed
    /// from the old policy changes. A delay that the application requested, or that an operator ended, stays.
    fn due_after(&self, before: &RetryPolicy) -> Time {
        let as_it_is = self.attempt_scheduled_time;
        let Some(ended) = self.last_attempt_complete_time.filter(|_| self.attempt > 1) else {
            return as_it_is;
        };
        let ended_attempt = self.attempt - 1;
        let interval = self.retry.interval(ended_attempt);
        // The worker may have asked for exactly the wait of the policy.
        let has_requested_delay = self.last_failure.as_ref().and_then(next_retry_delay).is_some();
        if interval.is_zero()
            || has_requested_delay
            || as_it_is != ended + before.interval(ended_attempt)
        {
            return as_it_is;
        }
        ended + interval
    }

    /// Makes a schedule-to-start timeout that equals the schedule-to-close timeout follow a change of the latter, by
    /// clearing it in `options`. Otherwise a waiting activity would fail at the old deadline, without a retry.
    fn follow_whole(&self, options: &mut ActivityOptions, mask: &BTreeSet<String>) {
        let whole = self.schedule_to_close;
        let requested = duration(options.schedule_to_close_timeout.as_ref());
        if whole.is_zero() || requested.is_zero() || requested == whole {
            return;
        }
        if self.schedule_to_start == whole && !mask.contains("scheduleToStartTimeout") {
            options.schedule_to_start_timeout = None;
        }
    }

    pub(crate) fn options(&self) -> ActivityOptions {
        ActivityOptions {
            task_queue: Some(TaskQueue { name: self.task_queue.clone(), ..Default::default() }),
            schedule_to_close_timeout: Some(proto_duration(self.schedule_to_close)),
            schedule_to_start_timeout: Some(proto_duration(self.schedule_to_start)),
            start_to_close_timeout: Some(proto_duration(self.start_to_close)),
            heartbeat_timeout: Some(proto_duration(self.heartbeat)),
            retry_policy: Some(ProtoPolicy {
                non_retryable_error_types: Vec::new(),
                ..self.retry.to_proto()
            }),
            priority: self.priority.clone(),
            ..Default::default()
        }
    }

    /// Applies all options except the priority. The schedule-to-close deadline changes with its timeout.
    pub(crate) fn set_options(&mut self, options: &ActivityOptions) {
        self.task_queue = options.task_queue.as_ref().map(|q| q.name.clone()).unwrap_or_default();
        self.schedule_to_close = duration(options.schedule_to_close_timeout.as_ref());
        self.schedule_to_start = duration(options.schedule_to_start_timeout.as_ref());
        self.start_to_close = duration(options.start_to_close_timeout.as_ref());
        self.heartbeat = duration(options.heartbeat_timeout.as_ref());
        let policy = options.retry_policy.clone().unwrap_or_default();
        self.retry = RetryPolicy {
            initial_interval: duration(policy.initial_interval.as_ref()),
            backoff_coefficient: policy.backoff_coefficient,
            maximum_interval: duration(policy.maximum_interval.as_ref()),
            maximum_attempts: policy.maximum_attempts,
            non_retryable_error_types: std::mem::take(&mut self.retry.non_retryable_error_types),
        };
        self.count_from(self.scheduled_time);
    }
}

impl Transaction<'_> {
    /// Pauses activities. A started attempt continues, and its heartbeat responses report the pause. No other
    /// attempt follows.
    ///
    /// # Errors
    /// `NOT_FOUND` if no activity matches or the run is closed; `FAILED_PRECONDITION` if another request
    /// paused one of them. The call is idempotent for a request ID.
    pub fn pause_activities(&mut self, which: Selector<'_>, pause: &Pause) -> Result<()> {
        let named = which.request_id(&pause.request_id);
        if self.is_repeated(RequestKind::PauseActivity, &named) {
            return Ok(());
        }
        let ids = self.selected_ids(which)?;
        let is_others = |a: &Activity| {
            a.paused.as_ref().is_some_and(|other| other.request_id != pause.request_id)
        };
        if ids.iter().filter_map(|id| self.state.activities.get(id)).any(is_others) {
            return Err(Error::FailedPrecondition("activity is already paused".into()));
        }
        self.state.record_request(RequestKind::PauseActivity, &named);
        self.pause_each(&ids, pause);
        Ok(())
    }

    /// Pauses the activities with these scheduled event IDs, unless they are paused already.
    pub fn pause_each(&mut self, ids: &[i64], pause: &Pause) {
        for id in ids {
            self.withdraw_activity(*id);
            if let Some(activity) = self.state.activities.get_mut(id)
                && activity.paused.is_none()
            {
                if activity.is_scheduled() {
                    activity.stamp += 1;
                }
                activity.paused = Some(pause.clone());
            }
        }
        self.update_pause_attribute();
    }

    /// Unpauses the selected activities. Those that are not paused are left unchanged.
    ///
    /// # Errors
    /// `NOT_FOUND` if no activity matches or the run is closed.
    pub fn unpause_activities(&mut self, which: Selector<'_>, how: UnpauseOptions) -> Result<()> {
        for id in self.selected_ids(which)? {
            let at = self.ctx.now + jitter(self.ctx.now, id, how.jitter);
            let Some(activity) = self.state.activities.get_mut(&id) else { continue };
            if activity.paused.is_none() {
                continue;
            }
            activity.unpause(self.ctx.now);
            if how.reset_attempts {
                activity.attempt = 1;
            }
            activity.reset_heartbeats |= how.reset_heartbeat;
            if activity.is_scheduled() {
                self.reschedule_activity(id, at);
            }
        }
        self.update_pause_attribute();
        Ok(())
    }

    /// Resets activities to their first attempt, with full timeouts. This happens at once, or after the current attempt
    /// if a worker has the activity. The activities listed in `originals`, which must be sorted by event ID, also get
    /// their original options back.
    ///
    /// # Errors
    /// `NOT_FOUND` if no activity matches or the run is closed.
    pub fn reset_activities(
        &mut self,
        which: Selector<'_>,
        how: ResetOptions,
        originals: &[OriginalOptions],
    ) -> Result<()> {
        for id in self.selected_ids(which)? {
            let at = self.ctx.now + jitter(self.ctx.now, id, how.jitter);
            self.withdraw_activity(id);
            let Some(activity) = self.state.activities.get_mut(&id) else { continue };
            activity.attempt = 1;
            activity.reset = true;
            activity.reset_heartbeats |= how.reset_heartbeat;
            if let Some(original) = original_of(originals, id) {
                activity.restore_options(original, self.ctx.now);
            }
            if activity.paused.is_some() && !how.keep_paused {
                activity.unpause(self.ctx.now);
            }
            activity.count_from(self.ctx.now);
            if activity.paused.is_none() && activity.is_scheduled() {
                activity.stamp += 1;
                self.reschedule_activity(id, at);
            }
        }
        self.update_pause_attribute();
        Ok(())
    }

    /// Changes the options of the selected activities, and returns the new options of the last one. To restore the
    /// original options, pass `originals`, sorted by event ID. Unchanged options have no effect. A pending backoff
    /// changes only if it was computed from a retry policy that has changed.
    ///
    /// # Errors
    /// `NOT_FOUND` if no activity matches or the run is closed, `INVALID_ARGUMENT` for invalid options.
    pub fn update_activity_options(
        &mut self,
        which: Selector<'_>,
        request: &UpdateActivityOptionsRequest,
        originals: &[OriginalOptions],
    ) -> Result<ActivityOptions> {
        let changes = if request.restore_original {
            self.selected_ids(which)?
                .iter()
                .filter_map(|id| original_of(originals, *id))
                .map(|o| (o.scheduled_event_id, original_options(&o.attributes)))
                .collect()
        } else {
            self.merged_options(which, request)?
        };
        let mut last = ActivityOptions::default();
        // With the due time of the next attempt, if it changes.
        let mut changed: Vec<(Activity, Option<Time>)> = Vec::new();
        for (id, options) in changes {
            let Some(before) = self.state.activities.get(&id) else { continue };
            let mut activity = before.clone();
            activity.set_options(&options);
            activity.priority.clone_from(&options.priority);
            last = options;
            if activity != *before {
                let due = activity.due_after(&before.retry);
                let is_moved = activity.is_scheduled() && due != before.attempt_scheduled_time;
                changed.push((activity, is_moved.then_some(due)));
            }
        }
        self.record_activity_queues(
            changed.iter().map(|(activity, _)| activity.task_queue.as_str()),
        );
        for (mut activity, due) in changed {
            let id = activity.scheduled_event_id;
            self.withdraw_activity(id);
            activity.stamp += 1;
            self.state.activities.insert(id, activity);
            match due {
                Some(due) => self.reschedule_activity(id, due),
                None => self.offer_activity(id),
            }
        }
        Ok(last)
    }

    /// Merges the request's options into those of each selected activity. Returns the results by scheduled event ID.
    fn merged_options(
        &self,
        which: Selector<'_>,
        request: &UpdateActivityOptionsRequest,
    ) -> Result<Vec<(i64, ActivityOptions)>> {
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        let Some(given) = &request.activity_options else {
            return Err(Error::invalid("ActivityOptions are not provided"));
        };
        let ids = select(self.state, which)?;
        let Some(mask) = &request.update_mask else {
            return Err(Error::invalid("UpdateMask is not provided"));
        };
        let mask = field_mask::paths(mask);
        let mut changes = Vec::with_capacity(ids.len());
        for id in ids {
            let Some(activity) = self.state.activities.get(&id) else { continue };
            let mut options = activity.options();
            merge(&mut options, given, &mask)?;
            activity.follow_whole(&mut options, &mask);
            if mask.iter().any(|path| path.starts_with("retryPolicy.")) {
                check_policy(options.retry_policy.as_ref())?;
            }
            self.adjust(activity, &mut options)?;
            changes.push((id, options));
        }
        Ok(changes)
    }

    /// Checks options and fills in missing timeouts, as when an activity is scheduled. The run timeout does
    /// not count here.
    fn adjust(&self, activity: &Activity, options: &mut ActivityOptions) -> Result<()> {
        let limit = self.ctx.limits.id_length_max;
        let queue = options.task_queue.as_ref().map_or("", |q| q.name.as_str());
        if queue.is_empty() {
            return Err(Error::invalid("missing task queue name"));
        }
        if queue.len() > limit {
            return Err(Error::invalid("taskQueue length exceeds limit"));
        }
        if queue.starts_with(RESERVED_QUEUE) && queue != self.state.info.task_queue {
            return Err(Error::invalid(format!(
                "task queue name cannot start with reserved prefix {RESERVED_QUEUE}"
            )));
        }
        let command = ScheduleActivityTaskCommandAttributes {
            activity_id: activity.activity_id.clone(),
            activity_type: Some(ActivityType { name: activity.activity_type.clone() }),
            schedule_to_close_timeout: options.schedule_to_close_timeout,
            schedule_to_start_timeout: options.schedule_to_start_timeout,
            start_to_close_timeout: options.start_to_close_timeout,
            heartbeat_timeout: options.heartbeat_timeout,
            ..Default::default()
        };
        let timeouts =
            ActivityTimeouts::derive(&command, Duration::ZERO).map_err(Error::invalid)?;
        options.task_queue = Some(normal_queue(queue));
        options.schedule_to_close_timeout = Some(proto_duration(timeouts.schedule_to_close));
        options.schedule_to_start_timeout = Some(proto_duration(timeouts.schedule_to_start));
        options.start_to_close_timeout = Some(proto_duration(timeouts.start_to_close));
        options.heartbeat_timeout = Some(proto_duration(timeouts.heartbeat));
        Ok(())
    }

    fn selected_ids(&self, which: Selector<'_>) -> Result<Vec<i64>> {
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        select(self.state, which)
    }

    /// Schedules the next attempt of an unstarted activity for `at`. The caller has withdrawn the activity's earlier
    /// task from the task queue.
    fn reschedule_activity(&mut self, id: i64, at: Time) {
        let now = self.ctx.now;
        let Some(activity) = self.state.activities.get_mut(&id) else { return };
        activity.attempt_scheduled_time = at;
        activity.backoff_until = (at > now).then_some(at);
        activity.last_failure = None;
        activity.forget_reset();
        self.offer_activity(id);
    }
}

/// Finds the original options of an activity. `originals` must be sorted by scheduled event ID.
fn original_of(originals: &[OriginalOptions], scheduled_event_id: i64) -> Option<&OriginalOptions> {
    let at = originals.binary_search_by_key(&scheduled_event_id, |o| o.scheduled_event_id);
    originals.get(at.ok()?)
}

/// A pseudo-random delay below `most`. The state machine must be deterministic, so the seed is the time and the event
/// ID.
pub(crate) fn jitter(now: Time, id: i64, most: Duration) -> Duration {
    let Ok(most) = u64::try_from(most.as_nanos()) else { return Duration::ZERO };
    if most == 0 {
        return Duration::ZERO;
    }
    let seed = now.as_nanos() ^ id.unsigned_abs().wrapping_mul(splitmix::GAMMA);
    Duration::from_nanos(splitmix::mix(seed) % most)
}

pub(crate) fn original_options(a: &ActivityTaskScheduledEventAttributes) -> ActivityOptions {
    ActivityOptions {
        task_queue: a
            .task_queue
            .as_ref()
            .map(|q| TaskQueue { name: q.name.clone(), ..Default::default() }),
        schedule_to_close_timeout: a.schedule_to_close_timeout,
        schedule_to_start_timeout: a.schedule_to_start_timeout,
        start_to_close_timeout: a.start_to_close_timeout,
        heartbeat_timeout: a.heartbeat_timeout,
        retry_policy: a.retry_policy.clone(),
        priority: a.priority.clone(),
        ..Default::default()
    }
}

/// Copies the activity options that `mask` names from `from` to `into`.
fn merge(
    into: &mut ActivityOptions,
    from: &ActivityOptions,
    mask: &BTreeSet<String>,
) -> Result<()> {
    let missing = |what: &str| Error::invalid(format!("{what} is not provided"));
    if mask.contains("taskQueue.name") {
        let queue = from.task_queue.as_ref().ok_or_else(|| missing("TaskQueue"))?;
        into.task_queue.get_or_insert_default().name.clone_from(&queue.name);
    }
    if mask.contains("scheduleToCloseTimeout") {
        into.schedule_to_close_timeout = from.schedule_to_close_timeout;
    }
    if mask.contains("scheduleToStartTimeout") {
        into.schedule_to_start_timeout = from.schedule_to_start_timeout;
    }
    if mask.contains("startToCloseTimeout") {
        into.start_to_close_timeout = from.start_to_close_timeout;
    }
    if mask.contains("heartbeatTimeout") {
        into.heartbeat_timeout = from.heartbeat_timeout;
    }
    if from.priority.is_none() && mask.iter().any(|path| PRIORITY_PARTS.contains(&path.as_str())) {
        return Err(missing("Priority"));
    }
    into.priority = change_priority(into.priority.take(), from.priority.as_ref(), mask);
    let policy = || from.retry_policy.clone().ok_or_else(|| missing("RetryPolicy"));
    if mask.contains("retryPolicy") {
        into.retry_policy = Some(policy()?);
    }
    let merged = into.retry_policy.get_or_insert_default();
    if mask.contains("retryPolicy.initialInterval") {
        merged.initial_interval = policy()?.initial_interval;
    }
    if mask.contains("retryPolicy.backoffCoefficient") {
        merged.backoff_coefficient = policy()?.backoff_coefficient;
    }
    if mask.contains("retryPolicy.maximumInterval") {
        merged.maximum_interval = policy()?.maximum_interval;
    }
    if mask.contains("retryPolicy.maximumAttempts") {
        merged.maximum_attempts = policy()?.maximum_attempts;
    }
    if mask.contains("startDelay") {
        into.start_delay = from.start_delay;
    }
    Ok(())
}

const PRIORITY_PARTS: [&str; 3] =
    ["priority.priorityKey", "priority.fairnessKey", "priority.fairnessWeight"];

/// Validates a retry policy without filling in defaults.
fn check_policy(policy: Option<&ProtoPolicy>) -> Result<()> {
    let Some(policy) = policy else { return Ok(()) };
    if policy.maximum_attempts != 1 && policy.backoff_coefficient < 1.0 {
        return Err(Error::invalid("BackoffCoefficient cannot be less than 1 on retry policy."));
    }
    // Zero durations mean none here. In a start they would mean the defaults. Both pass the remaining checks.
    RetryPolicy::from_proto(policy).map(drop)
}
