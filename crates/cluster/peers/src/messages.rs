//! The messages between nodes.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

/// Header with the name of the cluster that a call is for.
pub(crate) const CLUSTER: &str = "everspan-cluster";
/// Header with the protocol that a call speaks.
pub(crate) const PROTOCOL_HEADER: &str = "everspan-protocol";
/// Header with the newest protocol that the calling node may speak.
pub(crate) const SPEAKS: &str = "everspan-speaks";
/// Header with the cluster's ID, if the calling node knows it.
pub(crate) const FOUNDED: &str = "everspan-founded";
/// Header with the calling node.
pub(crate) const NODE: &str = "everspan-node";
/// Largest message: an answer may hold a page of a history.
pub(crate) const MESSAGE_MAX: usize = 256 << 20;

/// The part of a node that a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    Shards,
    /// The task-queue brokers.
    Brokers,
    /// The metadata Raft group.
    Meta,
    /// The part that serves clients.
    Frontend,
    /// Drills, in which nodes fail on purpose.
    Drills,
    /// Sign-ins to the web UI.
    WebUi,
    /// The continuous backup.
    Backup,
}

impl Topic {
    pub(crate) const ALL: [Topic; 7] = [
        Topic::Shards,
        Topic::Brokers,
        Topic::Meta,
        Topic::Frontend,
        Topic::Drills,
        Topic::WebUi,
        Topic::Backup,
    ];

    pub(crate) fn of(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|topic| topic.number() == number)
    }

    pub(crate) fn number(self) -> u32 {
        match self {
            Topic::Shards => 1,
            Topic::Brokers => 2,
            Topic::Meta => 3,
            Topic::Frontend => 4,
            Topic::Drills => 5,
            Topic::WebUi => 6,
            Topic::Backup => 7,
        }
    }
}

/// How a node identifies itself when it calls another.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Introduction {
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    /// The name of its cluster.
    #[prost(string, tag = "2")]
    pub(crate) cluster: String,
    /// The ID of its cluster; empty if it knows none.
    #[prost(string, tag = "3")]
    pub(crate) founded: String,
    /// The protocol that it speaks now.
    #[prost(uint32, tag = "4")]
    pub(crate) protocol: u32,
    /// The newest protocol that it may speak.
    #[prost(uint32, tag = "5")]
    pub(crate) speaks: u32,
}

/// A request to open a connection.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Opening {
    #[prost(message, required, tag = "1")]
    pub(crate) by: Introduction,
    #[prost(enumeration = "ConnectionKind", tag = "2")]
    pub(crate) kind: i32,
    /// If not 0, the connection only relays a connection to this node.
    #[prost(uint64, tag = "3")]
    pub(crate) relay_to: u64,
}

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum ConnectionKind {
    /// Batches of log messages, from the node that opened it.
    Log = 0,
    /// [`Frames`], in both directions.
    Requests = 1,
}

/// The answer to an [`Opening`].
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Verdict {
    /// Why the connection is not open.
    #[prost(string, optional, tag = "1")]
    pub(crate) refusal: Option<String>,
}

