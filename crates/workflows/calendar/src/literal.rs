//! Finds the first second whose local date and time match a pattern.
//!
//! A pattern for every hour is matched literally, so it keeps its rhythm when the clocks change. With fixed hours, each
//! local time is due once: a repeated time at its first pass, and a skipped time when the clocks jump.
//!
//! Between two changes of its offset, a zone skips and repeats nothing. So the search goes from one such span to the
//! next, and searches a plain calendar within each. No step assumes that an hour, a midnight or a day exists.

use crate::{civil, zone::Zone};

const ALL_HOURS: u64 = (1 << 24) - 1;
const DAY: i64 = 86_400;

/// A condition on dates and times of day.
pub(crate) trait DateTimePattern {
    /// True if a day of this month may match.
    fn has_month(&self, year: i64, month: i64) -> bool;
    /// True if this day of such a month matches; weekday 0 is Sunday.
    fn has_day(&self, day: i64, weekday: i64) -> bool;
    /// The hours, minutes and seconds that match, a bit for each.
    fn clock(&self) -> [u64; 3];

    fn has_fixed_hours(&self) -> bool {
        self.clock()[0] & ALL_HOURS != ALL_HOURS
    }
}

/// The first matching second after `after`, since the Unix epoch, up to the end of `last_year` in the zone.
pub(crate) fn next(
    zone: &Zone,
    pattern: &impl DateTimePattern,
    after: i64,
    last_year: i64,
) -> Option<i64> {
    if pattern.clock().contains(&0) {
        return None;
    }
    let mut at = after + 1;
    while zone.local(at).year <= last_year {
        let (offset, change) = (zone.offset(at), zone.next_change(at));
        let end = change.map_or(i64::MAX, |change| change + offset);
        let from = if pattern.has_fixed_hours() { zone.first_unshown(at) } else { at + offset };
        if let Some(shown) = next_shown(pattern, from, end, last_year) {
            return Some((shown - offset).max(at));
        }
        at = change?;
    }
    None
}

/// The same in a calendar without clock changes, from `from` to before `end`.
fn next_shown(pattern: &impl DateTimePattern, from: i64, end: i64, last_year: i64) -> Option<i64> {
    let (mut day, mut second) = (from.div_euclid(DAY), from.rem_euclid(DAY));
    while day * DAY < end {
        let date = civil::date(day);
        if date.year > last_year {
            return None;
        }
        if !pattern.has_month(date.year, date.month) {
            (day, second) = (civil::days(date.year, date.month + 1, 1), 0);
            continue;
        }
        if pattern.has_day(date.day, civil::weekday(day))
            && let Some(clock) = first_clock(pattern.clock(), second)
        {
            return Some(day * DAY + clock).filter(|found| *found < end);
        }
        (day, second) = (day + 1, 0);
    }
    None
}

/// The first matching second of a day, from second `from` on.
fn first_clock([hours, minutes, seconds]: [u64; 3], from: i64) -> Option<i64> {
    let (hour, minute, second) = (from / 3600, from / 60 % 60, from % 60);
    if first(hours, hour) == Some(hour) {
        if first(minutes, minute) == Some(minute)
            && let Some(second) = first(seconds, second)
        {
            return Some(hour * 3600 + minute * 60 + second);
        }
        if let Some(minute) = first(minutes, minute + 1) {
            return Some(hour * 3600 + minute * 60 + first(seconds, 0)?);
        }
    }
    Some(first(hours, hour + 1)? * 3600 + first(minutes, 0)? * 60 + first(seconds, 0)?)
}

/// The smallest value of a set that is at least `from`.
fn first(set: u64, from: i64) -> Option<i64> {
    let rest = set.checked_shr(u32::try_from(from).ok()?)?;
    (rest != 0).then(|| from + i64::from(rest.trailing_zeros()))
}
