//! Finds the node whose broker holds a partition of a queue, and decides what goes there. Pure.
//!
//! Nodes with the same plans and list of reachable nodes compute the same owner for each partition. While they
//! differ, two nodes may hold the same partition. Either may then hand out its tasks, but each task only once,
//! because its shard records the start. When a node comes or goes, some partitions get another owner. The old
//! owner releases their polls and tasks. The remaining partitions reread the backlogs of all shards.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use everspan_peers::{Nodes, View};
use everspan_types::{NamespaceId, Offer, Poller, QueueKey, ShardId, TaskKind, Time};

use crate::{
    broker::message::{Broadcast, Input},
    partitioning::{Partitioning, ShardLeaders},
    plans::{PartitionKey, Plans},
    wire::{BrokerRequest, PartitionMessage, PollRequest},
};

/// Most attempts to send a message to another node.
const ATTEMPTS: u32 = 10;
/// Delay between two attempts.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The owners of queues, as one node sees them.
#[derive(Clone, Debug)]
pub struct Owners<N> {
    pub nodes: N,
    /// The partitions of each queue.
    pub plans: Arc<Plans>,
}

/// A message for brokers and its destination. `C` identifies the caller of a poll.
#[derive(Debug)]
pub enum BrokerMessage<C> {
    /// To the broker of this node that has the input's partition.
    Local(Input<C>),
    /// To all brokers of this node.
    AllLocal(Broadcast),
    /// A task for another node. Several may be batched with [`OutgoingRequest::offers`].
    Offer(u64, Offer),
    /// To the brokers of another node.
    Remote(OutgoingRequest),
}

/// A request for the brokers of another node. It is sent again until they acknowledge it.
#[derive(Clone, Debug)]
pub struct OutgoingRequest {
    pub node: u64,
    pub request: BrokerRequest,
    /// Attempts left.
    pub attempts: u32,
}

/// What a request from another node requires here.
#[derive(Debug)]
pub enum IncomingRequest<C> {
    /// Hold a poll until there is a reply for it.
    Poll {
        /// The node that owns the partition, if not this one.
        owner: Option<u64>,
        partition: PartitionKey,
        poller: Poller,
        wait: Duration,
    },
    Describe(PartitionKey),
    Polled(NamespaceId),
    /// Deliver or forward these messages. The answer does not wait for that.
    Messages(Vec<BrokerMessage<C>>),
}

/// The hash that assigns a queue to a node.
fn hash(queue: &QueueKey) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(queue.namespace.0.as_bytes());
    hasher.update(&[match queue.kind {
        TaskKind::Workflow => 1,
        TaskKind::Activity => 2,
        TaskKind::Nexus => 3,
    }]);
    hasher.update(queue.name.as_bytes());
    hasher.finalize()
}

/// Nodes that are reachable or fit again. Each must reread the backlogs of its queues, which other nodes owned
/// meanwhile. A node that was only slow to answer does not know that others took over.
pub fn came_back(before: &View, view: &View, me: u64) -> Vec<u64> {
    let is_back = |node: u64| !before.has(node) || before.is_slow(node) && !view.is_slow(node);
    view.nodes().filter(|node| *node != me && is_back(*node)).collect()
}

impl<N: Nodes> Owners<N> {
    /// Starts with one partition for each queue.
    #[must_use]
    pub fn new(nodes: N) -> Self {
        Self { nodes, plans: Arc::default() }
    }

    /// The other node that owns a partition, or none if this node does. If no node accepts tasks because all
    /// are stopping, each node owns everything.
    #[must_use]
    pub fn elsewhere(&self, partition: &PartitionKey) -> Option<u64> {
        if self.nodes.is_alone() {
            return None;
        }
        let view = self.nodes.view();
        let home = self.plans.home(partition).filter(|home| view.is_fit(*home));
        let owner = home.or_else(|| view.owner_of_part(hash(&partition.queue), partition.number));
        owner.filter(|owner| *owner != self.nodes.me())
    }

    /// The shard leaders by which partitions are placed. None on a single node.
    #[must_use]
    pub fn leaders(&self, nodes: Vec<u64>) -> Option<ShardLeaders> {
        (!self.nodes.is_alone()).then(|| ShardLeaders { me: self.nodes.me(), nodes })
    }

