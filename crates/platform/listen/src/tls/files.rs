//! Certificates and keys in PEM files.

use std::{
    fmt, fs, mem,
    path::{Path, PathBuf},
    sync::Arc,
};

use everspan_base::text;
use tokio_rustls::rustls::{
    Error, InconsistentKeys,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};

use super::{
    crypto::provider,
    failure::TlsFailure,
    trust::{Authorities, ClientVerifier, ServerVerifier},
    validity::Validity,
};

/// Words in files with certificates, and with keys.
pub(super) const CERTIFICATE: &str = "BEGIN CERTIFICATE";
pub(super) const KEY: &str = "PRIVATE KEY";

/// Paths of the certificates and the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The node's certificate, followed by the intermediate ones.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The authority that signs the certificates of clients. Without it, clients are not asked for one.
    pub authority: Option<PathBuf>,
    /// True if clients without a certificate may connect.
    pub takes_strangers: bool,
}

/// The text of the files.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct TlsFileContents {
    certificate: String,
    key: String,
    authority: Option<String>,
}

impl TlsFiles {
    /// The files `tls.crt`, `tls.key` and `ca.crt` of a directory, for nodes that all present certificates.
    #[must_use]
    pub fn in_directory(dir: &Path) -> Self {
        Self {
            certificate: dir.join("tls.crt"),
            key: dir.join("tls.key"),
            authority: Some(dir.join("ca.crt")),
            takes_strangers: false,
        }
    }

    pub(super) fn read(&self) -> Result<TlsFileContents, String> {
        Ok(TlsFileContents {
            certificate: read(&self.certificate, CERTIFICATE)?,
            key: read(&self.key, KEY)?,
            authority: self.authority.as_deref().map(|p| read(p, CERTIFICATE)).transpose()?,
        })
    }
}

fn at(path: &Path) -> impl Fn(&dyn fmt::Display) -> String {
    move |e| format!("{}: {e}", path.display())
}

/// Reads a text file that must contain `what`.
pub(super) fn read(path: &Path, what: &str) -> Result<String, String> {
    let bad = at(path);
    let raw = fs::read(path).map_err(|e| bad(&e))?;
    let text = text::read(&raw).map_err(|e| bad(&e))?;
    if text.contains(what) { Ok(text) } else { Err(bad(&format!("the file contains no {what}"))) }
}

/// Certificates and keys, parsed and checked.
pub(super) struct TlsCredentials {
    /// The node's certificate and key.
    pub(super) own: Arc<CertifiedKey>,
    /// When that certificate is valid, if it can be read.
    pub(super) validity: Option<Validity>,
    /// Verifies the certificates of servers.
    pub(super) servers: Option<Arc<ServerVerifier>>,
    /// Verifies the certificates of clients.
    pub(super) clients: Option<Arc<ClientVerifier>>,
    pub(super) authorities: Vec<CertificateDer<'static>>,
}

impl TlsCredentials {
    pub(super) fn new(files: &TlsFiles, contents: &TlsFileContents) -> Result<Self, String> {
        let own =
            certified_key((&files.certificate, &contents.certificate), (&files.key, &contents.key));
        let own = own?;
        let (mut servers, mut clients, mut trusted) = (None, None, Vec::new());
        if let (Some(path), Some(text)) = (&files.authority, &contents.authority) {
            let bad = at(path);
            trusted = certificates(path, text)?;
            let authorities = Authorities::new(trusted.clone()).map_err(|e| bad(&e))?;
            servers = Some(authorities.for_servers().map_err(|e| bad(&e))?);
            clients = Some(authorities.for_clients(files.takes_strangers).map_err(|e| bad(&e))?);
        }
        let validity = Validity::of(&own.cert);
        Ok(Self { own: Arc::new(own), validity, servers, clients, authorities: trusted })
    }
}

/// A certificate with its key, each from a file with this text.
///
/// # Errors
/// If they cannot be used, or do not belong together.
pub(super) fn certified_key(
    (certificate_path, certificate): (&Path, &str),
    (key_path, key): (&Path, &str),
) -> Result<CertifiedKey, String> {
    let chain = certificates(certificate_path, certificate)?;
    let bad_key = at(key_path);
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| {
        bad_key(&"the file contains no key that can be read; a key with a password cannot be used")
    })?;
    let key = provider().key_provider.load_private_key(key).map_err(|_| {
        bad_key(
            &"this kind of key cannot be used: TLS takes keys of the curves P-256, P-384 and Ed25519, and RSA \
              keys of 2048 to 4096 bits",
        )
    })?;
    let both = CertifiedKey::new(chain, key);
    match both.keys_match() {
        // Some keys do not expose their public half.
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(both),
        Err(Error::InconsistentKeys(_)) => Err(bad_key(&format!(
            "the key does not belong to the certificate in {}",
            certificate_path.display()
        ))),
        Err(error) => {
            // The text speaks of the other side's certificate.
            let reason = TlsFailure::of(&error).map_or(error.to_string(), |why| why.to_string());
            Err(at(certificate_path)(&reason.replace("its certificate", "this certificate")))
        }
    }
}

/// The certificates in a file with this text.
///
/// # Errors
/// If one is damaged.
pub(super) fn certificates(
    path: &Path,
    text: &str,
) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    all.map_err(|e| at(path)(&e))
}

/// Reports new contents of the files. One file is written after the other, so they must stay the same between
/// two reads.
pub(super) struct FileWatch {
    found: Result<TlsFileContents, String>,
    is_reported: bool,
}

impl FileWatch {
    pub(super) fn new(found: Result<TlsFileContents, String>) -> Self {
        Self { found, is_reported: true }
    }

    /// Returns new contents once they are stable, or why they cannot be read. Reports each change once.
    pub(super) fn observe(
        &mut self,
        found: Result<TlsFileContents, String>,
    ) -> Option<Result<TlsFileContents, String>> {
        if found != self.found {
            *self = Self { found, is_reported: false };
            return None;
        }
        (!mem::replace(&mut self.is_reported, true)).then(|| self.found.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents(text: &str) -> Result<TlsFileContents, String> {
        Ok(TlsFileContents { certificate: text.into(), key: text.into(), authority: None })
    }

    #[test]
    fn file_change_is_reported_once_after_contents_stabilise() {
        let mut watch = FileWatch::new(contents("a"));
        assert!(watch.observe(contents("a")).is_none());
        assert!(watch.observe(contents("half")).is_none());
        assert!(watch.observe(contents("b")).is_none());
        assert!(watch.observe(contents("b")) == Some(contents("b")));
        assert!(watch.observe(contents("b")).is_none());
        let gone = || Err("no such file".to_owned());
        assert!(watch.observe(gone()).is_none());
        assert!(watch.observe(gone()) == Some(gone()));
        assert!(watch.observe(gone()).is_none());
    }
}
