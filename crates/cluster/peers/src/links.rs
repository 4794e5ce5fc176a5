//! The client side of connections between nodes.
//!
//! A node cannot distinguish a very slow link from a dead one. A connection must open within 1 s, including the TLS
//! handshake, and closes after 2 s without a packet, so it needs a few kB/s.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_base::{Time, wire::PROTOCOL};
use everspan_listen::Tls;
use everspan_memory::budget;
use parking_lot::{Mutex, RwLock};
use tokio::{
    runtime::Handle,
    sync::{Notify, mpsc, watch},
    task::AbortHandle,
};
use tonic::{
    Request,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};
use tracing::{info, warn};

use crate::{
    PeersError,
    cuts::CutSwitch,
    exchange::{PeerRequestError, RequestSender},
    messages::{
        CLUSTER, ConnectionKind, FOUNDED, Hello, Introduction, MESSAGE_MAX, NODE, NodeUsage,
        PROTOCOL_HEADER, SPEAKS, StopStage,
    },
    metrics,
    stubs::peers_client::PeersClient,
    tls::{Dialer, TIMEOUT},
    view::{PeerStatus, PeerTable, View},
};

mod addresses;
mod founding;
mod greeting;
pub(crate) mod presence;
mod problems;
mod relay;
mod requests;
mod streams;

use streams::{LogQueue, StreamDialer};

/// What a node announces until it knows its cluster's protocol. Other nodes adopt a higher number, and would then refuse
/// any member that lacks it. The previous release refuses a lower one.
const PROTOCOL_UNKNOWN: u8 = 2;
/// Most queued bytes of log messages to one node, and a 32nd of the budget of memory at most. More are dropped, and
/// Raft sends them again.
const QUEUED_BYTES_MAX: usize = 64 << 20;

/// This node, and the other nodes that it knows at the start.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// This node's number.
    pub me: u64,
    /// `HOST:PORT` where the others reach it.
    pub address: String,
    /// `HOST:PORT` of every other node that is known at the start. The node tries these before what the
    /// cluster has recorded, which may be out of date if addresses changed while no node was running.
    pub others: BTreeMap<u64, String>,
    /// `HOST:PORT` of more nodes that may exist. What the cluster has recorded takes precedence over these.
    pub seeds: BTreeMap<u64, String>,
    /// The newest protocol that this node may speak, [`PROTOCOL`] at most: see [`Peers::protocol`].
    pub speaks: u8,
    /// The name of the cluster, which all of its nodes share.
    pub cluster: String,
    /// The ID of the cluster, if this node already knows it.
    pub founded: Option<String>,
    /// True if this node was in a cluster before, so that others may rely on what it acknowledged.
    pub is_old: bool,
    /// True if clients on other machines can reach it without credentials.
    pub is_open: bool,
    /// Its certificate for other nodes, if they use TLS.
    pub tls: Option<Tls>,
    /// Injects network partitions, if the node allows fault injection.
    pub cuts: Option<CutSwitch>,
    /// Where open raw connections run. If `None`, they stay on the runtime that opened them.
    pub connection_runtimes: Option<ConnectionRuntimes>,
}

/// The runtimes of the threads that consume the connections' messages. Running a connection there saves a thread
/// wake-up for each message.
#[derive(Clone, Debug)]
pub struct ConnectionRuntimes {
    /// For the log's messages.
    pub log: Handle,
    /// For requests and answers.
    pub requests: Handle,
}

/// The connections to the other nodes. Cloning is cheap; any thread may call.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<PeersInner>,
}

/// What this node reports about itself in heartbeats.
#[derive(Clone, Default)]
struct OwnReport {
    founded: String,
    usage: Option<NodeUsage>,
    setup: Option<crate::messages::NodeSetup>,
    stop: StopStage,
}

struct PeersInner {
    me: u64,
    address: String,
    cluster: String,
    is_alone: bool,
    /// For each of [`PeerOptions::others`]: its address there, and the one that the cluster has recorded.
    configured: Mutex<BTreeMap<u64, [String; 2]>>,
    links: RwLock<BTreeMap<u64, Link>>,
    /// The runtime of the links; `None` if this node is alone.
    runtime: Option<Handle>,
    connection_runtimes: Option<ConnectionRuntimes>,
    /// See [`Peers::open`].
    is_open: AtomicBool,
    own: Mutex<OwnReport>,
    /// The last founded cluster with another description that has called this node, and when.
    other_caller: Mutex<Option<(String, std::time::Instant)>>,
    is_old: bool,
    /// See [`Peers::isolate`].
    is_isolated: AtomicBool,
    speaks: u8,
    /// See [`Peers::protocol`].
    protocol: AtomicU8,
    watch: Mutex<PeerTable>,
    view: watch::Sender<Arc<View>>,
    /// Changes when the rest of a peer ends.
    wakes: watch::Sender<u64>,
    head: Option<CallHeader>,
    is_open_to_all: bool,
    tls: Option<Tls>,
    cuts: Option<CutSwitch>,
}

