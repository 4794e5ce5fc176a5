//! A shard's part in backups: cuts, and the change feed for copies.

pub(crate) mod audit;
pub(crate) mod change_feed;
pub(crate) mod changed_runs;
pub(crate) mod cut;
pub(crate) mod entries;
pub(crate) mod log_report;
pub(crate) mod transit;
