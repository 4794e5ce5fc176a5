//! Loads executions with RPCs on a user's behalf. `run` and `listing` interpret the responses, and do no I/O.

pub(crate) mod details;
pub(crate) mod failed;
pub(crate) mod handlers;
pub(crate) mod lists;
pub(crate) mod permits;
pub(crate) mod reader;
pub(crate) mod reset;
pub(crate) mod tables;
pub(crate) mod watch;
