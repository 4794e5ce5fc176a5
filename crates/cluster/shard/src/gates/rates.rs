//! Enforces the start rates of a gate (one key of a concurrency limit) with sliding windows. The rates share one list
//! of starts, which covers the longest period.
//!
//! A grant reserves one of the rate's starts. When the run reports the start, the gate stores its own current time, and
//! counts the start for one period from then. The real start lies between the grant and the report, so no period has
//! too many, however late workers and messages are. A permit that is released first cancels its reservation, and so
//! does one that is yielded without [`everspan_execution::gate::PermitIntent::KeepStart`].

use std::time::Duration;

use everspan_execution::gate::{GateId, PermitId};
use everspan_storage::Table;
use everspan_types::{
    Result, Time,
    concurrency::{GateName, PermitCount, StartRate, StartRates},
};
use serde::{Deserialize, Serialize};

use super::{
    GRANTS_MAX, GateLimit, Gates,
    change::GateChange,
    invariants::{count_down, invariant_error},
};
use crate::{
    rows::gate::{GateKeys, RateWindow},
    store::ShardStore,
};

/// A request for the state of the start rate of one key of a concurrency limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateQuery {
    pub gate: GateName,
    /// The position in the limit's queue, from 1, of the waiter whose start time should be estimated.
    pub position: Option<u64>,
}

/// The state of the start rate of one key of a concurrency limit. The times are set only while a permit is available
/// and the rate is used up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateReport {
    /// The number of starts within the last period of the rate that has the shortest period.
    pub recent_starts: u64,
    /// True if a waiter could get a free permit, or borrow one from an ancestor workflow.
    pub has_free_permit: bool,
    /// When the rate allows the next start.
    pub next_start: Option<Time>,
    /// When the rate allows the start of the waiter at the requested position, if the queue keeps its order and workers
    /// are ready.
    pub start: Option<Time>,
}

impl<'a> GateChange<'a> {
    /// Begins a change of a gate (one key of a concurrency limit) with the permits and rates of `limit`. Deletes a
    /// bounded number of the starts that the rates no longer count. The gate's timer deletes the rest.
    pub(super) fn under(
        table: &'a Table,
        keys: GateKeys,
        limit: &GateLimit,
        now: Time,
    ) -> Result<Self> {
        let permits = limit.permits(&keys.gate.key);
        let mut change = Self::open(table, keys, permits, now)?;
        change.rates = match limit {
            GateLimit::Exists(limit) | GateLimit::Held(limit) => {
                limit.rates_of(&change.keys.gate.key)
            }
            GateLimit::Removed => StartRates::default(),
            GateLimit::Unknown => return Ok(change),
        };
        let period = change.rates.last().map_or(Duration::ZERO, |rate| rate.period());
        change.period = Some(period);
        for _ in 0..GRANTS_MAX {
            if change.head.window.starts == 0 || change.start_time(0)? + period > now {
                break;
            }
            change.erase(change.keys.start(change.head.window.first));
            let window = &mut change.head.window;
            window.starts -= 1;
            window.first = if window.starts == 0 { 0 } else { window.first + 1 };
        }
        Ok(change)
    }

    pub(super) fn has_rate(&self) -> bool {
        !self.rates.is_empty()
    }

