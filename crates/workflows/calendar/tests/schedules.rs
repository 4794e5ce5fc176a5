//! Compares the calendars of Schedules with a scan, minute by minute, by another library, and tests unusual
//! days.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeSet, ops::RangeInclusive};

use everspan_calendar::Spec;
use everspan_proto::schedule::{Range, ScheduleSpec, StructuredCalendarSpec};
use everspan_types::Time;
use jiff::{Timestamp, civil::DateTime, tz::TimeZoneDatabase};
use proptest::{collection::btree_set, prelude::*};

use crate::scan::local_times;

const ZONES: [&str; 9] = [
    "UTC",
    "America/New_York",
    "Europe/Berlin",
    "Asia/Kolkata",
    "Pacific/Auckland",
    "Africa/Cairo",
    "America/Havana",
    "America/Santiago",
    "Australia/Lord_Howe",
];
/// Length of the scan, in minutes.
const SCAN: u64 = 100 * 24 * 60;

/// Minutes, hours, days of the month, months, days of the week.
type Fields = [BTreeSet<i8>; 5];

fn some(range: RangeInclusive<i8>) -> impl Strategy<Value = BTreeSet<i8>> {
    let all = range.clone().collect();
    prop_oneof![Just(all), btree_set(range, 1..6)]
}

fn calendar(fields: &Fields) -> StructuredCalendarSpec {
    let [minute, hour, day_of_month, month, day_of_week] = fields.each_ref().map(|values| {
        values.iter().map(|v| Range { start: i32::from(*v), ..Range::default() }).collect()
    });
    let second = vec![Range::default()];
    StructuredCalendarSpec {
        second,
        minute,
        hour,
        day_of_month,
        month,
        day_of_week,
        ..StructuredCalendarSpec::default()
    }
}

fn matches(fields: &Fields, at: DateTime) -> bool {
    let week = at.weekday().to_sunday_zero_offset();
    let values = [at.minute(), at.hour(), at.day(), at.month(), week];
    fields.iter().zip(values).all(|(field, value)| field.contains(&value))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    /// A calendar without one day of each year.
    #[test]
    fn next_schedule_time_matches_minute_by_minute_scan(
        fields in (some(0..=59), some(0..=23), some(1..=31), some(1..=12), some(0..=6)),
        (day, month) in (1..=28_i8, 1..=12_i8),
        zone in prop::sample::select(&ZONES),
        // 2015 to 2035, and the nights in which summer ends and begins in Berlin.
        after in prop_oneof![
            1_420_070_400_000_u64..2_051_222_400_000,
            1_729_980_000_000_u64..1_730_066_400_000,
            1_711_836_000_000_u64..1_711_850_400_000,
        ],
    ) {
        let fields = [fields.0, fields.1, fields.2, fields.3, fields.4];
        let (day, month) = (BTreeSet::from([day]), BTreeSet::from([month]));
        let skipped = [(0..=59).collect(), (0..=23).collect(), day, month, (0..=6).collect()];
        let spec = ScheduleSpec {
            structured_calendar: vec![calendar(&fields)],
            exclude_structured_calendar: vec![calendar(&skipped)],
            timezone_name: zone.to_owned(),
            ..ScheduleSpec::default()
        };
        let spec = Spec::compile(&spec).unwrap();
        let zone = TimeZoneDatabase::bundled().get(zone).unwrap();

        let first = after / 60_000 + 1;
        let is_due = |minute: &u64| {
            let times = local_times(&zone, i64::try_from(minute * 60).unwrap(), fields[1].len() < 24);
            times.into_iter().any(|at| matches(&fields, at) && !matches(&skipped, at))
        };
        let scanned = (first..first + SCAN).find(is_due);
        let next = spec.next("", Time::from_millis(after)).unwrap();
        let next = next.map(|due| due.nominal.as_nanos() / 60_000_000_000);
        match (scanned, next) {
            (Some(_), _) => prop_assert_eq!(scanned, next),
            (None, Some(next)) => prop_assert!(next >= first + SCAN),
            (None, None) => {}
        }
    }
}

/// Leap days, ends of months, and hours that are skipped or repeated.
#[test]
fn next_schedule_time_handles_leap_days_month_ends_and_daylight_saving() {
    let cases = [
        ("0 12 29 2 *", "UTC", "2024-03-01T00:00:00Z", "2028-02-29T12:00:00Z"),
        // 2100 is not a leap year, and the last year of a search.
        ("0 12 29 2 *", "UTC", "2097-01-01T00:00:00Z", ""),
        ("0 0 31 * *", "UTC", "2024-03-31T00:00:00Z", "2024-05-31T00:00:00Z"),
        ("0 0 30 2 *", "UTC", "2024-01-01T00:00:00Z", ""),
        // On the first day of summer time, 02:30 does not exist.
        ("30 2 * * *", "Europe/Berlin", "2024-03-30T12:00:00Z", "2024-03-31T01:00:00Z"),
        ("30 2 * * *", "Europe/Berlin", "2024-03-31T00:59:59Z", "2024-03-31T01:00:00Z"),
        ("30 2 * * *", "Europe/Berlin", "2024-03-31T01:00:00Z", "2024-04-01T00:30:00Z"),
        ("30 * * * *", "Europe/Berlin", "2024-03-31T00:30:00Z", "2024-03-31T01:30:00Z"),
        // On the last day of summer time, the clocks show it twice.
        ("30 2 * * *", "Europe/Berlin", "2024-10-26T12:00:00Z", "2024-10-27T00:30:00Z"),
        ("30 2 * * *", "Europe/Berlin", "2024-10-27T00:30:00Z", "2024-10-28T01:30:00Z"),
        ("30 2 * * *", "Europe/Berlin", "2024-10-27T01:10:00Z", "2024-10-28T01:30:00Z"),
        ("30 * * * *", "Europe/Berlin", "2024-10-27T00:30:00Z", "2024-10-27T01:30:00Z"),
        ("30 1 * * *", "America/New_York", "2024-11-03T05:30:00Z", "2024-11-04T06:30:00Z"),
    ];
    for (cron, zone, after, expected) in cases {
        let spec = ScheduleSpec {
            cron_string: vec![cron.to_owned()],
            timezone_name: zone.to_owned(),
            ..ScheduleSpec::default()
        };
        let spec = Spec::compile(&spec).unwrap();
        let from: Timestamp = after.parse().unwrap();
        let from = Time::from_millis(u64::try_from(from.as_millisecond()).unwrap());
        let next = spec.next("", from).unwrap().map(|due| due.next.to_proto().to_string());
        assert_eq!(next.unwrap_or_default(), expected, "{cron} {zone} after {after}");
    }
}

