//! Interprets the sections `[tls]`, `[auth]` and `[openid]`.

use everspan_listen::{Address, TlsFiles};
use everspan_openid::{ClientSecret, IdentityProvider, ProviderOptions, SecretError};

use super::{
    Config, Error,
    settings::{Auth, OpenId, Tls},
};

/// The file with the web UI's secret cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("openid.client_secret_file: {0}")]
pub struct SecretFileError(#[from] SecretError);

impl Auth {
    /// True if callers need credentials.
    #[must_use]
    pub fn is_on(&self) -> bool {
        let has_admin_key = self.admin_key_file.path().is_some();
        has_admin_key || !self.jwt_keys.is_empty() || !self.certificates.is_empty()
    }
}

impl OpenId {
    /// The provider with which people sign in to the web UI, if there is one.
    ///
    /// # Errors
    /// If the file with the client's secret is unreadable.
    pub fn provider(&self) -> Result<Option<IdentityProvider>, SecretFileError> {
        let Some(issuer) = self.issuer.get() else { return Ok(None) };
        let client_secret = match (self.client_secret.get(), self.client_secret_file.path()) {
            (Some(secret), _) => ClientSecret::Text(secret.to_owned()),
            (None, Some(path)) => ClientSecret::File(path.to_owned()),
            (None, None) => ClientSecret::None,
        };
        client_secret.read()?;
        let parameters = self.parameters.iter().map(|one| (one.name.clone(), one.value.clone()));
        Ok(Some(IdentityProvider::new(ProviderOptions {
            issuer: issuer.clone(),
            client_id: self.client_id.clone(),
            client_secret,
            scopes: self.scopes.clone(),
            parameters: parameters.collect(),
        })))
    }

    fn conflict(&self, auth: &Auth) -> Option<(&'static str, String)> {
        if self.issuer.get().is_none() {
            let what = "openid.issuer must specify the identity provider";
            return (!self.client_id.is_empty()).then(|| ("openid.client_id", what.into()));
        }
        if self.client_id.is_empty() {
            return Some((
                "openid.issuer",
                "openid.client_id must specify the web UI's OAuth client".into(),
            ));
        }
        if auth.jwt_keys.is_empty() {
            return Some(("openid.issuer", "auth.jwt_keys must have the provider's keys".into()));
        }
        let has_both =
            self.client_secret.get().is_some() && self.client_secret_file.path().is_some();
        has_both.then(|| {
            (
                "openid.client_secret",
                "openid.client_secret_file is also set; use only one of them".into(),
            )
        })
    }
}

impl Tls {
    /// The certificate files, if TLS for clients is configured.
    #[must_use]
    pub fn files(&self) -> Option<TlsFiles> {
        Some(TlsFiles {
            certificate: self.certificate.path()?.to_owned(),
            key: self.key.path()?.to_owned(),
            authority: self.client_authority.path().map(ToOwned::to_owned),
            takes_strangers: !self.client_certificate_required,
        })
    }

    fn conflict(&self) -> Option<(&'static str, String)> {
        match (self.certificate.path(), self.key.path(), self.client_authority.path()) {
            (Some(_), None, _) => {
                Some(("tls.certificate", "tls.key must specify its private key".into()))
            }
            (None, Some(_), _) => {
                Some(("tls.key", "tls.certificate must specify its certificate".into()))
            }
            (None, None, Some(_)) => {
                let what = "the node itself needs tls.certificate and tls.key";
                Some(("tls.client_authority", what.into()))
            }
            _ => None,
        }
    }
}

/// A port on which other machines can do anything without credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenPort<'c> {
    /// Purpose of the port.
    pub what: &'static str,
    /// Address of the port.
    pub address: &'c Address,
}

impl Config {
    /// True if clients have to authenticate.
    #[must_use]
    pub fn has_authentication(&self) -> bool {
        self.auth.is_on() || self.tls.client_authority.path().is_some()
    }

    /// The audiences of the tokens that the node accepts.
    #[must_use]
    pub fn token_audiences(&self) -> Vec<String> {
        let Self { auth, openid, .. } = self;
        if !auth.jwt_audiences.is_empty() || openid.issuer.get().is_none() {
            return auth.jwt_audiences.clone();
        }
        let requested = openid.parameters.iter().filter(|one| one.name == "audience");
        requested.map(|one| one.value.clone()).chain([openid.client_id.clone()]).collect()
    }

