//! Requests between nodes about task queues. Each variant documents its response.

use everspan_types::{NamespaceId, Offer, Poller, QueueKey, ShardId, StartedTask, wire::Retired};
use serde::{Deserialize, Serialize};

use crate::{
    partitioning::{PartitionLayout, Partitioning},
    plans::PartitionKey,
};

/// A request to the brokers of another node. Nodes may disagree on the owner of a queue while they see
/// different nodes. So a node that does not own the queue forwards a poll or a task, but only once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BrokerRequest {
    Retired1(Retired),
    /// Offers tasks. The answer is empty, as for all variants below that name none.
    Offers {
        offers: Vec<Offer>,
        /// True if another node forwarded the tasks.
        is_forwarded: bool,
    },
    /// Makes all queues reread a shard's backlog.
    Refresh {
        shard: ShardId,
    },
    /// Requests the state of a partition. The answer is a `QueueStatus`.
    Describe {
        partition: PartitionKey,
    },
    /// A worker shuts down.
    ShutDown {
        /// The queues that the worker polls.
        queues: Vec<QueueKey>,
        worker_instance_key: String,
        /// The worker's identity.
        identity: String,
    },
    /// The worker of a sticky queue is gone.
    Abandon {
        sticky: QueueKey,
    },
    /// The number of a queue's partitions changed.
    Plan {
        queue: QueueKey,
        partitions: u32,
        /// The version of this plan. The highest version applies.
        version: u64,
    },
    /// A message from one partition to another.
    ToPartition {
        /// The receiving partition.
        to: PartitionKey,
        message: PartitionMessage,
    },
    /// A shard's tasks now go to other worker versions.
    Rerouted {
        /// The queues of the tasks, by their plain names.
        queues: Vec<QueueKey>,
        shard: ShardId,
    },
    Retired2(Retired),
    Retired3(Retired),
    /// Requests the queues of a namespace that workers poll, or that had tasks recently. The answer is a list of
    /// [`crate::PolledQueue`].
    Polled {
        namespace: NamespaceId,
    },
    /// Like `Plan`, with the shards and the node of each partition.
    PlanWith {
        queue: QueueKey,
        layout: PartitionLayout,
        version: u64,
    },
    Retired4(Retired),
    Retired5(Retired),
    /// The answer is [`PollReply`].
    Poll(PollRequest),
}

impl BrokerRequest {
    /// The request that carries a plan: `PlanWith` or `Plan`.
    #[must_use]
    pub fn plan(queue: QueueKey, partitioning: &Partitioning, version: u64) -> Self {
        match partitioning.layout() {
            Some(layout) => Self::PlanWith { queue, layout: layout.clone(), version },
            None => Self::Plan { queue, partitions: partitioning.partitions(), version },
        }
    }
}

/// A worker's poll on its way to the node that has its partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PollRequest {
    pub partition: PartitionKey,
    pub poller: Poller,
    /// Longest wait, in nanoseconds.
    pub wait: u64,
    /// True if another node forwarded the poll.
    pub is_forwarded: bool,
}

/// A message from one partition of a queue to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PartitionMessage {
    /// A partition has tasks and no polls. It requests polls from the others.
    Want {
        by: u32,
        /// Polls requested from each other partition.
        polls: usize,
    },
    /// The partition must reread the backlogs of these shards.
    Refresh { shards: Vec<ShardId> },
    /// The load of a partition. Goes to the first partition.
    Load { of: u32, tasks_per_second: f64 },
}

/// The reply to a poll.
#[derive(Debug, Serialize, Deserialize)]
pub enum PollReply {
    Task(StartedTask),
    /// The wait ended without a task.
    Empty,
    /// Another node owns the queue now.
    Moved,
    /// The partition with this number has tasks.
    At(u32),
}
