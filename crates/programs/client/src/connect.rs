//! Connects commands to a node: address, TLS and credentials. The flags have the same names as in the
//! `temporal` command.

use std::{
    error::Error,
    fmt::Display,
    io::{self, ErrorKind},
    path::PathBuf,
    time::Duration,
};

use clap::{Args, builder::BoolishValueParser};
use everspan_admin_api::AdminClient;
use everspan_listen::{
    Address, AddressError, ClientTls, ClientTlsFiles, Stream, TlsError, TlsFailure, TlsFailureKind,
};
use everspan_types::{duration, remedy};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tonic::{
    Code, Request, Status,
    metadata::{AsciiMetadataKey, AsciiMetadataValue, MetadataMap},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{self, Channel, Endpoint, Uri},
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tower::service_fn;

/// A connection to a node that sends the credentials with each call.
pub type Connection = InterceptedService<Channel, Credentials>;
/// A client of a node's admin service.
pub type Client = AdminClient<Connection>;

/// Time limit for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// Default address of a node.
const ADDRESS: &str = "127.0.0.1:7233";
/// Port of a node, if the address has none.
const PORT: u16 = 7233;
/// The section of `--help` for the flags that all commands share.
pub const HEADING: &str = "Connection and output";
/// Prefix of variables that are gRPC headers.
const HEADER_VARIABLE: &str = "TEMPORAL_GRPC_META_";
/// Follows the message about a broken connection.
const TLS_ADVICE: &str = "; if the node uses TLS, add --tls";
/// Time limit for finding out which protocol a port uses.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a command has no connection to a node. The messages are for the user.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("the API key contains invalid characters")]
    InvalidKey,
    #[error(
        "{0} does not use TLS, so others could read the API key in transit: set up TLS there, or add --tls=false"
    )]
    KeyWithoutTls(Address),
    #[error("{}", connection_error_text(.address, .source))]
    Unreachable { address: Address, source: transport::Error },
    /// Holds the address as the user gave it.
    #[error("{0} closed the connection: it may need TLS")]
    Closed(String),
    #[error("{0} is an HTTP port: use the node's gRPC port instead, which is 7233 by default")]
    HttpPort(String),
    /// Holds only the name, because the value may be a secret.
    #[error("the gRPC header {0} is not valid")]
    InvalidHeader(String),
    #[error("the connection took longer than {0:?}")]
    Timeout(Duration),
}

