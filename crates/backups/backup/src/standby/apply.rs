//! Brings a standby's shards from one restore point to a later one.
//!
//! Between two restore points the shards are inconsistent, and the standby cannot be promoted. So it leaves a restore
//! point only once it has read all that the next one needs.
//!
//! A standby changes its only copy of the data. While it applies a restore point, lists may show some shards at the
//! previous one, and a promotion needs the bucket.

use std::{collections::BTreeMap, sync::Arc};

use everspan_backup_format::{Manifest, RestorePlan, names};
use everspan_meta::{Applying, ClusterRole, MetaHandle, OtherCluster};
use everspan_objects::{ObjectStore, StoreError};
use everspan_placement::Placement;
use everspan_storage::Batch;
use everspan_types::{Error, ShardId};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use tracing::info;

use super::{
    decide::{after_applying, before_applying, is_applied, newer_protocol, shard_count},
    head::{readable_manifest, succession},
};
use crate::{
    buffers::{BufferAccount, buffer_bytes},
    follower::Follower,
    restore_points::{Fault, RestorePointError, ShardRows, Timeline},
    store_head::{StoreHead, cluster_of},
};

/// Memory that a row takes beyond its key and value, in bytes.
const ROW_OVERHEAD: usize = 64;
/// Maximum number of shards that are updated concurrently.
const SHARDS_MAX: usize = 32;
/// How many times a standby retries a failed read of the backup while its shards are partly updated, and so
/// inconsistent.
const RETRIES: u32 = 10;
/// Maximum number of earlier restore points to try after finding a missing or damaged object.
const FALLBACKS_MAX: usize = 8;
/// Maximum attempts to update the cluster's role, which others may update concurrently.
const CONFLICTS_MAX: usize = 8;

/// Why a step of a standby or its primary failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Timeline(#[from] RestorePointError),
    #[error(transparent)]
    Cluster(#[from] Error),
    #[error(
        "{0} has taken over the backup storage, and may lack data that this standby has. So the standby keeps its \
         data. To follow that cluster, start it with empty data directories"
    )]
    Diverged(OtherCluster),
}

impl From<StoreError> for StepError {
    fn from(error: StoreError) -> Self {
        Self::Timeline(error.into())
    }
}

/// Applies `change` to the cluster's current role, retrying after concurrent updates. Returns the new role.
pub(super) async fn update_role(
    meta: &MetaHandle,
    change: impl Fn(&ClusterRole) -> Result<ClusterRole, Error>,
) -> Result<ClusterRole, Error> {
    try_update_role(meta, change).await
}

/// Like [`update_role`], for a function with an error type of its own.
pub(super) async fn try_update_role<E: From<Error>>(
    meta: &MetaHandle,
    change: impl Fn(&ClusterRole) -> Result<ClusterRole, E>,
) -> Result<ClusterRole, E> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let before = meta.snapshot().role.clone();
        let after = change(&before)?;
        match meta.set_role(before, after.clone()).await {
            Err(Error::FailedPrecondition(_)) if attempts < CONFLICTS_MAX => {
                meta.catch_up().await?
            }
            changed => return Ok(changed.map(|()| after)?),
        }
    }
}

/// True if restoring `restore_point` from its snapshots needs the object in `fault`.
fn needs(restore_point: &Manifest, fault: &Fault) -> bool {
    if fault.object.starts_with(names::SNAPSHOTS) {
        let mut snapshots = restore_point.shards.iter().filter_map(|shard| shard.snapshot.as_ref());
        snapshots.any(|snapshot| fault.object.starts_with(&snapshot.name))
    } else if fault.object.starts_with(names::META) {
        restore_point.meta == fault.object
    } else {
        restore_point.first_needed() <= fault.number()
    }
}

async fn for_each_shard<F: Future<Output = Result<T, Error>> + Send, T: Send>(
    steps: Vec<F>,
) -> Result<(), Error> {
    stream::iter(steps).buffer_unordered(SHARDS_MAX).try_collect::<Vec<T>>().await.map(drop)
}

/// One buffer of rows from the backup, to be applied to a standby's shards. If an update needs several buffers, each
/// backup object is read twice: once to verify it, and once to apply it.
#[derive(Default)]
struct Wave {
    batches: BTreeMap<ShardId, Vec<Batch>>,
    is_last: bool,
    memory: BufferAccount,
}

