//! Reads the value of `--at`, and prints times.

use std::{path::Path, time::Duration};

use everspan_types::Time;
use jiff::{
    Timestamp,
    civil::DateTime,
    tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase},
};

const FORMS: &str = "write a time as \"2026-12-28 14:03\", \"2026-12-28 14:03:05 UTC\", 2026-12-28T14:03:05+01:00 \
    or \"10 minutes ago\", or give the number of a restore point";
const CLOCK: &str = "%Y-%m-%d %H:%M:%S";

/// What `--at` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum When {
    Number(u64),
    Time(Time),
    /// A time without a zone, read in this machine's.
    LocalTime(Time),
}

/// This machine's time zone. It is unknown if `TZ` names none.
#[derive(Clone, Debug)]
pub(super) struct LocalZone(Option<TimeZone>);

impl LocalZone {
    /// The zone of `TZ`, or else of `/etc/localtime`, or else UTC.
    pub(super) fn of_machine() -> Self {
        let of_file = |path: &Path| TimeZone::tzif("local", &std::fs::read(path).ok()?).ok();
        let Some(name) = std::env::var_os("TZ") else {
            return Self(of_file(Path::new("/etc/localtime")).or(Some(TimeZone::UTC)));
        };
        let name = name.to_string_lossy();
        Self(match name.trim_start_matches(':') {
            "" => Some(TimeZone::UTC),
            path if path.starts_with('/') => of_file(Path::new(path)),
            name => time_zone_by_name(name).or_else(|| TimeZone::posix(name).ok()),
        })
    }

    /// A time in UTC, and in this zone if that differs.
    pub(super) fn show(&self, time: Time) -> String {
        let at = stamp(time);
        match self.0.as_ref().filter(|zone| zone.to_offset(at).seconds() != 0) {
            Some(zone) => {
                let local = at.to_zoned_datetime(zone.clone()).strftime("%Y-%m-%d %H:%M:%S %:z");
                format!("{} ({local} here)", utc(time))
            }
            None => utc(time),
        }
    }
}

fn time_zone_by_name(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown())
}

fn stamp(time: Time) -> Timestamp {
    Timestamp::from_nanosecond(i128::from(time.as_nanos())).unwrap_or_default()
}

fn time_of(stamp: Timestamp) -> Time {
    Time::from_nanos(u64::try_from(stamp.as_nanosecond().max(0)).unwrap_or(u64::MAX))
}

/// As in "2026-12-28 14:03:05 UTC".
pub(super) fn utc(time: Time) -> String {
    format!("{} UTC", stamp(time).strftime(CLOCK))
}

pub(super) fn rfc3339(time: Time) -> String {
    time.to_proto().to_string()
}

pub(crate) fn from_rfc3339(text: &str) -> Option<Time> {
    text.parse().ok().map(time_of)
}

/// Reads "90s", "10 minutes", "an hour" or "1h 30m".
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim().to_ascii_lowercase();
    let one = text.strip_prefix("an ").or_else(|| text.strip_prefix("a "));
    let text = one.map_or_else(|| text.clone(), |unit| format!("1{unit}"));
    // A bare 0 is more likely an unset variable than a duration.
    let parsed = everspan_types::duration::parse(&text).ok().filter(|_| text != "0");
    parsed.ok_or_else(|| "write a duration as 90s, \"10 minutes\" or \"1h 30m\"".into())
}

/// Reads the value of `--at`.
pub(super) fn parse(text: &str, now: Time, local: &LocalZone) -> Result<When, String> {
    let text = text.trim();
    let unknown = || format!("--at {text:?} is not a valid time: {FORMS}");
    if let Ok(number) = text.parse() {
        return Ok(When::Number(number));
    }
    let lower = text.to_ascii_lowercase();
    if lower == "now" {
        return Ok(When::Time(now));
    }
    if let Some(span) = lower.strip_suffix("ago") {
        return duration(span).map(|span| When::Time(now - span)).map_err(|_| unknown());
    }
    let (clock, zone) = match text.rsplit_once(' ') {
        // As this command prints it.
        Some((clock, offset)) if offset.starts_with(['+', '-']) || offset == "Z" => {
            return from_rfc3339(&format!("{clock}{offset}")).map(When::Time).ok_or_else(unknown);
        }
        Some((clock, name)) if name.starts_with(|c: char| c.is_ascii_alphabetic()) => {
            // "EST" and "CET" are in the database too, but people also write them for summer time.
            let is_clear = name.contains('/') || ["UTC", "GMT"].contains(&&*name.to_uppercase());
            (clock, Some(time_zone_by_name(name).filter(|_| is_clear).ok_or_else(unknown)?))
        }
        _ => (text, None),
    };
    if let Some(time) = from_rfc3339(clock) {
        return if zone.is_none() { Ok(When::Time(time)) } else { Err(unknown()) };
    }
    let is_plain = clock.contains(':') && !clock.contains('[');
    let clock: DateTime = clock.parse().ok().filter(|_| is_plain).ok_or_else(unknown)?;
    let Some(used) = zone.as_ref().or(local.0.as_ref()) else {
        return Err("the variable TZ names no known time zone: add UTC or an offset to --at".into());
    };
    let shown = clock.strftime(CLOCK);
    match used.to_ambiguous_timestamp(clock).offset() {
        AmbiguousOffset::Unambiguous { offset } => {
            let time = time_of(offset.to_timestamp(clock).map_err(|_| unknown())?);
            Ok(if zone.is_some() { When::Time(time) } else { When::LocalTime(time) })
        }
        AmbiguousOffset::Fold { before, after } => Err(format!(
            "{shown} occurred twice, because the clocks went back: write \"{shown} {before}\" for the first \
             time, or \"{shown} {after}\" for the second"
        )),
        AmbiguousOffset::Gap { .. } => {
            Err(format!("{shown} never occurred, because the clocks went forward"))
        }
    }
}
