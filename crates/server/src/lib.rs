//! The `everspan` binary, as a library for tests and tools.
//!
//! What lives here: the command line, the configuration, logs, traces, the data directory's lock and identity,
//! signals, the assembly of a [`Node`], and what breaks one on purpose. What may not: decisions about workflows,
//! and the meaning of calls.
//!
//! ```text
//! main ─▶ cli ─▶ Config (defaults ◀ file ◀ environment ◀ flags)
//!                  │
//!                  ├─▶ logs, panic hook
//!                  ├─▶ DataDir   (lock, everspan.json)
//!                  └─▶ Node::start ─▶ ready ─▶ signal ─▶ Node::shutdown
//! ```
//!
//! Architecture invariants:
//! - After a user's mistake, the process ends with exit code 1 and one message that names the mistake, before
//!   it listens anywhere.
//! - After a panic on any thread, a serving node ends. Only a restart from the log recovers it, so no node is
//!   ever half dead.

mod abandoned;
mod admin;
mod backup;
pub mod chaos;
pub mod cli;
mod cluster;
mod cluster_cli;
pub mod config;
pub mod connect;
pub mod data_dir;
mod dev_tls;
mod dirs;
mod drills;
pub mod fault_args;
mod faults;
pub mod import_cli;
pub mod keys_cli;
pub mod limits_cli;
mod local_cluster;
mod logs;
pub mod node;
mod node_usage;
mod output;
mod panics;
mod privacy;
mod recover;
pub mod roles;
mod rules;
mod run;
mod signals;
pub mod start_dev;
mod stuck_cli;
pub mod temporal_cli;
pub mod test_server;
mod traces;
mod versions;
mod web_ui;

pub use config::Config;
pub use data_dir::DataDir;
pub use node::Node;
pub use run::run;