impl Wave {
    async fn read(
        rows: &mut BoxStream<'static, Result<ShardRows, RestorePointError>>,
    ) -> Result<Self, RestorePointError> {
        let (mut wave, mut bytes) = (Self::default(), 0);
        while bytes < buffer_bytes() && !wave.is_last {
            let Some(ShardRows { shard, batch, .. }) = rows.try_next().await? else {
                wave.is_last = true;
                continue;
            };
            for (key, value) in &batch.ops {
                bytes += ROW_OVERHEAD + key.len() + value.as_ref().map_or(0, bytes::Bytes::len);
            }
            wave.batches.entry(shard).or_default().push(batch);
            wave.memory.set(bytes);
        }
        Ok(wave)
    }
}

/// Applies restore points to a standby. It runs on the standby's metadata leader.
#[derive(Debug)]
pub(super) struct Applier {
    placement: Placement,
    store: ObjectStore,
    timeline: Timeline,
    /// The handle for writing to the shards. It is dropped after any failure, so that no request of a failed attempt
    /// can take effect during the next.
    follower: Option<Follower>,
    /// The name of the metadata object that was applied last, and the number of shards at that time.
    meta: Option<(String, u32)>,
    /// The missing or damaged object that keeps the standby from reaching the newest restore point. With it is the
    /// manifest number from which the primary must upload new snapshots to get past the damage.
    pub(super) fault: Option<(Fault, u64)>,
    /// The missing or damaged backup object that prevents a repair of the standby's own damaged rows. With it is the
    /// manifest number from which the primary must upload new snapshots.
    pub(super) repair_fault: Option<(Fault, u64)>,
}

impl Applier {
    pub(super) fn new(placement: Placement, store: ObjectStore) -> Self {
        let timeline = Timeline::new(store.clone());
        Self {
            placement,
            store,
            timeline,
            follower: None,
            meta: None,
            fault: None,
            repair_fault: None,
        }
    }

    /// Applies `restore_point`, or first finishes a partly applied manifest. If an object is damaged, it advances as
    /// far as it can, and returns the fault.
    pub(super) async fn follow(&mut self, restore_point: &Manifest) -> Result<(), StepError> {
        let outcome = match self.go_on(restore_point).await {
            Err(StepError::Timeline(e)) => {
                Err(self.timeline.explain(restore_point.number, e).await.into())
            }
            other => other,
        };
        let fault = match outcome {
            Err(StepError::Timeline(RestorePointError::Fault(fault))) => fault,
            Err(error) => return Err(error),
            Ok(()) => {
                self.fault = None;
                return Ok(());
            }
        };
        let is_known = self.fault.as_ref().is_some_and(|(known, _)| *known == fault);
        if !is_known {
            self.fault = Some((fault.clone(), restore_point.number + 1));
        }
        if !needs(restore_point, &fault) {
            info!(%fault, manifest = restore_point.number, "the standby is reloading its data from newer snapshots");
            self.attempt(restore_point.clone(), true).await?;
            self.fault = None;
            return Ok(());
        }
        if !is_known {
            self.fall_back(restore_point.clone(), fault.clone()).await?;
        }
        Err(RestorePointError::Fault(fault).into())
    }

    /// Reloads all shards and the metadata from `restore_point`, or failing that from the manifest already applied. It
    /// deletes no row until it has read every object once.
    pub(super) async fn repair(&mut self, restore_point: &Manifest) -> Result<(), StepError> {
        if let Some((fault, _)) =
            self.repair_fault.as_ref().filter(|(fault, _)| needs(restore_point, fault))
        {
            self.store.get(&fault.object).await?;
        }
        let role = self.placement.meta.snapshot().role.clone();
        let ClusterRole::Standby { timeline, applied, .. } = &role else {
            return Err(deposed_error().into());
        };
        let is_later = restore_point.number > *applied
            && timeline.is_none_or(|own| own == restore_point.timeline);
        if !is_later && !is_applied(&role, restore_point) {
            return Err(Error::unavailable(
                "the backup storage no longer has this standby's restore point",
            )
            .into());
        }
        (self.follower, self.repair_fault) = (None, None);
        let error = match self.attempt(restore_point.clone(), true).await {
            Err(error @ (StepError::Timeline(_) | StepError::Diverged(_))) => error,
            other => return other,
        };
        if is_later
            && let Some(own) = readable_manifest(&self.timeline, *applied).await?
            && is_applied(&role, &own)
            && self.attempt(own, true).await.is_ok()
        {
            return Ok(());
        }
        if let StepError::Timeline(RestorePointError::Fault(fault)) = &error {
            self.repair_fault = Some((fault.clone(), restore_point.number + 1));
        }
        Err(error)
    }

