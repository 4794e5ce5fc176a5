//! The provider's discovery document, at `/.well-known/openid-configuration`.

use serde::Deserialize;
use url::Url;

/// A provider's name and addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Discovery {
    /// As its tokens have it.
    pub(crate) issuer: String,
    /// Where browsers go to sign in.
    pub(crate) authorization: Url,
    /// Where codes become tokens.
    pub(crate) token: Url,
    /// Where browsers go to sign out, if the provider offers that.
    pub(crate) end_session: Option<Url>,
    /// True if the provider takes the client's secret only in a form.
    pub(crate) has_secret_in_form: bool,
}

/// The fields of the document that matter here.
#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    end_session_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

/// Issuers differ in a slash at the end, which the configuration cannot express.
fn plain(issuer: &str) -> &str {
    issuer.trim_end_matches('/')
}

/// Address of a provider's document.
pub(crate) fn address(issuer: &Url) -> Result<Url, String> {
    let text = format!("{}/.well-known/openid-configuration", plain(issuer.as_str()));
    Url::parse(&text).map_err(|e| e.to_string())
}

impl Discovery {
    /// Reads the document of an issuer.
    ///
    /// # Errors
    /// If it is no such document, or that of another issuer.
    pub(crate) fn read(document: &[u8], issuer: &Url) -> Result<Self, String> {
        let found: DiscoveryDocument = serde_json::from_slice(document)
            .map_err(|e| format!("its openid-configuration cannot be read: {e}"))?;
        if plain(&found.issuer) != plain(issuer.as_str()) {
            return Err(format!(
                "it reports the issuer {:?}, but openid.issuer is {:?}",
                found.issuer,
                issuer.as_str()
            ));
        }
        let endpoint = |name: &str, text: &str| {
            let url =
                Url::parse(text).map_err(|e| format!("its {name} is not a valid URL: {e}"))?;
            // Everyone on the way could read codes and tokens.
            let is_fine =
                url.scheme() == "https" || url.scheme() == "http" && issuer.scheme() == "http";
            if is_fine { Ok(url) } else { Err(format!("its {name} does not use HTTPS")) }
        };
        let end_session = found.end_session_endpoint.as_deref();
        let methods = found.token_endpoint_auth_methods_supported.unwrap_or_default();
        let takes = |method: &str| methods.iter().any(|known| known == method);
        Ok(Self {
            authorization: endpoint("authorization_endpoint", &found.authorization_endpoint)?,
            token: endpoint("token_endpoint", &found.token_endpoint)?,
            end_session: end_session
                .map(|text| endpoint("end_session_endpoint", text))
                .transpose()?,
            // Without a list, a provider takes the header.
            has_secret_in_form: takes("client_secret_post") && !takes("client_secret_basic"),
            issuer: found.issuer,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn read(issuer: &str, change: impl Fn(&mut Value)) -> Result<Discovery, String> {
        let mut document = json!({
            "issuer": "https://idp.test/",
            "authorization_endpoint": "https://idp.test/authorize",
            "token_endpoint": "https://tokens.idp.test/token",
            "jwks_uri": "https://idp.test/keys",
        });
        change(&mut document);
        Discovery::read(document.to_string().as_bytes(), &issuer.parse().unwrap())
    }

    #[test]
    fn discovery_document_gives_endpoints_and_auth_method() {
        let found = read("https://idp.test", |_| ()).unwrap();
        assert_eq!(found.issuer, "https://idp.test/");
        assert_eq!(found.token.as_str(), "https://tokens.idp.test/token");
        assert_eq!((found.end_session, found.has_secret_in_form), (None, false));
        for (methods, in_form) in [
            (json!(["client_secret_post"]), true),
            (json!(["client_secret_post", "client_secret_basic"]), false),
            (json!(["private_key_jwt"]), false),
        ] {
            let found = read("https://idp.test", |document| {
                document["token_endpoint_auth_methods_supported"] = methods.clone();
            });
            assert_eq!(found.unwrap().has_secret_in_form, in_form, "{methods}");
        }
    }

    #[test]
    fn discovery_rejects_wrong_issuer_and_insecure_endpoints() {
        let other = read("https://idp.test/tenant", |_| ()).unwrap_err();
        assert!(other.contains("it reports the issuer \"https://idp.test/\""), "{other}");
        let plain = |document: &mut Value| {
            document["token_endpoint"] = "http://idp.test/token".into();
        };
        assert_eq!(
            read("https://idp.test", plain).unwrap_err(),
            "its token_endpoint does not use HTTPS"
        );
        let script = |document: &mut Value| {
            document["end_session_endpoint"] = "javascript:alert(1)".into();
        };
        assert!(read("https://idp.test", script).is_err());
        assert!(Discovery::read(b"<html>", &"https://idp.test".parse().unwrap()).is_err());
    }

    #[test]
    fn discovery_url_is_well_known_path_under_issuer() {
        let at = |issuer: &str| address(&issuer.parse().unwrap()).unwrap().to_string();
        assert_eq!(at("https://idp.test"), "https://idp.test/.well-known/openid-configuration");
        assert_eq!(
            at("https://idp.test/realms/a/"),
            "https://idp.test/realms/a/.well-known/openid-configuration"
        );
    }
}
