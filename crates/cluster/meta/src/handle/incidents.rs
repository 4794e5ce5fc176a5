//! The changes by which operators steer batch jobs and task queues during an incident.

use everspan_types::{
    Error, Result,
    wire::{self, Tagged},
};
use uuid::Uuid;

use super::MetaHandle;
use crate::{
    BatchName, BatchUpdates,
    change::Change,
    queue_config::{QueueName, QueueOptions},
};

impl MetaHandle {
    /// Fails unless all nodes support a feature that came with the protocol `since`.
    pub(super) fn check_supported(&self, since: u8, feature: &str) -> Result<()> {
        if self.protocol() >= since {
            return Ok(());
        }
        Err(Error::Unimplemented(format!(
            "{feature} needs protocol {since}: upgrade all nodes, and remove \
             cluster.protocol_max if it is set"
        )))
    }

    /// Replaces the options of a task queue that Temporal's API lacks.
    ///
    /// # Errors
    /// See [`crate::Meta::set_queue_options`]; `UNIMPLEMENTED` while a node does not support them.
    pub async fn set_queue_options(&self, queue: QueueName, options: QueueOptions) -> Result<()> {
        self.check_supported(wire::WORKER_INSTANCES, "retrying lost activities")?;
        self.change(Change::SetQueueOptions(queue, Tagged(options))).await
    }

    /// Changes the rate or the counts of a batch job.
    ///
    /// # Errors
    /// See [`crate::Meta::update_batch`]; `UNIMPLEMENTED` while a node does not support that.
    pub async fn update_batch(&self, name: BatchName, id: Uuid, new: BatchUpdates) -> Result<()> {
        self.check_supported(wire::BATCH_UPDATES, "changing a batch job")?;
        self.change(Change::UpdateBatch(name, id, Tagged(new))).await
    }
}
