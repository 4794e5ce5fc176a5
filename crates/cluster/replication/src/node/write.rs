//! One write of a [`RaftNode`]: its batch, its sync, and what the node records afterwards.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Instant,
};

use raft::eraftpb::{Entry, HardState};
use raft_engine::{Command, Engine, LogBatch, env::FileSystem};

use super::RaftNode;
use crate::{
    error::{Error, Result},
    event::LogEvent,
    group::{EntryExt, HARD_STATE, put_members, put_offered, restart_log},
    guard::{GuardedFs, SyncFailure},
    metrics,
};

/// A batch of log entries and Raft state, ready to be written and synced on any thread.
pub struct LogWrite<F: FileSystem> {
    engine: Arc<Engine<GuardedFs<F>>>,
    doubt: Arc<SyncFailure>,
    batch: LogBatch,
    entries: usize,
}

/// The result of a [`LogWrite`]: the emptied batch, and the number of bytes written.
#[derive(Debug)]
pub struct WriteOutcome(pub(crate) Result<(LogBatch, usize)>);

/// Entries that a leader has appended and sent, and that are not on its disk yet.
#[derive(Default)]
pub(super) struct UnsyncedEntries {
    pub(super) entries: Vec<Entry>,
    /// Number of the group's latest `Ready`.
    pub(super) number: u64,
}

/// The unwritten Raft state that was moved out of the `RaftNode` for the running log write. It is put back if the write
/// fails.
pub(super) struct WriteContent {
    unsynced: BTreeMap<u64, UnsyncedEntries>,
    compactions: BTreeMap<u64, u64>,
    reconfigured: BTreeSet<u64>,
    is_counted: bool,
}

impl<F: FileSystem> std::fmt::Debug for LogWrite<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogWrite").field("entries", &self.entries).finish_non_exhaustive()
    }
}

impl<F: FileSystem> LogWrite<F> {
    /// Blocks until the batch is on disk.
    #[must_use]
    pub fn run(mut self) -> WriteOutcome {
        let began = Instant::now();
        let written = guard(&self.doubt, || self.engine.write(&mut self.batch, true));
        if written.is_ok() {
            if let Some(histogram) = metrics::WRITE_SECONDS.as_ref() {
                histogram.observe(began.elapsed().as_secs_f64());
            }
            if let Some(histogram) = metrics::BATCH_ENTRIES.as_ref().filter(|_| self.entries > 0) {
                histogram.observe(self.entries as f64);
            }
        }
        WriteOutcome(written.map(|size| (self.batch, size)))
    }
}

/// Runs a writing operation, and detects a failed sync.
fn guard<T>(doubt: &SyncFailure, f: impl FnOnce() -> raft_engine::Result<T>) -> Result<T> {
    // raft-engine panics if it cannot sync its directory.
    let done = catch_unwind(AssertUnwindSafe(f));
    match (doubt.reason(), done) {
        (Some(reason), _) => Err(Error::Unsynced(reason)),
        (None, Err(_)) => Err(Error::Unsynced("the log's directory cannot be synced".into())),
        (None, Ok(outcome)) => Ok(outcome?),
    }
}

impl<F: FileSystem> RaftNode<F> {
    /// Writes one batch with one sync. Every write is synced before the next begins, and `inspect` relies on
    /// that.
    pub(crate) fn write(&mut self) -> Result<()> {
        self.prepare_write()?.map_or(Ok(()), |write| self.record_write(write.run()))
    }

    /// Gathers the pending data of all groups, if there is any. [`RaftNode::record_write`] must follow.
    pub(super) fn prepare_write(&mut self) -> Result<Option<LogWrite<F>>> {
        let mut batch = self.spare_batch.take().unwrap_or_default();
        let entries = self.fill_batch(&mut batch)?;
        if batch.is_empty() && !self.witness.needs_write() {
            self.spare_batch = Some(batch);
            let without_entries = take(&mut self.unsynced);
            self.record_synced(without_entries);
            return Ok(None);
        }
        self.writing = Some(WriteContent {
            is_counted: self.put_count(&mut batch)?,
            unsynced: take(&mut self.unsynced),
            compactions: take(&mut self.compactions),
            reconfigured: take(&mut self.reconfigured),
        });
        Ok(Some(LogWrite {
            engine: self.engine.clone(),
            doubt: self.doubt.clone(),
            batch,
            entries,
        }))
    }

