//! The parts of an attempt that only standalone activities have: a delayed start, counters, and a pending
//! reset.

use everspan_proto::{activity::ActivityOptions, enums::TimeoutType, failure::Failure};
use everspan_types::{Sdk, Time};

use crate::{
    convert::{duration, timeout_failure, truncate_failure},
    standalone_id::SCHEDULED_EVENT_ID,
    state::{Activity, standalone::StandaloneActivity},
    transaction::Transaction,
};

impl Transaction<'_> {
    pub(crate) fn standalone_mut(&mut self) -> Option<&mut StandaloneActivity> {
        self.state.standalone_activity_mut()
    }

    pub(crate) fn the_activity_mut(&mut self) -> Option<&mut Activity> {
        self.state.activities.get_mut(&SCHEDULED_EVENT_ID)
    }

    /// Delays the first attempt until `first`. The schedule-to-close timeout also starts then.
    pub(crate) fn delay_first_attempt(&mut self, first: Time) {
        self.state.info.execution_time = first;
        let now = self.ctx.now;
        let Some(activity) = self.the_activity_mut() else { return };
        activity.count_from(first);
        activity.attempt_scheduled_time = first.max(now);
        activity.backoff_until = (first > now).then_some(first);
    }

    /// Records that a worker started an attempt.
    pub(super) fn record_attempt(&mut self) {
        let now = self.ctx.now;
        let Some(standalone) = self.standalone_mut() else { return };
        standalone.first_started.get_or_insert(now);
        standalone.last_started = Some(now);
    }

    /// Records the SDK of the worker that started an attempt.
    pub(super) fn record_sdk(&mut self, sdk: &Sdk) {
        if self.state.standalone_activity().is_some() && *self.state.worker_sdk != *sdk {
            *self.state.worker_sdk = sdk.clone();
        }
    }

    /// For a standalone activity, records the authenticated caller as the last worker that handled it.
    pub(super) fn record_worker(&mut self) {
        let principal = self.ctx.principal;
        if self.state.standalone_activity().is_some()
            && self.state.activity_workers.last.as_ref() != principal
        {
            self.state.activity_workers.last = principal.cloned();
        }
    }

    /// Stores a timeout as the last failure of a standalone activity. It is stored separately because the activity's
    /// outcome may only say that no time was left for a retry.
    pub(super) fn record_timeout(&mut self, kind: TimeoutType) {
        let name = match kind {
            TimeoutType::StartToClose => "StartToClose",
            TimeoutType::Heartbeat => "Heartbeat",
            _ => return,
        };
        let now = self.ctx.now;
        if !self.state.is_standalone() {
            return;
        }
        if let Some(activity) = self.the_activity_mut() {
            activity.last_attempt_complete_time = Some(now);
            activity.last_failure = Some(timeout_failure(format!("activity {name} timeout"), kind));
        }
    }

    /// Increments the heartbeat count of a standalone activity.
    pub(super) fn count_heartbeat(&mut self) {
        if let Some(standalone) = self.standalone_mut() {
            standalone.heartbeats += 1;
        }
    }

    /// True if this timeout is reported as a plain schedule-to-close timeout, as for a standalone activity. An activity
    /// of a workflow instead reports that no time was left for a retry.
    pub(super) fn reports_schedule_to_close(&self, kind: TimeoutType) -> bool {
        self.state.is_standalone() && kind == TimeoutType::ScheduleToClose
    }

    /// Applies a reset that was deferred until the running attempt failed. Returns false if no reset was pending.
    pub(super) fn end_reset_attempt(&mut self, failure: &Failure, is_reported: bool) -> bool {
        let (now, limit) = (self.ctx.now, self.ctx.limits.activity_failure_bytes_max);
        let is_waiting = self.state.standalone_activity().is_some_and(|s| s.reset.is_some());
        let reset = is_waiting.then(|| self.standalone_mut()?.reset.take()).flatten();
        let Some(reset) = reset else { return false };
        if let Some(activity) = self.the_activity_mut() {
            activity.started = None;
            activity.last_attempt_complete_time = Some(now);
            activity.last_attempt_reported = is_reported;
            activity.last_failure = Some(truncate_failure(failure, limit));
        }
        // The next attempt may have the same number, and must not inherit the permits.
        if let Some(own) = self.state.permits.get_mut(&SCHEDULED_EVENT_ID) {
            own.attempt = 0;
        }
        self.begin_activity_again(reset.original, now);
        true
    }

    /// Restarts a standalone activity at attempt 1, which is offered to workers no earlier than `at`.
    pub(crate) fn begin_activity_again(&mut self, original: Option<ActivityOptions>, at: Time) {
        if let Some(original) = original {
            self.set_activity_options(&original);
        }
        let Some(activity) = self.the_activity_mut() else { return };
        activity.attempt = 1;
        activity.forget_reset();
        activity.backoff_until = None;
        self.offer_the_activity_at(at);
    }

    fn set_activity_options(&mut self, options: &ActivityOptions) {
        let delay = duration(options.start_delay.as_ref());
        if let Some(standalone) = self.standalone_mut()
            && standalone.first_started.is_none()
        {
            standalone.start_delay = delay;
            self.delay_first_attempt(self.state.info.start_time + delay);
        }
        let Some(activity) = self.the_activity_mut() else { return };
        activity.set_options(options);
        activity.priority.clone_from(&options.priority);
        if let Some(policy) = &options.retry_policy {
            activity.retry.non_retryable_error_types.clone_from(&policy.non_retryable_error_types);
        }
        self.state.info.task_queue = options.task_queue.clone().unwrap_or_default().name;
    }

    /// Offers the standalone activity to workers at `at`. It must be neither started nor offered yet. The first attempt
    /// also waits for the start delay. A paused activity is offered when it is unpaused.
    pub(crate) fn offer_the_activity_at(&mut self, at: Time) {
        let (now, first) = (self.ctx.now, self.state.info.execution_time);
        let is_first = self.state.standalone_activity().is_some_and(|s| s.first_started.is_none());
        let at = if is_first { at.max(first) } else { at };
        let Some(activity) = self.the_activity_mut() else { return };
        activity.stamp += 1;
        activity.attempt_scheduled_time = at;
        activity.backoff_until = (at > now).then_some(at);
        self.offer_activity(SCHEDULED_EVENT_ID);
    }
}
