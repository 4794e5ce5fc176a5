//! The times of a schedule in words: "Weekdays at 14:00", "Every 3 hours".

use everspan_proto::schedule::{IntervalSpec, Range, ScheduleSpec, StructuredCalendarSpec};
use everspan_types::duration;

/// Most single times, days or months that a line names.
const NAMED_MAX: usize = 4;
const DAYS: [&str; 7] =
    ["Sundays", "Mondays", "Tuesdays", "Wednesdays", "Thursdays", "Fridays", "Saturdays"];
const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

/// The times of a spec in one line.
fn line(spec: &ScheduleSpec) -> String {
    let zone = match spec.timezone_name.as_str() {
        "" | "UTC" => String::new(),
        name => format!(" in {name}"),
    };
    let calendars = spec.structured_calendar.iter().map(|one| calendar(one) + &zone);
    let mut all: Vec<String> = calendars.chain(spec.interval.iter().map(interval)).collect();
    let more = all.len().saturating_sub(2);
    all.truncate(2);
    let line = match (all.join("; "), more) {
        (line, 0) if line.is_empty() => "Manual only".to_owned(),
        (line, 0) => line,
        (line, more) => format!("{line}; and {more} more"),
    };
    if spec.exclude_structured_calendar.is_empty() { line } else { line + ", with exceptions" }
}

/// The times of a spec in one line. It also names UTC, since the other times of a page are local.
#[must_use]
pub fn line_with_zone(spec: &ScheduleSpec) -> String {
    let is_utc =
        matches!(spec.timezone_name.as_str(), "" | "UTC") && !spec.structured_calendar.is_empty();
    line(spec) + if is_utc { " (UTC)" } else { "" }
}

/// One line for each calendar, interval and exclusion of a spec.
#[must_use]
pub fn lines(spec: &ScheduleSpec) -> Vec<String> {
    let zone = if spec.timezone_name.is_empty() { "UTC" } else { &spec.timezone_name };
    let calendars =
        spec.structured_calendar.iter().map(|one| format!("{} in {zone}", calendar(one)));
    let mut all: Vec<String> = calendars.chain(spec.interval.iter().map(interval)).collect();
    if all.is_empty() {
        all.push(line(&ScheduleSpec::default()));
    }
    all.extend(
        spec.exclude_structured_calendar.iter().map(|one| format!("Except: {}", calendar(one))),
    );
    all
}

