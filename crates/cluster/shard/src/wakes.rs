//! Wake-ups of runs. Each run has at most one wake-up row, for its earliest timer.
//!
//! Each namespace has a *lane* with a cursor of its own, and the lanes with due runs take turns. So a burst of timers,
//! schedules or expired runs delays only its own namespace.

mod lane;
mod overdue;
mod salvage;
pub(crate) mod suspensions;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use everspan_execution::state::Info;
use everspan_storage::{Batch, Table};
use everspan_types::{Error, NamespaceId, Result, RunId, Time};

use self::{
    lane::{WakeLane, WakeSource},
    overdue::OverdueSearch,
    salvage::WakeSalvage,
    suspensions::RESUME_INTERVAL,
};
use crate::{
    rows::wake::{Wake, WakeRange},
    scans::ScanStep,
    store::ShardStore,
};

/// Timers of runs that are further ahead than this are not loaded into memory.
const HORIZON: Duration = Duration::from_secs(60);
/// Delay before unreadable rows are read again.
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before a queue of timers that has fired as many as it may checks whether it may continue.
const BUDGET_CHECK_DELAY: Duration = Duration::from_millis(20);

/// Where a leader finds the timers of its shard's runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WakeRows {
    #[default]
    Unread,
    ByNamespace,
    /// Some timers may be in [`WakeRange::Mixed`], the key range that all namespaces shared before release 0.5.0.
    Mixed,
    /// The stored index of timers is damaged. The timers up to `Wakes::horizon` are read from the runs' own state
    /// instead.
    Damaged,
}

/// Tracks when a shard's runs must wake. Only the earliest wake-ups are in memory.
#[derive(Debug, Default)]
pub struct Wakes {
    rows: WakeRows,
    lanes: BTreeMap<WakeSource, WakeLane>,
    /// The queue of timers that was served last. The queues take turns.
    last: Option<WakeSource>,
    /// No queue of timers is due before this time.
    earliest: Option<Time>,
    /// The time of the first timer that the last [`Self::take_due`] left.
    first_left: Option<Time>,
    /// Most timers that each queue may fire until the next [`Self::renew_budgets`]. None for no limit.
    budget: Option<usize>,
    salvage: Option<WakeSalvage>,
    horizon: Time,
    /// After a read error: when to try again to load the stored timers.
    refill_from: Time,
    overdue: OverdueSearch,
    /// The suspended namespaces whose wake-ups or tasks were skipped, each with the time of its next check.
    skipped: BTreeMap<NamespaceId, Time>,
}

impl Wakes {
    /// Reschedules a run's earliest timer to `new`, or removes it, in memory and in `batch`.
    pub(crate) fn move_wake(&mut self, info: &mut Info, new: Option<Time>, batch: &mut Batch) {
        let own = WakeRange::Of(info.namespace);
        if let Some(at) = std::mem::replace(&mut info.wake_at, new) {
            self.delete(own, (at, info.run_id), batch);
            if self.rows != WakeRows::ByNamespace {
                self.delete(WakeRange::Mixed, (at, info.run_id), batch);
            }
        }
        if let Some(at) = new {
            self.put(own, (at, info.run_id), batch);
        }
    }

    fn delete(&mut self, range: WakeRange, wake: Wake, batch: &mut Batch) {
        batch.delete(range.key(wake));
        for source in [WakeSource::Rows(range), WakeSource::Memory] {
            if let Some(lane) = self.lanes.get_mut(&source) {
                lane.near.remove(&wake);
            }
        }
    }

    fn put(&mut self, range: WakeRange, wake: Wake, batch: &mut Batch) {
        batch.put(range.key(wake), Bytes::new());
        match self.rows {
            WakeRows::Damaged if wake.0 < self.horizon => self.remember(wake),
            WakeRows::Damaged | WakeRows::Unread => {}
            WakeRows::ByNamespace | WakeRows::Mixed => {
                if range == WakeRange::Mixed {
                    self.rows = WakeRows::Mixed;
                }
                self.lanes.entry(WakeSource::Rows(range)).or_default().insert(wake, self.horizon);
                self.wake_by(wake.0);
            }
        }
    }

    /// Adds a wake-up that is only kept in memory, such as a retry.
    pub(crate) fn remember(&mut self, wake: Wake) {
        self.lanes.entry(WakeSource::Memory).or_default().near.insert(wake);
        self.wake_by(wake.0);
    }

