//! The row that records which list records are covered by a shard's totals, or by its extra index.

use everspan_types::{EnvelopeError, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;

/// The records that derived rows include.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum IncludedRecords {
    /// Those up to the one with this key.
    UpTo(Vec<u8>),
    All,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtentRow {
    /// See [`crate::Shard::with_list_epochs`]. In a cluster, it is always nil.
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
