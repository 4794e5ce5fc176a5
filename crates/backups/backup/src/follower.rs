//! Applies another cluster's restore points to the frozen shards and the metadata Raft group of a standby.

use bytes::Bytes;
use everspan_meta::ClusterRole;
use everspan_placement::Placement;
use everspan_shard::{FollowStep, ShardProgress};
use everspan_types::{Error, Result, ShardId};
use futures::future::try_join_all;

use crate::layout::SourceLayout;

/// The manifest number recorded for a standby's shard that the primary does not have.
const SURPLUS: u64 = 0;

/// A handle for writing the primary's data to a standby's shards. Once a newer `Follower` has contacted a shard, that
/// shard rejects older ones. Cloning is cheap.
///
/// All methods are safe to retry. They fail with `FAILED_PRECONDITION` if the cluster is not a standby or has a newer
/// follower, and with `UNAVAILABLE` while a shard or the metadata Raft group has no leader.
#[derive(Clone, Debug)]
pub struct Follower {
    placement: Placement,
    number: u64,
}

#[allow(clippy::missing_errors_doc, reason = "the type names them")]
impl Follower {
    /// Waits until all of the standby's shards are frozen (read-only), and registers a new `Follower` with each, so
    /// that they reject older ones.
    pub async fn begin(placement: &Placement) -> Result<Self> {
        let number = placement.meta.cut().await?;
        if !matches!(placement.meta.snapshot().role, ClusterRole::Standby { .. }) {
            return Err(Error::FailedPrecondition("this cluster is not a standby".into()));
        }
        placement.settle_role().await?;
        let follower = Self { placement: placement.clone(), number };
        follower.fence(placement.routes.shards().collect()).await?;
        Ok(follower)
    }

    /// The fencing token of this `Follower`. Newer ones have greater numbers.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    async fn fence(&self, shards: Vec<ShardId>) -> Result<()> {
        try_join_all(shards.into_iter().map(|shard| self.position(shard))).await.map(drop)
    }

    /// Creates any missing shards with numbers up to `count` on the standby. They start frozen (read-only).
    pub async fn add_shards(&self, count: u32) -> Result<()> {
        let placement = &self.placement;
        let mut added = SourceLayout::new(placement.founded, count)?.added_shards(placement);
        let known = placement.meta.snapshot().clone();
        added.retain(|shard, _| !known.added.contains_key(shard));
        if added.is_empty() {
            // An earlier call may have ended before this node knew the routes.
            if placement.routes.shards().all(|shard| shard.0 < count) {
                placement.follow().await;
            }
            return Ok(());
        }
        let shards = added.keys().copied().collect();
        placement.meta.add_shards(added).await?;
        placement.settle_role().await?;
        self.fence(shards).await
    }

    /// Returns how much of the primary's backup a shard has applied.
    pub async fn position(&self, shard: ShardId) -> Result<ShardProgress> {
        self.step(shard, FollowStep::Position).await
    }

    /// Deletes all rows of a shard, which then rejects reads until the next [`Self::mark`]. `founded_shards` is the
    /// initial shard count of the cluster that began the backup.
    pub async fn wipe(&self, shard: ShardId, founded_shards: u32) -> Result<()> {
        let layout = SourceLayout::new(founded_shards, founded_shards)?;
        let first_rows = layout.first_rows(&self.placement, shard).unwrap_or_default().encode();
        self.step(shard, FollowStep::BeginWipe).await?;
        let wipe = FollowStep::Wipe { first_rows };
        while self.step(shard, wipe.clone()).await?.is_wiping {}
        Ok(())
    }

    /// Atomically writes an encoded batch of rows to a standby's shard, unless the shard already has it. `manifest` is
    /// the number of the manifest being applied, or 0 for a snapshot. `part` counts a shard's batches from 0 within
    /// each manifest.
    pub async fn apply(&self, shard: ShardId, manifest: u64, part: u64, rows: Bytes) -> Result<()> {
        self.step(shard, FollowStep::Rows { manifest, part, rows }).await.map(drop)
    }

    /// Records that a standby's shard has applied all of the backup up to the manifest with this number.
    pub async fn mark(&self, shard: ShardId, manifest: u64) -> Result<ShardProgress> {
        self.step(shard, FollowStep::Mark { manifest }).await
    }

    /// Replaces the standby's metadata with the `rows` from a manifest that has `shards` shards. Any additional shards
    /// of the standby are emptied, and own no workflow IDs.
    pub async fn apply_meta(
        &self,
        rows: Vec<(Bytes, Bytes)>,
        founded_shards: u32,
        shards: u32,
    ) -> Result<()> {
        let placement = &self.placement;
        let rows = SourceLayout::new(founded_shards, shards)?.meta_rows(placement, rows)?;
        let surplus = placement.routes.shards().filter(|shard| shard.0 > shards);
        try_join_all(surplus.map(|shard| self.empty(shard, founded_shards)).collect::<Vec<_>>())
            .await?;
        placement.meta.replace_rows(self.number, rows).await?;
        placement.follow().await;
        Ok(())
    }

    async fn empty(&self, shard: ShardId, founded_shards: u32) -> Result<()> {
        if self.position(shard).await?.manifest != Some(SURPLUS) {
            self.wipe(shard, founded_shards).await?;
            self.mark(shard, SURPLUS).await?;
        }
        Ok(())
    }

    async fn step(&self, shard: ShardId, step: FollowStep) -> Result<ShardProgress> {
        self.placement.shards.follow(shard, self.number, step).await
    }
}
