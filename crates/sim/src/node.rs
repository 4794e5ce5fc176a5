//! A machine, with its disk and clock, and the server process that runs on it.

mod broker;
mod link;
mod members;
pub(crate) mod meta;
mod nodes;
mod questions;
mod refusals;
pub(crate) mod shard;
mod snapshot;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::Path,
    sync::Arc,
    time::Duration,
};

use everspan_broker::{Owners, broker::message::Input as BrokerInput};
use everspan_meta::replica::Input as MetaInput;
use everspan_peers::Nodes;
use everspan_replication::{
    Config, Error as LogError, LogAction, LogEvent, Message as LogTalk, RaftNode as Log,
    faulty::FaultyFs,
};
use everspan_shard::{
    Routes, ShardMap,
    message::{Input, RunInput},
};
use everspan_storage::Checkpoint;
use everspan_types::{Error, Routing, Time};

use self::{
    broker::BrokerShell,
    members::{DepartingReplicas, Placements},
    meta::{META, MetaMessage, MetaShell, MetaStatus},
    nodes::SimNodes,
    questions::Questions,
    shard::ShardShell,
    snapshot::SharedSnapshot,
};
use crate::{
    message::{Incarnation, Packet, PeerMessage, QuestionId, ShardCaller},
    record::Observations,
    sched::{Addr, NodeEvent, Scheduler, SimEvent},
    setup::{Mutation, Setup},
    store::SimStore,
};

/// Pause before a failed log write is retried, as in the log's thread.
const LOG_RETRY: Duration = Duration::from_millis(500);
/// Interval of Raft's ticks.
const LOG_TICK: Duration = Duration::from_millis(100);
/// Interval at which unneeded log files are deleted.
const PURGE_EVERY: Duration = Duration::from_secs(2);
/// Longer than any seed lasts, because the checks read closed runs.
pub(crate) const RETENTION: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Access to the simulation for the parts of a node.
pub(crate) struct NodeContext<'a> {
    pub(crate) sched: &'a mut Scheduler,
    pub(crate) record: &'a mut Observations,
    pub(crate) setup: &'a Setup,
    pub(crate) at: Incarnation,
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

    pub(crate) fn mutated(&self, mutation: Mutation) -> bool {
        self.setup.mutation == Some(mutation)
    }
}

/// A message to a part of the node.
#[derive(Debug)]
pub(crate) enum MailboxMessage {
    Shard(Input<ShardCaller>),
    Run(RunInput),
    Broker(BrokerInput<QuestionId>),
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
}

/// The mailboxes of a node, and its connections to other nodes. Each mailbox is first in, first out, and
/// its owner takes messages at its own pace.
#[derive(Debug)]
pub(crate) struct Mailboxes {
    boxes: BTreeMap<Addr, VecDeque<MailboxMessage>>,
    pub(crate) questions: Questions,
    pub(crate) nodes: SimNodes,
    pub(crate) routes: Routes<SimNodes>,
    pub(crate) owners: Owners<SimNodes>,
    /// Shards with a replica on this node.
    pub(crate) local_shards: BTreeSet<u32>,
    /// Which shard owns which slots, as far as the node knows.
    pub(crate) map: ShardMap,
    /// Why the log cannot be written now. All parts of the node see it.
    pub(crate) stalled: Option<String>,
    /// The state of the meta group, as the node knows it.
    pub(crate) meta: MetaStatus,
}

impl Mailboxes {
    fn new(me: u64, setup: &Setup) -> Self {
        let nodes = SimNodes::new(me, setup);
        Self {
            boxes: BTreeMap::new(),
            questions: Questions::default(),
            routes: Routes::new(nodes.clone(), setup.nodes(), setup.all_shards()),
            owners: Owners::new(nodes.clone()),
            nodes,
            local_shards: BTreeSet::new(),
            map: ShardMap::founded(setup.shards),
            stalled: None,
            meta: MetaStatus::default(),
        }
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
            Addr::Log => cx.sched.rng.micros(50, cx.setup.log_delay_us),
            Addr::Checkpoint => cx.sched.rng.millis(1, 200),
            _ => cx.sched.rng.micros(1, cx.setup.turn_delay_us),
        };
        // Sometimes a step takes long, as on a slow disk or a busy core.
        let hiccup = match cx.setup.hiccup_every {
            0 => Duration::ZERO,
            n if cx.sched.rng.below(n) > 0 => Duration::ZERO,
            _ => cx.sched.rng.millis(50, 3_000),
        };
        cx.after(wait + hiccup, NodeEvent::Turn(to));
    }

    fn take(&mut self, cx: &mut NodeContext<'_>, from: Addr) -> Option<MailboxMessage> {
        let mailbox = self.boxes.get_mut(&from)?;
        let message = mailbox.pop_front();
        if mailbox.is_empty() {
            self.boxes.remove(&from);
        } else {
            Self::arm(cx, from);
        }
        message
    }

    fn take_all(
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
    fn report(&mut self, cx: &mut NodeContext<'_>, group: u32, events: Vec<LogEvent>) {
        if group == META {
            return self.send_to_meta(cx, MetaInput::LogEvents(events));
        }
        self.send(cx, Addr::Shard(group), MailboxMessage::Shard(Input::LogEvents(events)));
    }

    /// Number of messages in a mailbox.
    pub(crate) fn pending(&self, to: Addr) -> usize {
        self.boxes.get(&to).map_or(0, VecDeque::len)
    }
}

