//! Changes of concurrency limits, and their lookup for shards.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use everspan_proto::enums::TaskQueueType;
use everspan_types::{
    NamespaceId, Result, Time,
    concurrency::{
        ConcurrencyLimit, ConcurrencyLimits, ConcurrencyLookup, ConcurrencyScope,
        ConcurrencySource, ConcurrencyState, KnownLimits,
    },
    weight_thousandths,
};
use tokio::time::{Instant, timeout_at};

use super::MetaHandle;
use crate::{
    change::Change,
    queue_config::QueueName,
    state::{Snapshot, concurrency::ConcurrencyChange},
};

struct LatestSnapshot(Arc<ArcSwap<Snapshot>>);

impl ConcurrencySource for LatestSnapshot {
    fn of(&self, namespace: NamespaceId) -> KnownLimits {
        self.0.load().known_limits(namespace)
    }

    fn all(&self) -> Vec<Arc<ConcurrencyLimits>> {
        self.0.load().concurrency.values().cloned().collect()
    }

    fn fairness_weight(&self, namespace: NamespaceId, task_queue: &str, key: &str) -> Option<u32> {
        let kind = TaskQueueType::Activity as i32;
        let queue = QueueName { namespace, kind, name: task_queue.to_owned() };
        self.0.load().queue_configs.get(&queue)?.weights.get(key).copied().map(weight_thousandths)
    }
}

impl MetaHandle {
    /// Looks up concurrency limits in this node's latest snapshot.
    #[must_use]
    pub fn concurrency_lookup(&self) -> ConcurrencyLookup {
        ConcurrencyLookup::new(Arc::new(LatestSnapshot(self.snapshot.clone())))
    }

    /// Creates, changes or removes a concurrency limit.
    ///
    /// # Errors
    /// See [`crate::Meta::change_concurrency`].
    pub async fn change_concurrency(
        &self,
        id: NamespaceId,
        change: ConcurrencyChange,
    ) -> Result<()> {
        self.change(Change::ChangeConcurrency(id, Box::new(change))).await
    }

    /// Records that all shards have counted the work that was already running under a new concurrency limit, so that
    /// the limit takes effect: see [`crate::Meta::activate_concurrency_limit`].
    ///
    /// # Errors
    /// `UNAVAILABLE` if the metadata Raft group takes no changes now.
    pub async fn activate_concurrency_limit(&self, id: NamespaceId, number: u64) -> Result<()> {
        self.change(Change::ActivateConcurrencyLimit(id, number)).await
    }

    /// Recounts the running work under all concurrency limits after data loss: see
    /// [`crate::Meta::recount_concurrency`].
    ///
    /// # Errors
    /// `UNAVAILABLE` if the metadata Raft group takes no changes now.
    pub async fn recount_concurrency(&self, recovered_at: Option<Time>) -> Result<()> {
        self.change(Change::RecountConcurrency(recovered_at)).await
    }

    /// Waits up to `wait` until the shards have counted the work that was already running under the concurrency limit
    /// of `scope`, and returns that limit. `None` if there is no such limit.
    pub async fn counted_concurrency_limit(
        &self,
        id: NamespaceId,
        scope: &ConcurrencyScope,
        wait: Duration,
    ) -> Option<Arc<ConcurrencyLimit>> {
        let until = Instant::now() + wait;
        loop {
            let changed = self.changed();
            let limit = self.snapshot().concurrency_limit(id, scope).cloned()?;
            if limit.state == ConcurrencyState::Active || timeout_at(until, changed).await.is_err()
            {
                return Some(limit);
            }
        }
    }
}
