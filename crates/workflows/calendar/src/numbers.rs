//! Numbers and intervals in the text of a schedule, with the Temporal server's messages for mistakes.

use everspan_types::duration::{DurationError, go};

/// Parses a duration into nanoseconds, in which `d` stands for days of 24 hours.
pub(crate) fn parse_with_days(text: &str) -> Result<i64, DurationError> {
    let is_number = |b: u8| b == b'.' || b.is_ascii_digit();
    let mut hours = String::new();
    let mut rest = text;
    while let Some(at) = rest.find('d') {
        let (before, after) = (&rest[..at], &rest[at + 1..]);
        let length = before.bytes().rev().take_while(|b| is_number(*b)).count();
        let (before, number) = before.split_at(at - length);
        // Malformed numbers, such as 1.2.3, stay as they are: `go` reports them.
        match number.parse::<f64>() {
            Ok(days) => hours.push_str(&format!("{before}{:.6}h", 24.0 * days)),
            Err(_) => hours.push_str(&format!("{before}{number}d")),
        }
        rest = after;
    }
    hours.push_str(rest);
    go(&hours)
}

/// Parses a whole number in decimal digits, with an optional sign. The error has Go's message.
pub(crate) fn integer(text: &str) -> Result<i64, String> {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    text.parse().map_err(|e: std::num::ParseIntError| {
        let why = match e.kind() {
            PosOverflow | NegOverflow => "value out of range",
            _ => "invalid syntax",
        };
        format!("strconv.Atoi: parsing {text:?}: {why}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_accept_days_and_parse_errors_use_go_wording() {
        assert_eq!(parse_with_days("1d"), go("24h"));
        assert_eq!(parse_with_days("1.5d2h"), go("38h"));
        assert_eq!(parse_with_days(".5d"), go("12h"));
        let message = |text| parse_with_days(text).unwrap_err().to_string();
        assert_eq!(message("5"), r#"time: missing unit in duration "5""#);
        assert_eq!(message("5x"), r#"time: unknown unit "x" in duration "5x""#);
        assert_eq!(message("x"), r#"time: invalid duration "x""#);
        assert_eq!(integer("x").unwrap_err(), r#"strconv.Atoi: parsing "x": invalid syntax"#);
    }
}
