//! JSON Web Tokens, with the claims that the Temporal server expects.

use std::{collections::HashMap, fmt, str::FromStr};

use everspan_base::text;
use jsonwebtoken::{
    Algorithm, DecodingKey, Validation, decode, decode_header,
    errors::{Error, ErrorKind},
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse},
};
use regex_lite::Regex;
use serde_json::{Map, Value};

use crate::{AccessError, AuthMethod, Caller, Issuers, Permissions, Roles, crypto, issuer::Signer};

/// Longest token that is accepted.
const TOKEN_BYTES_MAX: usize = 16 << 10;
/// Allowed difference between clocks, in seconds.
const LEEWAY: f64 = 30.0;
/// Most keys of a set.
const KEYS_MAX: usize = 1_000;

/// Keys of identity providers that verify tokens, by key ID. Each provider chooses its own IDs, so several keys may
/// have the same.
#[derive(Clone, Default)]
pub struct Keys(HashMap<String, Vec<TokenKey>>);

#[derive(Clone)]
struct TokenKey {
    key: DecodingKey,
    algorithms: Vec<Algorithm>,
    /// Position of its key set in the settings.
    set: usize,
    /// Entra ID's key sets name the issuer for which each key signs.
    issuer: Option<String>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Why a document gives no keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    #[error(transparent)]
    Text(#[from] text::InvalidText),
    /// Holds the parser's message.
    #[error("it is not JSON: {0}")]
    NotJson(String),
    #[error("it is not a JSON Web Key Set: it has no list \"keys\"")]
    NoList,
    #[error(
        "it has no key with an ID and a supported algorithm (RS256 to RS512, PS256 to PS512, ES256, ES384, \
         EdDSA)"
    )]
    NoUsableKey,
}

impl Keys {
    /// Adds the keys of a JWKS document. Skips keys that sign no tokens, and keys with an unsupported
    /// algorithm. `set` is the document's position among those of [`Issuers::new`].
    ///
    /// # Errors
    /// If it is not such a document, or has no usable key.
    pub fn add(&mut self, set: usize, document: &[u8]) -> Result<(), KeySetError> {
        let document = text::read(document)?;
        let document: Value =
            serde_json::from_str(&document).map_err(|e| KeySetError::NotJson(e.to_string()))?;
        let keys = document.get("keys").and_then(Value::as_array);
        let keys = keys.ok_or(KeySetError::NoList)?;
        let usable = keys.iter().take(KEYS_MAX).filter_map(|key| {
            let issuer = key.get("issuer").and_then(Value::as_str).map(str::to_owned);
            let key: Jwk = serde_json::from_value(key.clone()).ok()?;
            let is_for_others =
                key.common.public_key_use.as_ref().is_some_and(|of| *of != PublicKeyUse::Signature);
            let algorithms = algorithms(&key)?;
            let id = key.common.key_id.clone().filter(|_| !is_for_others)?;
            Some((id, TokenKey { key: DecodingKey::from_jwk(&key).ok()?, algorithms, set, issuer }))
        });
        let usable: Vec<_> = usable.collect();
        if usable.is_empty() && !keys.is_empty() {
            return Err(KeySetError::NoUsableKey);
        }
        for (id, key) in usable {
            self.0.entry(id).or_default().push(key);
        }
        Ok(())
    }
}

/// The algorithms that a key may be used with.
fn algorithms(key: &Jwk) -> Option<Vec<Algorithm>> {
    let possible = match &key.algorithm {
        AlgorithmParameters::RSA(_) => vec![
            Algorithm::RS256,
            Algorithm::RS384,
            Algorithm::RS512,
            Algorithm::PS256,
            Algorithm::PS384,
            Algorithm::PS512,
        ],
        AlgorithmParameters::EllipticCurve(curve) => match curve.curve {
            EllipticCurve::P256 => vec![Algorithm::ES256],
            EllipticCurve::P384 => vec![Algorithm::ES384],
            _ => return None,
        },
        AlgorithmParameters::OctetKeyPair(_) => vec![Algorithm::EdDSA],
        // Shared secrets, and unknown types of key.
        _ => return None,
    };
    let Some(named) = key.common.key_algorithm else { return Some(possible) };
    let named = Algorithm::from_str(&named.to_string()).ok()?;
    possible.contains(&named).then(|| vec![named])
}

