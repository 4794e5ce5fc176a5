//! Maintains the cluster's ownership of one store: reads it, and then writes a heartbeat or records that the cluster is
//! blocked.

use std::{sync::Arc, time::Duration};

use everspan_backup_format::Manifest;
use everspan_clock::now;
use everspan_meta::{
    BlockCause, MetaHandle, NamespaceArchive, OtherCluster, Snapshot, StoreBlock, StoreClaim,
    StoreName,
};
use everspan_objects::{ObjectStore, StoreError, StoreLocation};
use everspan_types::{Error, Result};
use tokio::time::Instant;

use super::{
    claims::{beat_after, set_claim, unexamined_block},
    guard::{BackupOwner, is_leased_to_another},
    heartbeat::Heartbeat,
    judge::{Authorship, BeatReader, authorship},
    writer::{EMPTY_STORE, StoreWriter, store_writer},
};
use crate::{options::ContinuousOptions, restore_points::Timeline};

/// Minimum and maximum interval between heartbeats. Some storage accepts only one write per second to an object.
const PERIODS: (Duration, Duration) = (Duration::from_millis(1_200), Duration::from_secs(5));
/// The heartbeat interval is chosen so that at least this many heartbeats fit into one lease.
const PERIODS_PER_LEASE: u32 = 4;

/// What this node knows about the backup without reading the storage.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownBackup {
    /// The newest manifest in the backup storage, if this cluster wrote it.
    pub(crate) last: Option<Arc<Manifest>>,
    /// True if the shards' logs are known to continue from the positions in the manifest `last`.
    pub(crate) is_continued: bool,
    /// Whether a standby follows this cluster. `None` until the standbys' records are read.
    pub(crate) has_standby: Option<bool>,
    /// True if the cluster is still empty: it has no workflows, no recorded role and no restored backup.
    pub(crate) is_unused: bool,
    /// True during node startup, when there is no time to watch whether another owner is running.
    pub(crate) is_starting: bool,
}

/// The result of checking who owns a storage location.
#[derive(Debug)]
pub(super) enum StoreFinding {
    /// This cluster may write. `has_backup` is true if the storage already holds its backup.
    Own {
        has_backup: bool,
    },
    /// It is not known yet whether this cluster owns the storage, so the check must be repeated. See
    /// [`Authorship::Undecided`].
    Undecided,
    /// The storage has another owner, but this cluster does not duplicate that owner's work, so it keeps serving.
    Foreign,
    Blocked(StoreBlock),
}

#[derive(Debug)]
pub(crate) struct Keeper {
    meta: MetaHandle,
    options: ContinuousOptions,
    name: StoreName,
    store: ObjectStore,
    started: Instant,
    /// The number of the first heartbeat that could have come from either this cluster or a clone, and when it was
    /// read.
    first_read: Option<(u64, Instant)>,
}

/// The namespace archives that this cluster writes in the storage at `url`.
pub(crate) fn archives_in<'a>(
    snapshot: &'a Snapshot,
    url: &str,
) -> impl Iterator<Item = &'a Arc<NamespaceArchive>> {
    let store = StoreLocation::parse(url).ok();
    let folder = move |uri: &str| store.as_ref()?.folder_of(&StoreLocation::parse(uri).ok()?);
    snapshot
        .archives
        .values()
        .filter(move |a| a.writer == snapshot.cluster_id && folder(&a.visibility_uri).is_some())
}

fn unavailable(error: impl ToString) -> Error {
    Error::Unavailable(error.to_string())
}

impl Keeper {
    pub(crate) fn new(
        meta: MetaHandle,
        options: ContinuousOptions,
        name: StoreName,
        store: ObjectStore,
    ) -> Self {
        Self { meta, options, name, store, started: Instant::now(), first_read: None }
    }

    fn lease(&self) -> Duration {
        if self.name == StoreName::Backup { self.options.lease } else { Duration::ZERO }
    }

    pub(crate) fn period(&self) -> Duration {
        let period = match self.name {
            StoreName::Archives(_) => self.options.archive_interval,
            StoreName::Backup if self.lease().is_zero() => self.options.interval,
            StoreName::Backup => self.options.interval.min(self.lease() / PERIODS_PER_LEASE),
        };
        period.clamp(PERIODS.0, PERIODS.1)
    }

    /// Writes a heartbeat if this cluster owns the storage. Returns false if the caller should retry soon.
    pub(crate) async fn beat(&mut self, known: &KnownBackup) -> bool {
        let outcome = match self.try_beat(known).await {
            Ok(StoreFinding::Own { .. }) => Ok(()),
            // A claim that changed meanwhile needs a new reading.
            Ok(StoreFinding::Undecided) | Err(Error::FailedPrecondition(_)) => return false,
            Ok(StoreFinding::Foreign | StoreFinding::Blocked(_)) => {
                self.meta.record_heartbeat(&self.name, None);
                return true;
            }
            Err(error) => Err(error.to_string()),
        };
        self.meta.record_heartbeat(&self.name, Some(outcome));
        true
    }

