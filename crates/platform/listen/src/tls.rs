//! TLS with certificates in files. A node loads new files while it runs.

mod client;
mod crypto;
mod failure;
mod files;
mod probe;
mod trust;
mod validity;
mod warnings;

use std::{
    fmt, io,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::{
    io::AsyncBufReadExt,
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    client::TlsStream as ClientStream,
    rustls::{
        self, ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig,
        SignatureScheme,
        client::danger::HandshakeSignatureValid,
        pki_types::{CertificateDer, ServerName, UnixTime},
        server::{
            ClientHello, NoServerSessionStorage, ResolvesServerCert,
            danger::{ClientCertVerified, ClientCertVerifier},
        },
        sign::{CertifiedKey, SingleCertAndKey},
    },
    server::TlsStream as ServerStream,
};
use tracing::{info, warn};

use crate::metrics;
pub use client::{ClientTls, ClientTlsFiles};
pub use failure::{TlsFailure, TlsFailureKind};
pub use files::TlsFiles;
use files::{FileWatch, TlsCredentials, TlsFileContents};
pub use probe::probe;
use trust::{ClientVerifier, ServerVerifier};
use validity::{ValidityState, ValidityWatch};
pub use warnings::{AuthorityExpiry, CertificateReport};

/// Longest time for a handshake.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Interval at which the files are read. New contents count once two reads are the same.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// Time for a gRPC server to begin HTTP/2 after the handshake, beyond a round trip.
const FIRST_WORDS_MAX: Duration = Duration::from_millis(50);
/// The protocol of gRPC.
const HTTP2: &[u8] = b"h2";

/// Why TLS cannot be set up. The message names the file, if one is the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// Whom a node shows a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsSide {
    Clients,
    Nodes,
}

impl TlsSide {
    /// Largest record in bytes, if not the usual 16 kB. TLS passes on only whole records, and nodes end a silent
    /// connection. So their records fit one packet.
    fn record_bytes_max(self) -> Option<usize> {
        (self == Self::Nodes).then_some(1_400)
    }

    /// The label in the metrics and the log.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Clients => "clients",
            Self::Nodes => "nodes",
        }
    }
}

/// A certificate with its key, and the authority for clients. Clones share them.
#[derive(Clone)]
pub struct Tls {
    files: Arc<TlsFiles>,
    side: TlsSide,
    loaded: Arc<ArcSwap<TlsCredentials>>,
    grpc: Arc<ServerConfig>,
    is_optional: bool,
    /// The name by which other nodes reach this one.
    host: Option<ServerName<'static>>,
    /// Why the files' present contents are not in use.
    rejected: Arc<ArcSwapOption<String>>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// If a file cannot be read or has the wrong content, or the key does not belong to the certificate.
    pub fn read(files: TlsFiles, side: TlsSide) -> Result<Self, TlsError> {
        Self::load(files, side).map_err(TlsError)
    }

    fn load(files: TlsFiles, side: TlsSide) -> Result<Self, String> {
        let loaded = Arc::new(ArcSwap::from_pointee(TlsCredentials::new(&files, &files.read()?)?));
        let mut grpc = server_config(CurrentCredentials { loaded: loaded.clone(), http: None })?;
        grpc.alpn_protocols = vec![HTTP2.to_vec()];
        grpc.max_fragment_size = side.record_bytes_max();
        Ok(Self {
            files: Arc::new(files),
            side,
            loaded,
            grpc: Arc::new(grpc),
            is_optional: false,
            host: None,
            rejected: Arc::default(),
        })
    }

    /// Sets the `HOST:PORT` for which other nodes must accept a renewed certificate.
    #[must_use]
    pub fn reached_at(self, address: &str) -> Self {
        let host =
            address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        Self { host: ServerName::try_from(host.to_owned()).ok(), ..self }
    }

    /// Adds what is wrong with the certificate, its CAs or its renewal.
    pub fn add_to(&self, report: &mut CertificateReport) {
        let (loaded, path) = (self.loaded.load(), &self.files.certificate);
        if let Some(validity) = loaded.validity {
            report.add_own(path, validity);
        }
        if let Some(path) = &self.files.authority {
            report.add_authorities(&AuthorityExpiry::new(path, &loaded.authorities));
        }
        if let Some(reason) = self.rejected.load().as_deref() {
            let authority = self.files.authority.as_ref();
            let authority = authority.map(|path| format!(" with {}", path.display()));
            report.warnings.push(format!(
                "still uses its previous TLS files, because it cannot use {}{}: {reason}",
                path.display(),
                authority.unwrap_or_default()
            ));
        }
    }

