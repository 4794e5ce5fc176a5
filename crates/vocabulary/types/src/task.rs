//! What shards and task-queue brokers exchange. Shards own pending tasks, and brokers match them to polls.

use std::sync::Arc;

use everspan_proto::workflowservice::{PollActivityTaskQueueResponse, PollNexusTaskQueueResponse};
use serde::{Deserialize, Serialize};

use crate::{NamespaceId, PolledWorkflowTask, Principal, Priority, RunId, ShardId, wire};

/// Prefix of the server's own queue names.
pub const RESERVED_QUEUE: &str = "/_sys/";

/// What kind of task a queue holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum TaskKind {
    /// Workflow tasks, and queries.
    Workflow,
    Activity,
    /// Requests of Nexus operations.
    Nexus,
}

impl TaskKind {
    /// The kind's name in metrics, addresses and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Workflow => "workflow",
            Self::Activity => "activity",
            Self::Nexus => "nexus",
        }
    }
}

/// One task queue of one namespace and kind. A sticky queue is separate, under the name that its worker
/// chose.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct QueueKey {
    pub namespace: NamespaceId,
    pub kind: TaskKind,
    pub name: String,
}

/// Identifies a pending task within its execution.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum TaskRef {
    /// The workflow task scheduled by this event, in this attempt.
    Workflow {
        /// `scheduled_event_id` of the task.
        scheduled_event_id: i64,
        /// Counts how often the run's workflow task was scheduled. Offers of earlier ones are stale.
        stamp: u32,
    },
    /// The activity scheduled by this event, in this attempt.
    Activity {
        /// `scheduled_event_id` of the activity.
        scheduled_event_id: i64,
        /// Counts how often the activity was scheduled.
        stamp: u32,
    },
    /// A query without a workflow task; lives in memory only.
    Query {
        /// Identifies the query within its run while the run stays loaded.
        query_id: u64,
    },
    /// The next start or cancel request of the Nexus operation scheduled by this event.
    Nexus {
        /// The execution's namespace, which may differ from the queue's.
        namespace: NamespaceId,
        /// `scheduled_event_id` of the operation.
        scheduled_event_id: i64,
        /// Counts the requests.
        stamp: u32,
    },
}

/// A pending task offered by its shard to the broker of its queue.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Offer {
    pub queue: QueueKey,
    /// The shard that owns the execution.
    pub shard: ShardId,
    /// The execution's workflow ID.
    pub workflow_id: String,
    /// The execution's run.
    pub run_id: RunId,
    /// The task within the run.
    pub task: TaskRef,
    /// Position in the shard's backlog of this queue and priority, ascending in the order of scheduling. In
    /// nanoseconds since the epoch. Queries have no row, so theirs is 0.
    pub sequence: u64,
    pub priority: Priority,
    /// True for a task of a sticky queue. The broker returns it if nobody has polled that queue for 10 s (see
    /// `TaskSource::sticky_unavailable`).
    pub sticky: bool,
}

impl Offer {
    /// The execution's namespace.
    #[must_use]
    pub fn namespace(&self) -> NamespaceId {
        match self.task {
            TaskRef::Nexus { namespace, .. } => namespace,
            _ => self.queue.namespace,
        }
    }
}

/// The SDK of a worker, as its calls name it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Sdk {
    /// Its name, such as `temporal-go`.
    pub name: String,
    pub version: String,
}

/// A worker that polls.
/// The derived encoding lacks the skipped fields: `poll_options` adds them.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Poller {
    /// The worker's identity.
    pub identity: String,
    /// Created by the gateway for each poll; recorded in the started event.
    pub request_id: String,
    /// The queue name that the poll asked for.
    pub queue: String,
    /// Worker version stamp from the poll (deployment options or build ID).
    #[serde(with = "wire::optional")]
    pub worker_version: Option<everspan_proto::common::WorkerVersionStamp>,
    /// Identifies the worker's process until it ends; empty from old SDKs.
    pub worker_instance_key: String,
    /// The rate limit that the worker sets for the queue, in tasks a second.
    pub tasks_per_second_max: Option<f64>,
    #[serde(with = "wire::optional")]
    pub deployment_options: Option<everspan_proto::deployment::WorkerDeploymentOptions>,
    /// The worker's SDK, if it is to be recorded.
    #[serde(skip)]
    pub sdk: Sdk,
    /// True if the poll is for a sticky queue, which belongs to one worker.
    #[serde(skip)]
    pub is_sticky: bool,
    /// The authenticated worker, if it is to be recorded.
    #[serde(skip)]
    pub principal: Option<Arc<Principal>>,
    /// True on the broker's node if the poll came from another node. It is never sent.
    #[serde(skip)]
    pub is_remote: bool,
    /// The Nexus queue on which the worker takes commands; empty for none.
    #[serde(skip)]
    pub control_queue: String,
    /// The response that takes the task to the worker. None if nobody tracks it.
    #[serde(skip)]
    pub response: Option<ResponseId>,
}

/// Identifies a response that may take tasks to a worker. Its node knows whether it was sent.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ResponseId {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Differs between the responses of a node, also across its restarts.
    #[prost(fixed64, tag = "2")]
    pub number: u64,
}

/// A command to a worker to cancel an attempt of an activity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CancelCommand {
    /// The worker's control queue.
    pub queue: QueueKey,
    /// The very bytes that the worker got with the attempt.
    pub task_token: bytes::Bytes,
}

/// A task recorded as started, as the worker receives it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum StartedTask {
    /// A workflow task or a query.
    Workflow(#[serde(with = "wire::message")] Box<PolledWorkflowTask>),
    /// An activity task.
    Activity(#[serde(with = "wire::message")] Box<PollActivityTaskQueueResponse>),
    /// A request of a Nexus operation.
    Nexus(#[serde(with = "wire::message")] Box<PollNexusTaskQueueResponse>),
}