    /// The partition that a task goes to.
    fn partition(&self, offer: &Offer) -> PartitionKey {
        let number = self.plans.partitioning(&offer.queue).partition_of(offer.shard);
        PartitionKey { queue: offer.queue.clone(), number }
    }

    /// The partition that a task goes to, if this node owns it.
    #[must_use]
    pub fn local_partition(&self, offer: &Offer) -> Option<PartitionKey> {
        Some(self.partition(offer)).filter(|partition| self.elsewhere(partition).is_none())
    }

    /// Offers a task to the partition that is responsible for its shard.
    #[must_use]
    pub fn offer<C>(&self, offer: Offer) -> BrokerMessage<C> {
        let partition = self.partition(&offer);
        match self.elsewhere(&partition) {
            Some(node) => BrokerMessage::Offer(node, offer),
            None => BrokerMessage::Local(Input::Offer { partition, offer }),
        }
    }

    /// Routes a message to a partition.
    #[must_use]
    pub fn route_to_partition<C>(
        &self,
        to: PartitionKey,
        message: PartitionMessage,
    ) -> BrokerMessage<C> {
        let Some(node) = self.elsewhere(&to) else {
            return BrokerMessage::Local(Input::ToPartition { to, message });
        };
        // Only this message names the shards to reread, so it is retried. The others are repeated anyway.
        let attempts =
            if matches!(message, PartitionMessage::Refresh { .. }) { ATTEMPTS } else { 1 };
        BrokerMessage::Remote(OutgoingRequest {
            node,
            request: BrokerRequest::ToPartition { to, message },
            attempts,
        })
    }

    /// The worker of a sticky queue is gone.
    #[must_use]
    pub fn abandon<C>(&self, sticky: QueueKey) -> BrokerMessage<C> {
        let partition = PartitionKey { queue: sticky, number: 0 };
        match self.elsewhere(&partition) {
            Some(node) => {
                let request = BrokerRequest::Abandon { sticky: partition.queue };
                BrokerMessage::Remote(OutgoingRequest::to(node, request))
            }
            None => BrokerMessage::Local(Input::Abandon(partition)),
        }
    }

    /// Sends a request to the brokers of all other nodes.
    pub fn broadcast<C>(&self, request: &BrokerRequest) -> Vec<BrokerMessage<C>> {
        let (view, me) = (self.nodes.view(), self.nodes.me());
        let others = view.nodes().filter(|node| *node != me);
        others
            .map(|node| BrokerMessage::Remote(OutgoingRequest::to(node, request.clone())))
            .collect()
    }

    /// Makes all queues on all nodes reread a shard's backlog.
    pub fn refresh<C>(&self, shard: ShardId) -> Vec<BrokerMessage<C>> {
        let mut messages = self.broadcast(&BrokerRequest::Refresh { shard });
        messages.push(BrokerMessage::AllLocal(Broadcast::Refresh(shard)));
        messages
    }

    /// Like `refresh`, but for some queues, given by their plain names. Their tasks now go to other worker
    /// versions.
    pub fn reroute<C>(&self, queues: &[QueueKey], shard: ShardId) -> Vec<BrokerMessage<C>> {
        let queues = queues.to_vec();
        let request = BrokerRequest::Rerouted { queues: queues.clone(), shard };
        let mut messages = self.broadcast(&request);
        messages.push(BrokerMessage::AllLocal(Broadcast::Rerouted(queues, shard)));
        messages
    }

    /// A request did not arrive. Returns what to send after [`RETRY_PAUSE`].
    pub fn retry<C>(&self, outgoing: OutgoingRequest) -> Vec<BrokerMessage<C>> {
        let OutgoingRequest { node, request, attempts } = outgoing;
        let attempts = attempts.saturating_sub(1);
        let BrokerRequest::Offers { offers, .. } = request else {
            let outgoing = OutgoingRequest { node, request, attempts };
            return if attempts > 0 { vec![BrokerMessage::Remote(outgoing)] } else { Vec::new() };
        };
        if attempts == 0 {
            // The nodes that own the queues now read the tasks from the shards themselves.
            let shards: BTreeSet<ShardId> = offers.iter().map(|offer| offer.shard).collect();
            let refresh = |shard| self.broadcast(&BrokerRequest::Refresh { shard });
            return shards.into_iter().flat_map(refresh).collect();
        }
        let (mut messages, mut by_node) = (Vec::new(), BTreeMap::<u64, Vec<Offer>>::new());
        for offer in offers {
            match self.offer(offer) {
                BrokerMessage::Offer(node, offer) => by_node.entry(node).or_default().push(offer),
                message => messages.push(message),
            }
        }
        let resent =
            by_node.into_iter().map(|(node, offers)| OutgoingRequest::offers(node, offers));
        messages.extend(
            resent.map(|outgoing| BrokerMessage::Remote(OutgoingRequest { attempts, ..outgoing })),
        );
        messages
    }

