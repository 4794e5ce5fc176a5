//! Finds and reads the rows of hash slots that move to another shard. [`crate::shard::transfer`] has the steps.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use everspan_execution::{self as execution, State, state::Info};
use everspan_storage::Batch;
use everspan_types::{Error, Result, RunId, ShardId, Slots, slot};
use everspan_visibility as visibility;

use crate::{
    outcome::Outcome,
    rows::{keys, sent_task, wake::WakeRange},
    run::Run,
    slots::SlotTransfer,
    store::{ShardStore, archive::archive_keys},
};

/// Most runs in the in-memory index of hash slots that are to move, at about 40 bytes each. If the slots have more,
/// they are indexed in several passes.
const INDEX_MAX: usize = 1_000_000;

/// Runs read in one step of finding the runs in hash slots that are to move. Calls wait meanwhile.
const INDEX_STEP: usize = 32;
/// Most hash slots that move to another shard at a time.
const SLOTS_MAX: u16 = 1_024;

/// Fewest and most runs that move to another shard at a time. A single hash slot may have more.
const RUNS: (usize, usize) = (32, 256);

/// The target for how long calls wait while their hash slots move to another shard.
const QUIET_TARGET: Duration = Duration::from_millis(100);

/// Most bytes of rows in one message that moves runs to another shard, unless a single row is larger.
pub(crate) const ROW_MESSAGE_BYTES: usize = 256 << 10;

/// Rows read at a time.
const PAGE: usize = 64;

/// An in-memory index of runs by hash slot, built for moving those slots to another shard.
#[derive(Debug)]
pub(crate) struct RunIndex {
    slots: Slots,
    /// True if the highest hash slots of the range move first.
    is_from_end: bool,
    runs: BTreeMap<u16, BTreeSet<RunId>>,
    count: usize,
    /// The key at which building the index continues; none once all runs are read.
    next: Option<Vec<u8>>,
}

impl RunIndex {
    fn record(&mut self, slot: u16, run: RunId) {
        if !self.slots.has(slot) || !self.runs.entry(slot).or_default().insert(run) {
            return;
        }
        self.count += 1;
        // Drop the slots that are given last. They are indexed later.
        while self.count > INDEX_MAX && self.slots.len() > 1 {
            let far = if self.is_from_end { self.slots.start } else { self.slots.end - 1 };
            self.slots = self.slots.without(Slots::one(far)).unwrap_or(self.slots);
            self.forget(Slots::one(far));
        }
    }

    fn forget(&mut self, slots: Slots) {
        let count = &mut self.count;
        self.runs.retain(|slot, runs| {
            let is_kept = !slots.has(*slot);
            *count -= if is_kept { 0 } else { runs.len() };
            is_kept
        });
    }
}

/// How many runs to move to another shard at a time. Adapts to how long the last runs took, so that calls wait no
/// longer than [`QUIET_TARGET`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransferPace {
    runs: usize,
}

impl Default for TransferPace {
    fn default() -> Self {
        Self { runs: RUNS.0 }
    }
}

impl TransferPace {
    /// Records how long the transfer of `runs` runs took, from when their calls began to wait.
    pub(crate) fn record(&mut self, runs: usize, took: Duration) {
        let target = runs as f64 * QUIET_TARGET.as_secs_f64() / took.as_secs_f64().max(1e-3);
        let target = (target as usize).min(self.runs * 2);
        // A fast transfer of few runs says little about many.
        if took > QUIET_TARGET || runs * 2 >= self.runs {
            self.runs = target.clamp(RUNS.0, RUNS.1);
        }
    }
}

/// What the caller must do after one step of moving hash slots to another shard.
#[derive(Debug)]
pub enum TransferStep {
    /// Nothing is left to transfer.
    Done,
    /// Do the next step at once.
    Again,
    /// Do the next step when messages have been acknowledged, or after a while.
    Wait,
    /// Calls for the next hash slots are held back now. Unload their runs, which [`crate::ShardStore::quiet_runs`]
    /// lists, then call [`crate::ShardStore::begin_giving`].
    Quiet,
    /// Commit this outcome, then do the next step.
    Write(Box<Outcome>),
    /// Commit this outcome, like [`TransferStep::Write`]. The hash slots have moved, so the callers that waited for
    /// them can continue.
    Given(Box<Outcome>),
}