/// The server process, from a start to the next crash.
#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub(crate) shards: BTreeMap<u32, ShardShell>,
    pub(crate) meta: MetaShell,
    broker: BrokerShell,
    pub(crate) log: Log<FaultyFs>,
    pub(crate) post: Mailboxes,
    pub(crate) leaving: DepartingReplicas,
    /// Which worker versions get which tasks, as far as the node knows.
    pub(crate) routing: Routing,
    pub(crate) concurrency: everspan_types::concurrency::ConcurrencyLookup,
    log_retries: bool,
    log_failed: bool,
    /// True if the last checkpoint could not be written.
    pub(crate) rows_fail: bool,
    /// The next proposal is refused because the log's queue is full.
    pub(crate) drops_proposal: bool,
    /// Accepts proposals from any term. This is a planted bug.
    takes_any_term: bool,
}

/// A machine, which outlives the processes on it.
#[derive(Debug)]
pub(crate) struct Machine {
    /// Its number, from 1.
    pub(crate) id: u64,
    dir: tempfile::TempDir,
    pub(crate) fs: Arc<FaultyFs>,
    pub(crate) store: Arc<SimStore>,
    pub(crate) clock_ahead: Duration,
    pub(crate) versions: SharedSnapshot,
    /// Number of crashes so far. It identifies the current process.
    pub(crate) life: u64,
    pub(crate) up: Option<NodeProcess>,
    /// Nothing happens on the machine until then.
    pub(crate) paused_until: Time,
    /// The power fails at the first disk error.
    pub(crate) dies_on_error: bool,
    /// Disk errors are expected now. A power cycle repairs the disk.
    pub(crate) is_broken: bool,
}

/// Directory for the files of simulated machines, which are empty.
fn base() -> std::path::PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() }
}

impl Machine {
    pub(crate) fn new(id: u64, setup: &Setup) -> Result<Self, String> {
        let made = tempfile::Builder::new().prefix("everspan-sim-").tempdir_in(base());
        let made = made.or_else(|_| tempfile::tempdir());
        Ok(Self {
            id,
            dir: made.map_err(|e| format!("no directory for a simulated log: {e}"))?,
            fs: Arc::default(),
            store: Arc::default(),
            clock_ahead: setup.skew * (id as u32 - 1) / setup.nodes,
            versions: SharedSnapshot::default(),
            life: 0,
            up: None,
            paused_until: Time::ZERO,
            dies_on_error: false,
            is_broken: false,
        })
    }

    pub(crate) fn at(&self) -> Incarnation {
        Incarnation { node: self.id, life: self.life }
    }

    /// Directory of the machine's files.
    pub(crate) fn directory(&self) -> String {
        self.dir.path().display().to_string()
    }