/// The connection flags of every command that calls a server.
#[derive(Clone, Debug, Default, Args)]
pub struct NodeArgs {
    /// gRPC address of any node of the cluster
    #[arg(long, value_name = "HOST:PORT", default_value = ADDRESS, env = "TEMPORAL_ADDRESS", global = true)]
    #[arg(help_heading = HEADING)]
    pub address: String,
    /// Take defaults from this profile of `temporal.toml` [default: the profile `default`, if it exists]
    #[arg(long, value_name = "NAME", env = "TEMPORAL_PROFILE", global = true)]
    #[arg(help_heading = HEADING)]
    pub profile: Option<String>,
    /// The file with profiles [default: that of the `temporal` command]
    #[arg(long, value_name = "FILE", env = "TEMPORAL_CONFIG_FILE", global = true)]
    #[arg(help_heading = HEADING)]
    pub config_file: Option<PathBuf>,
    /// Read no profile, not even the default one
    #[arg(long, global = true, help_heading = HEADING)]
    pub disable_config_file: bool,
    /// API key or token. Prefer the environment variable, because other local users can see flags
    #[arg(
        long,
        value_name = "KEY",
        env = "TEMPORAL_API_KEY",
        hide_env_values = true,
        global = true
    )]
    #[arg(help_heading = HEADING)]
    pub api_key: Option<String>,
    /// Use TLS. Enabled by default if you give an API key or another TLS flag
    #[arg(
        long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = BoolishValueParser::new(), env = "TEMPORAL_TLS", global = true
    )]
    #[arg(help_heading = HEADING)]
    pub tls: Option<bool>,
    /// CA certificate for verifying the server [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "TEMPORAL_TLS_SERVER_CA_CERT_PATH", global = true)]
    #[arg(help_heading = HEADING)]
    pub tls_ca_path: Option<PathBuf>,
    /// Client certificate for mutual TLS
    #[arg(
        long,
        value_name = "FILE",
        requires = "tls_key_path",
        env = "TEMPORAL_TLS_CLIENT_CERT_PATH",
        global = true
    )]
    #[arg(help_heading = HEADING)]
    pub tls_cert_path: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(
        long,
        value_name = "FILE",
        requires = "tls_cert_path",
        env = "TEMPORAL_TLS_CLIENT_KEY_PATH",
        global = true
    )]
    #[arg(help_heading = HEADING)]
    pub tls_key_path: Option<PathBuf>,
    /// Name in the node's certificate, if it is not the host in --address
    #[arg(long, value_name = "NAME", env = "TEMPORAL_TLS_SERVER_NAME", global = true)]
    #[arg(help_heading = HEADING)]
    pub tls_server_name: Option<String>,
    /// A gRPC header for each call. Repeatable. Variables: TEMPORAL_GRPC_META_KEY
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair, global = true)]
    #[arg(help_heading = HEADING)]
    pub grpc_meta: Vec<(String, String)>,
    #[arg(skip = variable_headers())]
    pub variable_headers: Vec<(String, String)>,
    /// Timeout for the whole command, such as 10s; 0 is no limit. Work that the server has accepted continues
    #[arg(long, value_name = "TIME", value_parser = duration::flag, default_value = "0", global = true)]
    #[arg(help_heading = HEADING)]
    pub command_timeout: Duration,
    /// Connection timeout; 0 is no limit
    #[arg(long, value_name = "TIME", value_parser = duration::flag, default_value = "0", global = true)]
    #[arg(help_heading = HEADING)]
    pub client_connect_timeout: Duration,
}

/// Parses the value of a `KEY=VALUE` flag.
///
/// # Errors
/// If the key or the equals sign is missing.
pub fn pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    pair.map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("it is not KEY=VALUE")
}

static PROFILE_HEADERS: std::sync::OnceLock<Vec<(String, String)>> = std::sync::OnceLock::new();

/// Sets the gRPC headers of this process's profile. A variable or a flag overrides the header with its name.
pub fn set_profile_headers(headers: Vec<(String, String)>) {
    let _ = PROFILE_HEADERS.set(headers);
}

/// The headers of the profile, and then those of variables.
fn variable_headers() -> Vec<(String, String)> {
    let headers = std::env::vars_os().filter_map(|(name, value)| {
        let key = name.to_str()?.strip_prefix(HEADER_VARIABLE)?;
        Some((key.replace('_', "-"), value.to_string_lossy().into_owned()))
    });
    PROFILE_HEADERS.get().into_iter().flatten().cloned().chain(headers).collect()
}

/// A connection to a server, with its credentials and its rate limit.
#[derive(Clone, Debug)]
pub struct Access {
    /// The address, for messages.
    pub address: String,
    pub channel: Channel,
    pub credentials: Credentials,
    /// Most calls per second; 0 is unlimited.
    pub rate: u32,
}

/// The headers of each call: the user's own, and the API key.
#[derive(Clone, Debug)]
pub struct Credentials(Vec<(AsciiMetadataKey, AsciiMetadataValue)>);

impl Credentials {
    /// Sets the headers, replacing those with the same names.
    pub fn add_to(&self, metadata: &mut MetadataMap) {
        for (name, value) in &self.0 {
            metadata.insert(name.clone(), value.clone());
        }
    }
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.add_to(request.metadata_mut());
        Ok(request)
    }
}

