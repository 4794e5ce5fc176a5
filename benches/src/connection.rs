//! A low-overhead gRPC client. Clients share the machine with the server, and tonic's took over a third of it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use everspan_types::rpc::Request;
use h2::{RecvStream, client::SendRequest};
use http::{
    HeaderMap, HeaderName, HeaderValue, Uri,
    header::{CONTENT_TYPE, TE},
    uri::{Authority, PathAndQuery, Scheme},
};
use prost::Message;
use tokio::{
    io::{self, BufReader},
    net::TcpStream,
    sync::Mutex,
};
use tonic::{Code, Status, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

/// Length of a message's header: one byte for compression, four for the length.
const HEADER: usize = 5;
/// Most bytes that one system call sends.
const WRITE_MAX: usize = 64 << 10;
/// Bytes that the server may send ahead on a connection, and on each of its calls.
const WINDOW: u32 = 4 << 20;
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Makes calls of the API.
pub(crate) trait Caller: Clone + Send + Sync + 'static {
    /// Makes a call, and decodes its answer as `A`, which may lack fields of the response.
    fn call_as<R: Request, A: Message + Default + 'static>(
        &self,
        request: R,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<A, Status>> + Send;

    /// Makes a call without a timeout.
    fn call<R: Request>(
        &self,
        request: R,
    ) -> impl Future<Output = Result<R::Response, Status>> + Send {
        self.call_as(request, None)
    }
}

/// For servers that a test breaks: a channel notices a node that has vanished, and keeps timeouts by itself.
impl Caller for Channel {
    async fn call_as<R: Request, A: Message + Default + 'static>(
        &self,
        request: R,
        timeout: Option<Duration>,
    ) -> Result<A, Status> {
        let mut grpc = Grpc::new(self.clone());
        grpc.ready().await.map_err(unavailable)?;
        let mut request = tonic::Request::new(request);
        if let Some(timeout) = timeout {
            request.set_timeout(timeout);
        }
        let path = PathAndQuery::from_static(R::RPC.path);
        Ok(grpc.unary(request, path, ProstCodec::default()).await?.into_inner())
    }
}

/// The connection to a healthy node. It opens again when the node ends it for its age. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    address: SocketAddr,
    authority: Authority,
    sender: Arc<Mutex<SendRequest<Bytes>>>,
}

impl Connection {
    pub(crate) async fn open(address: SocketAddr) -> crate::Result<Self> {
        let sender = Arc::new(Mutex::new(handshake(address).await?));
        Ok(Self { address, authority: address.to_string().parse()?, sender })
    }

    /// Sends a message behind its header, and returns the answer without it.
    async fn exchange(
        &self,
        path: &'static str,
        framed: Bytes,
        timeout: Option<Duration>,
    ) -> Result<Bytes, Status> {
        let head = self.head(path, timeout).map_err(|e| Status::internal(e.to_string()))?;
        let (response, mut body) = {
            let mut sender = self.sender.lock().await;
            if std::future::poll_fn(|cx| sender.poll_ready(cx)).await.is_err() {
                *sender = handshake(self.address).await.map_err(unavailable)?;
            }
            sender.send_request(head, false).map_err(unavailable)?
        };
        // If the stream has ended already, the response says why.
        let _ = body.send_data(framed, true);
        let (head, mut body) = response.await.map_err(unavailable)?.into_parts();
        let mut framed = read(&mut body).await.map_err(unavailable)?;
        // A call that fails has no trailers, but their fields in its head.
        check(&body.trailers().await.map_err(unavailable)?.unwrap_or(head.headers))?;
        match (framed.try_get_u8(), framed.try_get_u32()) {
            (Ok(0), Ok(length)) if length as usize == framed.len() => Ok(framed),
            _ => Err(Status::internal("the answer is not one plain message")),
        }
    }

    fn head(
        &self,
        path: &'static str,
        timeout: Option<Duration>,
    ) -> http::Result<http::Request<()>> {
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.authority.clone());
        let mut head =
            http::Request::post(uri.path_and_query(PathAndQuery::from_static(path)).build()?)
                .header(TE, HeaderValue::from_static("trailers"))
                .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        if let Some(timeout) = timeout {
            head = head.header(TIMEOUT, format!("{}m", timeout.as_millis()));
        }
        head.body(())
    }
}

impl Caller for Connection {
    async fn call_as<R: Request, A: Message + Default + 'static>(
        &self,
        request: R,
        timeout: Option<Duration>,
    ) -> Result<A, Status> {
        let length = request.encoded_len();
        let mut framed = Vec::with_capacity(HEADER + length);
        framed.put_u8(0);
        framed.put_u32(u32::try_from(length).map_err(|e| Status::internal(e.to_string()))?);
        request.encode(&mut framed).map_err(|e| Status::internal(e.to_string()))?;
        let answer = self.exchange(R::RPC.path, framed.into(), timeout).await?;
        A::decode(answer).map_err(|e| Status::internal(e.to_string()))
    }
}

async fn handshake(address: SocketAddr) -> crate::Result<SendRequest<Bytes>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (incoming, mut outgoing) = stream.into_split();
    // h2 flushes after almost every frame. Frames gather in this pipe until its task runs.
    let (unsent, pipe) = io::duplex(WRITE_MAX);
    let (sender, connection) = h2::client::Builder::new()
        .initial_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .handshake(io::join(incoming, pipe))
        .await?;
    let writer = tokio::spawn(async move {
        io::copy_buf(&mut BufReader::with_capacity(WRITE_MAX, unsent), &mut outgoing).await
    });
    tokio::spawn(async move {
        // Its calls get the error.
        let _ = connection.await;
        writer.abort();
    });
    Ok(sender)
}

async fn read(body: &mut RecvStream) -> Result<Bytes, h2::Error> {
    let mut all = BytesMut::new();
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        all.extend_from_slice(&data);
    }
    Ok(all.freeze())
}

fn check(trailers: &HeaderMap) -> Result<(), Status> {
    if trailers.get(Status::GRPC_STATUS).is_some_and(|code| code == "0") {
        return Ok(());
    }
    Err(Status::from_header_map(trailers)
        .unwrap_or_else(|| Status::new(Code::Unknown, "the answer has no status")))
}

fn unavailable(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}
