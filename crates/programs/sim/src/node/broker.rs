//! A node's broker: the [`Broker`] that the server runs, on virtual time.

use std::{
    cell::RefCell,
    hash::{BuildHasherDefault, DefaultHasher},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use everspan_broker::{
    Broker, Owners, PartitionKey, Plans, QueueConfig, ShardLeaders,
    broker::{
        MEASURE_INTERVAL,
        message::{Action, Broadcast, BrokerContext, Bug, Driver, Input},
    },
    owners::BrokerMessage,
};
use everspan_shard::{Routes, message::ShardRequest};
use everspan_types::{QueueKey, ShardId, Time};

use super::{Mailboxes, NodeContext, nodes::SimNodes, requests::Purpose};
use crate::{
    message::PeerRequestId,
    sched::{BEGIN, NodeEvent},
    setup::{Mutation, Setup},
    violation::Check,
};

/// Highest rate of a queue, in tasks a second: far above what a seed makes.
const QUEUE_RATE_MAX: f64 = 100_000.0;

/// Gives the broker its configuration, and what it needs to know of its node.
struct SimBrokerDriver<'a> {
    owners: &'a Owners<SimNodes>,
    routes: &'a Routes<SimNodes>,
    setup: &'a Setup,
    is_limited: bool,
    now: Time,
}

impl Driver for SimBrokerDriver<'_> {
    fn shards(&self) -> Vec<ShardId> {
        (1..=self.setup.all_shards()).map(ShardId).collect()
    }

    fn config(&self, _queue: &QueueKey) -> Arc<QueueConfig> {
        let rate = self.setup.queue_rate.filter(|_| self.is_limited);
        Arc::new(QueueConfig { rate, ..QueueConfig::default() })
    }

    fn plans(&self) -> &Plans {
        &self.owners.plans
    }

    fn is_local(&self, partition: &PartitionKey) -> bool {
        self.owners.elsewhere(partition).is_none()
    }

    fn leaders(&self) -> Option<ShardLeaders> {
        self.owners.leaders(self.routes.leaders())
    }

    fn is_alone(&self) -> bool {
        self.setup.nodes == 1
    }

    /// Memory is short in one of five seconds.
    fn is_short_of_memory(&self) -> bool {
        self.now.since(Time::ZERO).as_secs().is_multiple_of(5)
    }

    fn has(&self, bug: Bug) -> bool {
        let mutation = match bug {
            Bug::ForgetWants => Mutation::ForgetWants,
            Bug::CountHeldTasks => Mutation::CountHeldTasks,
        };
        self.setup.mutation == Some(mutation)
    }
}

/// A node's broker. Its shards reserve polls in it.
pub(super) type SimBroker = Rc<RefCell<Broker<PeerRequestId, BuildHasherDefault<DefaultHasher>>>>;

pub(super) fn new_broker(cx: &NodeContext<'_>) -> SimBroker {
    Rc::new(RefCell::new(Broker::new(cx.now(), QUEUE_RATE_MAX, cx.setup.partitions)))
}

/// Gives the broker its inputs and its clock.
#[derive(Debug)]
pub(crate) struct BrokerShell {
    /// Number of the latest timer; earlier ones are ignored.
    timer: u64,
    /// True while the seed's rate limit applies to queues.
    is_limited: bool,
}

impl BrokerShell {
    pub(crate) fn new(cx: &mut NodeContext<'_>) -> Self {
        cx.after(MEASURE_INTERVAL, NodeEvent::Measure);
        Self { timer: 0, is_limited: Self::is_limited(cx) }
    }

    /// The rate limit applies until the faults stop, so that all runs can end afterwards.
    fn is_limited(cx: &NodeContext<'_>) -> bool {
        cx.setup.queue_rate.is_some() && cx.sched.now < BEGIN + cx.setup.turmoil
    }

    pub(crate) fn handle(
        &mut self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        input: Input<PeerRequestId>,
    ) {
        let node = SimBrokerDriver {
            owners: &post.owners,
            routes: &post.routes,
            setup: cx.setup,
            is_limited: self.is_limited,
            now: cx.now(),
        };
        let actions =
            post.broker.borrow_mut().handle(BrokerContext { now: cx.now(), driver: &node }, input);
        for action in actions {
            self.act(post, cx, action);
        }
    }

    fn act(
        &mut self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        action: Action<PeerRequestId>,
    ) {
        match action {
            Action::Answer(peer_request_id, polled) => post.end_poll(cx, peer_request_id, polled),
            Action::Start { partition, match_id, offer, poller } => {
                let (shard, purpose) = (offer.shard, Purpose::Task { partition, match_id });
                post.request_shard(cx, shard, ShardRequest::Start { offer, poller }, purpose);
            }
            Action::Read { partition, shard, request } => {
                post.request_shard(
                    cx,
                    shard,
                    ShardRequest::Backlog(request),
                    Purpose::Page(partition),
                );
            }
            Action::StickyUnavailable(offer) => {
                post.request_shard(
                    cx,
                    offer.shard,
                    ShardRequest::StickyUnavailable(offer),
                    Purpose::Nobody,
                );
            }
            Action::Offer(offer) => post.send_to_broker(cx, post.owners.offer(offer)),
            Action::ToPartition(to, message) => {
                post.send_to_broker(cx, post.owners.route_to_partition(to, message))
            }
            Action::AnnouncePlan(plan) => post.send_each(cx, post.owners.broadcast(&plan)),
            Action::Planned(queue) => {
                self.check_plan(post, cx, &queue);
                post.send_to_broker(cx, BrokerMessage::AllLocal(Broadcast::Planned(queue)));
            }
            Action::TickAt(tick) => {
                self.timer += 1;
                let wait = tick.since(cx.now()).max(Duration::from_micros(1));
                cx.after(wait, NodeEvent::BrokerTimer(self.timer));
            }
        }
    }

    /// Fails if a queue is divided although its rate limit lets through no more than one partition carries.
    fn check_plan(&self, post: &Mailboxes, cx: &mut NodeContext<'_>, queue: &QueueKey) {
        let partitions = post.owners.plans.partitions(queue);
        cx.sched.log(|| format!("{} is to have {partitions} partitions", queue.name));
        if let Some(rate) = cx.setup.queue_rate.filter(|_| self.is_limited && partitions > 1)
            && f64::from(rate) <= cx.setup.partitions.tasks_per_second
        {
            let name = &queue.name;
            cx.record.fail(
                Check::Partitions,
                format!("{name} is to have {partitions} partitions for {rate} tasks a second"),
            );
        }
    }

    /// Ticks the broker if the timer is the latest one.
    pub(crate) fn timer(&mut self, post: &mut Mailboxes, cx: &mut NodeContext<'_>, timer: u64) {
        if timer == self.timer {
            self.handle(post, cx, Input::Tick);
        }
    }

    pub(crate) fn measure(&mut self, post: &mut Mailboxes, cx: &mut NodeContext<'_>) {
        cx.after(MEASURE_INTERVAL, NodeEvent::Measure);
        if std::mem::replace(&mut self.is_limited, Self::is_limited(cx)) != self.is_limited {
            self.handle(post, cx, Input::Broadcast(Broadcast::Reconfigured(None)));
        }
        self.handle(post, cx, Input::Measure);
    }
}