    async fn replace(&self, before: &StoreClaim, after: StoreClaim) -> Result<StoreClaim> {
        set_claim(&self.meta, &self.name, Some(before.clone()), Some(after.clone())).await?;
        Ok(after)
    }

    /// Checks who owns the storage, and then either writes a heartbeat or records that this cluster is blocked. The
    /// cluster's ownership record is read before the storage, and is updated only if it is unchanged since. So an
    /// outdated leader decides nothing.
    async fn try_beat(&mut self, known: &KnownBackup) -> Result<StoreFinding> {
        if self.meta.snapshot().claim(&self.name).is_none() {
            set_claim(&self.meta, &self.name, None, self.options.new_claim(&self.name)).await?;
        }
        let claim = self.meta.snapshot().claim(&self.name).cloned();
        let Some(mut claim) = claim.filter(|claim| self.options.names(&self.name, claim)) else {
            return Ok(StoreFinding::Undecided);
        };
        let (finding, found) = self.examine(&claim, known).await?;
        let StoreFinding::Own { has_backup } = finding else {
            if let StoreFinding::Blocked(block) = &finding {
                self.replace(&claim, StoreClaim { block: Some(block.clone()), ..claim.clone() })
                    .await?;
            }
            return Ok(finding);
        };
        let last = found.map(|found| found.id).unwrap_or_default();
        let beats = claim.beats.unwrap_or_else(|| (last, beat_after(last)));
        claim = self.replace(&claim, StoreClaim { beats: Some(beats), ..claim.clone() }).await?;

        let ContinuousOptions { name, address, origin, .. } = self.options.clone();
        let beat = Heartbeat {
            cluster: OtherCluster { cluster_id: self.meta.snapshot().cluster_id, name, address },
            id: beats.1,
            origin,
            written_at: now(),
            period: self.period(),
            lease: self.lease(),
            has_left: false,
        };
        beat.write(&self.store, &self.name).await.map_err(unavailable)?;
        let is_forced = claim.is_forced && !known.is_continued;
        let lease_end = (!beat.lease.is_zero()).then(|| beat.written_at + beat.lease);
        // A standby that has taken over by now may not have seen this heartbeat, and would not wait for its lease.
        if lease_end.is_some()
            && !matches!(self.examine_backup(&claim, known).await?, StoreFinding::Own { .. })
        {
            return Ok(StoreFinding::Undecided);
        }
        // Its own take-over ends the block only with the former owner's lease.
        let is_early = claim.block.is_some()
            && self.name == StoreName::Backup
            && is_leased_to_another(&self.store, beat.cluster.cluster_id).await?;
        let confirmed = StoreClaim {
            beats: Some((beat.id, beat_after(beat.id))),
            has_backup,
            has_standby: known.has_standby.unwrap_or(claim.has_standby),
            is_forced,
            lease_end,
            block: claim
                .block
                .clone()
                .filter(|_| is_early || lease_end.is_some_and(|end| now() >= end)),
            ..claim.clone()
        };
        self.replace(&claim, confirmed).await?;
        Ok(finding)
    }

    /// Determines who owns the storage, without changing anything. Also returns the heartbeat with this cluster's ID.
    pub(super) async fn examine(
        &mut self,
        claim: &StoreClaim,
        known: &KnownBackup,
    ) -> Result<(StoreFinding, Option<Heartbeat>)> {
        if let Some(block) = claim.lasting_block() {
            return Ok((StoreFinding::Blocked(block.clone()), None));
        }
        let me = self.meta.snapshot().cluster_id;
        let read = Heartbeat::read(&self.store, &self.name, me);
        let (finding, read) = tokio::join!(self.examine_backup(claim, known), read);
        let (finding, found) = match (finding?, read) {
            (finding @ StoreFinding::Own { .. }, Ok(Some(found))) => (finding, found),
            (_, Err(error @ StoreError::Unavailable(_))) => return Err(unavailable(error)),
            (_, Ok(None)) if self.is_unmounted().await? => {
                return Err(unavailable(
                    "the storage is empty, although it has had archives. Check that it is mounted",
                ));
            }
            // The key of an old heartbeat may have left the key file.
            (finding, _) => return Ok((finding, None)),
        };
        let reader = BeatReader {
            now: now(),
            origin: &self.options.origin,
            announced: claim.beats,
            uptime: self.started.elapsed(),
            first_read: self.first_read.map(|(number, at)| (number, at.elapsed())),
        };
        let first_read = self.first_read.take();
        let finding = match authorship(&reader, &found) {
            Authorship::Own => finding,
            Authorship::Undecided => {
                self.first_read = first_read.or(Some((found.id.number, Instant::now())));
                StoreFinding::Undecided
            }
            Authorship::Rival => self.copy_of(&found.cluster),
        };
        Ok((finding, Some(found)))
    }

