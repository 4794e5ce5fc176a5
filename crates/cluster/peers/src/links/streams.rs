//! The two long-lived streams to another node: one for the log, and one for requests. Each is a raw connection.
//!
//! An open connection costs keepalives. So an unused connection to a resting peer (one that gets only occasional
//! heartbeats) closes, and the next message opens it again.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use prost::Message;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::{GrpcConnection, Peers, TIMEOUT};
use crate::{
    connection::PeerConnection,
    exchange::{FrameAssembler, FrameSender, RequestSender},
    messages::{ConnectionKind, Frames, Opening, Verdict},
    tls::Relay,
};

/// Delay before a broken stream is opened again.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Batches of log messages are joined up to this size in bytes, because joining copies them.
const TOGETHER: usize = 64 << 10;
/// A connection closes after one or two such periods without use. The metadata Raft group's leader polls the shards
/// more often.
const UNUSED_MAX: Duration = Duration::from_secs(6);
const TOO_LONG: &str = "connecting took too long";

/// Opens one of the streams to a node, again and again.
pub(super) struct StreamDialer {
    peers: Peers,
    grpc: GrpcConnection,
    /// A connection that the node refused to open. Retrying on it saves a handshake.
    refused: Option<PeerConnection>,
}

/// Log messages that wait for their stream.
pub(super) struct LogQueue {
    /// The first batch, if it waits for its connection to open again.
    first: Option<Bytes>,
    batches: mpsc::UnboundedReceiver<Bytes>,
    /// Their size in bytes.
    queued: Arc<AtomicUsize>,
}

impl StreamDialer {
    pub(super) fn new(peers: Peers, grpc: GrpcConnection) -> Self {
        Self { peers, grpc, refused: None }
    }

    fn peer(&self) -> ConnectedPeer {
        ConnectedPeer {
            peers: self.peers.clone(),
            node: self.grpc.dialer.node,
            route: self.grpc.dialer.route.subscribe(),
        }
    }

    async fn open_connection(&mut self, kind: ConnectionKind) -> io::Result<PeerConnection> {
        let opening = async {
            let mut connection = match self.refused.take() {
                Some(connection) => connection,
                None => PeerConnection::greet(self.grpc.dialer.dial().await?).await?,
            };
            connection
                .send(&Opening { by: self.peers.introduction(), kind: kind.into(), relay_to: 0 })
                .await?;
            let Some(reason) = connection.receive::<Verdict>().await?.refusal else {
                return Ok(connection);
            };
            self.refused = Some(connection);
            Err(io::Error::other(reason))
        };
        timeout(TIMEOUT, opening).await.unwrap_or_else(|_| Err(io::Error::other(TOO_LONG)))
    }