    /// The number of the last fully applied manifest, and the partly applied one, if any.
    fn position(&self) -> Result<(u64, Option<Applying>), Error> {
        match &self.placement.meta.snapshot().role {
            ClusterRole::Standby { applied, progress, .. } => Ok((*applied, progress.applying)),
            _ => Err(Error::unavailable("this cluster is no longer a standby")),
        }
    }

    async fn go_on(&mut self, restore_point: &Manifest) -> Result<(), StepError> {
        if let Some((fault, _)) = &self.fault
            && needs(restore_point, fault)
        {
            // One request shows whether somebody has repaired it.
            self.store.get(&fault.object).await?;
        }
        match self.position()? {
            (_, Some(Applying { manifest, is_refill: false })) => {
                self.attempt(self.timeline.manifest(manifest).await?, false).await
            }
            (_, torn) => self.attempt(restore_point.clone(), torn.is_some()).await,
        }
    }

    /// Applies the newest restore point before `target` that does not need the missing or damaged object in `fault`.
    async fn fall_back(&mut self, mut target: Manifest, mut fault: Fault) -> Result<(), StepError> {
        for _ in 0..FALLBACKS_MAX {
            let (applied, torn) = self.position()?;
            match self.timeline.restore_point_without(&target, &fault).await? {
                Some(earlier) if earlier.number > applied => target = earlier,
                // A torn standby may have no other way back to a whole restore point.
                Some(earlier) if earlier.number == applied && torn.is_some() => target = earlier,
                _ => break,
            }
            match self.attempt(target.clone(), torn.is_some()).await {
                Err(StepError::Timeline(RestorePointError::Fault(next))) => fault = next,
                other => return other,
            }
        }
        Ok(())
    }

    async fn attempt(&mut self, target: Manifest, is_refill: bool) -> Result<(), StepError> {
        let protocol = self.placement.peers.protocol();
        if target.protocol > protocol {
            let problem = StoreError::Invalid(newer_protocol(&target, protocol));
            return Err(RestorePointError::Store(problem).into());
        }
        let (applied, torn) = self.position()?;
        let goes_on = applied > 0 && !is_refill && !self.is_replaced(applied).await?;
        let from = goes_on.then_some(applied);
        let plan = Arc::new(self.timeline.plan(target, from).await?);
        let target = &plan.target;
        if applied > 0 && !plan.refilled.is_empty() && !self.descends(target, applied).await? {
            return Err(StepError::Diverged(cluster_of(&target.writer)));
        }
        let layout = (target.meta.clone(), shard_count(target));
        let mut meta_rows = None;
        if is_refill || self.follower.is_none() || self.meta.as_ref() != Some(&layout) {
            meta_rows = Some(self.timeline.meta_rows(target).await?);
        }
        let mut rows = self.timeline.clone().with_retries(RETRIES).rows(plan.clone());
        let mut wave = Wave::read(&mut rows).await?;
        let risks_rows = torn.is_none_or(|torn| is_refill && !torn.is_refill);
        if !wave.is_last && applied > 0 && risks_rows {
            self.timeline.check(&plan, |_| {}).await?;
        }

        let follower = match self.follower.take() {
            Some(follower) => follower,
            None => self.begin().await?,
        };
        let mut parts = self.tear(&follower, &plan, applied).await?;
        if is_refill {
            // Shards that the primary lacks may be damaged too. They get their marks with the meta rows.
            let surplus = self.placement.routes.shards().filter(|shard| shard.0 > layout.1);
            let wipes = surplus.map(|shard| follower.wipe(shard, target.founded_shards)).collect();
            for_each_shard(wipes).await?;
        }
        loop {
            let is_last = wave.is_last;
            write(&follower, target.number, wave, &mut parts).await?;
            if is_last {
                break;
            }
            wave = Wave::read(&mut rows).await?;
        }
        for_each_shard(parts.keys().map(|shard| follower.mark(*shard, target.number)).collect())
            .await?;
        if let Some(Batch { ops }) = meta_rows {
            let rows = ops.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
            follower.apply_meta(rows, target.founded_shards, layout.1).await?;
        }
        let finish =
            |role: &_| after_applying(role, follower.number(), target).ok_or_else(deposed_error);
        update_role(&self.placement.meta, finish).await?;
        if !plan.refilled.is_empty() {
            info!(
                manifest = target.number,
                shards = plan.refilled.len(),
                "the standby has loaded shards from their snapshots"
            );
        }
        (self.follower, self.meta) = (Some(follower), Some(layout));
        Ok(())
    }

