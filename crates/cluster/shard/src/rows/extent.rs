//! The row that records which list records a shard's totals, or one of its derived indexes, cover so far.

use everspan_types::{EnvelopeError, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;

/// The list records that a kind of derived rows covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum IncludedRecords {
    /// The records up to the one with this key.
    UpTo(Vec<u8>),
    All,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtentRow {
    /// The epoch of the derived rows: see [`crate::Shard::with_list_epochs`]. In a cluster, it is always nil.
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
