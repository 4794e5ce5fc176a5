//! Scans that are too long for one decision. Each keeps its own position and does one bounded step at a time, since
//! calls wait meanwhile. `replica::scans` drives them.
//!
//! | scan | its next step comes |
//! |---|---|
//! | usage, then derived rows | at [`ScanPace::COUNTING`] |
//! | sweeps and reviews of gates | at [`ScanPace::GATES`] |
//! | due timers of gates | at [`ScanPace::RATES`]; the shard's wake-up begins each round |
//! | the audit of gates, then the sweep of waits | at [`ScanPace::WAITS`] |
//! | messages that are set aside | at [`ScanPace::PARKED`] |
//! | tasks of sticky queues | at [`ScanPace::STICKY`] |
//! | overdue runs | at [`ScanPace::OVERDUE`]; the shard's wake-ups begin each round |
//! | queue totals, stuck runs | after the waiting inputs, while a caller wants the answer |

use std::time::Duration;

use everspan_types::Result;

use crate::outcome::Outcome;

/// The scans that a leader runs on a timer of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackgroundScan {
    /// See [`crate::Shard::continue_counting`].
    Counting,
    /// See [`crate::Gates::step`].
    Gates,
    /// See [`crate::Gates::fire_timers`].
    Rates,
    /// Makes the open runs check that what they wait for is still pending.
    Waits,
    /// Retries the parked messages.
    Parked,
    /// Frees the permits of timed-out attempts of deleted runs.
    Orphans,
    /// See [`crate::Wakes::continue_overdue`].
    Overdue,
    /// Offers the tasks of sticky queues again.
    Sticky,
}

/// The delays between the steps of a scan.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanPace {
    /// The delay after a step that made progress. It leaves time for calls.
    pub(crate) next: Duration,
    /// The delay after a step that had to wait for something else.
    pub(crate) wait: Duration,
    /// The delay after rows could not be read.
    retry: Duration,
}

impl ScanPace {
    /// The pace of counting usage and building indexes. This scan waits until all nodes support its rows.
    pub(crate) const COUNTING: Self = Self::from_millis(20, 10_000, 10_000);
    /// The pace of sweeps and reviews of gates, which wait for messages and slots.
    pub(crate) const GATES: Self = Self::from_millis(1, 5, 1_000);
    /// The pace of firing gate timers. This scan never waits, and itself delays a limit whose rows are unreadable.
    pub(crate) const RATES: Self = Self::from_millis(1, 1, 1);
    /// The pace of checking what runs wait for. This scan waits for slot transfers.
    pub(crate) const WAITS: Self = Self::from_millis(20, 200, 10_000);
    /// The pace of offering sticky tasks again. This scan never waits, and ends at an unreadable row.
    pub(crate) const STICKY: Self = Self::from_millis(1, 1, 1);
    /// The pace of expiring the attempts of deleted runs. This scan waits for their timeouts.
    pub(crate) const ORPHANS: Self = Self::from_millis(20, 500, 1_000);
    /// The pace of retrying parked messages. A closing run soon accepts messages again, but damage rarely goes away.
    pub(crate) const PARKED: Self = Self::from_millis(100, 10_000, 10_000);
    /// The pace of the search for overdue runs. It waits between rounds, and before the first, since a node that has
    /// just started may not know the retentions yet. The shard wakes this often anyway.
    pub(crate) const OVERDUE: Self = Self::from_millis(20, 30_000, 30_000);

    const fn from_millis(next: u64, wait: u64, retry: u64) -> Self {
        Self {
            next: Duration::from_millis(next),
            wait: Duration::from_millis(wait),
            retry: Duration::from_millis(retry),
        }
    }

    pub(crate) fn delay(self, has_advanced: &Result<bool>) -> Duration {
        match has_advanced {
            Ok(true) => self.next,
            Ok(false) => self.wait,
            Err(_) => self.retry,
        }
    }
}

/// The result of one step of a background scan.
#[derive(Debug)]
pub struct ScanStep {
    /// The changes of this step. Submit them before the next step.
    pub outcome: Option<Outcome>,
    /// False if the scan must wait for something else.
    pub has_advanced: bool,
}

impl ScanStep {
    pub(crate) const READ: Self = Self { outcome: None, has_advanced: true };
    pub(crate) const WAIT: Self = Self { outcome: None, has_advanced: false };

    pub(crate) fn write(outcome: Outcome) -> Self {
        Self { outcome: Some(outcome), has_advanced: true }
    }
}