    /// True if the cluster that wrote `target` has all changes up to the manifest `applied`, so that no takeover in
    /// between has lost any of them.
    async fn descends(&self, target: &Manifest, applied: u64) -> Result<bool, RestorePointError> {
        let Some(Manifest { mut epoch, .. }) = readable_manifest(&self.timeline, applied).await?
        else {
            return Ok(matches!(&self.placement.meta.snapshot().role,
                ClusterRole::Standby { primary, .. } if primary.cluster_id == target.writer.cluster_id));
        };
        let head =
            StoreHead { number: target.number, newest: target.clone(), fault: String::new() };
        while epoch < target.epoch {
            match succession(&self.timeline, &head, epoch).await?.standby_take_over() {
                Some(take_over) if take_over.previous >= applied => epoch = take_over.epoch,
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// True if the storage lost the manifest `applied`, and the primary reused its number for another.
    async fn is_replaced(&self, applied: u64) -> Result<bool, RestorePointError> {
        let stored = readable_manifest(&self.timeline, applied).await?;
        Ok(stored.is_some_and(|stored| !is_applied(&self.placement.meta.snapshot().role, &stored)))
    }

    /// Creates a new handle for writing to the standby's shards, and makes every shard reject earlier handles.
    async fn begin(&self) -> Result<Follower, Error> {
        let follower = Follower::begin(&self.placement).await?;
        let shards = self.placement.routes.shards();
        for_each_shard(shards.map(|shard| follower.position(shard)).collect()).await?;
        Ok(follower)
    }

    /// Prepares a standby for applying `plan`: records in the cluster's role that the shards are about to be
    /// inconsistent, and wipes those that are new or will be reloaded from snapshots. Returns the wiped shards, each
    /// with a count of 0 batches written.
    async fn tear(
        &self,
        follower: &Follower,
        plan: &RestorePlan,
        planned_from: u64,
    ) -> Result<BTreeMap<ShardId, u64>, Error> {
        let (target, count) = (&plan.target, shard_count(&plan.target));
        let is_refill = plan.refilled.len() == target.shards.len();
        let next = Applying { manifest: target.number, is_refill };
        let begin = |role: &ClusterRole| {
            let is_planned =
                matches!(role, ClusterRole::Standby { applied, .. } if *applied == planned_from);
            before_applying(role, follower.number(), next)
                .filter(|_| is_planned)
                .ok_or_else(deposed_error)
        };
        let known = match update_role(&self.placement.meta, begin).await? {
            ClusterRole::Standby { progress, .. } => progress.shards,
            _ => 0,
        };
        if !plan.refilled.is_empty() {
            let (shards, objects) = (plan.refilled.len(), plan.objects());
            info!(
                manifest = target.number,
                shards, objects, "the standby is loading shards from their snapshots"
            );
        }
        follower.add_shards(count).await?;
        let emptied = plan.refilled.iter().copied().chain((known + 1..=count).map(ShardId));
        let emptied: BTreeMap<ShardId, u64> = emptied.map(|shard| (shard, 0)).collect();
        let wipe = |shard: &ShardId| follower.wipe(*shard, target.founded_shards);
        for_each_shard(emptied.keys().map(wipe).collect()).await?;
        Ok(emptied)
    }
}

fn deposed_error() -> Error {
    Error::unavailable("another node follows the primary now, or the standby is being promoted")
}

/// Writes one buffer of rows to the shards. `parts` counts the batches written to each shard.
async fn write(
    follower: &Follower,
    manifest: u64,
    wave: Wave,
    parts: &mut BTreeMap<ShardId, u64>,
) -> Result<(), Error> {
    let mut writes = Vec::new();
    for (shard, batches) in wave.batches {
        let count = parts.entry(shard).or_default();
        let first = std::mem::replace(count, *count + batches.len() as u64);
        writes.push(async move {
            for (part, batch) in (first..).zip(batches) {
                follower.apply(shard, manifest, part, batch.encode()).await?;
            }
            Ok(())
        });
    }
    for_each_shard(writes).await
}
