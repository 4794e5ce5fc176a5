//! A shard's part in backups: consistent cuts across shards, and the feed of changes for copying its rows.

pub(crate) mod audit;
pub(crate) mod change_feed;
pub(crate) mod changed_runs;
pub(crate) mod cut;
pub(crate) mod entries;
pub(crate) mod log_report;
pub(crate) mod transit;
