//! Chooses which shards of a node transfer their slots now. Pure.
//!
//! One transfer keeps a checkpoint thread busy, and more of them would only delay calls. So large shards transfer one
//! at a time, in rotation. All transfers pause once their checkpoints have taken more than a quarter of the time.

use std::time::Duration;

/// A shard with fewer bytes of history transfers its slots quickly, so it never waits for others.
const LARGE_BYTES: u64 = 512 << 10;
/// How long one large shard may transfer before the next one. It applies even to an unfinished transfer, which may be
/// blocked.
const TURN_LENGTH: Duration = Duration::from_secs(30);

/// A checkpoint of a transfer is paid off after this many times its duration.
const DISK_SHARE_DIVISOR: u32 = 4;
/// Transfers pause while more than this is not paid off, so short ones never do.
const DEBT_ALLOWED: Duration = Duration::from_secs(20);
/// A disk that hung once must not stop transfers for hours.
const DEBT_MAX: Duration = Duration::from_secs(300);

/// Limits the share of the disk's time that the checkpoints of transfers take, for leaders and followers together.
#[derive(Debug, Default)]
pub(super) struct TransferDiskShare {
    /// When all checkpoints so far are paid off, by the boot-time clock.
    paid_at: Duration,
}

impl TransferDiskShare {
    /// Records a checkpoint with moved rows that has just ended.
    pub(super) fn record(&mut self, now: Duration, took: Duration) {
        let began = now.saturating_sub(took);
        self.paid_at = (self.paid_at.max(began) + took * DISK_SHARE_DIVISOR).min(now + DEBT_MAX);
    }

    pub(super) fn is_used_up(&self, now: Duration) -> bool {
        self.paid_at > now + DEBT_ALLOWED
    }
}

/// Selects the transfers that may run now: all small ones, and one large one. Each comes with the bytes of its shard's
/// history.
pub(super) fn transfers_in_turn<T>(ready: Vec<(u64, T)>, now: Duration) -> Vec<T> {
    let (large, small): (Vec<_>, Vec<_>) =
        ready.into_iter().partition(|(bytes, _)| *bytes >= LARGE_BYTES);
    let turn = (now.as_secs() / TURN_LENGTH.as_secs()) as usize % large.len().max(1);
    small.into_iter().chain(large.into_iter().nth(turn)).map(|(_, transfer)| transfer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of an hour in which a transfer writes, if it always has a checkpoint of this length.
    fn busy_seconds(checkpoint_seconds: u64) -> u64 {
        let (mut share, mut now, mut busy) = (TransferDiskShare::default(), 1_000, 0);
        while now < 4_600 {
            if share.is_used_up(Duration::from_secs(now)) {
                now += 1;
                continue;
            }
            (now, busy) = (now + checkpoint_seconds, busy + checkpoint_seconds);
            share.record(Duration::from_secs(now), Duration::from_secs(checkpoint_seconds));
        }
        busy
    }

    #[test]
    fn long_transfer_writes_for_a_quarter_of_the_time() {
        for checkpoint_seconds in [1, 7, 40] {
            assert!(
                (880..=940).contains(&busy_seconds(checkpoint_seconds)),
                "{checkpoint_seconds}"
            );
        }
    }

    #[test]
    fn short_transfer_never_pauses() {
        let mut share = TransferDiskShare::default();
        for now in (100..106).map(Duration::from_secs) {
            share.record(now, Duration::from_secs(1));
            assert!(!share.is_used_up(now));
        }
    }

    #[test]
    fn large_shards_transfer_slots_one_at_a_time_and_small_ones_never_wait() {
        let ready = || vec![(LARGE_BYTES, 'A'), (0, 'b'), (LARGE_BYTES, 'C'), (9, 'd')];
        let chosen =
            [0, 1, 2].map(|turn| String::from_iter(transfers_in_turn(ready(), TURN_LENGTH * turn)));
        assert_eq!(chosen, ["bdA", "bdC", "bdA"]);
    }
}