    /// A checksum of the trusted CAs, in any order.
    #[must_use]
    pub fn authorities_checksum(&self) -> u32 {
        self.loaded
            .load()
            .authorities
            .iter()
            .map(|one| everspan_base::checksum(&one.as_ref()))
            .fold(0, u32::wrapping_add)
    }

    /// Sets [`Self::is_optional`].
    #[must_use]
    pub fn optional(self, is_optional: bool) -> Self {
        Self { is_optional, ..self }
    }

    /// True if connections between nodes may do without TLS where the other side has none.
    #[must_use]
    pub fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// The configuration of an HTTP server, which performs the handshakes itself. It asks clients for a
    /// certificate, but also accepts those without one, because health checks have none. The server must refuse
    /// them everything else if [`Self::needs_certificate`].
    ///
    /// # Errors
    /// If the library supports no version of TLS: a defect of the build.
    pub fn http_config(&self) -> Result<ServerConfig, TlsError> {
        server_config(CurrentCredentials { loaded: self.loaded.clone(), http: Some(self.side) })
            .map_err(TlsError)
    }

    /// True if clients must present a certificate.
    #[must_use]
    pub fn needs_certificate(&self) -> bool {
        let loaded = self.loaded.load();
        loaded.clients.as_ref().is_some_and(|clients| clients.signed.client_auth_mandatory())
    }

    /// Counts and logs a client that must present a certificate, and does not.
    pub fn record_no_certificate(&self) {
        failure::no_certificate().record(self.side, None);
    }

    /// Reloads the files whenever they change, and never returns. Ignores an invalid pair, and logs why. Also
    /// logs when the certificate expires.
    pub async fn follow(self) {
        let mut watch = FileWatch::new(self.files.read());
        let mut validity = ValidityWatch::default();
        // A rejected certificate is checked again, because it may not be valid yet.
        let mut pending = None;
        loop {
            self.report_validity(&mut validity);
            sleep(RELOAD_INTERVAL).await;
            let files = self.files.clone();
            // A slow disk would block.
            let Ok(found) = tokio::task::spawn_blocking(move || files.read()).await else { return };
            pending = watch.observe(found).or(pending);
            let Some(changed) = pending.clone() else { continue };
            let certificate = self.files.certificate.display();
            match changed.and_then(|contents| self.check_renewal(&contents)) {
                Ok(loaded) => {
                    self.loaded.store(Arc::new(loaded));
                    self.rejected.store(None);
                    pending = None;
                    info!(%certificate, "new connections get the new certificate");
                }
                Err(reason) if self.rejected.load().as_deref() == Some(&reason) => {}
                Err(reason) => {
                    warn!(%certificate, reason, "the new certificate cannot be used: the node continues with the previous one");
                    self.rejected.store(Some(Arc::new(reason)));
                }
            }
        }
    }

    /// The previous certificate is only worth keeping if it passes the same check.
    fn check_renewal(&self, contents: &TlsFileContents) -> Result<TlsCredentials, String> {
        let (new, host) = (TlsCredentials::new(&self.files, contents)?, self.host.as_ref());
        match warnings::rejection(&new, host) {
            Some(reason) if warnings::rejection(&self.loaded.load(), host).is_none() => Err(reason),
            _ => Ok(new),
        }
    }

    fn report_validity(&self, watch: &mut ValidityWatch) {
        let Some(validity) = self.loaded.load().validity else { return };
        let now = validity::now();
        let days_left = validity.days_left(now);
        metrics::days_left(self.side.as_str(), days_left);
        let (certificate, days_left) = (self.files.certificate.display(), days_left.round());
        match watch.observe(now, validity) {
            Some(ValidityState::NotYet) => {
                warn!(%certificate, "the certificate is not valid yet: others reject this node");
            }
            Some(ValidityState::EndsSoon) => {
                warn!(%certificate, days_left, "the certificate expires soon: replace it");
            }
            Some(ValidityState::Expired) => {
                warn!(%certificate, days_left, "the certificate has expired: others reject this node");
            }
            Some(ValidityState::Valid) | None => {}
        }
    }

