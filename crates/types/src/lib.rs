//! Types shared by every crate.
//!
//! What lives here: time, identifiers, slots, task tokens, the versioned envelope around stored and sent
//! bytes, limits, the table of RPCs, and the error that answers a failed call. What may not: I/O, clocks,
//! unseeded randomness, decisions. All types are plain data with total functions. The exception is [`golden`], a
//! test helper that reads and writes files.

pub mod duration;
mod envelope;
mod error;
mod fair;
pub mod golden;
mod id;
mod limits;
mod placed;
mod polled_task;
mod priority;
pub mod rpc;
mod slots;
pub mod splitmix;
mod task;
pub mod text;
mod time;
mod token;
mod usage;
mod version;
pub mod wire;

/// Target of the spans that make traces. The log's filter switches them off where there are no traces.
pub const TRACE_TARGET: &str = "everspan_trace";

pub use envelope::{EnvelopeError, checksum, decode, encode};
pub use error::{Error, Result};
pub use fair::FairShare;
pub use id::{NamespaceId, OWN_NAMESPACE, RunId, SLOTS, ShardId, slot};
pub use limits::{LimitKind, Limits};
pub use placed::{REPLICAS, ShardPlacement, founding};
pub use polled_task::PolledWorkflowTask;
pub use priority::{
    FAIRNESS_KEY_MAX, PRIORITY_DEFAULT, PRIORITY_LAST, Priority, WEIGHT_DEFAULT, check_priority,
    lane, merge_priority, weight_thousandths,
};
pub use slots::{Renewal, SlotMap, SlotMove, Slots};
pub use task::{Offer, Poller, QueueKey, RESERVED_QUEUE, Sdk, StartedTask, TaskKind, TaskRef};
pub use time::Time;
pub use token::{CallbackToken, NexusToken, QueryToken, TaskToken};
pub use usage::Usage;
pub use version::{QueueRoute, Ramp, Routing, UNVERSIONED, Version, VersionTarget, plain_queue};
