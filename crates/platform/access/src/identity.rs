//! ID tokens: an identity provider's claims about a user who signs in.

use crate::{
    AccessError, Keys, Tokens,
    token::{bad, is_for},
};

/// The claims that an ID token must have to match one sign-in.
#[derive(Clone, Copy, Debug)]
pub struct IdentityClaims<'c> {
    pub issuer: &'c str,
    /// ID of the client that requested the token.
    pub client: &'c str,
    /// The random text that the client sent along.
    pub nonce: &'c str,
}

impl IdentityClaims<'_> {
    /// Checks an ID token that the provider made just now, `now` seconds after 1970.
    ///
    /// # Errors
    /// If the token is invalid, or answers another sign-in.
    pub fn check(
        &self,
        token: &str,
        tokens: &Tokens,
        keys: &Keys,
        now: f64,
    ) -> Result<(), AccessError> {
        let (claims, _) = tokens.verify_claims(token, keys, now).map_err(|error| match error {
            AccessError::Untimely { what, seconds } => bad(format!(
                "{what}, although it is new: the clocks of this server and of the provider differ by {seconds:.0} s \
                 or more"
            )),
            other => other,
        })?;
        let text = |claim: &str| claims.get(claim).and_then(|value| value.as_str());
        if text("iss") != Some(self.issuer) {
            return Err(bad("the token is from another issuer than openid.issuer"));
        }
        if !is_for(&claims, self.client) {
            return Err(bad("the token is for another audience than openid.client_id"));
        }
        if text("nonce") != Some(self.nonce) {
            return Err(bad("the token belongs to another sign-in (nonce)"));
        }
        if text("azp").is_some_and(|client| client != self.client) {
            return Err(bad("the token is for another client (azp)"));
        }
        Ok(())
    }
}
