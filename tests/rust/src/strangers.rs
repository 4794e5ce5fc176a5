//! Unauthenticated clients at the ports of a node. The node must close their connections, and keep serving
//! others.
//!
//! Each function takes bytes from a fuzzer, and sends them to a real node in this process. The node uses
//! TLS and requires credentials. These clients have none, so they only reach the code that runs before
//! authentication.

use std::{
    cell::Cell,
    fs,
    io::{ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use everspan_config::Config;
use everspan_node::DataDir;
use everspan_proto::workflowservice::{
    ListNamespacesRequest, workflow_service_client::WorkflowServiceClient,
};
use rcgen::{CertificateParams, KeyPair};
use tokio::runtime::Runtime;
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    crypto::ring::{self, sign::any_supported_type},
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName},
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
};
use tonic::{
    Request,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint},
};

use crate::node::{StartFailure, start_node};

/// Time limit for the node to close a connection after the client has finished. It is far more than the
/// node needs.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const ADMIN_KEY: &str = "an-admin-key-of-the-tests-0123456789";
/// How long a fuzzer waits for an answer. No check depends on it.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(5);
/// Bytes of an answer that is longer than an HTTP/2 greeting.
pub const ANSWER: usize = 120;
/// The preface that every HTTP/2 client sends first.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A node, and what clients need to connect.
struct Server {
    grpc: SocketAddr,
    http: SocketAddr,
    roots: Arc<RootCertStore>,
    /// Private key for client certificates from a fuzzer.
    key: Arc<dyn SigningKey>,
    /// A client with good credentials, which connected first.
    known: WorkflowServiceClient<Channel>,
    runtime: Runtime,
}

/// True if a thread of the node panicked.
static PANICKED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// True in threads of tests. Their panics are not the node's.
    static TESTS: Cell<bool> = const { Cell::new(false) };
}

static SERVER: LazyLock<Server> = LazyLock::new(|| match start() {
    Ok(server) => server,
    Err(error) => panic!("the node does not start: {error}"),
});

fn start() -> Result<Server, StartFailure> {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !TESTS.get() {
            PANICKED.store(true, Ordering::SeqCst);
        }
        hook(info);
    }));
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(vec!["localhost".to_owned()])?.self_signed(&key)?;
    let data = DataDir::ephemeral(Some(1))?;
    let file = |name: &str, text: &str| {
        let path = data.path().join(name);
        fs::write(&path, text).map(|()| path.to_string_lossy().into_owned())
    };
    let certificate_file = file("strangers.pem", &certificate.pem())?;
    let settings = [
        ("GRPC_ADDRESS", "127.0.0.1:0".to_owned()),
        ("HTTP_ADDRESS", "127.0.0.1:0".to_owned()),
        ("TLS_CERTIFICATE", certificate_file.clone()),
        ("TLS_KEY", file("strangers.key", &key.serialize_pem())?),
        ("TLS_CLIENT_AUTHORITY", certificate_file),
        ("TLS_CLIENT_CERTIFICATE_REQUIRED", "false".to_owned()),
        ("AUTH_ADMIN_KEY_FILE", file("strangers.admin", ADMIN_KEY)?),
    ];
    let settings = settings.map(|(name, value)| (format!("EVERSPAN_{name}"), value));
    let config = Config::load(None, settings)?;
    let (grpc, http) = start_node(config, data)?;
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone())?;
    let own = KeyPair::generate()?.serialize_der();
    let own = any_supported_type(&PrivatePkcs8KeyDer::from(own).into())?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(certificate.pem()))
        .domain_name("localhost");
    let endpoint = Endpoint::from_shared(format!("https://{grpc}"))?.tls_config(tls)?;
    let known = WorkflowServiceClient::new(runtime.block_on(endpoint.connect())?);
    Ok(Server { grpc, http, roots: Arc::new(roots), key: own, known, runtime })
}

impl Server {
    /// Checks that nothing panicked, and that the node still serves an authenticated client.
    fn serves_others(&self) {
        assert!(!PANICKED.load(Ordering::SeqCst), "a stranger ends the node");
        let mut request = Request::new(ListNamespacesRequest::default());
        if let Ok(key) = format!("Bearer {ADMIN_KEY}").parse() {
            request.metadata_mut().insert("authorization", key);
        }
        request.set_timeout(CLOSE_TIMEOUT);
        let mut known = self.known.clone();
        let answer = self.runtime.block_on(known.list_namespaces(request));
        assert!(answer.is_ok(), "others are not served: {answer:?}");
    }

