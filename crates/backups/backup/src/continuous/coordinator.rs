//! The loop that writes manifests, on the metadata leader.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_backup_format::{
    CutSummary, LogPosition, Manifest, ManifestKind, Progress, ShardSnapshot, is_in_future, names,
};
use everspan_meta::{ClusterRole, StoreClaim, StoreName, TimelineEpoch};
use everspan_objects::{ObjectStore, StoreError};
use everspan_shard::CutPosition;
use everspan_types::{Error, Result, ShardId};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tracing::{info, warn};
use uuid::Uuid;

use super::{
    attach::{Attachment, attach, report_loss},
    context::{Context, CoordinatorView, RoundError},
    cut::ClusterCut,
    divergence::{DIVERGED_EPOCH, Divergence, diverged_shard, lossless_take_over},
    metrics::{self, FailedWork, ObjectKind},
    shipping::Shipper,
    snapshots::SnapshotCopies,
    upkeep::{Loss, Upkeep},
};
use crate::{
    cutter::Cutter,
    ownership::{lease_left, reclaim},
    restore_points::{RestorePointError, Timeline},
    store_head::cluster_of,
};

/// Time between two backup manifests while nothing changes in the cluster.
const IDLE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Delay before retrying a failed attempt to create a restore point, and between two checks for the standby's takeover
/// during a switchover.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum attempts to write the manifest for an operator's switchover or takeover command, while no consistent log
/// positions can be taken. It also limits a takeover's attempts while another writer is first.
const COMMAND_TRIES: u32 = 5;
/// While the backup storage belongs to another cluster, it is listed only once in this many backup intervals.
const BLOCKED_ROUNDS: u32 = 6;
/// A cluster that writes no backup frees log entries once they are this old. Younger entries are kept, since the backup
/// continues from them after a promotion.
const RELEASE_DELAY: Duration = Duration::from_secs(10);

pub(super) enum Command {
    HandOver {
        to: Uuid,
        number: u64,
        done: oneshot::Sender<Result<Manifest>>,
    },
    TakeOver {
        /// The backup's newest epoch when the takeover's safety checks ran. The takeover fails if the storage has a
        /// later one.
        epoch: Option<u64>,
        done: oneshot::Sender<Result<()>>,
    },
    RenewSnapshots {
        up_to: u64,
    },
    /// Writes a final backup manifest, because the node is stopping.
    Finish {
        done: oneshot::Sender<Result<()>>,
    },
}

pub(super) struct Coordinator {
    context: Arc<Context>,
    store: ObjectStore,
    /// How far this node has got in writing the backup. `None` until the backup storage is listed, and while this node
    /// may not write there.
    progress: Option<Progress>,
    /// A manifest whose write failed, but may still take effect. Its number is never reused for another manifest, since
    /// storage that ignores conditional writes could keep either.
    unsettled: Option<Manifest>,
    /// The name and the content of the most recent backup object that holds the cluster's metadata.
    meta: Option<(String, Bytes)>,
    cutter: Cutter,
    shipper: Shipper,
    snapshots: SnapshotCopies,
    upkeep: JoinSet<()>,
    losses: (mpsc::Sender<Loss>, mpsc::Receiver<Loss>),
    /// The shards' log indices at the last reading, and when that was. While no backup is written, the next call of
    /// `release_logs` that is due frees the log entries up to these indices.
    releasable: Option<(Instant, Vec<(ShardId, u64)>)>,
    /// Number of consecutive failed attempts to create a restore point.
    voids: u32,
}

fn refusal(reason: &str) -> Error {
    Error::FailedPrecondition(reason.to_owned())
}

impl Coordinator {
    pub(super) fn new(context: Arc<Context>, store: ObjectStore) -> Self {
        Self {
            context,
            store,
            progress: None,
            unsettled: None,
            meta: None,
            cutter: Cutter::default(),
            shipper: Shipper::default(),
            snapshots: SnapshotCopies::default(),
            upkeep: JoinSet::new(),
            losses: mpsc::channel(1),
            releasable: None,
            voids: 0,
        }
    }