    /// Handles a request from another node. Nodes may disagree on the owner of a queue while they see
    /// different nodes. So if another node owns the queue, this one forwards the request, but only once.
    pub fn receive<C>(&self, now: Time, request: BrokerRequest) -> IncomingRequest<C> {
        IncomingRequest::Messages(match request {
            BrokerRequest::Poll(PollRequest { partition, poller, wait, is_forwarded }) => {
                let owner = self.elsewhere(&partition).filter(|_| !is_forwarded);
                let wait = Duration::from_nanos(wait);
                let poller = Poller { is_remote: true, ..poller };
                return IncomingRequest::Poll { owner, partition, poller, wait };
            }
            BrokerRequest::Describe { partition } => return IncomingRequest::Describe(partition),
            BrokerRequest::Polled { namespace } => return IncomingRequest::Polled(namespace),
            BrokerRequest::Offers { offers, is_forwarded } => {
                offers.into_iter().map(|offer| self.pass_on(offer, is_forwarded)).collect()
            }
            BrokerRequest::Refresh { shard } => {
                vec![BrokerMessage::AllLocal(Broadcast::Refresh(shard))]
            }
            BrokerRequest::ShutDown { queues, worker_instance_key, identity } => {
                let broadcast = Broadcast::ShutDown { queues, worker_instance_key, identity };
                vec![BrokerMessage::AllLocal(broadcast)]
            }
            BrokerRequest::Abandon { sticky } => {
                let partition = PartitionKey { queue: sticky, number: 0 };
                vec![BrokerMessage::Local(Input::Abandon(partition))]
            }
            BrokerRequest::Plan { queue, partitions, version } => {
                self.learn(now, queue, Partitioning::plain(partitions), version)
            }
            BrokerRequest::PlanWith { queue, layout, version } => {
                self.learn(now, queue, Partitioning::with_layout(layout), version)
            }
            BrokerRequest::ToPartition { to, message } => {
                vec![BrokerMessage::Local(Input::ToPartition { to, message })]
            }
            BrokerRequest::Rerouted { queues, shard } => {
                vec![BrokerMessage::AllLocal(Broadcast::Rerouted(queues, shard))]
            }
        })
    }

    fn learn<C>(
        &self,
        now: Time,
        queue: QueueKey,
        partitioning: Partitioning,
        version: u64,
    ) -> Vec<BrokerMessage<C>> {
        let is_new = self.plans.learn(now, &queue, partitioning, version);
        is_new.then_some(BrokerMessage::AllLocal(Broadcast::Planned(queue))).into_iter().collect()
    }

    fn pass_on<C>(&self, offer: Offer, is_forwarded: bool) -> BrokerMessage<C> {
        let partition = self.partition(&offer);
        match self.elsewhere(&partition).filter(|_| !is_forwarded) {
            Some(node) => {
                let request = BrokerRequest::Offers { offers: vec![offer], is_forwarded: true };
                BrokerMessage::Remote(OutgoingRequest::to(node, request))
            }
            None => BrokerMessage::Local(Input::Offer { partition, offer }),
        }
    }
}

impl OutgoingRequest {
    /// A request that is sent again until it arrives.
    #[must_use]
    pub fn to(node: u64, request: BrokerRequest) -> Self {
        Self { node, request, attempts: ATTEMPTS }
    }

    /// Offers several tasks to a node in one message.
    #[must_use]
    pub fn offers(node: u64, offers: Vec<Offer>) -> Self {
        Self::to(node, BrokerRequest::Offers { offers, is_forwarded: false })
    }
}

#[cfg(test)]
mod tests {
    use everspan_peers::FixedNodes;
    use everspan_types::RunId;

    use super::*;
    use crate::tests::offer;

