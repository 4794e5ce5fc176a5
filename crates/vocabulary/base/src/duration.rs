//! The one parser of durations such as `1h30m`, `1.5s` and `-2us`.

use std::time::Duration;

/// The range of a protobuf duration: 10,000 years in either direction.
pub const PROTOBUF_SECONDS_MAX: i64 = 315_576_000_000;
/// The largest number in front of a unit.
const LIMIT: u64 = 1 << 63;
/// The units that people type, and their milliseconds. Months and years have no fixed length.
const TYPED_UNITS: [(&[&str], u64); 6] = [
    (&["ms", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 604_800_000),
];

/// Which texts are durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurationSyntax {
    /// That of Go's `time.ParseDuration`.
    Go,
    /// Also `d`, for days of 24 hours.
    Days,
    /// Also weeks, units as words in any case, and spaces and commas between the parts.
    Typed,
}

/// Why a text is not a duration. The messages are Go's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("time: invalid duration {0:?}")]
    Invalid(String),
    #[error("time: missing unit in duration {0:?}")]
    NoUnit(String),
    #[error("time: unknown unit {0:?} in duration {1:?}")]
    Unit(String, String),
}

/// A text that a person typed, and that is no duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a duration such as 90s, 1h30m or 7d")]
pub struct NoDuration(String);

/// Parses a duration that a person typed.
///
/// # Errors
/// If the text is no duration, or a negative one.
pub fn parse(text: &str) -> Result<Duration, NoDuration> {
    let nanos = nanos(text, DurationSyntax::Typed).ok().and_then(|n| u128::try_from(n).ok());
    let duration = nanos.and_then(|nanos| {
        let seconds = i64::try_from(nanos / 1_000_000_000).ok()?.unsigned_abs();
        Some(Duration::new(seconds, u32::try_from(nanos % 1_000_000_000).ok()?))
    });
    duration.ok_or_else(|| NoDuration(text.to_owned()))
}

/// Like [`parse`], for the value of a flag: a number without a unit is in seconds.
///
/// # Errors
/// If the text is no duration, or a negative one.
pub fn flag(text: &str) -> Result<Duration, NoDuration> {
    let is_number = text.chars().all(|c| c.is_ascii_digit() || c == '.');
    parse(text).or_else(|error| match is_number {
        true => parse(&format!("{text}s")).map_err(|_| error),
        false => Err(error),
    })
}

/// Parses a duration into nanoseconds, exactly as Go does.
///
/// # Errors
/// If the text is no duration, or one of more than 292 years.
pub fn go(text: &str) -> Result<i64, DurationError> {
    let nanos = nanos(text, DurationSyntax::Go)?;
    i64::try_from(nanos).map_err(|_| DurationError::Invalid(text.to_owned()))
}

/// Parses a duration into nanoseconds.
///
/// # Errors
/// If the text is no duration.
pub fn nanos(text: &str, syntax: DurationSyntax) -> Result<i128, DurationError> {
    let invalid = || DurationError::Invalid(text.to_owned());
    let is_space = |c: char| syntax == DurationSyntax::Typed && c.is_whitespace();
    let signed = text.trim_matches(is_space);
    let mut rest = signed.strip_prefix(['-', '+']).unwrap_or(signed);
    // Zero alone needs no unit.
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let mut sum: i128 = 0;
    while !rest.is_empty() {
        let (whole, after) = digits(rest);
        let (fraction, after) = match after.strip_prefix('.') {
            Some(after) => digits(after),
            None => ("", after),
        };
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let whole: u64 = match whole {
            "" => 0,
            whole => whole.parse().ok().filter(|n| *n <= LIMIT).ok_or_else(invalid)?,
        };
        let end = after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len());
        let (name, after) = after.split_at(end);
        let name = name.trim_matches(is_space);
        let is_separated = syntax == DurationSyntax::Typed && !after.is_empty();
        let name = name.strip_suffix(',').filter(|_| is_separated).unwrap_or(name);
        rest = after;
        if name.is_empty() {
            return Err(DurationError::NoUnit(text.to_owned()));
        }
        let unknown = || DurationError::Unit(name.to_owned(), text.to_owned());
        let unit = unit(name, syntax).ok_or_else(unknown)?;
        let part = i128::from(whole) * i128::from(unit) + i128::from(below_one(fraction, unit));
        sum = sum.checked_add(part).ok_or_else(invalid)?;
    }
    Ok(if signed.starts_with('-') { -sum } else { sum })
}

fn digits(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()))
}

fn unit(name: &str, syntax: DurationSyntax) -> Option<u64> {
    Some(match name {
        "ns" => 1,
        // Both characters that stand for micro.
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        "d" if syntax != DurationSyntax::Go => 86_400_000_000_000,
        // A capital M could mean months.
        _ if syntax == DurationSyntax::Typed && name != "M" => {
            let is_named = |names: &[&str]| names.iter().any(|own| own.eq_ignore_ascii_case(name));
            TYPED_UNITS.iter().find(|(names, _)| is_named(names))?.1 * 1_000_000
        }
        _ => return None,
    })
}

/// A fraction of a unit in nanoseconds, rounded down. Digits beyond a 63-bit number are ignored.
fn below_one(digits: &str, unit: u64) -> u64 {
    let (mut value, mut scale) = (0_u64, 1_f64);
    for digit in digits.bytes() {
        let Some(next) = value.checked_mul(10).and_then(|v| v.checked_add((digit - b'0').into()))
        else {
            break;
        };
        if next > LIMIT {
            break;
        }
        (value, scale) = (next, scale * 10.0);
    }
    #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    let nanos = (value as f64 * (unit as f64 / scale)) as u64;
    nanos
}

