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
    /// Counts namespace usage, then builds the counts and indexes derived from visibility records. See
    /// [`crate::Shard::continue_counting`].
    Counting,
    /// Applies changed concurrency limits to running and queued work. See [`crate::Gates::step`].
    Gates,
    /// Fires the due timers of rate limits, and grants permits. See [`crate::Gates::fire_timers`].
    Rates,
    /// Makes the open runs check that what they wait for is still pending.
    Waits,
    /// Retries the incoming messages that were set aside because their target could not apply them.
    Parked,
    /// Frees the concurrency permits that activity attempts of deleted runs hold, once those attempts time out.
    Orphans,
    /// Finds and wakes closed runs that have outlived their retention. See [`crate::Wakes::continue_overdue`].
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
    /// The delays of the scan that counts usage and builds indexes. This scan waits until all nodes support the rows
    /// that it writes.
    pub(crate) const COUNTING: Self = Self::from_millis(20, 10_000, 10_000);
    /// The delays of the scan that applies changed concurrency limits. This scan waits for messages and for moving hash
    /// slots.
    pub(crate) const GATES: Self = Self::from_millis(1, 5, 1_000);
    /// The delays of the scan that fires the timers of rate limits. This scan never waits, and itself postpones a limit
    /// whose rows are unreadable.
    pub(crate) const RATES: Self = Self::from_millis(1, 1, 1);
    /// The delays of the scan that makes runs check what they wait for. This scan waits while hash slots move.
    pub(crate) const WAITS: Self = Self::from_millis(20, 200, 10_000);
    /// The delays of the scan that offers sticky tasks again. This scan never waits, and ends at an unreadable row.
    pub(crate) const STICKY: Self = Self::from_millis(1, 1, 1);
    /// The delays of the scan that frees the permits held by attempts of deleted runs. This scan waits for their
    /// timeouts.
    pub(crate) const ORPHANS: Self = Self::from_millis(20, 500, 1_000);
    /// The delays of the scan that retries postponed messages. A closing run soon accepts messages again, but damage
    /// rarely goes away.
    pub(crate) const PARKED: Self = Self::from_millis(100, 10_000, 10_000);
    /// The delays of the search for runs past their retention. It waits between rounds, and before the first, since a
    /// node that has just started may not know the retentions yet. The shard wakes this often anyway.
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
