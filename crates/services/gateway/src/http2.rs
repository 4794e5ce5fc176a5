//! Serves one connection with HTTP/2, until it ends, grows too old, or the port stops.
//!
//! Clients keep a connection as long as they can. Behind a load balancer, all clients would stay with the nodes
//! that started first. So the server closes connections after a while, and clients open new ones. A connection that
//! reaches its maximum age accepts no more calls. Calls in progress get a grace period.

use std::{
    convert::Infallible,
    error::Error,
    pin::pin,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use ::http::{Request, Response};
use bytes::Bytes;
use futures::FutureExt;
use http_body::Body;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::sleep,
};
use tracing::debug;

use crate::{
    connections::ConnectionInfo,
    memory::connection::{connection_window, stream_window},
    stop::StopSignal,
};

/// Most calls in progress on a connection. Clients wait for workflows with long calls, so they may have many.
const CALLS_MAX: u32 = 50_000;
/// Most calls that a client may cancel before the server has seen them. Beyond that, the connection ends with all of
/// its calls. A worker that stops cancels its polls at once, and the library's default is 20.
const UNSEEN_CANCELS_MAX: usize = 2_000;
/// Number of different ages at which connections end.
const AGES: u32 = 10;

/// Limits on the life of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionLimits {
    /// Approximate age at which a connection accepts no more calls. Zero means never.
    pub(crate) age_max: Duration,
    /// Time for calls in progress to finish after that.
    pub(crate) grace: Duration,
    /// Idle time after which a client is pinged.
    pub(crate) keepalive: Duration,
    /// Time to answer a ping before the connection is closed.
    pub(crate) keepalive_timeout: Duration,
}

impl ConnectionLimits {
    /// Maximum age of the connection with this number, from 90% to 110% of [`Self::age_max`]. So clients that
    /// connected together, such as after a restart, do not all reconnect together.
    fn age(&self, number: u32) -> Option<Duration> {
        let least = self.age_max * 9 / 10;
        (!self.age_max.is_zero()).then(|| least + self.age_max / 5 * (number % AGES) / (AGES - 1))
    }
}

/// The HTTP/2 server of the gRPC port.
#[derive(Debug)]
pub(crate) struct Http2 {
    protocol: http2::Builder<TokioExecutor>,
    limits: ConnectionLimits,
    stop: StopSignal,
    /// Number of connections so far.
    count: AtomicU32,
}

impl Http2 {
    pub(crate) fn new(limits: ConnectionLimits, stop: StopSignal) -> Self {
        let mut protocol = http2::Builder::new(TokioExecutor::new());
        protocol
            .timer(TokioTimer::new())
            .max_concurrent_streams(CALLS_MAX)
            .initial_stream_window_size(stream_window())
            .initial_connection_window_size(connection_window())
            .max_pending_accept_reset_streams(UNSEEN_CANCELS_MAX)
            .keep_alive_interval(limits.keepalive)
            .keep_alive_timeout(limits.keepalive_timeout)
            // gRPC has no use for the date, which would be in every response.
            .auto_date_header(false);
        Self { protocol, limits, stop, count: AtomicU32::new(0) }
    }

    /// Answers the calls of one client, each in a task of its own. A call that the client cancels is dropped.
    pub(crate) async fn serve<F, B>(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        info: &ConnectionInfo,
        answer: impl Fn(Request<Incoming>) -> F,
    ) where
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let service =
            service_fn(|call| info.intake().accept().begin(answer(call)).map(Ok::<_, Infallible>));
        let mut connection = pin!(self.protocol.serve_connection(TokioIo::new(stream), service));
        let age = self.limits.age(self.count.fetch_add(1, Ordering::Relaxed));
        let is_stopping = tokio::select! {
            biased;
            ended = &mut connection => return log_failure(ended),
            () = sleep(age.unwrap_or_default()), if age.is_some() => false,
            () = self.stop.clone().wait_for_stop() => true,
            () = info.wait_for_retirement() => false,
        };
        // The client gets a GOAWAY frame. The connection ends with its last call.
        info.loss().record_goaway();
        connection.as_mut().graceful_shutdown();
        if !is_stopping {
            tokio::select! {
                biased;
                ended = &mut connection => return log_failure(ended),
                () = sleep(self.limits.grace) => {}
            }
            if !info.stays() {
                debug!("a connection reached its maximum age before its calls ended");
                return;
            }
        }
        log_failure(connection.await);
    }
}

