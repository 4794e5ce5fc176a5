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
    /// Results of the earlier steps.
    pub part: Option<ListPart>,
}

/// Results of the earlier steps of a list, the position to continue from, and the shard's slots at
/// that time.
#[derive(Clone, Debug)]
pub struct ListPart {
    pub(super) found: Vec<visibility::Record>,
    pub(super) next: visibility::SearchPosition,
    /// When the search began, by the boot-time clock.
    pub(super) began: Duration,
    pub(super) slots: Slots,
    /// The term of these steps. Proposals of another term may never have been committed.
    pub(super) term: Option<u64>,
}

/// A request for a count from one shard.
#[derive(Clone, Debug)]
pub struct CountCall {
    pub namespace: NamespaceId,
    pub query: Arc<visibility::Query>,
    /// Results of the earlier steps.
    pub part: Option<CountPart>,
}

/// Results of the earlier steps of a count, the position to continue from, and the shard's slots at
/// that time.
#[derive(Clone, Debug)]
pub struct CountPart {
    pub(super) counts: visibility::Counts,
    pub(super) next: visibility::CountCursor,
    pub(super) slots: Slots,
    pub(super) term: Option<u64>,
}

/// A step of the commit pause for a backup cut, in one shard. Each step begins only after all shards have answered the
/// one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldStep {
    /// Defer commits until `End`, for `max` at most. If the shard is already paused for another cut, that pause
    /// continues.
    Begin { token: Uuid, max: Duration },
    /// Propose the row of a cut. Only release 0.4.0 sends this, for a full backup.
    WriteCut { number: u64 },
    /// Resume commits. Succeeds only if the shard is still at `index` and its leader is confirmed.
    End {
        token: Uuid,
        index: u64,
        /// True if the answer must wait for the commit of the cut's row.
        is_written: bool,
    },
}

/// The log position of a shard whose commits are paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldAt {
    /// Index of the last entry that is visible.
    pub index: u64,
    /// Number of the last cut row, including a proposed one.
    pub cut: u64,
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
    /// The first row after the range; none at the end.
    pub next: Option<Bytes>,
}
