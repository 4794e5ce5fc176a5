//! The rates of a limit, and their text form such as `100/1m`.

use std::{
    fmt,
    ops::{Deref, RangeInclusive},
    str::FromStr,
    time::Duration,
};

use everspan_base::{amount, duration};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

const STARTS: RangeInclusive<u32> = 1..=1_000_000;
/// Most rates of one gate. Each costs a read for every grant.
const RATES_MAX: usize = 4;
const DAY_MS: u64 = 86_400_000;
const PERIODS_MS: RangeInclusive<u64> = 10..=31 * DAY_MS;
/// The units of a period in milliseconds, longest first.
const UNITS: [(&str, u64); 4] = [("d", DAY_MS), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];

/// At most `starts` starts in any interval of `period_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StartRate {
    pub starts: u32,
    pub period_ms: u64,
}

impl StartRate {
    /// The length of the interval.
    #[must_use]
    pub fn period(self) -> Duration {
        Duration::from_millis(self.period_ms)
    }

    /// Returns the rate if a limit may have it.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the number of starts or the period is out of range.
    pub fn validate(self) -> Result<Self> {
        if !STARTS.contains(&self.starts) {
            let hint = if self.starts == 0 { "; to block all starts, set 0 permits" } else { "" };
            let max = STARTS.end();
            return Err(Error::invalid(format!("a rate must allow 1 to {max} starts{hint}")));
        }
        if !PERIODS_MS.contains(&self.period_ms) {
            return Err(Error::invalid("the period of a rate must be between 10ms and 31d"));
        }
        Ok(self)
    }

    /// As in "100 starts per 1m".
    #[must_use]
    pub fn in_words(self) -> String {
        let noun = if self.starts == 1 { "start" } else { "starts" };
        format!("{} {noun} per {}", self.starts, self.period_text())
    }

    fn period_text(self) -> String {
        let whole = UNITS.into_iter().find(|(_, ms)| self.period_ms.is_multiple_of(*ms));
        let (unit, ms) = whole.unwrap_or(("ms", 1));
        format!("{}{unit}", self.period_ms / ms)
    }
}

/// As in "100/1m", which parses to the same rate.
impl fmt::Display for StartRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.starts, self.period_text())
    }
}

/// Parses `N/PERIOD`. A period of one unit may omit its number, as in `50/s` or `1000/day`.
impl FromStr for StartRate {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let malformed = || {
            Error::invalid(
                "a rate is a whole number of starts per period, such as 100/1m, 5/10s or 1000/day",
            )
        };
        let (starts, period) = text.split_once('/').ok_or_else(malformed)?;
        let starts = amount::count(starts).ok_or_else(malformed)?;
        let one = if period.trim_start().starts_with(char::is_alphabetic) { "1" } else { "" };
        let period = duration::parse(&format!("{one}{period}")).map_err(|_| malformed())?;
        let starts = u32::try_from(starts).unwrap_or(u32::MAX);
        let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        let rate = Self { starts, period_ms }.validate()?;
        if rate.period() != period {
            return Err(Error::invalid("the period of a rate must be whole milliseconds"));
        }
        Ok(rate)
    }
}

/// Rates that all hold together, shortest period first. Without any, starts are unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StartRates(Vec<StartRate>);

impl StartRates {
    /// Sorts and checks the rates.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a rate is out of range, two have the same period, or there are too many.
    pub fn new(rates: impl IntoIterator<Item = StartRate>) -> Result<Self> {
        let mut rates = rates.into_iter().map(StartRate::validate).collect::<Result<Vec<_>>>()?;
        rates.sort_by_key(|rate| rate.period_ms);
        if let Some([one, other]) =
            rates.windows(2).find(|two| two[0].period_ms == two[1].period_ms)
        {
            return Err(Error::invalid(format!(
                "the rates {one} and {other} have the same period"
            )));
        }
        if rates.len() > RATES_MAX {
            return Err(Error::invalid(format!("a limit can have at most {RATES_MAX} rates")));
        }
        Ok(Self(rates))
    }

    /// These rates and one more. Of two with the same period, the lower one holds.
    #[must_use]
    pub fn and(mut self, rate: StartRate) -> Self {
        self.0.push(rate);
        self.0.sort_by_key(|rate| (rate.period_ms, rate.starts));
        self.0.dedup_by_key(|rate| rate.period_ms);
        self
    }

    /// As in "500 starts per 1m and 100000 starts per 1d". Empty without rates.
    #[must_use]
    pub fn in_words(&self) -> String {
        self.iter().map(|rate| rate.in_words()).collect::<Vec<_>>().join(" and ")
    }
}

impl Deref for StartRates {
    type Target = [StartRate];

    fn deref(&self) -> &[StartRate] {
        &self.0
    }
}

/// Does not check the rate.
impl From<Option<StartRate>> for StartRates {
    fn from(rate: Option<StartRate>) -> Self {
        Self(rate.into_iter().collect())
    }
}

/// As in "500/1m + 100000/1d", or "unlimited". Both parse to the same rates.
impl fmt::Display for StartRates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rates: Vec<String> = self.iter().map(StartRate::to_string).collect();
        if rates.is_empty() { f.write_str("unlimited") } else { f.write_str(&rates.join(" + ")) }
    }
}

/// Parses a word for "no limit", or rates that are separated by ` + ` or by a comma and a space.
impl FromStr for StartRates {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        if amount::is_unlimited(text) {
            return Ok(Self::default());
        }
        let rates = text.split(" + ").flat_map(|part| part.split(", ")).map(str::parse);
        Self::new(rates.collect::<Result<Vec<_>>>()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_prints_in_its_largest_whole_unit() {
        for (typed, shown) in [
            ("100/1m", "100/1m"),
            ("50/s", "50/1s"),
            (" 5 / 1m30s ", "5/90s"),
            ("1/0.01s", "1/10ms"),
            ("100/min", "100/1m"),
            ("100,000 / day", "100000/1d"),
            ("1000000/744h", "1000000/31d"),
        ] {
            let rate: StartRate = typed.parse().unwrap();
            assert_eq!(rate.to_string(), shown);
            assert_eq!(shown.parse::<StartRate>().unwrap(), rate);
        }
    }

    #[test]
    fn rate_list_is_sorted_by_period_and_rejects_duplicate_periods() {
        for (typed, shown) in [("100,000/day, 500/min", "500/1m + 100000/1d"), ("off", "unlimited")]
        {
            let rates: StartRates = typed.parse().unwrap();
            assert_eq!((rates.to_string().as_str(), shown.parse()), (shown, Ok(rates)));
        }
        for text in ["1/min, 2/60s", "1/s, 2/m, 3/h, 4/d, 5/w", "1/s, off", "1/s,2/m"] {
            assert!(text.parse::<StartRates>().is_err(), "{text}");
        }
    }

    #[test]
    fn invalid_rate_error_gives_reason() {
        for (texts, reason) in [
            (["", "100", "100/", "/1s"], "such as 100/1m"),
            (["1.5/1s", "-1/1s", "1/-1s", "1/60"], "such as 100/1m"),
            (["0/1s", "1000001/1s", "4294967297/1s", "0/0"], "1 to 1000000 starts"),
            (["1/0s", "1/9ms", "1/32d", "1/999999999999d"], "between 10ms and 31d"),
        ] {
            for text in texts {
                let error = text.parse::<StartRate>().unwrap_err().to_string();
                assert!(error.contains(reason), "{text}: {error}");
            }
        }
        assert!("1/10.5ms".parse::<StartRate>().is_err());
    }
}
