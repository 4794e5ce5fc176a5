//! Tracks whether a shard is being restored from a backup. It does no work until it has all rows.

use everspan_types::{EnvelopeError, Result, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;

/// Progress of restoring the shard from a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FillProgress {
    pub(crate) backup: Uuid,
    /// Identifies the client that restores the shard. Requests of an earlier client may still arrive.
    pub(crate) attempt: Uuid,
    /// Number of batches of rows written so far.
    pub(crate) count: u64,
    /// True if the shard has all of its rows. No client may write to it after that: a new attempt
    /// would start with old rows, and the shard may begin its work at any time.
    pub(crate) is_full: bool,
}

impl FillProgress {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}
