//! The times of a schedule: calendars, intervals and cron strings, without exclusions.

mod calendar;
mod excluded;
mod text;

use everspan_proto::schedule::{IntervalSpec, Range, ScheduleSpec, StructuredCalendarSpec};
use everspan_types::Time;

use self::{calendar::Calendar, text::CompiledCron};
use crate::{
    literal::DateTimePattern,
    zone::{SHIFT_MAX, Zone},
};

const YEAR_MIN: i64 = 2000;
/// No schedule is due after the end of this year.
const YEAR_MAX: i64 = 2100;
/// Largest comment of a calendar, in bytes.
const COMMENT_BYTES_MAX: usize = 200;
/// Excluded times in a row after which a search gives up: two weeks of seconds, as in the Temporal server
/// (its setting `scheduler.specMaxIterations`).
const EXCLUDED_MAX: u32 = 2 * 7 * 24 * 60 * 60;
/// Budget of a search for excluded times. Each of them costs as much as the spec has parts. So a spec of one
/// calendar and one exclusion skips as many as in the Temporal server.
pub const SEARCH_MAX: u32 = 2 * EXCLUDED_MAX;
/// Excluded times in a row that a search tries one by one, before it skips whole spans of them.
const TRIED_MAX: u32 = 64;
/// Most calendars, intervals and exclusions of a spec, together. It must not exceed 128: see [`excluded`].
const PARTS_MAX: usize = 100;
/// Most ranges in one field of a calendar.
const RANGES_MAX: usize = 100;

const SECOND: i64 = 1_000_000_000;
const SECOND_U64: u64 = 1_000_000_000;

/// A schedule's spec, validated and ready to search.
#[derive(Clone, Debug, PartialEq)]
pub struct Spec {
    canonical: ScheduleSpec,
    calendars: Vec<Calendar>,
    excluded: Vec<Calendar>,
    /// Interval and phase, in seconds.
    intervals: Vec<(i64, i64)>,
    /// First and last second, since the epoch; both count.
    start: i64,
    end: Option<i64>,
    jitter_ms: u64,
    zone: Zone,
}

/// A time at which a schedule is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueTime {
    /// The time that matches the spec.
    pub nominal: Time,
    /// The nominal time plus jitter: when the action runs.
    pub next: Time,
}

/// Why a spec is refused, in the Temporal server's words. That server answers INVALID_ARGUMENT, and puts
/// "Invalid schedule spec: " before them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    fn new(words: &str) -> Self {
        Self(words.to_owned())
    }
}

/// The search for the next time gave up, because too many times in a row are excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the schedule calendar specification has too many exclusions. Please modify the specification."
)]
pub struct TooManyExcluded;

impl Spec {
    /// Validates a spec, and converts it to its canonical form.
    ///
    /// # Errors
    /// If the spec is invalid.
    pub fn compile(spec: &ScheduleSpec) -> Result<Self, Error> {
        let canonical = canonical(spec)?;
        let zone = zone(&canonical)?;
        let compile = |calendars: &[StructuredCalendarSpec]| {
            calendars.iter().map(|calendar| Calendar::new(calendar, &zone)).collect()
        };
        let seconds = |duration| nanos(duration) / SECOND;
        let unix = |t: &prost_types::Timestamp| {
            t.seconds.saturating_add(i64::from(t.nanos).div_euclid(SECOND))
        };
        Ok(Self {
            calendars: compile(&canonical.structured_calendar),
            excluded: compile(&canonical.exclude_structured_calendar),
            intervals: canonical
                .interval
                .iter()
                .map(|i| (seconds(i.interval.as_ref()).max(1), seconds(i.phase.as_ref()).max(0)))
                .collect(),
            // There are no times before the epoch.
            start: canonical.start_time.as_ref().map_or(0, unix).max(0),
            end: canonical.end_time.as_ref().map(unix),
            jitter_ms: u64::try_from(nanos(canonical.jitter.as_ref()) / 1_000_000).unwrap_or(0),
            zone: zone.clone(),
            canonical,
        })
    }

