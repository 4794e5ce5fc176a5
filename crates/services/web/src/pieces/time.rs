//! Formats times and durations.

use std::time::Duration;

use everspan_types::Time;
pub(crate) use everspan_types::duration::{in_words as exactly, rough as about, short as took};
use jiff::Timestamp;
use maud::{Html, Output, ToHtml, html};

/// Converts a protobuf timestamp. `None` if it is missing or is the Unix epoch.
pub(crate) fn read(time: Option<&prost_types::Timestamp>) -> Option<Time> {
    time.map(Time::from_proto).filter(|time| *time != Time::ZERO)
}

/// Converts a protobuf duration. `None` unless it is present and positive.
pub(crate) fn span(duration: Option<&prost_types::Duration>) -> Option<Duration> {
    everspan_types::duration::positive(duration.copied())
}

/// Formats a time relative to `now`: "3 s ago", "in 4 min".
pub(crate) fn relative(time: Time, now: Time) -> String {
    if time > now {
        return format!("in {}", about(time.since(now)));
    }
    match now.since(time) {
        just if just.as_secs() == 0 => "just now".into(),
        ago => format!("{} ago", about(ago)),
    }
}

fn format_utc(time: Time, format: &str) -> String {
    let time = Timestamp::from_nanosecond(i128::from(time.as_nanos())).unwrap_or_default();
    time.strftime(format).to_string()
}

/// A time with its format. The server writes it in UTC, and `assets/times.js` rewrites it in the user's time zone.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct LocalTime {
    time: Time,
    pub(crate) format: &'static str,
}

impl LocalTime {
    pub(crate) fn in_utc(self) -> String {
        format_utc(self.time, self.format)
    }

    pub(crate) fn epoch_ms(self) -> u64 {
        self.time.as_nanos() / 1_000_000
    }
}

impl ToHtml for LocalTime {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            time datetime=(iso(self.time)) title=(full(self.time).in_utc()) data-time=(self.epoch_ms())
                data-format=(self.format) { (self.in_utc()) }
        });
    }
}

/// The time of day.
pub(crate) fn clock(time: Time) -> LocalTime {
    LocalTime { time, format: "%H:%M:%S" }
}

/// The time of day with milliseconds.
pub(crate) fn clock_ms(time: Time) -> LocalTime {
    LocalTime { time, format: "%H:%M:%S%.3f" }
}

/// The time of day without seconds.
pub(crate) fn clock_min(time: Time) -> LocalTime {
    LocalTime { time, format: "%H:%M" }
}

/// The day, without the year.
pub(crate) fn day(time: Time) -> LocalTime {
    LocalTime { time, format: "%-d %b" }
}

/// The day and the minute.
pub(crate) fn day_and_minute(time: Time) -> LocalTime {
    LocalTime { time, format: "%-d %b %H:%M" }
}

/// The day, with the year.
pub(crate) fn date(time: Time) -> LocalTime {
    LocalTime { time, format: "%-d %b %Y" }
}

/// The day, the time and the time zone.
pub(crate) fn full(time: Time) -> LocalTime {
    LocalTime { time, format: "%-d %b %Y, %H:%M:%S UTC" }
}

/// Formats a time as ISO 8601 in UTC, for filters and HTML attributes.
pub(crate) fn iso(time: Time) -> String {
    format_utc(time, "%Y-%m-%dT%H:%M:%SZ")
}

/// Formats a time for a `datetime-local` field, in UTC.
pub(crate) fn for_field(time: Time) -> String {
    format_utc(time, "%Y-%m-%dT%H:%M")
}

/// Parses a `datetime-local` field as UTC. `None` if it is empty.
///
/// # Errors
/// A message for the user, if the text is not a valid time.
pub(crate) fn from_field(text: &str) -> Result<Option<Time>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let read = text.parse::<jiff::civil::DateTime>().ok();
    let stamp = read.and_then(|at| jiff::tz::Offset::UTC.to_timestamp(at).ok());
    let nanos = stamp.and_then(|at| u64::try_from(at.as_nanosecond()).ok());
    let bad = || format!("“{text}” is not a time, such as 2026-12-31T20:00");
    nanos.map(|nanos| Some(Time::from_nanos(nanos))).ok_or_else(bad)
}

/// Picks the shortest unambiguous format: the time for today, day and time for this year, and otherwise the date.
fn shortest(time: Time, now: Time) -> LocalTime {
    let year = |time| format_utc(time, "%Y");
    if format_utc(time, "%F") == format_utc(now, "%F") {
        clock(time)
    } else if year(time) == year(now) {
        day_and_minute(time)
    } else {
        date(time)
    }
}

/// Draws a time in its shortest format. The browser's script chooses the format again, because "today" depends on the
/// time zone.
pub(crate) fn exact(time: Time, now: Time) -> Html {
    let exact = shortest(time, now);
    html! { time datetime=(iso(time)) title=(full(time).in_utc()) data-time=(exact.epoch_ms()) { (exact.in_utc()) } }
}

/// Draws a time both relative to `now` and exactly, so that the user can switch between the two.
pub(crate) fn timestamp(time: Time, now: Time) -> Html {
    let exact = shortest(time, now);
    html! {
        time datetime=(iso(time)) title=(full(time).in_utc()) {
            span { (relative(time, now)) } span data-time=(exact.epoch_ms()) { (exact.in_utc()) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_797_938_009_377);

    #[test]
    fn exact_duration_has_all_its_units() {
        assert_eq!(exactly(Duration::from_millis(90_500)), "1 min 30 s 500 ms");
        assert_eq!(exactly(Duration::ZERO), "0 s");
    }

    #[test]
    fn datetime_fields_are_formatted_and_parsed_in_utc() {
        let minute = Time::from_millis(1_797_937_980_000);
        assert_eq!(
            (for_field(NOW), from_field("2026-12-22T11:13")),
            ("2026-12-22T11:13".into(), Ok(Some(minute)))
        );
        assert_eq!(from_field(""), Ok(None));
        assert!(from_field("tomorrow").is_err() && from_field("1950-01-01T00:00").is_err());
    }

    #[test]
    fn times_are_formatted_relative_to_now() {
        let ago = |s| relative(NOW - Duration::from_secs(s), NOW);
        assert_eq!(ago(0), "just now");
        assert_eq!(ago(3), "3 s ago");
        assert_eq!(ago(7_900), "2 h 11 min ago");
        assert_eq!(relative(NOW + Duration::from_secs(250), NOW), "in 4 min 10 s");
        assert_eq!(relative(NOW + Duration::from_secs(7_190), NOW), "in 1 h 59 min");
    }

    #[test]
    fn exact_time_includes_date_only_for_other_days() {
        let (hour, day) = (Duration::from_hours(1), Duration::from_hours(24));
        assert_eq!(full(NOW).in_utc(), "22 Dec 2026, 11:13:29 UTC");
        assert_eq!(clock_ms(NOW).in_utc(), "11:13:29.377");
        assert_eq!(shortest(NOW - hour, NOW).in_utc(), "10:13:29");
        assert_eq!(shortest(NOW - day, NOW).in_utc(), "21 Dec 11:13");
        assert_eq!(shortest(NOW - day * 400, NOW).in_utc(), "17 Nov 2025");
    }
}
