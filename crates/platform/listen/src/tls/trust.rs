//! Decides which of the other side's certificates to trust.
//!
//! A CA signs them. OpenSSL and Go also accept a self-signed certificate that is configured as its own CA, as
//! `openssl req -x509` makes it. The library `webpki` refuses it, so this module accepts it.

use std::{slice, sync::Arc, time::Duration};

use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use super::{
    crypto::provider,
    validity::{Validity, ValidityState},
};

/// Certificates of authorities.
#[derive(Clone, Debug)]
pub(super) struct Authorities {
    roots: RootCertStore,
    named: Arc<Vec<CertificateDer<'static>>>,
}

impl Authorities {
    /// Those that a machine trusts. Some may be of a kind that nobody can use.
    pub(super) fn of_machine(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        Self { roots, named: Arc::new(certificates) }
    }

    /// Those that an operator or a user named.
    ///
    /// # Errors
    /// If one of them cannot be used.
    pub(super) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            roots.add(certificate.clone()).map_err(|e| e.to_string())?;
        }
        Ok(Self { roots, named: Arc::new(certificates) })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    /// Checks a certificate that is named itself. `None` if it is not.
    fn check_named(&self, shown: &CertificateDer<'_>, now: UnixTime) -> Option<Result<(), Error>> {
        if !self.named.contains(shown) {
            return None;
        }
        let validity = Validity::of(slice::from_ref(shown))?;
        Some(match validity.state(Duration::from_secs(now.as_secs())) {
            ValidityState::NotYet => Err(CertificateError::NotValidYet.into()),
            ValidityState::Expired => Err(CertificateError::Expired.into()),
            ValidityState::Valid | ValidityState::EndsSoon => Ok(()),
        })
    }

    /// Verifies servers.
    ///
    /// # Errors
    /// If there is no authority.
    pub(super) fn for_servers(&self) -> Result<Arc<ServerVerifier>, String> {
        let roots = Arc::new(self.roots.clone());
        let signed = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
        let signed = signed.map_err(|e| e.to_string())?;
        Ok(Arc::new(ServerVerifier { signed, authorities: self.clone() }))
    }

    /// Verifies clients. With `takes_strangers`, they need no certificate.
    ///
    /// # Errors
    /// If there is no authority.
    pub(super) fn for_clients(&self, takes_strangers: bool) -> Result<Arc<ClientVerifier>, String> {
        let roots = Arc::new(self.roots.clone());
        let builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
        let builder = if takes_strangers { builder.allow_unauthenticated() } else { builder };
        let signed = builder.build().map_err(|e| e.to_string())?;
        Ok(Arc::new(ClientVerifier { signed, authorities: self.clone() }))
    }
}

/// Verifies the certificates of servers.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    signed: Arc<WebPkiServerVerifier>,
    authorities: Authorities,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(named) = self.authorities.check_named(end_entity, now) else {
            let signed = &self.signed;
            return signed.verify_server_cert(
                end_entity,
                intermediates,
                server_name,
                ocsp_response,
                now,
            );
        };
        named?;
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

/// Verifies the certificates of clients.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    /// For everything but the certificate itself.
    pub(super) signed: Arc<dyn ClientCertVerifier>,
    authorities: Authorities,
}

impl ClientVerifier {
    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.authorities.check_named(end_entity, now) {
            Some(named) => named.map(|()| ClientCertVerified::assertion()),
            None => self.signed.verify_client_cert(end_entity, intermediates, now),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    const IN_2026: u64 = 1_780_000_000;

    /// A certificate for `localhost` that is its own authority, valid in 2026.
    fn own_authority() -> CertificateDer<'static> {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(2026, 1, 1);
        params.not_after = date_time_ymd(2027, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn self_signed_ca_certificate_is_accepted_as_peer_certificate() {
        let (own, other) = (own_authority(), own_authority());
        let authorities = Authorities::new(vec![own.clone()]).unwrap();
        let (servers, clients) =
            (authorities.for_servers().unwrap(), authorities.for_clients(false).unwrap());
        let check = |shown: &CertificateDer<'_>, name: &'static str, at: u64| {
            let at = UnixTime::since_unix_epoch(Duration::from_secs(at));
            let name = ServerName::try_from(name).unwrap();
            servers.verify_server_cert(shown, &[], &name, &[], at).is_ok()
        };
        assert!(check(&own, "localhost", IN_2026));
        assert!(!check(&own, "elsewhere", IN_2026));
        assert!(!check(&own, "localhost", IN_2026 * 2));
        assert!(!check(&other, "localhost", IN_2026));
        let at = |at| UnixTime::since_unix_epoch(Duration::from_secs(at));
        assert!(clients.verify(&own, &[], at(IN_2026)).is_ok());
        assert!(clients.verify(&own, &[], at(1)).is_err());
        assert!(clients.verify(&other, &[], at(IN_2026)).is_err());
    }
}
