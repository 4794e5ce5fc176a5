//! Shares a shard's time between a split or merge and the reads that span all shards. Pure.
//!
//! Such a read succeeds only while no slot is in transit. So it asks each giving shard to begin no further transfer,
//! and repeats that until it is done. After a pause, the transfer gets a turn that readers cannot interrupt.

use std::time::Duration;

/// How long one request pauses the move of hash slots to another shard.
pub(crate) const PAUSE_LEASE: Duration = Duration::from_millis(300);
/// Longest pause of a move of hash slots, however often readers request it.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(10);
/// After a pause, a move of hash slots runs uninterrupted for the pause's length divided by this number.
const TURN_DIVISOR: u32 = 4;

/// The latest pause of a shard's move of hash slots, requested by a read that spans all shards. Times are from the
/// boot-time clock.
#[derive(Debug, Default)]
pub(super) struct TransferPause {
    since: Duration,
    until: Duration,
}

impl TransferPause {
    pub(super) fn request(&mut self, now: Duration) {
        if self.is_active(now) {
            self.until = (now + PAUSE_LEASE).min(self.since + PAUSE_MAX);
        } else if now >= self.until + self.until.saturating_sub(self.since) / TURN_DIVISOR {
            *self = Self { since: now, until: now + PAUSE_LEASE };
        }
    }

    pub(super) fn is_active(&self, now: Duration) -> bool {
        now < self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_pause_expires_unless_renewed() {
        let (mut pause, now) = (TransferPause::default(), Duration::from_secs(5));
        assert!(!pause.is_active(now));
        pause.request(now);
        assert!(pause.is_active(now) && !pause.is_active(now + PAUSE_LEASE));
    }

    #[test]
    fn repeated_pauses_leave_slot_transfer_a_fifth_of_the_time() {
        for interval in [1, 100, 301, 375] {
            let mut pause = TransferPause::default();
            let free = (0..75_000).filter(|ms| {
                let now = Duration::from_millis(*ms);
                if ms % interval == 0 {
                    pause.request(now);
                }
                !pause.is_active(now)
            });
            let free = free.count();
            assert!((15_000..40_000).contains(&free), "{free} ms with a request every {interval}");
        }
    }
}