    /// Starts the server with the data on disk.
    pub(crate) fn start(
        &mut self,
        cx: &mut NodeContext<'_>,
        placing: Placements,
    ) -> Result<(), String> {
        let setup = cx.setup;
        if cx.mutated(Mutation::SkipFsync) {
            self.fs.skip_sync(true);
        }
        if cx.mutated(Mutation::SkipFlush) {
            self.store.skip_flushes();
        }
        if cx.mutated(Mutation::SkipChecksums) {
            self.store.skip_checksums();
        }
        let config = Config {
            file_bytes: setup.file_bytes,
            purge_bytes: setup.file_bytes * 2,
            node_id: self.id,
            lag_bytes_max: setup.lag_bytes_max,
            kept_bytes_max: setup.kept_bytes_max,
            ..Config::new(self.dir.path().join("log"))
        };
        let log = Log::open_with(&config, self.fs.clone());
        let mut log = log.map_err(|e| format!("the log does not open after a crash: {e}"))?;
        log.set_waiting_bytes_max(setup.waiting_bytes_max);
        let mut post = Mailboxes::new(self.id, setup);
        post.routes.set_placed(placing);
        if !post.nodes.is_alone() {
            cx.after(LOG_TICK, NodeEvent::LogTick);
        }
        post.send(cx, Addr::Log, MailboxMessage::Log(LogMessage::Poll));
        cx.after(PURGE_EVERY, NodeEvent::Purge);
        let broker = BrokerShell::new(cx);
        let mut meta = MetaShell::open(&post, cx, &self.store, &mut log, self.versions.clone())?;
        meta.begin(&mut post, cx);
        let mut up = NodeProcess {
            shards: BTreeMap::new(),
            meta,
            broker,
            log,
            post,
            leaving: DepartingReplicas::new(),
            routing: self.versions.routing(),
            concurrency: self.versions.concurrency(),
            log_retries: false,
            log_failed: false,
            rows_fail: false,
            drops_proposal: false,
            takes_any_term: cx.mutated(Mutation::AnyTerm),
        };
        up.open_replicas(cx, &self.store)?;
        self.up = Some(up);
        Ok(())
    }

