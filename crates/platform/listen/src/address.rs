//! Resolves host names and IP addresses to sockets.

use std::{
    fmt,
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs},
    str::FromStr,
};

use socket2::{Domain, Protocol, Socket, Type};

/// The name of the machine itself.
const LOCALHOST: &str = "localhost";
/// Connections that may wait in the system until the process accepts them.
const BACKLOG: i32 = 1024;

/// `HOST:PORT`. The host is a name or an IP address, in brackets if it is IPv6.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    host: String,
    port: u16,
}

/// Why a text is no [`Address`]. Holds the text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("{0:?} is neither an IP address nor the name of a host")]
    Host(String),
    #[error("{0:?} is not an address such as 127.0.0.1:7233 or localhost:7233")]
    Form(String),
}

impl Address {
    /// A port of the machine itself, on IPv4 and IPv6.
    #[must_use]
    pub fn localhost(port: u16) -> Self {
        Self { host: LOCALHOST.to_owned(), port }
    }

    /// A port of a host, which is a name or an IP address without brackets.
    ///
    /// # Errors
    /// If the host is neither.
    pub fn new(host: &str, port: u16) -> Result<Self, AddressError> {
        let is_number = host.parse::<IpAddr>().is_ok();
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
        };
        // Digits and dots alone are a mistyped IP address, and would be looked up as a name.
        let is_digits = host.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        let is_name = !is_digits && host.strip_suffix('.').unwrap_or(host).split('.').all(is_label);
        if is_number || is_name {
            Ok(Self { host: host.to_owned(), port })
        } else {
            Err(AddressError::Host(host.to_owned()))
        }
    }

    /// Parses `HOST:PORT`, or a host alone, which gets this port.
    ///
    /// # Errors
    /// If the text has another form.
    pub fn with_default_port(text: &str, port: u16) -> Result<Self, AddressError> {
        let in_brackets = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        match in_brackets.or_else(|| (!text.contains(':')).then_some(text)) {
            Some(host) => Self::new(host, port),
            None => text.parse(),
        }
    }

    /// The host without its port.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Its port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The same host with another port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        Self { host: self.host.clone(), port }
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    fn is_localhost(&self) -> bool {
        self.host.eq_ignore_ascii_case(LOCALHOST)
    }

    /// True if only this machine can reach it. Names that need a lookup do not count.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.ip().map_or_else(|| self.is_localhost(), |ip| ip.is_loopback())
    }

    /// True if it stands for all addresses of the machine. Other nodes cannot connect to such an address.
    #[must_use]
    pub fn is_unspecified(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_unspecified())
    }

    /// Resolves the host, IPv4 addresses first. Uses the system's resolver, and may block.
    ///
    /// # Errors
    /// If the name is unknown.
    pub fn sockets(&self) -> io::Result<Vec<SocketAddr>> {
        if self.is_localhost() {
            let both = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
            return Ok(both.map(|ip| SocketAddr::new(ip, self.port)).into());
        }
        let mut all: Vec<SocketAddr> = (self.host.as_str(), self.port).to_socket_addrs()?.collect();
        all.sort_unstable();
        all.dedup();
        Ok(all)
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: address.port() }
    }
}

