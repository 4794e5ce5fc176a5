//! Compares the search for the next time with a scan, minute by minute, that shares no code with it. The found
//! time matches, and no earlier one does.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use everspan_calendar::Cron;
use everspan_types::Time;
use jiff::{
    Timestamp, ToSpan,
    civil::DateTime,
    tz::{TimeZone, TimeZoneDatabase},
};
use proptest::prelude::*;

/// Zones with odd clock changes: at midnight, by half an hour, and across midnight. None has code of its own.
const ZONES: [&str; 11] = [
    "UTC",
    "America/New_York",
    "Europe/Berlin",
    "Asia/Kolkata",
    "Pacific/Auckland",
    "Africa/Cairo",
    "Africa/Casablanca",
    "America/Havana",
    "America/Santiago",
    "Asia/Beirut",
    "Australia/Lord_Howe",
];
/// Length of the scan, in minutes.
const SCAN: u64 = 100 * 24 * 60;

/// A field: its text, its values, and true if it is a star.
#[derive(Clone, Debug)]
struct Field {
    text: String,
    values: BTreeSet<i8>,
    starred: bool,
}

fn field(min: i8, max: i8) -> impl Strategy<Value = Field> {
    let range = (min..=max, min..=max, 1..=max).prop_map(move |(a, b, step)| {
        let (low, high) = (a.min(b), a.max(b));
        let set = (low..=high).step_by(usize::try_from(step).unwrap()).collect::<BTreeSet<_>>();
        (format!("{low}-{high}/{step}"), set)
    });
    let value = (min..=max).prop_map(|value| (value.to_string(), BTreeSet::from([value])));
    let list = prop::collection::vec(prop_oneof![range, value], 1..4).prop_map(|parts| Field {
        text: parts.iter().map(|(text, _)| text.as_str()).collect::<Vec<_>>().join(","),
        values: parts.into_iter().flat_map(|(_, values)| values).collect(),
        starred: false,
    });
    let star = Just(Field { text: "*".to_owned(), values: (min..=max).collect(), starred: true });
    prop_oneof![star, list]
}

/// The local minutes for which an instant stands. With fixed hours, these are also the ones that the clocks have just
/// skipped, and none during the second pass of an hour.
pub(crate) fn local_times(zone: &TimeZone, second: i64, has_fixed_hours: bool) -> Vec<DateTime> {
    let shown = |second| zone.to_datetime(Timestamp::from_second(second).unwrap());
    let at = shown(second);
    if !has_fixed_hours {
        return vec![at];
    }
    if zone.to_ambiguous_timestamp(at).earlier().unwrap().as_second() != second {
        return Vec::new();
    }
    shown(second - 60).series(1.minute()).skip(1).take_while(|time| *time <= at).collect()
}

fn matches(fields: &[Field; 5], zone: &TimeZone, second: i64) -> bool {
    let times = local_times(zone, second, fields[1].values.len() < 24);
    times.into_iter().any(|at| matches_local(fields, at))
}

fn matches_local(fields: &[Field; 5], at: DateTime) -> bool {
    let [minute, hour, day_of_month, month, day_of_week] = fields;
    let of_month = day_of_month.values.contains(&at.day());
    let of_week = day_of_week.values.contains(&at.weekday().to_sunday_zero_offset());
    let day = if day_of_month.starred || day_of_week.starred {
        of_month && of_week
    } else {
        of_month || of_week
    };
    at.second() == 0
        && minute.values.contains(&at.minute())
        && hour.values.contains(&at.hour())
        && month.values.contains(&at.month())
        && day
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn next_cron_time_matches_minute_by_minute_scan(
        fields in (field(0, 59), field(0, 23), field(1, 31), field(1, 12), field(0, 6)),
        zone in prop::sample::select(&ZONES),
        // 2015 to 2035.
        after in 1_420_070_400_000_u64..2_051_222_400_000,
    ) {
        let fields = [fields.0, fields.1, fields.2, fields.3, fields.4];
        let texts: Vec<&str> = fields.iter().map(|field| field.text.as_str()).collect();
        let cron = Cron::parse(&format!("CRON_TZ={zone} {}", texts.join(" "))).unwrap();
        let zone = TimeZoneDatabase::bundled().get(zone).unwrap();

        let next = cron.next(Time::from_millis(after)).map(|next| next.as_nanos());
        if let Some(next) = next {
            prop_assert_eq!(next % 60_000_000_000, 0);
            prop_assert!(next / 1_000_000 > after);
            let second = i64::try_from(next / 1_000_000_000).unwrap();
            prop_assert!(matches(&fields, &zone, second));
        }
        let first = after / 60_000 + 1;
        let scanned = (first..first + SCAN)
            .find(|minute| matches(&fields, &zone, i64::try_from(minute * 60).unwrap()))
            .map(|minute| minute * 60_000_000_000);
        match (scanned, next) {
            (Some(_), _) => prop_assert_eq!(scanned, next),
            (None, Some(next)) => prop_assert!(next / 60_000_000_000 >= first + SCAN),
            (None, None) => {}
        }
    }
}

/// On the day on which summer begins in Cairo, Havana, Beirut or Santiago, there is no midnight.
#[test]
fn next_cron_time_is_correct_when_daylight_saving_skips_midnight() {
    let cases = [
        ("Africa/Cairo 59 9 30 4 *", "2027-04-01T00:00:00Z", "2027-04-30T06:59:00Z"),
        ("Africa/Cairo 59 9 * * FRI", "2027-04-24T00:00:00Z", "2027-04-30T06:59:00Z"),
        ("Africa/Cairo 0 0 * * *", "2027-04-29T12:00:00Z", "2027-04-29T22:00:00Z"),
        ("Asia/Beirut 15 7 28 3 *", "2027-01-01T00:00:00Z", "2027-03-28T04:15:00Z"),
        ("America/Havana 30 1 14 3 *", "2027-01-01T00:00:00Z", "2027-03-14T05:30:00Z"),
        ("America/Santiago 0 12 * * SUN", "2027-08-30T00:00:00Z", "2027-09-05T15:00:00Z"),
    ];
    for (cron, after, expected) in cases {
        let after: Timestamp = after.parse().unwrap();
        let after = Time::from_millis(u64::try_from(after.as_millisecond()).unwrap());
        let next = Cron::parse(&format!("CRON_TZ={cron}")).unwrap().next(after).unwrap();
        assert_eq!(next.to_proto().to_string(), expected, "{cron}");
    }
}
