//! A shard's side of the archive.
//!
//! The change that closes a run marks it as *pending*. The writer fetches pending runs, and acknowledges those that the
//! archive has. The mark then becomes a *receipt*. While archival is on, retention deletes no run without a receipt.
//! So a missing mark only delays a run: it is marked when its retention ends, at the latest.
//!
//! A receipt names the archive's *generation*. A later generation may lack the run or its history, and takes it again.

pub(crate) mod calls;
mod reads;

use bytes::Bytes;
use everspan_execution::{State, state::Info};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, RunId, Slots, Time};
use everspan_visibility as visibility;

use self::calls::{ArchiveCall, ArchiveResponse, RunName};
use crate::{
    cluster_view::Archival,
    rows::{archive, keys},
    run_key::RunKey,
    store::ShardStore,
};

/// Number of closed runs that one request checks, to queue those that are neither archived nor queued for the archive.
const MARKS_AT_ONCE: usize = 64;
/// Most pending deletions from the archive that one message moves to another shard.
const ERASURES_PER_MESSAGE: usize = 256;

/// The key that marks a run as waiting to be archived. None for executions that are never archived: open runs, inactive
/// imports, schedules, and standalone executions.
fn mark_of(state: &State) -> Option<Vec<u8>> {
    let Info { namespace, close_time, run_id, .. } = state.info;
    let is_taken =
        state.schedule.is_none() && !state.is_standalone() && state.mode().rules().advances;
    close_time.filter(|_| is_taken).map(|closed| archive::pending_key(namespace, closed, run_id))
}

/// The result of an [`ArchiveCall`].
#[derive(Debug)]
pub struct ArchiveStep {
    /// The response to the archive's writer. Send it once `batch` is committed.
    pub answer: ArchiveResponse,
    pub batch: Batch,
    /// Newly archived runs whose retention may be over. Each checks that when it wakes, since retention depends on its
    /// close status.
    pub released: Vec<RunId>,
}

impl ShardStore {
    /// Marks a run that has just closed as waiting to be archived, if its namespace has archival on.
    pub(crate) fn mark_pending(&self, state: &State, batch: &mut Batch) {
        if let Archival::On(_) = self.view.archival(state.info.namespace)
            && let (Some(mark), Some(since)) = (mark_of(state), state.retained_since())
        {
            batch.put(mark, archive::waiting_since(since));
        }
    }

    /// True if a closed run must be archived before retention may delete it. Marks the run as pending if it is not
    /// marked yet.
    pub(crate) fn waits_for_archive(
        &self,
        state: &State,
        now: Time,
        batch: &mut Batch,
    ) -> Result<bool> {
        let archival = self.view.archival(state.info.namespace);
        let Some(mark) = mark_of(state).filter(|_| archival.holds_runs()) else {
            return Ok(false);
        };
        if self.get(&mark)?.is_some() {
            return Ok(true);
        }
        let Archival::On(generation) = archival else { return Ok(false) };
        if self.has_receipt(state.info.run_id, generation)? {
            return Ok(false);
        }
        batch.put(mark, archive::waiting_since(now));
        Ok(true)
    }

    fn has_receipt(&self, run: RunId, generation: u32) -> Result<bool> {
        let receipt = self.get(&archive::receipt(run))?;
        Ok(receipt.and_then(|row| archive::parse_generation(&row)) >= Some(generation))
    }

    /// Deletes the rows that mark a run as waiting for the archive or as archived, including one that `batch` is about
    /// to write. Returns true if the run had either row.
    pub(crate) fn forget_archive_rows(&self, state: &State, batch: &mut Batch) -> Result<bool> {
        let mut had_row = false;
        for key in archive_keys(state) {
            batch.ops.retain(|(written, _)| *written != key);
            if self.get(&key)?.is_some() {
                batch.delete(key);
                had_row = true;
            }
        }
        Ok(had_row)
    }

    /// Queues the removal from the archive of a run that a caller deletes, if the archive may have the run or be about
    /// to get it.
    pub(crate) fn record_erasure(&self, state: &State, now: Time, batch: &mut Batch) -> Result<()> {
        let Info { namespace, workflow_id, run_id, .. } = &state.info;
        let had_row = self.forget_archive_rows(state, batch)?;
        let may_be_archived = match self.view.archival(*namespace) {
            Archival::None => had_row,
            Archival::Off | Archival::On(_) => mark_of(state).is_some(),
            Archival::Removed => false,
        };
        if may_be_archived {
            let key = archive::erasure(*namespace, workflow_id, *run_id);
            batch.put(key, archive::waiting_since(now));
        }
        Ok(())
    }

    /// Adds to `rows` the pending archive deletions of hash slots that move to another shard. Returns true if all of
    /// them fit.
    pub(crate) fn take_erasures(&self, slots: Slots, rows: &mut Batch) -> Result<bool> {
        let (mut left, mut last) = (ERASURES_PER_MESSAGE, None);
        while let Some(namespace) = self.next_namespace_with(archive::ERASURES, last)? {
            let start = archive::erasures_from(namespace, slots.start);
            let end = keys::past(&archive::erasures_from(namespace, slots.end.saturating_sub(1)));
            for (key, value) in self.scan(&start, &end, left)? {
                rows.put(key, value);
                left -= 1;
            }
            if left == 0 {
                return Ok(false);
            }
            last = Some(namespace);
        }
        Ok(true)
    }

    /// The first namespace after `after` that has rows with this key prefix.
    fn next_namespace_with(
        &self,
        prefix: &[u8],
        after: Option<NamespaceId>,
    ) -> Result<Option<NamespaceId>> {
        let start = after.map_or(prefix.to_vec(), |id| keys::past(&keys::of_namespace(prefix, id)));
        let first = self.scan(&start, &keys::past(prefix), 1)?.pop();
        Ok(first.and_then(|(key, _)| keys::parse_namespace(&key)))
    }

