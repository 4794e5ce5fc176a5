//! The pollers and rates of a queue, for lists of queues. The backlog is not included.

use everspan_types::{QueueKey, Time};
use serde::{Deserialize, Serialize};

use crate::queue::QueueStatus;

/// Most queues of a namespace that a broker lists. A list of this length may be truncated.
pub const POLLED_QUEUES_MAX: usize = 10_000;

/// A queue, or one of its partitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PolledQueue {
    pub queue: QueueKey,
    /// A hash of the identity of each poller of the last five minutes. The hash lets a worker that polls several queues
    /// and partitions count once.
    pub workers: Vec<u32>,
    /// When a worker last polled.
    pub last_poll: Option<Time>,
    /// Tasks a second added and handed out, over the last 30 s.
    pub rates: (f64, f64),
    /// The rate limit, in tasks a second, if it delayed tasks in the last 30 s.
    pub held_to: Option<f64>,
}

impl PolledQueue {
    pub(crate) fn new(queue: QueueKey, status: &QueueStatus) -> Self {
        let sum = |(added, taken): (f64, f64), more: &(f64, f64)| (added + more.0, taken + more.1);
        let hash = |identity: &str| crc32fast::hash(identity.as_bytes());
        Self {
            queue,
            workers: status.pollers.iter().map(|poller| hash(&poller.identity)).collect(),
            last_poll: status.pollers.first().map(|latest| latest.last_access),
            rates: status.rates.iter().flatten().fold((0.0, 0.0), sum),
            held_to: status.is_rate_limited.then_some(status.rate_limit),
        }
    }

    /// True if nobody polled the queue, and no task came.
    pub(crate) fn is_quiet(&self) -> bool {
        self.workers.is_empty() && self.rates == (0.0, 0.0)
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use everspan_types::{NamespaceId, Poller, RunId, ShardId, TaskKind};

    use super::*;
    use crate::{
        Broker, PartitionLimits, PollReply, QueueConfig, ShardLeaders,
        broker::message::{Action, Broadcast, BrokerContext, Driver, Input},
        plans::{PartitionKey, Plans},
        tests::{RATE_MAX, T0, offer},
    };

    /// A node with one shard.
    #[derive(Default)]
    struct OneNode(Plans);

    impl Driver for OneNode {
        fn shards(&self) -> Vec<ShardId> {
            vec![ShardId(1)]
        }

        fn config(&self, _: &QueueKey) -> Arc<QueueConfig> {
            Arc::default()
        }

        fn plans(&self) -> &Plans {
            &self.0
        }

        fn is_local(&self, _: &PartitionKey) -> bool {
            true
        }

        fn leaders(&self) -> Option<ShardLeaders> {
            None
        }
    }

    #[test]
    fn worker_shutdown_does_not_affect_polls_in_another_namespace() {
        let limits = PartitionLimits { max: 1, tasks_per_second: 1e9 };
        let mut broker: Broker<()> = Broker::new(T0, RATE_MAX, limits);
        let at = BrokerContext { now: T0, driver: &OneNode::default() };
        let queue = |n| QueueKey {
            namespace: NamespaceId(uuid::Uuid::from_u128(n)),
            kind: TaskKind::Workflow,
            name: "orders".into(),
        };
        let (queues, worker_instance_key, identity) = (vec![queue(1)], "key".into(), String::new());
        broker.handle(
            at,
            Input::Broadcast(Broadcast::ShutDown { queues, worker_instance_key, identity }),
        );
        for (namespace, is_refused) in [(1, true), (2, false)] {
            let partition = PartitionKey { queue: queue(namespace), number: 0 };
            let poller = Poller { worker_instance_key: "key".into(), ..Poller::default() };
            let wait = Duration::from_secs(60);
            let actions =
                broker.handle(at, Input::Poll { partition, poll_id: 1, poller, wait, caller: () });
            assert_eq!(actions.iter().any(|a| matches!(a, Action::Answer(..))), is_refused);
        }
    }

    #[test]
    fn queue_list_omits_sticky_and_idle_queues() {
        let (node, limits) =
            (OneNode::default(), PartitionLimits { max: 1, tasks_per_second: 1e9 });
        let mut broker: Broker<PollReply> = Broker::new(T0, RATE_MAX, limits);
        let namespace = NamespaceId(RunId::FIRST.0);
        let at = BrokerContext { now: T0 + Duration::from_secs(1), driver: &node };
        let partition = |name: &str| PartitionKey {
            queue: QueueKey { namespace, kind: TaskKind::Workflow, name: name.into() },
            number: 0,
        };
        for (poll_id, name, is_sticky) in [(1, "orders", false), (2, "worker-1:orders", true)] {
            broker.handle(
                at,
                Input::Poll {
                    partition: partition(name),
                    poll_id,
                    poller: Poller { identity: "worker-1".into(), is_sticky, ..Poller::default() },
                    wait: Duration::from_secs(60),
                    caller: PollReply::Empty,
                },
            );
        }
        // A description opens the queue.
        assert!(broker.describe(at, &partition("nobody")).0.is_some());
        let task = offer(1, 1, 3, "");
        let to = PartitionKey { queue: task.queue.clone(), number: 0 };
        broker.handle(at, Input::Offer { partition: to, offer: task });

        let mut all = broker.polled_queues(at.now, namespace);
        all.sort_by(|a, b| a.queue.name.cmp(&b.queue.name));
        let [polled, offered] = &all[..] else { panic!("{all:?}") };
        assert_eq!((polled.queue.name.as_str(), polled.workers.len()), ("orders", 1));
        assert_eq!((polled.last_poll, polled.rates), (Some(at.now), (0.0, 0.0)));
        assert_eq!((offered.queue.name.as_str(), offered.workers.len()), ("queue", 0));
        assert!(offered.rates.0 > 0.0 && offered.held_to.is_none());
        assert!(broker.polled_queues(at.now, NamespaceId(uuid::Uuid::max())).is_empty());
    }
}