    /// The spec's canonical form, which a schedule stores. Calendars and cron strings become structured
    /// calendars and intervals, and the time zone of cron strings becomes the spec's.
    #[must_use]
    pub fn canonical(&self) -> &ScheduleSpec {
        &self.canonical
    }

    /// True if a change of the zone's clocks may affect an action at `time`. Temporal's times differ there.
    #[must_use]
    pub fn is_near_clock_change(&self, time: Time) -> bool {
        let unix = i64::try_from(time.as_nanos() / SECOND_U64).unwrap_or(0);
        let margin =
            SHIFT_MAX + i64::try_from(self.jitter_ms.min(u32::MAX.into()) / 1000).unwrap_or(0);
        self.zone.next_change(unix - margin).is_some_and(|change| change <= unix + margin)
    }

    /// The first time after `after`; `None` if there is none up to the spec's end or 2100.
    ///
    /// The jitter depends on `seed` (the Temporal server uses `NAMESPACE_ID-SCHEDULE_ID`) and the nominal
    /// time. It ends before the next nominal time.
    ///
    /// # Errors
    /// If too many times in a row are excluded.
    pub fn next(&self, seed: &str, after: Time) -> Result<Option<DueTime>, TooManyExcluded> {
        let mut left = SEARCH_MAX;
        self.next_within(seed, after, &mut left)
    }

    /// The same for several searches with a common budget: `left`, which starts at [`SEARCH_MAX`].
    ///
    /// # Errors
    /// If the budget is spent on excluded times; `left` is then 0.
    pub fn next_within(
        &self,
        seed: &str,
        after: Time,
        left: &mut u32,
    ) -> Result<Option<DueTime>, TooManyExcluded> {
        let parts = self.calendars.len() + self.intervals.len() + self.excluded.len();
        let cost = u32::try_from(parts).unwrap_or(u32::MAX);
        let after = i64::try_from(after.as_nanos() / SECOND_U64).unwrap_or(i64::MAX);
        // The first second of the range counts.
        let mut nominal = after.max(self.start - 1);
        let (mut spans, mut tried) = (excluded::ExcludedSpans::new(self), 0);
        while *left > 0 {
            nominal = match self.next_candidate(nominal) {
                Some(next) if !self.is_past(next) => next,
                _ => return Ok(None),
            };
            if !self.is_excluded(nominal, cost, left) {
                return Ok(self.due_time(seed, nominal));
            }
            tried += 1;
            if tried >= TRIED_MAX {
                nominal = spans.end(nominal);
                *left = left.saturating_sub(spans.take_cost().saturating_mul(cost));
            }
        }
        Err(TooManyExcluded)
    }

    /// True if the exclusions cover a candidate. When the clocks jump, it also stands for the skipped local times that
    /// are due, and all of those must be excluded. Each local time that it rejects takes `cost` from `left`.
    fn is_excluded(&self, unix: i64, cost: u32, left: &mut u32) -> bool {
        if self.excluded.is_empty() {
            return false;
        }
        let shown = unix + self.zone.offset(unix);
        let first = self.zone.first_unshown(unix).min(shown);
        let is_due = |local: i64| {
            let mut calendars = self.calendars.iter().filter(|one| one.matches(local));
            if local < shown {
                return calendars.any(Calendar::has_fixed_hours);
            }
            calendars.next().is_some()
                || self.intervals.iter().any(|(interval, phase)| (unix - phase) % interval == 0)
        };
        (first..=shown).all(|local| {
            let is_out = (first < shown && !is_due(local))
                || self.excluded.iter().any(|calendar| calendar.matches(local));
            *left = left.saturating_sub(if is_out { cost } else { 0 });
            is_out
        })
    }

    /// The first time after `unix` of any calendar or interval, even if it is excluded.
    fn next_candidate(&self, unix: i64) -> Option<i64> {
        let calendars = self.calendars.iter().filter_map(|calendar| calendar.next(unix));
        let intervals = self.intervals.iter().map(|&(interval, phase)| {
            let count = (unix - phase) / interval + 1;
            count.saturating_mul(interval).saturating_add(phase)
        });
        calendars.chain(intervals).min().filter(|next| *next < i64::MAX)
    }

