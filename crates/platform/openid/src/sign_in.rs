//! One sign-in, from the web UI to the provider and back.

use std::fmt;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::{
    digest::{SHA256, digest},
    hmac,
};
use url::Url;

/// Random bytes from which all that is secret follows.
pub(crate) const SEED_BYTES: usize = 32;

/// A sign-in that has begun. The reader's browser keeps it in a cookie.
///
/// Its state, which comes back with the provider's answer, is the hash of the cookie. So nobody can change the one
/// without the other, and it needs neither a signature nor a key that all nodes share.
#[derive(Clone, PartialEq, Eq)]
pub struct SignIn {
    seed: String,
    to: String,
}

impl fmt::Debug for SignIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SignIn").field("to", &self.to).finish_non_exhaustive()
    }
}

fn encode_base64(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

impl SignIn {
    /// `to` is where the reader wants to go.
    pub(crate) fn new(seed: [u8; SEED_BYTES], to: &str) -> Self {
        Self { seed: encode_base64(seed), to: to.to_owned() }
    }

    /// Finds the sign-in to which a state belongs. `None` if the cookie is that of another one.
    #[must_use]
    pub fn of_cookie(cookie: &str, state: &str) -> Option<Self> {
        let (seed, to) = cookie.split_once(' ')?;
        let found = Self { seed: seed.to_owned(), to: to.to_owned() };
        (found.state() == state).then_some(found)
    }

    /// The text of the cookie.
    #[must_use]
    pub fn cookie(&self) -> String {
        format!("{} {}", self.seed, self.to)
    }

    /// What the provider sends back with its answer.
    #[must_use]
    pub fn state(&self) -> String {
        encode_base64(digest(&SHA256, self.cookie().as_bytes()))
    }

    /// What the provider puts into the ID token.
    #[must_use]
    pub fn nonce(&self) -> String {
        self.secret("nonce")
    }

    /// What only the one who began can show for the code (PKCE).
    pub(crate) fn verifier(&self) -> String {
        self.secret("verifier")
    }

    fn secret(&self, what: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.seed.as_bytes());
        encode_base64(hmac::sign(&key, what.as_bytes()))
    }

    /// Where the reader wants to go.
    #[must_use]
    pub fn to(&self) -> &str {
        &self.to
    }

    /// Address at which the provider asks the reader to sign in.
    pub(crate) fn address(
        &self,
        authorization: &Url,
        client: &str,
        callback: &str,
        scopes: &[String],
        parameters: &[(String, String)],
    ) -> Url {
        let challenge = encode_base64(digest(&SHA256, self.verifier().as_bytes()));
        let mut url = authorization.clone();
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", client)
            .append_pair("redirect_uri", callback)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &self.state())
            .append_pair("nonce", &self.nonce())
            .append_pair("code_challenge", &challenge)
            .append_pair("code_challenge_method", "S256")
            .extend_pairs(parameters);
        url
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn sign_in_cookie_is_valid_only_with_its_own_state() {
        let begun = SignIn::new([7; SEED_BYTES], "/ui/default/workflows?query=a b");
        let (cookie, state) = (begun.cookie(), begun.state());
        assert_eq!(SignIn::of_cookie(&cookie, &state), Some(begun.clone()));
        let other = SignIn::new([8; SEED_BYTES], begun.to());
        assert_eq!(SignIn::of_cookie(&other.cookie(), &state), None);
        // The place to return to is part of it.
        assert_eq!(SignIn::of_cookie(&cookie.replace("default", "other"), &state), None);
        for junk in ["", " ", "x", "x y"] {
            assert_eq!(SignIn::of_cookie(junk, &state), None, "{junk}");
        }
        assert_ne!(begun.nonce(), begun.verifier());
        assert!(!format!("{begun:?}").contains(&begun.seed));
    }

    #[test]
    fn authorization_url_requests_code_with_pkce() {
        let begun = SignIn::new([7; SEED_BYTES], "/");
        let url = begun.address(
            &"https://idp.test/authorize?tenant=a".parse().unwrap(),
            "page",
            "https://here.test/x/ui/sign-in-callback",
            &["openid".into(), "offline_access".into()],
            &[("audience".into(), "temporal & more".into())],
        );
        let parameters: HashMap<_, _> = url.query_pairs().into_owned().collect();
        let text = |name: &str| parameters[name].as_str();
        assert_eq!((text("tenant"), text("audience")), ("a", "temporal & more"));
        assert_eq!((text("response_type"), text("client_id")), ("code", "page"));
        assert_eq!(text("redirect_uri"), "https://here.test/x/ui/sign-in-callback");
        assert_eq!(text("scope"), "openid offline_access");
        assert_eq!((text("state"), text("nonce")), (&*begun.state(), &*begun.nonce()));
        assert_eq!(text("code_challenge_method"), "S256");
        let challenge = encode_base64(digest(&SHA256, begun.verifier().as_bytes()));
        assert_eq!(text("code_challenge"), challenge);
        assert!(!url.as_str().contains(&begun.verifier()));
    }
}
