//! The server process of a simulated node. It passes each event to the part that handles it.

pub(crate) mod api_bugs;
mod broker;
pub(crate) mod disk;
mod encoding;
mod link;
mod log;
mod lost_offers;
mod machine;
mod mailboxes;
mod members;
pub(crate) mod meta;
mod nodes;
mod refusals;
mod requests;
pub(crate) mod shard;
mod snapshot;
mod tampering;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use everspan_meta::replica::Input as MetaInput;
use everspan_replication::{LogWrite, RaftNode as Log, faulty::FaultyFs};
use everspan_shard::message::Input;
use everspan_storage::{Checkpoint, SegmentedStore, Store};
use everspan_types::{Error, Routing, Time};

use self::{
    broker::BrokerShell,
    members::DepartingReplicas,
    meta::{META, MetaShell},
    shard::ShardShell,
};
pub(crate) use self::{
    machine::{Machine, OpenError},
    mailboxes::{LogMessage, MailboxMessage, Mailboxes},
};
use crate::{
    message::{NodeProcessId, Packet, ShardCaller},
    record::Observations,
    sched::{Addr, NodeEvent, Scheduler, SimEvent},
    setup::{Mutation, Setup},
};

/// Interval of Raft's ticks.
const LOG_TICK: Duration = Duration::from_millis(100);
/// Interval at which unneeded log files are deleted.
const PURGE_INTERVAL: Duration = Duration::from_secs(2);

/// Access to the simulation for the parts of a node.
pub(crate) struct NodeContext<'a> {
    pub(crate) sched: &'a mut Scheduler,
    pub(crate) record: &'a mut Observations,
    pub(crate) setup: &'a Setup,
    pub(crate) at: NodeProcessId,
    /// By how much the node's clock is ahead of true time.
    pub(crate) clock_ahead: Duration,
}

impl NodeContext<'_> {
    /// The node's wall clock.
    pub(crate) fn now(&self) -> Time {
        self.sched.now + self.clock_ahead
    }

    pub(crate) fn after(&mut self, wait: Duration, event: NodeEvent) {
        let at = self.at;
        self.sched.after(wait, SimEvent::Node(at, event));
    }

    pub(crate) fn has_mutation(&self, mutation: Mutation) -> bool {
        self.setup.mutation == Some(mutation)
    }
}

/// The server process, from a start to the next crash.
#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub(crate) shards: BTreeMap<u32, ShardShell>,
    pub(crate) meta: MetaShell,
    pub(crate) store: Arc<SegmentedStore>,
    broker: BrokerShell,
    pub(crate) log: Log<FaultyFs>,
    pub(crate) post: Mailboxes,
    pub(crate) leaving: DepartingReplicas,
    /// Which worker versions get which tasks, as far as the node knows.
    pub(crate) routing: Routing,
    pub(crate) concurrency: everspan_types::concurrency::ConcurrencyLookup,
    log_retries: bool,
    log_write: Option<LogWrite<FaultyFs>>,
    /// A tick of the log waits for the end of its write.
    is_tick_due: bool,
    pub(crate) syncs_stall_until: Time,
    /// See `DiskIdentity::has_forgotten`.
    has_forgotten: bool,
    log_failed: bool,
    pub(crate) log_hangs_until: Time,
    /// True if the last checkpoint could not be written.
    pub(crate) rows_fail: bool,
    /// One of the next proposals is refused because the log's queue is full.
    pub(crate) drops_proposal: bool,
    /// Accepts proposals from any term. This is a planted bug.
    takes_any_term: bool,
}

impl NodeProcess {
    /// Passes a client's or worker's packet to the mailboxes.
    pub(crate) fn arrive(&mut self, cx: &mut NodeContext<'_>, packet: Packet) {
        match packet {
            Packet::Call { attempt, request } => self.post.call(cx, attempt, request),
            Packet::Poll { id, queue, poller, wait } => {
                self.post.poll(cx, id, queue, poller, wait);
            }
            Packet::CancelPoll { id } => self.post.cancel_poll(cx, id),
        }
    }

