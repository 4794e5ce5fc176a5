//! Sends the requests of a backup or a restore to the shards on all nodes.

use std::time::Duration;

use bytes::Bytes;
use everspan_storage::Page;
use everspan_types::{Error, Result, ShardId};
use futures::future::try_join_all;
use tokio::time::Instant;
use uuid::Uuid;

use crate::{
    backup::change_feed::Changes,
    cluster_view::FreezeOrder,
    node::{client::Shards, sending::RESPONSE_TIMEOUT},
    replica::message::{TypedRequest, requests},
    shard::{
        follow::{FollowStep, ShardProgress},
        restore::Fill,
    },
};

/// Timeout for one step of restoring a shard. The shard may have to write earlier rows first.
const FILL_STEP_TIMEOUT: Duration = Duration::from_secs(30);

impl Shards {
    /// The log entries that a replica committed after index `after`, for a client that copies its rows. Without an
    /// index, a new copy starts.
    ///
    /// # Errors
    /// `NOT_FOUND` if the replica no longer knows the copy. The client must start over.
    pub async fn changes(
        &self,
        node: u64,
        shard: ShardId,
        copy: Uuid,
        after: Option<u64>,
    ) -> Result<Changes> {
        self.request_on(node, shard, &requests::changes(copy, after), RESPONSE_TIMEOUT).await
    }

    /// A page of a replica's rows, as of this log index or later.
    ///
    /// # Errors
    /// If the replica cannot be reached, or its rows cannot be read.
    pub async fn page(&self, node: u64, shard: ShardId, index: u64, from: Bytes) -> Result<Page> {
        self.request_on(node, shard, &requests::rows(index, from), RESPONSE_TIMEOUT).await
    }

    /// Does a step of restoring a shard from a backup.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the shard is not new; `UNAVAILABLE` if it has no leader.
    pub async fn fill(&self, shard: ShardId, step: Fill) -> Result<()> {
        self.repeat_step(shard, requests::fill(step)).await
    }

    /// Freezes a shard (makes it read-only) or thaws it, and waits until that change and all earlier ones of the shard
    /// are committed.
    ///
    /// # Errors
    /// `UNAVAILABLE` if it has no leader; `FAILED_PRECONDITION` for the thaw of a shard that lacks rows.
    pub async fn freeze(&self, shard: ShardId, order: FreezeOrder) -> Result<()> {
        self.repeat_step(shard, requests::freeze(order)).await
    }

    /// Does a step of applying the primary's backup to a frozen shard.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if it is not frozen or has a later follower; `UNAVAILABLE` if it has no leader.
    pub async fn follow(
        &self,
        shard: ShardId,
        follower: u64,
        step: FollowStep,
    ) -> Result<ShardProgress> {
        self.repeat_step(shard, requests::follow(follower, step)).await
    }

    /// Records in all shards of a standby that it may lack its primary's last changes. Call it before the standby
    /// becomes the primary: workers must then drop their cached runs.
    ///
    /// # Errors
    /// As [`Shards::follow`].
    pub async fn record_rewind(&self) -> Result<()> {
        let shards: Vec<ShardId> = self.routes().shards().collect();
        let steps = shards.into_iter().map(|shard| self.follow(shard, 0, FollowStep::Rewind));
        try_join_all(steps).await.map(drop)
    }

    /// Retries an idempotent step until the shard accepts it, or the timeout expires.
    async fn repeat_step<T>(&self, shard: ShardId, step: TypedRequest<T>) -> Result<T> {
        let until = Instant::now() + FILL_STEP_TIMEOUT;
        loop {
            match self.request_leader(shard, &step, FILL_STEP_TIMEOUT).await {
                // The shard must write earlier rows first, or is about to start.
                Err(Error::ResourceExhausted { .. } | Error::Unavailable(_))
                    if Instant::now() < until =>
                {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                other => return other,
            }
        }
    }
}
