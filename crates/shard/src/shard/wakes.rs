//! Wake-ups of runs. Each run has at most one wake-up row, for its earliest timer. The wake-ups of
//! the near future are also in memory.
//!
//! Rows that were long overdue when the shard began to read have a cursor of their own, and only a share of each step.
//! Those of a soft-deleted namespace stay, so each leader meets them again. They must not delay other namespaces.

mod salvage;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use everspan_storage::{Batch, Table};
use everspan_types::{Error, NamespaceId, Result, RunId, Time};

use self::salvage::WakeSalvage;
use crate::{
    rows::{ReadRows, keys},
    shard::{
        overdue::OverdueSearch,
        suspensions::{RESUME_INTERVAL, Suspensions},
    },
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
pub struct Wakes {
    /// All wake-ups before `horizon`, except those in `old`.
    near: BTreeSet<(Time, RunId)>,
    old: Option<OldWakes>,
    salvage: Option<WakeSalvage>,
    horizon: Time,
    /// After a read error: when to read the wake-ups past the horizon again.
    refill_from: Time,
    overdue: OverdueSearch,
    suspensions: Suspensions,
    /// The namespaces with skipped work, each with the time of its next check.
    skipped: BTreeMap<NamespaceId, Time>,
}

impl Wakes {
    pub(super) fn with_suspensions(self, suspensions: Suspensions) -> Self {
        Self { suspensions, ..self }
    }

    /// Moves a run's wake-up row.
    pub(crate) fn set(
        &mut self,
        run: RunId,
        old: Option<Time>,
        new: Option<Time>,
        batch: &mut Batch,
    ) {
        if let Some(at) = old {
            batch.set(keys::timer(at, run), None);
            self.near.remove(&(at, run));
        }
        if let Some(at) = new {
            batch.put(keys::timer(at, run), Bytes::new());
            if at < self.horizon {
                self.near.insert((at, run));
            }
        }
    }

    /// Loads the wake-ups of the near future.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn load(&mut self, table: &Table, now: Time) -> Result<()> {
        let loaded = self.load_page(table, now, PAGE);
        self.salvage_if_damaged(loaded, now)
    }

    fn salvage_if_damaged<T: Default>(&mut self, read: Result<T>, now: Time) -> Result<T> {
        let Err(Error::Damaged(_)) = read else { return read };
        self.horizon = self.horizon.max(now + salvage::HORIZON);
        (self.old, self.salvage) = (None, Some(WakeSalvage::new(now)));
        Ok(T::default())
    }

    fn continue_salvage(&mut self, table: &Table, now: Time) -> Result<()> {
        let Self { salvage, near, horizon, .. } = self;
        let keep = |at: Time, run: RunId| near.extend((at < *horizon).then_some((at, run)));
        if let Some(search) = salvage.as_mut().filter(|search| search.read_at <= now)
            && search.step(table, now, keep)?
        {
            *salvage = None;
        }
        Ok(())
    }

    fn load_page(&mut self, table: &Table, now: Time, page: usize) -> Result<()> {
        let until = now + HORIZON;
        if until <= self.horizon {
            return Ok(());
        }
        if self.horizon == Time::ZERO {
            let (start, end) = (keys::timers_from(Time::ZERO).to_vec(), now - HORIZON);
            if end > Time::ZERO && !table.rows(&start, &keys::timers_from(end), 1)?.is_empty() {
                self.old = Some(OldWakes { start, end, read_at: Time::ZERO });
                self.horizon = end;
            }
        }
        let start = keys::timers_from(self.horizon);
        let mut rows = table.rows(&start, &keys::timers_from(until), page)?;
        let mut horizon = until;
        if let Some((last, _)) = rows.last().filter(|_| rows.len() >= page)
            && let Some((at, _)) = keys::parse_timer(last)
        {
            // A full page may end between runs that are due at the same instant. There may be any
            // number of them.
            horizon = at + Duration::from_nanos(1);
            let after = [last.as_ref(), &[0]].concat();
            rows.extend(table.rows(&after, &keys::timers_from(horizon), usize::MAX)?);
        }
        self.horizon = horizon;
        self.near.extend(rows.iter().filter_map(|(key, _)| keys::parse_timer(key)));
        Ok(())
    }

    /// Takes up to `limit` runs that are due at `now`.
    ///
    /// # Errors
    /// If wake-ups cannot be read.
    pub fn take_due(&mut self, table: &Table, now: Time, limit: usize) -> Result<Vec<RunId>> {
        if now + HORIZON / 2 > self.horizon
            && now >= self.refill_from
            && let Err(error) = self.load(table, now)
        {
            // Runs that are already in memory are still woken.
            self.refill_from = now + READ_AGAIN;
            if self.near.first().is_none_or(|(at, _)| *at > now) {
                return Err(error);
            }
        }
        self.continue_salvage(table, now)?;
        let has_old = self.old.as_ref().is_some_and(|old| old.read_at <= now);
        let reserved = if has_old { limit / OLD_SHARE } else { 0 };
        let mut due = Vec::new();
        while due.len() < limit - reserved {
            match self.near.first() {
                Some((at, _)) if *at <= now => {}
                _ => break,
            }
            due.extend(self.near.pop_first().map(|(_, run)| run));
        }
        if has_old && due.len() < limit {
            let old = self.take_old(table, now, limit - due.len());
            match self.salvage_if_damaged(old, now) {
                Ok(old) => due.extend(old),
                Err(error) if due.is_empty() => return Err(error),
                // The next attempt reports it.
                Err(_) => {}
            }
        }
        Ok(due)
    }

    fn take_old(&mut self, table: &Table, now: Time, limit: usize) -> Result<Vec<RunId>> {
        let Some(old) = self.old.take() else { return Ok(Vec::new()) };
        let rows = match table.rows(&old.start, &keys::timers_from(old.end), limit) {
            Ok(rows) => rows,
            Err(error) => {
                self.old = Some(OldWakes { read_at: now + READ_AGAIN, ..old });
                return Err(error);
            }
        };
        if let Some((last, _)) = rows.last().filter(|_| rows.len() >= limit) {
            self.old = Some(OldWakes { start: [last.as_ref(), &[0]].concat(), ..old });
        }
        Ok(rows.iter().filter_map(|(key, _)| Some(keys::parse_timer(key)?.1)).collect())
    }

    /// Wakes a run again after it could not be read. Its row is still there, so nothing is written.
    pub fn wake_later(&mut self, run: RunId, now: Time) {
        self.near.insert((now + READ_AGAIN, run));
    }

    /// The latest time for the next call of [`Self::take_due`].
    #[must_use]
    pub fn next_wake(&self) -> Time {
        let refill = (self.horizon - HORIZON / 2).max(self.refill_from);
        let first = self.near.first().map(|(at, _)| *at);
        let first = first.into_iter().chain(self.skipped.values().min().copied());
        let first = first.chain(self.old.as_ref().map(|old| old.read_at));
        let first = first.chain(self.salvage.as_ref().map(|search| search.read_at));
        first.chain(self.overdue.next_step()).fold(refill, Time::min)
    }

    /// The search for runs that have outlived their retention.
    pub(super) fn overdue(&mut self) -> &mut OverdueSearch {
        &mut self.overdue
    }

    /// Reads the wake-ups again, for runs that arrived or were skipped.
    pub(crate) fn read_again(&mut self) {
        let skipped = std::mem::take(&mut self.skipped);
        self.clear();
        self.skipped = skipped;
    }

    /// Drops all that a leader has read or skipped.
    pub(super) fn clear(&mut self) {
        *self = Self::default().with_suspensions(self.suspensions.clone());
    }

    /// True if no run of a namespace may wake.
    pub(crate) fn is_suspended(&self, namespace: NamespaceId) -> bool {
        self.suspensions.has(namespace)
    }

    /// True if the caller must skip a wake-up or a task of a namespace. It comes again when the namespace goes on.
    pub(crate) fn postpones(&mut self, namespace: NamespaceId, now: Time) -> bool {
        let is_suspended = self.suspensions.has(namespace);
        if is_suspended {
            self.skipped.insert(namespace, now + RESUME_INTERVAL);
        }
        is_suspended
    }

    /// Reads the wake-ups again if a namespace with skipped work goes on. Returns true then: its tasks must be offered
    /// again.
    pub(crate) fn resume_namespaces(&mut self, now: Time) -> bool {
        let skipped = &mut self.skipped;
        let before = skipped.len();
        skipped.retain(|namespace, check| {
            if *check > now {
                return true;
            }
            *check = now + RESUME_INTERVAL;
            self.suspensions.has(*namespace)
        });
        let has_resumed = skipped.len() < before;
        if has_resumed {
            self.read_again();
        }
        has_resumed
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use everspan_storage::MemStore;
    use everspan_types::{Limits, ShardId};
    use uuid::Uuid;

    use super::*;
    use crate::{shard::Shard, slots::ShardMap};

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
            runs.into_iter().for_each(|run| shard.wakes.set(run, None, Some(at), &mut batch));
        }
        shard.table.stage(1, batch);

        // The rows stay, as those of a soft-deleted namespace do.
        for _ in 0..2 {
            for step in [&[6, 7, 8, 1][..], &[9, 2, 3, 4], &[5]] {
                assert!(shard.wakes.next_wake() <= now);
                assert_eq!(shard.wakes.take_due(&shard.table, now, 4), Ok(runs(step)));
            }
            assert!(shard.wakes.next_wake() > now, "no spinning");
            shard.wakes.read_again();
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
            shard.wakes.set(RunId(Uuid::from_u128(run)), None, Some(at), &mut batch);
        }
        shard.table.stage(1, batch);

        shard.wakes.load_page(&shard.table, Time::ZERO, 3).expect("read");
        assert_eq!(shard.wakes.near.len(), 8, "those of one instant stay together");
        assert_eq!(shard.wakes.next_wake(), Time::ZERO, "the rest is read soon");
        shard.wakes.load_page(&shard.table, Time::ZERO, 3).expect("read");
        assert_eq!(shard.wakes.next_wake(), at);
        assert_eq!(shard.wakes.take_due(&shard.table, at, 5).expect("read").len(), 5);
        assert_eq!(shard.wakes.take_due(&shard.table, at, 5).expect("read").len(), 3);
        assert_eq!(shard.wakes.next_wake(), later);
    }
}