impl NodeArgs {
    /// What a suggested command must append to reach the same server. Empty if it does so by default.
    #[must_use]
    pub fn address_flag(&self) -> String {
        let variable = std::env::var("TEMPORAL_ADDRESS");
        let is_default =
            self.address == variable.as_deref().unwrap_or(ADDRESS) && !self.has_profile();
        let file = self.config_file.as_ref().map(|file| file.to_string_lossy());
        let flags = [
            ("--profile", self.profile.as_deref().filter(|name| !name.is_empty())),
            ("--config-file", file.as_deref()),
            ("--address", (!is_default).then(|| self.address())),
        ];
        let given = flags.into_iter().filter_map(|(name, value)| Some(remedy::flag(name, value?)));
        let disabled = self.disable_config_file.then(|| "--disable-config-file".to_owned());
        given.chain(disabled).map(|flag| format!(" {flag}")).collect()
    }

    /// True if the flags select a profile.
    fn has_profile(&self) -> bool {
        self.profile.as_ref().is_some_and(|name| !name.is_empty()) || self.config_file.is_some()
    }

    /// Runs a command that calls this node, within `--command-timeout`.
    ///
    /// # Errors
    /// The message for the user.
    pub fn run<T, E: From<String> + Display>(
        &self,
        command: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        // Commands are large futures, and each layer below would copy one on the stack.
        let command = Box::pin(command);
        run(async {
            match within(self.command_timeout, command).await {
                None => Err(E::from(self.timeout_message())),
                Some(Err(error)) => {
                    Err(self.diagnose(&error.to_string()).await.map_or(error, E::from))
                }
                Some(done) => done,
            }
        })
    }

    /// The error of a command that exceeds `--command-timeout`.
    pub fn timeout_message(&self) -> String {
        format!("the command took longer than {:?}", self.command_timeout)
    }

    /// A better message for an error from [`message_of`] that suggests TLS when the port is the mistake.
    pub async fn diagnose(&self, message: &str) -> Option<String> {
        let is_wrong_port = message.contains(TLS_ADVICE) && self.is_http_port().await;
        is_wrong_port.then(|| ConnectError::HttpPort(self.address().to_owned()).to_string())
    }

    /// True if the port responds to the HTTP/2 preface in HTTP/1.
    async fn is_http_port(&self) -> bool {
        let probe = async {
            let address = Address::with_default_port(self.address(), PORT).ok()?;
            let mut stream = TcpStream::connect((address.host(), address.port())).await.ok()?;
            stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.ok()?;
            let mut start = [0_u8; 6];
            stream.read_exact(&mut start).await.ok()?;
            Some(start)
        };
        timeout(PROBE_TIMEOUT, probe).await.ok().flatten() == Some(*b"HTTP/1")
    }

    /// Connects to the node's admin service. If `is_long`, calls have no time limit.
    ///
    /// # Errors
    /// The message for the user.
    pub async fn connect(&self, is_long: bool) -> Result<Client, ConnectError> {
        self.connection(is_long).await.map(AdminClient::new)
    }

    /// Connects to the node.
    ///
    /// # Errors
    /// The message for the user.
    pub async fn connection(&self, is_long: bool) -> Result<Connection, ConnectError> {
        let (channel, credentials) = self.channel(is_long).await?;
        Ok(InterceptedService::new(channel, credentials))
    }

    /// Connects to a server that workflows leave or come to. `rate` is the most calls per second; 0 is unlimited.
    ///
    /// # Errors
    /// The message for the user.
    pub async fn access(&self, rate: u32) -> Result<Access, ConnectError> {
        let (channel, credentials) = self.channel(true).await?;
        if let Some(code) = transport_failure(&channel).await {
            let address = self.address().to_owned();
            if self.is_http_port().await {
                return Err(ConnectError::HttpPort(address));
            }
            // A server that needs TLS closes the connection. One that is only slow may still respond.
            if !matches!(code, Code::DeadlineExceeded | Code::Cancelled) {
                return Err(ConnectError::Closed(address));
            }
        }
        Ok(Access { address: self.address().to_owned(), channel, credentials, rate })
    }

