//! The actors for a node's brokers. Each adds a mailbox and a clock to one [`Broker`].

pub(crate) mod dispatcher;
pub(crate) mod handle;

use std::sync::Arc;

use actix::{Actor, AsyncContext, Context, Handler, SpawnHandle};
use everspan_clock::unskipped_time as now;
use everspan_memory::{Account, Fill, Pool, budget};
use everspan_types::{NamespaceId, QueueKey, ShardId, Time};
use tokio::sync::oneshot;

use self::{
    dispatcher::Dispatcher,
    handle::{BrokerHandle, SharedBroker},
};
use crate::{
    broker::{
        Broker, MEASURE_INTERVAL,
        message::{Action, Broadcast, BrokerContext, Driver, Input},
    },
    config::{QueueConfig, QueueConfigs},
    partitioning::ShardLeaders,
    plans::{PartitionKey, Plans},
    polled::PolledQueue,
    queue::QueueStatus,
    scale::PartitionLimits,
    source::TaskSource,
    wire::PollReply,
};

/// Receives the reply to a poll.
pub(crate) type PollReplySender = oneshot::Sender<PollReply>;
pub(crate) type BrokerInput = Input<PollReplySender>;

impl actix::Message for BrokerInput {
    type Result = ();
}

/// Requests the status of a partition.
#[derive(actix::Message)]
#[rtype(result = "()")]
pub(crate) struct DescribePartition {
    pub(crate) partition: PartitionKey,
    pub(crate) tx: oneshot::Sender<QueueStatus>,
}

/// Checks whether any queue is handing out tasks.
#[derive(actix::Message)]
#[rtype(result = "bool")]
pub(crate) struct IsHandingOut;

/// Requests the queues of a namespace: see [`Broker::polled_queues`].
#[derive(actix::Message)]
#[rtype(result = "Vec<PolledQueue>")]
pub(crate) struct ListPolled(pub(crate) NamespaceId);

/// The node, as one of its brokers sees it.
pub(crate) struct NodeDriver {
    pub(crate) source: Arc<dyn TaskSource>,
    pub(crate) configs: Arc<dyn QueueConfigs>,
    pub(crate) dispatcher: Dispatcher,
    /// The index of the broker's actor on this node.
    pub(crate) thread: usize,
}

impl Driver for NodeDriver {
    fn shards(&self) -> Vec<ShardId> {
        self.source.shards()
    }

    fn config(&self, queue: &QueueKey) -> Arc<QueueConfig> {
        self.configs.config(queue)
    }

    fn plans(&self) -> &Plans {
        &self.dispatcher.owners.plans
    }

    fn is_local(&self, partition: &PartitionKey) -> bool {
        self.dispatcher.is_local(partition, self.thread)
    }

    fn is_alone(&self) -> bool {
        self.dispatcher.owners.nodes.is_alone()
    }

    fn is_short_of_memory(&self) -> bool {
        budget().fill(Pool::Queues) >= Fill::Full
    }

    fn leaders(&self) -> Option<ShardLeaders> {
        let owners = &self.dispatcher.owners;
        owners.leaders(self.source.leaders())
    }
}

pub(crate) struct BrokerActor {
    broker: Arc<SharedBroker>,
    node: NodeDriver,
    /// Sends the next [`Input::Tick`].
    timer: Option<SpawnHandle>,
    memory: Account,
}

impl BrokerActor {
    /// Starts an actor on the current arbiter.
    pub(crate) fn spawn(node: NodeDriver, rate_max: f64, limits: PartitionLimits) -> BrokerHandle {
        let memory = budget().account(Pool::Queues);
        let shared = Arc::new(SharedBroker::new(Broker::new(now(), rate_max, limits)));
        let actor = Self { broker: shared.clone(), node, timer: None, memory };
        BrokerHandle { addr: actor.start(), shared }
    }

    fn act(&mut self, at: Time, actions: Vec<Action<PollReplySender>>, ctx: &mut Context<Self>) {
        let NodeDriver { source, dispatcher, .. } = &self.node;
        let owners = &dispatcher.owners;
        for action in actions {
            match action {
                // A caller that went away cancels its poll itself.
                Action::Answer(caller, polled) => drop(caller.send(polled)),
                Action::Start { partition, match_id, offer, poller } => {
                    let addr = ctx.address();
                    let done = move |outcome| {
                        addr.do_send(BrokerInput::Started { partition, match_id, outcome });
                    };
                    source.start(offer, poller, Box::new(done));
                }
                Action::Read { partition, shard, request } => {
                    let addr = ctx.address();
                    let done =
                        move |page| addr.do_send(BrokerInput::Backlog { partition, shard, page });
                    source.backlog(shard, request, Box::new(done));
                }
                Action::StickyUnavailable(offer) => source.sticky_unavailable(offer),
                Action::Offer(offer) => dispatcher.send(owners.offer(offer)),
                Action::ToPartition(to, message) => {
                    dispatcher.send(owners.route_to_partition(to, message))
                }
                Action::AnnouncePlan(plan) => dispatcher.send_each(owners.broadcast(&plan)),
                Action::Planned(queue) => dispatcher.send_all(&Broadcast::Planned(queue)),
                Action::TickAt(tick) => {
                    let later = ctx.run_later(tick.since(at), |actor, ctx| {
                        actor.timer = None;
                        actor.handle(BrokerInput::Tick, ctx);
                    });
                    if let Some(old) = self.timer.replace(later) {
                        ctx.cancel_future(old);
                    }
                }
            }
        }
    }
}

impl Actor for BrokerActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        // The queues themselves limit offers and polls.
        ctx.set_mailbox_capacity(usize::MAX >> 4);
        ctx.run_interval(MEASURE_INTERVAL, |actor, ctx| actor.handle(BrokerInput::Measure, ctx));
    }
}

impl Handler<BrokerInput> for BrokerActor {
    type Result = ();

    fn handle(&mut self, input: BrokerInput, ctx: &mut Self::Context) {
        let mut broker = self.broker.lock_for(&input);
        let at = now();
        let actions = broker.handle(BrokerContext { now: at, driver: &self.node }, input);
        self.memory.set(broker.memory_bytes());
        drop(broker);
        self.act(at, actions, ctx);
    }
}

impl Handler<DescribePartition> for BrokerActor {
    type Result = ();

    fn handle(
        &mut self,
        DescribePartition { partition, tx }: DescribePartition,
        ctx: &mut Self::Context,
    ) {
        let mut broker = self.broker.lock();
        let at = now();
        let (status, actions) =
            broker.describe(BrokerContext { now: at, driver: &self.node }, &partition);
        self.memory.set(broker.memory_bytes());
        drop(broker);
        if let Some(status) = status {
            // The caller may have gone away.
            let _ = tx.send(status);
        }
        self.act(at, actions, ctx);
    }
}

impl Handler<IsHandingOut> for BrokerActor {
    type Result = bool;

    fn handle(&mut self, _: IsHandingOut, _: &mut Self::Context) -> bool {
        self.broker.lock().is_handing_out()
    }
}

impl Handler<ListPolled> for BrokerActor {
    type Result = Vec<PolledQueue>;

    fn handle(&mut self, ListPolled(namespace): ListPolled, _: &mut Self::Context) -> Self::Result {
        self.broker.lock().polled_queues(now(), namespace)
    }
}
