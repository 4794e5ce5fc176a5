//! Measures the rate of events over the last 30 s.

use std::{collections::VecDeque, time::Duration};

use everspan_types::Time;

/// Shortest time, in seconds, to divide by.
const SHORTEST: f64 = 1e-3;
/// Window over which rates are measured. As in the Temporal server.
const WINDOW: Duration = Duration::from_secs(30);
/// Length of a bucket of the window. As in the Temporal server.
const BUCKET: Duration = Duration::from_secs(5);
/// How much time a rate may save up for a burst. As in the Temporal server.
pub(crate) const BURST: Duration = Duration::from_secs(1);

/// Events a second. In the first window, the sum is divided by the age, as in the Temporal server.
#[derive(Clone, Debug)]
pub(crate) struct Rate {
    began: Time,
    /// Start and count of each bucket, oldest first.
    buckets: VecDeque<(Time, u32)>,
}

impl Rate {
    pub(crate) fn new(now: Time) -> Self {
        Self { began: now, buckets: VecDeque::new() }
    }

    fn bucket(&self, now: Time) -> Time {
        let bucket = u64::try_from(BUCKET.as_nanos()).unwrap_or(u64::MAX);
        let since = u64::try_from(now.since(self.began).as_nanos()).unwrap_or(u64::MAX);
        self.began + Duration::from_nanos(since / bucket * bucket)
    }

    pub(crate) fn count(&mut self, now: Time) {
        let bucket = self.bucket(now);
        match self.buckets.back_mut() {
            Some((at, n)) if *at >= bucket => *n += 1,
            _ => self.buckets.push_back((bucket, 1)),
        }
        while self.buckets.front().is_some_and(|(at, _)| now.since(*at) >= WINDOW + BUCKET) {
            self.buckets.pop_front();
        }
    }

    pub(crate) fn per_second(&self, now: Time) -> f64 {
        let bucket = self.bucket(now);
        let from = bucket - WINDOW;
        let sum: u32 = self.buckets.iter().filter(|(at, _)| *at >= from).map(|(_, n)| n).sum();
        let elapsed = (now.since(bucket) + WINDOW).min(now.since(self.began)).as_secs_f64();
        // The caller may have taken the time before the first event.
        f64::from(sum) / elapsed.max(SHORTEST)
    }

    /// True if the window is empty.
    pub(crate) fn is_quiet(&self, now: Time) -> bool {
        self.buckets.back().is_none_or(|(at, _)| now.since(*at) >= WINDOW + BUCKET)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: Time = Time::from_millis(1_000_000);

    #[test]
    fn rate_in_the_first_window_is_divided_by_elapsed_time() {
        let mut rate = Rate::new(T0);
        let now = T0 + Duration::from_secs(2);
        for _ in 0..10 {
            rate.count(now);
        }
        assert!((rate.per_second(now) - 5.0).abs() < 1e-9);
        let later = T0 + Duration::from_secs(31);
        assert!((rate.per_second(later) - 10.0 / 31.0).abs() < 1e-9);
        assert!(rate.per_second(T0 + Duration::from_secs(60)) == 0.0);
        assert!(rate.is_quiet(T0 + Duration::from_secs(60)));
    }
}
