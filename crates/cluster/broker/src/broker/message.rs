//! Inputs and actions of a [`Broker`](super::Broker).

use std::{sync::Arc, time::Duration};

use everspan_types::{
    Error, Offer, Poller, QueueKey, Result, ShardId, StartedTask, TaskKind, Time,
};

use crate::{
    backlog::{BacklogPage, BacklogRequest},
    config::QueueConfig,
    partitioning::ShardLeaders,
    plans::{PartitionKey, Plans},
    source::StartError,
    wire::{BrokerRequest, PartitionMessage, PollReply},
};

/// Runs a broker, in the server or in the simulator, and answers its queries about the node.
pub trait Driver {
    /// All shards. Empty while the node is starting.
    fn shards(&self) -> Vec<ShardId>;
    /// The configuration of a queue.
    fn config(&self, queue: &QueueKey) -> Arc<QueueConfig>;
    /// The partitions of each queue.
    fn plans(&self) -> &Plans;
    /// True if this broker should hold the partition.
    fn is_local(&self, partition: &PartitionKey) -> bool;
    /// See [`crate::Owners::leaders`].
    fn leaders(&self) -> Option<ShardLeaders>;

    /// True for a single node.
    fn is_alone(&self) -> bool {
        true
    }

    /// True if the node's queues take more than their share of its memory.
    fn is_short_of_memory(&self) -> bool {
        false
    }

    /// True if a test planted this bug.
    fn has(&self, _bug: Bug) -> bool {
        false
    }
}

/// A bug that tests plant to check that they find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Partitions with tasks and no polls do not request polls.
    ForgetWants,
    /// Tasks that the rate limit delays count as load.
    CountHeldTasks,
}

/// The time of an input, and the node at that time.
#[derive(Clone, Copy)]
pub struct BrokerContext<'a> {
    pub now: Time,
    pub driver: &'a dyn Driver,
}

/// An input for a broker. `C` identifies the caller of a poll.
#[derive(Debug)]
pub enum Input<C> {
    /// A shard offers a task.
    Offer {
        /// The partition that receives the task.
        partition: PartitionKey,
        offer: Offer,
    },
    /// A worker polls.
    Poll {
        /// The partition that the poll waits in.
        partition: PartitionKey,
        /// The poll's number. Lower numbers get their tasks first.
        poll_id: u64,
        poller: Poller,
        wait: Duration,
        /// Receives the reply.
        caller: C,
    },
    /// The caller of a poll went away.
    Cancel {
        /// The partition that the poll waits in.
        partition: PartitionKey,
        poll_id: u64,
    },
    /// The result of [`Action::Start`].
    Started {
        /// From the action.
        partition: Arc<PartitionKey>,
        /// From the action.
        match_id: u64,
        /// The task, or the reason why it did not start.
        outcome: Result<StartedTask, StartError>,
    },
    /// The result of [`Action::Read`].
    Backlog {
        /// From the action.
        partition: Arc<PartitionKey>,
        /// From the action.
        shard: ShardId,
        page: Result<BacklogPage, Error>,
    },
    /// The worker of a sticky queue is gone.
    Abandon(PartitionKey),
    /// A message to all brokers of a node.
    Broadcast(Broadcast),
    /// A message from another partition.
    ToPartition {
        /// The receiving partition.
        to: PartitionKey,
        message: PartitionMessage,
    },
    /// The time of [`Action::TickAt`] has come.
    Tick,
    /// Another [`MEASURE_INTERVAL`](super::MEASURE_INTERVAL) has passed.
    Measure,
}

impl<C> Input<C> {
    /// The partition that an input from outside is for. None if the input is for the whole broker.
    #[must_use]
    pub fn partition(&self) -> Option<&PartitionKey> {
        match self {
            Input::Offer { partition, .. }
            | Input::Poll { partition, .. }
            | Input::Cancel { partition, .. }
            | Input::Abandon(partition)
            | Input::ToPartition { to: partition, .. } => Some(partition),
            _ => None,
        }
    }

    /// True if no reservation may overtake this input. It may bring an earlier workflow task, end a poll or set a
    /// limit.
    #[must_use]
    pub fn precedes_reservations(&self) -> bool {
        match self {
            Input::Broadcast(_) => true,
            Input::Poll { .. } => false,
            other => other.partition().is_some_and(|key| key.queue.kind == TaskKind::Workflow),
        }
    }
}

/// A poll that a shard has taken for a task. It waits for [`Input::Started`] with this partition and match.
#[derive(Debug)]
pub struct ReservedPoll {
    pub partition: Arc<PartitionKey>,
    pub match_id: u64,
    pub poller: Poller,
}

/// A message to all brokers of a node.
#[derive(Clone, Debug)]
pub enum Broadcast {
    /// The configuration of a queue, or of all queues, has changed.
    Reconfigured(Option<QueueKey>),
    /// A worker shuts down. Its polls get empty replies.
    ShutDown {
        /// The queues that the worker polls.
        queues: Vec<QueueKey>,
        worker_instance_key: String,
        /// The worker's identity.
        identity: String,
    },
    /// The node stops. All polls get empty replies.
    Stops,
    /// A shard has a new leader. The queues reread its backlog.
    Refresh(ShardId),
    /// A shard's tasks now go to other worker versions. The queues are given by their plain names.
    Rerouted(Vec<QueueKey>, ShardId),
    /// Nodes joined or left.
    NodesChanged,
    /// A queue's partitions changed.
    Planned(QueueKey),
}

/// A side effect for the driver. The driver runs actions in order.
#[derive(Debug)]
pub enum Action<C> {
    /// Reply to a poll.
    Answer(C, PollReply),
    /// Make the task's shard record the start. The result is [`Input::Started`].
    Start {
        /// The partition that has the task.
        partition: Arc<PartitionKey>,
        /// Identifies the match of the task with a poll.
        match_id: u64,
        offer: Offer,
        /// The worker that gets the task.
        poller: Poller,
    },
    /// Read waiting tasks from a shard. The result is [`Input::Backlog`].
    Read {
        /// The partition that reads.
        partition: Arc<PartitionKey>,
        shard: ShardId,
        request: BacklogRequest,
    },
    /// Give a sticky task back to its shard.
    StickyUnavailable(Offer),
    /// Offer a task to the partition that is now responsible for its shard.
    Offer(Offer),
    /// Send a message to a partition.
    ToPartition(PartitionKey, PartitionMessage),
    /// Broadcast a queue's plan to the other nodes.
    AnnouncePlan(BrokerRequest),
    /// Send [`Broadcast::Planned`] to all brokers of this node.
    Planned(QueueKey),
    /// Send [`Input::Tick`] at this time. Replaces the previous tick.
    TickAt(Time),
}
