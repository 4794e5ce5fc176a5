//! One calendar of a schedule, and the search for its next second.

use everspan_proto::schedule::{Range, StructuredCalendarSpec};

use super::YEAR_MAX;
use crate::{
    civil,
    literal::{self, DateTimePattern},
    zone::Zone,
};

/// A calendar with its ranges as sets, a bit for each value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Calendar {
    zone: Zone,
    /// An empty list means every year. In any other field, an empty set never matches.
    years: Vec<Range>,
    month: u64,
    day_of_month: u64,
    day_of_week: u64,
    hour: u64,
    minute: u64,
    second: u64,
}

/// True if a range contains a value. A zero field of the range stands for its default.
fn has(range: &Range, value: i64) -> bool {
    let (start, step) = (i64::from(range.start), i64::from(range.step.max(1)));
    let end = i64::from(range.end).max(start);
    (start..=end).contains(&value) && (value - start) % step == 0
}

fn set(ranges: &[Range]) -> u64 {
    (0..63)
        .filter(|value| ranges.iter().any(|range| has(range, *value)))
        .fold(0, |bits, value| bits | 1 << value)
}

fn bit(bits: u64, value: i64) -> bool {
    u32::try_from(value).is_ok_and(|value| bits.checked_shr(value).is_some_and(|b| b & 1 == 1))
}

impl Calendar {
    pub(super) fn new(calendar: &StructuredCalendarSpec, zone: &Zone) -> Self {
        Self {
            zone: zone.clone(),
            years: calendar.year.clone(),
            month: set(&calendar.month),
            day_of_month: set(&calendar.day_of_month),
            day_of_week: set(&calendar.day_of_week),
            hour: set(&calendar.hour),
            minute: set(&calendar.minute),
            second: set(&calendar.second),
        }
    }

    fn has_year(&self, year: i64) -> bool {
        self.years.is_empty() || self.years.iter().any(|range| has(range, year))
    }

    pub(super) fn has_date(&self, date: civil::Date, weekday: i64) -> bool {
        self.has_month(date.year, date.month) && self.has_day(date.day, weekday)
    }

    /// The matching seconds in a minute of a matching day, a bit for each.
    pub(super) fn seconds_of(&self, minute: i64) -> u64 {
        if bit(self.hour, minute / 60) && bit(self.minute, minute % 60) { self.second } else { 0 }
    }

    /// True if a local time matches, in seconds.
    pub(super) fn matches(&self, shown: i64) -> bool {
        let t = Zone::UTC.local(shown);
        self.has_month(t.year, t.month)
            && self.has_day(t.day, t.weekday)
            && bit(self.hour, t.hour)
            && bit(self.minute, t.minute)
            && bit(self.second, t.second)
    }

    /// The first second after `unix` that matches, up to the end of [`YEAR_MAX`].
    pub(super) fn next(&self, unix: i64) -> Option<i64> {
        if self.month == 0 || self.day_of_month == 0 || self.day_of_week == 0 {
            return None;
        }
        literal::next(&self.zone, self, unix, YEAR_MAX)
    }
}

impl DateTimePattern for Calendar {
    fn has_month(&self, year: i64, month: i64) -> bool {
        self.has_year(year) && bit(self.month, month)
    }

    fn has_day(&self, day: i64, weekday: i64) -> bool {
        bit(self.day_of_month, day) && bit(self.day_of_week, weekday)
    }

    fn clock(&self) -> [u64; 3] {
        [self.hour, self.minute, self.second]
    }
}