    /// Opens a TLS connection, with a client certificate if one is given.
    fn secure(&self, port: Port, certificate: Option<&[u8]>) -> Secure {
        let (to, protocol) = match port {
            Port::Grpc => (self.grpc, "h2"),
            Port::Http => (self.http, "http/1.1"),
        };
        #[expect(deprecated, reason = "the server uses ring too")]
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map(|builder| builder.with_root_certificates(self.roots.clone()));
        let Ok(config) = config else { panic!("there is no TLS") };
        let mut config = match certificate {
            None => config.with_no_client_auth(),
            Some(raw) => {
                let shown = vec![CertificateDer::from(raw.to_vec())];
                let own = CertifiedKey::new(shown, self.key.clone());
                config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
            }
        };
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        let name = ServerName::try_from("localhost");
        let client = name.map(|name| ClientConnection::new(Arc::new(config), name));
        let Ok(Ok(client)) = client else { panic!("a client cannot be made") };
        StreamOwned::new(client, connect(to))
    }
}

type Secure = StreamOwned<ClientConnection, TcpStream>;

/// A port of the node.
#[derive(Clone, Copy, Debug)]
pub enum Port {
    /// gRPC over HTTP/2.
    Grpc,
    /// HTTP/1.
    Http,
}

fn connect(to: SocketAddr) -> TcpStream {
    let connected = TcpStream::connect(to).and_then(|stream| {
        stream.set_read_timeout(Some(CLOSE_TIMEOUT))?;
        stream.set_write_timeout(Some(CLOSE_TIMEOUT))?;
        Ok(stream)
    });
    match connected {
        Ok(stream) => stream,
        Err(error) => panic!("nobody listens: {error}"),
    }
}

/// Reads until the node closes the connection, has sent `enough` bytes, or is silent for too long. Returns
/// the number of bytes, and whether the connection is still open.
fn read(stream: &mut impl Read, enough: usize) -> (usize, bool) {
    let (mut answer, mut length) = ([0; 4096], 0);
    while length < enough {
        match stream.read(&mut answer) {
            Ok(0) => return (length, false),
            Ok(more) => length += more,
            Err(error) => {
                let is_silent = matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
                return (length, is_silent);
            }
        }
    }
    (length, true)
}

/// Waits until the node closes a connection.
fn await_end(stream: &mut impl Read) {
    let (_, is_there) = read(stream, usize::MAX);
    assert!(!is_there, "the node keeps the connection of a client that has nothing more to say");
}

/// Sends bytes on a TLS connection, and waits a while for an answer. Returns the number of bytes received,
/// and stops reading at [`ANSWER`].
///
/// # Panics
/// If the node does not close the connection afterwards, or does not serve others.
pub fn speak(port: Port, raw: &[u8], wait: Duration) -> usize {
    TESTS.set(true);
    let mut stream = SERVER.secure(port, None);
    // The node may close the connection at any time.
    let _ = stream.write_all(raw).and_then(|()| stream.flush());
    let _ = stream.sock.set_read_timeout(Some(wait));
    let (answered, _) = read(&mut stream, ANSWER);
    let _ = stream.sock.set_read_timeout(Some(CLOSE_TIMEOUT));
    stream.conn.send_close_notify();
    let _ = stream.conn.write_tls(&mut stream.sock);
    let _ = stream.sock.shutdown(Shutdown::Write);
    await_end(&mut stream);
    SERVER.serves_others();
    answered
}

/// Sends bytes instead of a `ClientHello` of TLS.
///
/// # Panics
/// Like [`speak`].
pub fn tls(raw: &[u8]) {
    TESTS.set(true);
    for port in [SERVER.grpc, SERVER.http] {
        let mut stream = connect(port);
        let _ = stream.write_all(raw);
        let _ = stream.shutdown(Shutdown::Write);
        await_end(&mut stream);
    }
    SERVER.serves_others();
}

/// Connects with a client certificate made of these bytes.
///
/// # Panics
/// Like [`speak`].
pub fn certificate(raw: &[u8]) {
    TESTS.set(true);
    let mut stream = SERVER.secure(Port::Grpc, Some(raw));
    let _ = stream.write_all(PREFACE).and_then(|()| stream.flush());
    let _ = stream.sock.shutdown(Shutdown::Write);
    await_end(&mut stream);
    SERVER.serves_others();
}

/// Sends bytes as HTTP/2 frames to the gRPC port, after the preface.
///
/// # Panics
/// Like [`speak`].
pub fn http2(raw: &[u8]) {
    speak(Port::Grpc, &[PREFACE, raw].concat(), ANSWER_TIMEOUT);
}

/// Sends bytes as requests to the HTTP port.
///
/// # Panics
/// Like [`speak`].
pub fn http1(raw: &[u8]) {
    speak(Port::Http, raw, ANSWER_TIMEOUT);
}
