//! Applies another cluster's restore points to the frozen shards and the metadata Raft group of a standby.

use bytes::Bytes;
use everspan_meta::ClusterRole;
use everspan_placement::Placement;
use everspan_shard::{FollowStep, ShardProgress};
use everspan_types::{Error, Result, ShardId};
use futures::future::try_join_all;

use crate::layout::SourceLayout;

/// The mark of a shard that the primary does not have.
const SURPLUS: u64 = 0;

/// The right to change a standby. The steps of an earlier follower fail wherever a later one has been. Cloning is cheap.
///
/// All methods fail with `FAILED_PRECONDITION` if the cluster is no standby or has a later follower, and with
/// `UNAVAILABLE` while a shard or the meta group has no leader. All may be repeated.
#[derive(Clone, Debug)]
pub struct Follower {
    placement: Placement,
    number: u64,
}

#[allow(clippy::missing_errors_doc, reason = "the type names them")]
impl Follower {
    /// Becomes the latest follower of all shards, once they are frozen.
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

    /// Later followers have greater numbers.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    async fn fence(&self, shards: Vec<ShardId>) -> Result<()> {
        try_join_all(shards.into_iter().map(|shard| self.position(shard))).await.map(drop)
    }

    /// Creates those of the shards up to `count` that are missing, frozen.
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

    /// How far a shard has followed.
    pub async fn position(&self, shard: ShardId) -> Result<ShardProgress> {
        self.step(shard, FollowStep::Position).await
    }

    /// Deletes all rows of a shard, which refuses reads until its next mark. The primary's timeline was founded with
    /// `founded_shards`.
    pub async fn wipe(&self, shard: ShardId, founded_shards: u32) -> Result<()> {
        let layout = SourceLayout::new(founded_shards, founded_shards)?;
        let first_rows = layout.first_rows(&self.placement, shard).unwrap_or_default().encode();
        self.step(shard, FollowStep::BeginWipe).await?;
        let wipe = FollowStep::Wipe { first_rows };
        while self.step(shard, wipe.clone()).await?.is_wiping {}
        Ok(())
    }

    /// Writes an encoded batch at once, unless the shard has it. `manifest` is 0 for a snapshot. The parts of a shard
    /// count from 0 in each manifest.
    pub async fn apply(&self, shard: ShardId, manifest: u64, part: u64, rows: Bytes) -> Result<()> {
        self.step(shard, FollowStep::Rows { manifest, part, rows }).await.map(drop)
    }

    /// Records that a shard has all rows of a manifest.
    pub async fn mark(&self, shard: ShardId, manifest: u64) -> Result<ShardProgress> {
        self.step(shard, FollowStep::Mark { manifest }).await
    }

    /// Replaces the meta group's rows by those of a manifest with so many `shards`. Further shards of this cluster get
    /// no slots.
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
