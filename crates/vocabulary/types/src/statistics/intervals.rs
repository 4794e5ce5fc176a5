//! The time intervals in which totals are stored, and those in which they are shown.

use std::{ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::Time;

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// Shortest period for which statistics can be requested.
pub const PERIOD_MIN: Duration = Duration::from_secs(10 * 60);
/// Longest such period: 13 months.
pub const PERIOD_MAX: Duration = Duration::from_secs(397 * DAY);

/// The length of stored intervals. Each event is counted once in every resolution. The numbers are stored in keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resolution {
    Minutes = 0,
    Hour = 1,
    Day = 2,
}

impl Resolution {
    /// The finest first.
    pub const ALL: [Self; 3] = [Self::Minutes, Self::Hour, Self::Day];

    /// The length of an interval.
    #[must_use]
    pub fn step(self) -> Duration {
        Duration::from_secs(match self {
            Self::Minutes => 120,
            Self::Hour => HOUR,
            Self::Day => DAY,
        })
    }

    /// How long an interval is kept.
    #[must_use]
    pub fn retention(self) -> Duration {
        Duration::from_secs(match self {
            Self::Minutes => 13 * HOUR,
            Self::Hour => 15 * DAY,
            Self::Day => 400 * DAY,
        })
    }

    /// The finest resolution that still has a period and the one before it, or else days.
    #[must_use]
    pub fn for_period(period: Duration) -> Self {
        let has_both = |resolution: &Self| period < resolution.retention() / 2;
        Self::ALL.into_iter().find(has_both).unwrap_or(Self::Day)
    }

    /// The coarsest resolution of whose intervals one of length `step` consists.
    #[must_use]
    pub fn for_step(step: Duration) -> Option<Self> {
        let divides = |own: &Self| step.as_nanos().is_multiple_of(own.step().as_nanos());
        Self::ALL.into_iter().rev().find(divides).filter(|_| !step.is_zero())
    }

    /// The start of the interval that contains `time`.
    #[must_use]
    pub fn floor(self, time: Time) -> Time {
        Time::from_nanos(time.as_nanos() - time.as_nanos() % self.step().as_nanos() as u64)
    }

    /// The start of the oldest interval that is kept at `now`.
    #[must_use]
    pub fn oldest(self, now: Time) -> Time {
        let retention = self.retention().as_nanos() as u64;
        self.floor(Time::from_nanos(now.as_nanos().saturating_sub(retention)))
    }
}

/// Equal intervals of time, one after the other.
#[derive(Clone, Copy, Debug)]
pub struct Intervals {
    pub from: Time,
    pub step: Duration,
    pub count: usize,
}

impl Intervals {
    /// Intervals that begin at multiples of `step`, which must not be zero. The last one contains `now`.
    #[must_use]
    pub fn until(now: Time, step: Duration, count: usize) -> Self {
        let nanos = step.as_nanos() as u64;
        let first = (now.as_nanos() / nanos + 1).saturating_sub(count as u64);
        Self { from: Time::from_nanos(first * nanos), step, count }
    }

    /// As many intervals, which end where these begin.
    #[must_use]
    pub fn previous(&self) -> Self {
        let length = (self.step * self.count as u32).as_nanos() as u64;
        Self { from: Time::from_nanos(self.from.as_nanos().saturating_sub(length)), ..*self }
    }

    /// The start time of the interval with this index.
    #[must_use]
    pub fn start(&self, number: usize) -> Time {
        self.from + self.step * number as u32
    }

    /// The time range that the intervals with these indexes cover.
    #[must_use]
    pub fn times(&self, numbers: Range<usize>) -> Range<Time> {
        self.start(numbers.start)..self.start(numbers.end)
    }

    /// The index of the interval that contains `time`, if any does.
    #[must_use]
    pub fn number_of(&self, time: Time) -> Option<usize> {
        let number = (time.since(self.from).as_nanos() / self.step.as_nanos()) as usize;
        (time >= self.from && number < self.count).then_some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolution_of_a_period_keeps_the_previous_period_too() {
        let now = Time::from_millis(1_797_938_009_377);
        for period in (1..200 * 24 * 6).map(|n| PERIOD_MIN * n) {
            let resolution = Resolution::for_period(period);
            let count = period.as_secs().div_ceil(resolution.step().as_secs()) as usize;
            let intervals = Intervals::until(now, resolution.step(), count);
            assert_eq!(intervals.number_of(now), Some(count - 1));
            assert!(intervals.previous().from >= resolution.oldest(now), "{period:?}");
        }
    }

    #[test]
    fn step_gets_the_coarsest_resolution_that_divides_it() {
        let of = |seconds| Resolution::for_step(Duration::from_secs(seconds));
        assert_eq!([0, 60, 600].map(of), [None, None, Some(Resolution::Minutes)]);
        assert_eq!([6 * HOUR, 14 * DAY].map(of), [Some(Resolution::Hour), Some(Resolution::Day)]);
    }
}
