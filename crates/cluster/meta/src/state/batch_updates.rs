//! Stores the changed rate of a batch job, and its count of closed runs.

use everspan_storage::Batch;
use everspan_types::{EnvelopeError, Error, Result, decode, encode, wire::Tagged};
use uuid::Uuid;

use super::{
    Meta, VERSION,
    batch::{BatchName, BatchUpdates},
};

/// Prefix of the database keys under which the updates of batch jobs are stored. The job's name follows.
pub(super) const UPDATES: &[u8] = b"zu";

fn row(name: &BatchName) -> Vec<u8> {
    [UPDATES, name.namespace.0.as_bytes(), name.job_id.as_bytes()].concat()
}

impl Meta {
    /// Loads the row with a job's updates. The row with its start request must be loaded first.
    pub(super) fn load_batch_updates(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (name, Tagged(updates)): (BatchName, _) = decode(VERSION, value)?;
        if let Some(job) = self.snapshot.batches.get_mut(&name) {
            job.updates = updates;
        }
        Ok(())
    }

    /// Replaces the job's rate if `new` has one, and raises its count of closed runs to that of `new`.
    ///
    /// # Errors
    /// `NOT_FOUND` if the job does not exist.
    pub fn update_batch(
        &mut self,
        name: &BatchName,
        id: Uuid,
        new: &BatchUpdates,
    ) -> Result<Batch> {
        let job = self.snapshot.batches.get_mut(name).filter(|job| job.order.id == id);
        let job = job.ok_or_else(|| Error::not_found("the batch job does not exist"))?;
        job.updates = BatchUpdates {
            per_second: new.per_second.or(job.updates.per_second),
            already_closed: new.already_closed.max(job.updates.already_closed),
        };
        let mut batch = Batch::default();
        batch.put(row(name), encode(VERSION, &(name, Tagged(job.updates))));
        Ok(batch)
    }

    pub(super) fn forget_batch_updates(&self, name: &BatchName, batch: &mut Batch) {
        if self.snapshot.batches.get(name).is_some_and(|job| job.updates != BatchUpdates::default())
        {
            batch.delete(row(name));
        }
    }
}
