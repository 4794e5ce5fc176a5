//! The HTTP client. It calls only what the [`Policy`] allows.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use everspan_listen::{ClientTls, Stream};
use http::{
    HeaderMap, HeaderName, Method, Request, Response, Uri,
    header::{
        AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
    },
};
use http_body::Body;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper_util::{
    client::legacy::Client as Pool,
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use tokio::{net::TcpStream, time::timeout};
use tower::Service;
use url::{Host, Url};

use crate::{HttpTarget, Policy, PolicyError, login::basic_auth, proxy::Proxies};

/// Longest time for one address of a target to accept a connection. Then the client tries the next one.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Most addresses of a name that are tried.
const ADDRESSES_MAX: usize = 8;
/// Time after which an idle connection is closed. The client resolves the name for each new connection.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Most idle connections to one target.
const IDLE_CONNECTIONS_MAX: usize = 16;
/// Header fields that belong to the connection, and that callers cannot set.
const OWN_FIELDS: [HeaderName; 7] =
    [CONNECTION, CONTENT_LENGTH, HOST, TE, TRAILER, TRANSFER_ENCODING, UPGRADE];

/// Why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The policy does not allow it.
    #[error("invalid url: {0}")]
    Refused(#[from] PolicyError),
    /// The time limit has passed.
    #[error("no answer within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// The response has more bytes than allowed.
    #[error("http: response body too large")]
    TooLarge,
    /// The client could not connect, or the connection broke.
    #[error("{0}")]
    Failed(String),
}

/// Makes requests to addresses outside the cluster. Cloning is cheap.
///
/// It follows no redirects, and uses no proxies unless they are configured. So it calls only what the caller asked
/// for, and connects only to addresses that the policy has checked. The caller limits the number of requests.
#[derive(Clone, Debug)]
pub struct HttpClient {
    policy: Arc<Policy>,
    pool: Pool<Connector, Full<Bytes>>,
}

impl HttpClient {
    /// A client that calls what `policy` allows.
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        Self::with_proxies(policy, None)
    }

    /// A client with the same policy that honors `HTTPS_PROXY`. The proxy resolves the names that the policy lists in
    /// full. For other targets, it gets an address that the policy has checked.
    #[must_use]
    pub fn with_environment_proxies(&self) -> Self {
        Self::with_proxies(self.policy().clone(), Some(Proxies::of_environment()))
    }

    pub(crate) fn with_proxies(policy: Policy, proxies: Option<Proxies>) -> Self {
        let policy = Arc::new(policy);
        let pool = pool(Connector { policy: policy.clone(), proxies, tls: None });
        Self { policy, pool }
    }

    /// The policy that it applies.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Posts a body and reads a response of at most `bytes_max` bytes, all within `time`.
    ///
    /// # Errors
    /// See [`Error`]. A response with an error status is not an error.
    pub async fn post(
        &self,
        url: &Url,
        header: HeaderMap,
        body: Bytes,
        bytes_max: usize,
        time: Duration,
    ) -> Result<Response<Bytes>, Error> {
        self.send(Method::POST, url, header, body, bytes_max, time).await
    }

    pub(crate) async fn send(
        &self,
        method: Method,
        url: &Url,
        header: HeaderMap,
        body: Bytes,
        bytes_max: usize,
        time: Duration,
    ) -> Result<Response<Bytes>, Error> {
        let mut request = Request::new(Full::new(body));
        (*request.method_mut(), *request.headers_mut()) = (method, header);
        self.policy.check_url(url)?;
        let header = request.headers_mut();
        for field in &OWN_FIELDS {
            header.remove(field);
        }
        let login = basic_auth(url.username(), url.password().unwrap_or_default());
        if let Some(user) = login.filter(|_| !header.contains_key(AUTHORIZATION)) {
            header.insert(AUTHORIZATION, user);
        }
        // The user and password go into the header, and the fragment is only for the caller.
        let mut plain = url.clone();
        let _ = plain.set_username("").and_then(|()| plain.set_password(None));
        plain.set_fragment(None);
        *request.uri_mut() = plain.as_str().parse().map_err(|e| Error::Failed(format!("{e}")))?;
        let answer = async {
            let (parts, body) =
                self.pool.request(request).await.map_err(connection_error)?.into_parts();
            // Nobody reads the body of a redirect.
            let bytes_max = if parts.status.is_redirection() { 0 } else { bytes_max };
            let body = match Limited::new(body, bytes_max).collect().await {
                Ok(body) => body.to_bytes(),
                Err(_) if parts.status.is_redirection() => Bytes::new(),
                Err(error) if error.is::<LengthLimitError>() => return Err(Error::TooLarge),
                Err(error) => return Err(Error::Failed(innermost(&*error))),
            };
            Ok(Response::from_parts(parts, body))
        };
        timeout(time, answer).await.unwrap_or(Err(Error::TimedOut(time)))
    }
}

