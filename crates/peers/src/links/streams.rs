//! The two long-lived streams to another node: one for the log, and one for questions. Each is a line, or a
//! gRPC stream if that node has no lines.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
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
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use tracing::debug;

use super::{Peers, TIMEOUT, cause};
use crate::{
    line::PeerLine,
    messages::{Envelope, Frames, LineKind, Opening, Verdict},
    questions::{FrameAssembler, FrameSender, QuestionSender},
    stubs::peers_client::PeersClient,
    tls::Dialer,
};

/// Delay before a broken stream is opened again.
const RECONNECT: Duration = Duration::from_millis(100);
/// Batches of log messages are joined up to this size in bytes, because joining copies them.
const TOGETHER: usize = 64 << 10;
const TOO_LONG: &str = "connecting took too long";

/// Opens one of the streams to a node, again and again.
pub(super) struct StreamDialer {
    peers: Peers,
    dialer: Dialer,
    client: PeersClient<Channel>,
    /// A line that the node refused to open. Retrying on it saves a handshake.
    refused: Option<PeerLine>,
}

/// Log messages that wait for their stream.
pub(super) struct LogQueue {
    pub(super) batches: mpsc::UnboundedReceiver<Bytes>,
    /// Their size in bytes.
    pub(super) queued: Arc<AtomicUsize>,
}

impl StreamDialer {
    pub(super) fn new(peers: Peers, dialer: Dialer, client: PeersClient<Channel>) -> Self {
        Self { peers, dialer, client, refused: None }
    }

    /// Opens a line. Returns `None` if one of the two nodes has no lines.
    async fn line(&mut self, kind: LineKind) -> io::Result<Option<PeerLine>> {
        if !self.peers.has_lines() {
            return Ok(None);
        }
        let opening = async {
            let mut line = match self.refused.take() {
                Some(line) => line,
                None => match PeerLine::greet(self.dialer.dial().await?).await {
                    Ok(line) => line,
                    Err(error) => {
                        debug!(node = self.dialer.node, %error, "a node opens no line");
                        return Ok(None);
                    }
                },
            };
            line.send(&Opening { by: self.peers.introduction(), kind: kind.into() }).await?;
            let Some(reason) = line.receive::<Verdict>().await?.refusal else {
                return Ok(Some(line));
            };
            self.refused = Some(line);
            Err(io::Error::other(reason))
        };
        timeout(TIMEOUT, opening).await.unwrap_or_else(|_| Err(io::Error::other(TOO_LONG)))
    }

    /// Runs a task on the thread for a kind of lines. Returns `None` if that thread has ended.
    fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        kind: LineKind,
        task: F,
    ) -> impl Future<Output = Option<T>> + use<T, F> {
        AbortOnDropHandle::new(self.peers.runtime_of(kind).spawn(task)).map(Result::ok)
    }

    /// Keeps the stream for questions open.
    pub(super) async fn converse(mut self, sender: QuestionSender) {
        loop {
            let reason = match self.line(LineKind::Questions).await {
                Ok(Some(line)) => {
                    let conversing = converse_on(line, sender.clone());
                    let Some(error) = self.run(LineKind::Questions, conversing).await else {
                        return sender.close("this node has stopped");
                    };
                    error.to_string()
                }
                Ok(None) => self.converse_by_grpc(&sender).await,
                Err(error) => error.to_string(),
            };
            sender.close(&format!("the other node did not answer: {reason}"));
            sleep(RECONNECT).await;
        }
    }

    /// Returns why the stream ended.
    async fn converse_by_grpc(&mut self, sender: &QuestionSender) -> String {
        let (out, questions) = FrameSender::new();
        let opened = timeout(TIMEOUT, self.client.converse(self.peers.head(questions))).await;
        let mut answers = match opened {
            Ok(Ok(answers)) => answers.into_inner(),
            Ok(Err(status)) => return cause(&status),
            Err(_) => return TOO_LONG.to_owned(),
        };
        sender.open(out);
        let mut incoming = FrameAssembler::default();
        loop {
            match answers.message().await {
                Ok(Some(frames)) => incoming.whole(frames).for_each(|frame| sender.answered(frame)),
                Ok(None) => return "the connection ended".to_owned(),
                Err(status) => return cause(&status),
            }
        }
    }

    /// Keeps the stream for the log open, and sends its messages.
    pub(super) async fn feed(mut self, mut queue: LogQueue) {
        loop {
            match self.line(LineKind::Log).await {
                Ok(Some(line)) => {
                    let Some(rest) = self.run(LineKind::Log, queue.send_on(line)).await else {
                        return;
                    };
                    queue = rest;
                }
                Ok(None) => self.feed_by_grpc(&mut queue).await,
                // Heartbeats report why.
                Err(_) => {}
            }
            sleep(RECONNECT).await;
            // The batches from before the new stream are out of date.
            queue.clear();
        }
    }

    async fn feed_by_grpc(&mut self, queue: &mut LogQueue) {
        let (tx, rx) = mpsc::channel::<Envelope>(64);
        let stream = stream::unfold(rx, |mut rx| async move { Some((rx.recv().await?, rx)) });
        let feeding = async {
            while let Some(body) = queue.next().await {
                // If the other node does not read, the channel is full, and Raft sends the batch again.
                let _ = tx.try_send(Envelope { topic: 0, body });
            }
        };
        tokio::select! {
            // The call ends with the connection.
            _ = self.client.log(self.peers.head(stream)) => {}
            () = feeding => {}
        }
    }
}

/// Returns why the line ended.
async fn converse_on(line: PeerLine, sender: QuestionSender) -> io::Error {
    let line = match line.on_current_runtime() {
        Ok(line) => line,
        Err(error) => return error,
    };
    let (out, questions) = FrameSender::new();
    sender.open(out);
    let mut incoming = FrameAssembler::default();
    let answered = |raw: Bytes| {
        incoming.whole(Frames::decode(raw)?).for_each(|frame| sender.answered(frame));
        Ok(())
    };
    line.run(questions.map(|frames| frames.encode_to_vec().into()), answered).await
}

impl LogQueue {
    /// Sends batches until the line ends.
    async fn send_on(mut self, line: PeerLine) -> Self {
        if let Ok(line) = line.on_current_runtime() {
            line.run(self.stream(), |_| Ok(())).await;
        }
        self
    }

    fn stream(&mut self) -> BoxStream<'_, Bytes> {
        stream::unfold(self, |queue| async move { Some((queue.next().await?, queue)) }).boxed()
    }

    /// The next batch, joined with those that wait behind it, because each message costs both ends the same.
    async fn next(&mut self) -> Option<Bytes> {
        let first = self.batches.recv().await.map(|batch| self.taken(batch))?;
        if first.len() >= TOGETHER {
            return Some(first);
        }
        let Some(second) = self.waiting() else { return Some(first) };
        let mut all = BytesMut::from(first);
        all.extend_from_slice(&second);
        while all.len() < TOGETHER
            && let Some(next) = self.waiting()
        {
            all.extend_from_slice(&next);
        }
        Some(all.freeze())
    }

    fn clear(&mut self) {
        while self.waiting().is_some() {}
    }

    fn waiting(&mut self) -> Option<Bytes> {
        self.batches.try_recv().ok().map(|batch| self.taken(batch))
    }

    fn taken(&self, batch: Bytes) -> Bytes {
        self.queued.fetch_sub(batch.len(), Ordering::Relaxed);
        batch
    }
}
