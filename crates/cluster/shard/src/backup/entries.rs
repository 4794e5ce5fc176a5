//! Merges a range of a shard's log entries into the changed rows that a continuous backup uploads.

use bytes::Bytes;
use everspan_replication::{EntryRange, MissingEntries};
use everspan_storage::Batch;
use foldhash::HashSet;
use serde::{Deserialize, Serialize};

use crate::shard::restore::is_local_row;

/// The merged changes of consecutive log entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergedRows {
    /// Index of the last log entry that was merged.
    pub last: u64,
    /// An encoded batch with the last value or the deletion of each row. Rows that a restore would drop are left out.
    pub rows: Bytes,
    /// True if the batch has no operations.
    pub is_empty: bool,
    /// Fingerprint of the log entry just before the merged range; 0 if unknown.
    pub after_fingerprint: u64,
}

/// Why a replica cannot return the changes in a range of its log. Another replica may have them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RangeError {
    /// The log is compacted up to `first`.
    #[error("the log no longer has the entries up to {first}")]
    Gone { first: u64 },
    /// The replica knows of commits up to `reached` only.
    #[error("the log has only reached entry {reached}")]
    NotYet { reached: u64 },
    /// The shard has no replica on the node.
    #[error("the node has no replica")]
    NoReplica,
    /// A log entry cannot be decoded as a batch.
    #[error("an entry of the log is damaged: {0}")]
    Damaged(String),
}

impl From<MissingEntries> for RangeError {
    fn from(missing: MissingEntries) -> Self {
        match missing {
            MissingEntries::Gone { first } => Self::Gone { first },
            MissingEntries::NotYet { reached } => Self::NotYet { reached },
            MissingEntries::NoReplica => Self::NoReplica,
        }
    }
}

impl MergedRows {
    /// Merges a range of log entries into one batch with the last change of each row.
    ///
    /// # Errors
    /// If an entry cannot be decoded as a batch.
    pub fn of(range: &EntryRange) -> Result<Self, RangeError> {
        let (mut seen, mut merged) = (HashSet::default(), Batch::default());
        for data in range.data.iter().rev() {
            let batch = Batch::decode(data).map_err(|e| RangeError::Damaged(e.to_string()))?;
            let ops = batch.ops.into_iter().rev();
            merged
                .ops
                .extend(ops.filter(|(key, _)| !is_local_row(key) && seen.insert(key.clone())));
        }
        merged.ops.reverse();
        Ok(Self {
            last: range.last,
            rows: merged.encode(),
            is_empty: merged.is_empty(),
            after_fingerprint: range.after_fingerprint,
        })
    }
}
