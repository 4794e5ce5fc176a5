//! Keeps calls to a server within a rate.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Spreads calls evenly over time.
#[derive(Debug)]
pub(crate) struct Pace {
    gap: Duration,
    next: Mutex<Instant>,
}

impl Pace {
    /// `rate` is in calls per second; 0 is unlimited.
    pub(crate) fn new(rate: u32) -> Self {
        let gap = Duration::from_secs(1).checked_div(rate).unwrap_or_default();
        Self { gap, next: Mutex::new(Instant::now()) }
    }

    /// Waits until the next call may begin.
    pub(crate) async fn turn(&self) {
        if self.gap.is_zero() {
            return;
        }
        let at = {
            let mut next = self.next.lock();
            let at = (*next).max(Instant::now());
            *next = at + self.gap;
            at
        };
        sleep_until(at).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn calls_have_gaps() {
        let pace = Pace::new(100);
        let begin = Instant::now();
        for _ in 0..6 {
            pace.turn().await;
        }
        assert!(begin.elapsed() >= Duration::from_millis(50));
    }
}