/// A pool of connections.
pub(crate) fn pool<B: Body<Data: Send> + Send>(connector: Connector) -> Pool<Connector, B> {
    Pool::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_MAX)
        .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .build(connector)
}

/// The error of a connection.
pub(crate) fn connection_error(error: impl std::error::Error + 'static) -> Error {
    Error::Failed(innermost(&error))
}

/// The innermost error. The outer ones only say where it happened.
fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Opens connections to addresses that the policy allows.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    pub(crate) policy: Arc<Policy>,
    pub(crate) proxies: Option<Proxies>,
    /// `None`: with the machine's authorities.
    pub(crate) tls: Option<ClientTls>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { policy, proxies, tls } = self.clone();
        Box::pin(async move {
            let url = Url::parse(&uri.to_string()).map_err(io::Error::other)?;
            let target = policy.check_url(&url).map_err(io::Error::other)?;
            let proxied = match proxies.as_ref().filter(|_| policy.lets_proxy_resolve(&target)) {
                Some(proxies) => proxies.connect(&target, None).await.transpose()?,
                None => None,
            };
            let stream = match proxied {
                Some(stream) => stream,
                None => connect(&policy, proxies.as_ref(), &target).await?,
            };
            Ok(TokioIo::new(if target.is_secure {
                let tls = match &tls {
                    Some(own) => own,
                    None => machine_tls()?,
                };
                tls.connect(&target.host.to_string(), stream).await?
            } else {
                Stream::Plain(stream)
            }))
        })
    }
}

/// Resolves a target once, and connects to the first address that is allowed and accepts.
async fn connect(
    policy: &Policy,
    proxies: Option<&Proxies>,
    target: &HttpTarget,
) -> io::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = match &target.host {
        Host::Domain(name) => {
            tokio::net::lookup_host((name.as_str(), target.port)).await?.collect()
        }
        Host::Ipv4(address) => vec![(*address, target.port).into()],
        Host::Ipv6(address) => vec![(*address, target.port).into()],
    };
    let mut why = io::Error::other(format!("{} has no address", target.host));
    for address in addresses.into_iter().take(ADDRESSES_MAX) {
        if let Err(refusal) = policy.check(target, address.ip()) {
            why = io::Error::other(refusal);
            continue;
        }
        let dial = async {
            if let Some(proxies) = proxies.filter(|_| !address.ip().is_loopback())
                && let Some(tunnel) = proxies.connect(target, Some(address)).await
            {
                return tunnel;
            }
            TcpStream::connect(address).await
        };
        match timeout(CONNECT_MAX, dial).await {
            Ok(Ok(stream)) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Ok(Err(error)) => {
                why = io::Error::new(error.kind(), format!("cannot connect to {address}: {error}"));
            }
            Err(_) => why = io::Error::other(format!("cannot connect to {address}: no answer")),
        }
    }
    Err(why)
}

