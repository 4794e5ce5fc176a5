//! Wake-ups of runs. Each run has at most one wake-up row, for its earliest timer. The wake-ups of
//! the near future are also in memory.
//!
//! Rows that were long overdue when the shard began to read have a cursor of their own, and only a share of each step.
//! Those of a soft-deleted namespace stay, so each leader meets them again. They must not delay other namespaces.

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
/// Old rows get at least one in this many wake-ups of a step, and all that the others leave.
const OLD_SHARE: usize = 4;

/// The unread rows that were more than [`HORIZON`] overdue at the first read.
#[derive(Debug)]
struct OldWakes {
    start: Vec<u8>,
    end: Time,
    /// When to read the next ones. Later than now only after an error.
    read_at: Time,
}

/// The wake-ups in memory.
#[derive(Debug, Default)]
pub(crate) struct Wakes {
    /// All wake-ups before `horizon`, except those in `old`.
    near: BTreeSet<(Time, RunId)>,
    old: Option<OldWakes>,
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
        if self.wakes.horizon == Time::ZERO {
            let (start, end) = (keys::timers_from(Time::ZERO).to_vec(), now - HORIZON);
            if end > Time::ZERO && !self.scan(&start, &keys::timers_from(end), 1)?.is_empty() {
                self.wakes.old = Some(OldWakes { start, end, read_at: Time::ZERO });
                self.wakes.horizon = end;
            }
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
        let has_old = self.wakes.old.as_ref().is_some_and(|old| old.read_at <= now);
        let reserved = if has_old { limit / OLD_SHARE } else { 0 };
        let mut due = Vec::new();
        while due.len() < limit - reserved {
            match self.wakes.near.first() {
                Some((at, _)) if *at <= now => {}
                _ => break,
            }
            due.extend(self.wakes.near.pop_first().map(|(_, run)| run));
        }
        if has_old && due.len() < limit {
            match self.take_old(now, limit - due.len()) {
                Ok(old) => due.extend(old),
                Err(error) if due.is_empty() => return Err(error),
                // The next attempt reports it.
                Err(_) => {}
            }
        }
        Ok(due)
    }

    fn take_old(&mut self, now: Time, limit: usize) -> Result<Vec<RunId>> {
        let Some(old) = self.wakes.old.take() else { return Ok(Vec::new()) };
        let rows = match self.scan(&old.start, &keys::timers_from(old.end), limit) {
            Ok(rows) => rows,
            Err(error) => {
                self.wakes.old = Some(OldWakes { read_at: now + READ_AGAIN, ..old });
                return Err(error);
            }
        };
        if let Some((last, _)) = rows.last().filter(|_| rows.len() >= limit) {
            self.wakes.old = Some(OldWakes { start: [last.as_ref(), &[0]].concat(), ..old });
        }
        Ok(rows.iter().filter_map(|(key, _)| Some(keys::parse_timer(key)?.1)).collect())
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
        let first = first.chain(self.wakes.old.as_ref().map(|old| old.read_at));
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

    fn empty_shard() -> Shard {
        let table = Table::open(ShardId(1), Arc::<MemStore>::default()).expect("a table");
        Shard::new(ShardId(1), table, Arc::new(Limits::default()), ShardMap::founded(1))
    }

    #[test]
    fn old_rows_get_a_share_of_each_step() {
        let mut shard = empty_shard();
        let now = Time::ZERO + 10 * HORIZON;
        let runs = |ids: &[u128]| ids.iter().map(|id| RunId(Uuid::from_u128(*id))).collect();
        let (old, new): (Vec<_>, Vec<_>) = (runs(&[1, 2, 3, 4, 5]), runs(&[6, 7, 8, 9]));
        let mut batch = Batch::default();
        for (runs, at) in [(old, Time::ZERO + HORIZON), (new, now)] {
            runs.into_iter().for_each(|run| shard.set_wake(run, None, Some(at), &mut batch));
        }
        shard.table.stage(1, batch);

        // The rows stay, as those of a soft-deleted namespace do.
        for _ in 0..2 {
            for step in [&[6, 7, 8, 1][..], &[9, 2, 3, 4], &[5]] {
                assert!(shard.next_wake() <= now);
                assert_eq!(shard.take_due(now, 4), Ok(runs(step)));
            }
            assert!(shard.next_wake() > now, "no spinning");
            shard.read_wakes_again();
        }
    }

    #[test]
    fn a_crowd_of_one_instant_is_woken_to_the_last() {
        let mut shard = empty_shard();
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
