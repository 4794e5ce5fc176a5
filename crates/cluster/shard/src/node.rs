//! Finds the leader of a shard, on this node or another one, and sends it requests.

pub(crate) mod archive;
mod backups;
pub(crate) mod checkpoints;
pub(crate) mod client;
mod clock_jumps;
pub(crate) mod comparison;
pub(crate) mod cuts;
mod entries;
mod gates;
mod import;
mod lists;
mod load;
mod long_polls;
pub(crate) mod members;
mod notifications;
pub(crate) mod opening;
mod requests;
mod responses;
pub(crate) mod sending;
mod skipping;
pub(crate) mod started_tasks;
mod stuck;
pub(crate) mod successors;
pub(crate) mod tasks;
mod turns;
mod usage;
pub(crate) mod wire;
