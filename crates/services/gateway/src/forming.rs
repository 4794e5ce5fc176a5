//! The gRPC port of a new node that waits for its cluster. A closed port would look like a wrong address.

use std::{convert::Infallible, io, pin::pin, time::Duration};

use everspan_listen::{Address, Stream, Tls};
use futures::{StreamExt, future};
use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{net::TcpStream, time::timeout};
use tonic::Status;

const CONNECTIONS_MAX: usize = 256;
/// Time after which a client has to connect again, perhaps to another node.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(2);
/// Nodes that start together need less, and their clients see a closed port until they serve.
const OPEN_AFTER: Duration = Duration::from_secs(2);
const FORMING: &str = "this node is new, has moved or has lost its data, and waits for the other nodes of its cluster; \
    start them. If they run, its log says why it waits. If most have lost their data, see `everspan recover --help`";

/// Answers every call with UNAVAILABLE and the reason. Dropping the future frees the port.
pub async fn refuse_while_forming(address: &Address, tls: Option<&Tls>) -> Infallible {
    tokio::time::sleep(OPEN_AFTER).await;
    // If the port is taken, the gateway reports that when it starts.
    if let Ok(accepted) =
        everspan_listen::bind(address).and_then(everspan_listen::incoming_connections)
    {
        let serve = |stream| async move {
            let _ = timeout(2 * CONNECTION_AGE_MAX, refuse(stream, tls)).await;
        };
        accepted.for_each_concurrent(CONNECTIONS_MAX, serve).await;
    }
    future::pending().await
}

async fn refuse(stream: io::Result<TcpStream>, tls: Option<&Tls>) -> io::Result<()> {
    let stream = match tls {
        Some(tls) => Stream::secure(tls.accept(stream?).await?),
        None => Stream::Plain(stream?),
    };
    let service = service_fn(|_| {
        future::ok::<_, Infallible>(Status::unavailable(FORMING).into_http::<String>())
    });
    let protocol = http2::Builder::new(TokioExecutor::new());
    let mut connection = pin!(protocol.serve_connection(TokioIo::new(stream), service));
    if timeout(CONNECTION_AGE_MAX, connection.as_mut()).await.is_ok() {
        return Ok(());
    }
    connection.as_mut().graceful_shutdown();
    connection.await.map_err(io::Error::other)
}
