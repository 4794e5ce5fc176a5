//! Wake-ups of runs. Each run has at most one wake-up row, for its earliest timer. The wake-ups of
//! the near future are also in memory.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Result, RunId, Time};

use crate::{
    rows::keys,
    shard::{Shard, overdue::OverdueSearch, suspensions::SkippedWork},
};

/// Later wake-ups stay in the store until they are this close.
const HORIZON: Duration = Duration::from_secs(60);
/// Delay before unreadable rows are read again.
const READ_AGAIN: Duration = Duration::from_secs(1);
/// Most wake-ups read from the store at a time. Those at the last instant are always read
/// completely.
const PAGE: usize = 10_000;

/// The wake-ups in memory.
#[derive(Debug, Default)]
pub(crate) struct Wakes {
    /// All wake-ups before `horizon`.
    near: BTreeSet<(Time, RunId)>,
    horizon: Time,
    /// After a read error: when to read the wake-ups past the horizon again.
    refill_from: Time,
    pub(super) overdue: OverdueSearch,
    pub(super) skipped: SkippedWork,
}

impl Shard {
    /// Moves a run's wake-up row.
    pub(crate) fn set_wake(
        &mut self,
        run: RunId,
        old: Option<Time>,
        new: Option<Time>,
        batch: &mut Batch,
    ) {
        if let Some(at) = old {
            batch.set(keys::timer(at, run), None);
            self.wakes.near.remove(&(at, run));
        }
        if let Some(at) = new {
            batch.put(keys::timer(at, run), Bytes::new());
            if at < self.wakes.horizon {
                self.wakes.near.insert((at, run));
            }
        }
    }

    /// Loads the wake-ups of the near future.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn load_wakes(&mut self, now: Time) -> Result<()> {
        self.load_page_of_wakes(now, PAGE)
    }

    fn load_page_of_wakes(&mut self, now: Time, page: usize) -> Result<()> {
        let until = now + HORIZON;
        if until <= self.wakes.horizon {
            return Ok(());
        }
        let start = keys::timers_from(self.wakes.horizon);
        let mut rows = self.scan(&start, &keys::timers_from(until), page)?;
        let mut horizon = until;
        if let Some((last, _)) = rows.last().filter(|_| rows.len() >= page)
            && let Some((at, _)) = keys::parse_timer(last)
        {
            // A full page may end between runs that are due at the same instant. There may be any
            // number of them.
            horizon = at + Duration::from_nanos(1);
            let after = [last.as_ref(), &[0]].concat();
            rows.extend(self.scan(&after, &keys::timers_from(horizon), usize::MAX)?);
        }
        self.wakes.horizon = horizon;
        self.wakes.near.extend(rows.iter().filter_map(|(key, _)| keys::parse_timer(key)));
        Ok(())
    }

    /// Takes up to `limit` runs that are due at `now`.
    ///
    /// # Errors
    /// If wake-ups cannot be read.
    pub fn take_due(&mut self, now: Time, limit: usize) -> Result<Vec<RunId>> {
        if now + HORIZON / 2 > self.wakes.horizon
            && now >= self.wakes.refill_from
            && let Err(error) = self.load_wakes(now)
        {
            // Runs that are already in memory are still woken.
            self.wakes.refill_from = now + READ_AGAIN;
            if self.wakes.near.first().is_none_or(|(at, _)| *at > now) {
                return Err(error);
            }
        }
        let mut due = Vec::new();
        while due.len() < limit {
            match self.wakes.near.first() {
                Some((at, _)) if *at <= now => {}
                _ => break,
            }
            due.extend(self.wakes.near.pop_first().map(|(_, run)| run));
        }
        Ok(due)
    }

    /// Wakes a run again after it could not be read. Its row is still there, so nothing is written.
    pub fn wake_later(&mut self, run: RunId, now: Time) {
        self.wakes.near.insert((now + READ_AGAIN, run));
    }

    /// The latest time for the next call of [`Shard::take_due`].
    #[must_use]
    pub fn next_wake(&self) -> Time {
        let refill = (self.wakes.horizon - HORIZON / 2).max(self.wakes.refill_from);
        let first = self.wakes.near.first().map(|(at, _)| *at);
        let first = first.into_iter().chain(self.wakes.skipped.next_check());
        first.chain(self.wakes.overdue.next_step()).fold(refill, Time::min)
    }

    /// Records that a closed run of a namespace gets its wake-up by the current retention.
    pub(crate) fn record_retention(&mut self, namespace: NamespaceId) {
        self.wakes.overdue.record(namespace, self.retention.of(namespace));
    }

    /// Reads the wake-ups again, for runs that arrived or were skipped.
    pub(crate) fn read_wakes_again(&mut self) {
        let skipped = std::mem::take(&mut self.wakes.skipped);
        self.wakes = Wakes { skipped, ..Wakes::default() };
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use everspan_storage::{MemStore, Table};
    use everspan_types::{Limits, ShardId};
    use uuid::Uuid;

    use super::*;
    use crate::slots::ShardMap;

    #[test]
    fn a_crowd_of_one_instant_is_woken_to_the_last() {
        let store = Arc::<MemStore>::default();
        let table = Table::open(ShardId(1), store).expect("a table");
        let mut shard =
            Shard::new(ShardId(1), table, Arc::new(Limits::default()), ShardMap::founded(1));
        let at = Time::ZERO + Duration::from_secs(5);
        let later = at + Duration::from_secs(1);
        let mut batch = Batch::default();
        for run in 1..=9 {
            let at = if run == 9 { later } else { at };
            shard.set_wake(RunId(Uuid::from_u128(run)), None, Some(at), &mut batch);
        }
        shard.table.stage(1, batch);

        shard.load_page_of_wakes(Time::ZERO, 3).expect("read");
        assert_eq!(shard.wakes.near.len(), 8, "those of one instant stay together");
        assert_eq!(shard.next_wake(), Time::ZERO, "the rest is read soon");
        shard.load_page_of_wakes(Time::ZERO, 3).expect("read");
        assert_eq!(shard.next_wake(), at);
        assert_eq!(shard.take_due(at, 5).expect("read").len(), 5);
        assert_eq!(shard.take_due(at, 5).expect("read").len(), 3);
        assert_eq!(shard.next_wake(), later);
    }
}
