//! Ends a resume at a rate once its backlog is gone.
//!
//! An empty queue does not show that. Activities in their retry backoff join it later, and so does work that another
//! pause holds. So the queue must stay empty for longer than the default maximum backoff.

use std::{collections::HashMap, time::Duration};

use everspan_clock::now;
use everspan_meta::{
    ConcurrencyAction, ConcurrencyChange, LeaderRounds, MetaHandle, PauseAction, Snapshot,
};
use everspan_shard::Shards;
use everspan_types::{
    Limits, NamespaceId, Time,
    concurrency::{ConcurrencyLimit, ConcurrencyLimits, ConcurrencyState},
    wire::Tagged,
};
use futures::future::join_all;
use tracing::debug;

const INTERVAL: Duration = Duration::from_secs(1);

/// How long a queue must stay empty: two minutes by default.
pub(crate) fn quiet_period(limits: &Limits) -> Duration {
    limits.unpolled_task_wait_max * 4
}

/// Runs while this node leads the meta group. Never returns.
pub(crate) async fn finish(meta: MetaHandle, shards: Shards, quiet_period: Duration) {
    let mut rounds =
        LeaderRounds::new(&meta, INTERVAL).only_if(|now| resuming(now).next().is_some());
    // By namespace and by the revision of the limit.
    let mut empty_since: HashMap<(NamespaceId, u64), Time> = HashMap::new();
    loop {
        if !rounds.tick().await {
            empty_since.clear();
            continue;
        }
        let limits: Vec<_> =
            resuming(&meta.snapshot()).map(|(id, limit)| (id, limit.clone())).collect();
        let totals = limits.iter().map(|(id, limit)| shards.busiest_gates(*id, limit.number, 0));
        let totals = join_all(totals.collect::<Vec<_>>()).await;
        let before = std::mem::take(&mut empty_since);
        for ((namespace, limit), totals) in limits.into_iter().zip(totals) {
            if !totals.is_ok_and(|totals| totals.waiter_count == 0) {
                continue;
            }
            let key = (namespace, limit.revision);
            let since = before.get(&key).copied().unwrap_or_else(now);
            empty_since.insert(key, since);
            if now().since(since) < quiet_period {
                continue;
            }
            let action = ConcurrencyAction::Pause(PauseAction::FinishResume, Tagged(()));
            let change = ConcurrencyChange::new(now(), limit.scope, action);
            if let Err(error) = meta.change_concurrency(namespace, change).await {
                debug!(%error, "cannot end the rate of resumed work now");
            }
        }
    }
}

/// The limits whose backlog is being released, and can be counted.
fn resuming(snapshot: &Snapshot) -> impl Iterator<Item = (NamespaceId, &ConcurrencyLimit)> {
    snapshot.concurrency.values().flat_map(|all| {
        all.limits
            .values()
            .filter(|limit| may_finish(all, limit))
            .map(|limit| (all.namespace, &**limit))
    })
}

fn may_finish(all: &ConcurrencyLimits, limit: &ConcurrencyLimit) -> bool {
    let is_held =
        all.limits.values().any(|other| other.is_paused() && other.scope.may_overlap(&limit.scope));
    limit.pause.is_some() && limit.state == ConcurrencyState::Active && !is_held
}