    /// True if archive storage that has had this cluster's archives is now empty, and so probably unmounted. The real
    /// storage may have another cluster's heartbeat.
    async fn is_unmounted(&self) -> Result<bool> {
        let StoreName::Archives(url) = &self.name else { return Ok(false) };
        let has_had_one = archives_in(&self.meta.snapshot(), url).any(|archive| archive.is_begun);
        Ok(has_had_one && self.store.list("").await.map_err(unavailable)?.is_empty())
    }

    fn copy_of(&self, rival: &OtherCluster) -> StoreFinding {
        let advice = match self.name {
            StoreName::Backup => {
                "Stop it, or give it a backup.to of its own. If that cluster is gone, promote a standby or restore \
                 its backup. To discard that cluster's later changes instead, run `everspan cluster promote \
                 --accept-loss`"
            }
            StoreName::Archives(_) => "If it replaces that cluster, run `everspan cluster promote`",
        };
        let reason = format!(
            "this cluster's data is a copy, or went back in time: {rival} has written to the storage since. {advice}"
        );
        StoreFinding::Blocked(StoreBlock { cause: BlockCause::Copy, reason })
    }

    /// Determines the backup's owner from its manifests. Archive storage always counts as this cluster's here, since
    /// each archive names its owner in its own root object.
    async fn examine_backup(
        &self,
        claim: &StoreClaim,
        known: &KnownBackup,
    ) -> Result<StoreFinding> {
        if self.name != StoreName::Backup {
            return Ok(StoreFinding::Own { has_backup: false });
        }
        let (timeline, own) =
            (Timeline::new(self.store.clone()), StoreFinding::Own { has_backup: true });
        // Listings cost more than reads.
        if let Some(last) = known.last.as_deref()
            && let (Ok(Some(stored)), Ok(None)) = tokio::join!(
                timeline.try_manifest(last.number),
                timeline.try_manifest(last.number + 1)
            )
            && stored == *last
        {
            return Ok(own);
        }
        let snapshot = self.meta.snapshot().clone();
        let Some(owner) = BackupOwner::read(&self.store, self.options.interval).await? else {
            let has_backup = timeline.newest_number().await.map_err(unavailable)?.is_some();
            // A bucket that was emptied under a running cluster gets a new backup, unless a take-over could be hidden.
            // A directory may only be unmounted.
            let is_bucket = claim.url.contains("://") && !claim.url.starts_with("file:");
            let may_begin =
                is_bucket && known.last.is_some() && !claim.has_standby && self.lease().is_zero();
            return match has_backup || !claim.has_backup || may_begin {
                true => Ok(StoreFinding::Own { has_backup }),
                false => Err(unavailable(EMPTY_STORE)),
            };
        };
        let (newest, other) = (&owner.head.newest, owner.cluster());
        let writer =
            store_writer(snapshot.cluster_id, snapshot.role.writes(), newest, owner.head.number);
        let is_first_sight = claim.block.as_ref().is_none_or(|block| *block == unexamined_block());
        let finding = match writer {
            StoreWriter::This => own,
            StoreWriter::Successor => return Err(unavailable(format!("{other} has taken over"))),
            // After `everspan recover`, the duplicate is this cluster's past. Standbys must see that it is alive.
            StoreWriter::Duplicate if claim.is_forced => own,
            StoreWriter::Duplicate => self.copy_of(&other),
            StoreWriter::Other if known.is_unused && !claim.is_forced && is_first_sight => {
                let reason = format!(
                    "this cluster is empty, and the backup storage has the backup of another cluster: {other}. \
                     Check that the data directories are mounted. Otherwise restore that backup, set standby.of, \
                     or give this cluster a backup.to of its own"
                );
                StoreFinding::Blocked(StoreBlock { cause: BlockCause::Unused, reason })
            }
            StoreWriter::Other
                if claim.is_forced || known.is_starting || !owner.has_written_lately() =>
            {
                StoreFinding::Foreign
            }
            StoreWriter::Other => {
                // A mistyped URL must not stop a cluster with work of its own.
                let repeats_work = known.is_unused
                    || snapshot.shares_a_namespace(
                        &timeline.meta_rows(newest).await.map_err(unavailable)?,
                    );
                if !repeats_work || !owner.is_alive(&self.store).await? {
                    return Ok(StoreFinding::Foreign);
                }
                let reason = format!(
                    "the backup storage has the backup of another cluster, which was running beside this one: \
                     {other}. Give this cluster a backup.to of its own. If it replaces that one, run `everspan \
                     cluster promote`"
                );
                StoreFinding::Blocked(StoreBlock { cause: BlockCause::OtherOwner, reason })
            }
        };
        // This cluster's own take-over looks like a sign of the owner's life.
        Ok(if self.meta.snapshot().role == snapshot.role {
            finding
        } else {
            StoreFinding::Undecided
        })
    }
}
