//! Limits the rate of events.

use std::time::Duration;

use crate::Time;

/// Lower rates count as zero, because their interval does not fit a `Duration`.
const RATE_MIN: f64 = 1e-9;

/// A rate limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AllowedRate {
    Unlimited,
    Never,
    /// One event in this interval.
    Every(Duration),
}

impl AllowedRate {
    /// From events a second. `None` is unlimited.
    pub fn of(rate: Option<f64>) -> Self {
        match rate {
            None => AllowedRate::Unlimited,
            Some(rate) if rate.is_infinite() => AllowedRate::Unlimited,
            // NaN counts as zero.
            Some(rate) if rate.is_nan() || rate <= RATE_MIN => AllowedRate::Never,
            Some(rate) => AllowedRate::Every(Duration::from_secs_f64(1.0 / rate)),
        }
    }

    /// The limit of a key with a weight in thousandths.
    pub fn with_weight(self, weight: u32) -> Self {
        match self {
            AllowedRate::Every(each) => {
                AllowedRate::Every(each.mul_f64(1_000.0 / f64::from(weight.max(1))))
            }
            other => other,
        }
    }
}

/// A leaky bucket. It stores only when the next event is allowed. The default has a whole burst saved up.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RateLimiter {
    ready: Time,
}

impl RateLimiter {
    /// A limiter that has nothing saved up at `now`.
    pub fn starting_at(now: Time) -> Self {
        Self { ready: now }
    }

    /// When the next event is allowed.
    pub fn ready(&self, limit: AllowedRate) -> Time {
        match limit {
            AllowedRate::Unlimited => Time::ZERO,
            AllowedRate::Never => Time::MAX,
            AllowedRate::Every(_) => self.ready,
        }
    }

    /// Counts an event. Of the time that passed unused, at most `burst` is saved up.
    pub fn take(&mut self, limit: AllowedRate, burst: Duration, now: Time) {
        if let AllowedRate::Every(each) = limit {
            self.ready = self.ready.max(now - burst) + each;
        }
    }

    /// Takes an event back.
    pub fn give_back(&mut self, limit: AllowedRate) {
        if let AllowedRate::Every(each) = limit {
            self.ready = self.ready - each;
        }
    }

    /// Applies an interval that is `factor` times the old one. The number of events saved up or owed at `at` stays.
    pub fn rescale(&mut self, factor: f64, at: Time) {
        let scaled =
            |time: Duration| Duration::from_nanos((time.as_nanos() as f64 * factor) as u64);
        self.ready = at + scaled(self.ready.since(at)) - scaled(at.since(self.ready));
    }

    /// Applies a new limit. The next event is then at most one interval of the new limit and a burst away.
    pub fn clip(&mut self, limit: AllowedRate, burst: Duration, now: Time) {
        if let AllowedRate::Every(each) = limit {
            self.ready = self.ready.min(now + each + burst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: Time = Time::from_millis(1_000_000);
    const BURST: Duration = Duration::from_secs(1);

    #[test]
    fn rate_limiter_allows_one_second_burst_then_steady_rate() {
        let limit = AllowedRate::of(Some(10.0));
        let mut limiter = RateLimiter::default();
        let mut now = T0;
        let mut taken = 0;
        while limiter.ready(limit) <= now {
            limiter.take(limit, BURST, now);
            taken += 1;
        }
        assert_eq!(taken, 11);
        let mut later = 0;
        for _ in 0..100 {
            now = now + Duration::from_millis(50);
            while limiter.ready(limit) <= now {
                limiter.take(limit, BURST, now);
                later += 1;
            }
        }
        assert_eq!(later, 50);
    }

    #[test]
    fn zero_rate_blocks_until_rate_changes() {
        let never = AllowedRate::of(Some(0.0));
        let mut limiter = RateLimiter::default();
        assert_eq!(limiter.ready(never), Time::MAX);
        limiter.clip(AllowedRate::of(Some(2.0)), BURST, T0);
        assert!(limiter.ready(AllowedRate::of(Some(2.0))) <= T0);
    }
}
