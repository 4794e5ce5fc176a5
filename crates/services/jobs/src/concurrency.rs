//! Follows changes of concurrency limits. Each node notifies its shards of them. The metadata leader activates a new
//! limit once all shards have counted their runs for it, and resumes limits that an interrupted import left paused.

use std::{collections::BTreeMap, time::Duration};

use everspan_meta::{ConcurrencyAction, ConcurrencyChange, LeaderRounds, MetaHandle};
use everspan_shard::Shards;
use everspan_types::{
    NamespaceId, Result,
    concurrency::{ConcurrencyLimits, ConcurrencyState, HOLD_LEASE},
};
use futures::future::join_all;
use tracing::{debug, info};

/// The first interval between two requests to the shards. It doubles while no limit changes.
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Notifies the node's shards of each change. Never returns.
pub(crate) async fn notify_shards(meta: MetaHandle, shards: Shards) {
    let mut before = BTreeMap::new();
    loop {
        // Subscribe before reading, so that no change is missed.
        let changed = meta.changed();
        let now = revisions(&meta);
        if now != before {
            shards.on_concurrency_changed();
            before = now;
        }
        changed.await;
    }
}

fn revisions(meta: &MetaHandle) -> BTreeMap<NamespaceId, u64> {
    meta.snapshot().concurrency.values().map(|limits| (limits.namespace, limits.revision)).collect()
}

/// Activates new limits while this node leads the meta group. Never returns.
pub(crate) async fn activate_limits(meta: MetaHandle, shards: Shards) {
    let mut rounds = LeaderRounds::new(&meta, INTERVAL_MIN)
        .slowing_to(INTERVAL_MAX)
        .on_changes()
        .only_if(|now| {
            now.concurrency.values().any(|limits| inactive_limit_numbers(limits).next().is_some())
        });
    rounds.skip_pause();
    loop {
        rounds.wait().await;
        let mut all: Vec<_> = meta.snapshot().concurrency.values().cloned().collect();
        all.retain(|limits| inactive_limit_numbers(limits).next().is_some());
        let activations = all.iter().map(|limits| activate_counted(&meta, &shards, limits));
        for error in join_all(activations).await.into_iter().filter_map(Result::err) {
            debug!(%error, "a new concurrency limit cannot be activated now");
        }
    }
}

/// Removes the holds that no import renews. The meta group's leader does that. Never returns.
pub(crate) async fn expire_holds(meta: MetaHandle) {
    loop {
        let changed = meta.changed();
        if !meta.snapshot().concurrency.values().any(|limits| limits.is_held()) {
            changed.await;
            continue;
        }
        tokio::time::sleep(INTERVAL_MAX).await;
        if !meta.leads() || !meta.snapshot().mode().takes_changes() {
            continue;
        }
        let all: Vec<_> = meta.snapshot().concurrency.values().cloned().collect();
        let now = everspan_clock::now();
        for limits in all {
            for limit in limits.limits.values() {
                if !limit.is_hold() || now.since(limit.time) < HOLD_LEASE {
                    continue;
                }
                let change =
                    ConcurrencyChange::new(now, limit.scope.clone(), ConcurrencyAction::Remove);
                if let Err(error) = meta.change_concurrency(limits.namespace, change).await {
                    debug!(%error, "cannot lift an import's pause of concurrency limits now");
                }
            }
        }
    }
}

/// The numbers of the limits that are not active yet.
fn inactive_limit_numbers(limits: &ConcurrencyLimits) -> impl Iterator<Item = u64> {
    let counting = limits.limits.values().filter(|limit| limit.state == ConcurrencyState::Counting);
    counting.map(|limit| limit.number)
}

async fn activate_counted(
    meta: &MetaHandle,
    shards: &Shards,
    limits: &ConcurrencyLimits,
) -> Result<()> {
    let namespace = limits.namespace;
    let counted = shards.counted_limits(namespace).await?;
    for number in
        inactive_limit_numbers(limits).filter(|number| *number <= counted).collect::<Vec<_>>()
    {
        meta.activate_concurrency_limit(namespace, number).await?;
        info!(%namespace, number, "a new concurrency limit is active");
    }
    Ok(())
}
