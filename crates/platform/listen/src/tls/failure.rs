//! Why TLS connections fail: for the log, the metrics and the commands.

use std::{
    error::Error as StdError,
    fmt,
    io::{self, ErrorKind},
    net::SocketAddr,
};

use tokio_rustls::rustls::{self, AlertDescription as Alert, CertificateError};
use tracing::warn;

use super::TlsSide;
use crate::{metrics, throttle::LogThrottle};

/// The kinds of failures that the metrics distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsFailureKind {
    /// The other side's certificate has expired.
    Expired,
    /// The other side's certificate is not valid yet.
    NotValidYet,
    /// No known authority signed the other side's certificate.
    UnknownAuthority,
    /// The other side sent no certificate.
    NoCertificate,
    /// Something else is wrong with the other side's certificate.
    BadCertificate,
    /// The other side refuses this side's certificate, or wants to see one.
    Refused,
    /// The two sides have no version or algorithm in common.
    Incompatible,
    /// The other side does not speak TLS.
    NoTls,
    /// The other side took too long, or broke the protocol.
    Other,
}

impl TlsFailureKind {
    /// The label in the metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::NotValidYet => "not_valid_yet",
            Self::UnknownAuthority => "unknown_authority",
            Self::NoCertificate => "no_certificate",
            Self::BadCertificate => "bad_certificate",
            Self::Refused => "refused",
            Self::Incompatible => "incompatible",
            Self::NoTls => "no_tls",
            Self::Other => "other",
        }
    }

    /// True if an operator can do something about it. Scanners and health checks connect to clients' ports without
    /// TLS; only nodes connect to the port for nodes.
    fn is_for_operators(self, side: TlsSide) -> bool {
        match self {
            Self::NoTls => side == TlsSide::Nodes,
            Self::Other => false,
            _ => true,
        }
    }
}

/// Why a TLS connection failed. Its text speaks of the other side as "it".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFailure {
    pub kind: TlsFailureKind,
    reason: String,
}

impl fmt::Display for TlsFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl TlsFailure {
    /// The failure behind an error or one of its causes. `None` if TLS did not cause it.
    #[must_use]
    pub fn of(error: &(dyn StdError + 'static)) -> Option<Self> {
        let mut next = Some(error);
        while let Some(error) = next {
            if let Some(error) = error.downcast_ref::<rustls::Error>() {
                return Some(explain(error));
            }
            // `io::Error::source` leaves out the error that it holds.
            next = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
                Some(held) => Some(held),
                None => error.source(),
            };
        }
        None
    }

    /// The failure of a handshake. `None` if the other side just went away.
    pub(super) fn of_handshake(error: &io::Error) -> Option<Self> {
        let is_late = error.kind() == ErrorKind::TimedOut;
        Self::of(error).or_else(|| is_late.then(|| failure(TlsFailureKind::Other, error)))
    }

    /// Counts the failure. Logs it if an operator can do something, each kind at most once a minute.
    pub(super) fn record(&self, side: TlsSide, from: Option<SocketAddr>) {
        static THROTTLE: LogThrottle<(TlsSide, TlsFailureKind)> = LogThrottle::new();
        metrics::tls_failed(side.as_str(), self.kind.as_str());
        if self.kind.is_for_operators(side) && THROTTLE.may_log((side, self.kind)) {
            let from = from.map(|from| from.to_string());
            warn!(side = side.as_str(), from, reason = %self, "a TLS connection failed");
        }
    }
}

fn failure(kind: TlsFailureKind, reason: impl fmt::Display) -> TlsFailure {
    TlsFailure { kind, reason: reason.to_string() }
}

/// A client without a certificate on a port where it needs one.
pub(super) fn no_certificate() -> TlsFailure {
    failure(TlsFailureKind::NoCertificate, "it sent no certificate")
}

fn explain(error: &rustls::Error) -> TlsFailure {
    match error {
        rustls::Error::InvalidCertificate(why) => {
            let (kind, reason) = certificate(why);
            failure(kind, reason)
        }
        rustls::Error::NoCertificatesPresented => no_certificate(),
        rustls::Error::AlertReceived(alert) => classify_alert(*alert),
        rustls::Error::InvalidMessage(_) => failure(TlsFailureKind::NoTls, "it does not speak TLS"),
        rustls::Error::PeerIncompatible(_) => failure(TlsFailureKind::Incompatible, error),
        other => failure(TlsFailureKind::Other, other),
    }
}

/// What is wrong with the other side's certificate.
fn certificate(error: &CertificateError) -> (TlsFailureKind, String) {
    use TlsFailureKind as Kind;
    let (kind, reason) = match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            (Kind::Expired, "its certificate has expired".to_owned())
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            (Kind::NotValidYet, "its certificate is not valid yet".to_owned())
        }
        CertificateError::UnknownIssuer => {
            (Kind::UnknownAuthority, "no known CA signed its certificate".to_owned())
        }
        CertificateError::BadSignature => (
            Kind::UnknownAuthority,
            "its certificate is from another CA with the name of a known one".to_owned(),
        ),
        CertificateError::Other(other) => match other.0.to_string().as_str() {
            // Errors of the library `webpki`, which it names like this.
            "UnsupportedCertVersion" => (
                Kind::BadCertificate,
                "its certificate has version 1, but TLS needs version 3: sign it with extensions \
                 (openssl x509 -req -extfile FILE)"
                    .to_owned(),
            ),
            "CaUsedAsEndEntity" => (
                Kind::UnknownAuthority,
                "its certificate is a CA certificate (CA:TRUE), and is not trusted itself"
                    .to_owned(),
            ),
            other => (Kind::BadCertificate, format!("its certificate cannot be used: {other}")),
        },
        other => (Kind::BadCertificate, format!("its certificate cannot be used: {other}")),
    };
    (kind, reason)
}

/// Classifies the alert that the other side sends before it closes the connection.
fn classify_alert(alert: Alert) -> TlsFailure {
    let why = match alert {
        Alert::CertificateRequired => {
            return failure(TlsFailureKind::Refused, "it requires a client certificate");
        }
        Alert::CertificateExpired => "it has expired",
        Alert::UnknownCA => "no CA that it knows signed it",
        Alert::DecryptError => "it is from another CA with the name of a known one",
        Alert::CertificateRevoked => "it was revoked",
        Alert::BadCertificate
        | Alert::UnsupportedCertificate
        | Alert::CertificateUnknown
        | Alert::AccessDenied => "it cannot use it",
        other => {
            let reason = format!("it ended the connection: {other:?}");
            return failure(TlsFailureKind::Incompatible, reason);
        }
    };
    failure(TlsFailureKind::Refused, format!("it rejects the certificate that it was shown: {why}"))
}
