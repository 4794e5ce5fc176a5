//! Task queues: they match workers' polls with tasks.
//!
//! What lives here:
//! - [`Queue`] matches the tasks and polls of one task queue. Pure.
//! - [`Broker`] holds some partitions of queues, decides their number and passes messages between them. Pure.
//! - [`Brokers`] runs a node's brokers as actors.
//!
//! What may not: any copy of the backlog that has to survive a crash. The shard of an execution stores its
//! pending tasks. The broker's memory is a cache, which it rebuilds from the shards.
//!
//! ```text
//! shard ─ Offer ─▶ Queue ◀─ poll ─ gateway
//!                    │ match: priority, then turns of fairness keys, then time; rate limits
//!                    ▼
//!          TaskSource::start ─▶ shard records the start ─▶ StartedTask ─▶ the poll's answer
//!
//! shard ─ reserve ─▶ Queue: a waiting poll, if no other task comes first; the shard commits task and start together
//!
//! Brokers on another node ─ BrokerRequest ─▶ Brokers::answer: the owner of the queue
//!
//! Queue = waiting (tasks in memory, in order) + unread (where the shards have more)
//!       + pollers + config and rate (limits)
//! Partition = Queue + the requests of the others; scale: the number of partitions; partitioning: their shards and
//! nodes Broker = the partitions of one thread: inputs in, actions out
//! ```
//!
//! Architecture invariants:
//! - Each poll gets one response.
//! - The broker starts each offer once.
//! - A task that could start and a poll never wait at the same time, except in three cases: a rate limit holds it
//!   back, a task that comes first may be in flight from a shard, or the poll may be on its way from another
//!   partition.
//! - Each partition holds at most [`queue::OFFERS_MAX`] tasks in memory. These are the next in dispatch order, and
//!   `unread` records where the others are.

mod actor;
mod backlog;
pub mod broker;
mod brokers;
mod config;
mod eviction;
#[cfg(test)]
mod golden;
mod metrics;
pub mod owners;
mod partition;
#[cfg(test)]
mod partition_tests;
mod partitioning;
mod plans;
mod poll_search;
mod polled;
mod pollers;
pub mod queue;
mod rate;
mod scale;
mod source;
#[cfg(test)]
mod tests;
mod unread;
mod waiting;
mod wire;

pub use backlog::{
    BACKLOG_PAGE, BacklogCounts, BacklogPage, BacklogPosition, BacklogRead, BacklogRequest, Lane,
};
pub use broker::Broker;
pub use brokers::Brokers;
pub use config::{QueueConfig, QueueConfigs};
pub use eviction::{CONNECTION_KEY, CacheId, EVICTION_EVENT_ID};
pub use metrics::count_eager;
pub use owners::Owners;
pub use partition::{Partition, PartitionEffects, PartitionStep};
pub use partitioning::{PartitionLayout, Partitioning, ShardLeaders};
pub use plans::{OpenPoll, PartitionKey, Plans};
pub use poll_search::{PollSearch, PollStep};
pub use polled::{POLLED_QUEUES_MAX, PolledQueue};
pub use pollers::{POLLER_TTL, POLLERS_MAX, POLLS_MAX, PollerInfo};
pub use queue::{Queue, QueueStatus};
pub use scale::PartitionLimits;
pub use source::{StartError, TaskSource};
pub use wire::{BrokerRequest, PartitionMessage, PollReply, PollRequest};
