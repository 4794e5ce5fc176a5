//! Decides whether the heartbeat with this cluster's ID is its own.

use std::time::Duration;

use everspan_meta::BeatId;
use everspan_types::Time;

use super::heartbeat::{Heartbeat, silence_max};

/// Whether a heartbeat that has this cluster's ID was written by this cluster, or by another with the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Authorship {
    Own,
    /// The writer is either this cluster before its restart, or a running cluster from which this one was just cloned.
    /// The next heartbeats will tell.
    Undecided,
    /// The writer is another cluster with the same ID: one of the two runs on a copy of the other's data.
    Rival,
}

/// The local facts that are needed to decide who wrote a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(super) struct BeatReader<'a> {
    pub(super) now: Time,
    pub(super) origin: &'a str,
    /// The IDs of this cluster's last and next heartbeats, as recorded in its metadata.
    pub(super) announced: Option<(BeatId, BeatId)>,
    pub(super) uptime: Duration,
    /// The number of the first heartbeat that could have come from either this cluster or a clone, and the time since
    /// it was read.
    pub(super) first_read: Option<(u64, Duration)>,
}

pub(super) fn authorship(reader: &BeatReader<'_>, found: &Heartbeat) -> Authorship {
    let (age, silence) = (reader.now.since(found.written_at), silence_max(found.period));
    let may_be_alive = match (reader.announced, reader.first_read) {
        (Some((last, next)), _) => {
            // An earlier one is a write that arrived late, or is in a store that went back.
            if found.id.number >= last.number && found.id != last && found.id != next {
                return Authorship::Rival;
            }
            // Within that uptime, a living original gets past `next`.
            age < found.period * 3 / 2 && reader.uptime < silence + found.period
        }
        (None, Some((first, _))) if found.id.number > first + 1 => return Authorship::Rival,
        // The time of the watch ends the wait for a heartbeat from the future.
        (None, first) => age < silence && first.is_none_or(|(_, watched)| watched < silence * 2),
    };
    if may_be_alive && found.origin != reader.origin {
        Authorship::Undecided
    } else {
        Authorship::Own
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const PERIOD: u64 = 5;

    fn id(number: u64) -> BeatId {
        BeatId { number, token: Uuid::from_u128(number.into()) }
    }

    /// The original cluster's newest heartbeat at time `second`.
    fn beat_at(second: u64) -> Heartbeat {
        Heartbeat {
            id: id(second / PERIOD),
            origin: "original".into(),
            written_at: Time::from_millis(second / PERIOD * PERIOD * 1_000),
            period: Duration::from_secs(PERIOD),
            ..Heartbeat::default()
        }
    }

    /// Simulates a process that reads the heartbeat every second. Returns its first definite verdict on who wrote the
    /// heartbeat, and how many seconds that took.
    fn verdict(origin: &str, copied: Option<u64>, started: u64, died: u64) -> (Authorship, u64) {
        let read = |waited: u64| {
            let uptime = Duration::from_secs(waited);
            let reader = BeatReader {
                now: Time::from_millis((started + waited) * 1_000),
                origin,
                announced: copied.map(|at| (id(at / PERIOD), id(at / PERIOD + 1))),
                uptime,
                first_read: (waited > 0).then_some((started.min(died) / PERIOD, uptime)),
            };
            (authorship(&reader, &beat_at((started + waited).min(died))), waited)
        };
        (0..60).map(read).find(|(found, _)| *found != Authorship::Undecided).unwrap()
    }

    #[test]
    fn heartbeats_distinguish_cloned_cluster_from_restarted_original() {
        for copied in 100..110 {
            for started in copied..copied + 20 {
                for claim in [Some(copied), None] {
                    assert_eq!(verdict("copy", claim, started, u64::MAX).0, Authorship::Rival);
                    assert_eq!(verdict("moved", claim, started, copied).0, Authorship::Own);
                    assert_eq!(verdict("original", claim, started, copied), (Authorship::Own, 0));
                }
            }
        }
    }

    #[test]
    fn stale_heartbeat_reveals_clone_only_if_numbered_beyond_own_heartbeats() {
        assert_eq!(verdict("original", Some(100), 900, 110), (Authorship::Rival, 0));
        assert_eq!(verdict("original", Some(100), 900, 105), (Authorship::Own, 0));
        assert_eq!(verdict("original", Some(100), 900, 50), (Authorship::Own, 0));
    }
}
