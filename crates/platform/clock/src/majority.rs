//! Compares a machine's clock with those of the other nodes. Pure.

use std::time::Duration;

use everspan_base::Time;

/// Largest difference between two clocks that agree. Machines with a time server are within a second.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(10);

/// A wall clock minus this machine's monotonic clock, in milliseconds. It changes only when that clock is set, so an
/// old reading stays comparable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffset(i64);

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl ClockOffset {
    /// The offset of a clock that showed `wall` when the monotonic one showed `counted`.
    #[must_use]
    pub fn new(wall: Time, counted: Duration) -> Self {
        Self(millis(wall.since(Time::ZERO)).saturating_sub(millis(counted)))
    }

    /// What the clock shows when the monotonic one shows `counted`.
    pub(crate) fn at(self, counted: Duration) -> Time {
        Time::from_millis(self.0.saturating_add(millis(counted)).max(0).unsigned_abs())
    }

    pub(crate) fn distance(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }

    /// A clock with which most agree; this one, if it qualifies.
    #[must_use]
    pub fn majority(self, others: &[Self], tolerance: Duration) -> Option<Self> {
        let all = || std::iter::once(self).chain(others.iter().copied());
        all().find(|clock| {
            all().filter(|other| other.distance(*clock) <= tolerance).count() * 2 > others.len() + 1
        })
    }

    /// Compares this clock with those of the other nodes that answer.
    #[must_use]
    pub fn compare(self, others: &[Self], tolerance: Duration) -> ClockVerdict {
        if others.is_empty() {
            return ClockVerdict::Unchecked;
        }
        match self.majority(others, tolerance) {
            Some(right) if right == self => ClockVerdict::Agreed,
            Some(right) => {
                ClockVerdict::Wrong { ahead_seconds: self.0.saturating_sub(right.0) / 1_000 }
            }
            None => ClockVerdict::Disputed,
        }
    }
}

/// The result of [`ClockOffset::compare`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockVerdict {
    /// Most clocks agree with this one.
    Agreed,
    /// Most clocks agree on another time. This one is behind if the number is negative.
    Wrong { ahead_seconds: i64 },
    /// No time has a majority.
    Disputed,
    /// No other node answers.
    Unchecked,
}

#[cfg(test)]
mod tests {
    use super::{ClockVerdict::*, *};

    #[test]
    fn clock_offset_is_judged_by_majority_of_nodes() {
        let cases: [(&[i64], _); 9] = [
            (&[], Unchecked),
            (&[9], Agreed),
            (&[3_600], Disputed),
            (&[3_600, -10], Agreed),
            (&[3_600, 3_601], Wrong { ahead_seconds: -3_600 }),
            (&[3_600, 7_200], Disputed),
            (&[0, 3_600, 3_600], Disputed),
            (&[0, -11, -11, -11], Wrong { ahead_seconds: 11 }),
            (&[0, 0, 3_600, 3_600], Agreed),
        ];
        for (seconds, expected) in cases {
            let others: Vec<_> = seconds.iter().map(|ahead| ClockOffset(ahead * 1_000)).collect();
            assert_eq!(ClockOffset(0).compare(&others, CLOCK_TOLERANCE), expected, "{seconds:?}");
        }
    }
}
