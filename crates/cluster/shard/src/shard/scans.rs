//! The steps of the [scans](crate::scans) that span several parts of a shard.

use everspan_execution::message::Message;
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Result};
use tracing::error;

use crate::{
    rows::{is_lasting, keys, rewind::SweepCause},
    scans::ScanStep,
    shard::Shard,
    wait_checks::unchecked_runs::check_records,
};

impl Shard {
    /// True if the namespace usage totals are loaded and include all runs, and the visibility counts and indexes are
    /// completely built.
    #[must_use]
    pub fn has_counted_all(&self) -> bool {
        self.summaries.usage.is_complete() && self.store.lists.are_complete()
    }

    /// Does the next step of counting namespace usage, and then of building the visibility counts and indexes. Returns
    /// none if nothing is left.
    ///
    /// # Errors
    /// If rows cannot be read. You can try again.
    pub fn continue_counting(&mut self) -> Result<Option<ScanStep>> {
        if self.mode.is_filling() || self.mode.freezing.wiping.is_some() {
            // The shard loads its totals again once it is filled or wiped.
            return Ok(None);
        }
        if let Some(step) = self.summaries.usage.step(&self.store.table)? {
            return Ok(Some(step));
        }
        self.store.continue_deriving(|store, records, out| {
            check_records(store, &self.mode, &mut self.messages, records, out)
        })
    }

    /// The oldest postponed (parked) message of the first target workflow from `start` on, with its sequence number.
    /// Permanently unreadable messages are deleted in `batch`.
    pub(crate) fn next_parked(
        &mut self,
        start: &(NamespaceId, String),
        is_alone: bool,
        batch: &mut Batch,
    ) -> Result<Option<(u64, Message)>> {
        while let Some((to, sequences)) = self.messages.parked.range(start.clone()..).next() {
            let to = to.clone();
            let Some(sequence) = sequences.front().copied() else {
                self.messages.parked.remove(&to);
                continue;
            };
            match self.store.parked_message(sequence) {
                Ok(Some(message)) => return Ok(Some((sequence, message))),
                Ok(None) => {}
                Err(error) if is_lasting(&error, is_alone) => {
                    error!(shard = %self.id, workflow_id = to.1.as_str(), sequence,
                        "a message between shards is lost: no copy of it is readable");
                    batch.delete(keys::parked_message(sequence));
                    self.wait_checks.begin(&mut self.gates, SweepCause::OwnLoss, batch);
                }
                Err(error) => return Err(error),
            }
            self.messages.parked.entry(to).or_default().pop_front();
        }
        Ok(None)
    }
}