/// Converts a duration of the API; `None` if it is negative. The library's conversion overflows at `i64::MIN`.
#[must_use]
pub fn from_proto(given: prost_types::Duration) -> Option<Duration> {
    let given = given.normalized();
    Some(Duration::new(given.seconds.try_into().ok()?, given.nanos.try_into().ok()?))
}

/// A protobuf duration, if it is there and above zero.
#[must_use]
pub fn positive(given: Option<prost_types::Duration>) -> Option<Duration> {
    given.and_then(from_proto).filter(|duration| !duration.is_zero())
}

/// Days, hours, minutes and seconds.
fn parts(duration: Duration) -> [u64; 4] {
    let seconds = duration.as_secs();
    [seconds / 86_400, seconds % 86_400 / 3_600, seconds % 3_600 / 60, seconds % 60]
}

/// A duration for reading, down to milliseconds: "1 min 30 s".
#[must_use]
pub fn in_words(duration: Duration) -> String {
    let counts = parts(duration).into_iter().chain([duration.subsec_millis().into()]);
    let shown = counts.zip(["d", "h", "min", "s", "ms"]).filter(|(count, _)| *count > 0);
    let text: Vec<String> = shown.map(|(count, unit)| format!("{count} {unit}")).collect();
    if text.is_empty() { "0 s".into() } else { text.join(" ") }
}

/// A duration for reading, in at most two units and with at least two significant digits: "310 ms", "1.8 s", "1 min 52 s",
/// "16 min", "1 h 11 min", "29 d". The rest is cut off, so that no limit seems reached before its time.
#[must_use]
pub fn short(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        seconds @ 1..10 => format!("{seconds}.{} s", duration.subsec_millis() / 100),
        _ => rough(duration),
    }
}

/// Like [`short`], but in whole seconds.
#[must_use]
pub fn rough(duration: Duration) -> String {
    let smallest_unit = match parts(duration) {
        [0, 0, ..10, _] => 1,
        [0, ..] => 60,
        [..10, ..] => 3_600,
        _ => 86_400,
    };
    in_words(Duration::from_secs(duration.as_secs() / smallest_unit * smallest_unit))
}

/// A duration that [`parse`] reads back without a loss: "1m30s".
#[must_use]
pub fn compact(duration: Duration) -> String {
    let [days, hours, minutes, seconds] = parts(duration);
    let shown =
        [(days, 'd'), (hours, 'h'), (minutes, 'm')].into_iter().filter(|(count, _)| *count > 0);
    let text: String = shown.map(|(count, unit)| format!("{count}{unit}")).collect();
    match duration.subsec_nanos() {
        0 if seconds == 0 && !text.is_empty() => text,
        0 => format!("{text}{seconds}s"),
        nanos => format!("{text}{seconds}.{}s", format!("{nanos:09}").trim_end_matches('0')),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_duration_has_two_significant_digits_and_at_most_two_units() {
        for (ms, text) in [
            (0, "0 ms"),
            (310, "310 ms"),
            (1_890, "1.8 s"),
            (6_000, "6.0 s"),
            (48_999, "48 s"),
            (60_000, "1 min"),
            (112_000, "1 min 52 s"),
            (1_019_000, "16 min"),
            (3_600_000, "1 h"),
            (4_270_000, "1 h 11 min"),
            (100_800_000, "1 d 4 h"),
            (2_509_200_000, "29 d"),
        ] {
            assert_eq!(short(Duration::from_millis(ms)), text);
        }
        assert_eq!([999, 8_900].map(|ms| rough(Duration::from_millis(ms))), ["0 s", "8 s"]);
    }

    #[test]
    fn go_duration_syntax_parses_as_in_go() {
        let good = [
            ("0", 0),
            ("-0", 0),
            ("5s", 5_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("+1.5s", 1_500_000_000),
            (".5m", 30_000_000_000),
            ("5.s", 5_000_000_000),
            ("-1ms1us1ns", -1_001_001),
            ("3\u{b5}s4\u{3bc}s", 7_000),
            ("9223372036854775807ns", i64::MAX),
            ("-9223372036854775808ns", i64::MIN),
            ("0.3333333333333333333h", 1_200_000_000_000),
        ];
        for (text, nanos) in good {
            assert_eq!(go(text), Ok(nanos), "{text}");
        }
        let bad = [
            "",
            "-",
            "+",
            "5",
            "1d",
            "s",
            ".s",
            "1 s",
            " 1s",
            "1s ",
            "1h-5m",
            "1e3s",
            "1H",
            "9223372036854775808ns",
            "3000000h",
            "1.2.3s",
            "99999999999999999999s",
        ];
        for text in bad {
            assert!(go(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_parse_with_days_words_and_spaces() {
        for (text, millis) in [
            ("0", 0),
            ("250ms", 250),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            (" 1 h 30m ", 5_400_000),
            ("2d", 172_800_000),
            ("365000d", 31_536_000_000_000),
            ("30 days", 2_592_000_000),
            ("2w", 1_209_600_000),
            ("1 Hour, 30 min", 5_400_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "5", "s", "1x", "-1s", "1m30", "1 5s", "1..5s", "99999999999999999999d"] {
            assert!(parse(text).is_err(), "{text}");
        }
        for ambiguous in ["1M", "1 month", "1y", "1,5h", "1h,"] {
            assert!(parse(ambiguous).is_err(), "{ambiguous}");
        }
    }

    #[test]
    fn duration_flag_accepts_bare_seconds() {
        assert_eq!(flag("1.5"), Ok(Duration::from_millis(1_500)));
        assert_eq!(flag("1m30s"), Ok(Duration::from_secs(90)));
        assert!(flag("").is_err() && flag("true").is_err());
    }
}
