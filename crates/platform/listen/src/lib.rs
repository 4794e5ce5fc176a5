//! The addresses where a node listens, and the connections that it accepts.
//!
//! What lives here:
//! - [`Address`] is the name or IP address of a host, with a port.
//! - [`bind`] opens a socket for each address of the host, IPv4 and IPv6. [`incoming_connections`] yields their
//!   connections.
//! - [`Permits`] limits open connections, and [`Handshakes`] the TLS handshakes in progress.
//! - [`Tls`] secures connections with certificates that may change. [`ClientTls`] does so for clients that are
//!   not nodes. [`TlsFailure`] is the reason why a TLS connection failed.
//! - [`Stream`] is a connection with or without TLS.
//!
//! What may not: the content of connections.
//!
//! Each connection is an open file. A process at its limit of open files can neither accept connections nor
//! open its storage files, and the system keeps reporting the client that waits. So there are fewer permits for
//! connections than files. A client that gets none receives the reason.

mod accept;
mod address;
mod connection_limit;
mod handshakes;
mod metrics;
mod stream;
mod throttle;
mod tls;

pub use accept::{incoming_connections, refuse, refuse_for_memory};
pub use address::{Address, AddressError, bind, own_address};
pub use connection_limit::{Permit, Permits, raise_open_files};
pub use handshakes::Handshakes;
pub use stream::Stream;
pub use tls::{
    AuthorityExpiry, CertificateReport, ClientTls, ClientTlsFiles, HANDSHAKE_MAX, Tls, TlsError,
    TlsFailure, TlsFailureKind, TlsFiles, TlsSide, probe,
};
