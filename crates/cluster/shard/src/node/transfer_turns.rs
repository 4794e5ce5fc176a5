//! Chooses which shards of a node transfer their slots now. Pure.
//!
//! One transfer keeps a checkpoint thread busy, and more of them would only delay calls. So large shards transfer one
//! at a time, in rotation.

use std::time::Duration;

/// A shard with fewer bytes of history transfers its slots quickly, so it never waits for others.
const LARGE_BYTES: u64 = 512 << 10;
/// How long one large shard may transfer before the next one. It applies even to an unfinished transfer, which may be
/// blocked.
const TURN_LENGTH: Duration = Duration::from_secs(30);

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

    #[test]
    fn large_shards_transfer_slots_one_at_a_time_and_small_ones_never_wait() {
        let ready = || vec![(LARGE_BYTES, 'A'), (0, 'b'), (LARGE_BYTES, 'C'), (9, 'd')];
        let chosen =
            [0, 1, 2].map(|turn| String::from_iter(transfers_in_turn(ready(), TURN_LENGTH * turn)));
        assert_eq!(chosen, ["bdA", "bdC", "bdA"]);
    }
}