    /// Checks that no stranger on another machine gets in, unless the operator has allowed that. Development servers skip
    /// this check.
    ///
    /// # Errors
    /// [`Error::Conflict`], which says what to add.
    pub fn check_exposure(&self) -> Result<(), Error> {
        const ANONYMOUS: &str = "Or, to give anyone who reaches the node full access, set \
                                 auth.allow_anonymous = true (EVERSPAN_AUTH_ALLOW_ANONYMOUS=true)";
        // `cluster.tls_optional` is the only way to turn TLS on without downtime.
        let is_refused =
            |port: &OpenPort<'_>| port.what != "peers" || self.cluster.tls.path().is_none();
        let Some(OpenPort { what, address }) = self.open_ports().into_iter().find(is_refused)
        else {
            return Ok(());
        };
        let (key, remedy) = match (what, self.has_authentication()) {
            ("peers", has_authentication) => {
                let other = if has_authentication {
                    "In a running cluster, also set cluster.tls_optional = true until every node has TLS"
                } else {
                    ANONYMOUS
                };
                let remedy = "Set cluster.tls to a directory with tls.crt, tls.key and ca.crt";
                ("cluster.address", format!("{remedy}. {other}"))
            }
            _ => {
                let key = if what == "gRPC" { "grpc.address" } else { "http.address" };
                let remedy = "Set auth.admin_key_file, auth.jwt_keys or tls.client_authority";
                (key, format!("{remedy}. {ANONYMOUS}"))
            }
        };
        let message = format!(
            "other machines can reach {address}, and need no credentials there. {remedy}. See \
             docs/operations/security.md"
        );
        Err(Error::Conflict { key: key.to_owned(), message })
    }

    /// The ports on which other machines can do anything without credentials, unless the operator has allowed
    /// that.
    #[must_use]
    pub fn open_ports(&self) -> Vec<OpenPort<'_>> {
        let Self { grpc, http, cluster, .. } = self;
        let (has_authentication, has_tls) =
            (self.has_authentication(), cluster.tls.path().is_some() && !cluster.tls_optional);
        let ports = [
            ("gRPC", &grpc.address, has_authentication),
            ("HTTP", &http.address, has_authentication),
            ("peers", &cluster.address, has_tls || !cluster.is_set()),
        ];
        let open = ports.into_iter().filter(|(_, address, is_safe)| {
            !self.auth.allow_anonymous && !address.is_loopback() && !is_safe
        });
        open.map(|(what, address, _)| OpenPort { what, address }).collect()
    }

    /// Like [`Config::conflict`], for these sections.
    pub(super) fn security_conflict(&self) -> Option<(&'static str, String)> {
        let Self { tls, auth, openid, .. } = self;
        if !tls.client_certificate_required && !auth.is_on() {
            let what = "without [auth], client certificates are the only authentication, so they cannot be optional";
            return Some(("tls.client_certificate_required", what.into()));
        }
        if tls.client_authority.path().is_none() && !auth.certificates.is_empty() {
            let what = "tls.client_authority must specify the CA that signs client certificates";
            return Some(("auth.certificates", what.into()));
        }
        if auth.allow_anonymous && self.has_authentication() {
            let what = "this node has authentication, so it allows no anonymous clients; remove this setting";
            return Some(("auth.allow_anonymous", what.into()));
        }
        tls.conflict().or_else(|| openid.conflict(auth)).or_else(|| self.token_conflict())
    }

    /// A provider signs the tokens of all its applications with the same keys, and some do so for all their customers.
    fn token_conflict(&self) -> Option<(&'static str, String)> {
        let Self { auth, openid, .. } = self;
        let has_issuer = !auth.jwt_issuers.is_empty()
            || openid.issuer.get().is_some()
            || auth.jwt_keys.iter().any(|source| source.origin().issuer.is_some());
        let what = match (has_issuer, self.token_audiences().is_empty()) {
            _ if auth.jwt_keys.is_empty() => return None,
            (true, false) => return None,
            (true, true) => "auth.jwt_audiences must list the `aud` of your tokens",
            (false, false) => "auth.jwt_issuers must list the `iss` of your tokens",
            (false, true) => {
                "auth.jwt_issuers and auth.jwt_audiences must list the `iss` and the `aud` of your tokens"
            }
        };
        let why = "or the tokens of other applications would be accepted too";
        Some(("auth.jwt_keys", format!("{what}, {why}")))
    }
}
