//! Accepts connections.

use std::{
    io,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures::{Stream, StreamExt, stream};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tracing::{debug, warn};

use crate::throttle::LogThrottle;

/// Delay before the next try, if the process cannot open another file for a connection.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Longest time for a refused client to read the reason.
const REFUSAL_READ_MAX: Duration = Duration::from_secs(1);
/// Most refused clients that are sent the reason at a time. Others find the connection closed.
const REFUSALS_MAX: usize = 64;

/// Accepts connections on some sockets, with `TCP_NODELAY` set. The stream never ends, and has no errors: a
/// failure affects only one connection, or is transient.
///
/// # Errors
/// If this runtime cannot poll a socket.
pub fn incoming_connections(
    listeners: Vec<std::net::TcpListener>,
) -> io::Result<impl Stream<Item = io::Result<TcpStream>> + Send + 'static> {
    let listeners: io::Result<Vec<TcpListener>> =
        listeners.into_iter().map(TcpListener::from_std).collect();
    let each = |listener: TcpListener| {
        stream::unfold(listener, |listener| async move {
            let connection = next(&listener).await;
            Some((Ok(connection), listener))
        })
        .boxed()
    };
    Ok(stream::select_all(listeners?.into_iter().map(each)))
}

async fn next(listener: &TcpListener) -> TcpStream {
    static THROTTLE: LogThrottle = LogThrottle::new();
    loop {
        match listener.accept().await {
            Ok((connection, _)) => {
                if let Err(error) = connection.set_nodelay(true) {
                    debug!(%error, "TCP_NODELAY cannot be set: small messages may be delayed");
                }
                return connection;
            }
            Err(error) if is_of_one(&error) => debug!(%error, "a new connection broke"),
            Err(error) => {
                // The client still waits, so the system would report the same error at once.
                if THROTTLE.may_log(()) {
                    warn!(%error, "connections cannot be accepted now; they wait");
                }
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// True if an error concerns only the new connection, and not this process.
fn is_of_one(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::ConnectionAborted
            | Kind::ConnectionReset
            | Kind::ConnectionRefused
            | Kind::Interrupted
            | Kind::WouldBlock
    )
}

/// Closes a connection that got no permit, and sends an HTTP/2 client the reason. The reason is also logged.
pub fn refuse(connection: TcpStream, permits: usize) {
    static THROTTLE: LogThrottle = LogThrottle::new();
    let reason = format!(
        "the server has {permits} connections, the most that its limit of open files allows"
    );
    if THROTTLE.may_log(()) {
        warn!("connections are rejected: {reason}; raise the limit (ulimit -n, LimitNOFILE)");
    }
    close_with_reason(connection, reason);
}

/// Like [`refuse`], for a process that has no memory for another connection.
pub fn refuse_for_memory(connection: TcpStream, connections: usize) {
    static THROTTLE: LogThrottle = LogThrottle::new();
    if THROTTLE.may_log(()) {
        warn!(connections, "memory is short: new connections are rejected");
    }
    close_with_reason(connection, "the node is short of memory (node.memory_bytes)".into());
}

fn close_with_reason(connection: TcpStream, reason: String) {
    static REFUSALS: AtomicUsize = AtomicUsize::new(0);
    if REFUSALS.fetch_add(1, Ordering::Relaxed) >= REFUSALS_MAX {
        REFUSALS.fetch_sub(1, Ordering::Relaxed);
        return;
    }
    tokio::spawn(async move {
        // A client that does not read misses the reason.
        let _ = tokio::time::timeout(REFUSAL_READ_MAX, send_refusal(connection, &reason)).await;
        REFUSALS.fetch_sub(1, Ordering::Relaxed);
    });
}

async fn send_refusal(mut connection: TcpStream, reason: &str) -> io::Result<()> {
    connection.write_all(&goaway(reason)).await?;
    connection.shutdown().await?;
    // Read what the client has sent. With unread data, the system would discard the reason.
    let mut unread = [0; 1024];
    while connection.read(&mut unread).await? > 0 {}
    Ok(())
}

/// An HTTP/2 connection that begins and ends at once.
fn goaway(reason: &str) -> Vec<u8> {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY: u8 = 7;
    const ENHANCE_YOUR_CALM: u8 = 0xb;
    let reason = &reason.as_bytes()[..reason.len().min(200)];
    // The length includes the ID of the last accepted stream, and the error code.
    let length = u8::try_from(8 + reason.len()).unwrap_or(u8::MAX);
    let mut frames = SETTINGS.to_vec();
    frames.extend([0, 0, length, GOAWAY, 0, 0, 0, 0, 0]);
    frames.extend([0, 0, 0, 0, 0, 0, 0, ENHANCE_YOUR_CALM]);
    frames.extend(reason);
    frames
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goaway_frame_length_matches_its_body() {
        for reason in ["", "full", &"long ".repeat(99)] {
            let frames = goaway(reason);
            let (head, body) = frames[9..].split_at(9);
            assert_eq!((usize::from(head[2]), head[3]), (body.len(), 7));
        }
    }
}
