//! Retries an activity whose worker is gone, without waiting for the attempt's timeout.

use std::time::Duration;

use everspan_proto::{enums::TimeoutType, failure::Failure};
use everspan_types::{Error, Result, Time, lost_attempt};

use super::{ActivityRef, AttemptEnd, jitter};
use crate::{
    convert::timeout_failure,
    retry::{is_retryable, next_retry_delay},
    state::Activity,
    transaction::Transaction,
};

/// The longest delay after the second loss in a row. It doubles with each attempt, up to [`DELAY_MAX`].
const DELAY_FIRST: Duration = Duration::from_secs(30);
const DELAY_MAX: Duration = Duration::from_mins(10);

impl Activity {
    /// The longest delay before the next attempt, if the running one is lost. An activity that kills its worker takes
    /// others with it, and random delays separate them.
    fn loss_delay_max(&self) -> Duration {
        if !self.last_failure.as_ref().is_some_and(lost_attempt::is_loss) {
            return Duration::ZERO;
        }
        (DELAY_FIRST * (1 << (self.attempt - 2).clamp(0, 8))).min(DELAY_MAX)
    }

    /// True if the retry policy, or a reset, allows an attempt after the running one.
    pub(crate) fn has_attempt_left(&self) -> bool {
        self.reset || !(1..=self.attempt).contains(&self.retry.maximum_attempts)
    }

    /// Why the running attempt must be left to its timeout, apart from the limits of the retry policy.
    pub(crate) fn lost_attempt_blocker(&self) -> Option<&'static str> {
        if self.cancel_requested || self.paused.is_some() {
            return Some("is paused or being canceled");
        }
        let timeout = if self.heartbeat.is_zero() {
            TimeoutType::StartToClose
        } else {
            TimeoutType::Heartbeat
        };
        let is_retried =
            is_retryable(&timeout_failure("", timeout), &self.retry.non_retryable_error_types);
        (!is_retried).then_some("has a retry policy that forbids an attempt after a timeout")
    }
}

impl Transaction<'_> {
    /// Ends the attempt that began at `started`, and schedules the next. It never closes the activity. If
    /// `failure` requests no delay, repeated losses get a random one.
    ///
    /// # Errors
    /// `NOT_FOUND` if that attempt has ended; `FAILED_PRECONDITION` if a timeout of the attempt would not be retried.
    pub fn retry_lost_attempt(
        &mut self,
        activity_id: &str,
        started: Time,
        failure: &Failure,
    ) -> Result<()> {
        let activity = self.reported_activity(ActivityRef::Id(activity_id), true)?;
        if activity.started.as_ref().is_none_or(|attempt| attempt.time != started) {
            return Err(Error::not_found("that attempt has ended"));
        }
        self.end_lost_attempt(activity.scheduled_event_id, failure)
    }

    /// Returns an activity to its state before the start of its attempt, which no worker has received.
    pub(crate) fn take_back_attempt(&mut self, id: i64) {
        self.state.control_queues.remove(&id);
        let is_canceled = self.state.activities.get(&id).is_some_and(|a| a.cancel_requested);
        if !is_canceled && self.end_reset_attempt(&lost_attempt::lost_task_failure(), false) {
            return;
        }
        let Some(activity) = self.state.activities.get_mut(&id) else { return };
        activity.started = None;
        activity.stamp += 1;
        activity.forget_reset();
        if is_canceled {
            self.close_canceled_activity(id, None, "");
            self.ensure_workflow_task();
        } else {
            // The next start may come much later, so it needs new permits and counts against rates again.
            if let Some(own) = self.state.permits.get_mut(&id) {
                own.attempt = 0;
            }
            self.offer_activity(id);
        }
    }

    /// Like [`Self::retry_lost_attempt`], for the running attempt of the activity with this scheduled event.
    pub(crate) fn end_lost_attempt(&mut self, id: i64, failure: &Failure) -> Result<()> {
        let refusal = |why: &str| Error::FailedPrecondition(format!("the activity {why}"));
        let activity = self.state.activities.get(&id).ok_or_else(|| refusal("has ended"))?;
        if let Some(why) = activity.lost_attempt_blocker() {
            return Err(refusal(why));
        }
        let delay = next_retry_delay(failure).unwrap_or_else(|| {
            // Runs that lost one worker are retried at the same time, and their events may have the same IDs.
            let seed = id ^ self.state.info.run_id.0.as_u64_pair().1.cast_signed();
            jitter(self.ctx.now, seed, activity.loss_delay_max())
        });
        self.retry_activity(
            id,
            &lost_attempt::with_delay(failure, Some(delay)),
            AttemptEnd::Unreported,
        )
        .map_err(|_| refusal("has no attempt left in its retry policy"))
    }
}