    fn is_past(&self, unix: i64) -> bool {
        self.end.is_some_and(|end| unix > end) || Zone::UTC.local(unix).year > YEAR_MAX
    }

    fn due_time(&self, seed: &str, nominal: i64) -> Option<DueTime> {
        let mut range_ms = self.jitter_ms;
        if let Some(following) = self.next_candidate(nominal) {
            let until = u64::try_from(following - nominal).unwrap_or(0);
            range_ms = range_ms.min(until.saturating_mul(1000));
        }
        let nanos = u64::try_from(nominal).ok()?.checked_mul(SECOND_U64)?;
        let jitter_ms = jitter(seed, nominal, range_ms);
        Some(DueTime {
            nominal: Time::from_nanos(nanos),
            next: Time::from_nanos(nanos.saturating_add(jitter_ms * 1_000_000)),
        })
    }
}

/// A number of milliseconds below `range_ms`, the same for the same seed and time.
///
/// It hashes the time in Go's encoding (version, big-endian seconds since the year 1, nanoseconds, and -1 for
/// UTC), and then the seed. The hash scales the range, which has at most 32 bits.
fn jitter(seed: &str, unix: i64, range_ms: u64) -> u64 {
    const YEAR_ONE_TO_EPOCH: i64 = 62_135_596_800;
    let mut bytes = vec![1];
    bytes.extend_from_slice(&(unix + YEAR_ONE_TO_EPOCH).to_be_bytes());
    bytes.extend_from_slice(&[0, 0, 0, 0, 0xff, 0xff]);
    bytes.extend_from_slice(seed.as_bytes());
    let hash = u64::from(farmhash::fingerprint32(&bytes));
    (hash * range_ms.min(u32::MAX.into())) >> 32
}

/// The nanoseconds of a duration, saturating; zero if there is none.
fn nanos(duration: Option<&prost_types::Duration>) -> i64 {
    let Some(duration) = duration else { return 0 };
    duration.seconds.saturating_mul(SECOND).saturating_add(duration.nanos.into())
}

#[allow(deprecated)] // exclude_calendar: clients may still send it
fn canonical(spec: &ScheduleSpec) -> Result<ScheduleSpec, Error> {
    let conflict = || Error::new("conflicting timezone names");
    let mut spec = spec.clone();
    for calendar in std::mem::take(&mut spec.calendar) {
        spec.structured_calendar.push(text::to_structured(&calendar)?);
    }
    for calendar in std::mem::take(&mut spec.exclude_calendar) {
        spec.exclude_structured_calendar.push(text::to_structured(&calendar)?);
    }
    // All cron strings must name the same zone, or none.
    let mut cron_zone: Option<String> = None;
    for cron in std::mem::take(&mut spec.cron_string) {
        let (compiled, zone) = text::cron(&cron)?;
        if cron_zone.as_ref().is_some_and(|other| *other != zone) {
            return Err(conflict());
        }
        cron_zone = Some(zone);
        match compiled {
            CompiledCron::Calendar(calendar) => spec.structured_calendar.push(calendar),
            CompiledCron::Interval(interval) => spec.interval.push(interval),
        }
    }
    if let Some(zone) = cron_zone.filter(|zone| !zone.is_empty()) {
        let is_other = !spec.timezone_name.is_empty() && spec.timezone_name != zone;
        if is_other || !spec.timezone_data.is_empty() {
            return Err(conflict());
        }
        spec.timezone_name = zone;
    }
    check_size(&spec)?;
    spec.structured_calendar.iter().try_for_each(check_calendar)?;
    spec.exclude_structured_calendar.iter().try_for_each(check_steps)?;
    spec.interval.iter().try_for_each(check_interval)?;
    Ok(spec)
}

