//! Finds certificates that need attention, and checks a renewed one before it is used.

use std::{path::Path, slice, time::Duration};

use everspan_base::Time;
use tokio_rustls::rustls::{
    client::danger::ServerCertVerifier,
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use super::{
    failure::TlsFailure,
    files::{self, CERTIFICATE, TlsCredentials},
    validity::{self, Validity, ValidityState},
};

/// What is wrong with a node's certificates. Each text continues a sentence about the node.
#[derive(Clone, Debug, Default)]
pub struct CertificateReport {
    /// Trouble that is coming.
    pub warnings: Vec<String>,
    /// Certificates in use that others reject now.
    pub failures: Vec<String>,
}

fn describe(validity: Validity, now: Duration) -> Option<String> {
    let date = |since_1970| (Time::ZERO + since_1970).to_proto();
    match validity.state(now) {
        ValidityState::Valid => None,
        ValidityState::NotYet => Some(format!("is not valid before {}", date(validity.from))),
        ValidityState::EndsSoon => Some(format!("expires at {}", date(validity.until))),
        ValidityState::Expired => Some(format!("expired at {}", date(validity.until))),
    }
}

impl CertificateReport {
    pub(super) fn add_own(&mut self, path: &Path, validity: Validity) {
        let now = validity::now();
        let Some(state) = describe(validity, now) else { return };
        let is_usable = validity.state(now) == ValidityState::EndsSoon;
        let list = if is_usable { &mut self.warnings } else { &mut self.failures };
        list.push(format!("uses the certificate {}, which {state}", path.display()));
    }

    /// Adds the CA that expires next. Bundles often keep expired CAs, which matter only if no other is left.
    pub fn add_authorities(&mut self, authorities: &AuthorityExpiry) {
        let (now, all) = (validity::now(), &authorities.validities);
        let ending = all.iter().filter(|one| one.state(now) == ValidityState::EndsSoon);
        let last = all.iter().max_by_key(|one| one.until).filter(|last| last.until < now);
        if let Some(state) =
            ending.min_by_key(|one| one.until).or(last).and_then(|one| describe(*one, now))
        {
            self.warnings.push(format!("trusts a CA in {} that {state}", authorities.path));
        }
    }
}

/// When the CAs in a file expire.
#[derive(Clone, Debug, Default)]
pub struct AuthorityExpiry {
    path: String,
    validities: Vec<Validity>,
}

impl AuthorityExpiry {
    pub(super) fn new(path: &Path, certificates: &[CertificateDer<'_>]) -> Self {
        let validities = certificates.iter().filter_map(|one| Validity::of(slice::from_ref(one)));
        Self { path: path.display().to_string(), validities: validities.collect() }
    }

    /// Reads a PEM file; `None` if that fails.
    #[must_use]
    pub fn read(path: &Path) -> Option<Self> {
        let text = files::read(path, CERTIFICATE).ok()?;
        Some(Self::new(path, &files::certificates(path, &text).ok()?))
    }
}

/// Why others would reject these credentials. With `host`, they are checked as a peer with the same CAs would.
pub(super) fn rejection(
    credentials: &TlsCredentials,
    host: Option<&ServerName<'_>>,
) -> Option<String> {
    let now = validity::now();
    if let Some(validity) = credentials.validity.filter(|v| !(v.from..=v.until).contains(&now)) {
        return describe(validity, now).map(|state| format!("it {state}"));
    }
    let ((own, chain), now) =
        (credentials.own.cert.split_first()?, UnixTime::since_unix_epoch(now));
    let (servers, clients) = (credentials.servers.as_ref()?, credentials.clients.as_ref()?);
    let as_server = servers.verify_server_cert(own, chain, host?, &[], now);
    let error = as_server.and_then(|_| clients.verify(own, chain, now)).err()?;
    Some(TlsFailure::of(&error).map_or_else(|| error.to_string(), |failure| failure.to_string()))
}