    /// Adds the pending data of all groups to `batch`, and returns the number of log entries in it.
    fn fill_batch(&mut self, batch: &mut LogBatch) -> Result<usize> {
        let mut count = 0;
        // These come first: a deposed leader's `Ready` may replace them.
        for (id, UnsyncedEntries { entries, .. }) in &self.unsynced {
            let Some(group) = self.groups.get(id).filter(|_| !entries.is_empty()) else { continue };
            count += entries.len();
            batch.add_entries::<EntryExt>(*id, entries)?;
            batch.put_message(*id, HARD_STATE.to_vec(), group.raw.store().hard_state())?;
        }
        for (id, ready) in &self.unwritten {
            count += ready.entries().len();
            if let Some(group) = self.groups.get(id).filter(|_| !ready.snapshot().is_empty()) {
                let meta = ready.snapshot().get_metadata();
                let hard_state = ready.hs().unwrap_or(group.raw.store().hard_state());
                let at = (meta.index, meta.term);
                restart_log(batch, *id, at, hard_state, meta.get_conf_state())?;
                self.compactions.remove(id);
                self.reconfigured.remove(id);
            }
            batch.add_entries::<EntryExt>(*id, ready.entries())?;
            // The commit index alone is not worth a write: after a restart, the leader or the rows supply it.
            // The next write includes it.
            if let Some(group) = self.groups.get(id).filter(|_| ready.must_sync()) {
                let hard_state = ready.hs().unwrap_or(group.raw.store().hard_state());
                batch.put_message::<HardState>(*id, HARD_STATE.to_vec(), hard_state)?;
            }
            if let Some(group) = self.groups.get(id).filter(|g| g.is_new) {
                put_members(batch, *id, group.raw.store().conf_state(), 0)?;
            }
        }
        for id in &self.reconfigured {
            let Some(group) = self.groups.get(id) else { continue };
            let store = group.raw.store();
            put_members(batch, *id, store.conf_state(), store.conf_index())?;
        }
        for (id, _) in &self.offered {
            let behind = self.groups.get(id).and_then(|group| group.behind.as_ref());
            behind.map_or(Ok(()), |snapshot| put_offered(batch, *id, snapshot))?;
        }
        for (id, index) in &self.compactions {
            // This keeps the entry at `index` itself, for its term.
            batch.add_command(*id, Command::Compact { index: *index });
        }
        Ok(count)
    }

    pub(super) fn record_write(&mut self, outcome: WriteOutcome) -> Result<()> {
        let Some(content) = self.writing.take() else { return Ok(()) };
        match outcome.0 {
            Ok((batch, size)) => {
                self.spare_batch = Some(batch);
                self.written_bytes += size as u64;
                if content.is_counted {
                    self.witness.count_write();
                }
                self.record_synced(content.unsynced);
                Ok(())
            }
            Err(error) => {
                self.keep_for_retry(content);
                self.record_failed_sync(&error);
                Err(error)
            }
        }
    }

    /// Records that a leader's entries are on its disk. From now on, the leader counts itself toward the majority that
    /// commits them.
    fn record_synced(&mut self, synced: BTreeMap<u64, UnsyncedEntries>) {
        for (id, UnsyncedEntries { entries, number }) in synced {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            if group.broken.is_none() {
                group.raw.on_persist_ready(number);
                self.touched.insert(id);
            }
            if let Some(last) = entries.last().filter(|_| group.is_ahead_of_disk) {
                group.is_ahead_of_disk = last.index < group.reported_index;
                let synced = group.is_ahead_of_disk.then_some(last.index);
                self.pending_events.push((id, LogEvent::DiskLag { synced }));
            }
        }
    }

    fn keep_for_retry(&mut self, content: WriteContent) {
        for (id, later) in std::mem::replace(&mut self.unsynced, content.unsynced) {
            let unsynced = self.unsynced.entry(id).or_default();
            unsynced.entries.extend(later.entries);
            unsynced.number = later.number;
        }
        let later = std::mem::replace(&mut self.compactions, content.compactions);
        self.compactions.extend(later);
        self.reconfigured.extend(content.reconfigured);
    }

    /// Runs a writing operation, and records a failed sync.
    pub(crate) fn guarded<T>(
        &mut self,
        f: impl FnOnce(&Engine<GuardedFs<F>>) -> raft_engine::Result<T>,
    ) -> Result<T> {
        guard(&self.doubt, || f(&self.engine)).inspect_err(|error| self.record_failed_sync(error))
    }

    fn record_failed_sync(&mut self, error: &Error) {
        if matches!(error, Error::Unsynced(_)) {
            self.stalled = Some(error.clone());
        }
    }
}
