//! Changes of ownership claims that come from an operator, new settings or an expired lease, and not from a heartbeat.

use std::time::Duration;

use everspan_clock::now;
use everspan_meta::{
    BeatId, BlockCause, LeaderRounds, MetaHandle, StoreBlock, StoreClaim, StoreName,
};
use everspan_objects::{ObjectStore, StoreOptions};
use everspan_types::{Error, Result, Time};
use tokio::time::sleep;
use tracing::{error, info, warn};
use uuid::Uuid;

use super::heartbeat::Heartbeat;
use crate::options::ContinuousOptions;

/// Maximum attempts to update a claim (the cluster's record of owning a storage location), which the heartbeat task may
/// update concurrently.
const CONFLICTS_MAX: usize = 8;
/// Time between two checks of whether the primary's lease on the backup storage has expired.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How many heartbeat numbers a new owner skips, to get ahead of a clone that is still writing.
const BEATS_SKIPPED: u64 = 1_000;
/// How many heartbeat periods a cluster watches its former backup storage for another writer, before it records there
/// that its backup has moved or ended.
const FAREWELL_PERIODS: u32 = 2;
/// Upper bound of the random offset that is added to the time of a takeover, in nanoseconds.
const JITTER_NANOS: u32 = 10_000_000;

pub(super) fn beat_after(last: BeatId) -> BeatId {
    BeatId { number: last.number + 1, token: Uuid::new_v4() }
}

/// Builds the reason to reject writes for a cluster that cannot tell whether it is still the primary.
pub(super) fn unconfirmed_block(why: &str) -> StoreBlock {
    let reason = format!(
        "{why}, so a standby may have taken over. The cluster serves again once the backup storage shows that none \
         has. If you know that, `everspan cluster promote --without-fencing` lets it serve now"
    );
    StoreBlock { cause: BlockCause::Unconfirmed, reason }
}

/// Builds the reason to reject writes for a new cluster that could not yet read who owns its backup storage. The
/// cluster may be a former primary that has lost its disks.
pub(super) fn unexamined_block() -> StoreBlock {
    let reason = "this cluster is new, and its storage has not shown yet whether another cluster owns it. If you \
        know that none does, `everspan cluster promote --without-fencing` lets it serve now";
    StoreBlock { cause: BlockCause::Unused, reason: reason.into() }
}

/// Replaces the cluster's ownership record for a storage location, `before`, with `after`. Logs if this makes the
/// cluster start or stop rejecting writes.
pub(super) async fn set_claim(
    meta: &MetaHandle,
    name: &StoreName,
    before: Option<StoreClaim>,
    after: Option<StoreClaim>,
) -> Result<()> {
    if before == after {
        return Ok(());
    }
    let block = |claim: &Option<StoreClaim>| claim.as_ref()?.block.clone();
    let (was, is) = (block(&before), block(&after));
    meta.set_claim(name, before, after).await?;
    match is {
        _ if was == is || *name != StoreName::Backup => {}
        Some(StoreBlock { reason, .. }) => {
            error!(reason, "the cluster is blocked, and accepts no changes")
        }
        None => info!("the cluster is no longer blocked"),
    }
    Ok(())
}

/// Applies `change` to the cluster's current ownership record for a storage location, and retries after concurrent
/// updates.
pub(super) async fn update_claim(
    meta: &MetaHandle,
    name: &StoreName,
    change: impl Fn(Option<StoreClaim>) -> Option<StoreClaim>,
) -> Result<()> {
    let mut attempts = 0;
    while meta.has_heartbeats() {
        attempts += 1;
        let before = meta.snapshot().claim(name).cloned();
        match set_claim(meta, name, before.clone(), change(before)).await {
            Err(Error::FailedPrecondition(_)) if attempts < CONFLICTS_MAX => {
                meta.catch_up().await?
            }
            changed => return changed,
        }
    }
    Ok(())
}

