//! The virtual clock and the queue of future events.

use std::{collections::BTreeMap, time::Duration};

use everspan_shard::{HeldAt, HoldStep, call::Reply, message::SelfMessage};
use everspan_types::{Error, QueueKey, Result, StartedTask, Time};

use crate::{
    message::{Attempt, NodeProcessId, Packet, PeerMessage, PollId, ShardCaller},
    network::Network,
    rng::Rng,
    trace::SeedTrace,
};

/// True time at the start of every simulation.
pub(crate) const BEGIN: Time = Time::from_millis(1_700_000_000_000);

/// Address of a mailbox in a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Addr {
    Shard(u32),
    /// A loaded run: its shard, and the number of its actor.
    Run(u32, u64),
    /// The replica of the meta group.
    Meta,
    Broker,
    Log,
    Checkpoint,
}

/// An event within a node.
#[derive(Debug)]
pub(crate) enum NodeEvent {
    /// The owner of the mailbox takes a message.
    Dispatch(Addr),
    /// The shard's wake-up timer. Only the latest number counts.
    Wake(u32, u64),
    /// An input that a replica scheduled for itself.
    FromSelf(u32, Box<SelfMessage<ShardCaller>>),
    /// The timer of a loaded run: shard, actor, and number of the timer.
    RunTimer(u32, u64, u64),
    BrokerTimer(u64),
    /// The broker measures the load of its queues.
    Measure,
    /// A tick of Raft.
    LogTick,
    /// A request gets no answer. `was_sent` is false if it never arrived.
    Broken {
        number: u64,
        was_sent: bool,
    },
    /// The connection to a node broke.
    Gone(u64),
    /// A request is repeated.
    Retry(u64),
    /// Shards offer their tasks again, because brokers came or went with their nodes.
    OfferSoft,
    /// An input that the meta group's replica scheduled for itself.
    Meta(everspan_meta::replica::MetaSelfMessage),
    /// Tasks of these queues now go to other worker versions.
    Rerouted(Vec<QueueKey>),
    /// The node notifies its shards that concurrency limits have changed.
    ConcurrencyChanged,
    LogRetry,
    /// The log's running write reaches the disk.
    LogSync,
    Purge,
}

/// An event of the continuous backup.
#[derive(Debug)]
pub(crate) enum BackupEvent {
    /// A round begins.
    CollectLogReports,
    /// The round's cut begins.
    Hold,
    /// A step of the cut reaches a node.
    Request { step: u64, node: u64, shard: u32, request: HoldStep },
    /// A shard's answer reaches the coordinator.
    ShardResponse { step: u64, shard: u32, held: Result<HeldAt> },
    /// The coordinator waits no longer for the answers to this step.
    Timeout(u64),
    /// The cut with these indices is shipped.
    Ship(BTreeMap<u32, u64>),
    /// The next part of this shard's snapshot is copied.
    Page(u32),
}

/// An event of the simulation.
#[derive(Debug)]
pub(crate) enum SimEvent {
    /// An event within a node, if this process still runs.
    Node(NodeProcessId, NodeEvent),
    /// A packet reaches a node.
    Arrive(u64, Box<Packet>),
    /// A message reaches another node.
    Wire {
        from: u64,
        to: u64,
        wire: Box<PeerMessage>,
    },
    /// A node probes which other nodes are reachable.
    Probe(u64),
    /// A node searches the task of a poll: the number of its request, and its request ID.
    FindTask(NodeProcessId, u64, String),
    /// Decisions of the meta group are carried out.
    Place,
    /// A client lists all runs.
    List,
    /// The replicas' rows are compared.
    Compare,
    Backup(BackupEvent),
    Answer(Attempt, Result<Box<Reply>, Error>),
    PollAnswer(PollId, Option<Box<StartedTask>>),
    /// A caller's timeout ends.
    GiveUp(Attempt),
    /// An attempt of a call begins.
    Send(usize),
    /// A client makes a new call.
    Client(usize),
    /// The client of a schedule makes its next call.
    Keep(usize),
    /// An administrator changes the meta group's state.
    Administrate,
    /// A worker polls.
    Poll(PollId),
    /// A worker's timeout for a poll ends.
    PollGiveUp(PollId),
    Fault,
    /// A machine's disks are repaired.
    Repair(u64),
    /// A machine restarts, if it has not done so since this crash.
    Restart(NodeProcessId),
    /// The power fails, if this process still runs.
    PowerOff(NodeProcessId),
    /// The faults stop, or the next step of the settlement begins.
    Settle(u32),
}

/// The event queue, the clock, randomness, the network and the trace.
#[derive(Debug)]
pub(crate) struct Scheduler {
    /// True time. The nodes' clocks may differ.
    pub(crate) now: Time,
    pub(crate) network: Network,
    agenda: BTreeMap<(Time, u64), SimEvent>,
    next: u64,
    pub(crate) rng: Rng,
    pub(crate) trace: SeedTrace,
}

impl Scheduler {
    pub(crate) fn new(seed: u64, keeps_lines: bool) -> Self {
        Self {
            now: BEGIN,
            network: Network::default(),
            agenda: BTreeMap::new(),
            next: 0,
            rng: Rng::new(seed),
            trace: SeedTrace::new(keeps_lines),
        }
    }

    /// Time since the start, on a monotonic clock.
    pub(crate) fn monotonic_time(&self) -> Duration {
        self.now.since(BEGIN)
    }

    pub(crate) fn after(&mut self, wait: Duration, event: SimEvent) {
        self.next += 1;
        self.agenda.insert((self.now + wait, self.next), event);
    }

    /// Advances the clock to the next event and returns it, if there is one until `end`.
    pub(crate) fn pop(&mut self, end: Time) -> Option<SimEvent> {
        let entry = self.agenda.first_entry()?;
        let at = entry.key().0;
        if at > end {
            return None;
        }
        self.now = at;
        Some(entry.remove())
    }

    pub(crate) fn log(&mut self, line: impl FnOnce() -> String) {
        let now = self.now.since(BEGIN);
        self.trace.add(now, line);
    }
}
