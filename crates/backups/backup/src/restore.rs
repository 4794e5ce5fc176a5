//! The node's side of a restore. It fills the shards of a new cluster, and starts them once all are full.
//! After an interrupted restore, the user runs it again with the same backup. Until then the cluster does
//! nothing.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use everspan_admin_api::{BackupInfo, BackupPart, Restored, status};
use everspan_meta::{ClusterRole, MetaHandle};
use everspan_placement::Placement;
use everspan_shard::Fill;
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId};
use futures::{
    StreamExt,
    future::{BoxFuture, try_join_all},
    stream::FuturesUnordered,
};
use tokio::time::Instant;
use tonic::{Status, Streaming};
use tracing::info;
use uuid::Uuid;

use crate::buffers::{BufferAccount, buffer_bytes};
use crate::layout::SourceLayout;

/// A request header that makes a restore keep the runs that were erased after the backup was taken.
/// A temporary node uses it to show a backup unchanged.
pub const KEEPS_ERASED_HEADER: &str = "everspan-keeps-erased";

/// Maximum number of parts of a backup that a restore has queued or is writing to shards.
const BUFFER_PARTS: usize = 1_024;
/// How long a restore waits for the nodes of a new cluster to agree on the protocol version that the backup needs.
const PROTOCOL_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between two checks of whether the cluster has reached the protocol version that a restore needs.
const PROTOCOL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Restores a backup from `parts` into this cluster, which then serves only reads until [`thaw`]: the original may be
/// running. `before_start` runs after the metadata is restored, and before the shards start.
pub async fn restore(
    placement: &Placement,
    mut parts: Streaming<BackupPart>,
    before_start: BoxFuture<'_, ()>,
) -> Result<Restored, Status> {
    let broken = || Status::invalid_argument("the backup is incomplete");
    let first = parts.message().await?.ok_or_else(broken)?;
    let info = first.info.ok_or_else(broken)?;
    let layout = SourceLayout::new(info.founded_shards, info.shards).map_err(status)?;
    if info.shards < info.founded_shards {
        return Err(broken());
    }
    let backup = Uuid::parse_str(&info.id).map_err(|_| broken())?;
    check_protocol(placement, &info).await.map_err(status)?;
    let mut attempt = RestoreAttempt::new(placement, layout, backup);
    let known = placement.meta.snapshot().restore;
    if known.is_some_and(|known| known.backup == backup && known.is_done) {
        // All rows are there, but some shards may not have started yet.
        attempt.end(before_start).await.map_err(status)?;
        return Ok(Restored::default());
    }
    attempt.begin().await.map_err(status)?;
    info!(%backup, shards = info.shards, "restoring a backup");
    let mut meta: Vec<(Bytes, Bytes)> = Vec::new();
    loop {
        let part = tokio::select! {
            part = parts.message(), if attempt.has_room() => part?.ok_or_else(broken)?,
            written = attempt.next_written(), if attempt.is_writing() => {
                written.map_err(status)?;
                continue;
            }
        };
        if part.info.is_some() {
            break;
        }
        if part.shard > info.shards {
            return Err(Status::invalid_argument(format!(
                "the backup has no shard {}",
                part.shard
            )));
        }
        if part.shard == 0 {
            let rows = Batch::decode(&part.rows);
            let rows = rows.map_err(|e| Status::invalid_argument(e.to_string()))?;
            meta.extend(rows.ops.into_iter().filter_map(|(key, value)| Some((key, value?))));
        } else {
            attempt.write(ShardId(part.shard), part.rows);
        }
    }
    let meta = layout.meta_rows(placement, meta).map_err(status)?;
    // Another restore of the same backup may be running. It finds the shards full.
    attempt.seal().await.map_err(status)?;
    placement.meta.end_restore(backup, meta).await.map_err(status)?;
    attempt.end(before_start).await.map_err(status)?;
    info!(%backup, "restored a backup");
    Ok(Restored { shards: info.shards })
}

/// Lets a restored, frozen cluster accept writes. Returns false if it was already running.
///
/// # Errors
/// `FAILED_PRECONDITION` if it rejects writes for another reason, or its restore is unfinished.
pub async fn thaw(placement: &Placement) -> Result<bool> {
    let meta = &placement.meta;
    meta.catch_up().await?;
    let (role, restore) = (meta.snapshot().role.clone(), meta.snapshot().restore);
    let is_frozen = role == ClusterRole::Frozen;
    if is_frozen {
        meta.set_role(role, ClusterRole::default()).await?;
        info!("the cluster is thawed");
    } else if let Some(reason) = role.reason() {
        return Err(Error::FailedPrecondition(format!(
            "only a frozen restore can be thawed; {reason}"
        )));
    }
    if let Some(restore) = restore.filter(|restore| restore.is_done) {
        // The restore's node may have died before it started all shards.
        start_shards(placement, restore.backup).await?;
    }
    placement.settle_role().await?;
    Ok(is_frozen)
}

async fn freeze(meta: &MetaHandle) -> Result<()> {
    loop {
        let role = meta.snapshot().role.clone();
        if !role.is_primary() {
            return Ok(());
        }
        let Err(error) = meta.set_role(role.clone(), ClusterRole::Frozen).await else {
            return Ok(());
        };
        // The cluster's own continuous backup may have begun just now.
        meta.catch_up().await?;
        if meta.snapshot().role == role {
            return Err(error);
        }
    }
}

