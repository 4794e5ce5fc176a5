//! The decisions of a run. Each is a method of `Run` that takes a call, a task, a message or a timer,
//! together with the time and the shard. It returns an `Outcome`.

mod activity;
mod bookmarks;
pub(crate) mod calls;
mod change;
mod delete;
mod eviction;
mod history_poll;
mod import;
mod multi_operation;
mod nexus_operation;
mod nexus_task;
mod offers;
mod operations;
mod permits;
mod query;
mod receive;
mod repeated_call;
mod repeated_update;
mod repetition;
mod reports;
mod reset;
mod retention;
mod rules;
mod schedule;
mod schedule_import;
mod standalone;
pub(crate) mod start;
mod tasks;
mod time_skipping;
mod update;
mod versions;
mod wake;
mod warnings;
mod watch;
mod workflow_calls;
mod workflow_task;
