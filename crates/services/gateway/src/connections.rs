//! Accepts clients' gRPC connections, and limits what each of them costs.
//!
//! ```text
//! accepted ─ a permit? ─ TLS ─ GrpcConnection ─▶ Http2
//! ```

use std::{
    error::Error,
    fmt, io,
    net::IpAddr,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
};

use everspan_access::CertificateSubject;
use everspan_clock::skipping::{self, ConnectionId};
use everspan_diagnosis::ConnectionLoss;
use everspan_listen::{HANDSHAKE_MAX, Handshakes, Permit, Permits, Stream as Transport, Tls};
use everspan_proto::workflowservice::PollWorkflowTaskQueueRequest;
use everspan_rpcs::Certificate;
use everspan_types::rpc::{Request, Rpc};
use futures::{
    FutureExt, Stream, StreamExt,
    future::{self, BoxFuture, Either, Fuse, FusedFuture},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::Notify,
    task::JoinSet,
};
use tonic::Status;
use tracing::debug;
use uuid::Uuid;

use crate::{
    flooding::FloodGuard,
    intake::Intake,
    memory::connection::{ConnectionMemory, has_room_beside},
    stop::StopSignal,
    write_buffer::WriteBuffer,
};

/// Most unauthenticated calls in progress on a connection. Each takes some 10 kB, and may never end.
const STRANGERS_CALLS_MAX: usize = 100;
/// Most unauthenticated calls on a connection while the client reads no answers. Each stays in memory with its
/// answer.
const UNREAD_MAX: usize = 1_000;
/// Most rejections of a connection that are held back at a time: see [`crate::flooding`].
const HELD_REJECTIONS_MAX: usize = 25_000;
/// Length of the preface that every HTTP/2 client sends first.
const PREFACE: usize = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".len();

/// A client's connection.
pub(crate) struct GrpcConnection {
    stream: Transport,
    /// `None` once the client's preface has arrived. From then on, HTTP/2 pings detect dead clients.
    beginning: Option<PendingPreface>,
    write_buffer: WriteBuffer,
    seen: Arc<ConnectionInfo>,
    _permit: Permit,
    /// On a test server, reports the end of the connection when dropped.
    _tracked: Option<skipping::Connection>,
}

impl GrpcConnection {
    /// A connection after its TLS handshake. It ends if the client sends no preface within [`HANDSHAKE_MAX`], or
    /// before the port stops.
    fn new(stream: Transport, address: Option<IpAddr>, permit: Permit, stop: StopSignal) -> Self {
        let late = Box::pin(tokio::time::sleep(HANDSHAKE_MAX));
        let end = future::select(stop.wait_for_stop().boxed(), late).map(drop).boxed().fuse();
        let tracked = skipping::Connection::begin();
        let certificate = stream.certificate().map(|shown| CertificateSubject::of(&shown));
        let seen = ConnectionInfo::new(certificate, tracked.as_ref().map(skipping::Connection::id));
        Self {
            stream,
            beginning: Some(PendingPreface { received_bytes: 0, end }),
            write_buffer: WriteBuffer::default(),
            seen: Arc::new(ConnectionInfo { address, ..seen }),
            _permit: permit,
            _tracked: tracked,
        }
    }

    /// What calls know about this connection.
    pub(crate) fn info(&self) -> Arc<ConnectionInfo> {
        self.seen.clone()
    }

    fn send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (sent, outcome) = self.write_buffer.send(&mut self.stream, cx);
        self.seen.record_sent(sent);
        outcome
    }
}

impl Drop for GrpcConnection {
    fn drop(&mut self) {
        self.seen.loss.record_end();
    }
}

/// A client whose HTTP/2 preface is incomplete.
struct PendingPreface {
    /// Bytes of the preface received so far.
    received_bytes: usize,
    /// Ends at the handshake timeout or the server's stop. Before the preface, the server cannot send GOAWAY.
    end: Fuse<BoxFuture<'static, ()>>,
}

impl PendingPreface {
    fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        self.end.is_terminated() || self.end.poll_unpin(cx).is_ready()
    }
}

