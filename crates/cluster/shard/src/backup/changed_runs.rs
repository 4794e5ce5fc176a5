//! Finds the runs that changed after a restore point: exactly, from log entries or a backup of that point, or else from
//! the timestamps in a shard's rows.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use everspan_execution::{
    State, schedule,
    standalone::{self, StandaloneKind},
    state::RunHead,
};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, RunId, ShardId, Time, checksum};

use crate::rows::{history, keys};

/// A run that started at least this long before a restore point existed at that point, even if a move to another shard
/// has written its history again since.
const COMMIT_MAX: Duration = Duration::from_secs(10);

/// What happened to a run after a restore point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunChange {
    New,
    Changed,
    Deleted,
}

/// A run that was created, changed or deleted after a restore point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedRun {
    pub namespace: NamespaceId,
    pub workflow_id: String,
    pub run_id: RunId,
    pub change: RunChange,
}

impl ChangedRun {
    fn of(head: RunHead, change: RunChange) -> Self {
        let RunHead { namespace, workflow_id, run_id, .. } = head;
        Self { namespace, workflow_id, run_id, change }
    }

    /// The kind of the run's execution, such as "workflow" or "schedule", and the ID that clients use for it.
    #[must_use]
    pub fn kind_and_id(&self) -> (&'static str, &str) {
        let id = self.workflow_id.as_str();
        match (id.strip_prefix(schedule::WORKFLOW_ID_PREFIX), StandaloneKind::of(id)) {
            (Some(id), _) => ("schedule", id),
            (_, Some(StandaloneKind::Activity)) => ("activity", standalone::id_of(id)),
            (_, Some(StandaloneKind::Operation)) => ("nexus-operation", standalone::id_of(id)),
            (None, None) => ("workflow", id),
        }
    }
}

/// The run ID in `key`, if it is the key of a run's head row (the main record of the run's state).
fn run_of_head(key: &[u8]) -> Option<RunId> {
    keys::parse_run(key).filter(|run| key == keys::run_row(*run, &State::head_row()))
}

fn head(run: RunId, raw: &[u8]) -> Result<RunHead> {
    State::head_of(&State::head_row(), raw).map_err(|e| Error::internal(format!("run {run}: {e}")))
}

/// Collects the runs that log entries changed after a restore point, shard by shard. Every change of a run writes its
/// head row (the main record of its state).
#[derive(Debug)]
pub struct LoggedRuns {
    restore_point: Time,
    /// The changed runs of the shard that is being read.
    open: BTreeMap<RunId, ChangedRun>,
    done: BTreeMap<RunId, ChangedRun>,
    unnamed: BTreeSet<RunId>,
}

impl LoggedRuns {
    /// An empty collection of the changes after `restore_point`.
    #[must_use]
    pub fn new(restore_point: Time) -> Self {
        Self {
            restore_point,
            open: BTreeMap::new(),
            done: BTreeMap::new(),
            unnamed: BTreeSet::new(),
        }
    }

    /// Records the runs that a batch of merged log entries changes. The batch belongs to the shard that is being read.
    ///
    /// # Errors
    /// If a head row is damaged.
    pub fn record(&mut self, batch: &Batch) -> Result<()> {
        let written = batch.ops.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| key);
        let is_first = |key: &&Bytes| keys::is_history(key) && keys::first_event(key) == Some(1);
        let begun: BTreeSet<RunId> =
            written.filter(is_first).filter_map(|key| keys::parse_run(key)).collect();
        let named =
            |(key, _): &(Bytes, _)| everspan_visibility::run_in_id_key(keys::VISIBILITY, key);
        let names: BTreeMap<RunId, _> =
            batch.ops.iter().filter_map(named).map(|(ns, id, run)| (run, (ns, id))).collect();
        for (key, value) in &batch.ops {
            let Some(run_id) = run_of_head(key) else { continue };
            if let Some(raw) = value {
                let info = head(run_id, raw)?;
                let is_new = info.start_time > self.restore_point
                    || (begun.contains(&run_id)
                        && info.start_time + COMMIT_MAX > self.restore_point)
                    || self.open.get(&run_id).is_some_and(|run| run.change == RunChange::New);
                let change = if is_new { RunChange::New } else { RunChange::Changed };
                self.open.insert(run_id, ChangedRun::of(info, change));
            } else if let Some(known) = self.open.get_mut(&run_id) {
                known.change = RunChange::Deleted;
            } else if let Some((namespace, workflow_id)) = names.get(&run_id).cloned() {
                let change = RunChange::Deleted;
                self.open.insert(run_id, ChangedRun { namespace, workflow_id, run_id, change });
            } else {
                self.unnamed.insert(run_id);
            }
        }
        Ok(())
    }

    /// Finishes the shard that is being read. A run that one shard deleted and another one wrote has moved, and does
    /// not count as deleted.
    pub fn end_shard(&mut self) {
        for (id, run) in std::mem::take(&mut self.open) {
            if run.change != RunChange::Deleted || !self.done.contains_key(&id) {
                self.done.insert(id, run);
            }
        }
    }

    /// Discards the runs collected from the current shard.
    pub fn abandon_shard(&mut self) {
        self.open.clear();
    }

    /// Returns the changed runs, and the number of deleted runs whose workflow IDs are not in the entries.
    #[must_use]
    pub fn finish(self) -> (Vec<ChangedRun>, usize) {
        let unnamed = self.unnamed.iter().filter(|run| !self.done.contains_key(run)).count();
        (self.done.into_values().collect(), unnamed)
    }
}

