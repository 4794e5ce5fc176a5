//! Decides how many free pages to return to the file system in one step. Pure.
//!
//! SQLite searches its whole list of free pages for each free page at the end of the file. So the longer the list is,
//! the fewer pages a step returns, and the longer is the pause after it. Checkpoints wait behind each step.

use std::time::{Duration, Instant};

/// Most pages that one step returns.
const STEP_PAGES: i64 = 1024;
/// Most entries of the list that one step searches. That takes about 20 ms.
const SEARCHED_MAX: i64 = 16 << 20;
/// Free pages for each millisecond of the pause after a shortened step.
const PAGES_PER_PAUSE_MS: u64 = 1_500;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Free pages kept for new rows: one in this many pages, and at least the second number.
pub(super) const SPARE: (i64, i64) = (8, 256);

/// The sizes that decide a step, in pages.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageCounts {
    pub(super) all: i64,
    pub(super) free: i64,
    /// Free space in the file system.
    pub(super) available: i64,
}

impl PageCounts {
    /// Free pages that should be returned. On a full disk, deletions must free space that the log can use too.
    pub(super) fn excess(self) -> i64 {
        (self.free - (self.all.min(self.available) / SPARE.0).max(SPARE.1)).max(0)
    }
}

#[derive(Debug, Default)]
pub(super) struct VacuumPace {
    paused_until: Option<Instant>,
}

impl VacuumPace {
    /// The number of pages to return now.
    pub(super) fn step(&mut self, now: Instant, counts: PageCounts) -> i64 {
        let wanted = counts.excess().min(STEP_PAGES);
        let affordable = (SEARCHED_MAX / counts.free.max(1)).max(1);
        // A full disk rejects starts, which is worse than late checkpoints.
        let is_urgent = counts.available < counts.all / SPARE.0;
        if wanted <= affordable || is_urgent {
            return wanted;
        }
        if self.paused_until.is_some_and(|until| now < until) {
            return 0;
        }
        let pause = Duration::from_millis(counts.free.unsigned_abs() / PAGES_PER_PAUSE_MS);
        self.paused_until = Some(now + pause.min(PAUSE_MAX));
        affordable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps after 0, 0.05 and 1 seconds, in a database that is half free.
    fn steps(free: i64, available: i64) -> [i64; 3] {
        let (mut pace, start) = (VacuumPace::default(), Instant::now());
        let counts = PageCounts { all: free * 2, free, available };
        [0, 50, 1_000].map(|ms| pace.step(start + Duration::from_millis(ms), counts))
    }

    #[test]
    fn vacuum_frees_fewer_pages_per_step_when_free_list_is_very_long() {
        assert_eq!(steps(200, i64::MAX), [0; 3]);
        assert_eq!(steps(15_000, i64::MAX), [STEP_PAGES; 3]);
        assert_eq!(steps(1_500_000, i64::MAX), [11, 0, 11]);
        assert_eq!(steps(150_000_000, i64::MAX), [1, 0, 1]);
    }

    #[test]
    fn vacuum_uses_full_steps_when_disk_is_nearly_full() {
        assert_eq!(steps(1_500_000, 100_000), [STEP_PAGES; 3]);
    }
}
