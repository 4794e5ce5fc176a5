//! Parses the times, sizes and numbers that users enter.

use std::time::Duration;

/// Units of times, with the words that people use, and their seconds.
const TIMES: [(&[&str], u64); 4] = [
    (&["d", "day", "days"], 86_400),
    (&["h", "hour", "hours"], 3_600),
    (&["m", "min", "minute", "minutes"], 60),
    (&["s", "second", "seconds"], 1),
];
/// Units of sizes, the largest first.
const SIZES: [(&str, u64); 8] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("TB", 1_000_000_000_000),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("kB", 1_000),
];

/// Reads a time such as "30 d", "12h" or "1 d 12 h".
///
/// # Errors
/// What the field takes.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    let bad = || format!("“{text}” is not a duration such as 30 d, 12 h or 90 min");
    let mut rest = text.trim();
    let mut seconds = 0_u64;
    while !rest.is_empty() {
        let (number, after) = split(rest, |c| c.is_ascii_digit());
        let (unit, after) = split(after.trim_start(), char::is_alphabetic);
        let unit = unit.to_lowercase();
        let known = TIMES.iter().find(|(names, _)| names.contains(&unit.as_str()));
        let part = number.parse::<u64>().ok().and_then(|n| n.checked_mul(known?.1));
        seconds = part.and_then(|part| seconds.checked_add(part)).ok_or_else(bad)?;
        rest = after.trim_start();
    }
    if seconds == 0 { Err(bad()) } else { Ok(Duration::from_secs(seconds)) }
}

/// Splits a text after its first characters of a kind.
fn split(text: &str, is_one: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !is_one(c)).unwrap_or(text.len()))
}

/// Reads a whole number above 0, such as "100,000".
///
/// # Errors
/// What the field takes.
pub(crate) fn number(text: &str) -> Result<u64, String> {
    let number = text.trim().replace([',', ' '], "").parse().ok().filter(|n| *n > 0);
    number.ok_or_else(|| format!("“{text}” is not a whole number above 0"))
}

/// Reads a size such as "10 GB".
///
/// # Errors
/// What the field takes.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    let bad = || format!("“{text}” is not a size such as 500 MB or 10 GB");
    let (count, unit) = split(text.trim(), |c| c.is_ascii_digit() || c == ',' || c == ' ');
    let unit = match unit {
        "" | "B" | "bytes" => 1,
        unit => SIZES.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).ok_or_else(bad)?.1,
    };
    number(count).ok().and_then(|count| count.checked_mul(unit)).ok_or_else(bad)
}

/// A size as [`size`] reads it, without a loss.
pub(crate) fn exact_size(bytes: u64) -> String {
    match SIZES.iter().find(|(_, unit)| bytes > 0 && bytes.is_multiple_of(*unit)) {
        Some((name, unit)) => format!("{} {name}", bytes / unit),
        None => bytes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pieces::time::exactly;

    #[test]
    fn times_have_units() {
        for (text, seconds) in
            [("30d", 2_592_000), (" 12 hours ", 43_200), ("90 min", 5_400), ("1 d 12 h", 129_600)]
        {
            assert_eq!(time(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for bad in ["", "0d", "5", "d", "-1 d", "1.5 h", "3 weeks", "99999999999999999999 d"] {
            assert!(time(bad).is_err_and(|why| why.contains(bad)), "{bad}");
        }
        let shown = Duration::from_secs(129_661);
        assert_eq!(time(&exactly(shown)), Ok(shown), "what the page shows can be sent back");
    }

    #[test]
    fn sizes_and_numbers_are_whole() {
        for (text, bytes) in [("10 GB", 10_000_000_000), ("1gib", 1 << 30), ("1,500", 1_500)] {
            assert_eq!(size(text), Ok(bytes), "{text}");
            assert_eq!(size(&exact_size(bytes)), Ok(bytes), "{text}");
        }
        assert_eq!((number("100,000"), exact_size(7)), (Ok(100_000), "7".into()));
        for bad in ["", "0", "ten", "-5", "1.5"] {
            assert!(size(bad).is_err() && number(bad).is_err(), "{bad}");
        }
        assert!(size("99999999 TB").is_err() && size("1 XB").is_err());
    }
}
