//! The times of a schedule as lines that users can type: cron expressions, and `@every 3h`. The server reads them.

use everspan_proto::schedule::{IntervalSpec, Range, ScheduleSpec, StructuredCalendarSpec};
use everspan_types::duration::{self, NoDuration};

/// The lines of a spec. None if a calendar has no such form.
#[must_use]
pub fn write(spec: &ScheduleSpec) -> Option<String> {
    let calendars = spec.structured_calendar.iter().map(cron);
    let intervals =
        spec.interval.iter().map(|interval| Some(format!("@every {}", write_interval(interval))));
    let lines = calendars.chain(intervals).collect::<Option<Vec<String>>>()?;
    Some(lines.join("\n"))
}

/// An interval such as `3h`, or `1d/10m` with a phase.
#[must_use]
pub fn write_interval(interval: &IntervalSpec) -> String {
    let length = duration::compact(duration::positive(interval.interval).unwrap_or_default());
    match duration::positive(interval.phase) {
        Some(phase) => format!("{length}/{}", duration::compact(phase)),
        None => length,
    }
}

/// Reads what [`write_interval`] writes.
///
/// # Errors
/// If a part is not a duration.
pub fn read_interval(text: &str) -> Result<IntervalSpec, NoDuration> {
    let read = |text| Ok(duration::parse(text)?.try_into().ok());
    Ok(match text.split_once('/') {
        Some((length, phase)) => IntervalSpec { interval: read(length)?, phase: read(phase)? },
        None => IntervalSpec { interval: read(text)?, phase: None },
    })
}

/// A field of a cron expression. None for a field that never matches.
fn field(ranges: &[Range], (min, max): (i32, i32)) -> Option<String> {
    let one = |range: &Range| {
        let (start, end, step) = (range.start, range.end.max(range.start), range.step.max(1));
        let values = match (start, end) {
            _ if (start, end) == (min, max) => "*".to_owned(),
            (start, end) if start == end => start.to_string(),
            (start, end) => format!("{start}-{end}"),
        };
        if step == 1 || start == end { values } else { format!("{values}/{step}") }
    };
    let all: Vec<String> = ranges.iter().map(one).collect();
    (!all.is_empty()).then(|| all.join(","))
}

/// The cron expression of a calendar, if it has one.
#[must_use]
pub fn cron(calendar: &StructuredCalendarSpec) -> Option<String> {
    let StructuredCalendarSpec { comment, .. } = calendar;
    if comment.contains(['\n', '\r']) {
        return None;
    }
    let mut fields = vec![
        field(&calendar.minute, (0, 59))?,
        field(&calendar.hour, (0, 23))?,
        field(&calendar.day_of_month, (1, 31))?,
        field(&calendar.month, (1, 12))?,
        field(&calendar.day_of_week, (0, 6))?,
    ];
    let second = field(&calendar.second, (0, 59))?;
    // Every year has no range.
    let year = field(&calendar.year, (0, 0)).unwrap_or_else(|| "*".into());
    if second != "0" {
        fields.insert(0, second);
        fields.push(year);
    } else if year != "*" {
        fields.push(year);
    }
    let comment = if comment.is_empty() { String::new() } else { format!(" # {comment}") };
    Some(fields.join(" ") + &comment)
}

/// The spec with other lines. What readers do not type stays as it is.
#[must_use]
pub fn replace(spec: &ScheduleSpec, lines: &str) -> ScheduleSpec {
    let lines = lines.lines().map(str::trim).filter(|line| !line.is_empty());
    ScheduleSpec {
        structured_calendar: Vec::new(),
        interval: Vec::new(),
        cron_string: lines.map(str::to_owned).collect(),
        ..spec.clone()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn range(start: i32, end: i32, step: i32) -> Vec<Range> {
        vec![Range { start, end, step }]
    }

    /// Every day at midnight.
    pub(crate) fn daily() -> StructuredCalendarSpec {
        StructuredCalendarSpec {
            second: range(0, 0, 1),
            minute: range(0, 0, 1),
            hour: range(0, 0, 1),
            day_of_month: range(1, 31, 1),
            month: range(1, 12, 1),
            year: Vec::new(),
            day_of_week: range(0, 6, 1),
            comment: String::new(),
        }
    }

    pub(crate) fn interval(seconds: i64, phase: i64) -> IntervalSpec {
        let span = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
        IntervalSpec { interval: span(seconds), phase: span(phase) }
    }

    #[test]
    fn calendars_and_intervals_are_written_as_cron_expressions() {
        let weekdays = StructuredCalendarSpec {
            minute: range(0, 59, 15),
            hour: range(9, 17, 1),
            day_of_week: range(1, 5, 0),
            comment: "office hours".into(),
            ..daily()
        };
        let seconds = StructuredCalendarSpec { second: range(0, 59, 10), ..daily() };
        let once = StructuredCalendarSpec { year: range(2027, 2027, 1), ..daily() };
        let spec = ScheduleSpec {
            structured_calendar: vec![daily(), weekdays, seconds, once],
            interval: vec![interval(10_800, 0), interval(86_400, 600)],
            ..ScheduleSpec::default()
        };
        assert_eq!(
            write(&spec).as_deref(),
            Some(
                "0 0 * * *\n*/15 9-17 * * 1-5 # office hours\n*/10 0 0 * * * *\n0 0 * * * 2027\n\
                 @every 3h\n@every 1d/10m"
            )
        );
    }

    #[test]
    fn calendar_that_never_matches_has_no_cron_expression() {
        let never = StructuredCalendarSpec { hour: Vec::new(), ..daily() };
        let spec = ScheduleSpec { structured_calendar: vec![never], ..ScheduleSpec::default() };
        assert_eq!(write(&spec), None);
    }

    #[test]
    fn replacing_rules_of_a_spec_keeps_its_time_zone() {
        let spec = ScheduleSpec {
            structured_calendar: vec![daily()],
            timezone_name: "Europe/Oslo".into(),
            ..ScheduleSpec::default()
        };
        let spec = replace(&spec, " @daily \n\n@every 3h\n");
        assert_eq!(spec.cron_string, ["@daily", "@every 3h"]);
        assert!(spec.structured_calendar.is_empty() && spec.timezone_name == "Europe/Oslo");
    }
}