    /// A queue that another node owns.
    fn queue(owners: &Owners<FixedNodes>) -> (QueueKey, u64) {
        let namespace = NamespaceId(RunId::FIRST.0);
        let queues = (0..100).map(|n| QueueKey {
            namespace,
            kind: TaskKind::Activity,
            name: format!("queue {n}"),
        });
        let owned = |queue: QueueKey| {
            let partition = PartitionKey { queue, number: 0 };
            owners.elsewhere(&partition).map(|owner| (partition.queue, owner))
        };
        queues.filter_map(owned).next().expect("a queue of another node")
    }

    #[test]
    fn task_is_routed_to_its_shards_leader_while_that_node_is_reachable() {
        let owners = Owners::new(FixedNodes(vec![1, 2, 3]));
        let (queue, first) = queue(&owners);
        let leaders = ShardLeaders { me: first, nodes: vec![1, 2, 3, 1] };
        let plan = BrokerRequest::plan(queue.clone(), &Partitioning::beside(&leaders, 4), 1);
        owners.receive::<()>(Time::ZERO, plan);
        let node = |owners: &Owners<_>, shard| match owners
            .offer::<()>(Offer { queue: queue.clone(), ..offer(shard, 1, 3, "") })
        {
            BrokerMessage::Offer(node, _) => node,
            _ => 1,
        };
        assert_eq!([1, 2, 3, 4].map(|shard| node(&owners, shard)), [1, 2, 3, 1]);
        let without = Owners { nodes: FixedNodes(vec![1, first]), ..owners };
        assert!((1..=4).all(|shard| [1, first].contains(&node(&without, shard))));
    }

    #[test]
    fn only_peers_that_reappear_or_stop_being_slow_are_reported_as_returned() {
        let (all, without) = (View::of([1, 2, 3]), View::of([1, 3]));
        assert_eq!(came_back(&without, &all, 1), [2]);
        assert_eq!(came_back(&all.clone().with_slow([2]), &all, 1), [2]);
        assert!(came_back(&all, &without, 1).is_empty());
        assert_eq!(came_back(&View::of([]), &all, 1), [2, 3], "not this node itself");
    }

    #[test]
    fn undelivered_task_is_resent_to_queue_owner_then_triggers_a_backlog_reread() {
        let owners = Owners::new(FixedNodes(vec![1, 2, 3]));
        let (queue, owner) = queue(&owners);
        let task = Offer { queue, ..offer(7, 1, 3, "") };
        let outgoing = match owners.offer::<()>(task.clone()) {
            BrokerMessage::Offer(node, offer) => OutgoingRequest::offers(node, vec![offer]),
            other => panic!("{other:?}"),
        };
        assert_eq!(outgoing.node, owner);
        let alone = Owners::new(FixedNodes(vec![1]));
        let again = alone.retry::<()>(outgoing.clone());
        assert!(
            matches!(&again[..], [BrokerMessage::Local(Input::Offer { offer, .. })] if *offer == task)
        );
        let again = owners.retry::<()>(outgoing.clone());
        let [BrokerMessage::Remote(next)] = &again[..] else { panic!("{again:?}") };
        assert_eq!((next.node, next.attempts), (owner, outgoing.attempts - 1));
        let last = owners.retry::<()>(OutgoingRequest { attempts: 1, ..outgoing });
        let is_refresh = |node: u64, message: &BrokerMessage<()>| match message {
            BrokerMessage::Remote(OutgoingRequest {
                node: to,
                request: BrokerRequest::Refresh { shard },
                ..
            }) => (*to, *shard) == (node, ShardId(7)),
            _ => false,
        };
        assert!(last.len() == 2 && is_refresh(2, &last[0]) && is_refresh(3, &last[1]), "{last:?}");
    }

    #[test]
    fn task_for_another_nodes_queue_is_forwarded_only_once() {
        let owners = Owners::new(FixedNodes(vec![1, 2, 3]));
        let (queue, owner) = queue(&owners);
        let offers = vec![Offer { queue, ..offer(7, 1, 3, "") }];
        let receive = |is_forwarded| {
            let request = BrokerRequest::Offers { offers: offers.clone(), is_forwarded };
            match owners.receive::<()>(Time::ZERO, request) {
                IncomingRequest::Messages(messages) => messages,
                other => panic!("{other:?}"),
            }
        };
        assert!(
            matches!(&receive(false)[..], [BrokerMessage::Remote(outgoing)] if outgoing.node == owner)
        );
        assert!(matches!(&receive(true)[..], [BrokerMessage::Local(Input::Offer { .. })]));
    }
}