/// "a, b and c".
fn join_with_and(all: &[String]) -> String {
    match all {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

fn values(ranges: &[Range], min: i32, max: i32) -> Vec<i32> {
    let has = |range: &Range, value: i32| {
        let (end, step) = (range.end.max(range.start), range.step.max(1));
        (range.start..=end).contains(&value) && (value - range.start) % step == 0
    };
    (min..=max).filter(|value| ranges.iter().any(|range| has(range, *value))).collect()
}

/// The distance between values that go evenly around a clock of this size.
fn even_step(values: &[i32], size: i32) -> Option<i32> {
    let [first, second, ..] = values else { return None };
    let step = second - first;
    let is_even = values.windows(2).all(|pair| pair[1] - pair[0] == step);
    (is_even && size % step == 0 && values.len() as i32 == size / step).then_some(step)
}

fn is_row(values: &[i32]) -> bool {
    values.windows(2).all(|pair| pair[1] == pair[0] + 1)
}

/// "Every 15 minutes"
fn each(count: i32, unit: &str) -> String {
    if count == 1 { format!("Every {unit}") } else { format!("Every {count} {unit}s") }
}

/// A time of the day. Seconds appear only if they are not zero.
fn clock(hour: i32, minute: i32, second: i32) -> String {
    if second == 0 {
        format!("{hour:02}:{minute:02}")
    } else {
        format!("{hour:02}:{minute:02}:{second:02}")
    }
}

/// When on a day, and whether that is a list of single times.
fn hours(hour: &[i32], minute: &[i32], second: &[i32]) -> (String, bool) {
    let (Some(first), Some(last)) = (hour.first(), hour.last()) else {
        return ("Never".into(), false);
    };
    let (Some(early), Some(late)) = (minute.first(), minute.last()) else {
        return ("Never".into(), false);
    };
    let (Some(begin), Some(end)) = (second.first(), second.last()) else {
        return ("Never".into(), false);
    };
    let count = hour.len() * minute.len() * second.len();
    if count <= NAMED_MAX {
        let times = hour.iter().flat_map(|h| minute.iter().map(move |m| (h, m)));
        let times = times.flat_map(|(h, m)| second.iter().map(move |s| clock(*h, *m, *s)));
        return (format!("at {}", join_with_and(&times.collect::<Vec<_>>())), true);
    }
    let during = match hour.len() {
        24 => String::new(),
        _ => format!(" from {} to {}", clock(*first, *early, 0), clock(*last, *late, 0)),
    };
    let is_row = is_row(hour);
    let often = match (minute, second) {
        (_, [0]) if is_row && even_step(minute, 60).is_some() => {
            even_step(minute, 60).map(|step| each(step, "minute"))
        }
        ([0], [0]) if is_row => Some("Hourly".to_owned()),
        ([30], [0]) if is_row => Some("Hourly, at half past".to_owned()),
        ([minute], [0]) if is_row => Some(format!("Hourly, at :{minute:02}")),
        ([minute], [0]) if even_step(hour, 24).is_some() => {
            let step = even_step(hour, 24).unwrap_or(1);
            return (format!("{}, from {}", each(step, "hour"), clock(*first, *minute, 0)), false);
        }
        _ if is_row && minute.len() == 60 => even_step(second, 60).map(|step| each(step, "second")),
        _ => None,
    };
    let often = often.map(|often| often + &during);
    let some = || {
        let (from, to) = (clock(*first, *early, *begin), clock(*last, *late, *end));
        format!("{count} times from {from} to {to}")
    };
    (often.unwrap_or_else(some), false)
}

fn ordinal(day: i32) -> String {
    let end = match (day % 10, day / 10) {
        (1, 0 | 2 | 3) => "st",
        (2, 0 | 2) => "nd",
        (3, 0 | 2) => "rd",
        _ => "th",
    };
    format!("{day}{end}")
}

/// Names of values: "Mondays and Fridays", "Mondays to Thursdays".
fn list_names(values: &[i32], name: impl Fn(i32) -> String) -> String {
    match values {
        [first, .., last] if values.len() > 2 && is_row(values) => {
            format!("{} to {}", name(*first), name(*last))
        }
        _ => join_with_and(&values.iter().map(|value| name(*value)).collect::<Vec<_>>()),
    }
}

fn month_name(month: i32) -> String {
    let name = usize::try_from(month - 1).ok().and_then(|n| MONTHS.get(n));
    name.copied().unwrap_or_default().to_owned()
}

/// On which days: "Weekdays", "On the 1st of the month". None stands for all.
fn days(calendar: &StructuredCalendarSpec) -> Option<String> {
    let weekdays = values(&calendar.day_of_week, 0, 6);
    let dates = values(&calendar.day_of_month, 1, 31);
    let months = values(&calendar.month, 1, 12);
    let weekdays = match &weekdays[..] {
        _ if weekdays.len() == 7 => None,
        [1, 2, 3, 4, 5] => Some("Weekdays".to_owned()),
        [0, 6] => Some("Weekends".to_owned()),
        some => {
            Some(list_names(some, |day| DAYS[usize::try_from(day).unwrap_or(0) % 7].to_owned()))
        }
    };
    let dates = (dates.len() < 31).then(|| list_names(&dates, ordinal));
    let in_months = (months.len() < 12).then(|| format!(" in {}", list_names(&months, month_name)));
    let years = values(&calendar.year, 2000, 2100);
    let in_years =
        (!years.is_empty()).then(|| format!(" in {}", list_names(&years, |y| y.to_string())));
    let in_years = in_years.unwrap_or_default();
    let line = match (weekdays, dates, in_months) {
        (None, None, None) if in_years.is_empty() => return None,
        (None, None, months) => format!("Daily{}", months.unwrap_or_default()),
        (Some(days), None, months) => days + &months.unwrap_or_default(),
        (None, Some(dates), None) => format!("On the {dates} of the month"),
        (None, Some(dates), Some(months)) => format!("On the {dates}{months}"),
        (Some(days), Some(dates), months) => {
            format!("{days} that are the {dates}{}", months.unwrap_or_default())
        }
    };
    Some(line + &in_years)
}

fn calendar(calendar: &StructuredCalendarSpec) -> String {
    let hour = values(&calendar.hour, 0, 23);
    let (minute, second) = (values(&calendar.minute, 0, 59), values(&calendar.second, 0, 59));
    let fields = [
        (&calendar.day_of_week, "weekday"),
        (&calendar.day_of_month, "day of the month"),
        (&calendar.month, "month"),
        (&calendar.hour, "hour"),
        (&calendar.minute, "minute"),
        (&calendar.second, "second"),
    ];
    if let Some((_, name)) = fields.iter().find(|(ranges, _)| ranges.is_empty()) {
        return format!("Never: no {name} is selected");
    }
    let (hours, is_list) = hours(&hour, &minute, &second);
    match (days(calendar), is_list) {
        (None, true) => format!("Daily {hours}"),
        (Some(days), true) => format!("{days} {hours}"),
        (None, false) => hours,
        (Some(days), false) => {
            let is_name = DAYS.iter().any(|name| days.starts_with(name));
            let (first, rest) = days.split_at_checked(1).unwrap_or_default();
            let days = if is_name { days.clone() } else { first.to_lowercase() + rest };
            format!("{hours}, {days}")
        }
    }
}

fn interval(interval: &IntervalSpec) -> String {
    let seconds = duration::positive(interval.interval).map_or(0, |span| span.as_secs());
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute"), (1, "second")];
    let unit = units.into_iter().find(|(size, _)| seconds > 0 && seconds.is_multiple_of(*size));
    let line = unit.map_or_else(String::new, |(size, unit)| {
        each(i32::try_from(seconds / size).unwrap_or(i32::MAX), unit)
    });
    match duration::positive(interval.phase) {
        Some(phase) => format!("{line}, shifted by {}", duration::in_words(phase)),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::rules::tests::{daily, interval, range},
        *,
    };

    fn in_words(calendar: StructuredCalendarSpec) -> String {
        line(&ScheduleSpec { structured_calendar: vec![calendar], ..ScheduleSpec::default() })
    }

    #[test]
    fn calendars_are_described_in_english() {
        let at = |hour, minute| StructuredCalendarSpec {
            hour: range(hour, hour, 1),
            minute: range(minute, minute, 1),
            ..daily()
        };
        let all_day = |minute| StructuredCalendarSpec { hour: range(0, 23, 1), minute, ..daily() };
        for (calendar, words) in [
            (at(23, 0), "Daily at 23:00"),
            (
                StructuredCalendarSpec { day_of_week: range(1, 5, 1), ..at(14, 0) },
                "Weekdays at 14:00",
            ),
            (
                StructuredCalendarSpec { day_of_week: range(0, 0, 1), ..at(5, 0) },
                "Sundays at 05:00",
            ),
            (
                StructuredCalendarSpec { day_of_month: range(1, 1, 1), ..at(20, 0) },
                "On the 1st of the month at 20:00",
            ),
            (
                StructuredCalendarSpec {
                    day_of_month: range(24, 24, 1),
                    month: range(12, 12, 1),
                    ..at(9, 30)
                },
                "On the 24th in December at 09:30",
            ),
            (all_day(range(0, 59, 15)), "Every 15 minutes"),
            (all_day(range(0, 59, 1)), "Every minute"),
            (all_day(range(0, 0, 1)), "Hourly"),
            (all_day(range(30, 30, 1)), "Hourly, at half past"),
            (all_day(range(5, 5, 1)), "Hourly, at :05"),
            (
                StructuredCalendarSpec {
                    hour: range(9, 17, 1),
                    minute: range(0, 59, 15),
                    day_of_week: range(1, 5, 1),
                    ..daily()
                },
                "Every 15 minutes from 09:00 to 17:45, weekdays",
            ),
            (
                StructuredCalendarSpec { hour: range(0, 23, 2), ..daily() },
                "Every 2 hours, from 00:00",
            ),
            (
                StructuredCalendarSpec { hour: range(0, 23, 12), ..daily() },
                "Daily at 00:00 and 12:00",
            ),
            (
                StructuredCalendarSpec { minute: range(0, 6, 1), ..daily() },
                "7 times from 00:00 to 00:06",
            ),
            (StructuredCalendarSpec { hour: Vec::new(), ..daily() }, "Never: no hour is selected"),
        ] {
            assert_eq!(in_words(calendar), words);
        }
    }

    #[test]
    fn spec_with_several_rules_is_summarized_in_one_line() {
        let spec = ScheduleSpec {
            structured_calendar: vec![daily()],
            interval: vec![interval(10_800, 0), interval(86_400, 600)],
            timezone_name: "Europe/Oslo".into(),
            ..ScheduleSpec::default()
        };
        assert_eq!(line(&spec), "Daily at 00:00 in Europe/Oslo; Every 3 hours; and 1 more");
        let intervals = ScheduleSpec { structured_calendar: Vec::new(), ..spec };
        assert_eq!(line(&intervals), "Every 3 hours; Every day, shifted by 10 min");
        assert_eq!(line(&ScheduleSpec::default()), "Manual only");
        let exclude_structured_calendar = vec![daily()];
        let but = ScheduleSpec { exclude_structured_calendar, ..intervals };
        assert!(line(&but).ends_with(", with exceptions"));
    }
}