    /// Runs a task on the thread for a kind of connection. Returns `None` if that thread has ended.
    fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        kind: ConnectionKind,
        task: F,
    ) -> impl Future<Output = Option<T>> + use<T, F> {
        AbortOnDropHandle::new(self.peers.runtime_of(kind).spawn(task)).map(Result::ok)
    }

    /// Like [`StreamDialer::converse`], from the first request on.
    pub(super) fn converse_on_demand(self, sender: RequestSender) -> impl Future<Output = ()> {
        sender.park();
        async move {
            sender.wait_for_demand().await;
            self.converse(sender).await;
        }
    }

    /// Keeps the stream for requests open.
    pub(super) async fn converse(mut self, sender: RequestSender) {
        loop {
            let peer = self.peer();
            let reason = match self.open_connection(ConnectionKind::Requests).await {
                Ok(connection) => {
                    let conversing = converse_on(connection, sender.clone(), peer);
                    match self.run(ConnectionKind::Requests, conversing).await {
                        None => return sender.close("this node has stopped"),
                        Some(ConnectionEnd::Broken(error)) => error.to_string(),
                        Some(ConnectionEnd::Unused) => {
                            sender.wait_for_demand().await;
                            continue;
                        }
                    }
                }
                Err(error) => error.to_string(),
            };
            sender.close(&format!("the other node did not respond: {reason}"));
            self.peers.suspect(self.grpc.dialer.node);
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Keeps the stream for the log open, and sends its messages.
    pub(super) async fn feed(mut self, mut queue: LogQueue) {
        loop {
            let peer = self.peer();
            match self.open_connection(ConnectionKind::Log).await {
                Ok(connection) => {
                    let sending = queue.send_on(connection, peer);
                    let Some((rest, end)) = self.run(ConnectionKind::Log, sending).await else {
                        return;
                    };
                    queue = rest;
                    if matches!(end, ConnectionEnd::Unused) {
                        let Some(first) = queue.batches.recv().await else { return };
                        queue.first = Some(first);
                        continue;
                    }
                }
                // Heartbeats tell the operator why.
                Err(error) => {
                    debug!(node = self.grpc.dialer.node, %error, "cannot open a peer connection to a node")
                }
            }
            self.peers.suspect(self.grpc.dialer.node);
            sleep(RECONNECT_DELAY).await;
            // The batches from before the new stream are out of date.
            queue.clear();
        }
    }
}

/// Why a connection ended.
enum ConnectionEnd {
    Unused,
    Broken(io::Error),
}

/// The node at the other end of a connection.
struct ConnectedPeer {
    peers: Peers,
    node: u64,
    /// As of before the connection was dialed.
    route: watch::Receiver<Option<Arc<Relay>>>,
}

impl ConnectedPeer {
    /// Runs a connection until it breaks, or until the peer rests and the connection was unused since the last check.
    async fn run(
        self,
        connection: impl Future<Output = io::Error>,
        is_unused: impl Fn() -> bool,
    ) -> ConnectionEnd {
        let mut route = self.route.clone();
        let unused = async {
            loop {
                sleep(UNUSED_MAX).await;
                if self.peers.rests(self.node) && is_unused() {
                    return;
                }
            }
        };
        tokio::select! {
            error = connection => ConnectionEnd::Broken(error),
            () = unused => ConnectionEnd::Unused,
            _ = route.changed() => ConnectionEnd::Broken(io::Error::other("the route has changed")),
        }
    }
}

async fn converse_on(
    connection: PeerConnection,
    sender: RequestSender,
    peer: ConnectedPeer,
) -> ConnectionEnd {
    let connection = match connection.on_current_runtime() {
        Ok(connection) => connection,
        Err(error) => return ConnectionEnd::Broken(error),
    };
    let (out, requests) = FrameSender::new();
    sender.open(out);
    let mut incoming = FrameAssembler::default();
    let answered = |raw: Bytes| {
        incoming.whole(Frames::decode(raw)?).for_each(|frame| sender.deliver_response(frame));
        Ok(())
    };
    let connection = connection.run(requests.map(|frames| frames.encode_to_vec().into()), answered);
    peer.run(connection, || sender.park()).await
}

impl LogQueue {
    pub(super) fn new(batches: mpsc::UnboundedReceiver<Bytes>, queued: Arc<AtomicUsize>) -> Self {
        Self { first: None, batches, queued }
    }

    /// Sends batches until the connection ends.
    async fn send_on(
        mut self,
        connection: PeerConnection,
        peer: ConnectedPeer,
    ) -> (Self, ConnectionEnd) {
        let connection = match connection.on_current_runtime() {
            Ok(connection) => connection,
            Err(error) => return (self, ConnectionEnd::Broken(error)),
        };
        let (is_used, queued) = (AtomicBool::new(false), self.queued.clone());
        let batches = self.stream().inspect(|_| is_used.store(true, Ordering::Relaxed));
        // On a slow link, one batch may take longer than a period. Others wait behind it then.
        let is_unused =
            || !is_used.swap(false, Ordering::Relaxed) && queued.load(Ordering::Relaxed) == 0;
        let end = peer.run(connection.run(batches, |_| Ok(())), is_unused).await;
        (self, end)
    }

    fn stream(&mut self) -> BoxStream<'_, Bytes> {
        stream::unfold(self, |queue| async move { Some((queue.next().await?, queue)) }).boxed()
    }

    /// The next batch, joined with those that wait behind it, because each message costs both ends the same.
    async fn next(&mut self) -> Option<Bytes> {
        let first = match self.first.take() {
            Some(first) => first,
            None => self.batches.recv().await?,
        };
        let first = self.count_as_dequeued(first);
        if first.len() >= TOGETHER {
            return Some(first);
        }
        let Some(second) = self.try_next_batch() else { return Some(first) };
        let mut all = BytesMut::from(first);
        all.extend_from_slice(&second);
        while all.len() < TOGETHER
            && let Some(next) = self.try_next_batch()
        {
            all.extend_from_slice(&next);
        }
        Some(all.freeze())
    }

    fn clear(&mut self) {
        while self.try_next_batch().is_some() {}
    }

    fn try_next_batch(&mut self) -> Option<Bytes> {
        let batch = self.first.take().or_else(|| self.batches.try_recv().ok());
        batch.map(|batch| self.count_as_dequeued(batch))
    }

    fn count_as_dequeued(&self, batch: Bytes) -> Bytes {
        self.queued.fetch_sub(batch.len(), Ordering::Relaxed);
        batch
    }
}
