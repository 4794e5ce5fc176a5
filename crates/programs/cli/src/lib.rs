//! The command line of `everspan`.
//!
//! What lives here: a module for each command, with its flags and its output. What may not: what a node does.
//!
//! Architecture invariant: after a user's mistake, the process ends with exit code 1 and one message that names the
//! mistake, before it listens anywhere.

mod activity;
mod api_client;
mod archive;
mod backup;
mod batch;
mod cluster;
mod command_line;
mod confirm;
mod error;
mod import;
mod keys;
mod limits;
mod local_path;
mod matching_runs;
mod namespace;
mod namespace_command;
mod namespace_file;
mod notify;
mod output;
mod pause;
mod plural;
mod profile;
mod reconnect;
#[cfg(test)]
mod reference;
mod replay;
mod retention;
mod role;
mod run;
mod schedule;
mod scratch;
mod search_attributes;
mod server;
mod sql;
mod stats;
mod store_args;
mod stuck;
mod task_queue;
mod temporal;
mod temporal_only;
mod top;
mod workflow;

pub use run::run;
