//! Injects network partitions (*cuts*) into the connections to other nodes.
//!
//! A cut holds bytes back, in one direction or in both. The bytes arrive when the cut ends. During a long cut,
//! the keepalive closes the connection, and no new one opens. So higher layers see the same as with packet loss.

use std::{
    collections::BTreeSet,
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use everspan_listen::Stream;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    sync::watch,
};
use tonic::{Request, transport::server::Connected};

use crate::metrics;

/// First byte of a connection that a relay opens for another node. The relay's number follows, in 8 bytes.
pub(crate) const RELAYED: u8 = b'r';

/// The nodes from which a node is cut off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cut {
    /// Nodes whose incoming traffic is blocked.
    pub from: BTreeSet<u64>,
    /// Nodes to which outgoing traffic is blocked.
    pub to: BTreeSet<u64>,
}

impl Cut {
    fn has(&self, node: u64) -> bool {
        self.from.contains(&node) || self.to.contains(&node)
    }
}

/// Cuts a node off from others, and connects it again. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub struct CutSwitch(Arc<Wires>);

#[derive(Debug, Default)]
struct Wires {
    cut: watch::Sender<Cut>,
    open: Mutex<Vec<Weak<Wire>>>,
}

impl CutSwitch {
    /// Cuts the node off from these, until the next call.
    pub fn set(&self, cut: Cut) {
        self.0.cut.send_replace(cut);
        for wire in self.0.open.lock().iter().filter_map(Weak::upgrade) {
            wire.reader.wake();
            wire.writer.wake();
        }
    }

    /// Waits until the node is connected to another one.
    pub(crate) async fn wait_until_connected(&self, node: u64) {
        // The sender lives as long as `self`.
        let _ = self.0.cut.subscribe().wait_for(|cut| !cut.has(node)).await;
    }