    /// Cuts the power. Data that was not synced is lost or torn.
    pub(crate) fn power_off(&mut self, sched: &mut Scheduler) {
        self.up = None;
        self.paused_until = Time::ZERO;
        (self.dies_on_error, self.is_broken) = (false, false);
        self.life += 1;
        self.fs.crash(sched.rng.next());
        let kept = sched.rng.below(self.store.unflushed() + 1);
        self.store.crash_keeping(kept);
        let Incarnation { node, life } = self.at();
        sched.log(|| format!("node {node} is down; life {life} is to come"));
    }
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
        store: &SimStore,
        event: NodeEvent,
    ) -> Result<bool, String> {
        match event {
            NodeEvent::Turn(Addr::Log) => return Ok(self.log_turn(cx)),
            NodeEvent::Turn(Addr::Checkpoint) => {
                if let Some(MailboxMessage::Checkpoint(id, checkpoint)) =
                    self.post.take(cx, Addr::Checkpoint)
                {
                    return Ok(self.checkpoint(cx, store, id, &checkpoint));
                }
            }
            NodeEvent::Turn(Addr::Meta) => {
                if let Some(MailboxMessage::Meta(message)) = self.post.take(cx, Addr::Meta) {
                    self.meta.take(&mut self.post, cx, message);
                }
            }
            NodeEvent::Turn(Addr::Broker) => {
                if let Some(MailboxMessage::Broker(message)) = self.post.take(cx, Addr::Broker) {
                    self.broker.handle(&mut self.post, cx, message);
                }
            }
            NodeEvent::Turn(addr @ Addr::Shard(id)) => {
                match (self.post.take(cx, addr), self.shards.get_mut(&id)) {
                    (Some(MailboxMessage::Shard(message)), Some(shard)) => {
                        shard.handle(&mut self.post, cx, message);
                    }
                    // The replica was removed meanwhile.
                    (
                        Some(MailboxMessage::Shard(Input::Request(
                            _,
                            ShardCaller { question_id: Some(question_id), .. },
                        ))),
                        None,
                    ) => {
                        let error = Error::unavailable(format!("shard {id} is not here"));
                        self.post.answer(cx, question_id, Err(error));
                    }
                    _ => {}
                }
            }
            NodeEvent::Turn(addr @ Addr::Run(id, actor)) => {
                if let Some(MailboxMessage::Run(message)) = self.post.take(cx, addr)
                    && let Some(shard) = self.shards.get_mut(&id)
                {
                    shard.turn(&mut self.post, cx, actor, message);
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
                self.log.tick();
                return Ok(self.log_retries || self.write_log(cx));
            }
            NodeEvent::Broken { number, was_sent } => self.post.broken(cx, number, was_sent),
            NodeEvent::Gone(node) => self.post.gone(cx, node),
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
            NodeEvent::Purge => {
                cx.after(PURGE_EVERY, NodeEvent::Purge);
                return Ok(self.log.purge().is_ok());
            }
        }
        Ok(true)
    }

    fn log_turn(&mut self, cx: &mut NodeContext<'_>) -> bool {
        let most = 1 + cx.sched.rng.below(64);
        for message in self.post.take_all(Addr::Log, most, cx) {
            match message {
                MailboxMessage::Log(LogMessage::Of(shard, action)) => {
                    self.log_action(cx, shard, action)
                }
                MailboxMessage::Log(LogMessage::Received(messages)) => {
                    for (group, message) in messages {
                        // Other errors are harmless: the group is not open yet, or the answer is late.
                        if let Err(error @ LogError::Corrupt(_)) = self.log.receive(group, message)
                        {
                            cx.record.fail(format!("a replica is broken: {error}"));
                        }
                    }
                }
                MailboxMessage::Log(LogMessage::Compactable(group, index)) => {
                    self.log.receive_shared_index(group, index)
                }
                MailboxMessage::Log(LogMessage::Fetching(group, node)) => {
                    self.log.receive_fetching(group, node);
                }
                _ => {}
            }
        }
        self.log_retries || self.write_log(cx)
    }

    /// Carries out a replica's request to the log.
    fn log_action(&mut self, cx: &mut NodeContext<'_>, shard: u32, action: LogAction) {
        let group = u64::from(shard);
        let mut refuse = |post: &mut Mailboxes, seq, reason: String| {
            post.report(cx, shard, vec![LogEvent::Refused { seq, reason }]);
        };
        match action {
            LogAction::Propose { term, seq, data } => {
                let taken = if std::mem::take(&mut self.drops_proposal) {
                    self.log.fence(group);
                    Err(LogError::Refused("too much waits for the log".into()))
                } else if self.takes_any_term {
                    self.log.propose(group, seq, data)
                } else {
                    self.log.propose_in(group, term, seq, data)
                };
                match taken {
                    Ok(()) | Err(LogError::Stale(_)) => {}
                    Err(error) => refuse(&mut self.post, seq, error.to_string()),
                }
            }
            LogAction::Confirm { term, token } => {
                if self.log.leads_in(group, term) {
                    self.log.confirm(group, token);
                }
            }
            // The real server, too, only logs a warning if this is refused.
            LogAction::Compact(index) => drop(self.log.compact(group, index)),
            LogAction::Transfer(to) => self.log.transfer(group, to),
            LogAction::Resign => self.log.resign(group),
            LogAction::GiveUp => {
                self.log.fence(group);
                refuse(&mut self.post, 0, "given up".into());
            }
            LogAction::Restored(index) => self.log.restored(group, index),
            LogAction::SetDamaged(is_damaged) => self.log.set_damaged(group, is_damaged),
            LogAction::SetMembers(wanted) => self.log.set_members(group, wanted),
            // This goes over the network; see `ShardShell`.
            LogAction::Fetching(_) => {}
        }
    }

    fn write_log(&mut self, cx: &mut NodeContext<'_>) -> bool {
        // Some messages and events leave before this node has written to its disk, and so even if the write
        // fails.
        let (mut outgoing, mut reported) = (Vec::new(), Vec::new());
        let later = self.log.poll_sending(&mut |messages, events| {
            outgoing.append(messages);
            reported.append(events);
        });
        reported.extend(later.unwrap_or_default());
        outgoing.append(&mut self.log.take_messages());
        let mut by_node: BTreeMap<u64, Vec<(u64, LogTalk)>> = BTreeMap::new();
        for (group, message) in outgoing {
            by_node.entry(message.to).or_default().push((group, message));
        }
        for (node, messages) in by_node {
            cx.send(node, PeerMessage::Log(messages));
        }
        for (node, group, index) in self.log.take_shared_indexes() {
            cx.send(node, PeerMessage::Compactable(group, index));
        }
        let mut by_shard: BTreeMap<u32, Vec<LogEvent>> = BTreeMap::new();
        for (group, event) in reported {
            by_shard.entry(group as u32).or_default().push(event);
        }
        for (shard, events) in by_shard {
            self.post.report(cx, shard, events);
        }
        let error = self.log.stalled().cloned();
        self.post.stalled = error.as_ref().map(ToString::to_string);
        if error.is_some() && !self.log_retries {
            self.log_retries = true;
            cx.after(LOG_RETRY, NodeEvent::LogRetry);
        }
        if matches!(error, Some(LogError::Unsynced(_))) && !self.log_failed {
            self.log_failed = true;
            // An operator notices and restarts the node.
            let (at, wait) = (cx.at, cx.sched.rng.millis(100, 5_000));
            cx.sched.after(wait, SimEvent::PowerOff(at));
            for id in self.shards.keys().copied().chain([META]) {
                self.post.report(cx, id, vec![LogEvent::Lost]);
            }
        }
        error.is_none()
    }

    fn checkpoint(
        &mut self,
        cx: &mut NodeContext<'_>,
        store: &SimStore,
        id: u32,
        checkpoint: &Checkpoint,
    ) -> bool {
        let outcome = checkpoint.write(store, cx.setup.checkpoint_ops);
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