/// Includes clock changes by half an hour, by two hours, and a minute past midnight.
#[test]
fn next_schedule_time_always_advances_across_clock_changes() {
    let zones =
        ["America/St_Johns", "Australia/Lord_Howe", "Antarctica/Troll", "Africa/Casablanca"];
    for name in zones {
        let spec = |cron: &str| {
            let cron_string = vec![cron.to_owned()];
            let spec = ScheduleSpec { cron_string, ..ScheduleSpec::default() };
            Spec::compile(&ScheduleSpec { timezone_name: name.to_owned(), ..spec }).unwrap()
        };
        let specs = [spec("* * * * *"), spec("0 0 * * *"), spec("30 1,23 * * *")];
        let zone = TimeZoneDatabase::bundled().get(name).unwrap();
        let since: Timestamp = "2005-01-01T00:00:00Z".parse().unwrap();
        for change in zone.following(since).take(30) {
            let change = u64::try_from(change.timestamp().as_second()).unwrap();
            for minute in (0..300).step_by(7).chain([120, 179, 180, 239]) {
                let after = Time::from_millis((change - 7_200 + minute * 60) * 1_000);
                for spec in &specs {
                    let next = spec.next("", after).unwrap().unwrap().nominal;
                    assert!(next > after, "{name}: {} after {}", next.to_proto(), after.to_proto());
                }
            }
        }
    }
    // Clocks went from 00:01 to 23:01 at 02:31.
    let spec = ScheduleSpec {
        cron_string: vec!["* * * * *".to_owned()],
        timezone_name: "America/St_Johns".to_owned(),
        ..ScheduleSpec::default()
    };
    let after: Timestamp = "2010-11-07T03:29:00Z".parse().unwrap();
    let after = Time::from_millis(u64::try_from(after.as_millisecond()).unwrap());
    let next = Spec::compile(&spec).unwrap().next("", after).unwrap().unwrap();
    assert_eq!(next.next.to_proto().to_string(), "2010-11-07T03:30:00Z");
}

#[test]
fn spec_with_over_100_calendars_or_ranges_is_rejected() {
    let crons = |count| ScheduleSpec {
        cron_string: vec!["* * * * *".to_owned(); count],
        ..ScheduleSpec::default()
    };
    assert!(Spec::compile(&crons(100)).is_ok());
    let error = Spec::compile(&crons(101)).unwrap_err().to_string();
    assert_eq!(error, "more than 100 calendars, intervals and exclusions together");
    let minutes = vec!["1"; 101].join(",");
    let spec =
        ScheduleSpec { cron_string: vec![format!("{minutes} * * * *")], ..ScheduleSpec::default() };
    let error = Spec::compile(&spec).unwrap_err().to_string();
    assert_eq!(error, "more than 100 ranges in a field of a calendar");
}

#[test]
fn cron_step_larger_than_its_range_selects_only_the_first_value() {
    for step in [60_i64, 1 << 31, 1 << 32, (1 << 32) + 5, i64::MAX] {
        let cron_string = vec![format!("*/{step} * * * *")];
        let spec = Spec::compile(&ScheduleSpec { cron_string, ..ScheduleSpec::default() }).unwrap();
        let next = spec.next("", Time::from_millis(1_800_000_000_000)).unwrap().unwrap();
        assert_eq!(next.nominal, Time::from_millis(1_800_003_600_000), "{step}");
    }
}

#[test]
fn fixed_time_is_due_once_on_each_day_of_a_year_unless_that_day_is_excluded() {
    let begin = Time::from_millis(1_893_456_000_000);
    for (zone, hour) in ZONES.into_iter().flat_map(|zone| (0..4).map(move |hour| (zone, hour))) {
        let days = |excluded: Option<Fields>| {
            let spec = ScheduleSpec {
                cron_string: vec![format!("0 15 {hour} * * * 2031")],
                exclude_structured_calendar: excluded.iter().map(calendar).collect(),
                timezone_name: zone.to_owned(),
                ..ScheduleSpec::default()
            };
            let spec = Spec::compile(&spec).unwrap();
            let next = |after: &Time| spec.next("", *after).unwrap().map(|due| due.nominal);
            std::iter::successors(next(&begin), next).count()
        };
        assert_eq!(days(None), 365, "{zone} {hour}");
        let sundays =
            [[15].into(), [hour].into(), (1..=31).collect(), (1..=12).collect(), [0].into()];
        assert_eq!(days(Some(sundays)), 365 - 52, "{zone} {hour}");
    }
}