impl ShardStore {
    /// Chooses the next hash slots to move, at one end of the range `left`, and holds back their calls. If their runs
    /// are not all found yet, does a step of that search instead.
    pub(crate) fn choose_quiet_slots(
        &mut self,
        left: Slots,
        is_from_end: bool,
    ) -> Result<TransferStep> {
        let end = if is_from_end { left.end - 1 } else { left.start };
        let index = match &mut self.slots.index {
            Some(index) if index.slots.has(end) && index.is_from_end == is_from_end => index,
            index => index.insert(RunIndex {
                slots: left,
                is_from_end,
                runs: BTreeMap::new(),
                count: 0,
                next: Some(vec![b'r']),
            }),
        };
        if index.next.is_some() {
            self.index_some()?;
            return Ok(TransferStep::Again);
        }
        let mut quiet = Slots { start: end, end: end + 1 };
        let mut runs = index.runs.get(&end).map_or(0, BTreeSet::len);
        while quiet.len() < SLOTS_MAX {
            let next = if is_from_end { quiet.start.wrapping_sub(1) } else { quiet.end };
            if !left.has(next) || !index.slots.has(next) {
                break;
            }
            runs += index.runs.get(&next).map_or(0, BTreeSet::len);
            if runs > self.slots.pace.runs {
                break;
            }
            let Some(more) = quiet.with(Slots::one(next)) else { break };
            quiet = more;
        }
        self.slots.quiet = quiet;
        Ok(TransferStep::Quiet)
    }

    /// Reads the next runs of the shard into the index of runs by hash slot.
    fn index_some(&mut self) -> Result<()> {
        let Some(mut index) = self.slots.index.take() else { return Ok(()) };
        let end = keys::past(b"r");
        for _ in 0..INDEX_STEP {
            let Some(next) = index.next.take() else { break };
            let Some((key, head)) = self.scan(&next, &end, 1)?.pop() else { break };
            let run = keys::parse_run(&key).ok_or_else(|| Error::internal("a run's key"))?;
            let prefix = keys::run(run);
            let info = State::head_of(&key[prefix.len()..], &head)
                .map_err(|e| Error::internal(format!("run {run}: {e}")))?;
            index.record(slot(info.namespace, &info.workflow_id), run);
            index.next = Some(keys::past(&prefix));
        }
        self.slots.index = Some(index);
        Ok(())
    }

    /// Adds a run to the index of runs by hash slot, if slots are being moved to another shard.
    pub(crate) fn index_run(&mut self, info: &Info) {
        if let Some(index) = &mut self.slots.index {
            index.record(slot(info.namespace, &info.workflow_id), info.run_id);
        }
    }

    /// The runs in the hash slots that are about to move to another shard.
    #[must_use]
    pub fn quiet_runs(&self) -> Vec<RunId> {
        let Some(index) = self.slots.index.as_ref().filter(|_| !self.slots.quiet.is_empty()) else {
            return Vec::new();
        };
        index
            .runs
            .range(self.slots.quiet.start..self.slots.quiet.end)
            .flat_map(|(_, r)| r)
            .copied()
            .collect()
    }

    /// Begins to transfer the hash slots whose calls are held back. None of their runs may be in memory, and none of
    /// their messages in flight.
    ///
    /// # Errors
    /// If the slots are no longer at an end of the shard's range. Nothing changes then.
    pub fn begin_giving(&mut self, to: ShardId) -> Result<Outcome> {
        let mut out = Outcome::default();
        let slots = self.slots.quiet;
        let own = self.slots.slot_record.slots;
        let left = own.without(slots).filter(|_| !slots.is_empty() && self.slots.index.is_some());
        self.slots.slot_record.slots = left.ok_or_else(|| {
            Error::internal(format!("shard {} has slots {own}, so a split or merge cannot transfer the hash slots {slots}", self.id))
        })?;
        let runs = self.quiet_runs();
        self.slots.quiet = Slots::default();
        self.slots.slot_record.giving = Some(SlotTransfer { slots, to, runs, last: None });
        self.slots.row_messages.clear();
        if let Some(index) = &mut self.slots.index {
            // Runs that come back later are not in the index.
            index.slots = index.slots.without(slots).unwrap_or_default();
            index.forget(slots);
        }
        self.put_slot_record(&mut out);
        Ok(out)
    }