/// Compares the runs in a backup with those in the live shards, by the checksum of each run's head row (the main record
/// of its state).
#[derive(Debug, Default)]
pub struct RunComparison {
    /// The backup's runs that have not been found in a shard yet, with the checksums of their head rows. A run that was
    /// moving between shards appears twice.
    unseen: BTreeMap<(RunId, ShardId), (u32, ChangedRun)>,
}

impl RunComparison {
    /// Records the runs in the next batch of a shard's backed-up rows. Returns the number of runs recorded so far.
    ///
    /// # Errors
    /// If a head row is damaged.
    pub fn record(&mut self, shard: ShardId, batch: &Batch) -> Result<usize> {
        for (key, value) in &batch.ops {
            let Some(run) = run_of_head(key) else { continue };
            if let Some(raw) = value {
                let deleted = ChangedRun::of(head(run, raw)?, RunChange::Deleted);
                self.unseen.insert((run, shard), (checksum(raw), deleted));
            } else {
                self.unseen.remove(&(run, shard));
            }
        }
        Ok(self.unseen.len())
    }

    /// The key prefix of the rows to pass to [`Self::compare`].
    pub const ROWS: &'static [u8] = b"r";

    /// Returns the runs among a live shard's rows that are new or changed, compared with the backup.
    ///
    /// # Errors
    /// If a head row is damaged.
    pub fn compare(&mut self, rows: &[(Bytes, Bytes)]) -> Result<Vec<ChangedRun>> {
        let mut found = Vec::new();
        for (key, raw) in rows {
            let Some(run) = run_of_head(key) else { continue };
            let copies = self.unseen.range((run, ShardId(0))..=(run, ShardId(u32::MAX)));
            let copies: Vec<_> = copies.map(|(key, (sum, _))| (*key, *sum)).collect();
            if copies.iter().all(|(_, sum)| *sum != checksum(raw)) {
                let change = if copies.is_empty() { RunChange::New } else { RunChange::Changed };
                found.push(ChangedRun::of(head(run, raw)?, change));
            }
            for (key, _) in copies {
                self.unseen.remove(&key);
            }
        }
        Ok(found)
    }

    /// Returns the runs that the backup has but the live shards lack, which were deleted. Call it after all shards are
    /// compared.
    #[must_use]
    pub fn finish(self) -> Vec<ChangedRun> {
        let mut runs: Vec<_> = self.unseen.into_values().map(|(_, run)| run).collect();
        runs.dedup();
        runs
    }
}

/// Finds the runs of a shard that began, closed or got an event after a restore point. It misses deletions, and changes
/// without an event. The caller [`read`](Self::read)s each page from [`next_key`](Self::next_key).
#[derive(Debug)]
pub struct RunScan {
    restore_point: Time,
    /// The key at which the scan of runs continues. None after the last run.
    next_run: Option<Bytes>,
    /// Open runs of the last page. Their histories must be read to see whether they changed.
    undecided: BTreeMap<RunId, ChangedRun>,
    /// The key at which the scan of histories continues.
    next_history: Bytes,
}

impl RunScan {
    /// A scan from the first run.
    #[must_use]
    pub fn new(restore_point: Time) -> Self {
        let next_run = Some(keys::run(RunId(uuid::Uuid::nil())).into());
        Self { restore_point, next_run, undecided: BTreeMap::new(), next_history: Bytes::new() }
    }

    /// The key at which the caller must read the next page of the shard's rows. None when the scan is complete.
    #[must_use]
    pub fn next_key(&self) -> Option<Bytes> {
        match self.undecided.first_key_value() {
            Some((run, _)) => {
                Some(Bytes::from(keys::histories(*run)).max(self.next_history.clone()))
            }
            None => self.next_run.clone(),
        }
    }

    /// Processes the page of rows that was requested. `next` is the first key after it. Returns the changed runs that
    /// it reveals.
    ///
    /// # Errors
    /// If a row is damaged.
    pub fn read(
        &mut self,
        rows: &[(Bytes, Bytes)],
        next: Option<Bytes>,
    ) -> Result<Vec<ChangedRun>> {
        if self.undecided.is_empty() {
            self.next_run = next.filter(|key| key.first() == Some(&b'r'));
            self.next_history = Bytes::new();
            return self.read_heads(rows);
        }
        let mut found = Vec::new();
        for (key, raw) in rows.iter().filter(|(key, _)| keys::is_history(key)) {
            let run = keys::parse_run(key).filter(|run| self.undecided.contains_key(run));
            let Some(run) = run else { continue };
            if history::last_event_time(raw)?.is_some_and(|time| time > self.restore_point) {
                found.extend(self.undecided.remove(&run));
            }
        }
        let next = next.filter(|key| keys::is_history(key));
        let unread = next.as_ref().and_then(|key| keys::parse_run(key));
        self.undecided.retain(|run, _| unread.is_some_and(|unread| *run >= unread));
        self.next_history = next.unwrap_or_default();
        Ok(found)
    }

    fn read_heads(&mut self, rows: &[(Bytes, Bytes)]) -> Result<Vec<ChangedRun>> {
        let mut found = Vec::new();
        for (key, raw) in rows {
            let Some(run) = run_of_head(key) else { continue };
            let info = head(run, raw)?;
            if info.start_time > self.restore_point {
                found.push(ChangedRun::of(info, RunChange::New));
            } else if info.close_time.is_none() {
                self.undecided.insert(run, ChangedRun::of(info, RunChange::Changed));
            } else if info.close_time > Some(self.restore_point) {
                found.push(ChangedRun::of(info, RunChange::Changed));
            }
        }
        Ok(found)
    }
}
