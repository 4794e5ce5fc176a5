//! Keeps calls to a server within a rate.

use std::time::Duration;

use everspan_types::{AllowedRate, RateLimiter, Time};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Spreads calls evenly over time.
#[derive(Debug)]
pub(crate) struct Pace {
    rate: AllowedRate,
    began: Instant,
    limiter: Mutex<RateLimiter>,
}

impl Pace {
    /// `rate` is in calls per second; 0 is unlimited.
    pub(crate) fn new(rate: u32) -> Self {
        let gap = Duration::from_secs(1).checked_div(rate);
        let rate = gap.map_or(AllowedRate::Unlimited, AllowedRate::Every);
        Self { rate, began: Instant::now(), limiter: Mutex::default() }
    }

    /// Waits until the next call may begin.
    pub(crate) async fn wait(&self) {
        let now = Time::ZERO + self.began.elapsed();
        let ready = {
            let mut limiter = self.limiter.lock();
            let ready = limiter.ready(self.rate);
            limiter.take(self.rate, Duration::ZERO, now);
            ready
        };
        if ready > now {
            sleep_until(self.began + ready.since(Time::ZERO)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pace_limits_call_rate() {
        let pace = Pace::new(100);
        let begin = Instant::now();
        for _ in 0..6 {
            pace.wait().await;
        }
        assert!(begin.elapsed() >= Duration::from_millis(50));
    }
}
