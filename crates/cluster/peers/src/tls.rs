//! Establishes connections between nodes. With TLS, both sides present a certificate from the same CA.

use std::{io, sync::Arc, time::Duration};

use everspan_listen::{HANDSHAKE_MAX, Handshakes, Stream, Tls, TlsFailure, TlsFailureKind};
use futures::{Stream as Incoming, StreamExt};
use http::Uri;
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use tokio::{net::TcpStream, sync::watch, time::timeout};
use tonic::transport::{Channel, Endpoint};
use tower::{ServiceExt, service_fn};
use tracing::debug;

use crate::{
    connection::PeerConnection,
    cuts::{CutSwitch, NodeStream},
    messages::{Opening, Verdict},
};

/// Longest time to connect, and to answer a heartbeat.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);
/// Most handshakes with other nodes at once.
const HANDSHAKES_MAX: usize = 256;
/// The first byte of a TLS handshake. Neither HTTP/2 nor a raw connection begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Makes the handshakes of accepted connections, if they use TLS, and waits for their first byte. Leaves out
/// connections that do not get that far.
pub(crate) fn establish_incoming(
    accepted: impl Incoming<Item = io::Result<TcpStream>> + Send,
    tls: Option<Tls>,
    cuts: Option<CutSwitch>,
) -> impl Incoming<Item = io::Result<NodeStream>> + Send {
    let handshakes = Handshakes::new(HANDSHAKES_MAX);
    let begun = accepted.map(move |stream| {
        let (tls, cuts, handshakes) = (tls.clone(), cuts.clone(), handshakes.clone());
        async move {
            match handshakes.make(begin(stream?, tls, cuts)).await {
                Some(Ok(stream)) => return Ok(Some(stream)),
                Some(Err(error)) => debug!(%error, "the handshake with another node failed"),
                None => debug!("a handshake took too long while others waited"),
            }
            Ok(None)
        }
    });
    // One more than the limit: a new handshake starts, and the oldest ends for it.
    begun.buffer_unordered(HANDSHAKES_MAX + 1).filter_map(|stream| async { stream.transpose() })
}

async fn begin(
    stream: TcpStream,
    tls: Option<Tls>,
    cuts: Option<CutSwitch>,
) -> io::Result<NodeStream> {
    let stream = match tls {
        Some(tls) if !tls.is_optional() || begins_with_tls(&stream).await? => {
            Stream::secure(tls.accept(stream).await?)
        }
        _ => Stream::Plain(stream),
    };
    // The other end identifies itself later.
    let mut stream = NodeStream::new(stream, cuts.as_ref(), 0);
    timeout(HANDSHAKE_MAX, stream.read_ahead()).await??;
    Ok(stream)
}

async fn begins_with_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    timeout(HANDSHAKE_MAX, stream.peek(&mut first)).await??;
    Ok(first == [TLS_HANDSHAKE])
}

/// True if a handshake failed because the other node has no TLS. A wrong certificate is no reason to do without.
fn lacks_tls(error: &io::Error) -> bool {
    match TlsFailure::of(error) {
        Some(failure) => failure.kind == TlsFailureKind::NoTls,
        None => {
            matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
        }
    }
}

/// Opens connections to a node.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) node: u64,
    pub(crate) uri: Uri,
    pub(crate) tls: Option<Tls>,
    pub(crate) cuts: Option<CutSwitch>,
    /// The relay for new connections, if they need one. Clones share it.
    pub(crate) route: watch::Sender<Option<Arc<Relay>>>,
}

/// A third node that passes connections on: see `links/relay.rs`.
pub(crate) struct Relay {
    pub(crate) via: Dialer,
    pub(crate) opening: Opening,
}

impl Dialer {
    /// A channel that opens connections when it needs them.
    pub(crate) fn channel(self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
            let dialer = self.clone();
            async move { dialer.dial().await.map(TokioIo::new) }
        }))
    }

    /// A dialer for the same node whose route never changes.
    pub(crate) fn with_route(&self, relay: Option<Arc<Relay>>) -> Self {
        Self { route: watch::Sender::new(relay), ..self.clone() }
    }

    pub(crate) fn is_relayed(&self) -> bool {
        self.route.borrow().is_some()
    }

    pub(crate) async fn dial(&self) -> io::Result<NodeStream> {
        let relay = self.route.borrow().clone();
        let Some(relay) = relay else { return self.dial_directly().await };
        let mut connection = PeerConnection::greet(relay.via.dial_directly().await?).await?;
        connection.send(&relay.opening).await?;
        match connection.receive::<Verdict>().await?.refusal {
            Some(reason) => Err(io::Error::other(reason)),
            None => Ok(connection.into_stream()),
        }
    }

    async fn dial_directly(&self) -> io::Result<NodeStream> {
        if let Some(cuts) = &self.cuts {
            cuts.wait_until_connected(self.node).await;
        }
        let stream = self.connect().await?;
        let host = self.uri.host().unwrap_or_default();
        let stream = match &self.tls {
            Some(tls) => match tls.connect(host, stream).await {
                Ok(secure) => Stream::secure(secure),
                Err(error) if tls.is_optional() && lacks_tls(&error) => {
                    Stream::Plain(self.connect().await?)
                }
                Err(error) => return Err(error),
            },
            None => Stream::Plain(stream),
        };
        Ok(NodeStream::new(stream, self.cuts.as_ref(), self.node))
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        // Unlike a plain connect, this tries a name's other addresses while the first does not answer.
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(TIMEOUT));
        Ok(connector.oneshot(self.uri.clone()).await.map_err(io::Error::other)?.into_inner())
    }
}
