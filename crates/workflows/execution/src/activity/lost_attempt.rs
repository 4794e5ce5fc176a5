//! Retries an activity whose worker is gone, without waiting for the attempt's timeout.

use everspan_proto::{enums::TimeoutType, failure::Failure};
use everspan_types::{Error, Result, Time};

use super::ActivityRef;
use crate::{
    convert::timeout_failure, retry::is_retryable, state::Activity, transaction::Transaction,
};

impl Activity {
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
    /// Ends the attempt that began at `started`, and schedules the next. It never closes the activity.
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
        let refusal = |why: &str| Error::FailedPrecondition(format!("the activity {why}"));
        if let Some(why) = activity.lost_attempt_blocker() {
            return Err(refusal(why));
        }
        let id = activity.scheduled_event_id;
        self.retry_activity(id, failure, false)
            .map_err(|_| refusal("has no attempt left in its retry policy"))
    }
}
