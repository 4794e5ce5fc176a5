//! Paces the writes of a busy log, so that more proposals share a sync.
//!
//! A fast disk syncs before many proposals have gathered. Each sync then wakes all threads for a few of them, and takes
//! more CPU time than they do.

use std::time::Duration;

/// Minimum time between the starts of two writes of a busy log. If a write takes longer, there is no added delay.
const WRITE_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// Number of proposals in one write from which a log counts as busy. With fewer, writes are not delayed.
const BUSY: usize = 6;

/// How long to delay the next write, so that more proposals can join it. The last write had `proposals`, and began
/// `since` ago.
///
/// A log with peers never waits: each commit takes three of its polls, and most of its input needs no write.
/// Pauses of 1 to 10 ms save syncs there, but little processor time.
pub(crate) fn pause(proposals: usize, since: Duration, has_peers: bool) -> Duration {
    if has_peers || proposals < BUSY {
        Duration::ZERO
    } else {
        WRITE_INTERVAL_MIN.saturating_sub(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_paced_only_for_a_busy_single_node_with_a_fast_disk() {
        let micros = Duration::from_micros;
        assert_eq!(pause(BUSY, micros(300), false), micros(700));
        assert_eq!(pause(BUSY, micros(1_200), false), Duration::ZERO);
        assert_eq!(pause(BUSY - 1, micros(300), false), Duration::ZERO);
        assert_eq!(pause(BUSY, micros(300), true), Duration::ZERO);
    }
}
