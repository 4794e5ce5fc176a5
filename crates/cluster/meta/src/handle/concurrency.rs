//! Changes of concurrency limits, and their lookup for shards.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use everspan_proto::enums::TaskQueueType;
use everspan_types::{
    Error, NamespaceId, Result, Time,
    concurrency::{
        ConcurrencyLimit, ConcurrencyLimits, ConcurrencyLookup, ConcurrencyScope,
        ConcurrencySource, ConcurrencyState, KnownLimits, RATES_UNSUPPORTED,
        SEVERAL_RATES_UNSUPPORTED,
    },
    weight_thousandths, wire,
};
use tokio::time::{Instant, timeout_at};

use super::MetaHandle;
use crate::{
    change::Change,
    queue_config::QueueName,
    state::{
        Snapshot,
        concurrency::{ConcurrencyAction, ConcurrencyChange},
    },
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

    pub(super) fn check_concurrency_limits(&self) -> Result<()> {
        if self.protocol() < wire::CONCURRENCY_LIMITS {
            let what = "a node of this cluster runs a release without concurrency limits";
            return Err(Error::Unimplemented(what.into()));
        }
        Ok(())
    }

    /// True if all nodes support concurrency limits that restrict the start rate, keep only the newest waiting run, or
    /// apply to an activity type.
    #[must_use]
    pub fn supports_rate_limits(&self) -> bool {
        self.protocol() >= wire::RATE_LIMITS.max(wire::DEBOUNCE)
    }

    /// True if all nodes support concurrency limits with several start rates, or with start rates for individual keys.
    #[must_use]
    pub fn supports_several_rates(&self) -> bool {
        self.protocol() >= wire::SEVERAL_RATES
    }

    /// Creates, changes or removes a concurrency limit. All nodes must support the protocol version
    /// [`wire::CONCURRENCY_LIMITS`].
    ///
    /// # Errors
    /// See [`crate::Meta::change_concurrency`]; `UNIMPLEMENTED` while a node does not support such limits.
    pub async fn change_concurrency(
        &self,
        id: NamespaceId,
        change: ConcurrencyChange,
    ) -> Result<()> {
        self.check_concurrency_limits()?;
        let needs_rate_limits = change.scope.activity_type().is_some()
            || matches!(change.action, ConcurrencyAction::Configure { .. });
        if needs_rate_limits && !self.supports_rate_limits() {
            return Err(Error::Unimplemented(RATES_UNSUPPORTED.into()));
        }
        if matches!(change.action, ConcurrencyAction::Change(_)) && !self.supports_several_rates() {
            return Err(Error::Unimplemented(SEVERAL_RATES_UNSUPPORTED.into()));
        }
        if matches!(change.action, ConcurrencyAction::Pause(..)) {
            self.check_supported(wire::PAUSES, "pausing work")?;
        }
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
    /// `UNAVAILABLE` if the metadata Raft group takes no changes now; `UNIMPLEMENTED` while a node does not support
    /// limits.
    pub async fn recount_concurrency(&self, recovered_at: Option<Time>) -> Result<()> {
        self.check_concurrency_limits()?;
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
