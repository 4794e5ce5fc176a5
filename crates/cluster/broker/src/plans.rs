//! The partitions of each queue, as one node knows them.
//!
//! The first partition of a queue decides their number ([`crate::scale`]) and their shards ([`Partitioning`]), and
//! broadcasts this plan to all nodes every few seconds. A queue without a known plan has one partition. For a
//! moment, nodes may know different plans. So a partition accepts every offer, and hands tasks of other shards over
//! to the right partition.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use everspan_types::{QueueKey, Time};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde::{Deserialize, Serialize};

use crate::partitioning::Partitioning;

/// How long a plan is valid unless a node repeats it. The node that decided it may be gone.
const PLAN_TTL: Duration = Duration::from_secs(20);

/// One partition of one queue.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct PartitionKey {
    pub queue: QueueKey,
    /// Counts from 0.
    pub number: u32,
}

/// The partitions of one queue.
#[derive(Debug)]
struct Plan {
    partitioning: Partitioning,
    /// The plan with the highest version applies.
    version: AtomicU64,
    /// When the plan expires, in nanoseconds since the epoch.
    until: AtomicU64,
    /// This node's waiting polls at each partition.
    polls: Vec<AtomicU32>,
    /// Where the next poll starts its search for the partition with the fewest polls.
    next: AtomicUsize,
}

impl Plan {
    fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    fn renew(&self, now: Time, version: u64) {
        self.version.fetch_max(version, Ordering::Relaxed);
        self.until.store((now + PLAN_TTL).as_nanos(), Ordering::Relaxed);
    }
}

/// The plans that a node knows.
#[derive(Debug, Default)]
pub struct Plans {
    known: RwLock<HashMap<QueueKey, Arc<Plan>>>,
    /// The number of plans. Lets readers skip the lock if it is 0.
    count: AtomicUsize,
}

/// Counts a poll at its partition until it is dropped.
#[derive(Debug)]
pub struct OpenPoll {
    /// The number of the partition.
    pub number: u32,
    plan: Option<Arc<Plan>>,
}