    /// Handles a request of the archive's writer. It skips runs whose hash slots are moving: their rows move too, and
    /// the writer finds them on the new shard.
    ///
    /// # Errors
    /// If rows cannot be read. For a single erasure, `UNAVAILABLE` or a redirection if its slot is not here.
    pub fn archive(&self, now: Time, call: &ArchiveCall) -> Result<ArchiveStep> {
        let (mut batch, mut released) = (Batch::default(), Vec::new());
        let answer = match call {
            ArchiveCall::Report(namespace) => self.report_archives(*namespace)?,
            ArchiveCall::Fetch { namespace, from } => {
                self.pending_runs(*namespace, from.as_deref())?
            }
            ArchiveCall::History { namespace, run, first_event_id } => {
                self.more_history(*namespace, run, *first_event_id)?
            }
            ArchiveCall::Erasures(namespace, after) => self.erasures(*namespace, after.as_ref())?,
            ArchiveCall::Acknowledge(namespace, generation, runs) => {
                released = self.acknowledge(now, *namespace, *generation, runs, &mut batch)?;
                ArchiveResponse::Done
            }
            ArchiveCall::Mark(namespace, generation, from) => ArchiveResponse::Marked(
                self.mark_some(now, *namespace, *generation, from.as_deref(), &mut batch)?,
            ),
            ArchiveCall::Erase(namespace, run) => {
                self.erase(now, *namespace, run, &mut batch)?;
                ArchiveResponse::Done
            }
            ArchiveCall::Erased(namespace, runs) => {
                for run in runs.iter().filter(|run| self.owns(*namespace, &run.workflow_id)) {
                    batch.delete(archive::erasure(*namespace, &run.workflow_id, run.run_id));
                }
                ArchiveResponse::Done
            }
            ArchiveCall::FindErasure(namespace, run) => {
                self.check_owns(*namespace, &run.workflow_id)?;
                let row = self.get(&archive::erasure(*namespace, &run.workflow_id, run.run_id))?;
                ArchiveResponse::Erasures(row.map(|_| run.clone()).into_iter().collect())
            }
        };
        Ok(ArchiveStep { answer, batch, released })
    }

    fn acknowledge(
        &self,
        now: Time,
        namespace: NamespaceId,
        generation: u32,
        runs: &[(RunName, Time)],
        batch: &mut Batch,
    ) -> Result<Vec<RunId>> {
        if matches!(self.view.archival(namespace), Archival::On(known) if known > generation) {
            return Ok(Vec::new());
        }
        let (retention, mut released) = (self.view.retention(namespace), Vec::new());
        let mark =
            |(run, closed): &(RunName, Time)| archive::pending_key(namespace, *closed, run.run_id);
        let marks: Vec<Vec<u8>> = runs.iter().map(mark).collect();
        // The writer takes runs in the order of their marks, so one scan finds nearly all.
        let (Some(first), Some(last)) = (marks.iter().min(), marks.iter().max()) else {
            return Ok(released);
        };
        let near = self.scan(first, &keys::past(last), 2 * marks.len())?;
        for ((RunName { workflow_id, run_id }, closed), mark) in runs.iter().zip(marks) {
            let is_near = near.binary_search_by(|(key, _)| key[..].cmp(&mark[..])).is_ok();
            if !self.owns(namespace, workflow_id) || (!is_near && self.get(&mark)?.is_none()) {
                continue;
            }
            batch.delete(mark);
            batch.put(archive::receipt(*run_id), archive::generation(generation));
            if retention.is_some_and(|retention| *closed + retention.shortest() <= now) {
                released.push(*run_id);
            }
        }
        Ok(released)
    }

    fn mark_some(
        &self,
        now: Time,
        namespace: NamespaceId,
        generation: u32,
        from: Option<&[u8]>,
        batch: &mut Batch,
    ) -> Result<Option<Bytes>> {
        if self.view.archival(namespace) != Archival::On(generation) {
            // It would not mark the runs that close next.
            return Err(Error::unavailable(
                "the shard's node has not received the namespace's archival settings yet",
            ));
        }
        let closed = visibility::closed_keys(keys::VISIBILITY, namespace);
        let start = from.unwrap_or_default().max(&closed.start[..]);
        let part = self.scan_part(start, &closed.end, MARKS_AT_ONCE)?;
        for (_, run) in part.rows.iter().filter_map(|(key, _)| visibility::closed_run(key)) {
            // The end of its retention reports a run that cannot be read.
            if !self.has_receipt(run, generation)?
                && let Ok(Some(run)) = self.load_any(run)
                && self.owns(namespace, run.workflow_id())
            {
                self.waits_for_archive(&run.state, now, batch)?;
            }
        }
        Ok(part.next)
    }

    fn erase(
        &self,
        now: Time,
        namespace: NamespaceId,
        RunName { workflow_id, run_id }: &RunName,
        batch: &mut Batch,
    ) -> Result<()> {
        self.check_owns(namespace, workflow_id)?;
        if self.head(RunKey { namespace, workflow_id, run_id: *run_id })?.is_some() {
            return Err(Error::unavailable("the run was recreated during its erasure"));
        }
        batch.put(archive::erasure(namespace, workflow_id, *run_id), archive::waiting_since(now));
        Ok(())
    }
}

/// The keys of the rows that mark a run as waiting for the archive, and as archived. Empty if such a run is never
/// archived.
pub(crate) fn archive_keys(state: &State) -> impl Iterator<Item = Bytes> + use<> {
    let both = mark_of(state).map(|mark| [mark, archive::receipt(state.info.run_id)]);
    both.into_iter().flatten().map(Bytes::from)
}
