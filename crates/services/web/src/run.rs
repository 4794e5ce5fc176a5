//! The web UI's model of an execution. Nothing here does I/O: `fetch` calls the RPCs.

pub(crate) mod cache;
pub(crate) mod cause;
pub(crate) mod event;
pub(crate) mod failure;
mod name;
pub(crate) mod permits;
pub(crate) mod progress;
pub(crate) mod reset;
pub(crate) mod standalone;
pub(crate) mod state;
pub(crate) mod step;
pub(crate) mod step_labels;
pub(crate) mod stream;
pub(crate) mod trouble;

pub(crate) use name::RunName;
