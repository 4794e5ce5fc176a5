//! Makes a cluster that was not a standby the owner of its backup storage.

use std::time::Duration;

use everspan_backup_format::NUMBER_MASK;
use everspan_meta::{BlockCause, OtherCluster, StoreName};
use everspan_placement::Placement;
use everspan_types::{Error, Result, Time};
use tokio::time::timeout;

use super::{
    ContinuousBackup, STATUS_MAX, coordinator::Command, divergence::last_common_restore_point,
    peer_requests::BackupPeerRequest,
};
use crate::{
    ownership::{
        BackupOwner, EMPTY_STORE, GuardError, StoreWriter, alive_refusal, block_until_taken,
        force_claim, reclaim, store_writer,
    },
    restore_points::Timeline,
    standby_record::has_living_standby,
};

/// Timeout for a takeover, which may have to wait out the longest possible lease.
const TAKE_OVER_MAX: Duration = Duration::from_secs(90);

/// A takeover of the backup storage that has passed the safety checks.
#[derive(Debug)]
pub struct BackupTakeOver {
    is_store_empty: bool,
    /// The backup's newest epoch when the safety checks ran. They say nothing about a cluster that has started a later
    /// epoch since.
    epoch: Option<u64>,
    /// The time of the restore point to which the cluster was restored or recovered, if this storage has it.
    pub restore_point_time: Option<Time>,
    /// The cluster that is replaced, if it has no lease and so may still be serving.
    pub unleased_owner: Option<OtherCluster>,
}

fn refuse<T, E: From<Error>>(what: String) -> Result<T, E> {
    Err(Error::FailedPrecondition(what).into())
}

impl ContinuousBackup {
    /// Returns `owner` and its relation to this cluster, or `None` if this cluster owns the backup storage.
    fn other_owner(&self, owner: BackupOwner) -> Option<(BackupOwner, StoreWriter)> {
        let snapshot = self.context.placement.meta.snapshot();
        let head = &owner.head;
        let writer =
            store_writer(snapshot.cluster_id, snapshot.role.writes(), &head.newest, head.number);
        match (writer, snapshot.block().map(|block| block.cause)) {
            (StoreWriter::This, None | Some(BlockCause::Unconfirmed | BlockCause::Unused)) => None,
            (StoreWriter::This, Some(BlockCause::Copy)) => Some((owner, StoreWriter::Duplicate)),
            _ => Some((owner, writer)),
        }
    }

    async fn check_silence(&self, owner: &BackupOwner) -> Result<(), GuardError> {
        let store = self.context.store()?;
        if owner.is_alive(store).await? {
            // The sign of life may be the take-over of a standby.
            let latest = BackupOwner::read(store, self.context.options.interval).await;
            let owner = latest.as_ref().ok().and_then(Option::as_ref).unwrap_or(owner);
            let what = format!("the backup in {}", store.url());
            let instead = "Stop it first, or give this cluster a backup.to of its own";
            return Err(alive_refusal(&owner.cluster(), &what, instead, "cluster promote"));
        }
        Ok(())
    }

    /// Checks that no other cluster is writing to this cluster's backup storage. Unresponsive storage passes the check.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` with what to do instead.
    pub async fn check_thaw(&self) -> Result<()> {
        let Some(store) = self.store() else { return Ok(()) };
        let read =
            timeout(STATUS_MAX, BackupOwner::read(store, self.context.options.interval)).await;
        match read.ok().and_then(|read| self.other_owner(read.ok()??)) {
            Some((owner, _)) if !self.context.options.lease.is_zero() => refuse(format!(
                "only the backup storage's owner can hold the backup lease, and that is {}. If this cluster \
                 replaces it, run `everspan cluster promote`. Otherwise give it a backup.to of its own",
                owner.cluster()
            )),
            Some((owner, _)) => Ok(self.check_silence(&owner).await?),
            None => Ok(()),
        }
    }

