//! Whether a shard is frozen (read-only), and how far it has applied the primary cluster's backup. The runs of a frozen
//! shard change only by the rows that a *follower* sends, which is the node that applies that backup, and by pauses of
//! schedules and erasures after a restore.

use bytes::Bytes;
use everspan_types::{EnvelopeError, Result, decode, encode};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;

/// The stored record of whether a shard is frozen (read-only), and how far it has applied the primary's backup. It
/// stays after a thaw, so that a late order to freeze has no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Freezing {
    /// The number of the cluster's role change, such as to standby or primary, that last froze or thawed the shard.
    pub(crate) role_number: u64,
    pub(crate) is_frozen: bool,
    /// The number of the latest node that has taken on applying the primary's backup to this shard. Requests of earlier
    /// ones may still arrive.
    pub(crate) follower: u64,
    /// The last backup manifest that the shard has applied completely.
    pub(crate) marked: Option<u64>,
    /// The manifest that is being applied, and the number of its parts applied so far.
    pub(crate) applying: Option<(u64, u64)>,
    /// While all of the shard's rows are being deleted: the key at which the deletion continues.
    pub(crate) wiping: Option<Bytes>,
    /// True while the shard's rows are inconsistent, because they may come from different points in the primary's
    /// history.
    pub(crate) is_torn: bool,
}

impl Freezing {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}
