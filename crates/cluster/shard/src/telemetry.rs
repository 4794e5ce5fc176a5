//! What a node counts about its users' work: metrics by name, statistics by type, and the heaviest traffic.

pub(crate) mod application_metrics;
mod busy_names;
pub(crate) mod closed_workflows;
mod heavy_hitters;
pub(crate) mod label_limits;
pub(crate) mod traffic;
pub(crate) mod unsent_statistics;
