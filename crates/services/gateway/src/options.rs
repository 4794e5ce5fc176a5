//! Settings of the gateway.

use std::time::Duration;

use everspan_listen::{Address, Tls};
use everspan_rpcs::HttpRoutes;

use crate::{audit::AuditOptions, guard::Access};

/// Settings of the listeners.
#[derive(Clone, Debug)]
pub struct Options {
    pub grpc: Address,
    pub http: Address,
    /// Patterns of the hosts that HTTP requests may name. If it is empty, a port without authentication and TLS answers
    /// only to `own_hosts` and to names that no other web site can have.
    pub allowed_hosts: Vec<String>,
    /// The host names in the node's settings.
    pub own_hosts: Vec<String>,
    /// Where browsers reach the HTTP port through a proxy.
    pub public_url: Option<url::Url>,
    /// Certificate for both ports. `None` disables TLS.
    pub tls: Option<Tls>,
    /// How callers authenticate. Without it, every caller may do anything.
    pub access: Option<Access>,
    /// The audit log, if enabled.
    pub audit: Option<AuditOptions>,
    /// Age at which a gRPC connection accepts no more calls. Zero means never.
    pub connection_age_max: Duration,
    /// Time for calls in progress to finish after that.
    pub connection_grace: Duration,
    /// Idle timeout of HTTP connections.
    pub http_idle_max: Duration,
    /// Largest gRPC request message, in bytes.
    pub message_bytes_max: usize,
    /// Largest HTTP request body, in bytes.
    pub body_bytes_max: usize,
    /// More routes of the HTTP port.
    pub pages: Option<HttpRoutes>,
    /// Number of HTTP threads.
    pub http_threads: usize,
    /// The result of `/readyz` until [`crate::Gateway::set_ready`] is called.
    pub is_ready: bool,
}