    /// Handles an event in the node. Returns an error if a thread of the real server would panic, and
    /// `Ok(false)` on a disk error.
    pub(crate) fn handle(
        &mut self,
        cx: &mut NodeContext<'_>,
        event: NodeEvent,
    ) -> Result<bool, String> {
        match event {
            NodeEvent::Dispatch(Addr::Log)
            | NodeEvent::LogTick
            | NodeEvent::LogRetry
            | NodeEvent::LogSync
                if cx.sched.now < self.log_hangs_until =>
            {
                cx.after(self.log_hangs_until.since(cx.sched.now), event);
            }
            NodeEvent::Dispatch(Addr::Log) => return Ok(self.dispatch_log(cx)),
            NodeEvent::Dispatch(Addr::Checkpoint) => {
                if let Some(MailboxMessage::Checkpoint(id, checkpoint)) =
                    self.post.take(cx, Addr::Checkpoint)
                {
                    return Ok(self.checkpoint(cx, id, &checkpoint));
                }
            }
            NodeEvent::Dispatch(Addr::Meta) => {
                if let Some(MailboxMessage::Meta(message)) = self.post.take(cx, Addr::Meta) {
                    self.meta.take(&mut self.post, cx, message);
                }
            }
            NodeEvent::Dispatch(Addr::Broker) => {
                if let Some(MailboxMessage::Broker(message)) = self.post.take(cx, Addr::Broker) {
                    self.broker.handle(&mut self.post, cx, message);
                }
            }
            NodeEvent::Dispatch(addr @ Addr::Shard(id)) => {
                match (self.post.take(cx, addr), self.shards.get_mut(&id)) {
                    (Some(MailboxMessage::Shard(message)), Some(shard)) => {
                        shard.handle(&mut self.post, cx, message);
                    }
                    // The replica was removed meanwhile.
                    (
                        Some(MailboxMessage::Shard(Input::Request(
                            _,
                            ShardCaller { peer_request_id: Some(peer_request_id), .. },
                        ))),
                        None,
                    ) => {
                        let error = Error::unavailable(format!("shard {id} is not here"));
                        self.post.answer(cx, peer_request_id, Err(error));
                    }
                    _ => {}
                }
            }
            NodeEvent::Dispatch(addr @ Addr::Run(id, actor)) => {
                if let Some(MailboxMessage::Run(message)) = self.post.take(cx, addr)
                    && let Some(shard) = self.shards.get_mut(&id)
                {
                    shard.handle_run(&mut self.post, cx, actor, message);
                }
            }
            NodeEvent::Wake(id, armed) => {
                if let Some(shard) = self.shards.get_mut(&id) {
                    shard.wake(&mut self.post, cx, armed);
                }
            }
            NodeEvent::FromSelf(id, own) => {
                if let Some(shard) = self.shards.get_mut(&id) {
                    shard.handle(&mut self.post, cx, Input::FromSelf(*own));
                }
            }
            NodeEvent::RunTimer(id, actor, armed) => {
                if let Some(shard) = self.shards.get_mut(&id) {
                    shard.run_timer(&mut self.post, cx, actor, armed);
                }
            }
            NodeEvent::BrokerTimer(armed) => self.broker.timer(&mut self.post, cx, armed),
            NodeEvent::Measure => self.broker.measure(&mut self.post, cx),
            NodeEvent::LogTick => {
                cx.after(LOG_TICK, NodeEvent::LogTick);
                self.is_tick_due = true;
                return Ok(self.log_retries || self.write_log(cx));
            }
            NodeEvent::Broken { number, was_sent } => self.post.fail_request(cx, number, was_sent),
            NodeEvent::Gone(node) => self.post.handle_disconnect(cx, node),
            NodeEvent::Retry(number) => self.post.retry_request(cx, number),
            NodeEvent::OfferSoft => {
                for shard in self.shards.values_mut() {
                    shard.handle(&mut self.post, cx, Input::NodesChanged);
                }
            }
            NodeEvent::Meta(own) => self.meta.own(&mut self.post, cx, own),
            NodeEvent::ConcurrencyChanged => {
                for shard in self.shards.values_mut() {
                    shard.handle(&mut self.post, cx, Input::ConcurrencyChanged);
                }
            }
            NodeEvent::Rerouted(queues) => self.reroute(cx, &queues),
            NodeEvent::LogRetry => {
                self.log_retries = false;
                return Ok(self.write_log(cx));
            }
            NodeEvent::LogSync => return Ok(self.sync_log(cx)),
            NodeEvent::Purge => {
                cx.after(PURGE_INTERVAL, NodeEvent::Purge);
                return Ok(self.log.purge().is_ok());
            }
        }
        Ok(true)
    }

    fn checkpoint(&mut self, cx: &mut NodeContext<'_>, id: u32, checkpoint: &Checkpoint) -> bool {
        let outcome = checkpoint.write(&*self.store, cx.setup.checkpoint_ops);
        if outcome.is_ok() {
            // As on a server, a failed step is repeated after the next checkpoint.
            let _ = self.store.tidy();
        }
        let is_written = outcome.is_ok();
        self.rows_fail = !is_written;
        if id == META {
            self.post.send_to_meta(cx, MetaInput::CheckpointDone(is_written));
            return is_written;
        }
        let done = Input::CheckpointDone {
            outcome: outcome.map_err(|e| e.to_string()),
            took: Duration::ZERO,
        };
        self.post.send(cx, Addr::Shard(id), MailboxMessage::Shard(done));
        is_written
    }
}