/// What calls know about their connection.
#[derive(Debug)]
pub(crate) struct ConnectionInfo {
    /// Where the connection comes from.
    pub(crate) address: Option<IpAddr>,
    pub(crate) flood_guard: Arc<FloodGuard>,
    stays: AtomicBool,
    certificate: Option<Certificate>,
    /// Permits for unauthenticated calls.
    permits: Permits,
    rejection_permits: Permits,
    /// Unauthenticated calls since the client last read something.
    unread: AtomicUsize,
    intake: Arc<Intake>,
    memory: Arc<ConnectionMemory>,
    connection: Option<ConnectionId>,
    /// Tells the scheduler of calls this connection from those of all nodes.
    number: u64,
    /// True once a worker has polled for workflow tasks on it.
    has_worker: AtomicBool,
    /// True if the connection is to end at once; see [`ConnectionEnd`].
    ends: AtomicBool,
    retirement: Notify,
    loss: ConnectionLoss,
}

/// The origin of a call, for the scheduler. Calls over HTTP and of the web UI count as one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CallSource {
    pub(crate) connection: u64,
    /// True if a worker may need the connection's history reads for its tasks.
    pub(crate) has_worker: bool,
}

impl CallSource {
    /// The server's own jobs.
    pub(crate) const SERVER: Self = Self { connection: 1, has_worker: true };
}

/// Marks the status of a call whose connection is to end before the answer. Only a server that injects faults does so.
#[derive(Debug)]
pub(crate) struct ConnectionEnd;

impl fmt::Display for ConnectionEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("closing the connection")
    }
}

impl Error for ConnectionEnd {}

impl ConnectionEnd {
    /// The status of such a call.
    pub(crate) fn status(message: String) -> Status {
        let mut status = Status::unavailable(message);
        status.set_source(Arc::new(Self));
        status
    }
}

impl ConnectionInfo {
    /// `connection` is its ID on a test server.
    pub(crate) fn new(certificate: Option<Certificate>, connection: Option<ConnectionId>) -> Self {
        Self {
            address: None,
            flood_guard: Arc::default(),
            stays: AtomicBool::new(false),
            certificate,
            permits: Permits::new(STRANGERS_CALLS_MAX),
            rejection_permits: Permits::new(HELD_REJECTIONS_MAX),
            unread: AtomicUsize::new(0),
            intake: Arc::default(),
            memory: Arc::default(),
            connection,
            number: Uuid::new_v4().as_u64_pair().1,
            has_worker: AtomicBool::new(false),
            ends: AtomicBool::new(false),
            retirement: Notify::new(),
            loss: ConnectionLoss::default(),
        }
    }

    /// Records a call, and returns its origin.
    pub(crate) fn record_call(&self, rpc: &Rpc) -> CallSource {
        if rpc.name == PollWorkflowTaskQueueRequest::RPC.name {
            self.has_worker.store(true, Ordering::Relaxed);
        }
        CallSource { connection: self.number, has_worker: self.has_worker.load(Ordering::Relaxed) }
    }

    /// Keeps the connection open as long as its calls, whatever its age.
    pub(crate) fn stay(&self) {
        self.stays.store(true, Ordering::Relaxed);
    }

    /// True if the connection stays open as long as its calls.
    pub(crate) fn stays(&self) -> bool {
        self.stays.load(Ordering::Relaxed)
    }

    /// Ends the connection if the status of a call requests that.
    pub(crate) fn end_if_requested(&self, status: &Status) {
        if status.source().is_some_and(|source| source.is::<ConnectionEnd>()) {
            self.ends.store(true, Ordering::Relaxed);
        }
    }

    /// Ends the connection as if it had reached its age. The client then resolves the address again.
    pub(crate) fn retire(&self) {
        self.retirement.notify_one();
    }

    /// Waits for [`ConnectionInfo::retire`].
    pub(crate) async fn wait_for_retirement(&self) {
        self.retirement.notified().await;
    }

    /// Takes a permit for an unauthenticated call, if one is free.
    pub(crate) fn permit_for_stranger(&self) -> Option<Permit> {
        self.unread.fetch_add(1, Ordering::Relaxed);
        self.permits.take()
    }

    /// Takes a permit to hold back a rejection, if one is free.
    pub(crate) fn permit_for_rejection(&self) -> Option<Permit> {
        self.rejection_permits.take()
    }

    /// Resets the count of unread calls if the client accepted bytes.
    fn record_sent(&self, bytes: usize) {
        if bytes > 0 {
            self.unread.store(0, Ordering::Relaxed);
            self.memory.record_progress(bytes);
        }
    }

    pub(crate) fn intake(&self) -> &Arc<Intake> {
        &self.intake
    }

    pub(crate) fn memory(&self) -> &Arc<ConnectionMemory> {
        &self.memory
    }

    /// ID of the connection on a test server.
    pub(crate) fn connection(&self) -> Option<ConnectionId> {
        self.connection
    }

    pub(crate) fn loss(&self) -> &ConnectionLoss {
        &self.loss
    }