/// Checks that all nodes can read the backup's rows.
async fn check_protocol(placement: &Placement, info: &BackupInfo) -> Result<()> {
    let required = info.protocol;
    let (peers, until) = (&placement.peers, Instant::now() + PROTOCOL_TIMEOUT);
    while u32::from(peers.protocol()) < required {
        if u32::from(peers.speaks()) < required || Instant::now() >= until {
            return Err(Error::FailedPrecondition(format!(
                "the backup needs protocol {required}, but this cluster uses protocol {}: upgrade all of its nodes",
                peers.protocol()
            )));
        }
        tokio::time::sleep(PROTOCOL_POLL_INTERVAL).await;
    }
    Ok(())
}

/// The parts of a backup that wait to be restored into one shard. They are written one at a time, in order.
#[derive(Default)]
struct ShardParts {
    /// The sequence number of the next part to be sent to the shard.
    number: u64,
    waiting: VecDeque<Bytes>,
    is_writing: bool,
}

struct RestoreAttempt<'a> {
    placement: &'a Placement,
    layout: SourceLayout,
    backup: Uuid,
    attempt: Uuid,
    shards: BTreeMap<ShardId, ShardParts>,
    /// The writes in progress. Each yields its shard and its size in bytes.
    writes: FuturesUnordered<BoxFuture<'a, Result<(ShardId, usize)>>>,
    buffered_parts: usize,
    buffered_bytes: usize,
    memory: BufferAccount,
}

impl<'a> RestoreAttempt<'a> {
    fn new(placement: &'a Placement, layout: SourceLayout, backup: Uuid) -> Self {
        Self {
            placement,
            layout,
            backup,
            attempt: Uuid::new_v4(),
            shards: BTreeMap::new(),
            writes: FuturesUnordered::new(),
            buffered_parts: 0,
            buffered_bytes: 0,
            memory: BufferAccount::default(),
        }
    }

    /// The IDs of the backup's shards, and of any additional shards with which this cluster was created.
    fn all(&self) -> impl Iterator<Item = ShardId> + use<> {
        (1..=self.layout.shards.max(self.placement.founded)).map(ShardId)
    }

    async fn begin(&mut self) -> Result<()> {
        let (placement, backup, attempt) = (self.placement, self.backup, self.attempt);
        let Placement { meta, shards, founded, .. } = placement;
        // Check all shards before changing anything.
        let checks = (1..=*founded).map(|id| shards.fill(ShardId(id), Fill::Check { backup }));
        try_join_all(checks).await?;
        meta.begin_restore(backup, self.layout.added_shards(placement)).await?;
        placement.follow().await;
        try_join_all(self.all().map(|id| shards.fill(id, Fill::Begin { backup, attempt }))).await?;
        freeze(meta).await?;
        for shard in self.all() {
            if let Some(rows) = self.layout.first_rows(placement, shard) {
                self.write(shard, rows.encode());
            }
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.buffered_bytes < buffer_bytes() && self.buffered_parts < BUFFER_PARTS
    }

    fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    fn write(&mut self, shard: ShardId, rows: Bytes) {
        self.buffered_parts += 1;
        self.buffered_bytes += rows.len();
        self.memory.set(self.buffered_bytes);
        self.shards.entry(shard).or_default().waiting.push_back(rows);
        self.send_next(shard);
    }

    fn send_next(&mut self, shard: ShardId) {
        let Some(parts) = self.shards.get_mut(&shard).filter(|parts| !parts.is_writing) else {
            return;
        };
        let Some(rows) = parts.waiting.pop_front() else { return };
        let (bytes, shards) = (rows.len(), &self.placement.shards);
        let step = Fill::Rows { attempt: self.attempt, number: parts.number, rows };
        (parts.number, parts.is_writing) = (parts.number + 1, true);
        self.writes
            .push(Box::pin(async move { shards.fill(shard, step).await.map(|()| (shard, bytes)) }));
    }

    /// Waits until a shard has written a part, and sends it the next one.
    async fn next_written(&mut self) -> Result<()> {
        let Some(written) = self.writes.next().await else { return Ok(()) };
        let (shard, bytes) = written?;
        self.buffered_parts -= 1;
        self.buffered_bytes -= bytes;
        self.memory.set(self.buffered_bytes);
        self.shards.entry(shard).or_default().is_writing = false;
        self.send_next(shard);
        Ok(())
    }

    /// Writes the last parts, and marks all shards as completely restored.
    async fn seal(&mut self) -> Result<()> {
        while self.is_writing() {
            self.next_written().await?;
        }
        let (shards, attempt) = (&self.placement.shards, self.attempt);
        try_join_all(self.all().map(|id| shards.fill(id, Fill::Full { attempt }))).await.map(drop)
    }

    /// Finishes the restore by starting all shards. They stay read-only if the cluster's role is `Frozen`.
    async fn end(self, before_start: BoxFuture<'_, ()>) -> Result<()> {
        let placement = self.placement;
        placement.meta.catch_up().await?;
        placement.settle_role().await?;
        before_start.await;
        start_shards(placement, self.backup).await
    }
}

async fn start_shards(placement: &Placement, backup: Uuid) -> Result<()> {
    placement.follow().await;
    let shards: Vec<ShardId> = placement.routes.shards().collect();
    let ends = shards.into_iter().map(|id| placement.shards.fill(id, Fill::End { backup }));
    try_join_all(ends).await.map(drop)
}

/// True if any shard has been used, so that the cluster no longer counts as empty.
pub(crate) async fn has_workflows(placement: &Placement) -> Result<bool> {
    let check = |shard| placement.shards.fill(shard, Fill::Check { backup: Uuid::nil() });
    let checks: Vec<_> = placement.routes.shards().map(check).collect();
    match try_join_all(checks).await {
        Err(Error::FailedPrecondition(_)) => Ok(true),
        other => other.map(|_| false),
    }
}