/// Makes this cluster the owner of a backup or archive storage location, and lifts any block that the location put on
/// the cluster. Any other cluster with the same ID then counts as a clone of this one.
///
/// # Errors
/// `UNAVAILABLE` if the storage or a majority of nodes is unreachable.
pub async fn reclaim(meta: &MetaHandle, name: &StoreName, store: &ObjectStore) -> Result<()> {
    let me = meta.snapshot().cluster_id;
    let found = Heartbeat::read(store, name, me).await;
    let found = found.map_err(|error| Error::unavailable(error.to_string()))?;
    let found = found.map_or(0, |found| found.id.number);
    let renew = |claim: Option<StoreClaim>| {
        let StoreClaim { url, endpoint, beats, .. } = claim?;
        let number = found.max(beats.map_or(0, |(_, next)| next.number)) + BEATS_SKIPPED;
        let last = BeatId { number, token: Uuid::nil() };
        Some(StoreClaim {
            url,
            endpoint,
            beats: Some((last, beat_after(last))),
            ..StoreClaim::default()
        })
    };
    update_claim(meta, name, renew).await
}

/// Lets the cluster serve requests although the backup storage cannot confirm its ownership, or names another owner.
pub(crate) async fn force_claim(meta: &MetaHandle, options: &ContinuousOptions) -> Result<()> {
    let force = |claim: Option<StoreClaim>| {
        let claim = claim.or_else(|| options.new_claim(&StoreName::Backup))?;
        let block = claim.lasting_block().filter(|_| !claim.is_recovered()).cloned();
        // The store that a standby has followed may only be unmounted.
        let has_backup =
            claim.has_backup || meta.snapshot().mode() == everspan_meta::ClusterMode::Standby;
        Some(StoreClaim { has_backup, is_forced: true, lease_end: None, block, ..claim })
    };
    update_claim(meta, &StoreName::Backup, force).await
}

/// Makes the cluster reject writes until it owns the backup storage.
pub(crate) async fn block_until_taken(
    meta: &MetaHandle,
    options: &ContinuousOptions,
) -> Result<()> {
    let reason = "its promotion waits for the former owner's lease, or has failed. Unless another cluster has become \
                  the primary, repeat `everspan cluster promote`";
    let block = |claim: Option<StoreClaim>| {
        let mut claim = claim.or_else(|| options.new_claim(&StoreName::Backup))?;
        claim.block.get_or_insert_with(|| StoreBlock {
            cause: BlockCause::Unconfirmed,
            reason: reason.into(),
        });
        Some(claim)
    };
    update_claim(meta, &StoreName::Backup, block).await
}

/// Makes the cluster reject writes until the backup storage shows that no other cluster has taken over.
pub(crate) async fn block_for_successor(
    meta: &MetaHandle,
    options: &ContinuousOptions,
) -> Result<()> {
    let block = |claim: Option<StoreClaim>| {
        let claim = claim.or_else(|| options.new_claim(&StoreName::Backup))?;
        let stopped = unconfirmed_block("the promotion of another cluster has stopped this one");
        Some(StoreClaim { block: claim.lasting_block().cloned().or(Some(stopped)), ..claim })
    };
    update_claim(meta, &StoreName::Backup, block).await
}

/// Makes a cluster reject writes after `everspan recover`, so that an operator can still promote a standby or a
/// restored cluster instead.
pub(super) async fn block_recovered(meta: &MetaHandle, options: &ContinuousOptions) -> Result<()> {
    let reason = "this cluster is recovered, and its backup may have work that it lacks. To keep that work, \
        promote a standby or restore the backup. To continue with this cluster, run `everspan cluster promote`. If \
        the backup storage is gone and no standby was promoted, add --without-fencing";
    let block = |claim: Option<StoreClaim>| {
        let claim = claim.or_else(|| options.new_claim(&StoreName::Backup))?;
        let recovered = StoreBlock { cause: BlockCause::Recovered, reason: reason.into() };
        let block = claim.lasting_block().cloned().or(Some(recovered));
        Some(StoreClaim { block, is_forced: true, ..claim })
    };
    update_claim(meta, &StoreName::Backup, block).await
}

/// Chooses and records the timestamp of a standby's next takeover. A random offset makes it differ from a clone's, even
/// if both clocks are behind `newest`.
pub(crate) async fn announce_take_over(
    meta: &MetaHandle,
    options: &ContinuousOptions,
    newest: Time,
) -> Result<()> {
    let jitter = Duration::from_nanos((Uuid::new_v4().as_fields().0 % JITTER_NANOS).into());
    let take_over_at = Some(now().max(newest) + jitter);
    let announce = |claim: Option<StoreClaim>| {
        Some(StoreClaim {
            take_over_at,
            ..claim.or_else(|| options.new_claim(&StoreName::Backup))?
        })
    };
    update_claim(meta, &StoreName::Backup, announce).await
}

