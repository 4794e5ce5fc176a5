//! Checks that a store's owner has stopped writing heartbeats before another cluster takes the store over.
//!
//! The check watches heartbeats for at least 6 seconds, and covers only the locations in the promoted cluster's
//! settings.

use std::time::Duration;

use everspan_clock::now;
use everspan_meta::{OtherCluster, StoreName};
use everspan_objects::{ObjectStore, StoreError};
use everspan_types::{Error, Result, Time};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::heartbeat::{HEARTBEATS, Heartbeat, SLACK, silence_max};
use crate::{
    restore_points::{RestorePointError, Timeline},
    store_head::{StoreHead, cluster_of, list_head},
};

/// Delay between two reads of the heartbeat object of the cluster that owns a storage location.
const HEARTBEAT_POLL_INTERVAL: Duration = Duration::from_millis(400);
/// Upper limit for the assumed interval between the writes of a cluster that owns the backup storage, but writes no
/// heartbeats.
const PERIOD_MAX: Duration = Duration::from_secs(15);

/// When a storage's owner last wrote to it, and how often it writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SignOfLife {
    at: Time,
    period: Duration,
}

impl SignOfLife {
    /// How much longer the cluster that owns the storage must stay silent to count as stopped.
    fn time_left(self) -> Duration {
        let silence = silence_max(self.period);
        silence.saturating_sub(now().since(self.at))
    }

