//! Recovers the timers of runs from their main state rows, if the stored index of timers is damaged.

use std::time::Duration;

use everspan_execution::State;
use everspan_storage::Table;
use everspan_types::{Error, Result, RunId, Time};

use crate::rows::{ReadRows, keys};

/// How far into the future one recovery pass collects timers. Each pass reads every run of the shard.
pub(super) const HORIZON: Duration = Duration::from_secs(3_600);
/// Runs read in one step. Calls wait meanwhile.
const RUNS_AT_ONCE: usize = 256;
/// Delay between two steps of recovering timers from the runs' state.
const STEP_DELAY: Duration = Duration::from_millis(10);

/// A pass in progress that recovers timers from the runs' state, since the stored index of timers is damaged.
#[derive(Debug)]
pub(super) struct WakeSalvage {
    start: Vec<u8>,
    pub(super) read_at: Time,
}

impl WakeSalvage {
    pub(super) fn new(now: Time) -> Self {
        Self { start: vec![b'r'], read_at: now }
    }

    /// Passes the earliest timer of each of the next runs to `found`. Returns true after the last run.
    pub(super) fn step(
        &mut self,
        table: &Table,
        now: Time,
        mut found: impl FnMut(Time, RunId),
    ) -> Result<bool> {
        let (row, end) = (State::head_row(), keys::past(b"r"));
        self.read_at = now + super::READ_RETRY_DELAY;
        for _ in 0..RUNS_AT_ONCE {
            let key = table.next_key(&self.start, &end)?;
            let Some(run) = key.and_then(|key| keys::parse_run(&key)) else { return Ok(true) };
            let raw = match table.row(&keys::run_row(run, &row)) {
                Err(Error::Damaged(_)) => None,
                raw => raw?,
            };
            if let Some(at) = raw.and_then(|raw| State::head_of(&row, &raw).ok()?.wake_at) {
                found(at, run);
            }
            self.start = keys::past(&keys::run(run));
        }
        self.read_at = now + STEP_DELAY;
        Ok(false)
    }
}
