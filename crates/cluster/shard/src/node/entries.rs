//! Reads the entries that the logs keep for a continuous backup.

use everspan_types::{Result, ShardId};

use crate::{
    backup::entries::{MergedRows, RangeError},
    node::{client::Shards, sending::RESPONSE_TIMEOUT, wire::node_requests},
};

/// Most bytes of log entries that are merged into one reply to another node. The last entry may exceed this.
const SENT_BYTES_MAX: usize = 1 << 20;

impl Shards {
    /// Bytes of log entries that this node keeps only because the backup still needs them.
    pub async fn kept_log_bytes(&self) -> u64 {
        self.log().kept_bytes().await as u64
    }

    /// Merges the first entries of `after + 1..=last` in this node's log: as many as fit into `bytes_max`, and at least
    /// one.
    ///
    /// # Errors
    /// If this node does not have the whole range.
    pub async fn read_rows(
        &self,
        shard: ShardId,
        after: u64,
        last: u64,
        bytes_max: usize,
    ) -> Result<MergedRows, RangeError> {
        let range = self.log().read_entries(u64::from(shard.0), (after, last), bytes_max).await?;
        let merged = tokio::task::spawn_blocking(move || MergedRows::of(&range)).await;
        // The task fails only while the node stops.
        merged.map_err(|_| RangeError::NoReplica)?
    }

    /// Like [`Shards::read_rows`], in the log of any node.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn read_rows_on(
        &self,
        node: u64,
        shard: ShardId,
        after: u64,
        last: u64,
    ) -> Result<Result<MergedRows, RangeError>> {
        if node == self.routes().peers().me() {
            return Ok(self.read_rows(shard, after, last, SENT_BYTES_MAX).await);
        }
        let request = node_requests::LogRows { shard, after, last };
        self.routes().request_node(node, request, RESPONSE_TIMEOUT).await
    }
}
