//! The addresses where a node listens, and the connections that it accepts.
//!
//! What lives here: [`Address`], the name or IP address of a host with a port; [`bind`], which opens a socket
//! for each address of the host, IPv4 and IPv6; [`accepted`], the connections to these sockets; [`Permits`],
//! a limit on open connections; [`Handshakes`], a limit on TLS handshakes in progress; [`Tls`], which secures
//! connections with certificates that may change; [`ClientTls`], the same for clients that are not nodes;
//! [`TlsFailure`], why a TLS connection failed; [`Stream`], a connection with or without TLS. What may not: the
//! content of connections.
//!
//! Each connection is an open file. A process at its limit of open files can neither accept connections nor
//! open its storage files, and the system keeps reporting the client that waits. So there are fewer permits
//! for connections than files. A client that gets none is told why.

mod accept;
mod address;
mod connection_limit;
mod handshakes;
mod metrics;
mod stream;
mod throttle;
mod tls;

pub use accept::{accepted, refuse};
pub use address::{Address, AddressError, bind, own_address};
pub use connection_limit::{Permit, Permits, raise_open_files};
pub use handshakes::Handshakes;
pub use stream::Stream;
pub use tls::{
    ClientTls, ClientTlsFiles, HANDSHAKE_MAX, Tls, TlsError, TlsFailure, TlsFailureKind, TlsFiles,
    TlsSide,
};
