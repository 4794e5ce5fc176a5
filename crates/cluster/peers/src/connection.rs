//! Raw connections between nodes that carry a single stream of messages, without HTTP/2.
//!
//! Log traffic and requests are thousands of short messages a second. The overhead of HTTP/2 and gRPC would exceed the
//! cost of the messages.
//!
//! ```text
//! the node that dials                 the node that listens
//!   GREETING ───────────────────────▶
//!            ◀─────────────────────── GREETING
//!   Opening ────────────────────────▶
//!            ◀─────────────────────── Verdict     after a refusal, another Opening may follow
//!   messages ◀──────────────────────▶ messages    an empty one is a keepalive
//! ```
//!
//! Each message has a four-byte, big-endian length prefix. These connections share their port with HTTP/2, whose
//! clients send another first byte.

use std::{
    io::{self, ErrorKind},
    sync::LazyLock,
    time::Duration,
};

use bytes::Bytes;
use futures::{SinkExt, Stream, StreamExt, stream};
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split},
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};
use tracing::warn;

use crate::{cuts::NodeStream, messages::MESSAGE_MAX};

/// What both ends of a connection send first.
pub(crate) const GREETING: &[u8; 16] = b"everspan line 1\n";
/// Largest message before a connection is open.
const OPENING_MAX: usize = 64 << 10;
/// Bytes that one read may take.
const READ: usize = 64 << 10;
/// Interval between signs of life.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// A connection ends after this many such intervals without a byte. A pause of this process counts as two at most.
const SILENT_MAX: u32 = 4;

/// One end of a connection.
pub(crate) struct PeerConnection<S = NodeStream> {
    reader: FramedRead<ReadHalf<S>, LengthDelimitedCodec>,
    writer: FramedWrite<WriteHalf<S>, LengthDelimitedCodec>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> PeerConnection<S> {
    /// Exchanges greetings.
    ///
    /// # Errors
    /// If the other end is no Everspan node, or the connection ended.
    pub(crate) async fn greet(mut stream: S) -> io::Result<Self> {
        stream.write_all(GREETING).await?;
        stream.flush().await?;
        let mut received = [0; GREETING.len()];
        stream.read_exact(&mut received).await?;
        if received != *GREETING {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "this is not a connection from an Everspan node",
            ));
        }
        Ok(Self::over(stream))
    }

    fn over(stream: S) -> Self {
        let codec = |most| LengthDelimitedCodec::builder().max_frame_length(most).new_codec();
        let (read, write) = split(stream);
        Self {
            reader: FramedRead::with_capacity(read, codec(OPENING_MAX), READ),
            writer: FramedWrite::new(write, codec(MESSAGE_MAX)),
        }
    }

    /// Sends a message before the connection is open.
    pub(crate) async fn send(&mut self, message: &impl Message) -> io::Result<()> {
        self.writer.send(Bytes::from(message.encode_to_vec())).await
    }

    /// Receives a message before the connection is open.
    pub(crate) async fn receive<M: Message + Default>(&mut self) -> io::Result<M> {
        let raw = self.reader.next().await.ok_or_else(ended_error)??;
        Ok(M::decode(raw)?)
    }

    /// Sends `outgoing`, and passes what arrives to `take`. Ends with either of them, or with the connection.
    /// Returns why.
    pub(crate) async fn run(
        mut self,
        outgoing: impl Stream<Item = Bytes>,
        take: impl FnMut(Bytes) -> io::Result<()>,
    ) -> io::Error {
        self.reader.decoder_mut().set_max_frame_length(MESSAGE_MAX);
        let mut ticks = ticks(Duration::ZERO);
        let signs = stream::poll_fn(move |cx| ticks.poll_tick(cx).map(|_| Some(Ok(Bytes::new()))));
        let outgoing = outgoing.map(Ok).chain(stream::once(async { Err(ended_error()) }));
        // In random order, since either side can use up what tokio allows a task at a time.
        let outcome = tokio::select! {
            sent = stream::select(outgoing, signs).forward(self.writer) => sent,
            read = read_all(self.reader, take) => read,
        };
        outcome.err().unwrap_or_else(ended_error)
    }
}

impl PeerConnection {
    /// The bare connection. Bytes that were read ahead are lost.
    pub(crate) fn into_stream(self) -> NodeStream {
        self.reader.into_inner().unsplit(self.writer.into_inner())
    }

    /// Lets this thread's runtime watch a connection that has just been opened.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub(crate) fn on_current_runtime(mut self) -> io::Result<Self> {
        let unread = self.reader.read_buffer_mut().split();
        let mut stream = self.into_stream();
        stream
            .move_to_current_runtime()
            .inspect_err(|error| warn!(%error, "cannot keep a connection to another node open"))?;
        let mut connection = Self::over(stream);
        connection.reader.read_buffer_mut().extend_from_slice(&unread);
        Ok(connection)
    }
}

async fn read_all(
    mut reader: FramedRead<impl AsyncRead + Unpin, LengthDelimitedCodec>,
    mut take: impl FnMut(Bytes) -> io::Result<()>,
) -> io::Result<()> {
    let (mut ticks, mut silence) = (ticks(KEEPALIVE_INTERVAL), Silence::default());
    loop {
        tokio::select! {
            biased;
            message = reader.next() => {
                let Some(message) = message.transpose()? else { return Ok(()) };
                silence = Silence::default();
                if !message.is_empty() {
                    take(message.freeze())?;
                }
            }
            _ = ticks.tick() => {
                if silence.tick(reader.read_buffer().len()) {
                    return Err(io::Error::new(ErrorKind::TimedOut, "the connection timed out without receiving data"));
                }
            }
        }
    }
}

