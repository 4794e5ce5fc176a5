//! Requests between nodes about the cluster metadata.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::change::Change;

/// A metadata request from one node to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum MetaPeerRequest {
    /// Validate and commit a change. The answer is a `Result` with its log index.
    Change(Change),
    /// Wait until the node sees changes up to this index. The answer is an empty `Result`.
    AwaitIndex(u64),
    /// Read a page of the node's metadata records, as of the given log index or later, starting at the given key.
    Rows(u64, Bytes),
    /// Grant a new incarnation to a node that has lost its log: see [`Change::Reincarnate`]. The answer is a `Result`
    /// with the incarnation number.
    Reincarnate(u64, Uuid, String),
}
