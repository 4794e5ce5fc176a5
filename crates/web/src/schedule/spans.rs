//! Durations as readers type them: "90s", "1h30m", "2d".

use std::time::Duration;

const UNITS: [(&str, u64); 4] = [("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];

/// A duration in whole seconds, with the largest units that fit: "1h30m". Empty for none.
pub(crate) fn write(duration: Duration) -> String {
    let mut left = duration.as_secs();
    let mut text = String::new();
    for (unit, seconds) in UNITS {
        let count = left / seconds;
        left %= seconds;
        if count > 0 {
            text += &format!("{count}{unit}");
        }
    }
    text
}

/// Reads such a text. None if it is empty.
///
/// # Errors
/// What is wrong with it.
pub(crate) fn read(text: &str) -> Result<Option<Duration>, String> {
    let bad = || format!("“{text}” is no duration, such as 90s, 1h30m or 2d");
    let mut rest = text.trim();
    if rest.is_empty() {
        return Ok(None);
    }
    let mut sum: u64 = 0;
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit()).ok_or_else(bad)?;
        let (number, after) = rest.split_at(end);
        let count: u64 = number.parse().map_err(|_| bad())?;
        let after = after.trim_start();
        let (unit, seconds) =
            UNITS.iter().find(|(unit, _)| after.starts_with(unit)).ok_or_else(bad)?;
        let part = count.checked_mul(*seconds).ok_or_else(bad)?;
        sum = sum.checked_add(part).filter(|sum| i64::try_from(*sum).is_ok()).ok_or_else(bad)?;
        rest = after[unit.len()..].trim_start();
    }
    Ok(Some(Duration::from_secs(sum)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_come_back() {
        for (text, seconds) in
            [("90s", 90), ("1h30m", 5_400), ("2d", 172_800), ("365d", 31_536_000)]
        {
            assert_eq!(read(text), Ok(Some(Duration::from_secs(seconds))));
        }
        assert_eq!(write(Duration::from_secs(5_405)), "1h30m5s");
        assert_eq!(read(" 1h 30m "), Ok(Some(Duration::from_secs(5_400))));
        assert_eq!((read(""), write(Duration::ZERO)), (Ok(None), String::new()));
        for bad in ["5", "h", "1y", "-1s", "1.5h", "99999999999999999999s", "9223372036854775808s"]
        {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