    /// True if this node has no backup storage, although the cluster wrote a continuous backup or was restored from
    /// one.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        let snapshot = self.context.placement.meta.snapshot();
        // The ID of a restore point ends in its number. That of a full backup is random.
        let is_restore_point = |id: uuid::Uuid| u32::try_from(id.as_u128() & NUMBER_MASK).is_ok();
        self.store().is_none()
            && (snapshot.role.writes().is_some()
                || snapshot.restore.is_some_and(|restore| is_restore_point(restore.backup)))
    }

    /// Runs the safety checks for a takeover. Returns `None` if the cluster has no backup storage, or already owns it.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if work would be lost, unless the operator accepts that. `UNAVAILABLE` if the storage is
    /// unreachable.
    pub async fn check_take_over(
        &self,
        accepts_loss: bool,
    ) -> Result<Option<BackupTakeOver>, GuardError> {
        let Some(store) = self.store() else { return Ok(None) };
        let (snapshot, timeline) =
            (self.context.placement.meta.snapshot().clone(), Timeline::new(store.clone()));
        let claim = snapshot.claim(&StoreName::Backup).cloned().unwrap_or_default();
        let Some(owner) = BackupOwner::read(store, self.context.options.interval).await? else {
            let newest = timeline.newest_number().await;
            let is_store_empty = newest.map_err(|e| Error::unavailable(e.to_string()))?.is_none();
            return match is_store_empty {
                true if claim.has_backup && !accepts_loss => {
                    Err(GuardError::Overridable(EMPTY_STORE.into()))
                }
                true if !claim.has_backup && claim.block.is_none() => Ok(None),
                _ => Ok(Some(BackupTakeOver {
                    is_store_empty,
                    epoch: None,
                    restore_point_time: None,
                    unleased_owner: None,
                })),
            };
        };
        let Some((owner, writer)) = self.other_owner(owner) else { return Ok(None) };
        let other = owner.cluster();
        if writer == StoreWriter::Successor {
            return refuse(format!(
                "{other} has taken over, and this cluster is permanently fenced"
            ));
        }
        let newest = &owner.head.newest;
        let restored = snapshot.restore.filter(|restore| newest.has_restore_point(restore.backup));
        let restored =
            restored.and_then(|restore| u64::try_from(restore.backup.as_u128() & NUMBER_MASK).ok());
        if !accepts_loss {
            // A recovered cluster that has found no rival writes the heartbeats itself.
            let is_own_past =
                writer == StoreWriter::Duplicate && claim.is_forced && claim.block.is_none();
            if !is_own_past || claim.beats.is_none() {
                self.check_silence(&owner).await?;
            }
            if owner.has_left() && other.cluster_id != snapshot.cluster_id {
                return Err(GuardError::Overridable(format!(
                    "{other} has moved or disabled its backup, so this backup is outdated. If that cluster is \
                     stopped and has no newer backup, run `everspan cluster promote --accept-loss`, which loses \
                     all changes that it made after this backup"
                )));
            }
            let is_recovered_owner =
                claim.is_recovered() && other.cluster_id == snapshot.cluster_id;
            // An earlier restore point is usually the operator's choice. These are the signs of a forgotten trial.
            let is_outdated = snapshot.restore.is_some()
                && !is_recovered_owner
                && restored != Some(newest.number)
                && (claim.lasting_block().is_some() || has_living_standby(store).await?);
            let rows = timeline.meta_rows(&owner.head.newest).await;
            let lack = match rows.map(|rows| snapshot.shares_a_namespace(&rows)) {
                _ if writer == StoreWriter::Duplicate && !claim.is_forced => {
                    Some("is an older copy of")
                }
                _ if is_outdated => Some("is an older copy of"),
                // The restore may have brought back the only namespace.
                Ok(false) if restored.is_none() => Some("has none of the data of"),
                Err(_) if snapshot.restore.is_none() && !claim.is_forced => {
                    Some("cannot compare its data with that of")
                }
                _ => None,
            };
            if let Some(lack) = lack {
                return Err(GuardError::Overridable(format!(
                    "this cluster {lack} {other}, which wrote the backup in this storage. Promote a standby \
                     instead, or restore that backup into a new cluster. To continue with this one anyway, and \
                     lose all changes that only that backup has, run `everspan cluster promote --accept-loss`"
                )));
            }
        }
        let restore_point_time = match restored {
            _ if claim.is_forced && other.cluster_id == snapshot.cluster_id => {
                let search = last_common_restore_point(&self.context, &timeline, newest);
                timeout(STATUS_MAX, search).await.ok().flatten()
            }
            Some(number) => {
                timeline.manifest(number).await.ok().map(|restore_point| restore_point.taken_at)
            }
            None => None,
        };
        Ok(Some(BackupTakeOver {
            is_store_empty: false,
            epoch: Some(newest.epoch),
            restore_point_time,
            // With the same ID, it is this cluster before its recovery, or only --accept-loss gets here.
            unleased_owner: owner
                .unleased()
                .filter(|other| other.cluster_id != snapshot.cluster_id),
        }))
    }

    /// Makes the cluster reject writes until [`Self::take_over`] succeeds. A restored, frozen cluster
    /// thus does no work if another cluster takes over the backup storage first.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a majority of nodes is unreachable.
    pub async fn block_until_taken(&self) -> Result<()> {
        block_until_taken(&self.context.placement.meta, &self.context.options).await
    }

    /// Takes over the backup storage by starting a new epoch with new snapshots. This fences the previous writer.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` unless the backup is blocked; `UNAVAILABLE` if the storage does not respond.
    pub async fn take_over(&self, checked: BackupTakeOver) -> Result<()> {
        let Placement { meta, shards, .. } = &self.context.placement;
        if meta.snapshot().block().is_some() {
            // Workers may come from the other cluster.
            self.context.placement.settle_role().await?;
            shards.record_rewind().await?;
        }
        if checked.is_store_empty {
            return reclaim(meta, &StoreName::Backup, self.context.store()?).await;
        }
        if meta.leads() {
            return self.take_over_here(checked.epoch).await;
        }
        let request =
            checked.epoch.map_or(BackupPeerRequest::TakeOver, BackupPeerRequest::TakeOverEpoch);
        let wait = TAKE_OVER_MAX + STATUS_MAX;
        self.context.request::<Result<()>>(meta.leader(), &request, wait).await??;
        meta.catch_up().await
    }

    pub(super) async fn take_over_here(&self, epoch: Option<u64>) -> Result<()> {
        let late = "the backup storage did not respond in time; see `everspan backup status` for the result";
        let done =
            timeout(TAKE_OVER_MAX, self.command(|done| Command::TakeOver { epoch, done })).await;
        done.unwrap_or_else(|_| Err(Error::unavailable(late)))
    }

    /// Lets the cluster serve requests until its backup works again, although the storage cannot confirm that it is the
    /// primary.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a majority of nodes is unreachable.
    pub async fn serve_unconfirmed(&self) -> Result<()> {
        force_claim(&self.context.placement.meta, &self.context.options).await
    }
}