fn log_failure(ended: hyper::Result<()>) {
    if let Err(error) = ended {
        debug!(%error, "a connection failed");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http_body_util::Empty;
    use hyper::client::conn::http2::{self as client, SendRequest};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
        sync::{mpsc, watch},
        task::JoinHandle,
        time::timeout,
    };

    use super::*;

    /// Longer than any test takes.
    const LONG_TIMEOUT: Duration = Duration::from_secs(60);
    const SHORT_TIMEOUT: Duration = Duration::from_millis(1);
    const CALM: ConnectionLimits = ConnectionLimits {
        age_max: Duration::ZERO,
        grace: LONG_TIMEOUT,
        keepalive: LONG_TIMEOUT,
        keepalive_timeout: LONG_TIMEOUT,
    };

    /// A server for one connection. It answers `/slow` once the test allows it, and other calls at once.
    struct Server {
        info: Arc<ConnectionInfo>,
        stop: watch::Sender<bool>,
        may_answer: watch::Sender<bool>,
        /// Gets true when a slow call begins, and false when its future is dropped.
        slow: mpsc::UnboundedReceiver<bool>,
        ended: JoinHandle<()>,
    }

    struct SlowCall(mpsc::UnboundedSender<bool>);

    impl Drop for SlowCall {
        fn drop(&mut self) {
            let _ = self.0.send(false);
        }
    }

    fn serve(limits: ConnectionLimits) -> (Server, DuplexStream) {
        let (client, stream) = duplex(1 << 16);
        let ((stop, stopping), (may_answer, allowed)) = (StopSignal::new(), StopSignal::new());
        let (slow_sender, slow) = mpsc::unbounded_channel();
        let info = Arc::new(ConnectionInfo::new(None, None));
        let known = info.clone();
        let ended = tokio::spawn(async move {
            let answer = |call: Request<Incoming>| {
                let (allowed, slow_sender) = (allowed.clone(), slow_sender.clone());
                async move {
                    if call.uri().path() == "/slow" {
                        let _ = slow_sender.send(true);
                        let _call = SlowCall(slow_sender);
                        allowed.wait_for_stop().await;
                    }
                    Response::new(Empty::new())
                }
            };
            Http2::new(limits, stopping).serve(stream, &known, answer).await;
        });
        (Server { info, stop, may_answer, slow, ended }, client)
    }

    type Client = SendRequest<Empty<Bytes>>;

    async fn connect(stream: DuplexStream) -> Client {
        let (calls, connection) =
            client::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        calls
    }

    fn call(client: &Client, path: &str) -> JoinHandle<hyper::Result<Response<Incoming>>> {
        let request = Request::post(format!("http://server{path}")).body(Empty::new()).unwrap();
        let mut client = client.clone();
        tokio::spawn(async move {
            client.ready().await?;
            client.send_request(request).await
        })
    }

    /// Calls until the server takes no more calls.
    async fn await_refusal(client: &Client) {
        let refused = async { while call(client, "/quick").await.unwrap().is_ok() {} };
        timeout(LONG_TIMEOUT, refused).await.unwrap();
    }

    #[test]
    fn maximum_connection_ages_are_jittered() {
        let limits = ConnectionLimits { age_max: Duration::from_secs(300), ..CALM };
        let ages: Vec<_> = (0..AGES).map(|number| limits.age(number)).collect();
        assert_eq!(ages.first(), Some(&Some(Duration::from_secs(270))));
        assert_eq!(ages.last(), Some(&Some(Duration::from_secs(330))));
        assert!(ages.is_sorted() && limits.age(AGES) == ages[0]);
        assert_eq!(CALM.age(1), None);
    }

    #[tokio::test]
    async fn calls_in_progress_complete_when_connection_closes_gracefully() {
        // A connection ends because of its age, or because the server stops.
        for limits in [ConnectionLimits { age_max: SHORT_TIMEOUT, ..CALM }, CALM] {
            let (mut server, stream) = serve(limits);
            let client = connect(stream).await;
            let slow = call(&client, "/slow");
            assert_eq!(server.slow.recv().await, Some(true));
            if limits.age_max.is_zero() {
                assert!(call(&client, "/quick").await.unwrap().is_ok());
                server.stop.send_replace(true);
            }
            await_refusal(&client).await;
            assert!(!server.ended.is_finished() && !slow.is_finished());
            server.may_answer.send_replace(true);
            assert!(slow.await.unwrap().is_ok());
            timeout(LONG_TIMEOUT, server.ended).await.unwrap().unwrap();
        }
    }

    #[tokio::test]
    async fn calls_are_aborted_after_grace_period_unless_connection_is_exempt() {
        let limits = ConnectionLimits { age_max: SHORT_TIMEOUT, grace: SHORT_TIMEOUT, ..CALM };
        let ((mut lasting, one), (mut other, two)) = (serve(limits), serve(limits));
        lasting.info.stay();
        let (one, two) = (connect(one).await, connect(two).await);
        let long = call(&one, "/slow");
        assert_eq!(lasting.slow.recv().await, Some(true));
        let cut = call(&two, "/slow");
        assert!(timeout(LONG_TIMEOUT, cut).await.unwrap().unwrap().is_err());
        timeout(LONG_TIMEOUT, other.ended).await.unwrap().unwrap();
        // The call may not have arrived before the connection ended.
        assert_ne!(
            timeout(LONG_TIMEOUT, async { while other.slow.recv().await == Some(true) {} })
                .await
                .ok(),
            None
        );
        lasting.may_answer.send_replace(true);
        assert!(long.await.unwrap().is_ok(), "an operator's command takes as long as it takes");
    }

    #[tokio::test]
    async fn cancelled_call_stops_its_handler_and_connection_stays_usable() {
        let (mut server, stream) = serve(CALM);
        let client = connect(stream).await;
        let slow = call(&client, "/slow");
        assert_eq!(server.slow.recv().await, Some(true));
        slow.abort();
        assert_eq!(timeout(LONG_TIMEOUT, server.slow.recv()).await.unwrap(), Some(false));
        assert!(call(&client, "/quick").await.unwrap().is_ok());
    }

    #[tokio::test]
    async fn burst_of_cancelled_calls_does_not_break_connection() {
        let frame = |kind: u8, flags: u8, stream: u32, body: &[u8]| {
            [&[0, 0, body.len() as u8, kind, flags][..], &stream.to_be_bytes(), body].concat()
        };
        let (headers, reset, settings) = (1, 3, 4);
        // POST, http and / from the static table of HPACK. The flags end the headers and the stream.
        let call = |stream| frame(headers, 5, stream, &[0x83, 0x86, 0x84]);
        let cancelled = |stream| [call(stream), frame(reset, 0, stream, &[0, 0, 0, 8])].concat();
        let mut sent =
            [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(settings, 0, 0, &[])].concat();
        sent.extend((1..2_001).step_by(2).flat_map(cancelled).chain(call(2_001)));
        let (_server, mut client) = serve(CALM);
        client.write_all(&sent).await.unwrap();
        let answered = async {
            let mut head = [0; 9];
            while head[3] != headers || head[5..] != 2_001_u32.to_be_bytes() {
                client.read_exact(&mut head).await?;
                client.read_exact(&mut vec![0; head[2].into()]).await?;
            }
            std::io::Result::Ok(())
        };
        timeout(LONG_TIMEOUT, answered).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn connection_is_closed_when_client_ignores_pings() {
        let limits =
            ConnectionLimits { keepalive: SHORT_TIMEOUT, keepalive_timeout: SHORT_TIMEOUT, ..CALM };
        let (server, mut client) = serve(limits);
        const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        client.write_all(&SETTINGS).await.unwrap();
        let mut received = Vec::new();
        timeout(LONG_TIMEOUT, client.read_to_end(&mut received)).await.unwrap().unwrap();
        assert!(!received.is_empty());
        timeout(LONG_TIMEOUT, server.ended).await.unwrap().unwrap();
    }
}
