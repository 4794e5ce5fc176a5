//! One of the five fields: a list of ranges with steps, parsed into a set.

use super::Error;

/// The values that a field allows, one bit each. The top bit says that the field has a star.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Set(u64);

const STAR: u64 = 1 << 63;

impl Set {
    pub(super) fn has(self, value: i64) -> bool {
        u32::try_from(value).is_ok_and(|value| self.0 & !STAR & 1_u64.wrapping_shl(value) != 0)
    }

    /// True if the field has a star, or `?`, without a step.
    pub(super) fn is_starred(self) -> bool {
        self.0 & STAR != 0
    }

    /// The values alone, a bit each.
    pub(super) fn values(self) -> u64 {
        self.0 & !STAR
    }

    pub(super) fn one(value: u32) -> Self {
        Self(1 << value)
    }
}

/// The values that a field may have.
pub(super) struct Bounds {
    name: &'static str,
    min: u64,
    max: u64,
    /// Names of the values, starting with `min`.
    names: &'static [&'static str],
}

pub(super) const MINUTE: Bounds = Bounds { name: "minute", min: 0, max: 59, names: &[] };
pub(super) const HOUR: Bounds = Bounds { name: "hour", min: 0, max: 23, names: &[] };
pub(super) const DAY_OF_MONTH: Bounds =
    Bounds { name: "day of month", min: 1, max: 31, names: &[] };
pub(super) const MONTH: Bounds = Bounds {
    name: "month",
    min: 1,
    max: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
pub(super) const DAY_OF_WEEK: Bounds = Bounds {
    name: "day of week",
    min: 0,
    max: 6,
    names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"],
};

impl Bounds {
    /// All values, and the star.
    pub(super) fn all(&self) -> Set {
        Set(step_bits(self.min, self.max, 1) | STAR)
    }

    /// Parses a field. An empty part between commas adds nothing, so a lone comma never matches.
    pub(super) fn parse(&self, text: &str) -> Result<Set, Error> {
        text.split(',')
            .filter(|range| !range.is_empty())
            .try_fold(0, |bits, range| Some(bits | self.range(range)?))
            .map(Set)
            .ok_or_else(|| Error::Field { name: self.name, text: text.to_owned() })
    }

    fn range(&self, text: &str) -> Option<u64> {
        let (values, step) = match text.split_once('/') {
            Some((values, step)) => (values, Some(number(step)?)),
            None => (text, None),
        };
        let (low, high) = match values.split_once('-') {
            Some((low, high)) => (low, Some(high)),
            None => (values, None),
        };
        let starred = low == "*" || low == "?";
        let (start, end) = if starred {
            // Text after a star and a hyphen is ignored.
            (self.min, self.max)
        } else {
            let start = self.value(low)?;
            match (high, step) {
                (Some(high), _) => (start, self.value(high)?),
                // A value with a step starts a range up to the maximum.
                (None, Some(_)) => (start, self.max),
                (None, None) => (start, start),
            }
        };
        let step = step.unwrap_or(1);
        if start < self.min || end > self.max || start > end || step == 0 {
            return None;
        }
        let star = if starred && step == 1 { STAR } else { 0 };
        Some(step_bits(start, end, step) | star)
    }

    fn value(&self, text: &str) -> Option<u64> {
        match (self.min..).zip(self.names).find(|(_, name)| name.eq_ignore_ascii_case(text)) {
            Some((value, _)) => Some(value),
            None => number(text),
        }
    }
}

/// One bit for each `step` from `start` to `end`; all are below 63.
fn step_bits(start: u64, end: u64, step: u64) -> u64 {
    let step = usize::try_from(step).unwrap_or(usize::MAX);
    (start..=end).step_by(step).fold(0, |bits, value| bits | 1 << value)
}

/// Parses decimal digits with an optional sign: not negative, and at most what Go's `int` holds.
fn number(text: &str) -> Option<u64> {
    u64::try_from(text.parse::<i64>().ok()?).ok()
}
