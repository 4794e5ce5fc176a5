//! Serves gRPC calls and raw connections from other nodes.

use std::{io, sync::Arc};

use bytes::Bytes;
use everspan_listen::HANDSHAKE_MAX;
use futures::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{self},
};
use prost::Message;
use tokio::{sync::Semaphore, time::timeout};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tonic::{Request, Response, Status};

use crate::{
    ResponseError,
    connection::PeerConnection,
    cuts::{self, NodeStream},
    exchange::{FrameAssembler, RunningResponses},
    links::Peers,
    messages::{
        ConnectionKind, Envelope, FrameKind, Frames, Hello, Introduction, Opening, Topic, Verdict,
    },
    stubs::peers_server,
};

/// The answer to a request, or why this node cannot answer now.
pub type RawResponse = Result<Bytes, ResponseError>;

/// The service of a node for the other nodes.
pub trait Service: Send + Sync + 'static {
    /// Takes log messages of another node. Must not block.
    fn log(&self, batch: Bytes);
    /// Answers a request. The future is dropped if the requesting node gives up.
    fn answer(&self, topic: Topic, request: Bytes) -> BoxFuture<'static, RawResponse>;
}

#[derive(Clone)]
pub(crate) struct Handler {
    pub(crate) peers: Peers,
    pub(crate) service: Arc<dyn Service>,
    /// Answers in progress.
    pub(crate) answers: TaskTracker,
    pub(crate) moving: MovingConnections,
}

/// Most connections of a kind that wait for their thread. If that hangs, other nodes dial again and again.
const MOVING_MAX: usize = 16;

/// Permits for open connections on the way to their threads.
#[derive(Clone)]
pub(crate) struct MovingConnections {
    log: Arc<Semaphore>,
    requests: Arc<Semaphore>,
}

impl MovingConnections {
    pub(crate) fn new() -> Self {
        let permits = || Arc::new(Semaphore::new(MOVING_MAX));
        Self { log: permits(), requests: permits() }
    }

    fn of(&self, kind: ConnectionKind) -> Arc<Semaphore> {
        match kind {
            ConnectionKind::Log => self.log.clone(),
            ConnectionKind::Requests => self.requests.clone(),
        }
    }
}

/// What a member opens a connection for.
enum ConnectionUse {
    Own { node: u64, kind: ConnectionKind },
    Relay { to: u64 },
}

