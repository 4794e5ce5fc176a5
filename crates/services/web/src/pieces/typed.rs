//! Parses the times, sizes and numbers that users enter.

use std::time::Duration;

use everspan_types::{amount, duration};

/// Parses a duration of whole seconds, such as "30 d", "12h" or "1 d 12 h".
///
/// # Errors
/// A message that tells the user the expected format.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    let time =
        duration::parse(text).ok().filter(|time| !time.is_zero() && time.subsec_nanos() == 0);
    time.ok_or_else(|| format!("“{text}” is not a duration such as 30 d, 12 h or 90 min"))
}

/// Parses a whole number above 0, such as "100,000".
///
/// # Errors
/// A message that tells the user the expected format.
pub(crate) fn number(text: &str) -> Result<u64, String> {
    let number = amount::count(text).filter(|number| *number > 0);
    number.ok_or_else(|| format!("“{text}” is not a whole number above 0"))
}

/// Parses a size above 0, such as "10 GB".
///
/// # Errors
/// A message that tells the user the expected format.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    let bytes = amount::size(text).filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| format!("“{text}” is not a size such as 500 MB or 1.5 GB"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pieces::time::exactly;

    #[test]
    fn entered_duration_requires_unit_and_whole_seconds() {
        for (text, seconds) in
            [("30d", 2_592_000), (" 12 hours ", 43_200), ("90 min", 5_400), ("1 d 12 h", 129_600)]
        {
            assert_eq!(time(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for bad in ["", "0d", "5", "d", "-1 d", "1.5 s", "3 months", "99999999999999999999 d"] {
            assert!(time(bad).is_err_and(|why| why.contains(bad)), "{bad}");
        }
        let shown = Duration::from_secs(129_661);
        assert_eq!(time(&exactly(shown)), Ok(shown), "what the page shows can be sent back");
    }

    #[test]
    fn entered_sizes_and_numbers_must_be_positive() {
        assert_eq!((number("100,000"), size("1.5 GB")), (Ok(100_000), Ok(1_500_000_000)));
        for bad in ["", "0", "ten", "-5", "1.5", "1,5"] {
            assert!(size(bad).is_err() && number(bad).is_err(), "{bad}");
        }
    }
}