    /// The wire of a new connection. `node` is 0 if the other end is not known yet.
    fn wire(&self, node: u64) -> Arc<Wire> {
        let wire = Arc::new(Wire {
            switch: self.clone(),
            node: AtomicU64::new(node),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        let mut open = self.0.open.lock();
        open.retain(|wire| wire.strong_count() > 0);
        open.push(Arc::downgrade(&wire));
        wire
    }
}

/// What can be cut of a connection.
#[derive(Debug)]
struct Wire {
    switch: CutSwitch,
    /// The node at the other end; 0 if it is not known yet.
    node: AtomicU64,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Wire {
    /// True if a direction is cut. The task is woken when that may have changed.
    fn is_cut(
        &self,
        waker: &AtomicWaker,
        cx: &Context<'_>,
        side: fn(&Cut) -> &BTreeSet<u64>,
    ) -> bool {
        let node = self.node.load(Relaxed);
        let is_cut = || side(&self.switch.0.cut.borrow()).contains(&node);
        if !is_cut() {
            return false;
        }
        waker.register(cx.waker());
        // The cut may have ended before the waker was there.
        is_cut()
    }

    fn holds_input(&self, cx: &Context<'_>) -> bool {
        self.is_cut(&self.reader, cx, |cut| &cut.from)
    }

    fn holds_output(&self, cx: &Context<'_>) -> bool {
        self.is_cut(&self.writer, cx, |cut| &cut.to)
    }
}

/// A connection between two nodes.
#[derive(Debug)]
pub(crate) struct NodeStream {
    stream: Stream,
    /// `None` if this node cannot be cut off.
    wire: Option<Arc<Wire>>,
    /// A byte that has arrived, and that the next read returns.
    ahead: Option<u8>,
}

impl NodeStream {
    /// A connection to `node`, which is 0 if the other end is not known yet.
    pub(crate) fn new(stream: Stream, cuts: Option<&CutSwitch>, node: u64) -> Self {
        Self { stream, wire: cuts.map(|cuts| cuts.wire(node)), ahead: None }
    }

    /// Waits for the first byte, and keeps it for the first read.
    pub(crate) async fn read_ahead(&mut self) -> io::Result<()> {
        let mut first = self.stream.read_u8().await?;
        if first == RELAYED {
            let relay = self.stream.read_u64().await?;
            self.wire.iter().for_each(|wire| wire.node.store(relay, Relaxed));
            first = self.stream.read_u8().await?;
        }
        self.ahead = Some(first);
        Ok(())
    }

    /// See [`Stream::move_to_current_runtime`].
    pub(crate) fn move_to_current_runtime(&mut self) -> io::Result<()> {
        self.stream.move_to_current_runtime()
    }

    pub(crate) fn ahead(&self) -> Option<u8> {
        self.ahead
    }

    pub(crate) fn wire(&self) -> CallWire {
        CallWire(self.wire.clone())
    }
}

/// The wire of the connection on which a call arrived.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallWire(Option<Arc<Wire>>);

impl Connected for NodeStream {
    type ConnectInfo = CallWire;

    fn connect_info(&self) -> CallWire {
        self.wire()
    }
}

impl CallWire {
    /// Records which node a call is from, and waits while this node is cut off from there.
    pub(crate) async fn arrival(&self, node: u64) {
        if let Some(wire) = &self.0 {
            // A relayed connection crosses the link to its relay.
            let known = wire.node.compare_exchange(0, node, Relaxed, Relaxed).err();
            wire.switch.wait_until_connected(known.unwrap_or(node)).await;
        }
    }
}

pub(crate) fn wire_of<T>(call: &Request<T>) -> CallWire {
    call.extensions().get().cloned().unwrap_or_default()
}

impl AsyncRead for NodeStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.wire.as_ref().is_some_and(|wire| wire.holds_input(cx)) {
            return Poll::Pending;
        }
        if let Some(byte) = this.ahead.take_if(|_| buffer.remaining() > 0) {
            buffer.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut this.stream).poll_read(cx, buffer)
    }
}

fn count_written_bytes(written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
    if let Poll::Ready(Ok(bytes)) = &written {
        metrics::count_write(*bytes);
    }
    written
}

impl AsyncWrite for NodeStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.wire.as_ref().is_some_and(|wire| wire.holds_output(cx)) {
            return Poll::Pending;
        }
        count_written_bytes(Pin::new(&mut this.stream).poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.wire.as_ref().is_some_and(|wire| wire.holds_output(cx)) {
            return Poll::Pending;
        }
        count_written_bytes(Pin::new(&mut this.stream).poll_write_vectored(cx, parts))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::poll;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    async fn write(stream: &mut NodeStream, bytes: &[u8]) -> usize {
        poll_fn(|cx| Pin::new(&mut *stream).poll_write(cx, bytes)).await.expect("it is open")
    }

    async fn read(stream: &mut NodeStream) -> Vec<u8> {
        let mut bytes = [0; 16];
        let mut buffer = ReadBuf::new(&mut bytes);
        let read = poll_fn(|cx| Pin::new(&mut *stream).poll_read(cx, &mut buffer)).await;
        read.expect("it is open");
        buffer.filled().to_vec()
    }

    #[tokio::test]
    async fn injected_partition_delays_bytes_until_it_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address");
        let (near, far) = tokio::join!(TcpStream::connect(address), listener.accept());
        let cuts = CutSwitch::default();
        let near = Stream::Plain(near.expect("a connection"));
        let mut near = NodeStream::new(near, Some(&cuts), 2);
        let mut far = NodeStream::new(Stream::Plain(far.expect("a connection").0), None, 0);
        // This node hears node 2, which does not hear this one.
        cuts.set(Cut { to: [2].into(), ..Cut::default() });
        assert_eq!(write(&mut far, b"heard").await, 5);
        assert_eq!(read(&mut near).await, b"heard");
        let mut writing = Box::pin(write(&mut near, b"late"));
        assert!(poll!(&mut writing).is_pending());
        let mut connecting = Box::pin(cuts.wait_until_connected(2));
        assert!(poll!(&mut connecting).is_pending());
        cuts.wait_until_connected(3).await;
        // The other way round.
        cuts.set(Cut { from: [2].into(), ..Cut::default() });
        assert_eq!(writing.await, 4);
        assert_eq!(read(&mut far).await, b"late");
        assert_eq!(write(&mut far, b"also late").await, 9);
        let mut reading = Box::pin(read(&mut near));
        assert!(poll!(&mut reading).is_pending());
        cuts.set(Cut::default());
        assert_eq!(reading.await, b"also late");
        connecting.await;
    }
}
