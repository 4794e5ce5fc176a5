//! The node's side of a restore. It fills the shards of a new cluster, and starts them once all are full.
//! After an interrupted restore, the user runs it again with the same backup. Until then the cluster does
//! nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_admin_api::{BackupInfo, BackupPart, Restored};
use everspan_meta::MemberState;
use everspan_placement::Placement;
use everspan_shard::{Fill, SHARDS_MAX};
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, founding};
use futures::future::try_join_all;
use tonic::{Status, Streaming};
use tracing::info;
use uuid::Uuid;

use everspan_admin_api::status;

/// Fills the cluster with the parts of a backup.
pub async fn restore(
    placement: &Placement,
    mut parts: Streaming<BackupPart>,
) -> Result<Restored, Status> {
    let broken = || Status::invalid_argument("the backup is incomplete");
    let first = parts.message().await?.ok_or_else(broken)?;
    let info = first.info.ok_or_else(broken)?;
    if info.shards > SHARDS_MAX {
        let what =
            format!("the backup has {} shards, more than the {SHARDS_MAX} allowed", info.shards);
        return Err(Status::invalid_argument(what));
    }
    let backup = Uuid::parse_str(&info.id).map_err(|_| broken())?;
    let known = placement.meta.snapshot().restore;
    if known.is_some_and(|known| known.backup == backup && known.is_done) {
        // All rows are there, but some shards may not have started yet.
        end(placement, &info, backup).await.map_err(status)?;
        return Ok(Restored::default());
    }
    let filling = RestoreAttempt::begin(placement, &info, backup).await.map_err(status)?;
    info!(%backup, shards = info.shards, "restoring a backup");
    let mut counts: BTreeMap<u32, u64> = BTreeMap::new();
    let mut meta: Vec<(Bytes, Bytes)> = Vec::new();
    loop {
        let part = parts.message().await?.ok_or_else(broken)?;
        if part.info.is_some() {
            break;
        }
        if part.shard == 0 {
            let rows = Batch::decode(&part.rows);
            let rows = rows.map_err(|e| Status::invalid_argument(e.to_string()))?;
            meta.extend(rows.ops.into_iter().filter_map(|(key, value)| Some((key, value?))));
            continue;
        }
        let count = counts.entry(part.shard).or_default();
        filling.write(part, *count).await.map_err(status)?;
        *count += 1;
    }
    // Another restore of the same backup may be running. It finds the shards full.
    filling.seal().await.map_err(status)?;
    placement.meta.end_restore(backup, meta).await.map_err(status)?;
    end(placement, &info, backup).await.map_err(status)?;
    info!(%backup, "restored a backup");
    Ok(Restored { shards: info.shards })
}

struct RestoreAttempt<'a> {
    placement: &'a Placement,
    attempt: Uuid,
    shards: u32,
}

impl<'a> RestoreAttempt<'a> {
    async fn begin(placement: &'a Placement, info: &BackupInfo, backup: Uuid) -> Result<Self> {
        let Placement { meta, shards, founded, founders, .. } = placement;
        if info.founded_shards != *founded || info.shards < *founded {
            return Err(Error::FailedPrecondition(format!(
                "the backup's cluster was founded with {} shards, but this cluster with {founded}: create a \
                 new cluster with shards.count = {}",
                info.founded_shards, info.founded_shards
            )));
        }
        // Check all shards before changing anything.
        let checks = (1..=*founded).map(|id| shards.fill(ShardId(id), Fill::Check { backup }));
        try_join_all(checks).await?;
        let states = meta.snapshot().states(founders);
        let up = states.into_iter().filter(|(_, state)| *state == MemberState::Up);
        let up: Vec<u64> = up.map(|(node, _)| node).collect();
        let added = (founded + 1..=info.shards).map(ShardId);
        let added = added.map(|id| (id, founding(&up, id))).collect();
        meta.begin_restore(backup, added).await?;
        placement.follow().await;
        let filling = Self { placement, attempt: Uuid::new_v4(), shards: info.shards };
        let attempt = filling.attempt;
        let begin = |id| shards.fill(ShardId(id), Fill::Begin { backup, attempt });
        try_join_all((1..=info.shards).map(begin)).await?;
        Ok(filling)
    }

    async fn write(&self, part: BackupPart, number: u64) -> Result<()> {
        let BackupPart { shard, rows, .. } = part;
        if shard > self.shards {
            return Err(Error::invalid(format!("the backup has no shard {shard}")));
        }
        let step = Fill::Rows { attempt: self.attempt, number, rows };
        self.placement.shards.fill(ShardId(shard), step).await
    }

    /// Marks all shards as completely restored.
    async fn seal(&self) -> Result<()> {
        let (shards, attempt) = (&self.placement.shards, self.attempt);
        let full = |id| shards.fill(ShardId(id), Fill::Full { attempt });
        try_join_all((1..=self.shards).map(full)).await.map(drop)
    }
}

/// Starts all shards.
async fn end(placement: &Placement, info: &BackupInfo, backup: Uuid) -> Result<()> {
    placement.follow().await;
    let end = |id| placement.shards.fill(ShardId(id), Fill::End { backup });
    try_join_all((1..=info.shards).map(end)).await.map(drop)
}
