//! The mailboxes between the parts of a node.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use everspan_broker::{Owners, broker::message::Input as BrokerInput};
use everspan_meta::replica::Input as MetaInput;
use everspan_peers::{Health, HealthMonitor, SlowCause};
use everspan_replication::{Beat, LogAction, LogEvent, Message as LogTalk};
use everspan_shard::{
    Routes, ShardMap, TaskResponses,
    message::{Input, RunInput},
};
use everspan_storage::Checkpoint;

use super::{
    NodeContext,
    broker::SimBroker,
    meta::{META, MetaMessage, MetaStatus},
    nodes::SimNodes,
    requests::OpenRequests,
    snapshot::SharedSnapshot,
};
use crate::{
    message::NodeProcessId,
    message::{PeerRequestId, ShardCaller},
    sched::{Addr, NodeEvent},
    setup::Setup,
};

/// A message to a part of the node.
#[derive(Debug)]
pub(crate) enum MailboxMessage {
    Shard(Input<ShardCaller>),
    Run(RunInput),
    Broker(BrokerInput<PeerRequestId>),
    Log(LogMessage),
    Checkpoint(u32, Checkpoint),
    Meta(MetaMessage),
}

#[derive(Debug)]
pub(crate) enum LogMessage {
    /// A replica's request to the log of its group.
    Of(u32, LogAction),
    /// Makes the log write, and has no other effect.
    Poll,
    /// Messages from the logs of other nodes; see `everspan_replication`.
    Received(Vec<(u64, LogTalk)>),
    Compactable(u64, u64),
    Fetching(u64, u64),
    Beat(u64, Beat),
}

/// The mailboxes of a node, and its connections to other nodes. Each mailbox is first in, first out, and
/// its owner takes messages at its own pace.
#[derive(Debug)]
pub(crate) struct Mailboxes {
    boxes: BTreeMap<Addr, VecDeque<MailboxMessage>>,
    pub(crate) requests: OpenRequests,
    pub(crate) responses: TaskResponses,
    pub(crate) nodes: SimNodes,
    pub(crate) routes: Routes<SimNodes>,
    pub(crate) owners: Owners<SimNodes>,
    pub(super) broker: SimBroker,
    /// Shards with a replica on this node.
    pub(crate) local_shards: BTreeSet<u32>,
    /// Which shard owns which slots, as far as the node knows.
    pub(crate) map: ShardMap,
    /// Why the log cannot be written now. All parts of the node see it.
    pub(crate) stalled: Option<String>,
    /// The state of the meta group, as the node knows it.
    pub(crate) meta: MetaStatus,
    pub(crate) monitor: HealthMonitor,
    /// What the node reports about itself.
    pub(crate) health: Health,
    pub(crate) shown: SharedSnapshot,
}

impl Mailboxes {
    pub(super) fn new(
        at: NodeProcessId,
        setup: &Setup,
        shown: SharedSnapshot,
        broker: SimBroker,
    ) -> Self {
        let nodes = SimNodes::new(at.node, setup);
        Self {
            boxes: BTreeMap::new(),
            requests: OpenRequests::default(),
            responses: TaskResponses::new(at.generation << 32),
            routes: Routes::new(nodes.clone(), setup.nodes(), setup.all_shards()),
            owners: Owners::new(nodes.clone()),
            broker,
            nodes,
            local_shards: BTreeSet::new(),
            map: ShardMap::initial(setup.shards),
            stalled: None,
            meta: MetaStatus::default(),
            monitor: HealthMonitor::new(Duration::from_millis(100)),
            health: Health::default(),
            shown,
        }
    }

    /// The protocol that all nodes speak, as far as this one knows.
    pub(crate) fn protocol(&self, setup: &Setup) -> u8 {
        self.shown.protocol(setup)()
    }

    pub(crate) fn send(&mut self, cx: &mut NodeContext<'_>, to: Addr, message: MailboxMessage) {
        let mailbox = self.boxes.entry(to).or_default();
        mailbox.push_back(message);
        if mailbox.len() == 1 {
            Self::arm(cx, to);
        }
    }

    fn arm(cx: &mut NodeContext<'_>, to: Addr) {
        let wait = match to {
            Addr::Log => {
                cx.sched.rng.micros(50, cx.setup.log_delay_us)
                    + cx.sched.network.gray.lag(cx.at.node, SlowCause::Disk, cx.sched.now)
            }
            Addr::Checkpoint => cx.sched.rng.millis(1, 200),
            _ => cx.sched.rng.micros(1, cx.setup.dispatch_delay_us),
        };
        // Sometimes a step takes long, as on a slow disk or a busy core.
        let hiccup = match cx.setup.hiccup_every {
            0 => Duration::ZERO,
            n if cx.sched.rng.below(n) > 0 => Duration::ZERO,
            _ => cx.sched.rng.millis(50, 3_000),
        };
        cx.after(wait + hiccup, NodeEvent::Dispatch(to));
    }

    pub(super) fn take(&mut self, cx: &mut NodeContext<'_>, from: Addr) -> Option<MailboxMessage> {
        let mailbox = self.boxes.get_mut(&from)?;
        let message = mailbox.pop_front();
        if mailbox.is_empty() {
            self.boxes.remove(&from);
        } else {
            Self::arm(cx, from);
        }
        message
    }

    pub(super) fn take_all(
        &mut self,
        from: Addr,
        most: usize,
        cx: &mut NodeContext<'_>,
    ) -> Vec<MailboxMessage> {
        let Some(mailbox) = self.boxes.get_mut(&from) else { return Vec::new() };
        let count = mailbox.len().min(most);
        let taken = mailbox.drain(..count).collect();
        if mailbox.is_empty() {
            self.boxes.remove(&from);
        } else {
            Self::arm(cx, from);
        }
        taken
    }

    /// Sends events of the log to a group's replica.
    pub(super) fn report(&mut self, cx: &mut NodeContext<'_>, group: u32, events: Vec<LogEvent>) {
        if group == META {
            return self.send_to_meta(cx, MetaInput::LogEvents(events));
        }
        cx.record.journal.record(cx.sched.now, group, &events);
        self.send(cx, Addr::Shard(group), MailboxMessage::Shard(Input::LogEvents(events)));
    }

    /// True if the broker's mailbox has nothing that must precede a reservation.
    pub(super) fn allows_reservations(&self) -> bool {
        !self.boxes.get(&Addr::Broker).into_iter().flatten().any(|message| {
            matches!(message, MailboxMessage::Broker(input) if input.precedes_reservations())
        })
    }

    /// Number of messages in a mailbox.
    pub(crate) fn pending_count(&self, to: Addr) -> usize {
        self.boxes.get(&to).map_or(0, VecDeque::len)
    }
}