    /// The client's certificate.
    pub(crate) fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }
}

impl AsyncRead for GrpcConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.write_buffer.is_empty()
            && let Poll::Ready(Err(error)) = self.send(cx)
        {
            return Poll::Ready(Err(error));
        }
        if self.seen.ends.load(Ordering::Relaxed) {
            return Poll::Ready(Err(io::Error::from(io::ErrorKind::ConnectionReset)));
        }
        if self.seen.unread.load(Ordering::Relaxed) > UNREAD_MAX {
            let what = "a client without credentials sends more calls, but reads no responses";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, what)));
        }
        if !self.seen.intake.may_read(cx) {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        let count = buffer.filled().len() - before;
        self.seen.intake.record_read(count);
        self.seen.memory.record_progress(count);
        let Some(beginning) = &mut self.beginning else { return read };
        beginning.received_bytes += count;
        if beginning.received_bytes >= PREFACE {
            self.beginning = None;
        } else if read.is_pending() && beginning.is_over(cx) {
            // Report EOF, as if the client had disconnected.
            return Poll::Ready(Ok(()));
        }
        read
    }
}

impl AsyncWrite for GrpcConnection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.write_buffer.leave_soon(cx) { Poll::Ready(Ok(())) } else { self.send(cx) }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.send(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(kept) = self.write_buffer.keep(parts) {
            return Poll::Ready(Ok(kept));
        }
        if !self.write_buffer.is_empty() {
            ready!(self.send(cx))?;
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        if let Poll::Ready(Ok(count)) = written {
            self.seen.record_sent(count);
        }
        written
    }
}

/// One in this many connections may be in a TLS handshake. The others are for clients that completed theirs.
const HANDSHAKES_PART: usize = 4;

/// Accepts clients until the port stops, and runs `serve` for each. Refuses clients when all permits are taken.
/// Returns once all connections have ended. If it is dropped, it closes them.
pub(crate) async fn accept<F: Future<Output = ()> + Send + 'static>(
    mut accepted: impl Stream<Item = io::Result<TcpStream>> + Unpin,
    (permits, tls): (Permits, Option<Tls>),
    stop: StopSignal,
    serve: impl Fn(GrpcConnection) -> F + Clone + Send + 'static,
) {
    let handshakes = Handshakes::new(permits.all() / HANDSHAKES_PART);
    let mut connections = JoinSet::new();
    let mut stopping = stop.clone().wait_for_stop().boxed();
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut stopping => break,
            Some(_) = connections.join_next() => continue,
            accepted = accepted.next() => accepted,
        };
        let Some(Ok(stream)) = accepted else { break };
        if !has_room_beside(permits.in_use()) {
            everspan_listen::refuse_for_memory(stream, permits.in_use());
            continue;
        }
        let Some(permit) = permits.take() else {
            everspan_listen::refuse(stream, permits.all());
            continue;
        };
        let (tls, handshakes) = (tls.clone(), handshakes.clone());
        let (stop, serve) = (stop.clone(), serve.clone());
        connections.spawn(async move {
            let address = stream.peer_addr().ok().map(|address| address.ip().to_canonical());
            let stream = match tls {
                None => Some(Transport::Plain(stream)),
                Some(tls) => Box::pin(secure(stream, tls, handshakes, stop.clone())).await,
            };
            if let Some(stream) = stream {
                let connection = GrpcConnection::new(stream, address, permit, stop);
                let info = connection.info();
                let serving = pin!(serve(connection));
                tokio::select! {
                    biased;
                    () = info.intake.in_rounds(serving) => {}
                    () = info.memory.wait_until_stalled() => debug!("a stalled client held memory that other requests need"),
                }
            }
        });
    }
    // New clients find the port closed while the others end.
    drop(accepted);
    while connections.join_next().await.is_some() {}
}

/// Makes a TLS handshake, unless the port stops before.
async fn secure(
    stream: TcpStream,
    tls: Tls,
    handshakes: Handshakes,
    stop: StopSignal,
) -> Option<Transport> {
    let handshake = pin!(handshakes.make(tls.accept(stream)));
    match future::select(handshake, pin!(stop.wait_for_stop())).await {
        Either::Left((Some(Ok(stream)), _)) => return Some(Transport::secure(stream)),
        Either::Left((Some(Err(error)), _)) => debug!(%error, "a client's TLS handshake failed"),
        Either::Left((None, _)) => {
            debug!("a client's TLS handshake took too long while others waited");
        }
        Either::Right(_) => {}
    }
    None
}