impl Drop for OpenPoll {
    fn drop(&mut self) {
        if let Some(polls) = self.plan.as_ref().and_then(|p| p.polls.get(self.number as usize)) {
            polls.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Plans {
    fn read(&self) -> RwLockReadGuard<'_, HashMap<QueueKey, Arc<Plan>>> {
        self.known.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, HashMap<QueueKey, Arc<Plan>>> {
        self.known.write()
    }

    fn get(&self, queue: &QueueKey) -> Option<Arc<Plan>> {
        if self.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        self.read().get(queue).cloned()
    }

    /// The number of a queue's partitions.
    #[must_use]
    pub fn partitions(&self, queue: &QueueKey) -> u32 {
        self.get(queue).map_or(1, |plan| plan.partitioning.partitions())
    }

    /// The partitions of a queue.
    #[must_use]
    pub fn partitioning(&self, queue: &QueueKey) -> Partitioning {
        self.get(queue).map_or(Partitioning::WHOLE, |plan| plan.partitioning.clone())
    }

    /// The node that the plan names for a partition.
    pub(crate) fn home(&self, partition: &PartitionKey) -> Option<u64> {
        self.get(&partition.queue)?.partitioning.home(partition.number)
    }

    /// The partition that replaces one that no longer exists. Its number is always lower, so tasks and polls
    /// are not forwarded forever.
    #[must_use]
    pub fn replacement_for(&self, partition: &PartitionKey) -> Option<u32> {
        if partition.number == 0 {
            return None;
        }
        let partitions = self.partitions(&partition.queue);
        (partition.number >= partitions).then(|| partition.number % partitions)
    }

    /// Renews a queue's plan, and returns its partitions and its version to broadcast. None if the queue has one
    /// partition. The version rises, so that the plan replaces any that another node decided while this one was cut
    /// off.
    pub fn renew(&self, now: Time, queue: &QueueKey) -> Option<(Partitioning, u64)> {
        let plan = self.get(queue).filter(|plan| plan.partitioning.partitions() > 1)?;
        plan.renew(now, now.as_nanos());
        Some((plan.partitioning.clone(), plan.version()))
    }

    /// Sets a queue's partitions, and returns the version of the plan.
    pub fn decide(&self, now: Time, queue: &QueueKey, partitioning: Partitioning) -> u64 {
        let before = self.get(queue).map_or(0, |plan| plan.version());
        let version = now.as_nanos().max(before + 1);
        self.learn(now, queue, partitioning, version);
        version
    }

    /// Applies a plan from another node. True if the partitions changed.
    pub fn learn(
        &self,
        now: Time,
        queue: &QueueKey,
        partitioning: Partitioning,
        version: u64,
    ) -> bool {
        let mut known = self.write();
        let before = known.get(queue);
        if let Some(plan) =
            before.filter(|plan| version <= plan.version() || partitioning == plan.partitioning)
        {
            if version >= plan.version() {
                plan.renew(now, version);
            }
            return false;
        }
        let is_changed =
            partitioning != *before.map_or(&Partitioning::WHOLE, |plan| &plan.partitioning);
        let plan = Plan {
            polls: (0..partitioning.partitions()).map(|_| AtomicU32::new(0)).collect(),
            partitioning,
            version: AtomicU64::new(version),
            until: AtomicU64::new((now + PLAN_TTL).as_nanos()),
            next: AtomicUsize::new(0),
        };
        known.insert(queue.clone(), Arc::new(plan));
        self.count.store(known.len(), Ordering::Relaxed);
        is_changed
    }

    /// Drops plans that were not broadcast again in time.
    pub fn expire(&self, now: Time) {
        if self.count.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut known = self.write();
        known.retain(|_, plan| plan.until.load(Ordering::Relaxed) > now.as_nanos());
        self.count.store(known.len(), Ordering::Relaxed);
    }

    /// Queues with several partitions, sorted.
    #[must_use]
    pub fn partitioned_queues(&self) -> Vec<QueueKey> {
        if self.count.load(Ordering::Relaxed) == 0 {
            return Vec::new();
        }
        let is_divided = |plan: &Arc<Plan>| plan.partitioning.partitions() > 1;
        let known = self.read();
        let divided = known.iter().filter(|(_, plan)| is_divided(plan));
        let mut queues: Vec<QueueKey> = divided.map(|(queue, _)| queue.clone()).collect();
        queues.sort();
        queues
    }

    /// Chooses the partition for a poll: `sent_to`, or else the one with the fewest polls from this node.
    #[must_use]
    pub fn open_poll(&self, queue: &QueueKey, sent_to: Option<u32>) -> OpenPoll {
        let Some(plan) = self.get(queue) else {
            return OpenPoll { number: sent_to.unwrap_or(0), plan: None };
        };
        let count = plan.polls.len();
        let first = plan.next.fetch_add(1, Ordering::Relaxed);
        let fewest = (0..count)
            .map(|n| (first + n) % count)
            .min_by_key(|n| plan.polls[*n].load(Ordering::Relaxed))
            .and_then(|n| u32::try_from(n).ok());
        let number = sent_to.or(fewest).unwrap_or(0);
        if let Some(polls) = plan.polls.get(number as usize) {
            polls.fetch_add(1, Ordering::Relaxed);
        }
        OpenPoll { number, plan: Some(plan) }
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::{NamespaceId, RunId, TaskKind};

    use super::*;

    const T0: Time = Time::from_millis(1_000_000);

    fn queue() -> QueueKey {
        let namespace = NamespaceId(RunId::FIRST.0);
        QueueKey { namespace, kind: TaskKind::Activity, name: "queue".into() }
    }

    #[test]
    fn newest_partition_plan_wins_and_expires_unless_renewed() {
        let plans = Plans::default();
        assert_eq!(plans.partitions(&queue()), 1);
        assert!(plans.learn(T0, &queue(), Partitioning::plain(4), 7));
        assert!(!plans.learn(T0, &queue(), Partitioning::plain(2), 6), "an older one that is late");
        assert_eq!(plans.partitions(&queue()), 4);
        assert!(
            plans.decide(Time::ZERO, &queue(), Partitioning::plain(8)) > 7,
            "whatever the clock says"
        );
        let (partitioning, version) = plans.renew(T0, &queue()).expect("a plan");
        assert!(!plans.learn(T0 + PLAN_TTL, &queue(), partitioning, version));
        plans.expire(T0 + PLAN_TTL);
        assert_eq!(plans.partitioned_queues(), [queue()]);
        plans.expire(T0 + PLAN_TTL * 2);
        assert_eq!(plans.partitions(&queue()), 1);
    }

    #[test]
    fn partition_plan_of_returning_queue_owner_replaces_plan_made_in_its_absence() {
        for meanwhile in [Partitioning::WHOLE, Partitioning::plain(4)] {
            let (owner, other) = (Plans::default(), Plans::default());
            owner.decide(T0, &queue(), Partitioning::plain(2));
            other.decide(T0 + Duration::from_secs(5), &queue(), meanwhile);
            let back = T0 + Duration::from_secs(10);
            let (partitioning, version) = owner.renew(back, &queue()).expect("a plan");
            assert!(other.learn(back, &queue(), partitioning, version));
            assert_eq!(other.partitions(&queue()), 2);
        }
    }

    #[test]
    fn poll_goes_to_the_partition_with_the_fewest_waiting_polls() {
        let plans = Plans::default();
        assert_eq!(plans.open_poll(&queue(), None).number, 0);
        plans.learn(T0, &queue(), Partitioning::plain(3), 1);
        let mut open: Vec<OpenPoll> = (0..9).map(|_| plans.open_poll(&queue(), None)).collect();
        let at = |open: &[OpenPoll], n| open.iter().filter(|poll| poll.number == n).count();
        assert_eq!([at(&open, 0), at(&open, 1), at(&open, 2)], [3; 3]);
        open.retain(|poll| poll.number != 1);
        assert!(
            !plans.learn(T0, &queue(), Partitioning::plain(3), 2),
            "a renewal keeps the counts"
        );
        open.extend((0..3).map(|_| plans.open_poll(&queue(), None)));
        assert_eq!([at(&open, 0), at(&open, 1), at(&open, 2)], [3; 3]);
        assert_eq!(plans.open_poll(&queue(), Some(2)).number, 2);
    }
}