    async fn channel(&self, is_long: bool) -> Result<(Channel, Credentials), ConnectError> {
        let (credentials, limit) = (self.credentials()?, self.client_connect_timeout);
        let channel = within(limit, Box::pin(self.negotiate(is_long))).await;
        Ok((channel.ok_or(ConnectError::Timeout(limit))??, credentials))
    }

    fn key(&self) -> Option<&str> {
        self.api_key.as_deref().filter(|key| !key.is_empty())
    }

    fn credentials(&self) -> Result<Credentials, ConnectError> {
        let header = |name: &str, value: &str| {
            let mut value: AsciiMetadataValue = value.parse().ok()?;
            value.set_sensitive(true);
            Some((name.parse::<AsciiMetadataKey>().ok()?, value))
        };
        let mut headers = Vec::new();
        for (name, value) in self.variable_headers.iter().chain(&self.grpc_meta) {
            headers.push(
                header(name, value).ok_or_else(|| ConnectError::InvalidHeader(name.clone()))?,
            );
        }
        if let Some(key) = self.key() {
            headers.push(
                header("authorization", &format!("Bearer {key}"))
                    .ok_or(ConnectError::InvalidKey)?,
            );
        }
        Ok(Credentials(headers))
    }

    /// Connects with or without TLS, as the flags and the API key require.
    async fn negotiate(&self, is_long: bool) -> Result<Channel, ConnectError> {
        let address = Address::with_default_port(self.address(), PORT)?;
        let is_asked = self.tls.unwrap_or_else(|| self.has_tls_flags());
        let is_for_key = !is_asked && self.tls.is_none() && self.key().is_some();
        // Nobody on the way to this machine itself can read the key, so TLS is not needed there.
        let is_optional = is_for_key && address.is_loopback();
        let tls = (is_asked || is_for_key).then(|| self.tls_files()).transpose();
        let tls = if is_optional { tls.unwrap_or_default() } else { tls? };
        let channel = match self.dial(&address, tls, is_long).await {
            Err(error) if is_optional && !speaks_tls(&error) => {
                self.dial(&address, None, is_long).await
            }
            Err(error) if is_for_key && answers_without_tls(&error) => {
                return Err(ConnectError::KeyWithoutTls(address));
            }
            dialed => dialed,
        };
        channel.map_err(|source| ConnectError::Unreachable { address, source })
    }

    /// The address to connect to. An empty variable counts as unset.
    pub fn address(&self) -> &str {
        if self.address.is_empty() { ADDRESS } else { &self.address }
    }

    fn has_tls_flags(&self) -> bool {
        let Self { tls_ca_path, tls_cert_path, tls_server_name, .. } = self;
        tls_ca_path.is_some() || tls_cert_path.is_some() || tls_server_name.is_some()
    }

    fn tls_files(&self) -> Result<ClientTls, TlsError> {
        let identity = self.tls_cert_path.clone().zip(self.tls_key_path.clone());
        ClientTls::for_grpc(&ClientTlsFiles { authority: self.tls_ca_path.clone(), identity })
    }

    async fn dial(
        &self,
        address: &Address,
        tls: Option<ClientTls>,
        is_long: bool,
    ) -> Result<Channel, transport::Error> {
        // The connector below adds TLS, so the library must not. Only servers see the origin.
        let origin = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let mut endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(ANSWER_TIMEOUT)
            .http2_keep_alive_interval(ANSWER_TIMEOUT);
        if let Ok(origin) = origin.parse() {
            endpoint = endpoint.origin(origin);
        }
        if !is_long {
            endpoint = endpoint.timeout(ANSWER_TIMEOUT);
        }
        let name = self.tls_server_name.clone().unwrap_or_else(|| address.host().to_owned());
        let address = address.clone();
        let connect = service_fn(move |_: Uri| {
            let (address, tls, name) = (address.clone(), tls.clone(), name.clone());
            async move {
                let stream = TcpStream::connect((address.host(), address.port())).await?;
                stream.set_nodelay(true)?;
                io::Result::Ok(TokioIo::new(match tls {
                    Some(tls) => tls.connect(&name, stream).await?,
                    None => Stream::Plain(stream),
                }))
            }
        });
        endpoint.connect_with_connector(connect).await
    }
}