/// Requirements for tokens.
#[derive(Clone, Debug)]
pub struct Tokens {
    /// The claim with the permissions: its name, or a dotted path to it.
    pub claim: String,
    /// Accepted audiences.
    pub audiences: Vec<String>,
    pub issuers: Issuers,
    /// ID of the web UI's client at the identity provider, if people sign in there.
    pub client: Option<String>,
    /// The format of permissions, if it is not `NAMESPACE:role`.
    pub pattern: Option<PermissionPattern>,
}

/// A regular expression with the groups `namespace` and `role`.
#[derive(Clone, Debug)]
pub struct PermissionPattern(Regex);

impl PartialEq for PermissionPattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl FromStr for PermissionPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let pattern = Regex::new(text).map_err(|e| e.to_string())?;
        let has = |group| pattern.capture_names().flatten().any(|name| name == group);
        if has("namespace") && has("role") {
            Ok(Self(pattern))
        } else {
            Err("it needs the groups (?P<namespace>…) and (?P<role>…)".into())
        }
    }
}

impl fmt::Display for PermissionPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str())
    }
}

/// A caller, and when its token expires, in seconds since 1970.
pub type VerifiedCaller = (Caller, Option<f64>);

impl Tokens {
    /// Verifies a token, `now` seconds after 1970, and returns its caller.
    ///
    /// # Errors
    /// If the token is invalid.
    pub fn check(&self, token: &str, keys: &Keys, now: f64) -> Result<VerifiedCaller, AccessError> {
        let (claims, until) = self.verify_claims(token, keys, now)?;
        self.check_audience(&claims)?;
        // The example in the Temporal server's documentation has no subject.
        let name = ["sub", "iss"].into_iter().find_map(|claim| claims.get(claim)?.as_str());
        let name = name.unwrap_or_default().to_owned();
        let (permissions, why_none) = self.permissions(find_claim(&claims, &self.claim));
        Ok((Caller { name, method: AuthMethod::Jwt, permissions, why_none }, until))
    }

    /// Verifies a token except for its audience, and returns its claims and when it expires.
    pub(crate) fn verify_claims(
        &self,
        token: &str,
        keys: &Keys,
        now: f64,
    ) -> Result<(Map<String, Value>, Option<f64>), AccessError> {
        crypto::install();
        if token.len() > TOKEN_BYTES_MAX {
            return Err(bad("the token is too long"));
        }
        let header = decode_header(token).map_err(|e| refusal(&e))?;
        let id = header.kid.ok_or_else(|| bad("the token has no key ID (kid)"))?;
        let claims =
            self.verify_signature(token, keys.0.get(&id).ok_or(AccessError::UnknownKey)?)?;
        let time = |claim| match claims.get(claim) {
            None | Some(Value::Null) => Ok(None),
            Some(time) => {
                let time = time.as_f64().filter(|time| time.is_finite());
                time.map(Some)
                    .ok_or_else(|| bad(format!("the claim {claim} of the token is not a time")))
            }
        };
        let until = time("exp")?;
        let untimely = |what, seconds| Err(AccessError::Untimely { what, seconds });
        if let Some(until) = until
            && now >= until + LEEWAY
        {
            return untimely("the token has expired", now - until);
        }
        if let Some(from) = time("nbf")?
            && now + LEEWAY < from
        {
            return untimely("the token is not valid yet", from - now);
        }
        Ok((claims, until))
    }

    /// The claims of a token, if one of these keys verifies it and may vouch for its issuer.
    fn verify_signature(
        &self,
        token: &str,
        keys: &[TokenKey],
    ) -> Result<Map<String, Value>, AccessError> {
        let (mut claims, mut signers) = (Map::new(), Vec::new());
        let mut refused = AccessError::UnknownKey;
        for key in keys {
            match decode(token, &key.key, &signature_only(&key.algorithms)) {
                Ok(found) => {
                    claims = found.claims;
                    signers.push(key);
                }
                Err(error) => refused = refusal(&error),
            }
        }
        let issuer = claims.get("iss").and_then(Value::as_str);
        for key in signers {
            let by = Signer { set: key.set, issuer: key.issuer.as_deref() };
            match self.issuers.check(issuer, by) {
                Ok(()) => return Ok(claims),
                Err(error) => refused = error,
            }
        }
        Err(refused)
    }

