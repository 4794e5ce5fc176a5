//! Deterministic simulation of clusters of one, three or five servers. The clock is virtual, disks fail, and
//! the network loses messages.
//!
//! What lives here: a driver for the same [`everspan_shard::Replica`] and [`everspan_broker::Broker`] that the
//! server's actors drive, the real log over [`everspan_replication::faulty`], simulated clients and workers,
//! faults, and a checker. What may not: a real clock, threads or unseeded randomness within a seed, and
//! decisions about runs. The checker knows nothing of the implementation, except for one check: that
//! replaying a history gives the stored state.
//!
//! ```text
//! clients ─┐  lost, late, twice   ┌───────── NodeProcess ──────────┐  synced, torn, lost
//!          ├──────── Packet ─────▶│ Replicas     Broker   log  rows │◀───── FaultyFs, SimStore
//! workers ─┘◀─ answers ─ record ◀─│  mailboxes, each at its pace    │       power off, restart
//!                          │      └────────────────────────────────┘
//!                          │          ▲ │ PeerMessage: late, lost, twice
//!                          │          │ ▼
//!                          │       processes on other machines
//!                          ▼ answers, from when they left a node
//!                        check ◀─ histories, at the end
//! ```
//!
//! Everything that happens is an event in one queue, and all randomness comes from the seed. So a seed that
//! fails once fails every time. `docs/simulation.md` says how to run it, and what it checks.

mod backups;
mod broker;
mod calls;
mod changes;
mod check;
mod check_messages;
mod check_order;
mod check_repetitions;
mod check_schedules;
mod check_tasks;
mod check_usage;
mod check_versions;
mod commands;
mod driver;
mod ending;
mod families;
mod faults;
mod handlers;
mod histories;
mod linear;
mod members;
mod meta;
mod network;
mod node;
mod nodes;
mod operations;
mod payload;
mod polls;
mod questions;
mod record;
mod refusals;
mod rng;
mod sched;
mod schedules;
mod setup;
mod shard;
mod slots;
mod store;
mod stranger;
mod successors;
mod trace;
mod updates;
mod versions;
mod worker;
mod worker_calls;
mod workload;
mod world;

pub use setup::{MUTATIONS, Mutation};
pub use world::{Counts, Report, run};