/// True if the connection failed although the other side speaks TLS.
fn speaks_tls(error: &transport::Error) -> bool {
    TlsFailure::of(error).is_some_and(|failure| failure.kind != TlsFailureKind::NoTls)
}

/// True if the connection failed because the other side does not speak TLS. Some servers then end the connection.
fn answers_without_tls(error: &transport::Error) -> bool {
    match TlsFailure::of(error) {
        Some(failure) => failure.kind == TlsFailureKind::NoTls,
        None => matches!(
            io_kind(error),
            Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
        ),
    }
}

/// The kind of the first I/O error among the causes of an error.
fn io_kind(error: &(dyn Error + 'static)) -> Option<ErrorKind> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return Some(error.kind());
        }
        next = error.source();
    }
    None
}

/// Why there is no connection, for the user.
fn connection_error_text(address: &Address, error: &transport::Error) -> String {
    if let Some(failure) = TlsFailure::of(error) {
        return format!("no TLS connection to {address}: {failure}");
    }
    match io_kind(error) {
        Some(ErrorKind::ConnectionRefused) => {
            format!("nothing responds at {address}; set --address to the gRPC address of a node")
        }
        _ => format!(
            "no connection to {address}: {}; set --address to the gRPC address of a node, and --tls if it uses TLS",
            innermost(error)
        ),
    }
}

/// `None` if the work exceeds the limit. Zero is no limit.
pub async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    if limit.is_zero() { Some(work.await) } else { timeout(limit, work).await.ok() }
}

/// Runs a command without connection flags. Other commands use [`NodeArgs::run`].
///
/// # Errors
/// The message for the user.
pub fn run<T, E: From<String>>(command: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| E::from(e.to_string()))?.block_on(command)
}

/// Converts a node's error to a message for the user.
pub fn user_message(status: Status) -> String {
    match (status.code(), status.message()) {
        // The gRPC server itself gives this answer for unknown services.
        (Code::Unimplemented, "") => {
            "this node runs an earlier release, without this command".into()
        }
        _ => message_of(&status),
    }
}

/// The message of an error, or why the connection broke.
pub fn message_of(status: &Status) -> String {
    match connection_failure(status) {
        Some(failure) => format!("{failure}{TLS_ADVICE}"),
        None if is_unknown_namespace(status) => format!(
            "{} Check the name with `everspan namespace list`, or add it with `everspan namespace create`",
            status.message()
        ),
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => status.message().to_owned(),
    }
}

/// The encoded details of an error contain the names of their types.
fn is_unknown_namespace(status: &Status) -> bool {
    let detail = "temporal.api.errordetails.v1.NamespaceNotFoundFailure";
    status.code() == Code::NotFound && String::from_utf8_lossy(status.details()).contains(detail)
}

/// Why the connection broke, without advice. `None` for other errors.
pub fn connection_failure(status: &Status) -> Option<String> {
    let cause = status.source().filter(|_| status.code() != Code::DeadlineExceeded)?;
    Some(format!("the connection to the node broke: {}", innermost(cause)))
}

/// The error code of a health check that gets no response from the server.
async fn transport_failure(channel: &Channel) -> Option<Code> {
    let mut request = Request::new(HealthCheckRequest::default());
    request.set_timeout(ANSWER_TIMEOUT);
    let answer = HealthClient::new(channel.clone()).check(request).await;
    // An error that the server sent has no source.
    answer.err().filter(|status| status.source().is_some()).map(|status| status.code())
}

/// The innermost cause of an error. The outer ones only say where it happened.
fn innermost(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_status_has_user_message_even_if_its_text_is_empty() {
        assert_eq!(user_message(Status::not_found("no such key")), "no such key");
        assert!(user_message(Status::unimplemented("")).contains("earlier release"));
    }
}
