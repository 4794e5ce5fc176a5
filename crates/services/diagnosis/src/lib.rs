//! Finds out which executions are stuck, and why.
//!
//! What lives here: [`Diagnosis`], which collects facts from shards, brokers and nodes, and the pure rules that judge
//! them. What may not: serving requests, and changing an execution.
//!
//! [`sightings`] records the polls and heartbeats that one node sees. `presence` joins those of all nodes to find the
//! live workers. [`verdict`] joins that with the facts of the shards. [`instances`] and `lost_instances` do the same
//! for single worker processes, by a stricter rule on which retries can rely.

mod collect;
mod connection_loss;
mod errors;
pub mod instances;
mod limit_queues;
mod lost_instances;
mod paused;
mod presence;
mod problems;
mod quotas;
pub mod sightings;
mod similar;
#[cfg(test)]
mod tests;
mod totals;
pub mod verdict;

pub use collect::{Diagnosis, OpenPoll, PeerSightings, ShardRound};
pub use connection_loss::ConnectionLoss;
pub use lost_instances::LostWorker;
pub use presence::WorkerPresence;
