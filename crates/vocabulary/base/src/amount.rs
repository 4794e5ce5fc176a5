//! The one parser and formatter of sizes such as `1.5GB` and `10Gi`, of counts, and of the words for "no limit".

/// The units of sizes, as they are printed. Binary units may omit their `B`, as in Kubernetes.
const UNITS: [(&str, u64); 8] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("TB", 1_000_000_000_000),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("kB", 1_000),
];
/// Most digits after the decimal point.
const DECIMALS_MAX: usize = 12;

/// True for `unlimited`, `none` and `off`, in any case.
#[must_use]
pub fn is_unlimited(text: &str) -> bool {
    ["unlimited", "none", "off"].iter().any(|word| word.eq_ignore_ascii_case(text.trim()))
}

/// Parses a whole number. Commas, spaces or underscores may separate groups of three digits.
#[must_use]
pub fn count(text: &str) -> Option<u64> {
    let groups: Vec<&str> = text.trim().split([',', ' ', '_']).collect();
    let (first, rest) = groups.split_first()?;
    let is_grouped = (1..=3).contains(&first.len()) && rest.iter().all(|group| group.len() == 3);
    (rest.is_empty() || is_grouped).then(|| groups.concat().parse().ok())?
}

/// Parses a size into bytes, rounded down. A number without a unit is in bytes.
///
/// Returns none for what people read in different ways: `1,5 GB`, `1,500 GB` and `1G`.
#[must_use]
pub fn size(text: &str) -> Option<u64> {
    let text = text.trim();
    let (number, name) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let is = |own: &str| own.eq_ignore_ascii_case(name);
    if ["", "B", "bytes"].into_iter().any(is) {
        return count(number);
    }
    let is_short = |own: &str| own.ends_with("iB") && is(&own[..2]);
    let (_, unit) = UNITS.into_iter().find(|(own, _)| is(own) || is_short(own))?;
    let (whole, decimals) = number.trim().split_once('.').unwrap_or((number, "0"));
    let has_digits = decimals.len() <= DECIMALS_MAX && decimals.bytes().all(|c| c.is_ascii_digit());
    if whole.contains(',') || !has_digits {
        return None;
    }
    let fraction = decimals.parse::<u128>().ok()? * u128::from(unit)
        / 10_u128.pow(decimals.len().try_into().ok()?);
    count(whole)?.checked_mul(unit)?.checked_add(fraction.try_into().ok()?)
}

/// A size that [`size`] reads back without a loss.
#[must_use]
pub fn exact_size(bytes: u64) -> String {
    let fitting = UNITS.iter().filter(|(_, unit)| bytes > 0 && bytes.is_multiple_of(*unit));
    match fitting.max_by_key(|(_, unit)| *unit) {
        Some((name, unit)) => format!("{} {name}", bytes / unit),
        None => bytes.to_string(),
    }
}

/// A size for reading, with at least two significant digits: "12 bytes", "3.9 kB", "85 GB". The rest is cut off.
#[must_use]
pub fn rough_size(bytes: u64) -> String {
    match UNITS.iter().find(|(name, unit)| !name.ends_with("iB") && bytes >= *unit) {
        Some((name, unit)) if bytes / unit < 10 => {
            format!("{}.{} {name}", bytes / unit, bytes % unit * 10 / unit)
        }
        Some((name, unit)) => format!("{} {name}", bytes / unit),
        None => format!("{bytes} byte{}", if bytes == 1 { "" } else { "s" }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_shown_in_their_largest_unit() {
        assert_eq!([10_000_000_000, 32 << 20].map(exact_size), ["10 GB", "32 MiB"]);
        let rough = [1, 999, 3_999, 85_900_000_000].map(rough_size);
        assert_eq!(rough, ["1 byte", "999 bytes", "3.9 kB", "85 GB"]);
    }

    #[test]
    fn sizes_parse_with_units_and_digit_separators() {
        for (text, bytes) in [
            ("10GB", 10_000_000_000),
            (" 10 gb ", 10_000_000_000),
            ("1.5GB", 1_500_000_000),
            ("0.1KiB", 102),
            ("10Gi", 10 << 30),
            ("1gib", 1 << 30),
            ("5kB", 5_000),
            ("7B", 7),
            ("1,500", 1_500),
            ("1 500 bytes", 1_500),
        ] {
            assert_eq!(size(text), Some(bytes), "{text}");
            assert_eq!(size(&exact_size(bytes)), Some(bytes), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_invalid_sizes_are_refused() {
        let ambiguous = ["1,5 GB", "1,500 GB", "1 5 GB", "1,5", "1G", "1.5", "1.500"];
        let invalid = ["", "GB", "-1", "1.GB", "1.+5GB", "10XB", "99999999999TB", "ten", "1é"];
        for text in ambiguous.into_iter().chain(invalid) {
            assert_eq!(size(text), None, "{text}");
        }
    }

    #[test]
    fn digit_separators_require_groups_of_three() {
        assert_eq!(["100,000", "1_000_000", "7"].map(count), [100_000, 1_000_000, 7].map(Some));
        assert_eq!(["1,5", "1000,000", ",500", "1,+50", "", "1.000"].map(count), [None; 6]);
    }
}
