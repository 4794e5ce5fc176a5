//! The HTTP port before the node takes calls.
//!
//! A node may wait for a long time: for the other nodes, for room on its disk, for its log. Meanwhile this port
//! answers health checks. Otherwise a supervisor would take the node for dead and restart it, for ever.
//!
//! It does not use actix-web, which drops connections that it has just accepted when it stops.

use std::{convert::Infallible, io, net::TcpListener, pin::pin, sync::Arc, time::Duration};

use ::http::{Request, Response, StatusCode};
use everspan_listen::{Address, Stream as Transport, Tls};
use futures::{Stream, StreamExt, future};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, runtime, sync::watch, task::JoinSet, time::timeout};
use tokio_rustls::TlsAcceptor;

use super::pages::{ALIVE, HealthCheck, UNREADY};
use crate::stop::StopSignal;

/// Most connections at a time. Health checks need few.
const CONNECTIONS_MAX: usize = 256;
/// Time that a connection has for its handshake and its only request.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(10);

/// The HTTP port of a node that starts. It answers 503 to everything but `/healthz`. Clones share it.
#[derive(Clone, Debug)]
pub struct StartingPort {
    listeners: Arc<Vec<TcpListener>>,
    stop: watch::Sender<bool>,
}

impl StartingPort {
    /// Binds the port, and serves it on a thread of its own.
    ///
    /// # Errors
    /// If the port cannot be bound.
    pub fn open(address: &Address, tls: Option<&Tls>) -> io::Result<Self> {
        let listeners = everspan_listen::bind(address)?;
        let tls = tls.map(Tls::http_config).transpose().map_err(io::Error::other)?;
        let tls = tls.map(|config| TlsAcceptor::from(Arc::new(config)));
        let own = duplicates(&listeners)?;
        let (stop, stopping) = StopSignal::new();
        let (opened_sender, opened_receiver) = std::sync::mpsc::channel();
        let run = move || {
            let opened = runtime::Builder::new_current_thread().enable_all().build();
            let opened = opened.and_then(|runtime| {
                let accepted =
                    runtime.block_on(async { everspan_listen::incoming_connections(own) })?;
                Ok((runtime, accepted))
            });
            match opened {
                Ok((runtime, accepted)) => {
                    let _ = opened_sender.send(Ok(()));
                    runtime.block_on(serve(accepted, tls, stopping));
                }
                Err(error) => drop(opened_sender.send(Err(error))),
            }
        };
        std::thread::Builder::new().name("starting".into()).spawn(run)?;
        opened_receiver.recv().map_err(io::Error::other).flatten()?;
        Ok(Self { listeners: Arc::new(listeners), stop })
    }

    /// Accepts no more connections, and returns the sockets. New connections wait there until somebody accepts them.
    /// Earlier ones still get their answers.
    ///
    /// # Errors
    /// If the process cannot open more files.
    pub(crate) async fn close(self) -> io::Result<Vec<TcpListener>> {
        let listeners = duplicates(&self.listeners)?;
        self.stop.send_replace(true);
        // The thread drops its signal when it has accepted its last connection.
        self.stop.closed().await;
        Ok(listeners)
    }
}

fn duplicates(listeners: &[TcpListener]) -> io::Result<Vec<TcpListener>> {
    listeners.iter().map(TcpListener::try_clone).collect()
}

/// Accepts connections until the signal, and returns once all of them have ended.
async fn serve(
    accepted: impl Stream<Item = io::Result<TcpStream>>,
    tls: Option<TlsAcceptor>,
    stop: StopSignal,
) {
    let mut connections = JoinSet::new();
    {
        let (mut accepted, mut stopping) = (pin!(accepted), pin!(stop.wait_for_stop()));
        loop {
            tokio::select! {
                biased;
                () = &mut stopping => break,
                Some(_) = connections.join_next() => {}
                Some(Ok(stream)) = accepted.next(), if connections.len() < CONNECTIONS_MAX => {
                    connections.spawn(timeout(CONNECTION_AGE_MAX, answer_once(stream, tls.clone())));
                }
            }
        }
    }
    while connections.join_next().await.is_some() {}
}

/// Closes the connection after its first answer, so that the client's next request finds the node once it is ready.
async fn answer_once(stream: TcpStream, tls: Option<TlsAcceptor>) -> io::Result<()> {
    let stream = match tls {
        Some(tls) => Transport::secure(tls.accept(stream).await?),
        None => Transport::Plain(stream),
    };
    let service = service_fn(|request| future::ok::<_, Infallible>(answer(&request)));
    let mut protocol = http1::Builder::new();
    protocol.keep_alive(false).half_close(true);
    protocol.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

fn answer(request: &Request<Incoming>) -> Response<String> {
    let (status, text) = match HealthCheck::at(request.uri().path()) {
        Some(HealthCheck::Liveness) => (StatusCode::OK, ALIVE),
        Some(HealthCheck::Readiness | HealthCheck::Quorum | HealthCheck::Primary) => {
            (StatusCode::SERVICE_UNAVAILABLE, UNREADY)
        }
        None => (StatusCode::SERVICE_UNAVAILABLE, "the node is starting\n"),
    };
    let mut response = Response::new(text.to_owned());
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn open() -> (StartingPort, SocketAddr) {
        let port = StartingPort::open(&Address::new("127.0.0.1", 0).unwrap(), None).unwrap();
        let address = everspan_listen::own_address(&port.listeners).unwrap();
        (port, address)
    }

    /// Sends a request that begins with `line`. Returns the status and the body.
    async fn send_request(mut connection: TcpStream, line: &str) -> (u16, String) {
        let request = format!("{line} HTTP/1.1\r\nhost: node\r\n\r\n");
        connection.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").expect("an answer");
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    #[tokio::test]
    async fn starting_node_passes_liveness_but_not_readiness_check() {
        let (_port, address) = open();
        for (line, status, body) in [
            ("GET /healthz", 200, "ok\n"),
            ("GET /healthz/?verbose=1", 200, "ok\n"),
            ("HEAD /healthz", 200, ""),
            ("GET /readyz", 503, "starting or stopping\n"),
            ("GET /metrics", 503, "the node is starting\n"),
            ("this is no request", 400, ""),
        ] {
            let connection = TcpStream::connect(address).await.unwrap();
            assert_eq!(send_request(connection, line).await, (status, body.to_owned()), "{line}");
        }
    }

    #[tokio::test]
    async fn no_connection_is_lost_when_started_node_takes_over_port() {
        let (port, address) = open();
        let early = TcpStream::connect(address).await.unwrap();
        // Connections are accepted in order, so this answer shows that `early` was.
        send_request(TcpStream::connect(address).await.unwrap(), "GET /healthz").await;
        let mut accepted =
            everspan_listen::incoming_connections(port.close().await.unwrap()).unwrap().boxed();
        let late = TcpStream::connect(address).await.unwrap();
        assert_eq!(send_request(early, "GET /healthz").await.0, 200);
        let waiting = timeout(CONNECTION_AGE_MAX, accepted.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(waiting.peer_addr().unwrap(), late.local_addr().unwrap());
    }
}
