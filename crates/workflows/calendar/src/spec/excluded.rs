//! Finds the end of a long series of excluded times, a minute or a day at a time.
//!
//! Trying each time of a schedule that is excluded for ever would hold its shard's thread for seconds.

use std::collections::HashMap;

use super::{Spec, YEAR_MAX, calendar::Calendar};
use crate::civil;

const DAY: i64 = 86_400;
const DAY_MINUTES: i64 = 1_440;
/// So many minutes or days cost as much of a search's budget as one excluded time.
const STEPS_PER_TIME: u32 = 32;

/// The calendars and exclusions that apply to a day, a bit for each, and the zone's offset.
type DayKind = (u128, i64);

/// The state of one search.
pub(super) struct ExcludedSpans<'s> {
    spec: &'s Spec,
    /// Whether all times on days of a kind are excluded.
    is_excluded: HashMap<DayKind, bool>,
    /// The minutes and days visited since the last [`Self::take_cost`].
    steps: u32,
}

fn greatest_common_divisor(a: i64, b: i64) -> i64 {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

impl<'s> ExcludedSpans<'s> {
    pub(super) fn new(spec: &'s Spec) -> Self {
        Self { spec, is_excluded: HashMap::new(), steps: 0 }
    }

    /// The work since the last call, as a number of excluded times.
    pub(super) fn take_cost(&mut self) -> u32 {
        std::mem::take(&mut self.steps) / STEPS_PER_TIME
    }

    /// A second, not before `unix`, up to which all later times are excluded. It is before the next change of the
    /// clocks, where one time may stand for several local ones.
    pub(super) fn end(&mut self, unix: i64) -> i64 {
        let offset = self.spec.zone.offset(unix);
        let last = self.spec.zone.next_change(unix).map_or(i64::MAX, |change| change - 1);
        let mut next = unix + offset + 1;
        while next - offset <= last {
            let day = next.div_euclid(DAY);
            let date = civil::date(day);
            if date.year > YEAR_MAX {
                break;
            }
            if let Some(second) = self.first_open(day, date, offset, next - day * DAY) {
                next = day * DAY + second;
                break;
            }
            next = (day + 1) * DAY;
        }
        last.min(next - offset - 1)
    }

    /// The first second of a day, from `from` on, that may be due and is not excluded.
    fn first_open(&mut self, day: i64, date: civil::Date, offset: i64, from: i64) -> Option<i64> {
        let (all, weekday) =
            (self.spec.calendars.iter().chain(&self.spec.excluded), civil::weekday(day));
        let applying = all.enumerate().filter(|(_, calendar)| calendar.has_date(date, weekday));
        let kind = (applying.fold(0, |bits, (n, _)| bits | 1 << n), offset);
        self.steps += 1;
        if !self.is_excluded.contains_key(&kind) {
            let is_excluded = self.search_day(kind, 0).is_none();
            self.is_excluded.insert(kind, is_excluded);
        }
        if self.is_excluded[&kind] { None } else { self.search_day(kind, from) }
    }

    fn search_day(&mut self, kind: DayKind, from: i64) -> Option<i64> {
        (from / 60..DAY_MINUTES).find_map(|minute| {
            self.steps += 1;
            let open = self.open_seconds(kind, minute) & u64::MAX << (from - minute * 60).max(0);
            (open != 0).then(|| minute * 60 + i64::from(open.trailing_zeros()))
        })
    }

    /// The seconds of a minute of the day that may be due and are not excluded, a bit for each. An interval counts at
    /// each time of day that it reaches on any day.
    fn open_seconds(&self, (applying, offset): DayKind, minute: i64) -> u64 {
        let Spec { calendars, excluded, intervals, .. } = self.spec;
        let seconds = |all: &[Calendar], first: usize| {
            let all = all.iter().zip(first..).filter(|(_, n)| applying >> n & 1 == 1);
            all.fold(0, |bits, (calendar, _)| bits | calendar.seconds_of(minute))
        };
        let allowed = !seconds(excluded, calendars.len()) & ((1 << 60) - 1);
        if allowed == 0 {
            return 0;
        }
        let of_intervals = intervals.iter().flat_map(|&(interval, phase)| {
            let step = greatest_common_divisor(interval, DAY);
            let first = (phase + offset - minute * 60).rem_euclid(step);
            std::iter::successors(Some(first), move |second| Some(second + step))
                .take_while(|second| *second < 60)
        });
        of_intervals.fold(seconds(calendars, 0), |bits, second| bits | 1 << second) & allowed
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::schedule::{CalendarSpec, IntervalSpec, ScheduleSpec};
    use everspan_types::Time;

    use super::*;
    use crate::SEARCH_MAX;

    /// 2027-03-13, a day before the clocks change in New York.
    const START: i64 = 1_804_896_000;

    /// An exclusion of these seconds, minutes, hours and weekdays.
    type Skip = [&'static str; 4];

    #[allow(deprecated, reason = "the shortest way to write an exclusion")]
    fn spec(cron: &str, interval: i64, skips: &[Skip]) -> Spec {
        let skip = |fields: &Skip| {
            let [second, minute, hour, day_of_week] = fields.map(String::from);
            CalendarSpec { second, minute, hour, day_of_week, ..CalendarSpec::default() }
        };
        let every = prost_types::Duration { seconds: interval, nanos: 0 };
        let every = IntervalSpec { interval: Some(every), phase: None };
        let spec = ScheduleSpec {
            cron_string: (!cron.is_empty()).then(|| cron.to_owned()).into_iter().collect(),
            interval: (interval > 0).then_some(every).into_iter().collect(),
            exclude_calendar: skips.iter().map(skip).collect(),
            timezone_name: "America/New_York".into(),
            ..ScheduleSpec::default()
        };
        Spec::compile(&spec).unwrap()
    }

    fn time(unix: i64) -> Time {
        Time::from_millis(unix.unsigned_abs() * 1_000)
    }

    #[test]
    fn search_through_exclusions_of_all_times_ends_within_half_of_its_budget() {
        let halves = [["*", "*", "0-11", "*"], ["*", "*", "12-23", "*"]];
        for spec in [
            spec("* * * * *", 0, &[["*"; 4]]),
            spec("* * * * *", 0, &[["0", "*", "*", "*"]]),
            spec("* * * * * * *", 0, &halves),
            spec("", 1, &halves),
            spec("", 3_600, &[["0", "0", "*", "*"]]),
        ] {
            let mut left = SEARCH_MAX / 2;
            assert_eq!(
                spec.next_within("", time(START), &mut left),
                Ok(None),
                "{:?}",
                spec.canonical()
            );
        }
    }

    #[test]
    fn skipping_spans_finds_the_same_time_as_trying_each() {
        let skips: [&[Skip]; 4] = [
            &[["*", "*", "*", "0,6"]],
            &[["*", "*", "0-1,3-23", "*"]],
            &[["*", "*", "0,2-23", "*"], ["0-58", "0-58", "1", "*"]],
            &[["*", "0-44", "*", "*"], ["*", "45-59", "*", "0-2,5,6"]],
        ];
        let times = [("* * * * *", 0), ("*/5 0-22 * * *", 0), ("", 7), ("30 2 * * *", 420)];
        for (skips, (cron, interval)) in
            skips.into_iter().flat_map(|skips| times.map(|one| (skips, one)))
        {
            let spec = spec(cron, interval, skips);
            // Around both changes of the clocks in 2027.
            for after in [START, START + 238 * DAY]
                .into_iter()
                .flat_map(|day| (0..6).map(move |n| day + n * 25_013))
            {
                let until = after + 8 * DAY;
                let each = std::iter::successors(spec.next_candidate(after), |at| {
                    spec.next_candidate(*at)
                });
                let expected = each
                    .take_while(|at| *at < until)
                    .find(|at| !spec.is_excluded(*at, 0, &mut 0))
                    .map(time);
                let found = spec
                    .next("", time(after))
                    .unwrap()
                    .map(|due| due.nominal)
                    .filter(|at| *at < time(until));
                assert_eq!(
                    found, expected,
                    "{cron:?}, every {interval} s, without {skips:?}, after {after}"
                );
            }
        }
    }
}
