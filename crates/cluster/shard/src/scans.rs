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
    /// Has the open runs check their waits.
    Waits,
    /// Delivers the messages that are set aside.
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
    /// After a step that advanced. It leaves time to calls.
    pub(crate) next: Duration,
    /// After a step that found nothing to do yet.
    pub(crate) wait: Duration,
    /// After rows could not be read.
    retry: Duration,
}

impl ScanPace {
    /// It waits until all nodes know its rows.
    pub(crate) const COUNTING: Self = Self::from_millis(20, 10_000, 10_000);
    /// It waits for messages and slots.
    pub(crate) const GATES: Self = Self::from_millis(1, 5, 1_000);
    /// It never waits, and delays an unreadable limit by itself.
    pub(crate) const RATES: Self = Self::from_millis(1, 1, 1);
    /// It waits for slots.
    pub(crate) const WAITS: Self = Self::from_millis(20, 200, 10_000);
    /// It never waits, and ends at an unreadable row.
    pub(crate) const STICKY: Self = Self::from_millis(1, 1, 1);
    /// It waits for timeouts.
    pub(crate) const ORPHANS: Self = Self::from_millis(20, 500, 1_000);
    /// A closing run soon takes messages again, but damage rarely goes away.
    pub(crate) const PARKED: Self = Self::from_millis(100, 10_000, 10_000);
    /// It waits between rounds, and before the first: a node that has just started may not know the retentions yet.
    /// The shard wakes this often anyway.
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
    /// Submit it before the next step.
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
