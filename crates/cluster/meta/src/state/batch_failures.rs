//! Stores the first failures of each batch job, with their reasons.

use everspan_storage::Batch;
use everspan_types::{EnvelopeError, Result, decode, encode};
use uuid::Uuid;

use super::{
    Meta, VERSION,
    batch::{BatchFailure, BatchName, BatchProgress},
};

/// Prefix of the database keys under which batch jobs' failures are stored. The job's name follows.
pub(super) const FAILURES: &[u8] = b"zf";

fn row(name: &BatchName) -> Vec<u8> {
    [FAILURES, name.namespace.0.as_bytes(), name.job_id.as_bytes()].concat()
}

impl Meta {
    /// Loads the row with a job's failures. The row with its start request must be loaded first.
    pub(super) fn load_batch_failures(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (name, failures): (BatchName, Vec<BatchFailure>) = decode(VERSION, value)?;
        if let Some(job) = self.snapshot.batches.get_mut(&name) {
            job.failures = failures.into();
        }
        Ok(())
    }

    /// Records the progress of a batch job together with its first failures.
    ///
    /// # Errors
    /// Like [`Meta::record_batch_progress`].
    pub fn record_batch_failures(
        &mut self,
        name: &BatchName,
        id: Uuid,
        progress: BatchProgress,
        failures: Vec<BatchFailure>,
    ) -> Result<Batch> {
        let mut batch = self.record_batch_progress(name, id, progress)?;
        if let Some(job) = self.snapshot.batches.get_mut(name)
            && job.failures.len() < failures.len()
        {
            batch.put(row(name), encode(VERSION, &(name, &failures)));
            job.failures = failures.into();
        }
        Ok(batch)
    }

    pub(super) fn forget_batch_failures(&self, name: &BatchName, batch: &mut Batch) {
        if self.snapshot.batches.get(name).is_some_and(|job| !job.failures.is_empty()) {
            batch.delete(row(name));
        }
    }
}
