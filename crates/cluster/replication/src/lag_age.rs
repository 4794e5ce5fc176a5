//! Decides when the entries that a lagging replica needs are too old to keep. Pure.
//!
//! They may contain deleted data, which must leave the disk within a day.

use std::time::Duration;

/// A replica that has received nothing for this long is not catching up.
const STALL: Duration = Duration::from_secs(60);

/// What a group keeps for lagging replicas at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LagSample {
    /// All replicas have the entries up to this index.
    pub(crate) shared_index: u64,
    /// The group keeps entries only because a replica lacks them.
    pub(crate) is_lagging: bool,
    /// Some of these are on disk.
    pub(crate) has_retained: bool,
}

/// The result of [`LagAge::observe`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LagVerdict {
    #[default]
    Recent,
    /// The entries are too old, but the replica is receiving them.
    CatchingUp,
    Expired,
}

/// The age of a group's lag. Times are from a monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct LagAge {
    /// The last shared index, and when it last advanced or no replica lagged.
    progress: Option<(u64, Duration)>,
    /// No retained entry is older than this.
    retained_since: Duration,
    pub(crate) verdict: LagVerdict,
}

impl LagAge {
    pub(crate) fn observe(&mut self, now: Duration, age_max: Duration, sample: LagSample) {
        let is_first = self.progress.is_none();
        let stalled =
            self.progress.filter(|(index, _)| sample.is_lagging && *index == sample.shared_index);
        let (_, progress_at) = *self.progress.insert(stalled.unwrap_or((sample.shared_index, now)));
        if is_first || !sample.has_retained {
            self.retained_since = progress_at;
        }
        self.verdict = if !sample.has_retained || now.saturating_sub(self.retained_since) <= age_max
        {
            LagVerdict::Recent
        } else if now.saturating_sub(progress_at) < STALL.min(age_max) {
            LagVerdict::CatchingUp
        } else {
            LagVerdict::Expired
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict after samples of a lagging replica, each with its hour, shared index and whether files exist.
    fn verdict(samples: &[(u64, u64, bool)]) -> LagVerdict {
        let (mut age, hours) = (LagAge::default(), |count: u64| Duration::from_secs(count * 3_600));
        for (hour, shared_index, has_retained) in samples.iter().copied() {
            let sample = LagSample { shared_index, is_lagging: true, has_retained };
            age.observe(hours(hour), hours(18), sample);
        }
        age.verdict
    }

    #[test]
    fn age_counts_from_the_start_of_the_lag_even_if_entries_reach_the_disk_later() {
        assert_eq!(
            verdict(&[(100, 5, false), (110, 5, false), (118, 5, true)]),
            LagVerdict::Recent
        );
        assert_eq!(
            verdict(&[(100, 5, false), (110, 5, false), (119, 5, true)]),
            LagVerdict::Expired
        );
    }

    #[test]
    fn replica_that_is_catching_up_keeps_old_entries_until_it_stalls() {
        assert_eq!(verdict(&[(100, 5, true), (119, 6, true)]), LagVerdict::CatchingUp);
        assert_eq!(verdict(&[(100, 5, true), (119, 6, true), (120, 6, true)]), LagVerdict::Expired);
    }

    #[test]
    fn age_starts_again_after_the_replica_has_caught_up() {
        assert_eq!(verdict(&[(100, 5, true), (117, 9, false), (130, 9, true)]), LagVerdict::Recent);
    }
}
