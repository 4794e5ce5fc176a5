//! One address for the clients of both sites. Like a load balancer that checks `/primaryz`, it passes each new
//! connection on to the primary. It ends none: a site does that itself when it refuses a call.

use std::{io, net::SocketAddr, time::Duration};

use futures::{Stream, StreamExt, stream::FuturesUnordered};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// The role that takes changes.
pub(super) const PRIMARY: &str = "primary";
/// Time limit for the check of a site.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Most bytes of a reply that are read.
const REPLY_BYTES_MAX: u64 = 4_096;
/// Most connections at a time. Later ones wait.
const CONNECTIONS_MAX: usize = 4_096;

/// Where a site listens.
#[derive(Clone, Copy, Debug)]
pub(super) struct SiteAddresses {
    pub(super) grpc: SocketAddr,
    pub(super) http: SocketAddr,
}

impl SiteAddresses {
    /// The site's role. `None` if it is not ready, or does not answer.
    pub(super) async fn role(self) -> Option<String> {
        let check = async {
            let mut stream = TcpStream::connect(self.http).await?;
            let request = format!("GET /primaryz HTTP/1.0\r\nHost: {}\r\n\r\n", self.http);
            stream.write_all(request.as_bytes()).await?;
            let mut reply = String::new();
            stream.take(REPLY_BYTES_MAX).read_to_string(&mut reply).await?;
            io::Result::Ok(reply)
        };
        let reply = timeout(CHECK_TIMEOUT, check).await.ok()?.ok()?;
        let role = reply.split_once("\r\n\r\n")?.1.trim();
        // A node that is not ready replies with a sentence.
        let is_role = !role.is_empty() && role.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        is_role.then(|| role.to_owned())
    }
}

/// The primary. Without one, another site: its refusals say what is wrong, and it takes `cluster promote`.
async fn choose(sites: &[SiteAddresses]) -> Option<SocketAddr> {
    let check = async |site: &SiteAddresses| (site.grpc, site.role().await);
    let mut checks: FuturesUnordered<_> = sites.iter().map(check).collect();
    let mut other = None;
    while let Some((address, role)) = checks.next().await {
        match role.as_deref() {
            Some(PRIMARY) => return Some(address),
            Some(_) => other = other.or(Some(address)),
            None => {}
        }
    }
    other
}

/// Passes connections on until the listener ends.
pub(super) async fn serve(
    accepted: impl Stream<Item = io::Result<TcpStream>>,
    sites: Vec<SiteAddresses>,
) {
    let pass = async |accepted: io::Result<TcpStream>| {
        let mut client = accepted.ok()?;
        let mut server = TcpStream::connect(choose(&sites).await?).await.ok()?;
        client.set_nodelay(true).and_then(|()| server.set_nodelay(true)).ok()?;
        tokio::io::copy_bidirectional(&mut client, &mut server).await.ok()
    };
    // A client whose connection fails connects again.
    let pass = |accepted| async { _ = pass(accepted).await };
    accepted.for_each_concurrent(CONNECTIONS_MAX, pass).await;
}
