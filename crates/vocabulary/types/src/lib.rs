//! Types that the crates of the server share.
//!
//! What lives here: slots, tasks and their tokens, limits, the table of RPCs, the error that answers a failed call,
//! and all of `everspan-base`. What may not: I/O, clocks, unseeded randomness, decisions. All types are plain data with
//! total functions.

pub mod backlog;
pub mod concurrency;
mod error;
pub mod error_text;
pub mod expected_duration;
pub mod failure;
mod fair;
pub mod filter;
pub mod json_text;
mod limits;
pub mod link_template;
pub mod lost_attempt;
pub mod near_limit;
pub mod notification;
mod placed;
mod poll_options;
mod polled_task;
mod principal;
mod priority;
pub mod remedy;
pub mod reset_guard;
pub mod retention;
pub mod retry_now;
pub mod rpc;
pub mod run_report;
pub mod size_limits;
mod slots;
pub mod statistics;
pub mod stuck;
mod task;
mod token;
mod usage;
mod version;
#[cfg(test)]
mod wire_tests;
pub mod worker_instance;

/// Target of the spans that make traces. The log's filter switches them off where there are no traces.
pub const TRACE_TARGET: &str = "everspan_trace";
/// The update by which readers of the SDKs' workflow streams wait for items, and a query that does not wait.
pub const STREAM_POLL: &str = "__temporal_workflow_stream_poll";

pub use error::{Error, Result};
pub use everspan_base::{
    AllowedRate, Backoff, EnvelopeError, NamespaceId, OWN_NAMESPACE, PerNamespace, RateLimiter,
    RunId, SLOTS, ShardId, Time, amount, checksum, decode, duration, encode, golden, incarnation,
    panics, slot, splitmix, text, wire,
};
pub use fair::FairShare;
pub use limits::{LimitKind, Limits};
pub use placed::{REPLICAS, ShardPlacement, initial_replicas};
pub use polled_task::PolledWorkflowTask;
pub use principal::Principal;
pub use priority::{
    FAIRNESS_KEY_MAX, PRIORITY_DEFAULT, PRIORITY_LAST, Priority, WEIGHT_DEFAULT, check_priority,
    lane, merge_priority, weight_thousandths,
};
pub use slots::{Renewal, SlotMap, SlotMove, SlotMoveError, Slots};
pub use task::{
    CancelCommand, Offer, Poller, QueueKey, RESERVED_QUEUE, ResponseId, Sdk, StartedTask, TaskKind,
    TaskRef,
};
pub use token::{CallbackToken, NexusToken, OperationToken, QueryToken, TaskToken};
pub use usage::Usage;
pub use version::{QueueRoute, Ramp, Routing, UNVERSIONED, Version, VersionTarget, plain_queue};