impl From<(Ipv4Addr, u16)> for Address {
    fn from(address: (Ipv4Addr, u16)) -> Self {
        SocketAddr::from(address).into()
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let bad = || AddressError::Form(text.to_owned());
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(address.into());
        }
        let (host, port) = text.rsplit_once(':').ok_or_else(bad)?;
        let is_number = port.bytes().all(|b| b.is_ascii_digit());
        let port = port.parse().ok().filter(|_| is_number).ok_or_else(bad)?;
        // Without brackets, the end of an IPv6 address is ambiguous.
        if host.contains(':') { Err(bad()) } else { Self::new(host, port).map_err(|_| bad()) }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Listens on every address of the host. The first one is for other nodes. Port 0 becomes a free port.
///
/// # Errors
/// If the name is unknown, or one of its addresses is not available. A machine without IPv6 or IPv4 is not an
/// error.
pub fn bind(address: &Address) -> io::Result<Vec<TcpListener>> {
    let mut all: Vec<TcpListener> = Vec::new();
    let mut missing = None;
    for mut socket in address.sockets()? {
        if let Some(first) = all.first() {
            socket.set_port(first.local_addr()?.port());
        }
        match listen(socket) {
            Ok(listener) => all.push(listener),
            Err(e) if is_missing(&e) => missing = Some(e),
            // Another process may use the chosen port on the other IP version.
            Err(e) if e.kind() == ErrorKind::AddrInUse && address.port == 0 && !all.is_empty() => {}
            Err(e) if address.ip().is_some() => return Err(e),
            Err(e) => return Err(io::Error::new(e.kind(), format!("{socket}: {e}"))),
        }
    }
    if all.is_empty() {
        return Err(missing
            .unwrap_or_else(|| io::Error::other("the host name does not resolve to an address")));
    }
    Ok(all)
}

/// The address for other nodes, of sockets from [`bind`].
///
/// # Errors
/// If the system does not return it.
pub fn own_address(listeners: &[TcpListener]) -> io::Result<SocketAddr> {
    listeners.first().ok_or(ErrorKind::AddrNotAvailable)?.local_addr()
}

/// True if the machine has no such address.
fn is_missing(e: &io::Error) -> bool {
    // Linux, macOS: EAFNOSUPPORT, which has no kind of its own.
    e.kind() == ErrorKind::AddrNotAvailable || matches!(e.raw_os_error(), Some(97 | 47))
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // After a restart, connections of the previous process may still exist.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn address(text: &str) -> Address {
        text.parse().unwrap()
    }

    #[test]
    fn address_round_trips_and_malformed_ones_are_rejected() {
        for text in
            ["127.0.0.1:7233", "[::1]:0", "localhost:1", "node-1.internal:7253", "a_b:65535"]
        {
            assert_eq!(address(text).to_string(), text);
        }
        for text in [
            "",
            "localhost",
            "localhost:",
            ":1",
            "::1:7233",
            "localhost:65536",
            "localhost:+1",
            "a b:1",
            "a..b:1",
            "1.2.3:4",
            "1.2.3.4.5:6",
            "http://a:1",
            "[a]:1",
            "ä:1",
        ] {
            assert!(text.parse::<Address>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn address_without_port_gets_default_port() {
        let read = |text| Address::with_default_port(text, 7233).map(|address| address.to_string());
        for (text, address) in [
            ("localhost", "localhost:7233"),
            ("10.0.0.1", "10.0.0.1:7233"),
            ("[::1]", "[::1]:7233"),
            ("[::1]:80", "[::1]:80"),
            ("node-1.internal:80", "node-1.internal:80"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(address));
        }
        for text in ["", "localhost:", "::1", "http://localhost", "http://localhost:7233", "[a b]"]
        {
            assert!(read(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn loopback_and_unspecified_addresses_are_recognised() {
        for text in ["127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "LocalHost:1"] {
            assert!(address(text).is_loopback(), "{text}");
        }
        for text in ["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "localhost.example.com:1"] {
            assert!(!address(text).is_loopback(), "{text}");
        }
        assert!(address("[::]:1").is_unspecified() && !address("a:1").is_unspecified());
    }

    #[test]
    fn localhost_binds_ipv4_and_ipv6_on_same_port() {
        let sockets: Vec<String> =
            address("localhost:7").sockets().unwrap().iter().map(ToString::to_string).collect();
        assert_eq!(sockets, ["127.0.0.1:7", "[::1]:7"]);
        let listeners = bind(&address("localhost:0")).unwrap();
        let first = listeners[0].local_addr().unwrap();
        assert!(first.is_ipv4() && first.port() > 0);
        for listener in &listeners {
            assert_eq!(listener.local_addr().unwrap().port(), first.port());
        }
        let taken = bind(&Address::localhost(first.port())).unwrap_err();
        assert_eq!(taken.kind(), ErrorKind::AddrInUse);
        assert!(taken.to_string().contains(&first.to_string()), "{taken}");
    }
}