    /// True if all start rates of the limit allow granting another permit.
    pub(super) fn rate_admits(&self) -> Result<bool> {
        let RateWindow { reserved, starts, .. } = self.head.window;
        let Some((longest, shorter)) = self.rates.split_last() else { return Ok(true) };
        // Under the longest rate, a start counts until it is deleted.
        if reserved + starts >= u64::from(longest.starts) {
            return Ok(false);
        }
        for rate in shorter {
            if self.estimate_start(*rate, 1)? > self.now {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// When enough recorded starts have left the rates' windows to allow another grant. Starts that were granted but
    /// not yet reported may still prevent it.
    fn next_expiry(&self) -> Result<Option<Time>> {
        let RateWindow { reserved, starts, .. } = self.head.window;
        let mut latest = None;
        for rate in self.rates.iter() {
            let Some(excess) = (reserved + starts).checked_sub(rate.starts.into()) else {
                continue;
            };
            let is_longest = Some(rate.period()) == self.period;
            let index = if is_longest { 0 } else { excess };
            if index < starts {
                let expiry = self.start_time(index)? + rate.period();
                latest = latest.max(Some(expiry).filter(|at| is_longest || *at > self.now));
            }
        }
        Ok(latest)
    }

    pub(super) fn has_reservation(&self, permit: PermitId) -> Result<bool> {
        Ok(self.head.window.reserved > 0
            && self.read::<Time>(&self.keys.reservation(permit))?.is_some())
    }

    pub(super) fn reserve_start(&mut self, permit: PermitId) {
        if self.has_rate() {
            let now = self.now;
            self.write(self.keys.reservation(permit), &now);
            self.head.window.reserved += 1;
        }
    }

    /// Cancels the start that a granted permit has reserved under the rate limit. Returns false if it has reserved
    /// none.
    pub(super) fn end_reservation(&mut self, permit: PermitId) -> Result<bool> {
        if !self.has_reservation(permit)? {
            return Ok(false);
        }
        self.erase(self.keys.reservation(permit));
        count_down(&mut self.head.window.reserved)?;
        Ok(true)
    }

    pub(super) fn record_start(&mut self, permit: PermitId) -> Result<()> {
        if self.end_reservation(permit)? {
            let window = self.head.window;
            // The starts stay sorted even if the clock goes back.
            let last = window.starts.checked_sub(1).map(|at| self.start_time(at)).transpose()?;
            let now = self.now.max(last.unwrap_or(Time::ZERO));
            self.write(self.keys.start(window.first + window.starts), &now);
            self.head.window.starts += 1;
        }
        Ok(())
    }

    /// Sets this key's timer to when the rate allows the next grant, or else to when its recorded starts can be
    /// deleted. If the limit is unknown, a later pass over its keys sets the timer.
    pub(super) fn set_timer(&mut self) -> Result<()> {
        let (old, period) = (self.head.window, self.period.unwrap_or_default());
        if self.period.is_none() && old.starts > 0 {
            return Ok(());
        }
        let wake_at = if self.has_more_grants && self.has_rate() {
            Some(self.now)
        } else if old.starts == 0 {
            None
        } else {
            let awaited = if self.head.queues.is_empty() { None } else { self.next_expiry()? };
            let due = match awaited {
                Some(expiry) => expiry,
                None => self.start_time(old.starts - 1)? + period,
            };
            // Keeping an earlier timer saves two writes for each start.
            Some(old.wake_at.filter(|at| self.now < *at && *at < due).unwrap_or(due.max(self.now)))
        };
        self.head.window.wake_at = wake_at;
        if let Some(at) = old.wake_at.filter(|at| Some(*at) != wake_at) {
            self.erase(self.keys.timer(at));
        }
        // A gate arrives from another shard without its timer.
        if let Some(key) = wake_at.map(|at| self.keys.timer(at))
            && (wake_at != old.wake_at || self.read::<String>(&key)?.is_none())
        {
            let name = self.keys.gate.key.clone();
            self.write(key, &name);
        }
        Ok(())
    }

    /// The time of a start that is recorded for rate limiting. The oldest has index 0.
    fn start_time(&self, index: u64) -> Result<Time> {
        let time = self.read(&self.keys.start(self.head.window.first + index))?;
        time.ok_or_else(|| invariant_error("each start that a gate counts has its row"))
    }

    /// The earliest time at which `rate` lets the waiter at `position` start. Each start must come a whole period after
    /// the one `rate.starts` before it.
    fn estimate_start(&self, rate: StartRate, position: u64) -> Result<Time> {
        let (window, allowed) = (self.head.window, u64::from(rate.starts.max(1)));
        let ahead = position.saturating_sub(1);
        let first_round =
            match (window.starts + window.reserved + ahead % allowed).checked_sub(allowed) {
                None => self.now,
                Some(index) if index < window.starts => self.start_time(index)? + rate.period(),
                Some(_) => self.now + rate.period(),
            };
        Ok(first_round.max(self.now)
            + Duration::from_millis(rate.period_ms.saturating_mul(ahead / allowed)))
    }

    /// The earliest start of the waiter at `position` under all rates.
    fn earliest_start(&self, position: u64) -> Result<Time> {
        let later =
            |time: Time, rate: &StartRate| Ok(time.max(self.estimate_start(*rate, position)?));
        self.rates.iter().try_fold(self.now, later)
    }

    /// The number of recorded starts within the last period of `rate`.
    fn recent_starts(&self, rate: StartRate) -> Result<u64> {
        let (mut low, mut high) = (0, self.head.window.starts);
        while low < high {
            let middle = u64::midpoint(low, high);
            if self.start_time(middle)? + rate.period() > self.now {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(self.head.window.starts - low)
    }
}

impl Gates {
    /// Reports how much of its start rate one key of a concurrency limit has used. None if the shard does not own that
    /// key's hash slot.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn rate_report(
        &self,
        store: &ShardStore,
        now: Time,
        query: &RateQuery,
    ) -> Result<Option<RateReport>> {
        let Some(gate) = self.open_to_read(store, now, &query.gate)? else { return Ok(None) };
        let has_free_permit = gate.permits.admits(0)
            && (gate.head.has_room(gate.permits) || gate.head.permit_index.due_loans > 0);
        let mut report = RateReport { has_free_permit, ..RateReport::default() };
        let Some(shortest) = gate.rates.first() else { return Ok(Some(report)) };
        report.recent_starts = gate.recent_starts(*shortest)?;
        let next = gate.earliest_start(1)?;
        // Expired starts hold back waiters until the timer has fired.
        if has_free_permit && (next > now || !(gate.rate_admits()? || gate.head.queues.is_empty()))
        {
            report.next_start = Some(next);
            report.start = query.position.map(|at| gate.earliest_start(at)).transpose()?;
        }
        Ok(Some(report))
    }

    /// Each start rate of one key of a concurrency limit, with the number of starts in its last period. None if the
    /// shard does not own that key's hash slot.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn recent_starts(
        &self,
        store: &ShardStore,
        now: Time,
        name: &GateName,
    ) -> Result<Option<Vec<(StartRate, u64)>>> {
        let Some(gate) = self.open_to_read(store, now, name)? else { return Ok(None) };
        gate.rates
            .iter()
            .map(|rate| Ok((*rate, gate.recent_starts(*rate)?)))
            .collect::<Result<_>>()
            .map(Some)
    }

    /// Opens the state of one key of a concurrency limit, to read it for a report. None if the shard does not own that
    /// key's hash slot. If the limit is not active, the result has no permits and no rates.
    fn open_to_read<'a>(
        &self,
        store: &'a ShardStore,
        now: Time,
        name: &GateName,
    ) -> Result<Option<GateChange<'a>>> {
        let keys =
            GateKeys::new(name.namespace, GateId { limit: name.limit, key: name.key.clone() });
        if !store.slot_record().slots.has(keys.slot) {
            return Ok(None);
        }
        let limit = self.gate_limit(keys.limit());
        let mut gate = GateChange::open(&store.table, keys, PermitCount::AtMost(0), now)?;
        if let GateLimit::Exists(limit) = limit {
            gate.permits = limit.permits_of(&name.key);
            gate.rates = limit.rates_of(&name.key);
        }
        Ok(Some(gate))
    }
}
