//! The row that records which visibility records a shard's stored counts, or one of its derived indexes, cover so far.

use everspan_types::{EnvelopeError, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;

/// Which visibility records a shard's stored counts, or one of its derived indexes, cover so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum IncludedRecords {
    /// Covers the visibility records up to the one with this key.
    UpTo(Vec<u8>),
    All,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtentRow {
    /// Identifies one build of the derived counts or index, which is rebuilt if the epoch changes: see
    /// [`crate::Shard::with_list_epochs`]. In a cluster, it is always nil.
    pub(crate) epoch: Uuid,
    pub(crate) records: IncludedRecords,
}

impl ExtentRow {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}
