//! Stores the workflows that a running batch job has found, so that the next leader does not count them again. Each
//! page of the job's search results is stored as one row, in the same change as the job's progress.

use everspan_proto::workflowservice::start_batch_operation_request::Operation;
use everspan_storage::Batch;
use everspan_types::{EnvelopeError, decode, encode};
use uuid::Uuid;

use super::{
    Meta, VERSION,
    batch::{BatchJob, BatchName, BatchOrder, BatchTarget},
};

/// Prefix of the database keys under which the workflows found by batch jobs are stored. The number of the page of
/// search results and the job's name follow.
pub(super) const SEEN: &[u8] = b"zw";
/// Maximum number of pages of search results stored per batch job. Each has up to 100 workflows, and takes up to 1 kB.
const PAGES_MAX: usize = 1_000;

fn row(name: &BatchName, page: u32) -> Vec<u8> {
    [SEEN, &page.to_be_bytes(), name.namespace.0.as_bytes(), name.job_id.as_bytes()].concat()
}

/// Extracts the batch job's name from the database key of a stored page of its search results. `None` for other keys.
pub(super) fn job_in(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(SEEN)?.get(size_of::<u32>()..)
}

impl BatchOrder {
    /// True if the operation applies to a workflow ID, whichever of its runs is current. It is false for a job that
    /// began before protocol 14, which must keep its request IDs until it ends. Only later jobs have a UUID of version
    /// 7.
    #[must_use]
    pub fn follows_chains(&self) -> bool {
        self.id.get_version_num() == 7
            && matches!(
                self.request.operation,
                Some(
                    Operation::SignalOperation(_)
                        | Operation::CancellationOperation(_)
                        | Operation::TerminationOperation(_)
                        | Operation::ResetOperation(_)
                )
            )
    }

    /// A 64-bit hash of the target's workflow ID, specific to this job. It is stored, so the algorithm must never
    /// change.
    #[must_use]
    pub fn fingerprint(&self, target: &BatchTarget) -> u64 {
        let (high, low) = Uuid::new_v5(&self.id, target.workflow_id.as_bytes()).as_u64_pair();
        high ^ low
    }
}

impl BatchJob {
    /// How many more pages of search results the job may store.
    #[must_use]
    pub fn seen_pages_left(&self) -> usize {
        PAGES_MAX.saturating_sub(self.seen.len())
    }

    /// The hashes of the workflow IDs that the job has found so far, including the pending ones.
    pub fn seen_workflows(&self) -> impl Iterator<Item = u64> {
        let pending = self.progress.pending.iter().map(|target| self.order.fingerprint(target));
        self.seen.values().flatten().copied().chain(pending)
    }
}

impl Meta {
    /// Loads one stored page of a job's found workflows. The row with its start request must be loaded first.
    pub(super) fn load_batch_seen(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (name, page, seen): (BatchName, u32, Vec<u64>) = decode(VERSION, value)?;
        if let Some(job) = self.snapshot.batches.get_mut(&name) {
            job.seen.insert(page, seen);
        }
        Ok(())
    }

    /// Stores, as a new page of a batch job's search results, those workflows in `pending` that are not in the job's
    /// stored progress yet.
    pub(super) fn add_batch_seen(
        &mut self,
        name: &BatchName,
        pending: &[BatchTarget],
        batch: &mut Batch,
    ) {
        let Some(job) = self.snapshot.batches.get_mut(name) else { return };
        if !job.order.follows_chains() || job.seen_pages_left() == 0 {
            return;
        }
        let new = pending.iter().filter(|target| !job.progress.pending.contains(target));
        let new: Vec<u64> = new.map(|target| job.order.fingerprint(target)).collect();
        if !new.is_empty() {
            let page = job.seen.len() as u32;
            batch.put(row(name, page), encode(VERSION, &(name, page, &new)));
            job.seen.insert(page, new);
        }
    }

    pub(super) fn forget_batch_seen(&mut self, name: &BatchName, batch: &mut Batch) {
        let Some(job) = self.snapshot.batches.get_mut(name) else { return };
        for page in std::mem::take(&mut job.seen).keys() {
            batch.delete(row(name, *page));
        }
    }
}
