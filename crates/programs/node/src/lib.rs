//! One node, and the process around it.
//!
//! What lives here: logs, traces, the data directory's lock and identity, signals, and the assembly of a [`Node`]. What
//! may not: the command line, decisions about workflows, and the meaning of calls.
//!
//! ```text
//! Config ─▶ init_process   (logs, traces)
//!        ─▶ DataDir        (lock, everspan.json)
//!        ─▶ serve: Node::start ─▶ ready ─▶ signal ─▶ Node::shutdown
//! ```
//!
//! Architecture invariant: a panic outside one request or one run ends a serving node, so no node is ever half dead.

mod abandoned;
mod authentication;
mod clocks;
mod cluster;
mod cluster_view;
mod concurrency;
mod crash_loop;
pub mod data_dir;
mod declared;
mod disk_drill;
mod disk_space;
mod duplicate_processes;
mod failpoints;
mod founding;
mod health;
mod initial_members;
mod integrity_check;
pub mod log_retention;
mod log_writer;
mod logs;
mod memory;
mod metrics;
mod node;
mod node_usage;
pub mod panics;
pub mod privacy;
mod progress_file;
mod recover;
mod reincarnation;
mod restart;
mod scrub;
mod serve;
mod setup;
pub mod signals;
mod stalls;
mod stop_drill;
mod suspensions;
mod tasks;
mod time_skipping;
mod traces;
mod versions;

pub use data_dir::DataDir;
pub use disk_drill::damage_log;
pub use founding::with_stored_founding;
pub use log_writer::flush_log;
pub use memory::memory_budget;
pub use node::{Node, machine_cores, requested_shards};
pub use recover::{RecoverError, recover};
pub use serve::{Daemon, ServeError, init_process, serve};