    fn wake_by(&mut self, at: Time) {
        self.earliest = Some(self.earliest.map_or(at, |earliest| earliest.min(at)));
    }

    /// Loads the first wake-up of each namespace, unless that is done already, and advances the horizon up to which
    /// wake-ups are kept in memory.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn load(&mut self, table: &Table, now: Time) -> Result<()> {
        if now + HORIZON <= self.horizon {
            return Ok(());
        }
        if matches!(self.rows, WakeRows::Unread | WakeRows::Damaged) {
            match WakeRange::all(table) {
                Err(Error::Damaged(_)) => self.begin_salvage(now),
                ranges => self.open_lanes(ranges?, now - HORIZON),
            }
        }
        self.horizon = self.horizon.max(now + HORIZON);
        Ok(())
    }

    fn open_lanes(&mut self, ranges: Vec<(WakeRange, Wake)>, old_until: Time) {
        self.rows = WakeRows::ByNamespace;
        for (range, first) in ranges {
            if range == WakeRange::Mixed {
                self.rows = WakeRows::Mixed;
            }
            if first.0 < old_until {
                let old = WakeSource::OldRows(range, old_until);
                self.lanes.insert(old, WakeLane::starting_at(first));
            }
            let recent = WakeLane::starting_at(first.max((old_until, RunId::FIRST)));
            self.lanes.insert(WakeSource::Rows(range), recent);
            self.wake_by(first.0);
        }
    }

    fn begin_salvage(&mut self, now: Time) {
        self.horizon = self.horizon.max(now + salvage::HORIZON);
        (self.rows, self.salvage) = (WakeRows::Damaged, Some(WakeSalvage::new(now)));
        self.lanes.values_mut().for_each(|lane| lane.unread = None);
    }

    fn continue_salvage(&mut self, table: &Table, now: Time) -> Result<()> {
        let Some(mut search) = self.salvage.take_if(|search| search.read_at <= now) else {
            return Ok(());
        };
        let is_done = search.step(table, now, |at, run| {
            if at < self.horizon {
                self.remember((at, run));
            }
        });
        self.salvage = (is_done != Ok(true)).then_some(search);
        is_done.map(drop)
    }

    /// Takes up to `limit` runs that are due at `now`, rotating among the queues of timers (about one for each
    /// namespace).
    ///
    /// # Errors
    /// If wake-ups cannot be read, and none in memory is due.
    pub fn take_due(&mut self, store: &ShardStore, now: Time, limit: usize) -> Result<Vec<RunId>> {
        let table = &store.table;
        let mut read = Ok(());
        if now >= self.refill_at() {
            read = self.load(table, now).inspect_err(|_| self.refill_from = now + READ_RETRY_DELAY);
        }
        read = read.and(self.continue_salvage(table, now));
        let (mut turns, mut due) = (self.due_lanes(store, now), Vec::new());
        while due.len() < limit
            && let Some(source) = turns.pop_front()
            && let Some(lane) = self.lanes.get_mut(&source)
        {
            if self.budget.is_some_and(|budget| lane.budget_used >= budget) {
                lane.paused_until = now + BUDGET_CHECK_DELAY;
                continue;
            }
            match lane.take(source, table, (now, self.horizon)) {
                Ok(None) => {}
                Ok(Some(run)) => {
                    lane.budget_used += 1;
                    due.push(run);
                    turns.push_back(source);
                    self.last = Some(source);
                }
                Err(Error::Damaged(_)) => self.begin_salvage(now),
                Err(error) => (lane.paused_until, read) = (now + READ_RETRY_DELAY, Err(error)),
            }
        }
        self.lanes.retain(|_, lane| lane.due_at().is_some());
        self.earliest = self.lanes.values().filter_map(WakeLane::due_at).min();
        self.first_left = self.lanes.values().filter_map(WakeLane::first_time).min();
        if due.is_empty() { read.map(|()| due) } else { Ok(due) }
    }

    /// The queues of timers that may have due runs, in the order in which to serve them. Drops the queues of suspended
    /// namespaces.
    fn due_lanes(&mut self, store: &ShardStore, now: Time) -> VecDeque<WakeSource> {
        let due = self.lanes.iter().filter(|(_, lane)| lane.due_at().is_some_and(|at| at <= now));
        let mut turns: VecDeque<_> = due.map(|(source, _)| *source).collect();
        turns.retain(|source| match source.range() {
            Some(WakeRange::Of(namespace)) if self.postpones(store, namespace, now) => {
                self.lanes.remove(source);
                false
            }
            _ => true,
        });
        turns.rotate_left(turns.partition_point(|source| Some(*source) <= self.last));
        turns
    }

    /// Sets how many timers each queue (about one for each namespace) may fire between calls of
    /// [`Self::renew_budgets`]. None for no limit.
    pub(crate) fn set_budget(&mut self, budget: Option<usize>) {
        self.budget = budget;
    }

    pub(crate) fn renew_budgets(&mut self) {
        self.lanes.values_mut().for_each(|lane| lane.budget_used = 0);
    }

    /// Schedules another attempt to wake a run that could not be read. Its timer is still stored, so nothing is
    /// written.
    pub fn wake_later(&mut self, run: RunId, now: Time) {
        self.remember((now + READ_RETRY_DELAY, run));
    }

    /// The time of the first timer that has not fired, as of the last [`Self::take_due`].
    pub(crate) fn first_left(&self) -> Option<Time> {
        self.first_left
    }

    fn refill_at(&self) -> Time {
        (self.horizon - HORIZON / 2).max(self.refill_from)
    }

    /// The latest time for the next call of [`Self::take_due`].
    #[must_use]
    pub fn next_wake(&self) -> Time {
        let first = self.earliest.into_iter().chain(self.skipped.values().min().copied());
        let first = first.chain(self.salvage.as_ref().map(|search| search.read_at));
        first.fold(self.refill_at(), Time::min)
    }

    /// The search for runs that have outlived their retention.
    fn overdue(&mut self) -> &mut OverdueSearch {
        &mut self.overdue
    }

    /// Drops the loaded timers so that they are read from storage again, including those of runs that arrived from
    /// another shard or were skipped.
    pub(crate) fn read_again(&mut self) {
        let skipped = std::mem::take(&mut self.skipped);
        self.clear();
        self.skipped = skipped;
    }

    /// Drops all wake-ups that the leader has loaded, and its record of skipped namespaces.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// True if a namespace is suspended, so that the caller must skip its wake-up or task. Skipped work is repeated
    /// when the namespace resumes.
    pub(crate) fn postpones(
        &mut self,
        store: &ShardStore,
        namespace: NamespaceId,
        now: Time,
    ) -> bool {
        let is_suspended = store.view.is_suspended(namespace);
        if is_suspended {
            self.skipped.insert(namespace, now + RESUME_INTERVAL);
        }
        is_suspended
    }

    /// Reloads the wake-ups if a namespace with skipped work has resumed. Returns true then, and its tasks must be
    /// offered again.
    pub(crate) fn resume_namespaces(&mut self, store: &ShardStore, now: Time) -> bool {
        let skipped = &mut self.skipped;
        let before = skipped.len();
        skipped.retain(|namespace, check| {
            if *check > now {
                return true;
            }
            *check = now + RESUME_INTERVAL;
            store.view.is_suspended(*namespace)
        });
        let has_resumed = skipped.len() < before;
        if has_resumed {
            self.read_again();
        }
        has_resumed
    }

    /// Records that a closed run of a namespace has scheduled its deletion by the current retention.
    pub(crate) fn record_retention(&mut self, store: &ShardStore, namespace: NamespaceId) {
        self.overdue().record(namespace, store.view.retention(namespace));
    }

    pub(crate) fn needs_overdue_search(&mut self, now: Time) -> bool {
        self.overdue().is_due(now)
    }

    /// Does the next step of the search for runs past their retention, and adds them to `runs`. Returns none between
    /// rounds.
    ///
    /// # Errors
    /// If rows cannot be read. The runs that it found must still wake.
    pub fn continue_overdue(
        &mut self,
        store: &ShardStore,
        now: Time,
        runs: &mut Vec<RunId>,
    ) -> Result<Option<ScanStep>> {
        let search = self.overdue();
        let goes_on = search.is_due(now) && search.step(&store.table, &*store.view, now, runs)?;
        Ok(goes_on.then_some(ScanStep::READ))
    }
}
