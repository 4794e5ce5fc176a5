//! Opens what a node needs for its clients.

use everspan_config::Config;
use everspan_gateway::{Access, StartingPort};
use everspan_listen::{Tls, TlsSide};
use everspan_openid::IdentityProvider;

use super::Error;

/// What a node needs for its clients, checked and opened before its data. The HTTP port answers health checks from
/// then on.
pub(super) struct ClientPorts {
    /// The certificate for clients, if TLS is configured.
    pub(super) tls: Option<Tls>,
    /// How clients authenticate, if they have to.
    pub(super) access: Option<Access>,
    /// Where people sign in to the web UI, if not with keys alone.
    pub(super) provider: Option<IdentityProvider>,
    pub(super) http: StartingPort,
}

impl ClientPorts {
    /// # Errors
    /// If the configuration names something that is not there, or a port is taken.
    pub(super) fn open(config: &Config) -> Result<Self, Error> {
        check_addresses(config)?;
        let tls = config.tls.files().map(|files| Tls::read(files, TlsSide::Clients)).transpose();
        let tls = tls.map_err(|reason| Error::Listen(format!("TLS for clients: {reason}")))?;
        let access = super::security::access(config)
            .map_err(|e| Error::Listen(format!("auth.admin_key_file: {e}")))?;
        let provider = config.openid.provider().map_err(|e| Error::Listen(e.to_string()))?;
        let address = &config.http.address;
        let http = StartingPort::open(address, tls.as_ref())
            .map_err(|e| Error::Listen(format!("cannot listen on {address} for HTTP: {e}")))?;
        if let Some(tls) = &tls {
            tokio::spawn(tls.clone().follow());
        }
        Ok(Self { tls, access, provider, http })
    }
}

/// Checks that the node can listen on all its addresses.
fn check_addresses(config: &Config) -> Result<(), Error> {
    let mut addresses = vec![("gRPC", &config.grpc.address), ("HTTP", &config.http.address)];
    if config.cluster.is_set() {
        addresses.push(("peers", &config.cluster.address));
    }
    for (what, address) in addresses {
        everspan_listen::bind(address)
            .map_err(|e| Error::Listen(format!("cannot listen on {address} for {what}: {e}")))?;
    }
    Ok(())
}
