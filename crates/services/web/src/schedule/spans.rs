//! Durations as users type them: "90s", "1h30m", "2d".

use std::time::Duration;

/// A duration in whole seconds, with the largest units that fit: "1h30m". Empty for none.
pub(crate) fn write(duration: Duration) -> String {
    match duration.as_secs() {
        0 => String::new(),
        seconds => everspan_types::duration::compact(Duration::from_secs(seconds)),
    }
}

/// Parses a duration of whole seconds, such as "1h30m". `None` if the text is empty.
///
/// # Errors
/// A message for the user, if the text is not such a duration.
pub(crate) fn read(text: &str) -> Result<Option<Duration>, String> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    match everspan_types::duration::parse(text) {
        Ok(duration) if duration.subsec_nanos() == 0 => Ok(Some(duration)),
        _ => Err(format!("“{text}” is not a duration, such as 90s, 1h30m or 2d")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedule_durations_are_parsed_and_formatted() {
        for (text, seconds) in
            [("90s", 90), ("1h30m", 5_400), ("2d", 172_800), ("365d", 31_536_000)]
        {
            assert_eq!(read(text), Ok(Some(Duration::from_secs(seconds))));
        }
        assert_eq!(write(Duration::from_secs(5_405)), "1h30m5s");
        assert_eq!(read(" 1h 30m "), Ok(Some(Duration::from_secs(5_400))));
        assert_eq!((read(""), write(Duration::ZERO)), (Ok(None), String::new()));
        for bad in ["5", "h", "1y", "-1s", "1.5s", "99999999999999999999s", "9223372036854775808s"]
        {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