/// A heartbeat.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Hello {
    /// The node that sends it.
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    /// True if the node takes no new work: it starts, or is about to stop.
    #[prost(bool, tag = "2")]
    pub(crate) is_closed: bool,
    /// The ID of its cluster; empty if it knows none.
    #[prost(string, tag = "4")]
    pub(crate) founded: String,
    /// True if it was in a cluster before it started.
    #[prost(bool, tag = "5")]
    pub(crate) is_old: bool,
    /// In an answer: true if the answering node does not know the requesting one.
    #[prost(bool, tag = "6")]
    pub(crate) is_stranger: bool,
    /// `HOST:PORT` where other nodes reach it.
    #[prost(string, tag = "7")]
    pub(crate) address: String,
    /// Its clock, in milliseconds since 1970.
    #[prost(int64, tag = "8")]
    pub(crate) millis: i64,
    #[prost(string, tag = "3")]
    pub(crate) release: String,
    /// The protocol that it speaks now.
    #[prost(uint32, tag = "9")]
    pub(crate) protocol: u32,
    /// The newest protocol that it may speak.
    #[prost(uint32, tag = "10")]
    pub(crate) speaks: u32,
    /// True if clients on other machines can reach it without credentials.
    #[prost(bool, tag = "11")]
    pub(crate) is_open: bool,
    /// True if it allows fault injection.
    #[prost(bool, tag = "12")]
    pub(crate) is_breakable: bool,
    /// Missing while a node starts.
    #[prost(message, optional, tag = "13")]
    pub(crate) usage: Option<NodeUsage>,
    #[prost(enumeration = "StopStage", tag = "14")]
    pub(crate) stop: i32,
    /// In an answer: true if the requesting node is missing from the view of the answering one.
    #[prost(bool, tag = "15")]
    pub(crate) misses_caller: bool,
    /// In a request: nodes that the sender watches, and that are late.
    #[prost(uint64, repeated, tag = "20")]
    pub(crate) late: Vec<u64>,
    #[prost(message, optional, tag = "30")]
    pub(crate) health: Option<Health>,
    /// Nodes that it reaches only through a relay.
    #[prost(uint64, repeated, tag = "31")]
    pub(crate) relayed: Vec<u64>,
    /// A random ID of its process.
    #[prost(fixed64, optional, tag = "32")]
    pub(crate) process: Option<u64>,
    /// In an answer: the process that answers at the address of the requesting node.
    #[prost(fixed64, optional, tag = "33")]
    pub(crate) reached_process: Option<u64>,
    /// In an answer: for how many milliseconds each unreachable node has been silent.
    #[prost(btree_map = "uint64, uint64", tag = "34")]
    pub(crate) silences_ms: BTreeMap<u64, u64>,
    /// The bits of [`NodeProblems`].
    #[prost(uint32, tag = "35")]
    pub(crate) problems: u32,
    /// In an answer.
    #[prost(message, optional, tag = "36")]
    pub(crate) setup: Option<NodeSetup>,
}

/// What a node reports about its settings and certificates.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NodeSetup {
    /// Checksums of the settings that all nodes must share. A later release may append more.
    #[prost(uint32, repeated, tag = "1")]
    pub settings: Vec<u32>,
    /// Why certificates need attention soon, each as the rest of a sentence about the node.
    #[prost(string, repeated, tag = "2")]
    pub certificate_warnings: Vec<String>,
    /// The same for certificates in use that others reject now.
    #[prost(string, repeated, tag = "3")]
    pub certificate_failures: Vec<String>,
    // Release 0.8.0 sends tag 4.
}

/// A problem that a node finds with itself. The numbers are bits in heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum NodeProblem {
    /// Most nodes agree on another time than its machine's.
    WrongClock = 0,
    /// The clocks disagree, and none has a majority.
    DisputedClock = 1,
    /// Its time waits for a clock that has jumped back.
    TimeAhead = 2,
    CrashLoop = 3,
    /// One of its replicas contradicts another node's.
    Diverged = 4,
    /// Its free disk space nears the reserve.
    DiskLow = 5,
    /// Its free disk space is less than the reserve.
    DiskFull = 6,
    /// One of its shard threads makes no progress.
    Stalled = 7,
}

/// A set of [`NodeProblem`]s.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeProblems(pub(crate) u32);

impl NodeProblems {
    /// True if the set has a problem.
    #[must_use]
    pub fn has(self, problem: NodeProblem) -> bool {
        self.0 & 1 << problem as u32 != 0
    }

    pub(crate) fn set(&mut self, problem: NodeProblem, is_present: bool) {
        self.0 = self.0 & !(1 << problem as u32) | u32::from(is_present) << problem as u32;
    }

    /// Those that this release knows.
    pub fn iter(self) -> impl Iterator<Item = NodeProblem> {
        (0..).map_while(|bit| NodeProblem::try_from(bit).ok()).filter(move |one| self.has(*one))
    }

    /// True if other nodes should lead the node's shards.
    #[must_use]
    pub fn prevent_leading(self) -> bool {
        self.has(NodeProblem::WrongClock) || self.has(NodeProblem::CrashLoop)
    }
}

/// The `cause` of a node that gives up its work because of a [`NodeProblem`].
const OTHER_CAUSE: i32 = 3;

