//! Eager activities: a worker gets them with the response to its workflow task, without a poll.
//!
//! An eager activity skips its task queue, and with it the queue's rate limit. So while the queue has a limit, its
//! activities wait there like all others.
//!
//! A standalone activity is eager unless it has a start delay, its queue has a limit or a current version, or a rule
//! pauses it. A repeated start gets the same task again.

use std::{collections::HashMap, time::Instant};

use everspan_broker::{POLLER_TTL, QueueConfigs};
use everspan_types::{QueueKey, TaskKind};
use parking_lot::RwLock;

use super::{Frontend, MetaQueueConfigs};

/// Task queues for which a worker set a rate limit in a poll through this node. Kept for as long as a queue
/// remembers its pollers.
#[derive(Debug, Default)]
pub(crate) struct StatedLimits {
    recorded: RwLock<HashMap<QueueKey, Instant>>,
}

impl StatedLimits {
    fn record(&self, queue: &QueueKey, now: Instant) {
        let is_new = |recorded: &Instant| now.duration_since(*recorded) < POLLER_TTL / 10;
        let recorded = self.recorded.read();
        if recorded.get(queue).is_some_and(is_new) {
            return;
        }
        drop(recorded);
        let mut recorded = self.recorded.write();
        recorded.retain(|_, at| now.duration_since(*at) < POLLER_TTL);
        recorded.insert(queue.clone(), now);
    }

    fn has(&self, queue: &QueueKey, now: Instant) -> bool {
        let recorded = self.recorded.read();
        recorded.get(queue).is_some_and(|at| now.duration_since(*at) < POLLER_TTL)
    }
}

impl Frontend {
    /// True if a rate is below the maximum of all task queues, so that it limits something.
    fn is_limit(&self, tasks_per_second: f64) -> bool {
        // Rounding to f64 does not matter here.
        tasks_per_second < self.limits().queue_tasks_per_second_max as f64
    }

    /// Records the rate limit in a worker's poll. Some SDKs always send one that limits nothing.
    pub(super) fn record_stated_rate(&self, queue: &QueueKey, tasks_per_second_max: Option<f64>) {
        if tasks_per_second_max.is_some_and(|rate| self.is_limit(rate)) {
            self.inner.stated_limits.record(queue, Instant::now());
        }
    }

    /// True if activities of a task queue may be sent eagerly.
    pub(super) fn may_skip_queue(&self, queue: &QueueKey) -> bool {
        let config = MetaQueueConfigs::new(self.inner.meta.clone()).config(queue);
        let configured = [config.rate, config.fairness_key_rate].into_iter().flatten();
        let is_limited = configured.map(f64::from).any(|rate| self.is_limit(rate))
            || self.inner.stated_limits.has(queue, Instant::now());
        // Only a poll always names the worker's instance, which a retry needs.
        let needs_poll = queue.kind == TaskKind::Activity
            && self.meta().snapshot().retries_lost_activities(queue.namespace, &queue.name);
        !is_limited && !needs_poll
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use everspan_types::NamespaceId;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn worker_rate_limit_expires_after_poller_ttl_unless_repeated() {
        let queue = |name: &str| QueueKey {
            namespace: NamespaceId(Uuid::nil()),
            kind: TaskKind::Activity,
            name: name.into(),
        };
        let (stated, began) = (StatedLimits::default(), Instant::now());
        stated.record(&queue("a"), began);
        assert!(stated.has(&queue("a"), began) && !stated.has(&queue("b"), began));
        let later = began + POLLER_TTL - Duration::from_secs(1);
        assert!(stated.has(&queue("a"), later));
        stated.record(&queue("a"), later);
        assert!(stated.has(&queue("a"), later + POLLER_TTL / 2), "it was stated again");
        stated.record(&queue("b"), later + POLLER_TTL);
        assert!(!stated.has(&queue("a"), later + POLLER_TTL));
        assert_eq!(stated.recorded.read().len(), 1);
    }
}