    /// Performs the handshake with a gRPC client that has connected. Counts and logs failures.
    ///
    /// # Errors
    /// If it fails, or takes too long.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<ServerStream<TcpStream>> {
        let from = stream.peer_addr().ok();
        let handshake = TlsAcceptor::from(self.grpc.clone()).accept(stream);
        let accepted = timeout(HANDSHAKE_MAX, handshake).await.unwrap_or_else(|_| Err(late()));
        if let Err(error) = &accepted
            && let Some(failure) = TlsFailure::of_handshake(error)
        {
            failure.record(self.side, from);
        }
        accepted
    }

    /// Performs the handshake with a gRPC server. It must have a certificate of the authority for `host`.
    ///
    /// # Errors
    /// If it fails, or takes too long.
    pub async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<ClientStream<TcpStream>> {
        let config = {
            let loaded = self.loaded.load();
            let servers = loaded.servers.clone().ok_or("no CA is configured to verify servers");
            let own = CertifiedKey::clone(&loaded.own);
            servers.map_err(ToOwned::to_owned).and_then(|servers| client_config(servers, Some(own)))
        };
        let mut config = config.map_err(io::Error::other)?;
        config.alpn_protocols = vec![HTTP2.to_vec()];
        config.max_fragment_size = self.side.record_bytes_max();
        connect_grpc(Arc::new(config), host, stream).await
    }
}

/// Performs the handshake with a server that has a certificate for `host`.
async fn connect(
    config: Arc<ClientConfig>,
    host: &str,
    stream: TcpStream,
) -> io::Result<ClientStream<TcpStream>> {
    // A URL has brackets around an IPv6 address.
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let handshake = TlsConnector::from(config).connect(name, stream);
    timeout(HANDSHAKE_MAX, handshake).await.unwrap_or_else(|_| Err(late()))
}

/// The same for a gRPC server. With TLS 1.3, it refuses a client's certificate only after the handshake. So this waits
/// for the server's first bytes: a refusal, or the beginning of HTTP/2.
async fn connect_grpc(
    config: Arc<ClientConfig>,
    host: &str,
    stream: TcpStream,
) -> io::Result<ClientStream<TcpStream>> {
    let began = Instant::now();
    let mut stream = connect(config, host, stream).await?;
    // The handshake took a round trip or more. Some proxies send nothing first.
    let wait = began.elapsed() + FIRST_WORDS_MAX;
    if let Ok(Err(refusal)) = timeout(wait, stream.fill_buf()).await {
        return Err(refusal);
    }
    Ok(stream)
}

fn late() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the other side took too long for the TLS handshake")
}

fn server_config(current: CurrentCredentials) -> Result<ServerConfig, String> {
    let verifies_clients = current.loaded.load().clients.is_some();
    let current = Arc::new(current);
    let builder = ServerConfig::builder_with_provider(crypto::provider())
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?;
    let builder = if verifies_clients {
        builder.with_client_cert_verifier(current.clone())
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(current);
    // A resumed session would not check its certificate against a new authority.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The configuration of a client that shows a certificate, or none.
fn client_config(
    servers: Arc<ServerVerifier>,
    own: Option<CertifiedKey>,
) -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(crypto::provider())
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(servers);
    Ok(match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    })
}

/// The last valid contents of the files.
struct CurrentCredentials {
    loaded: Arc<ArcSwap<TlsCredentials>>,
    /// Set for an HTTP server, which does not report why handshakes fail; see [`Tls::http_config`].
    http: Option<TlsSide>,
}

impl fmt::Debug for CurrentCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CurrentCredentials")
    }
}

impl CurrentCredentials {
    fn clients(&self) -> Result<Arc<ClientVerifier>, rustls::Error> {
        let none = || rustls::Error::General("no CA is configured to verify clients".into());
        self.loaded.load().clients.clone().ok_or_else(none)
    }
}

impl ResolvesServerCert for CurrentCredentials {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.loaded.load().own.clone())
    }
}

impl ClientCertVerifier for CurrentCredentials {
    fn client_auth_mandatory(&self) -> bool {
        let is_mandatory = |clients: Arc<ClientVerifier>| clients.signed.client_auth_mandatory();
        self.http.is_none() && self.clients().is_ok_and(is_mandatory)
    }

    /// Names no authority, so that clients send the certificate that they have.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.clients()?.verify(end_entity, intermediates, now);
        if let (Some(side), Err(error)) = (self.http, &verified)
            && let Some(failure) = TlsFailure::of(error)
        {
            failure.record(side, None);
        }
        verified
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.clients()?.signed.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.clients()?.signed.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let schemes = |clients: Arc<ClientVerifier>| clients.signed.supported_verify_schemes();
        self.clients().map(schemes).unwrap_or_default()
    }
}