    /// Polls the storage with `read`. Returns true as soon as the owning cluster writes to it again, or false once that
    /// cluster has been silent long enough to count as stopped.
    async fn is_renewed<F: Future<Output = Result<Self>>>(
        self,
        read: impl Fn() -> F,
    ) -> Result<bool> {
        // An old time may only come from a wrong clock.
        let until = Instant::now() + self.time_left().max(self.period * 5 / 4);
        let mut read_at = Instant::now();
        while read_at < until {
            sleep(HEARTBEAT_POLL_INTERVAL).await;
            read_at = Instant::now();
            if read().await? != self {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn failure(error: impl Into<RestorePointError>) -> Error {
    match error.into() {
        RestorePointError::Store(StoreError::Invalid(what)) => Error::invalid(what),
        other => Error::unavailable(format!("the storage does not respond: {other}")),
    }
}

/// Why a cluster may not take over a storage location or the primary role.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum GuardError {
    /// `FAILED_PRECONDITION`: a check failed, but `--accept-loss` would skip it.
    #[error("{0}")]
    Overridable(String),
    #[error(transparent)]
    Other(#[from] Error),
}

impl From<GuardError> for Error {
    fn from(error: GuardError) -> Self {
        match error {
            GuardError::Overridable(text) => Self::FailedPrecondition(text),
            GuardError::Other(error) => error,
        }
    }
}

/// Builds the error for a `command` that would take over `what` (a backup or archives) from a cluster `owner` that is
/// still running. `instead` tells the operator what to do instead.
#[must_use]
pub fn alive_refusal(owner: &OtherCluster, what: &str, instead: &str, command: &str) -> GuardError {
    GuardError::Overridable(format!(
        "{owner} writes {what}, and seems to be alive. {instead}. To skip this check and replace it, losing what \
         it has not uploaded yet, run `everspan {command} --accept-loss`"
    ))
}

/// The cluster that wrote a backup's newest manifest.
#[derive(Clone, Debug)]
pub(crate) struct BackupOwner {
    pub(crate) head: StoreHead,
    /// The owning cluster's last heartbeat in the backup storage. `None` if release 0.4.0 wrote it.
    pub(crate) heartbeat: Option<Heartbeat>,
    /// This node's `backup.interval_ms`.
    interval: Duration,
}

impl BackupOwner {
    /// Reads who owns the backup. Returns `None` if the storage has no readable manifest.
    pub(crate) async fn read(store: &ObjectStore, interval: Duration) -> Result<Option<Self>> {
        match list_head(&Timeline::new(store.clone())).await {
            Ok(Some(head)) => Self::of(store, head, interval).await.map(Some),
            Ok(None) | Err(RestorePointError::NoRestorePoint { .. }) => Ok(None),
            Err(error) => Err(failure(error)),
        }
    }

    pub(crate) async fn of(
        store: &ObjectStore,
        head: StoreHead,
        interval: Duration,
    ) -> Result<Self> {
        let read = Heartbeat::read(store, &StoreName::Backup, head.newest.writer.cluster_id).await;
        Ok(Self { heartbeat: read.map_err(failure)?, head, interval })
    }

    pub(crate) fn cluster(&self) -> OtherCluster {
        // The node that wrote the manifest may be gone.
        let newest = &self.head.newest;
        let later = self.heartbeat.as_ref().filter(|beat| beat.written_at > newest.taken_at);
        later.map_or_else(|| cluster_of(&newest.writer), |beat| beat.cluster.clone())
    }

    fn sign_of_life(&self) -> SignOfLife {
        let at = self.head.newest.taken_at;
        match &self.heartbeat {
            Some(beat) => SignOfLife { at: at.max(beat.written_at), period: beat.period },
            None => SignOfLife { at, period: self.interval.min(PERIOD_MAX) },
        }
    }

    pub(crate) fn last_wrote_at(&self) -> Time {
        self.sign_of_life().at
    }

    /// True if the cluster that wrote this backup has moved its backup to other storage, or disabled it.
    pub(crate) fn has_left(&self) -> bool {
        self.heartbeat.as_ref().is_some_and(|beat| beat.has_left)
    }

    /// The owning cluster, unless a lease stops it once it loses the storage.
    pub(crate) fn unleased(&self) -> Option<OtherCluster> {
        self.heartbeat.as_ref().is_none_or(|beat| beat.lease.is_zero()).then(|| self.cluster())
    }

    /// True if the cluster that owns the backup is running, or stopped only in the last few seconds.
    pub(crate) fn has_written_lately(&self) -> bool {
        !self.sign_of_life().time_left().is_zero()
    }

    /// Watches the storage to see whether the cluster that owns the backup still writes to it. Takes up to two of its
    /// heartbeat periods plus two seconds.
    pub(crate) async fn is_alive(&self, store: &ObjectStore) -> Result<bool> {
        let read = || async {
            let owner = Self::read(store, self.interval).await?;
            Ok(owner.map(|owner| owner.sign_of_life()).unwrap_or_default())
        };
        self.sign_of_life().is_renewed(read).await
    }
}

/// Returns the cluster with the ID `owner`, if it is still writing heartbeats to this archive storage.
///
/// # Errors
/// `UNAVAILABLE` if the storage does not respond.
pub async fn living_archive_owner(
    store: &ObjectStore,
    owner: Uuid,
) -> Result<Option<OtherCluster>> {
    let name = StoreName::Archives(store.url().to_owned());
    let read = || async { Heartbeat::read(store, &name, owner).await.map_err(failure) };
    let sign = |beat: &Heartbeat| SignOfLife { at: beat.written_at, period: beat.period };
    let Some(first) = read().await? else { return Ok(None) };
    let again = || async { Ok(read().await?.as_ref().map(sign).unwrap_or_default()) };
    Ok(sign(&first).is_renewed(again).await?.then_some(first.cluster))
}

/// Checks that `primary` writes to none of these archive stores. A store that fails or hangs passes, since it may have
/// been lost with the primary's site.
pub(crate) async fn check_archives_are_silent(
    stores: &[ObjectStore],
    primary: Uuid,
) -> Result<(), GuardError> {
    let watches: Vec<_> = stores
        .iter()
        .map(|store| timeout(PERIOD_MAX, living_archive_owner(store, primary)))
        .collect();
    let Some(owner) = join_all(watches).await.into_iter().find_map(|seen| seen.ok()?.ok()?) else {
        return Ok(());
    };
    Err(alive_refusal(
        &owner,
        "its archives",
        "Stop it, or fix its backup and switch over",
        "cluster promote",
    ))
}

/// True if the cluster with this ID is still writing its backup. False if the storage fails or hangs.
pub async fn is_writing_backup(store: &ObjectStore, cluster_id: Uuid, interval: Duration) -> bool {
    let watch = async {
        let owner = BackupOwner::read(store, interval).await.ok()??;
        let may_write = owner.cluster().cluster_id == cluster_id && owner.has_written_lately();
        Some(may_write && owner.is_alive(store).await.ok()?)
    };
    timeout(PERIOD_MAX, watch).await == Ok(Some(true))
}

/// How long the former `owner` of the backup storage may still accept writes under its lease. Call this after the
/// takeover manifest is written: an owner renews its lease only if it finds no takeover after writing its heartbeat.
pub(crate) async fn lease_left(store: &ObjectStore, owner: Uuid) -> Result<Duration> {
    let beat = match Heartbeat::read(store, &StoreName::Backup, owner).await {
        // Only an operator who accepts a loss gets here without the key.
        Err(StoreError::Invalid(_)) => None,
        read => read.map_err(failure)?,
    };
    let leased = beat.filter(|beat| !beat.lease.is_zero());
    // A clock that is ahead must not make the wait longer than the lease.
    let left = |beat: Heartbeat| (beat.lease + SLACK).saturating_sub(now().since(beat.written_at));
    Ok(leased.map(left).unwrap_or_default())
}

/// True while a cluster other than `me` may still accept writes under its lease.
pub(super) async fn is_leased_to_another(store: &ObjectStore, me: Uuid) -> Result<bool> {
    let names = store.list(HEARTBEATS).await.map_err(failure)?;
    let owners: Vec<Uuid> =
        names.iter().filter_map(|name| name.rsplit('/').next()?.parse().ok()).collect();
    for owner in owners {
        if owner != me && !lease_left(store, owner).await?.is_zero() {
            return Ok(true);
        }
    }
    Ok(false)
}
