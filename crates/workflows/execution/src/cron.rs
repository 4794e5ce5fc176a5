//! Computes when the next run of a cron schedule begins.

use std::time::Duration;

use everspan_calendar::{Cron, InvalidCron};
use everspan_types::Time;

/// The delay from `now` until the next cron run, given that the last run was due at `scheduled`. None without a
/// schedule, or if no time matches it.
#[must_use]
pub(crate) fn backoff(schedule: &str, scheduled: Time, now: Time) -> Option<Duration> {
    if schedule.is_empty() {
        return None;
    }
    let cron = Cron::parse(schedule).ok()?;
    everspan_calendar::backoff(&cron, scheduled, now)
}

/// Checks a cron schedule. An empty string means no schedule.
///
/// # Errors
/// The error message of the Temporal server.
pub fn validate(schedule: &str, now: Time) -> Result<(), InvalidCron> {
    if schedule.is_empty() {
        return Ok(());
    }
    everspan_calendar::validate(schedule, now)
}