/// Metadata about the sender, the same in every call.
struct CallHeader {
    cluster: AsciiMetadataValue,
    node: AsciiMetadataValue,
}

struct Link {
    address: String,
    tasks: [AbortHandle; 5],
    /// For the metadata Raft group. Heartbeats have a connection of their own.
    meta: GrpcConnection,
    /// Sends requests for shards and brokers.
    sender: RequestSender,
    /// See [`Peers::request_bulk`].
    bulk: RequestSender,
    /// See [`Peers::bulk_wait`].
    missed_bulk_wait: Mutex<Duration>,
    log: mpsc::UnboundedSender<Bytes>,
    queued: Arc<AtomicUsize>,
}

impl Drop for Link {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
        self.sender.close("the node was removed");
        self.bulk.close("the node was removed");
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others: BTreeSet<u64> = self.inner.links.read().keys().copied().collect();
        f.debug_struct("Peers").field("me", &self.inner.me).field("others", &others).finish()
    }
}

/// Time since some moment of this process, because the wall clock may jump.
fn now() -> Time {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    Time::from_nanos(u64::try_from(BEGAN.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// The wall clock, in milliseconds since 1970.
fn wall() -> i64 {
    let since = everspan_clock::machine_time().since(Time::ZERO);
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

fn client(dialer: Dialer) -> PeersClient<Channel> {
    let endpoint = Endpoint::from(dialer.uri.clone())
        .connect_timeout(TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(TIMEOUT)
        .keep_alive_timeout(TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_connection_window_size(16 << 20)
        .initial_stream_window_size(4 << 20);
    PeersClient::new(dialer.channel(&endpoint))
        .max_decoding_message_size(MESSAGE_MAX)
        .max_encoding_message_size(MESSAGE_MAX)
}

/// A gRPC connection to a node, which opens when a call needs it. Clones share it.
#[derive(Clone)]
struct GrpcConnection {
    dialer: Dialer,
    client: Arc<Mutex<PeersClient<Channel>>>,
}

impl GrpcConnection {
    fn new(dialer: Dialer) -> Self {
        Self { client: Arc::new(Mutex::new(client(dialer.clone()))), dialer }
    }

    fn client(&self) -> PeersClient<Channel> {
        self.client.lock().clone()
    }

    /// Closes it after its open calls, which ends its keepalives.
    fn close(&self) {
        *self.client.lock() = client(self.dialer.clone());
    }
}

impl Peers {
    /// The peers of a node that forms a single-node cluster.
    #[must_use]
    pub fn alone() -> Self {
        Self::alone_up_to(PROTOCOL)
    }

    /// Like [`Self::alone`], but the node uses no later protocol.
    #[must_use]
    pub fn alone_up_to(speaks: u8) -> Self {
        metrics::register();
        let (me, cluster) = (1, String::new());
        let mut table = PeerTable::new(me, []);
        table.open(true);
        let view = Arc::new(table.view(now()));
        let inner = PeersInner {
            me,
            address: String::new(),
            cluster,
            is_alone: true,
            configured: Mutex::default(),
            links: RwLock::default(),
            runtime: None,
            connection_runtimes: None,
            is_open: AtomicBool::new(true),
            own: Mutex::default(),
            other_caller: Mutex::default(),
            is_old: false,
            is_isolated: AtomicBool::new(false),
            speaks,
            protocol: AtomicU8::new(speaks),
            watch: Mutex::new(table),
            view: watch::Sender::new(view),
            wakes: watch::Sender::default(),
            head: None,
            is_open_to_all: false,
            tls: None,
            cuts: None,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Connects to the other nodes. The links run on the caller's tokio runtime.
    ///
    /// # Errors
    /// If an address or the cluster's name is invalid.
    pub fn start(options: PeerOptions) -> Result<Self, PeersError> {
        let PeerOptions {
            me,
            address,
            others,
            seeds,
            speaks,
            cluster,
            founded,
            is_old,
            is_open,
            tls,
            cuts,
            connection_runtimes,
        } = options;
        metrics::register();
        let head = CallHeader {
            cluster: cluster.parse().map_err(PeersError::ClusterName)?,
            node: AsciiMetadataValue::from(me),
        };
        let inner = PeersInner {
            me,
            address,
            cluster,
            is_alone: false,
            configured: Mutex::new(
                others.iter().map(|(node, at)| (*node, [at.clone(), at.clone()])).collect(),
            ),
            links: RwLock::default(),
            runtime: Some(Handle::current()),
            connection_runtimes,
            is_open: AtomicBool::new(false),
            own: Mutex::new(OwnReport {
                founded: founded.unwrap_or_default(),
                ..OwnReport::default()
            }),
            other_caller: Mutex::default(),
            is_old,
            is_isolated: AtomicBool::new(false),
            speaks,
            protocol: AtomicU8::new(PROTOCOL_UNKNOWN),
            watch: Mutex::new(PeerTable::new(me, [])),
            view: watch::Sender::default(),
            wakes: watch::Sender::default(),
            head: Some(head),
            is_open_to_all: is_open,
            tls,
            cuts,
        };
        let peers = Self { inner: Arc::new(inner) };
        for (node, address) in others.iter().chain(&seeds) {
            peers.know(*node, address)?;
        }
        Ok(peers)
    }

    /// Connects to a node at an address, unless it already does.
    fn connect(&self, node: u64, address: &str) -> Result<(), PeersError> {
        let Some(runtime) = self.inner.runtime.as_ref().filter(|_| node != self.inner.me) else {
            return Ok(());
        };
        let mut links = self.inner.links.write();
        if links.get(&node).is_some_and(|link| link.address == address) {
            return Ok(());
        }
        let (tls, cuts) = (self.inner.tls.clone(), self.inner.cuts.clone());
        let uri = format!("http://{address}").parse();
        let uri =
            uri.map_err(|source| PeersError::Address { address: address.to_owned(), source })?;
        let dialer = Dialer { node, uri, route: watch::Sender::default(), tls, cuts };
        let (heartbeats, meta) = (GrpcConnection::new(dialer.clone()), GrpcConnection::new(dialer));
        let stream = |grpc: &GrpcConnection| StreamDialer::new(self.clone(), grpc.clone());
        let (log, batches) = mpsc::unbounded_channel();
        let queued = Arc::new(AtomicUsize::new(0));
        self.inner.watch.lock().know(node);
        // The node may have rested at another address.
        self.inner.watch.lock().wake(now(), node);
        let feeding = stream(&heartbeats).feed(LogQueue::new(batches, queued.clone()));
        let trouble = Arc::new(Notify::new());
        let routing = self.clone().keep_route([heartbeats.clone(), meta.clone()], trouble.clone());
        let greeting = self.clone().greet(node, heartbeats, meta.clone(), trouble);
        let sender = RequestSender::default();
        let conversing = stream(&meta).converse(sender.clone());
        let bulk = RequestSender::default();
        let tasks = [
            runtime.spawn(stream(&meta).converse_on_demand(bulk.clone())),
            runtime.spawn(feeding),
            runtime.spawn(greeting),
            runtime.spawn(conversing),
            runtime.spawn(routing),
        ];
        let tasks = tasks.map(|task| task.abort_handle());
        let address = address.to_owned();
        let missed_bulk_wait = Mutex::default();
        links.insert(
            node,
            Link { address, tasks, meta, sender, bulk, missed_bulk_wait, log, queued },
        );
        Ok(())
    }

    /// Connects to a node that claims to be in this cluster and knows the cluster's ID, while this node does
    /// not know that ID yet. This node is joining, and the metadata Raft group's leader may not be an initial member.
    pub(crate) fn meet(&self, hello: &Hello) {
        let is_one = !hello.founded.is_empty() && !hello.address.is_empty();
        if is_one
            && self.cluster_id().is_empty()
            && let Err(reason) = self.know(hello.node, &hello.address)
        {
            warn!(
                node = hello.node,
                reason = reason.to_string(),
                "a node announces an invalid address"
            );
        }
    }

    /// Closes the connections to a node, and refuses its calls.
    pub fn forget(&self, node: u64) {
        let forgotten = self.inner.links.write().remove(&node);
        if forgotten.is_some() {
            self.update_table(|watch| watch.forget(node));
        }
    }

    /// This node's number.
    #[must_use]
    pub fn me(&self) -> u64 {
        self.inner.me
    }

    /// True if this node forms a single-node cluster.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.inner.is_alone
    }

    /// True if this node knows others, reachable or not.
    #[must_use]
    pub fn has_others(&self) -> bool {
        !self.inner.links.read().is_empty()
    }

    /// The runtime for an open connection.
    pub(crate) fn runtime_of(&self, kind: ConnectionKind) -> Handle {
        match (&self.inner.connection_runtimes, kind) {
            (Some(runtimes), ConnectionKind::Log) => runtimes.log.clone(),
            (Some(runtimes), ConnectionKind::Requests) => runtimes.requests.clone(),
            (None, _) => Handle::current(),
        }
    }

    /// The certificate for connections between nodes.
    #[must_use]
    pub fn tls(&self) -> Option<&Tls> {
        self.inner.tls.as_ref()
    }

    pub(crate) fn cuts(&self) -> Option<&CutSwitch> {
        self.inner.cuts.as_ref()
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.inner.cluster
    }

    pub(crate) fn knows(&self, node: u64) -> bool {
        self.inner.links.read().contains_key(&node)
    }

    /// The nodes that take new work now.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.inner.view.borrow().clone()
    }

    /// The same, with all later changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<View>> {
        self.inner.view.subscribe()
    }

    /// What the reachable nodes report about themselves.
    #[must_use]
    pub fn statuses(&self) -> BTreeMap<u64, PeerStatus> {
        self.inner.watch.lock().statuses(now())
    }

    /// The unreachable nodes that answered before, and for how long each has been silent.
    #[must_use]
    pub fn silences(&self) -> BTreeMap<u64, Duration> {
        self.inner.watch.lock().silences(now())
    }

    /// Sets what this node reports about its machine.
    pub fn set_usage(&self, usage: NodeUsage) {
        self.inner.own.lock().usage = Some(usage);
    }

    pub(crate) fn record_other_caller(&self, cluster: &str) {
        *self.inner.other_caller.lock() = Some((cluster.to_owned(), std::time::Instant::now()));
    }

    /// The [`cluster`](PeerOptions::cluster) of a node that serves another one, and has called within this time.
    #[must_use]
    pub fn other_caller(&self, within: std::time::Duration) -> Option<String> {
        let (cluster, called_at) = self.inner.other_caller.lock().clone()?;
        (called_at.elapsed() < within).then_some(cluster)
    }

    pub(crate) fn cluster_id(&self) -> String {
        self.inner.own.lock().founded.clone()
    }

    /// Sets the cluster ID that this node reports to others.
    pub fn set_founded(&self, cluster_id: String) {
        self.inner.own.lock().founded = cluster_id;
    }

    /// Sets whether this node takes new work, and reports that to others. It takes none before the first
    /// call, and none once it is about to stop.
    pub fn open(&self, is_open: bool) {
        self.inner.is_open.store(is_open, Ordering::SeqCst);
        self.update_table(|watch| watch.open(is_open));
    }

    fn update_table(&self, change: impl FnOnce(&mut PeerTable)) {
        let (view, wakes) = {
            let mut watch = self.inner.watch.lock();
            change(&mut watch);
            watch.review(now());
            (watch.view(now()), watch.wakes())
        };
        self.inner.wakes.send_if_modified(|old| std::mem::replace(old, wakes) != wakes);
        self.inner.view.send_if_modified(|old| {
            let is_other = **old != view;
            if is_other {
                let nodes: Vec<u64> = view.nodes().collect();
                info!(?nodes, "reachable nodes");
                *old = Arc::new(view);
            }
            is_other
        });
    }

    fn introduction(&self) -> Introduction {
        Introduction {
            node: self.me(),
            cluster: self.cluster().to_owned(),
            founded: self.cluster_id(),
            protocol: self.protocol().into(),
            speaks: self.speaks().into(),
        }
    }

    fn head<T>(&self, body: T) -> Request<T> {
        let mut request = Request::new(body);
        if let Some(head) = &self.inner.head {
            let map = request.metadata_mut();
            map.insert(CLUSTER, head.cluster.clone());
            map.insert(PROTOCOL_HEADER, u64::from(self.protocol()).into());
            map.insert(SPEAKS, u64::from(self.inner.speaks).into());
            map.insert(NODE, head.node.clone());
            if let Ok(founded) = self.cluster_id().parse() {
                map.insert(FOUNDED, founded);
            }
        }
        request
    }

    /// Sends a batch of log messages to another node. Never waits: a batch that cannot be sent is dropped.
    pub fn send(&self, to: u64, batch: Bytes) {
        let links = self.inner.links.read();
        let Some(link) = links.get(&to).filter(|_| !self.is_isolated()) else { return };
        let size = batch.len();
        let queued = link.queued.fetch_add(size, Ordering::Relaxed);
        // A batch above the limit is sent if it is alone. Otherwise, Raft would resend it forever.
        let is_full = queued > 0 && queued + size > QUEUED_BYTES_MAX.min(budget().limit() / 32);
        if is_full || link.log.send(batch).is_err() {
            link.queued.fetch_sub(size, Ordering::Relaxed);
        }
    }

    fn link<T>(&self, to: u64, part: impl FnOnce(&Link) -> T) -> Result<T, PeerRequestError> {
        let part = self.inner.links.read().get(&to).map(part);
        part.ok_or_else(|| PeerRequestError::NotSent(format!("there is no node {to}")))
    }

    /// True if a node answers, even if it is about to stop.
    #[must_use]
    pub fn is_reachable(&self, node: u64) -> bool {
        self.inner.watch.lock().is_reachable(now(), node)
    }
}
