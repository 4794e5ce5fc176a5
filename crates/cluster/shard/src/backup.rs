//! A shard's part in backups: marking one consistent point in all shards (a *cut*), and supplying the shard's rows and
//! committed changes.

pub(crate) mod audit;
pub(crate) mod change_feed;
pub(crate) mod changed_runs;
pub(crate) mod entries;
pub(crate) mod log_report;
pub(crate) mod message_progress;
pub(crate) mod transit;