    fn check_audience(&self, claims: &Map<String, Value>) -> Result<(), AccessError> {
        let text = |claim| claims.get(claim).and_then(Value::as_str);
        // Keycloak leaves the client that asked for an access token out of its `aud`. Other clients may ask for tokens
        // to other services, so only the web UI's own counts.
        let is_of_page = |audience: &str| {
            self.client.as_deref() == Some(audience)
                && text("azp") == Some(audience)
                && text("iss").is_some_and(|issuer| self.issuers.is_provider(issuer))
        };
        if self.audiences.iter().any(|one| is_for(claims, one) || is_of_page(one)) {
            return Ok(());
        }
        Err(bad(match claims.get("aud") {
            None => "the token has no audience (aud)",
            Some(_) => "the token is for another audience than those in auth.jwt_audiences",
        }))
    }

    /// The permissions in a claim, or why there are none. The claim is a list, or a text with spaces between the
    /// permissions, as OAuth has it for `scope`. Skips invalid ones, as the Temporal server does.
    fn permissions(&self, claim: Option<&Value>) -> (Permissions, Option<String>) {
        let name = &self.claim;
        let permissions = match claim {
            Some(Value::Array(all)) => self.permissions_in(all.iter().filter_map(Value::as_str)),
            Some(Value::String(text)) => {
                let each = self.permissions_in(text.split_whitespace());
                // A pattern may be for the whole text.
                if each == Permissions::default() {
                    self.permissions_in([text.as_str()])
                } else {
                    each
                }
            }
            None | Some(Value::Null) => {
                let why = format!("the token has no claim {name:?} (auth.jwt_permissions_claim)");
                return (Permissions::default(), Some(why));
            }
            Some(_) => {
                let why = format!("the claim {name:?} of the token is neither a list nor a string");
                return (Permissions::default(), Some(why));
            }
        };
        let why_none = (permissions == Permissions::default()).then(|| {
            format!("the claim {name:?} of the token has no permission such as payments:read")
        });
        (permissions, why_none)
    }

    fn permissions_in<'t>(&self, all: impl IntoIterator<Item = &'t str>) -> Permissions {
        let mut permissions = Permissions::default();
        for text in all {
            let Some(PermissionPattern(pattern)) = &self.pattern else {
                let _ = permissions.add(text);
                continue;
            };
            if let Some(found) = pattern.captures(text)
                && let (Some(scope), Some(role)) = (found.name("namespace"), found.name("role"))
                && let Some(role) = Roles::from_name(role.as_str())
            {
                permissions.add_role(scope.as_str(), role);
            }
        }
        permissions
    }
}

/// The library checks the signature alone. Times are compared with the caller's clock.
fn signature_only(algorithms: &[Algorithm]) -> Validation {
    let mut validation = Validation::new(Algorithm::RS256);
    validation.algorithms = algorithms.to_vec();
    validation.validate_exp = false;
    validation.validate_aud = false;
    validation.required_spec_claims.clear();
    validation
}

/// True if the claim `aud` has this audience.
pub(crate) fn is_for(claims: &Map<String, Value>, audience: &str) -> bool {
    match claims.get("aud") {
        Some(Value::Array(all)) => all.iter().any(|one| one == audience),
        one => one.is_some_and(|one| one == audience),
    }
}

/// Finds a claim by its name, or by a path such as `resource_access.temporal.roles`. Names may contain dots, too.
fn find_claim<'c>(claims: &'c Map<String, Value>, path: &str) -> Option<&'c Value> {
    claims.get(path).or_else(|| {
        path.match_indices('.')
            .find_map(|(at, _)| find_claim(claims.get(&path[..at])?.as_object()?, &path[at + 1..]))
    })
}

pub(crate) fn bad(reason: impl Into<String>) -> AccessError {
    AccessError::Bad(reason.into())
}

/// The library's error, without any content of the token.
fn refusal(error: &Error) -> AccessError {
    match error.kind() {
        ErrorKind::InvalidSignature => AccessError::WrongKey("the signature of the token is wrong"),
        ErrorKind::InvalidAlgorithm | ErrorKind::InvalidAlgorithmName => {
            AccessError::WrongKey("the token's signature algorithm does not match its key")
        }
        _ => bad("the token cannot be read"),
    }
}

#[cfg(test)]
#[path = "token_tests.rs"]
mod tests;
