//! Decides when an upload is so much slower than recent ones that it should be repeated. Pure.
//!
//! Buffers hide an upload's progress, so only its total time tells a lost upload from a slow link.

use std::time::Duration;

/// A transfer that is slower than this on average is given up.
const BYTES_PER_SECOND_MIN: usize = 16 << 10;
/// The rate that the first upload must reach. A link of 1 Mbit/s does.
const BYTES_PER_SECOND_FIRST: usize = 100_000;
const BYTES_PER_SECOND_MAX: usize = 1 << 20;
/// The time of a smaller upload is mostly latency.
pub(crate) const MEASURED_BYTES_MIN: usize = 256 << 10;
/// How many times slower than the last one an upload may be.
const TOLERANCE: usize = 8;

/// The rate that an upload must reach, in bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UploadPace(usize);

impl UploadPace {
    pub(crate) const FIRST: Self = Self(BYTES_PER_SECOND_FIRST);
    pub(crate) const SLOWEST: Self = Self(BYTES_PER_SECOND_MIN);

    pub(crate) fn time_for(self, bytes: usize) -> Duration {
        Duration::from_secs((bytes / self.0) as u64)
    }

    pub(crate) fn after_success(bytes: usize, took: Duration) -> Self {
        let rate = (bytes as f64 / took.as_secs_f64()) as usize;
        Self((rate / TOLERANCE).clamp(BYTES_PER_SECOND_MIN, BYTES_PER_SECOND_MAX))
    }

    /// The link may have become slow, so the repetition gets more time.
    pub(crate) fn after_timeout(self) -> Self {
        Self((self.0 / TOLERANCE).max(BYTES_PER_SECOND_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: usize = 8 << 20;
    const AT_ONE_MEGABIT: Duration = Duration::from_secs(68);

    #[test]
    fn upload_timeout_is_short_on_fast_link_and_grows_after_timeouts() {
        let fast = UploadPace::after_success(BYTES, Duration::ZERO);
        assert_eq!(fast.time_for(BYTES), Duration::from_secs(8));
        assert_eq!(fast.after_timeout().after_timeout(), UploadPace::SLOWEST);
    }

    #[test]
    fn upload_timeout_allows_for_one_megabit_link() {
        for pace in [UploadPace::FIRST, UploadPace::after_success(BYTES, AT_ONE_MEGABIT)] {
            assert!(pace.time_for(BYTES) > AT_ONE_MEGABIT);
        }
    }
}
