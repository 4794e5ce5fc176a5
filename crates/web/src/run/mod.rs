//! What the page knows about an execution. All of it is pure, except `reader`, which asks for histories, and `watch`, which
//! asks how executions are.

pub(crate) mod event;
pub(crate) mod failure;
pub(crate) mod handlers;
pub(crate) mod lane;
pub(crate) mod reader;
pub(crate) mod reset;
pub(crate) mod standalone;
pub(crate) mod state;
pub(crate) mod trouble;
pub(crate) mod watch;
