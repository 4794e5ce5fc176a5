//! Sends the events of subscriptions to their receivers.
//!
//! What lives here: the checks of a new subscription, the forms of events, their signatures, and the tasks that deliver
//! them. What may not: the queues, which are rows of shards, and the roles of callers.
//!
//! ```text
//! a run closes ─ same batch ─▶ queue in its shard ◀─ report ─ dispatcher, on the metadata group's leader
//! stuck watch ─ new cause ───▶ queue in shard 1                   │ one for each subscription
//!                                    ▲                            ▼
//!                                    └───── fetch, settle ───── sender ─ POST ─▶ receiver
//! ```
//!
//! One node sends for the whole cluster, so that Slack gets one message about the runs of all shards.
//!
//! Architecture invariant: an event leaves its queue only after the receiver has accepted it, or as part of a gap.

mod commands;
mod dispatcher;
mod filter;
mod links;
mod metrics;
mod notifier;
mod queues;
mod sender;
mod slack;
mod stuck;
mod webhook;

pub use filter::matching_subscriptions;
pub use notifier::Notifier;
pub use stuck::StuckSource;