/// Records that this cluster will have a standby: it is about to accept a switchover, after which the old primary
/// follows it.
pub(crate) async fn expect_standby(meta: &MetaHandle, options: &ContinuousOptions) -> Result<()> {
    let expect = |claim: Option<StoreClaim>| {
        Some(StoreClaim {
            has_standby: true,
            ..claim.or_else(|| options.new_claim(&StoreName::Backup))?
        })
    };
    update_claim(meta, &StoreName::Backup, expect).await
}

/// Applies this node's `lease` setting to the cluster's ownership record for the backup storage. If the lease has
/// expired, the returned record makes the cluster reject writes.
pub(super) fn with_lease(mut claim: StoreClaim, lease: Duration) -> StoreClaim {
    // An operator's order lifts the lease only until the store takes a heartbeat.
    let is_limited = !lease.is_zero() && (!claim.is_forced || claim.lease_end.is_some());
    claim.lease_end = is_limited.then(|| claim.lease_end.unwrap_or_else(|| now() + lease));
    if claim.block.is_none() && claim.lease_end.is_some_and(|end| now() >= end) {
        claim.block =
            Some(unconfirmed_block("the backup storage has not renewed this cluster's lease"));
    }
    claim
}

/// Makes the cluster reject writes when its lease on the backup storage expires, even while a request to the storage
/// hangs. Never returns.
pub(crate) async fn watch_lease(meta: MetaHandle, lease: Duration) {
    let mut rounds =
        LeaderRounds::new(&meta, LEASE_CHECK_INTERVAL).in_any_mode().only_if(move |now| {
            !lease.is_zero()
                || now.claim(&StoreName::Backup).is_some_and(|claim| claim.lease_end.is_some())
        });
    rounds.skip_pause();
    loop {
        rounds.wait().await;
        let claim = meta.snapshot().claim(&StoreName::Backup).cloned();
        if meta.snapshot().role.is_primary() {
            let after = claim.clone().map(|claim| with_lease(claim, lease));
            // The next check tries again.
            let _ = set_claim(&meta, &StoreName::Backup, claim, after).await;
        }
    }
}

/// Drops the cluster's ownership records for backup or archive storage that is no longer configured.
pub(crate) async fn drop_unused_claims(
    meta: &MetaHandle,
    options: &ContinuousOptions,
) -> Result<()> {
    let snapshot = meta.snapshot().clone();
    let unused: Vec<_> =
        snapshot.claims().filter(|(name, claim)| !options.names(name, claim)).collect();
    for (name, claim) in unused {
        set_claim(meta, name, Some(claim.clone()), None).await?;
        if claim.has_backup && claim.lasting_block().is_none() && snapshot.role.is_primary() {
            let (claim, options, me) = (claim.clone(), options.clone(), snapshot.cluster_id);
            tokio::spawn(async move {
                if let Err(error) = leave(&claim, &options, me).await
                    && claim.has_standby
                {
                    warn!(
                        store = claim.url,
                        error,
                        "cannot tell the standbys of the previous backup storage that the backup has moved"
                    );
                }
            });
        }
    }
    Ok(())
}

/// Writes a final heartbeat to former backup storage, which tells its standbys that the backup has moved or ended.
async fn leave(claim: &StoreClaim, options: &ContinuousOptions, me: Uuid) -> Result<(), String> {
    // With another endpoint, the URL names a stranger's bucket.
    if claim.endpoint != options.store_options.server() {
        return Err("the configured storage endpoint has changed".into());
    }
    let access = StoreOptions {
        allows_unencrypted: true,
        creates_directory: false,
        ..options.store_options.clone()
    };
    let left = async {
        let store = ObjectStore::open(&claim.url, &access)?;
        let read = || Heartbeat::read(&store, &StoreName::Backup, me);
        let is_own =
            |found: &Heartbeat| claim.beats.is_some_and(|(a, b)| [a, b].contains(&found.id));
        let Some(last) = read().await?.filter(is_own) else { return Ok(()) };
        // This may be a fresh copy of a living cluster, or the same store by another URL.
        sleep((last.period * FAREWELL_PERIODS).saturating_sub(now().since(last.written_at))).await;
        if read().await?.as_ref() != Some(&last) {
            return Ok(());
        }
        Heartbeat { has_left: true, ..last }.write(&store, &StoreName::Backup).await
    };
    left.await.map_err(|error| error.to_string())
}
