//! Arguments and results of the requests for lists, commit pauses and checksums.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_types::{NamespaceId, Slots};
use everspan_visibility as visibility;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A request for a page of a list from one shard.
#[derive(Clone, Debug)]
pub struct ListCall {
    pub namespace: NamespaceId,
    pub query: Arc<visibility::Query>,
    /// The last record before the page; none for the first page.
    pub after: Option<visibility::Cursor>,
    /// Most records in the page.
    pub limit: usize,
    /// What the earlier steps of this search have found. None at the first step.
    pub part: Option<ListPart>,
}

/// The progress of a list request that takes several steps: the records found so far, where to continue, and the hash
/// slots that the shard owned then.
#[derive(Clone, Debug)]
pub struct ListPart {
    pub(super) found: Vec<visibility::Record>,
    pub(super) next: visibility::SearchPosition,
    /// When the search began, by the boot-time clock.
    pub(super) began: Duration,
    pub(super) slots: Slots,
    /// The Raft term in which the earlier steps ran. In another term, what they read may never have been committed.
    pub(super) term: Option<u64>,
}

/// A request for a count from one shard.
#[derive(Clone, Debug)]
pub struct CountCall {
    pub namespace: NamespaceId,
    pub query: Arc<visibility::Query>,
    /// What the earlier steps of this request have counted. None at the first step.
    pub part: Option<CountPart>,
}

/// The progress of a count request that takes several steps: the counts so far, where to continue, and the hash slots
/// that the shard owned then.
#[derive(Clone, Debug)]
pub struct CountPart {
    pub(super) counts: visibility::Counts,
    pub(super) next: visibility::CountCursor,
    pub(super) slots: Slots,
    pub(super) term: Option<u64>,
}

/// A step of pausing one shard's commits to create a backup restore point. Each step begins only after all shards have
/// answered the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldStep {
    /// Defer commits until `End`, for `max` at most. If the shard is already paused for another restore point, that
    /// pause continues.
    Begin { token: Uuid, max: Duration },
    /// No node sends this any more.
    Retired(everspan_types::wire::Retired),
    /// Resume commits. Succeeds only if the shard is still at `index` and its leader is confirmed.
    End {
        token: Uuid,
        index: u64,
        /// Always false. It keeps the encoding between nodes.
        unused: bool,
    },
}

/// The log position of a shard whose commits are paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldAt {
    /// Index of the last log entry that the shard has applied.
    pub index: u64,
    /// Always 0. It keeps the encoding between nodes.
    pub unused: u64,
}

/// The checksum of a range of rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowChecksum {
    /// Log index of the entry at which the checksum was computed.
    pub index: u64,
    /// Number of rows.
    pub rows: u64,
    /// CRC-32 of all keys and of all values, each with its length.
    pub sum: (u32, u32),
    /// The key of the first row after the range; none if the range ends with the shard's last row.
    pub next: Option<Bytes>,
}
