//! The changes by which operators steer batch jobs and task queues during an incident.

use everspan_types::{Result, wire::Tagged};
use uuid::Uuid;

use super::MetaHandle;
use crate::{
    BatchName, BatchUpdates,
    change::Change,
    queue_config::{QueueName, QueueOptions},
};

impl MetaHandle {
    /// Replaces the options of a task queue that Temporal's API lacks.
    ///
    /// # Errors
    /// See [`crate::Meta::set_queue_options`].
    pub async fn set_queue_options(&self, queue: QueueName, options: QueueOptions) -> Result<()> {
        self.change(Change::SetQueueOptions(queue, Tagged(options))).await
    }

    /// Changes the rate or the counts of a batch job.
    ///
    /// # Errors
    /// See [`crate::Meta::update_batch`].
    pub async fn update_batch(&self, name: BatchName, id: Uuid, new: BatchUpdates) -> Result<()> {
        self.change(Change::UpdateBatch(name, id, Tagged(new))).await
    }
}
