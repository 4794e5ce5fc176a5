//! Decides when a shard with few rows in memory writes a checkpoint.
//!
//! A checkpoint writes each page that it changes twice, and one run has rows in a dozen pages. So a shard waits until
//! enough changes share those pages, or until no more come.

use std::time::Duration;

/// Bytes of changes that make a checkpoint worthwhile. With fewer, each random key rewrites a database page of its own.
const WORTHWHILE_BYTES: usize = 4 << 20;
/// The shortest checkpoint interval is the longest one divided by this, but not below [`SHORTEST_MIN`].
const SHORTEST_DIVISOR: u32 = 15;
const SHORTEST_MIN: Duration = Duration::from_secs(2);
/// A shard counts as idle once it has had no change for the longest checkpoint interval divided by this number.
const QUIET_DIVISOR: u32 = 6;
/// How many times longer than the leader a follower may go without a checkpoint. Its rows on disk are not urgent, and
/// rows deleted meanwhile are never written. The cost is a longer replay after a restart, which
/// [`crate::replica::ReplicaOptions::checkpoint_bytes`] limits.
const FOLLOWER_FACTOR: u32 = 4;

/// Decides when a checkpoint is due. All its times are from the boot-time clock.
#[derive(Debug)]
pub(super) struct CheckpointTimer {
    longest: Duration,
    last_change: Duration,
    changed_bytes: usize,
    is_transferring: bool,
}

impl CheckpointTimer {
    /// Creates the timer after a checkpoint. `longest` is a leader's longest interval between checkpoints.
    pub(super) fn new(now: Duration, longest: Duration) -> Self {
        Self { longest, last_change: now, changed_bytes: 0, is_transferring: false }
    }

    /// Records the size of all changes since the last checkpoint.
    pub(super) fn observe(&mut self, now: Duration, changed_bytes: usize) {
        if changed_bytes != self.changed_bytes {
            (self.last_change, self.changed_bytes) = (now, changed_bytes);
        }
    }

    /// Records that hash slots are moving to or from the shard, which postpones checkpoints. A slot's rows lie all over
    /// the database, so each checkpoint would rewrite most of its pages.
    pub(super) fn record_transfer(&mut self) {
        self.is_transferring = true;
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.is_transferring
    }

    /// True if it is time for a checkpoint. An urgent one waits only for the shortest interval.
    pub(super) fn is_due(
        &self,
        now: Duration,
        last_checkpoint: Duration,
        is_leader: bool,
        is_urgent: bool,
    ) -> bool {
        let is_quiet = now.saturating_sub(self.last_change) >= self.longest / QUIET_DIVISOR;
        let is_worthwhile = self.changed_bytes >= WORTHWHILE_BYTES && !self.is_transferring;
        let interval = if is_urgent || is_quiet || is_worthwhile {
            (self.longest / SHORTEST_DIVISOR).max(SHORTEST_MIN).min(self.longest)
        } else {
            self.longest
        };
        let factor = if is_leader { 1 } else { FOLLOWER_FACTOR };
        now.saturating_sub(last_checkpoint) >= interval * factor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_transfer_postpones_checkpoints_unless_urgent() {
        let (start, now) = (Duration::ZERO, Duration::from_secs(3));
        let mut timer = CheckpointTimer::new(start, Duration::from_secs(30));
        timer.observe(now, WORTHWHILE_BYTES);
        assert!(timer.is_due(now, start, true, false));
        timer.record_transfer();
        assert!(!timer.is_due(now, start, true, false) && timer.is_due(now, start, true, true));
    }
}