    /// Adds a moving run's history rows to `rows`, until `size` reaches the limit of one message. Returns true if all
    /// of them fit.
    pub(crate) fn take_history(
        &self,
        run: RunId,
        rows: &mut Batch,
        size: &mut usize,
    ) -> Result<bool> {
        let prefix = keys::histories(run);
        let (mut start, end) = (prefix.clone(), keys::past(&prefix));
        loop {
            let part = self.scan_part(&start, &end, PAGE)?;
            let is_last = part.next.is_none();
            for (key, value) in part.rows {
                if *size >= ROW_MESSAGE_BYTES {
                    return Ok(false);
                }
                *size += key.len() + value.len();
                start = [key.as_ref(), &[0]].concat();
                rows.put(key, value);
            }
            if is_last {
                return Ok(true);
            }
        }
    }

    /// Adds all rows of a run except its history to `rows`, and returns the run's info.
    pub(crate) fn take_rows(
        &self,
        id: RunId,
        rows: &mut Batch,
        size: &mut usize,
    ) -> Result<Option<Info>> {
        // The run may have been deleted since it was indexed.
        let Some(run) = self.load_any(id)? else { return Ok(None) };
        let mut take = |key: Bytes, value: Bytes| {
            *size += key.len() + value.len();
            rows.put(key, value);
        };
        for prefix in [keys::run(id), sent_task::of_run(id)] {
            for (key, value) in self.scan(&prefix, &keys::past(&prefix), usize::MAX)? {
                take(key, value);
            }
        }
        for key in self.other_keys(&run)? {
            if let Some(value) = self.get(&key)? {
                take(key, value);
            }
        }
        Ok(Some(run.state.info))
    }

    /// The keys of a run's rows that do not begin with its run ID, such as its timer, its waiting tasks and its
    /// visibility record.
    fn other_keys(&self, run: &Run) -> Result<Vec<Bytes>> {
        let info = &run.state.info;
        let mut found: Vec<Bytes> = Vec::new();
        let current = self.current(info.namespace, &info.workflow_id)?;
        if current.is_some_and(|current| current.run_id == info.run_id) {
            found.push(keys::current(info.namespace, &info.workflow_id).into());
        }
        for range in WakeRange::both(info.namespace) {
            found.extend(info.wake_at.map(|at| Bytes::from(range.key((at, info.run_id)))));
        }
        let listed = visibility::change(keys::VISIBILITY, run.record.as_ref(), None);
        found.extend(listed.into_iter().map(|(key, _)| key));
        let tasks = execution::waiting_tasks(&run.state);
        let waiting = tasks.iter().map(|t| keys::backlog(info.run_id, t).into());
        found.extend(waiting);
        found.extend(self.indexed_requests(&run.state)?.into_iter().map(Bytes::from));
        found.extend(archive_keys(&run.state));
        Ok(found)
    }

    /// Checks that arriving rows overwrite no run of this shard. Earlier releases imported one run ID into several
    /// namespaces.
    pub(crate) fn check_run_ids(&self, rows: &Batch) -> Result<()> {
        let of_runs = rows.ops.iter().filter(|(key, _)| matches!(key.first(), Some(b'r' | b'h')));
        let runs: BTreeSet<RunId> = of_runs.filter_map(|(key, _)| keys::parse_run(key)).collect();
        for run in runs {
            // The head row of an arriving run is in its last message.
            if let Some(own) = self.any_head(run)? {
                return Err(Error::internal(format!(
                    "a run that moves to this shard has the same run ID as another, {run}: delete that run of \
                     workflow {:?} in namespace {:?}",
                    own.workflow_id, own.namespace_name
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_batch_size_adapts_to_target_wait_time() {
        let mut pace = TransferPace::default();
        let mut give = |runs, ms| {
            pace.record(runs, Duration::from_millis(ms));
            pace.runs
        };
        assert_eq!(give(32, 10), 64, "twice as many at most");
        assert_eq!(give(3, 10), 64, "few runs say little");
        assert_eq!(give(64, 20), 128);
        assert_eq!(give(128, 200), 64);
        assert_eq!(give(60, 100), 60);
        assert_eq!(give(3, 400), 32, "never fewer");
        let doubled = [give(32, 1), give(64, 1), give(128, 1), give(256, 1)];
        assert_eq!(doubled, [64, 128, 256, 256]);
    }
}