    pub(super) async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let (context, meta) = (self.context.clone(), self.context.placement.meta.clone());
        let (mut next, mut seen) = (Instant::now(), None);
        loop {
            let changed = meta.changed();
            let claim = self.claim().map(|claim| (claim.block, claim.has_backup));
            let state = self.role().map(|role| (role, claim.unwrap_or_default()));
            if state != seen {
                (next, seen) = (Instant::now(), state);
            }
            tokio::select! {
                biased;
                Some(command) = commands.recv() => self.command(command).await,
                Some(loss) = self.losses.1.recv() => self.record_loss(loss),
                ended = self.snapshots.next() => {
                    let Some(progress) = &mut self.progress else { continue };
                    self.snapshots.record(&self.context, progress, ended);
                    self.snapshots.reconcile(&self.context, progress);
                    let lacks_restore_point = progress.last().is_some_and(|last| !last.is_restore_point());
                    if lacks_restore_point && self.snapshots.is_idle() && self.snapshots.has_copied() {
                        next = Instant::now();
                    }
                }
                () = sleep_until(next) => {
                    let began = Instant::now();
                    next = began + self.tick().await;
                }
                // After a failure, an early round would only burden the store.
                () = context.log_fills.notified() => if self.progress.is_some() && self.voids == 0 {
                    next = Instant::now();
                },
                () = changed => {}
            }
        }
    }

    /// The cluster's role, if this node should be writing the backup now.
    fn role(&self) -> Option<ClusterRole> {
        let placement = &self.context.placement;
        let may_write = placement.meta.leads() && !self.context.is_restoring();
        self.context.writing_role().filter(|_| may_write)
    }

    fn claim(&self) -> Option<StoreClaim> {
        self.context.placement.meta.snapshot().claim(&StoreName::Backup).cloned()
    }

    /// Resets the coordinator: forgets its progress in the backup storage, and cancels its snapshot uploads and its
    /// maintenance task.
    fn detach(&mut self) {
        let releasable = self.releasable.take();
        *self = Self { releasable, ..Self::new(self.context.clone(), self.store.clone()) };
        *self.context.view.lock() = CoordinatorView::default();
        metrics::update(|metrics| metrics.blocked.set(0));
    }

    fn set_successor(&self, exists: bool) {
        self.context.successor.send_if_modified(|known| std::mem::replace(known, exists) != exists);
    }

    /// Runs one round of the backup (an attempt to create a restore point), and returns the time from the start of this
    /// round to the start of the next.
    async fn tick(&mut self) -> Duration {
        let interval = self.context.options.interval;
        let Some(role) = self.role() else {
            self.detach();
            self.set_successor(false);
            self.release_logs().await;
            return interval;
        };
        let result = self.round(&role).await;
        self.record_round(&result);
        let is_blocked = self.context.view.lock().blocked.is_some();
        if is_blocked {
            self.release_logs().await;
            // A standby may take over from a recovered cluster, which must notice that as soon as any primary.
            let is_forced = self.claim().is_some_and(|claim| claim.is_forced);
            let can_be_fenced = is_forced && role.writes().is_some();
            return if can_be_fenced { interval } else { interval * BLOCKED_ROUNDS };
        }
        match result {
            Err(RoundError::Void(_) | RoundError::Overtaken) => {
                interval.min(RETRY_DELAY * self.voids)
            }
            _ if !role.is_primary() => interval.min(RETRY_DELAY),
            _ => interval,
        }
    }

    fn record_round(&mut self, result: &Result<(), RoundError>) {
        let mut view = self.context.view.lock();
        let was_failing = matches!(view.round_error, Some(RoundError::Store(_)));
        view.round_error = result.clone().err();
        match result {
            Ok(()) if was_failing => info!("the backup storage works again"),
            Ok(()) | Err(RoundError::Overtaken) => {}
            Err(RoundError::Void(_)) => metrics::update(|metrics| metrics.void_cuts.inc()),
            // The store works. A switch-over ends like this, and fencing has a message of its own.
            Err(RoundError::Store(_)) if *self.context.successor.borrow() => {}
            Err(RoundError::Store(error)) => {
                metrics::count_failure(FailedWork::Round);
                if !was_failing {
                    warn!(error, "the backup cannot write to its storage; trying again");
                }
            }
        }
        self.voids = if result.is_ok() { 0 } else { self.voids.saturating_add(1) };
        self.context.round_ended.notify_one();
    }

    /// Frees old log entries while no backup is written. Such a cluster will need new snapshots anyway, or its backup
    /// will continue from a promotion.
    async fn release_logs(&mut self) {
        let placement = &self.context.placement;
        // A fenced cluster lists its unshipped changes from its logs.
        let is_fenced = matches!(placement.meta.snapshot().role, ClusterRole::Fenced { .. });
        // A recovered one compares its logs with the store when it is promoted.
        let is_recovered = self.claim().is_some_and(|claim| claim.is_recovered());
        if is_fenced || is_recovered || !placement.meta.leads() {
            self.releasable = None;
        } else if self.releasable.as_ref().is_none_or(|(at, _)| at.elapsed() >= RELEASE_DELAY) {
            let kept = self.releasable.take().map(|(_, kept)| kept).unwrap_or_default();
            let shards =
                placement.shards.report_logs(&kept).await.map(|s| s.shards).unwrap_or_default();
            let indices = shards.iter().map(|log| (log.shard, log.index)).collect();
            self.releasable = Some((Instant::now(), indices));
        }
    }

    async fn round(&mut self, role: &ClusterRole) -> Result<(), RoundError> {
        self.check_store(role).await?;
        if !role.is_primary() || self.progress.is_none() {
            return Ok(());
        }
        let meta = &self.context.placement.meta;
        meta.check_claim(&StoreName::Backup)
            .await
            .map_err(|error| RoundError::Store(error.to_string()))?;
        // The role is part of a cut, so it changes first.
        self.record_epoch().await?;
        self.write(ManifestKind::Cut, None).await?;
        if let Some(progress) = &mut self.progress {
            self.snapshots.reconcile(&self.context, progress);
        }
        self.record_epoch().await
    }

    /// Checks that the last manifest this node wrote is still the newest, and otherwise lists the backup storage to
    /// find its owner. If this cluster may not write there without a takeover, returns the newest manifest.
    async fn check_store(&mut self, role: &ClusterRole) -> Result<Option<Manifest>, RoundError> {
        let timeline = Timeline::new(self.store.clone());
        let read = async |number| match timeline.try_manifest(number).await {
            Err(RestorePointError::Fault(_)) => Ok(Err(())),
            other => other.map(Ok),
        };
        let known = self.progress.as_ref().and_then(Progress::last).cloned();
        let claim = self.claim();
        let is_blocked = claim.as_ref().and_then(StoreClaim::lasting_block).is_some();
        if let Some(progress) = self.progress.as_ref().filter(|_| !is_blocked) {
            let continued = progress.continued_manifest();
            let (next, last) = tokio::try_join!(read(progress.number()), async {
                match continued {
                    Some(last) => read(last.number).await,
                    None => Ok(Ok(None)),
                }
            })?;
            match (next, last.is_ok_and(|last| last.as_ref() == continued)) {
                (Ok(None), true) => return Ok(None),
                (Ok(Some(next)), true) if self.unsettled.as_ref() == Some(&next) => {
                    self.commit(next);
                    return Ok(None);
                }
                _ => {}
            }
        }
        let attached =
            attach(&self.store, self.context.writer(), role.writes(), known, claim.as_ref())
                .await?;
        let CoordinatorView { blocked, round_error, .. } = self.context.view.lock().clone();
        self.detach();
        self.context.view.lock().round_error = round_error;
        self.set_successor(matches!(attached, Attachment::Succeeded));
        let (reason, newest) = match attached {
            Attachment::Own(progress) => {
                self.releasable = None;
                self.progress = Some(progress);
                self.publish();
                self.find_newest_restore_point(&timeline).await;
                return Ok(None);
            }
            Attachment::Succeeded => {
                return Err(RoundError::Store("another cluster has taken over the backup".into()));
            }
            Attachment::Blocked { newest, reason } => (reason, newest),
        };
        if blocked.is_none() {
            warn!(reason, "the backup is blocked: its storage belongs to another cluster");
        }
        self.context.view.lock().blocked = Some(reason);
        metrics::update(|metrics| metrics.blocked.set(1));
        Ok(Some(newest))
    }

    /// If the newest manifest is not a restore point (a shard lacks a snapshot), looks up the last one that is, so that
    /// the backup status can show it.
    async fn find_newest_restore_point(&self, timeline: &Timeline) {
        let last = self.progress.as_ref().and_then(Progress::continued_manifest);
        if last.is_some_and(|last| !last.is_restore_point())
            && let Ok(found) = timeline.newest_restore_point().await
            && found.manifest.writer.cluster_id == self.context.writer().cluster_id
        {
            self.context.view.lock().newest_restore_point = Some(found.manifest.taken_at);
            self.context.record_whole(found.manifest.taken_at);
        }
    }

    /// Publishes the newest manifest to the status and to the maintenance task, and starts that task if needed.
    fn publish(&mut self) {
        let Some(last) = self.progress.as_ref().and_then(Progress::continued_manifest) else {
            return;
        };
        let mut view = self.context.view.lock();
        view.last = Some(Arc::new(last.clone()));
        if last.is_restore_point() {
            view.newest_restore_point = Some(last.taken_at);
            self.context.record_whole(last.taken_at);
        }
        if self.upkeep.is_empty() {
            let losses = self.losses.0.clone();
            self.upkeep.spawn(Upkeep::new(self.context.clone(), self.store.clone(), losses).run());
        }
    }

    /// Records in the cluster's replicated role which epoch of the backup it writes, so that it can recognise a later
    /// takeover by another cluster.
    async fn record_epoch(&self) -> Result<(), RoundError> {
        let Some(last) = self.progress.as_ref().and_then(Progress::continued_manifest) else {
            return Ok(());
        };
        self.set_writes(Some(TimelineEpoch { timeline: last.timeline, epoch: last.epoch })).await
    }

    /// Records in the cluster's replicated role that its logs have diverged from the backup. The backup thus stays
    /// blocked even after the log entries that revealed the divergence are freed.
    async fn record_divergence(
        &mut self,
        timeline: Uuid,
        shard: ShardId,
    ) -> Result<(), RoundError> {
        info!(%shard, "the newest manifest refers to an entry that this shard's log never had");
        self.set_writes(Some(TimelineEpoch { timeline, epoch: DIVERGED_EPOCH })).await?;
        self.detach();
        Err(RoundError::Overtaken)
    }

    async fn set_writes(&self, writes: Option<TimelineEpoch>) -> Result<(), RoundError> {
        let after = ClusterRole::Primary { writes };
        match self.role() {
            Some(before @ ClusterRole::Primary { .. }) if before != after => {
                self.context.placement.meta.set_role(before, after).await.map_err(RoundError::Void)
            }
            _ => Ok(()),
        }
    }

    /// Writes the next manifest, unless the cluster is idle. If `number` is given, it writes a restore point with
    /// exactly that number, or fails.
    async fn write(&mut self, kind: ManifestKind, number: Option<u64>) -> Result<(), RoundError> {
        if let Some(manifest) = self.unsettled.clone() {
            self.create(manifest).await?;
        }
        let (context, role) = (self.context.clone(), self.role());
        let progress = self.progress.as_mut().ok_or(RoundError::Overtaken)?;
        if number.is_some_and(|number| number != progress.number()) {
            return Err(RoundError::Overtaken);
        }
        let last = progress.continued_manifest().cloned();
        let must_hold = progress.has_news() || self.snapshots.has_copied() || number.is_some();
        let cut = ClusterCut::take(&mut self.cutter, &context, last.as_ref(), must_hold).await;
        let cut = cut.map_err(RoundError::Void)?;
        let snapshot = context.placement.meta.snapshot().clone();
        if let Some(last) = &last
            && let Some((shard, divergence)) = diverged_shard(last, &cut, &snapshot)
        {
            return match divergence {
                Divergence::Certain => self.record_divergence(last.timeline, shard).await,
                Divergence::Undecided => {
                    let what = format!("the log of shard {shard} was behind the newest manifest");
                    Err(RoundError::Void(Error::unavailable(what)))
                }
            };
        }
        context.view.lock().is_continued = true;
        self.snapshots.finish(progress, &cut.log_report);
        let stored = self.meta.clone().filter(|(_, rows)| *rows == cut.meta).map(|(name, _)| name);
        if let Some(last) = last.as_ref().filter(|last| stored.as_ref() == Some(&last.meta))
            && cut.is_idle
            && cut.taken_at.since(last.taken_at) < IDLE_INTERVAL
            && !is_in_future(last.taken_at, cut.taken_at)
        {
            if last.is_restore_point() {
                context.record_whole(cut.taken_at);
            }
            return Ok(());
        }
        self.shipper.ship(&context, progress, &cut.shards).await?;
        let meta = match stored {
            Some(name) => name,
            None => {
                let name = names::meta(progress.number(), Uuid::new_v4());
                Context::put(&self.store, ObjectKind::Meta, &name, cut.meta.clone()).await?;
                self.meta.insert((name, cut.meta)).0.clone()
            }
        };
        let peers = &context.placement.peers;
        let position =
            |at: &CutPosition| LogPosition { index: at.index, fingerprint: at.fingerprint };
        let last_time = last.as_ref().map(|last| last.taken_at);
        let summary = CutSummary {
            taken_at: cut.taken_at,
            protocol: peers.protocol(),
            founded_shards: last.map_or(context.placement.founded, |last| last.founded_shards),
            meta,
            shards: cut.shards.iter().map(position).collect(),
        };
        let manifest = progress.manifest(kind, &summary);
        if number.is_some() && !manifest.is_restore_point() {
            return Err(RoundError::Store(
                "a shard has no snapshot in the backup storage yet".into(),
            ));
        }
        if let Some(ahead) = last_time.filter(|time| *time > manifest.taken_at) {
            self.store.put(&names::clock_reset(manifest.number), bytes::Bytes::new()).await?;
            let ahead = ahead.since(manifest.taken_at);
            warn!(
                ?ahead,
                "the backup's last timestamp is in the future; continuing with this node's clock"
            );
        }
        if role.is_none() || self.role() != role {
            let what = "the cluster's role or the backup coordinator changed during the operation";
            return Err(RoundError::Void(Error::unavailable(what)));
        }
        self.create(manifest).await
    }

    async fn create(&mut self, manifest: Manifest) -> Result<(), RoundError> {
        // A late offer could let a standby take over from a cluster that serves again.
        let is_offer = matches!(manifest.kind, ManifestKind::HandOver { .. });
        self.unsettled = (!is_offer).then(|| manifest.clone());
        match self.store.create(&names::manifest(manifest.number), manifest.to_bytes().into()).await
        {
            Ok(bytes) => metrics::count_object(ObjectKind::Manifest, bytes),
            Err(StoreError::Exists { .. }) => return Err(RoundError::Overtaken),
            Err(error) => return Err(error.into()),
        }
        self.commit(manifest);
        Ok(())
    }

    fn commit(&mut self, manifest: Manifest) {
        self.unsettled = None;
        let Some(progress) = &mut self.progress else { return };
        if progress.continued_manifest().is_some() {
            let gaps = manifest.shards.iter().filter(|at| at.continuous_since == manifest.number);
            let shards: Vec<u32> = gaps.map(|at| at.shard.0).collect();
            if !shards.is_empty() {
                warn!(
                    ?shards,
                    "some shards dropped log entries that were not backed up yet; copying new snapshots"
                );
                metrics::update(|metrics| metrics.gaps.inc_by(shards.len() as u64));
            }
        }
        progress.commit(manifest);
        self.publish();
    }

    fn record_loss(&mut self, loss: Loss) {
        let Some(progress) = &mut self.progress else { return };
        let last = progress.continued_manifest();
        let snapshots =
            last.iter().flat_map(|last| &last.shards).filter_map(|at| at.snapshot.clone());
        let (object, lost): (_, Vec<_>) = match loss {
            Loss::Meta(name) => {
                if self.meta.take_if(|(stored, _)| *stored == name).is_some() {
                    report_loss(&name);
                }
                return;
            }
            Loss::ShardSnapshot(name) => {
                (name.clone(), snapshots.filter(|snapshot| snapshot.name == name).collect())
            }
            Loss::Changes { number, object } => {
                (object, snapshots.filter(|snapshot| snapshot.after <= number).collect())
            }
            // The snapshot of a shard without changes may be the damaged object, whatever its `after`.
            Loss::UpTo(number) => {
                let is_old = |snapshot: &ShardSnapshot| {
                    names::number(&snapshot.name).is_none_or(|n| n <= number)
                };
                (format!("an object of manifest {number}"), snapshots.filter(is_old).collect())
            }
        };
        if !lost.is_empty() {
            report_loss(&object);
        }
        lost.iter().for_each(|snapshot| progress.lose_snapshot(&snapshot.name));
    }

    async fn command(&mut self, command: Command) {
        // A caller that has given up needs no reply.
        match command {
            Command::HandOver { done, .. } if done.is_closed() => {}
            Command::TakeOver { done, .. } if done.is_closed() => {}
            Command::HandOver { to, number, done } => {
                let _ = done.send(self.hand_over(to, number).await);
            }
            Command::TakeOver { epoch, done } => {
                let _ = done.send(self.take_over(epoch).await);
            }
            Command::RenewSnapshots { up_to } => {
                self.record_loss(Loss::UpTo(up_to.saturating_sub(1)));
            }
            Command::Finish { done } => {
                let _ = done.send(self.finish().await.map_err(Error::from));
                std::future::pending().await
            }
        }
    }

    async fn write_despite_voids(
        &mut self,
        kind: ManifestKind,
        number: Option<u64>,
    ) -> Result<(), RoundError> {
        for _ in 1..COMMAND_TRIES {
            match self.write(kind, number).await {
                Err(RoundError::Void(_)) => tokio::time::sleep(RETRY_DELAY).await,
                other => return other,
            }
        }
        self.write(kind, number).await
    }

    async fn hand_over(&mut self, to: Uuid, number: u64) -> Result<Manifest> {
        let Some(role @ ClusterRole::HandingOver { until, .. }) = self.role() else {
            return Err(refusal("this node is not coordinating a switchover"));
        };
        self.check_store(&role).await?;
        self.write_despite_voids(ManifestKind::HandOver { to, until }, Some(number)).await?;
        let last = self.progress.as_ref().and_then(Progress::last).cloned();
        last.ok_or_else(|| RoundError::Overtaken.into())
    }

    async fn take_over(&mut self, epoch: Option<u64>) -> Result<()> {
        let Some(role @ ClusterRole::Primary { .. }) = self.role() else {
            return Err(refusal("the backup is not blocked; see `everspan backup status`"));
        };
        let mut tries = 1;
        let former = loop {
            let Some(newest) = self.check_store(&role).await? else {
                return Err(refusal("the backup is not blocked; see `everspan backup status`"));
            };
            if epoch.is_some_and(|checked| newest.epoch > checked) {
                let other = cluster_of(&newest.writer);
                return Err(refusal(&format!(
                    "{other} has become the primary meanwhile: stop this cluster"
                )));
            }
            let lossless = lossless_take_over(&self.context, &self.store, &newest).await?;
            // Otherwise the new epoch could look like that of a successor.
            self.set_writes(None).await?;
            self.detach();
            let former = newest.writer.cluster_id;
            let written = if let Some(manifest) = lossless {
                let created = self.create(manifest.clone()).await;
                self.progress = Some(Progress::resume(manifest, self.context.writer()));
                created.map(|()| self.publish())
            } else {
                self.progress = Some(Progress::take_over(newest, self.context.writer()));
                self.write_despite_voids(ManifestKind::TakeOver, None).await
            };
            match written {
                Ok(()) => break former,
                Err(RoundError::Overtaken) if tries < COMMAND_TRIES => tries += 1,
                Err(error) => {
                    self.detach();
                    return Err(error.into());
                }
            }
        };
        // After `everspan recover`, the lease is this cluster's own.
        if former != self.context.writer().cluster_id
            || self.claim().is_some_and(|claim| claim.block.is_some())
        {
            tokio::time::sleep(lease_left(&self.store, former).await?).await;
        }
        reclaim(&self.context.placement.meta, &StoreName::Backup, &self.store).await?;
        info!("this cluster has taken over the backup storage");
        let can_fence = self.store.honours_conditions().await.ok();
        self.context.view.lock().can_fence = can_fence;
        self.releasable = None;
        Ok(self.record_epoch().await?)
    }

    /// Backs up the last changes at shutdown. If there is no restore point yet, it also waits for the running snapshot
    /// copies and writes one. The caller limits the time.
    async fn finish(&mut self) -> Result<(), RoundError> {
        while let Some(role) = self.role() {
            match self.round(&role).await {
                Err(RoundError::Void(_)) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                other => other?,
            }
            let Some(progress) = &mut self.progress else { break };
            if self.snapshots.is_idle() || progress.last().is_some_and(Manifest::is_restore_point) {
                break;
            }
            while !self.snapshots.is_idle() {
                let ended = self.snapshots.next().await;
                self.snapshots.record(&self.context, progress, ended);
                self.snapshots.reconcile(&self.context, progress);
            }
        }
        Ok(())
    }
}
