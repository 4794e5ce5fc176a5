//! Accepts the connections of other nodes.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use everspan_listen::Address;
use futures::{TryStreamExt, future::ready};
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::task::TaskTracker;
use tonic::transport::Server;
use tracing::{debug, error};

use crate::{
    PeersError,
    connection::GREETING,
    handler::{Handler, MovingConnections, Service},
    links::Peers,
    messages::MESSAGE_MAX,
    stubs::peers_server::PeersServer,
    tls::{self, TIMEOUT},
};

/// The listener for calls of other nodes.
#[derive(Debug)]
pub struct PeerListener {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
    answers: TaskTracker,
}

impl PeerListener {
    /// Listens for other nodes. The listener runs on the caller's tokio runtime.
    ///
    /// # Errors
    /// If the address is not available.
    pub async fn start<S: Service>(
        address: Address,
        peers: Peers,
        service: S,
    ) -> Result<Self, PeersError> {
        let cannot =
            |source: std::io::Error| PeersError::Listen { address: address.clone(), source };
        let listeners = everspan_listen::bind(&address).map_err(cannot)?;
        let own = everspan_listen::own_address(&listeners).map_err(cannot)?;
        let (stop, mut stopped) = watch::channel(false);
        let (peers_tls, cuts) = (peers.tls().cloned(), peers.cuts().cloned());
        let answers = TaskTracker::new();
        let (service, moving) = (Arc::new(service), MovingConnections::new());
        let handler = Handler { peers, service, answers: answers.clone(), moving };
        let server = PeersServer::new(handler.clone())
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX);
        let router = Server::builder()
            .http2_keepalive_interval(Some(TIMEOUT))
            .http2_keepalive_timeout(Some(TIMEOUT))
            // A fast follower must not wait for the flow control of a slow one.
            .initial_connection_window_size(Some(16 << 20))
            .initial_stream_window_size(Some(4 << 20))
            .add_service(server);
        let accepted = everspan_listen::incoming_connections(listeners).map_err(cannot)?;
        if let Some(tls) = &peers_tls {
            tokio::spawn(tls.clone().follow());
        }
        let incoming =
            tls::establish_incoming(accepted, peers_tls, cuts).try_filter_map(move |stream| {
                if stream.ahead() != Some(GREETING[0]) {
                    return ready(Ok(Some(stream)));
                }
                let connection = handler.clone().serve_peer_connection(stream);
                tokio::spawn(async move {
                    let error = connection.await;
                    debug!(%error, "a connection from another node closed");
                });
                ready(Ok(None))
            });
        let serving = tokio::spawn(async move {
            let until = async move {
                let _ = stopped.wait_for(|s| *s).await;
            };
            if let Err(error) = router.serve_with_incoming_shutdown(incoming, until).await {
                error!(%error, "the listener for peer connections stopped");
            }
        });
        Ok(Self { address: own, stop, serving, answers })
    }

    /// The address where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// True if it failed, so that other nodes no longer reach this one.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.serving.is_finished()
    }

    /// Waits until all requests of other nodes are answered, for at most `at_most`. Call it once everything
    /// that the answers wait for has ended.
    pub async fn settle(&self, at_most: Duration) {
        self.answers.close();
        let _ = tokio::time::timeout(at_most, self.answers.wait()).await;
    }

    /// Accepts no more connections and calls. Open streams end with the runtime.
    pub fn stop(self) {
        let _ = self.stop.send(true);
        self.serving.abort();
    }
}
