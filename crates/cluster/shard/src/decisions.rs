//! The logic by which a run reacts to its inputs. Each decision is a method of `Run` that takes a call, a task, a
//! message or a timer, together with the time and the shard, and returns an `Outcome`. Decisions that need no loaded
//! run are functions.

mod activity;
mod bookmarks;
pub(crate) mod calls;
mod change;
pub(crate) mod context;
mod debounce;
mod delete;
mod eviction;
pub(crate) mod history_poll;
pub(crate) mod import;
mod invariants;
mod multi_operation;
pub(crate) mod new_run;
mod nexus_operation;
mod nexus_task;
mod offers;
mod operations;
mod permits;
mod query;
pub(crate) mod receive;
mod repeated_call;
pub(crate) mod repeated_update;
pub(crate) mod repetition;
mod reports;
pub(crate) mod reset;
mod retention;
mod rules;
mod schedule;
pub(crate) mod schedule_import;
mod spans;
mod standalone;
pub(crate) mod standalone_import;
pub(crate) mod start;
mod tasks;
mod time_skipping;
mod update;
mod versions;
mod waits;
mod wake;
mod warnings;
mod watch;
mod workflow_calls;
mod workflow_task;
