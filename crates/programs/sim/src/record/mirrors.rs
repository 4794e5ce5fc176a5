//! A copy of each shard that applies every committed entry, and has no faults. Each entry is checked on it.

use std::collections::{BTreeMap, BTreeSet};

use everspan_execution::State;
use everspan_shard::{MessageProgress, Ownership, Shard};
use everspan_storage::Batch;
use everspan_types::{Error, Result, RunId, ShardId, Time, retention::Retention};
use uuid::Uuid;

use super::{Observations, compatibility, entries::empty_shard, limit_queues::QueueLedger};
use crate::{
    setup::{Setup, expected_retention},
    violation::Check,
};

/// First bytes of the keys that a frozen shard may change: its own state, cuts, marks, a due sweep, and the totals and
/// the indexes that it derives from its runs.
const BOOKKEEPING_ROWS: &[u8] = b"FWbmuUlLxXyY";

/// The committed rows of all shards.
#[derive(Debug, Default)]
pub(crate) struct Mirrors {
    shards: BTreeMap<u32, Shard>,
    /// When each closed workflow run expires, by its node's clock.
    retained: BTreeMap<RunId, Time>,
    /// The wake-up of each run, and the true time of its commit.
    wakes: BTreeMap<RunId, (Time, Time)>,
    queues: QueueLedger,
}

impl Mirrors {
    pub(crate) fn shard(&self, id: u32) -> Option<&Shard> {
        self.shards.get(&id)
    }

    /// The index of a shard's last entry with data.
    pub(crate) fn applied(&self, id: u32) -> u64 {
        self.shard(id).map_or(0, |shard| shard.store.table.applied())
    }

    /// A wake-up that was both committed and due at an instant, given in true time and by the clocks.
    pub(crate) fn overdue(&self, true_time: Time, clock: Time) -> Option<(RunId, Time)> {
        let found = self.wakes.iter().find(|(_, (at, since))| *at < clock && *since < true_time);
        found.map(|(run, (at, _))| (*run, *at))
    }

    /// The closed run that expires first, and when.
    pub(crate) fn first_expiry(&self) -> Option<(Time, RunId)> {
        self.retained.iter().map(|(run, expiry)| (*expiry, *run)).min()
    }
}

/// The run of a row of a state, a history, a wake-up or a task.
fn run_of(key: &[u8]) -> Option<RunId> {
    let start = match key.first()? {
        b'r' | b'h' => 1,
        b't' => 9,
        b'T' => 25,
        b'q' => key.len().checked_sub(28)?,
        _ => return None,
    };
    Uuid::from_slice(key.get(start..start + 16)?).ok().map(RunId)
}

/// None if the shard lacks the run's head row, which arrives last when slots move.
fn stored_run(shard: &Shard, run: RunId) -> Result<Option<everspan_shard::Run>> {
    let key = [&b"r"[..], run.0.as_bytes(), &State::head_row()].concat();
    let head = shard.store.table.get(&key).map_err(|e| Error::internal(e.to_string()))?;
    head.map_or(Ok(None), |_| shard.store.load_any(run))
}

impl Observations {
    /// Applies and checks the next committed entry of a shard.
    pub(crate) fn mirror(
        &mut self,
        setup: &Setup,
        now: Time,
        (id, index): (u32, u64),
        batch: Batch,
    ) {
        let shard = self.mirrors.shards.remove(&id);
        let Some(mut shard) = shard.or_else(|| empty_shard(ShardId(id), setup.shards)) else {
            return;
        };
        self.now = now;
        if let Err(error) = self.apply_entry(&mut shard, index, batch, setup.retention_by_outcome())
        {
            self.fail(Check::RowInvariants, format!("entry {index} of shard {id}: {error}"));
        }
        self.mirrors.shards.insert(id, shard);
    }

    fn apply_entry(
        &mut self,
        shard: &mut Shard,
        index: u64,
        batch: Batch,
        retention: Retention,
    ) -> Result<()> {
        let id = shard.id;
        let keys = || batch.ops.iter().map(|(key, _)| key);
        let kinds: BTreeSet<u8> = keys().filter_map(|key| key.first().copied()).collect();
        let runs: BTreeSet<RunId> = keys().filter_map(|key| run_of(key)).collect();
        if !self.old_nodes.is_empty()
            && let Some(row) = compatibility::new_row(&batch)
        {
            self.fail(Check::Compatibility, format!("entry {index} of shard {id} has {row}"));
        }
        self.cuts.record_sent(id, MessageProgress::sent_in(&batch));
        let was_frozen = shard.mode.is_frozen();
        let was_giving = shard.store.slot_record().giving.is_some();
        let granting = self.mirrors.queues.record(shard, &batch)?;
        shard.store.table.apply(index, batch);
        for gate in &granting {
            for fault in self.mirrors.queues.check(shard, gate)? {
                self.fail(Check::WaiterOrder, fault);
            }
        }
        if kinds.contains(&b's') || kinds.contains(&b'F') {
            shard.load_slots()?;
            shard.mode.load_freezing(&shard.store)?;
        }
        let work = kinds.iter().find(|kind| !BOOKKEEPING_ROWS.contains(kind));
        if let Some(kind) = work.filter(|_| was_frozen && shard.mode.is_frozen()) {
            let kind = char::from(*kind);
            self.fail(
                Check::Frozen,
                format!("entry {index} of frozen shard {id} has a row {kind}"),
            );
        }
        // A deletion by a caller leaves its time, and a transfer is no deletion.
        let is_expiry = !(kinds.contains(&b'd') || was_giving && kinds.contains(&b'o'));
        for run in runs {
            match stored_run(shard, run)? {
                Some(stored) => self.check_run(shard, stored.state(), retention)?,
                None => self.remove_run(run, is_expiry),
            }
        }
        Ok(())
    }

    fn check_run(&mut self, shard: &Shard, state: &State, retention: Retention) -> Result<()> {
        let (info, run) = (&state.info, state.info.run_id);
        self.task_waits.record(self.now, run, Some(state));
        let known = self.mirrors.wakes.remove(&run).filter(|(at, _)| info.wake_at == Some(*at));
        self.mirrors.wakes.extend(info.wake_at.map(|at| (run, known.unwrap_or((at, self.now)))));
        if let Some(closed) = info.close_time.filter(|_| state.schedule.is_none()) {
            self.mirrors.retained.insert(run, closed + expected_retention(retention, state));
        }
        // The rows of a workflow ID move in several entries.
        if shard.store.ownership(info.namespace, &info.workflow_id) == Ownership::Owned {
            for invariant in shard.store.broken_invariants(state)? {
                let (id, index) = (shard.id, shard.store.table.applied());
                let what = format!("run {run} at entry {index} of shard {id}: {invariant}");
                self.fail(Check::RowInvariants, what);
            }
        }
        Ok(())
    }

    /// `is_expiry` is true if only the end of its retention can have removed the run.
    fn remove_run(&mut self, run: RunId, is_expiry: bool) {
        self.task_waits.record(self.now, run, None);
        self.mirrors.wakes.remove(&run);
        if let Some(expiry) = self.mirrors.retained.remove(&run)
            && is_expiry
            && self.clock(self.now) + self.skew < expiry
        {
            self.fail(
                Check::Retention,
                format!("run {run}, which expires at {expiry:?}, is gone too early"),
            );
        }
    }
}