impl Handler {
    /// Serves a connection until it ends.
    pub(crate) async fn serve_peer_connection(self, stream: NodeStream) -> io::Error {
        let (connection, node, kind) = match timeout(HANDSHAKE_MAX, self.open(stream)).await {
            Ok(Ok((connection, ConnectionUse::Own { node, kind }))) => (connection, node, kind),
            Ok(Ok((connection, ConnectionUse::Relay { to }))) => {
                let ended = self.peers.relay(connection, to).await.err();
                return ended.unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into());
            }
            Ok(Err(error)) => return error,
            Err(late) => return late.into(),
        };
        let runtime = self.peers.runtime_of(kind);
        let Ok(Ok(permit)) = timeout(HANDSHAKE_MAX, self.moving.of(kind).acquire_owned()).await
        else {
            return io::Error::other("the peer connection's thread is not responding");
        };
        let serving = async move {
            drop(permit);
            match connection.on_current_runtime() {
                Ok(connection) => self.serve_open(connection, node, kind).await,
                Err(error) => error,
            }
        };
        AbortOnDropHandle::new(runtime.spawn(serving)).await.unwrap_or_else(io::Error::from)
    }

    async fn serve_open(
        &self,
        connection: PeerConnection,
        node: u64,
        kind: ConnectionKind,
    ) -> io::Error {
        match kind {
            ConnectionKind::Log => {
                let take = |batch| {
                    self.service.log(batch);
                    Ok(())
                };
                connection.run(stream::pending(), take).await
            }
            ConnectionKind::Requests => {
                let (mut conversation, answers) = self.conversation(node);
                let answers = answers.map(|frames| frames.encode_to_vec().into());
                connection.run(answers, |raw| conversation.take(Frames::decode(raw)?)).await
            }
        }
    }

    /// Waits until a member opens the connection. A connection for a relay has yet to get its verdict.
    async fn open(&self, stream: NodeStream) -> io::Result<(PeerConnection, ConnectionUse)> {
        let wire = stream.wire();
        let mut connection = PeerConnection::greet(stream).await?;
        loop {
            let Opening { by, kind, relay_to } = connection.receive().await?;
            wire.arrival(by.node).await;
            let kind = ConnectionKind::try_from(kind)
                .map_err(|_| "unknown type of peer connection".to_owned());
            let admitted = self.peers.check_member(&by).and(kind);
            if admitted.is_ok() && relay_to != 0 {
                return Ok((connection, ConnectionUse::Relay { to: relay_to }));
            }
            connection.send(&Verdict { refusal: admitted.clone().err() }).await?;
            if let Ok(kind) = admitted {
                return Ok((connection, ConnectionUse::Own { node: by.node, kind }));
            }
        }
    }

    /// Begins to take requests of a node. Returns the stream of answers, too.
    fn conversation(&self, node: u64) -> (Conversation, impl Stream<Item = Frames> + use<>) {
        let (answering, answers) = RunningResponses::new(self.answers.clone());
        let incoming = FrameAssembler::default();
        (Conversation { handler: self.clone(), node, incoming, answering }, answers)
    }

    /// Finds out which node calls, and whether `check` admits it.
    fn admit<T>(
        &self,
        request: &Request<T>,
        check: fn(&Peers, &Introduction) -> Result<(), String>,
    ) -> impl Future<Output = Result<u64, Status>> + Send + use<'_, T> {
        let (caller, wire) = (Introduction::of(request.metadata()), cuts::wire_of(request));
        async move {
            wire.arrival(caller.node).await;
            check(&self.peers, &caller).map_err(|reason| self.peers.refusal(reason))?;
            Ok(caller.node)
        }
    }
}

/// The requests of one stream. Dropping it cancels their open answers.
struct Conversation {
    handler: Handler,
    node: u64,
    incoming: FrameAssembler,
    answering: RunningResponses,
}

impl Conversation {
    fn take(&mut self, frames: Frames) -> io::Result<()> {
        if !self.handler.peers.knows(self.node) {
            return Err(io::Error::other("the node was removed"));
        }
        for frame in self.incoming.whole(frames) {
            match (frame.kind(), Topic::of(frame.topic)) {
                (FrameKind::Request, Some(topic)) => {
                    let answer = self.handler.service.answer(topic, frame.body);
                    self.answering
                        .begin(frame.id, async move { answer.await.map_err(|e| e.to_string()) });
                }
                (FrameKind::Request, None) => {
                    self.answering
                        .begin(frame.id, async { Err("unknown type of peer request".to_owned()) });
                }
                (FrameKind::Dropped | FrameKind::Answer | FrameKind::Refused, _) => {
                    self.answering.end(frame.id);
                }
            }
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl peers_server::Peers for Handler {
    async fn hello(&self, request: Request<Hello>) -> Result<Response<Hello>, Status> {
        let node = self.admit(&request, Peers::check_stranger).await?;
        if !self.peers.knows(node) {
            self.peers.meet(request.get_ref());
        }
        let is_stranger = !self.peers.knows(node);
        if !is_stranger {
            self.peers.record_news(node, request.get_ref());
            self.peers.review_address(node);
        }
        Ok(Response::new(Hello { is_stranger, ..self.peers.hello_in_reply(node) }))
    }

    async fn ask(&self, request: Request<Envelope>) -> Result<Response<Envelope>, Status> {
        // A new node asks the metadata Raft group to join. All other requests come on a stream.
        self.admit(&request, Peers::check_stranger).await?;
        let Envelope { topic, body } = request.into_inner();
        let Some(Topic::Meta) = Topic::of(topic) else {
            return Err(Status::unimplemented("this method only serves the metadata Raft group"));
        };
        match self.service.answer(Topic::Meta, body).await {
            Ok(body) => Ok(Response::new(Envelope { topic, body })),
            Err(reason) => Err(Status::failed_precondition(reason.to_string())),
        }
    }
}