/// Ranges of a calendar, with the field's name and bounds.
fn fields(c: &StructuredCalendarSpec) -> [(&'static str, &[Range], i64, i64); 7] {
    [
        ("Second", &c.second, 0, 59),
        ("Minute", &c.minute, 0, 59),
        ("Hour", &c.hour, 0, 23),
        ("DayOfMonth", &c.day_of_month, 1, 31),
        ("Month", &c.month, 1, 12),
        ("Year", &c.year, YEAR_MIN, YEAR_MAX),
        ("DayOfWeek", &c.day_of_week, 0, 6),
    ]
}

/// Limits the cost of a search for a time. The Temporal server has no such limits.
fn check_size(spec: &ScheduleSpec) -> Result<(), Error> {
    let calendars = || spec.structured_calendar.iter().chain(&spec.exclude_structured_calendar);
    if calendars().count() + spec.interval.len() > PARTS_MAX {
        let words = "calendars, intervals and exclusions together";
        return Err(Error(format!("more than {PARTS_MAX} {words}")));
    }
    let has_many = |c| fields(c).iter().any(|(_, ranges, ..)| ranges.len() > RANGES_MAX);
    if calendars().any(has_many) {
        return Err(Error(format!("more than {RANGES_MAX} ranges in a field of a calendar")));
    }
    Ok(())
}

fn refuse(errors: &[String]) -> Result<(), Error> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(Error(format!("invalid calendar spec: {}", errors.join(", "))))
}

fn check_calendar(calendar: &StructuredCalendarSpec) -> Result<(), Error> {
    let mut errors = Vec::new();
    for (name, ranges, min, max) in fields(calendar) {
        for range in ranges {
            let (start, end) = (i64::from(range.start), i64::from(range.end));
            if start < min || start > max {
                errors.push(format!("{name} Start is not in range [{min}-{max}]"));
            }
            if end != 0 && (end < start || end > max) {
                errors.push(format!("{name} End is before Start or not in range [{min}-{max}]"));
            }
            if range.step < 0 {
                errors.push(format!("{name} has invalid Step"));
            }
        }
    }
    if calendar.comment.len() > COMMENT_BYTES_MAX {
        errors.push("comment is too long".to_owned());
    }
    refuse(&errors)
}

/// Refuses steps below zero in excluded calendars. The Temporal server does not check these calendars, and
/// never returns from such a step.
fn check_steps(calendar: &StructuredCalendarSpec) -> Result<(), Error> {
    let errors: Vec<String> = fields(calendar)
        .iter()
        .flat_map(|(name, ranges, ..)| ranges.iter().map(move |range| (name, range)))
        .filter(|(_, range)| range.step < 0)
        .map(|(name, _)| format!("{name} has invalid Step"))
        .collect();
    refuse(&errors)
}

fn check_interval(interval: &IntervalSpec) -> Result<(), Error> {
    let (interval, phase) = (nanos(interval.interval.as_ref()), nanos(interval.phase.as_ref()));
    Err(Error::new(if interval < SECOND {
        "interval is too small"
    } else if phase < 0 {
        "phase is negative"
    } else if phase >= interval {
        "phase cannot be greater than Interval"
    } else {
        return Ok(());
    }))
}

fn zone(spec: &ScheduleSpec) -> Result<Zone, Error> {
    let name = spec.timezone_name.as_str();
    if !spec.timezone_data.is_empty() {
        return Zone::from_data(name, &spec.timezone_data)
            .ok_or_else(|| Error::new("malformed time zone information"));
    }
    Zone::from_name(name).ok_or_else(|| {
        if name.contains("..") || name.starts_with(['/', '\\']) {
            Error::new("time: invalid location name")
        } else {
            Error(format!("unknown time zone {name}"))
        }
    })
}

/// Writes the defaults into the ranges of a spec, as in a schedule's description.
pub fn fill_defaults(spec: &mut ScheduleSpec) {
    let calendars =
        spec.structured_calendar.iter_mut().chain(&mut spec.exclude_structured_calendar);
    for calendar in calendars {
        let fields = [
            &mut calendar.second,
            &mut calendar.minute,
            &mut calendar.hour,
            &mut calendar.day_of_month,
            &mut calendar.month,
            &mut calendar.year,
            &mut calendar.day_of_week,
        ];
        for range in fields.into_iter().flatten() {
            range.end = range.end.max(range.start);
            if range.step == 0 {
                range.step = 1;
            }
        }
    }
}