/// The time since a connection's last byte.
#[derive(Default)]
struct Silence {
    ticks: u32,
    /// What had arrived of a long message at the last tick, in bytes.
    buffered: usize,
}

impl Silence {
    /// Counts a tick. Returns true if the silence is too long.
    fn tick(&mut self, buffered: usize) -> bool {
        let ticks = if buffered == self.buffered { self.ticks + 1 } else { 0 };
        *self = Self { ticks, buffered };
        ticks >= SILENT_MAX
    }
}

/// Ticks that begin after `delay`. All connections tick together, so that their thread wakes once for all of them.
fn ticks(delay: Duration) -> Interval {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    let past =
        u64::try_from(FIRST.elapsed().as_nanos() % KEEPALIVE_INTERVAL.as_nanos()).unwrap_or(0);
    let next = Instant::now() + delay + KEEPALIVE_INTERVAL - Duration::from_nanos(past);
    let mut ticks = interval_at(next, KEEPALIVE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

fn ended_error() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the connection ended")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::{
        io::{DuplexStream, duplex},
        sync::mpsc,
        task::JoinHandle,
    };

    use super::*;
    use crate::messages::{ConnectionKind, Introduction, Opening, Verdict};

    /// A connection, and the bare stream of its other end after the greetings.
    async fn greeted_pair() -> (PeerConnection<DuplexStream>, DuplexStream) {
        let (near, mut far) = duplex(1 << 16);
        far.write_all(GREETING).await.unwrap();
        let connection = PeerConnection::greet(near).await.unwrap();
        let mut received = [0; 16];
        far.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"everspan line 1\n");
        (connection, far)
    }

    /// Runs a connection that sends these messages, and then only signs of life.
    fn run(
        connection: PeerConnection<DuplexStream>,
        messages: Vec<Bytes>,
    ) -> (JoinHandle<io::Error>, mpsc::UnboundedReceiver<Bytes>) {
        let (tx, rx) = mpsc::unbounded_channel();
        let take = move |message| tx.send(message).map_err(io::Error::other);
        (tokio::spawn(connection.run(stream::iter(messages).chain(stream::pending()), take)), rx)
    }

    #[tokio::test]
    async fn connection_handshake_has_a_stable_encoding() {
        let (mut connection, mut far) = greeted_pair().await;
        let (cluster, founded) = ("c".into(), "f".into());
        let by = Introduction { node: 2, cluster, founded, protocol: 7, speaks: 8 };
        connection
            .send(&Opening { by, kind: ConnectionKind::Requests.into(), relay_to: 0 })
            .await
            .unwrap();
        let mut received = [0; 20];
        far.read_exact(&mut received).await.unwrap();
        assert_eq!(
            &received,
            b"\0\0\0\x10\x0a\x0c\x08\x02\x12\x01c\x1a\x01f\x20\x07\x28\x08\x10\x01"
        );
        far.write_all(b"\0\0\0\x04\x0a\x02no\0\0\0\0").await.unwrap();
        assert_eq!(connection.receive::<Verdict>().await.unwrap().refusal.as_deref(), Some("no"));
        assert_eq!(connection.receive::<Verdict>().await.unwrap().refusal, None);
    }

    #[tokio::test]
    async fn oversized_handshake_message_is_rejected() {
        let (mut connection, mut far) = greeted_pair().await;
        far.write_u32(1 << 20).await.unwrap();
        assert_eq!(
            connection.receive::<Opening>().await.unwrap_err().kind(),
            ErrorKind::InvalidData
        );
    }

    #[tokio::test]
    async fn connection_carries_messages_both_ways_until_one_end_closes() {
        let (near, far) = duplex(1 << 10);
        let (near, far) = tokio::join!(PeerConnection::greet(near), PeerConnection::greet(far));
        let messages: Vec<Bytes> = [1, 1 << 20, 3].map(|size| vec![7; size].into()).into();
        let (near, mut at_near) = run(near.unwrap(), messages.clone());
        let (far, mut at_far) = run(far.unwrap(), messages.clone());
        for message in messages {
            assert!(at_near.recv().await.unwrap() == message);
            assert!(at_far.recv().await.unwrap() == message);
        }
        near.abort();
        assert_ne!(far.await.unwrap().kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn connection_sends_keepalives_and_times_out_without_any() {
        let (connection, mut far) = greeted_pair().await;
        let (running, mut taken) = run(connection, Vec::new());
        assert_eq!(far.read_u32().await.unwrap(), 0);
        far.write_u32(0).await.unwrap();
        assert_eq!(running.await.unwrap().kind(), ErrorKind::TimedOut);
        assert_eq!(taken.recv().await, None, "a sign is no message");
    }

    #[test]
    fn slowly_arriving_message_does_not_time_out_the_connection() {
        let mut silence = Silence::default();
        assert!((1..100).all(|bytes| !silence.tick(bytes) && !silence.tick(bytes)));
        assert_eq!([99; 3].map(|bytes| silence.tick(bytes)), [false, false, true]);
    }
}