/// How fast a node finds itself.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Health {
    #[prost(uint32, tag = "1")]
    pub(crate) delay_ms: u32,
    /// A [`SlowCause`] or [`OTHER_CAUSE`], if the node gives up its work.
    #[prost(int32, optional, tag = "2")]
    pub(crate) cause: Option<i32>,
    /// True if its disk seems slow. Its peers then measure theirs, even if they are idle.
    #[prost(bool, tag = "3")]
    pub doubts_disk: bool,
}

impl Health {
    /// The typical delay of its disk, processor or network, whichever is longest.
    #[must_use]
    pub fn delay(&self) -> Duration {
        Duration::from_millis(self.delay_ms.into())
    }

    /// What makes the node slow, if it is.
    #[must_use]
    pub fn slow(&self) -> Option<SlowCause> {
        SlowCause::try_from(self.cause?).ok()
    }

    /// True if the node gives up its leaders and brokers.
    #[must_use]
    pub fn gives_up_work(&self) -> bool {
        self.cause.is_some()
    }

    /// Makes the node give up its work, even if it is not slow.
    pub fn give_up_work(&mut self) {
        self.cause.get_or_insert(OTHER_CAUSE);
    }
}

/// What makes a node slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum SlowCause {
    Disk = 0,
    Processor = 1,
    Network = 2,
}

impl SlowCause {
    /// Its name in logs, metrics and statuses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Processor => "processor",
            Self::Network => "network",
        }
    }
}

/// A node's stage of shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum StopStage {
    Stays = 0,
    /// It is shutting down, and keeps serving until the others no longer need it.
    Waits = 1,
    /// It may stop at any moment.
    Leaves = 2,
}

/// A node's use of its machine's resources.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct NodeUsage {
    /// Size of the disk with the node's data.
    #[prost(uint64, tag = "1")]
    pub disk_bytes: u64,
    /// Free space that the node can use.
    #[prost(uint64, tag = "2")]
    pub disk_free_bytes: u64,
    /// Use of the available processors, in percent.
    #[prost(uint32, tag = "3")]
    pub processor_percent: u32,
    /// Where its memory is.
    #[prost(message, optional, tag = "10")]
    pub memory: Option<MemoryUsage>,
}

/// Where a node's memory is.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct MemoryUsage {
    /// The budget, `node.memory_bytes`.
    #[prost(uint64, tag = "1")]
    pub budget_bytes: u64,
    /// Calls in progress, with their requests and responses.
    #[prost(uint64, tag = "2")]
    pub calls_bytes: u64,
    /// Loaded runs.
    #[prost(uint64, tag = "3")]
    pub runs_bytes: u64,
    /// Task queues.
    #[prost(uint64, tag = "4")]
    pub queues_bytes: u64,
    /// Changes that a checkpoint or another replica still needs.
    #[prost(uint64, tag = "5")]
    pub changes_bytes: u64,
    /// The rest of the process: code, the database's cache, free heap.
    #[prost(uint64, tag = "6")]
    pub other_bytes: u64,
}

/// A message from one node to another.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Envelope {
    /// Number of the [`Topic`](crate::Topic).
    #[prost(uint32, tag = "1")]
    pub(crate) topic: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) body: Bytes,
}

/// Requests or answers that are sent together.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Frames {
    /// In order.
    #[prost(message, repeated, tag = "1")]
    pub(crate) frames: Vec<Frame>,
}

/// A request, an answer, or a part of one.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Frame {
    /// Number of the request on its stream, from the requesting node.
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(enumeration = "FrameKind", tag = "2")]
    pub(crate) kind: i32,
    /// Of a request: number of the [`Topic`](crate::Topic).
    #[prost(uint32, tag = "3")]
    pub(crate) topic: u32,
    /// The request, the answer, or why there is no answer.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) body: Bytes,
    /// True if the body continues in the next frame with the same ID.
    #[prost(bool, tag = "5")]
    pub(crate) has_more: bool,
}

impl Frame {
    /// An empty frame.
    pub(crate) fn of(kind: FrameKind) -> Self {
        Self { kind: kind.into(), ..Self::default() }
    }
}

/// The content of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum FrameKind {
    Request = 0,
    /// The requesting node no longer waits.
    Dropped = 1,
    Answer = 2,
    /// The node cannot answer, and did nothing.
    Refused = 3,
}
