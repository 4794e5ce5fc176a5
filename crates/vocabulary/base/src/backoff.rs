//! Exponential back-off.

use std::time::Duration;

/// Delays that double, from `first` up to `max`. The caller keeps the last delay, or counts its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub first: Duration,
    pub max: Duration,
}

impl Backoff {
    /// From the first and the longest delay, in milliseconds.
    #[must_use]
    pub const fn from_millis(first: u64, max: u64) -> Self {
        Self { first: Duration::from_millis(first), max: Duration::from_millis(max) }
    }

    /// The delay that follows `previous`. The first one follows zero.
    #[must_use]
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.max)
    }

    /// The delay after so many doublings.
    #[must_use]
    pub fn nth(self, doublings: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(doublings)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_maximum() {
        let (backoff, mut delay) = (Backoff::from_millis(10, 50), Duration::ZERO);
        for (doublings, millis) in [(0, 10), (1, 20), (2, 40), (3, 50), (u32::MAX, 50)] {
            delay = backoff.after(delay);
            assert_eq!([delay, backoff.nth(doublings)], [Duration::from_millis(millis); 2]);
        }
    }
}
