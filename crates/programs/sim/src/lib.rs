//! Deterministic simulation of clusters of one, three or five servers. The clock is virtual, disks fail, and
//! the network loses messages.
//!
//! What lives here: a driver for the same [`everspan_shard::Replica`] and [`everspan_broker::Broker`] that the
//! server's actors drive, the real log over [`everspan_replication::faulty`], simulated clients and workers,
//! faults, and a checker. What may not: a real clock, threads or unseeded randomness within a seed, and
//! decisions about runs. The checker reads the committed states of runs, and knows nothing of how the server
//! decides.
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
//! The modules form layers. `world` runs a seed, and uses all others: `node` (a server), `worker` and `workload`
//! (its users), and `check`. These write to or read the `record`, and exchange a `message` through `sched`.
//! `scale` runs a world of many nodes without faults, and counts its messages.
//!
//! Everything that happens is an event in one queue, and all randomness comes from the seed. So a seed that
//! fails once fails every time. `docs/internals/simulation.md` says how to run it, and what it checks.

mod check;
mod commands;
mod gray;
mod histories;
mod message;
mod network;
mod node;
mod payload;
mod record;
mod rng;
mod scale;
mod sched;
mod setup;
mod store;
mod trace;
mod versions;
mod violation;
mod worker;
mod workload;
mod world;

pub use check::checked_calls;
pub use scale::{
    ScaleError, ScaleReport,
    idle_workers::{WorkerMessages, measure_idle_workers},
    measure_scale,
    traffic::Traffic,
};
pub use setup::{MUTATIONS, Mutation};
pub use violation::{CHECKS, Check, Violation};
pub use world::{Counts, Report, run};
