//! Runs the tasks that write ownership heartbeats to backup and archive storage, on the metadata leader.

use std::{sync::Arc, time::Duration};

use everspan_meta::{ClusterMode, LeaderRounds, Snapshot, StoreName};
use everspan_objects::ObjectStore;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::{
    context::{Context, RoundError},
    divergence::DIVERGED_EPOCH,
};
use crate::{
    ownership::{Keeper, KnownBackup, archives_in, drop_unused_claims, watch_lease},
    restore::has_workflows,
};

/// Interval between checks for leadership, and delay before the storage is read again while its owner is undecided.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn spawn(context: &Arc<Context>, tasks: &mut JoinSet<()>) {
    let options = &context.options;
    tasks.spawn(follow_settings(context.clone()));
    if let Some(store) = options.store.clone() {
        tasks.spawn(keep(context.clone(), StoreName::Backup, store));
        tasks.spawn(watch_lease(context.placement.meta.clone(), options.lease));
    }
    for store in options.archive_stores.clone() {
        tasks.spawn(keep(context.clone(), StoreName::Archives(store.url().to_owned()), store));
    }
}

/// Drops the cluster's recorded ownership of backup or archive storage that the settings no longer name. After a
/// rolling restart, the metadata leader's settings decide.
async fn follow_settings(context: Arc<Context>) {
    let (meta, own) = (&context.placement.meta, context.clone());
    let mut rounds = LeaderRounds::new(meta, CHECK_INTERVAL)
        .in_any_mode()
        .only_if(move |now| now.claims().any(|(name, claim)| !own.options.names(name, claim)));
    rounds.skip_pause();
    loop {
        rounds.wait().await;
        if drop_unused_claims(meta, &context.options).await.is_ok() {
            rounds.skip_pause();
        }
    }
}

async fn keep(context: Arc<Context>, name: StoreName, store: ObjectStore) {
    let meta = &context.placement.meta;
    let mut keeper = Keeper::new(meta.clone(), context.options.clone(), name.clone(), store);
    let (own, own_name) = (context.clone(), name.clone());
    let mut rounds = LeaderRounds::new(meta, CHECK_INTERVAL)
        .in_any_mode()
        .only_if(move |now| writes_to(&own, now, &own_name));
    rounds.skip_pause();
    loop {
        rounds.wait().await;
        let (began, is_due) = (Instant::now(), meta.has_heartbeats());
        let known = match name {
            StoreName::Backup if is_due => Some(known_backup(&context).await),
            StoreName::Archives(_) if is_due => {
                is_backup_checked(&context).then(KnownBackup::default)
            }
            _ => None,
        };
        if let Some(known) = known
            && Box::pin(keeper.beat(&known)).await
        {
            sleep_until(began + keeper.period()).await;
            rounds.skip_pause();
        }
    }
}

fn writes_to(context: &Context, snapshot: &Snapshot, name: &StoreName) -> bool {
    let is_blocked = snapshot.claim(name).is_some_and(|claim| claim.lasting_block().is_some());
    match name {
        _ if is_blocked => false,
        StoreName::Backup => context.writing_role().is_some(),
        StoreName::Archives(url) => {
            snapshot.mode() == ClusterMode::Primary && archives_in(snapshot, url).next().is_some()
        }
    }
}

/// False until the backup coordinator has compared the shards' logs with the backup storage, or has failed to. Clusters
/// of earlier releases write no ownership heartbeats, so only that comparison detects a clone of such a cluster.
fn is_backup_checked(context: &Context) -> bool {
    let view = context.view.lock().clone();
    let snapshot = context.placement.meta.snapshot();
    let has_diverged = snapshot.role.writes().is_some_and(|writes| writes.epoch == DIVERGED_EPOCH);
    match &context.options.store {
        None => true,
        Some(_) if has_diverged => {
            snapshot.claim(&StoreName::Backup).is_some_and(|claim| claim.is_forced)
        }
        Some(_) => {
            view.is_continued
                || view.blocked.is_some()
                || matches!(view.round_error, Some(RoundError::Store(_)))
        }
    }
}

async fn known_backup(context: &Context) -> KnownBackup {
    let view = context.view.lock().clone();
    let has_standby = *context.has_standby.lock();
    let snapshot = context.placement.meta.snapshot().clone();
    let is_unused = !snapshot.has_stored_role()
        && snapshot.restore.is_none()
        && has_workflows(&context.placement).await == Ok(false);
    KnownBackup {
        last: view.last,
        is_continued: view.is_continued,
        has_standby,
        is_unused,
        is_starting: false,
    }
}
