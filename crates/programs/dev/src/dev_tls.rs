//! `everspan dev --tls`: a temporary certificate authority, and a certificate that it signed.

use std::{
    fs,
    net::SocketAddr,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use everspan_listen::Address;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use tempfile::TempDir;

use everspan_config::Config;

const DAY: Duration = Duration::from_secs(86_400);
/// Validity of the certificates. Some clients reject more than 825 days.
const VALIDITY_PERIOD: Duration = Duration::from_secs(365 * 86_400);

/// The authority's certificate, in a directory that is deleted with this value. Its key is never stored.
#[derive(Debug)]
pub(crate) struct DevTls {
    dir: TempDir,
}

impl DevTls {
    /// Creates an authority, and configures nodes to use a certificate that it signed.
    ///
    /// # Errors
    /// The message for the user.
    pub(crate) fn make(config: &mut Config) -> Result<Self, String> {
        let dir = tempfile::Builder::new().prefix("everspan-tls-").tempdir();
        let dir = dir.map_err(|e| format!("cannot create a temporary directory: {e}"))?;
        let made = Self { dir };
        let (certificate, key) = (made.path("server.pem"), made.path("server.key"));
        let addresses = [&config.grpc.address, &config.http.address];
        let [authority, own, own_key] = certificates(names(&addresses))
            .map_err(|e| format!("cannot create a certificate: {e}"))?;
        for (path, text) in [(&made.authority(), authority), (&certificate, own), (&key, own_key)] {
            fs::write(path, text).map_err(|e| format!("{}: {e}", path.display()))?;
        }
        (config.tls.certificate, config.tls.key) = (certificate.into(), key.into());
        Ok(made)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The authority's certificate, for clients.
    pub(crate) fn authority(&self) -> PathBuf {
        self.path("ca.pem")
    }

    /// Describes how to connect to a node.
    pub(crate) fn connection_help(&self, grpc: SocketAddr, http: SocketAddr) -> String {
        let authority = self.authority();
        let authority = authority.display();
        format!(
            "Clients need TLS and the CA in {authority}:\n\n  temporal workflow list --address {grpc} \
             --tls-ca-path {authority}\n  curl --cacert {authority} https://{http}/readyz\n\n"
        )
    }
}

/// Names and addresses by which clients on this machine may reach the node.
fn names(addresses: &[&Address]) -> Vec<String> {
    let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    for address in addresses {
        // The node reports an address that cannot be resolved when it listens.
        let sockets = address.sockets().unwrap_or_default();
        names.extend(sockets.iter().map(|socket| socket.ip().to_string()));
    }
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns the authority's certificate, a certificate for `names`, and the latter's key.
fn certificates(names: Vec<String>) -> Result<[String; 3], rcgen::Error> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let params = |name: &str, names: Vec<String>| {
        let mut params = CertificateParams::new(names)?;
        // Start a day early, because a client's clock may be slow.
        params.not_before = date_time_ymd(1970, 1, 1) + now - DAY;
        params.not_after = date_time_ymd(1970, 1, 1) + now + VALIDITY_PERIOD;
        params.distinguished_name.push(DnType::CommonName, name);
        Ok::<_, rcgen::Error>(params)
    };
    let mut authority = params("everspan dev authority", Vec::new())?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    let (key, own_key) = (KeyPair::generate()?, KeyPair::generate()?);
    let certificate = authority.self_signed(&key)?.pem();
    let mut own = params("everspan dev", names)?;
    own.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    own.use_authority_key_identifier_extension = true;
    let own = own.signed_by(&own_key, &Issuer::new(authority, key))?;
    Ok([certificate, own.pem(), own_key.serialize_pem()])
}
