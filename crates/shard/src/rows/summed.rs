//! The row that tells which list records a shard's sums include.

use everspan_types::{EnvelopeError, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;

/// The records that the sums of lists include.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SummedRecords {
    /// Those up to the one with this key.
    UpTo(Vec<u8>),
    All,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SumsExtent {
    /// See [`crate::Shard::with_list_era`]. In a cluster, it is always nil.
    pub(crate) era: Uuid,
    pub(crate) records: SummedRecords,
}

impl SumsExtent {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}