/// TLS with the certificates that the machine trusts.
fn machine_tls() -> io::Result<&'static ClientTls> {
    static TLS: OnceLock<Result<ClientTls, everspan_listen::TlsError>> = OnceLock::new();
    TLS.get_or_init(ClientTls::for_http).as_ref().map_err(|reason| io::Error::other(reason.clone()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Listens on loopback, sends this answer on each connection, and returns the requests.
    async fn server(answer: &'static str) -> (u16, tokio::sync::mpsc::Receiver<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (sender, requests) = tokio::sync::mpsc::channel(8);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = vec![0; 4_096];
                let length = stream.read(&mut request).await.unwrap();
                stream.write_all(answer.as_bytes()).await.unwrap();
                let text = String::from_utf8_lossy(&request[..length]).into_owned();
                sender.send(text).await.unwrap();
            }
        });
        (port, requests)
    }

    fn client(rule: &str) -> HttpClient {
        HttpClient::new(Policy::new(vec![rule.parse().unwrap()]))
    }

    async fn post(
        client: &HttpClient,
        url: &str,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, Error> {
        let mut header = HeaderMap::new();
        header.insert("host", "elsewhere".parse().unwrap());
        header.insert("a", "b".parse().unwrap());
        client.post(&url.parse().unwrap(), header, "body".into(), bytes_max, TIMEOUT).await
    }

    #[tokio::test]
    async fn post_sends_headers_and_credentials_and_limits_response_size() {
        let (port, mut requests) =
            server("HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno")
                .await;
        let client = client("http://127.0.0.1:*");
        let answer = post(&client, &format!("http://me:secret@127.0.0.1:{port}/a?b#c"), 2).await;
        let answer = answer.unwrap();
        assert_eq!((answer.status().as_u16(), &answer.body()[..]), (404, &b"no"[..]));
        let received = requests.recv().await.unwrap();
        assert!(received.starts_with("POST /a?b HTTP/1.1\r\n"), "{received}");
        assert!(
            received.contains("a: b\r\n") && received.contains(&format!("host: 127.0.0.1:{port}"))
        );
        assert!(received.contains("authorization: Basic bWU6c2VjcmV0\r\n"), "{received}");
        let url = format!("http://127.0.0.1:{port}");
        assert_eq!(post(&client, &url, 1).await.unwrap_err(), Error::TooLarge);
    }

    #[tokio::test]
    async fn post_returns_redirect_without_following_it() {
        let (port, mut requests) = server(
            "HTTP/1.1 307 Temporary Redirect\r\nlocation: /b\r\ncontent-length: 2\r\n\r\nno",
        )
        .await;
        let url = format!("http://127.0.0.1:{port}/a");
        let answer = post(&client("http://127.0.0.1:*"), &url, 100).await.unwrap();
        assert_eq!(answer.status(), 307);
        assert!(requests.recv().await.unwrap().starts_with("POST /a "));
        assert!(requests.try_recv().is_err(), "nothing else was asked for");
    }

    #[tokio::test]
    async fn request_denied_by_policy_is_never_sent() {
        let (port, mut requests) = server("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
        for (rule, url) in [
            ("http://*", format!("http://127.0.0.1:{port}")),
            ("127.0.0.1:*", format!("http://127.0.0.1:{port}")),
            ("http://127.0.0.1:1", format!("http://127.0.0.1:{port}")),
        ] {
            let refused = post(&client(rule), &url, 100).await;
            assert!(matches!(refused, Err(Error::Refused(_))), "{rule} {url}: {refused:?}");
        }
        // The address of a name is known only after it is resolved.
        let by_name = post(&client("http://*"), &format!("http://localhost:{port}"), 100).await;
        let Err(Error::Failed(why)) = by_name else { panic!("{by_name:?}") };
        assert!(why.contains("is not a public address"), "{why}");
        assert!(requests.try_recv().is_err());
    }
}
