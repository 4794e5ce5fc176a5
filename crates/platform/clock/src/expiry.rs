//! Suspends the deletion of old data for an hour after the time has jumped by more than a day.
//!
//! A single node has nobody to compare its clock with. If that clock is wrong, everything seems to have expired. A jump
//! across a restart looks like a long stop, so both count.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use everspan_base::Time;
use parking_lot::Mutex;
use tracing::warn;

use crate::skipping;

/// The least jump that suspends deletions.
const JUMP_MIN: Duration = Duration::from_secs(24 * 3_600);
const SUSPENSION: Duration = Duration::from_secs(3_600);

static RECORD: Mutex<Option<ClockRecord>> = Mutex::new(None);
/// The times at which this node may delete expired data, in nanoseconds. By default all.
static ALLOWED_FROM: AtomicU64 = AtomicU64::new(0);
static ALLOWED_UNTIL: AtomicU64 = AtomicU64::new(u64::MAX);

/// What a node remembers of its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockRecord {
    /// The last reading.
    pub seen: Time,
    /// Nothing expires before this time.
    pub suspended_until: Time,
}

impl ClockRecord {
    /// The record of a node that knows no earlier time.
    #[must_use]
    pub fn first(now: Time) -> Self {
        Self { seen: now, suspended_until: Time::ZERO }
    }

    /// The record after another reading of the clock.
    #[must_use]
    pub fn after(self, now: Time) -> Self {
        let suspended_until = if now.since(self.seen) > JUMP_MIN {
            now + SUSPENSION
        } else if self.suspended_until > now + SUSPENSION {
            // The clock was wrong, and has been set back.
            Time::ZERO
        } else {
            self.suspended_until
        };
        Self { seen: now, suspended_until }
    }
}

/// Makes [`is_allowed`] decide by this record and by later readings. Call [`observe`] at once, and more than once a day.
pub fn enforce(record: ClockRecord) {
    *RECORD.lock() = Some(record);
}

/// Adds a reading of the clock to the enforced record, if there is one, and returns it.
pub fn observe(now: Time) -> Option<ClockRecord> {
    let mut enforced = RECORD.lock();
    let old = (*enforced)?;
    let new = old.after(now);
    *enforced = Some(new);
    ALLOWED_FROM.store(new.suspended_until.as_nanos(), Ordering::SeqCst);
    ALLOWED_UNTIL.store((new.seen + JUMP_MIN).as_nanos(), Ordering::SeqCst);
    drop(enforced);
    if new.suspended_until > old.suspended_until {
        let days = now.since(old.seen).as_secs() / 86_400;
        warn!(days, "the time has advanced by more than a day: nothing expires for an hour");
    }
    Some(new)
}

/// True if data that has expired by `now` may be deleted. A jump counts at once, before any record has it.
#[must_use]
pub fn is_allowed(now: Time) -> bool {
    let now = (now - skipping::skipped_time()).as_nanos();
    // In the opposite order to the writes, so that a new end never meets the old beginning.
    now <= ALLOWED_UNTIL.load(Ordering::SeqCst) && now >= ALLOWED_FROM.load(Ordering::SeqCst)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The end of the suspension after these readings of the clock, in minutes.
    fn suspended_until(minutes: &[u64]) -> u64 {
        let times = minutes.iter().map(|minute| Time::from_millis(minute * 60_000));
        let record = times.fold(ClockRecord::first(Time::ZERO), ClockRecord::after);
        record.suspended_until.since(Time::ZERO).as_secs() / 60
    }

    #[test]
    fn jump_of_over_a_day_suspends_expiry_for_an_hour() {
        assert_eq!(suspended_until(&[1_441]), 1_501);
        assert_eq!(suspended_until(&[1_441, 1_450, 1_600]), 1_501);
    }

    #[test]
    fn shorter_jumps_and_a_corrected_clock_suspend_nothing() {
        assert_eq!(suspended_until(&[1_440, 2_880]), 0);
        assert_eq!(suspended_until(&[10, 500_000, 20]), 0);
    }
}
