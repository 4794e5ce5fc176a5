#![allow(clippy::unwrap_used)]
use everspan_base::Needs;
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use serde_json::json;

use super::*;
use crate::{IdentityClaims, KeySetOrigin};

const NOW: f64 = 1_800_000_000.0;
const ISSUER: &str = "https://idp.test";
const AUDIENCE: &str = "audience";

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut text = String::new();
    for group in bytes.chunks(3) {
        let number =
            group.iter().fold(0, |n, byte| n << 8 | usize::from(*byte)) << (8 * (3 - group.len()));
        for digit in 0..=group.len() {
            text.push(char::from(DIGITS[number >> (18 - 6 * digit) & 63]));
        }
    }
    text
}

/// An identity provider with one key.
struct Provider {
    pair: EcdsaKeyPair,
    random: SystemRandom,
}

impl Provider {
    fn new() -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let pair = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pair.as_ref(), &random).unwrap();
        Self { pair, random }
    }

    fn key(&self, id: &str) -> Value {
        let point = self.pair.public_key().as_ref();
        let (x, y) = (base64(&point[1..33]), base64(&point[33..]));
        json!({ "kty": "EC", "crv": "P-256", "x": x, "y": y, "kid": id, "use": "sig" })
    }

    fn keys(&self) -> Keys {
        let mut keys = Keys::default();
        keys.add(0, json!({ "keys": [self.key("one")] }).to_string().as_bytes()).unwrap();
        keys
    }

    /// The token has the usual issuer and audience, unless `claims` has others or nulls.
    fn sign(&self, header: &Value, claims: &Value) -> String {
        let mut all = json!({ "iss": ISSUER, "aud": AUDIENCE }).as_object().unwrap().clone();
        all.extend(claims.as_object().unwrap().clone());
        all.retain(|_, value| !value.is_null());
        let claims = &Value::Object(all);
        let part = |value: &Value| base64(value.to_string().as_bytes());
        let signed = format!("{}.{}", part(header), part(claims));
        let signature = self.pair.sign(&self.random, signed.as_bytes()).unwrap();
        format!("{signed}.{}", base64(signature.as_ref()))
    }

    fn token(&self, claims: &Value) -> String {
        self.sign(&json!({ "alg": "ES256", "typ": "JWT", "kid": "one" }), claims)
    }
}

fn tokens() -> Tokens {
    let claim = "permissions".to_owned();
    Tokens {
        claim,
        audiences: vec![AUDIENCE.into()],
        issuers: Issuers::new(vec![ISSUER.into()], None, &[]),
        client: None,
        pattern: None,
    }
}

fn why(outcome: Result<VerifiedCaller, AccessError>) -> String {
    outcome.unwrap_err().to_string()
}

#[test]
fn token_claims_give_caller_name_permissions_and_expiry() {
    let provider = Provider::new();
    let claims = json!({
        "sub": "me", "exp": NOW + 5.0,
        "permissions": ["a:write", "system:read", "b:owner", "c", 7],
    });
    let (caller, until) = tokens().check(&provider.token(&claims), &provider.keys(), NOW).unwrap();
    assert_eq!((caller.name.as_str(), until), ("me", Some(NOW + 5.0)));
    assert_eq!(caller.permissions.to_string(), "system:read a:write");
    assert!(caller.may(Needs::Write, Some("a")) && !caller.may(Needs::Write, Some("b")));
}

/// That of <https://docs.temporal.io/self-hosted-guide/security>, at its time.
#[test]
fn example_token_from_documentation_is_accepted() {
    let provider = Provider::new();
    let claims = json!({
        "permissions": ["temporal-system:read", "namespace1:write"],
        "aud": ["audience"],
        "exp": 1_630_295_722,
        "iss": "Issuer",
    });
    let here = Tokens { issuers: Issuers::new(vec!["Issuer".into()], None, &[]), ..tokens() };
    let found = here.check(&provider.token(&claims), &provider.keys(), 1_630_000_000.0);
    let (caller, _) = found.unwrap();
    assert_eq!(caller.name, "Issuer");
    assert_eq!(caller.permissions.to_string(), "system:read namespace1:write");
}

#[test]
fn invalid_token_is_rejected_with_reason() {
    let (provider, other) = (Provider::new(), Provider::new());
    let keys = provider.keys();
    let check = |claims: &Value| why(tokens().check(&provider.token(claims), &keys, NOW));
    assert_eq!(check(&json!({ "sub": "me", "exp": NOW - 60.0 })), "the token has expired");
    assert_eq!(check(&json!({ "sub": "me", "nbf": NOW + 60.0 })), "the token is not valid yet");
    assert_eq!(
        check(&json!({ "sub": "me", "exp": "tomorrow" })),
        "the claim exp of the token is not a time"
    );
    let good = json!({ "sub": "me" });
    let signed = |header: &Value| why(tokens().check(&provider.sign(header, &good), &keys, NOW));
    assert_eq!(signed(&json!({ "alg": "ES256" })), "the token has no key ID (kid)");
    assert_eq!(signed(&json!({ "alg": "none", "kid": "one" })), "the token cannot be read");
    for algorithm in ["HS256", "RS256", "ES384", "EdDSA"] {
        assert_eq!(
            signed(&json!({ "alg": algorithm, "kid": "one" })),
            "the token's signature algorithm does not match its key"
        );
    }
    let two = provider.sign(&json!({ "alg": "ES256", "kid": "two" }), &good);
    assert_eq!(tokens().check(&two, &keys, NOW), Err(AccessError::UnknownKey));
    assert_eq!(
        why(tokens().check(&other.token(&good), &keys, NOW)),
        "the signature of the token is wrong"
    );
    for junk in ["", ".", "..", "a.b.c", &"x".repeat(TOKEN_BYTES_MAX + 1)] {
        assert!(matches!(tokens().check(junk, &keys, NOW), Err(AccessError::Bad(_))), "{junk}");
    }
}

#[test]
fn token_of_another_audience_or_issuer_is_rejected() {
    let provider = Provider::new();
    let strict = Tokens {
        audiences: vec!["here".into(), "there".into()],
        issuers: Issuers::new(vec!["https://idp.example.com/".into()], None, &[]),
        ..tokens()
    };
    let check = |claims: &Value| strict.check(&provider.token(claims), &provider.keys(), NOW);
    let issuer = "https://idp.example.com/";
    assert!(check(&json!({ "sub": "me", "aud": ["x", "there"], "iss": issuer })).is_ok());
    for (claims, reason) in [
        (
            json!({ "sub": "me", "aud": "x", "iss": issuer }),
            "the token is for another audience than those in auth.jwt_audiences",
        ),
        (json!({ "aud": null, "iss": issuer }), "the token has no audience (aud)"),
        (
            json!({ "sub": "me", "aud": "here", "iss": "x" }),
            "the token is from another issuer: \"x\" is not in auth.jwt_issuers",
        ),
        (json!({ "aud": "here", "iss": null }), "the token has no issuer (iss)"),
    ] {
        assert_eq!(why(check(&claims)), reason);
    }
}

const A: &str = "https://idp.test/realms/a";
const A_KEYS: &str = "https://idp.test/realms/a/certs";
/// Its name begins like the first one's.
const B: &str = "https://idp.test/realms/ab";
const B_KEYS: &str = "https://idp.test/realms/ab/certs";
const OURS: &str = "https://login.microsoftonline.com/ours/v2.0";
const OURS_V1: &str = "https://sts.windows.net/ours/";
const OURS_KEYS: &str = "https://login.microsoftonline.com/ours/discovery/v2.0/keys";
const THEIRS: &str = "https://login.microsoftonline.com/theirs/v2.0";
const THEIRS_KEYS: &str = "https://login.microsoftonline.com/theirs/discovery/v2.0/keys";
const COMMON: &str = "https://login.microsoftonline.com/{tenantid}/v2.0";
const FILE: &str = "";
/// The empty one stands for a token without an issuer.
const EVERYONE: &[&str] = &[A, B, OURS, OURS_V1, THEIRS, ""];

/// A key set with one key, and the issuers for which that key must vouch. All keys have the same ID.
#[derive(Clone, Copy, Debug)]
struct KeySetCase {
    address: &'static str,
    /// In the settings.
    named: Option<&'static str>,
    /// In the key.
    issuer: Option<&'static str>,
    /// Key sets with the same number have the same key.
    key: usize,
    vouches: &'static [&'static str],
}

fn set(address: &'static str, key: usize, vouches: &'static [&'static str]) -> KeySetCase {
    KeySetCase { address, named: None, issuer: None, key, vouches }
}

impl KeySetCase {
    fn with_configured_issuer(self, issuer: &'static str) -> Self {
        Self { named: Some(issuer), ..self }
    }

    fn of(self, issuer: &'static str) -> Self {
        Self { issuer: Some(issuer), ..self }
    }
}

/// Signs a token of every issuer with every key, for the key sets in both orders.
#[track_caller]
fn vouch(listed: &[&str], provider: Option<&str>, sets: &[KeySetCase]) {
    let signers = [Provider::new(), Provider::new()];
    for sets in [sets.to_vec(), sets.iter().rev().copied().collect()] {
        let (mut keys, mut origins) = (Keys::default(), Vec::new());
        for (n, set) in sets.iter().enumerate() {
            let mut key = signers[set.key].key("one");
            key["issuer"] = set.issuer.into();
            keys.add(n, json!({ "keys": [key] }).to_string().as_bytes()).unwrap();
            let address = (set.address != FILE).then(|| set.address.to_owned());
            origins.push(KeySetOrigin { address, issuer: set.named.map(str::to_owned) });
        }
        let listed = listed.iter().map(|issuer| (*issuer).to_owned()).collect();
        let issuers = Issuers::new(listed, provider.map(str::to_owned), &origins);
        let tokens = Tokens { issuers, ..tokens() };
        for set in &sets {
            for issuer in EVERYONE {
                let claims = json!({ "sub": "me", "iss": (!issuer.is_empty()).then_some(issuer) });
                let found = tokens.check(&signers[set.key].token(&claims), &keys, NOW);
                assert_eq!(
                    found.is_ok(),
                    set.vouches.contains(issuer),
                    "{issuer} {set:?} {found:?}"
                );
                if found.is_err() && !issuer.is_empty() {
                    assert!(why(found).contains("auth.jwt_"), "a refusal says what to set");
                }
            }
        }
    }
}

#[test]
fn issuer_can_be_configured_by_any_of_its_settings() {
    vouch(&[A], None, &[set(FILE, 0, &[A])]);
    vouch(&[], Some(A), &[set(FILE, 0, &[A])]);
    vouch(&[], Some("https://idp.test/realms/a/"), &[set(A_KEYS, 0, &[A])]);
    vouch(&[], None, &[set(FILE, 0, &[A]).with_configured_issuer(A)]);
    vouch(&[B], Some(A), &[set(FILE, 0, &[A, B])]);
}

#[test]
fn keys_verify_no_token_of_an_issuer_that_no_setting_names() {
    vouch(&[], None, &[set(A_KEYS, 0, &[]), set(FILE, 1, &[])]);
    vouch(&[], None, &[set(FILE, 0, &[]).of(A)]);
    // People sign in with one provider, and workers have tokens of another.
    for workers in [FILE, B_KEYS] {
        vouch(&[], Some(A), &[set(A_KEYS, 0, &[A]), set(workers, 1, &[A])]);
    }
}

#[test]
fn key_verifies_only_tokens_of_its_own_issuer() {
    vouch(&[A, B], None, &[set(A_KEYS, 0, &[A]), set(B_KEYS, 1, &[B])]);
    vouch(&[B], Some(A), &[set(A_KEYS, 0, &[A]), set(FILE, 1, &[A, B])]);
    vouch(&[], Some(A), &[set(A_KEYS, 0, &[A]), set(FILE, 1, &[B]).with_configured_issuer(B)]);
    vouch(&[A, B], None, &[set(FILE, 0, &[A]).of(A), set(FILE, 1, &[B]).of(B)]);
    // Two names of one provider.
    vouch(&[A, B], None, &[set(A_KEYS, 0, &[A, B])]);
    vouch(
        &[],
        None,
        &[
            set(FILE, 0, &[A, B]).with_configured_issuer(A),
            set(FILE, 0, &[A, B]).of(A).with_configured_issuer(B),
        ],
    );
}

#[test]
fn entra_tenants_are_accepted_only_if_configured() {
    const US: &[&str] = &[OURS, OURS_V1];
    const BOTH: &[&str] = &[OURS, OURS_V1, THEIRS];
    for address in [OURS_KEYS, FILE] {
        for issuer in [None, Some(OURS), Some(COMMON)] {
            let entra = |vouches| KeySetCase { issuer, ..set(address, 0, vouches) };
            vouch(&[], Some(OURS), &[entra(US)]);
            vouch(&[OURS_V1], None, &[entra(&[OURS_V1])]);
            vouch(&[THEIRS], Some(OURS), &[entra(BOTH)]);
        }
    }
    // Workers have tokens of a second tenant, which no setting names as an issuer.
    vouch(&[], Some(OURS), &[set(OURS_KEYS, 0, US), set(THEIRS_KEYS, 0, US).of(THEIRS)]);
    vouch(&[], Some(OURS), &[set(FILE, 0, US), set(FILE, 1, US)]);
}

#[test]
fn bad_signature_with_known_key_id_requests_key_refresh() {
    let token = Provider::new().token(&json!({ "sub": "me" }));
    assert!(tokens().check(&token, &Provider::new().keys(), NOW).unwrap_err().wants_new_keys());
}

#[test]
fn access_token_issued_to_web_ui_client_matches_client_id_audience() {
    let provider = Provider::new();
    let is_good = |audience: &str, issuer: &str, client: &str| {
        let tokens = Tokens {
            audiences: vec![audience.into()],
            issuers: Issuers::new(vec![B.into()], Some(A.into()), &[]),
            client: Some("page".into()),
            ..tokens()
        };
        let claims = json!({ "sub": "me", "iss": issuer, "aud": "account", "azp": client });
        tokens.check(&provider.token(&claims), &provider.keys(), NOW).is_ok()
    };
    for audience in ["page", "api"] {
        for issuer in [A, B] {
            for client in ["page", "api"] {
                let expected = (audience, issuer, client) == ("page", A, "page");
                assert_eq!(
                    is_good(audience, issuer, client),
                    expected,
                    "{audience} {issuer} {client}"
                );
            }
        }
    }
}

#[test]
fn id_token_must_match_nonce_client_and_issuer_of_sign_in() {
    let provider = Provider::new();
    let check = |change: &Value| {
        let mut claims = json!({
            "sub": "me", "iss": "https://idp.test", "aud": ["page"], "nonce": "n", "exp": NOW + 300.0,
        });
        claims.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let expected = IdentityClaims { issuer: "https://idp.test", client: "page", nonce: "n" };
        let both = vec![ISSUER.into(), "https://other.test".into()];
        let tokens = Tokens { issuers: Issuers::new(both, None, &[]), ..tokens() };
        let checked = expected.check(&provider.token(&claims), &tokens, &provider.keys(), NOW);
        checked.map_or_else(|error| error.to_string(), |()| String::new())
    };
    assert_eq!(check(&json!({ "azp": "page" })), "");
    for (change, reason) in [
        (json!({ "nonce": "m" }), "the token belongs to another sign-in (nonce)"),
        (json!({ "nonce": null }), "the token belongs to another sign-in (nonce)"),
        (json!({ "aud": "other" }), "the token is for another audience than openid.client_id"),
        (json!({ "azp": "other" }), "the token is for another client (azp)"),
        (
            json!({ "iss": "https://other.test" }),
            "the token is from another issuer than openid.issuer",
        ),
    ] {
        assert_eq!(check(&change), reason);
    }
    for (change, by) in [(json!({ "exp": NOW - 90.0 }), 90), (json!({ "nbf": NOW + 40.0 }), 40)] {
        let message = check(&change);
        assert!(
            message.contains(&format!(
                "the clocks of this server and of the provider differ by {by} s"
            )),
            "{message}"
        );
    }
}

#[test]
fn custom_claim_and_pattern_extract_permissions() {
    let provider = Provider::new();
    let pattern = "^temporal/(?P<namespace>[^/]+)/(?P<role>.+)$".parse().unwrap();
    let own = Tokens { claim: "groups".into(), pattern: Some(pattern), ..tokens() };
    let claims = json!({ "sub": "me", "groups": ["temporal/a/write", "a:admin", "temporal/b/x"] });
    let (caller, _) = own.check(&provider.token(&claims), &provider.keys(), NOW).unwrap();
    assert_eq!(caller.permissions.to_string(), "a:write");
    assert!(
        "(?P<namespace>.*)".parse::<PermissionPattern>().is_err()
            && "(".parse::<PermissionPattern>().is_err()
    );
}

#[test]
fn permissions_are_read_from_nested_string_and_url_named_claims() {
    let provider = Provider::new();
    let check = |claim: &str, claims: &Value| {
        let tokens = Tokens { claim: claim.into(), ..tokens() };
        let caller = tokens.check(&provider.token(claims), &provider.keys(), NOW).unwrap().0;
        (caller.permissions.to_string(), caller.why_none.unwrap_or_default())
    };
    for (claim, claims) in [
        ("permissions", json!({ "permissions": "a:read" })),
        ("scope", json!({ "scope": "openid profile a:read" })),
        ("ext.permissions", json!({ "ext": { "permissions": ["a:read"] } })),
        ("https://a.test/p", json!({ "https://a.test/p": ["a:read"] })),
        ("https://a.test/p.roles", json!({ "https://a.test/p": { "roles": "a:read" } })),
    ] {
        let mut claims = claims;
        claims["sub"] = "me".into();
        assert_eq!(check(claim, &claims), ("a:read".into(), String::new()), "{claim}");
    }
    for (permissions, why) in [
        (json!(null), "the token has no claim \"permissions\""),
        (json!({ "a": "read" }), "is neither a list nor a string"),
        (json!(["reader"]), "has no permission such as"),
    ] {
        let (found, message) =
            check("permissions", &json!({ "sub": "me", "permissions": permissions }));
        assert!(found.is_empty() && message.contains(why), "{message}");
    }
}

#[test]
fn key_set_with_byte_order_mark_is_accepted() {
    let provider = Provider::new();
    let document = format!("\u{feff}{}", json!({ "keys": [provider.key("one")] }));
    assert_eq!(Keys::default().add(0, document.as_bytes()), Ok(()));
}

#[test]
fn key_set_keeps_only_usable_signing_keys() {
    let provider = Provider::new();
    let add = |keys: &[Value]| {
        let mut found = Keys::default();
        found.add(0, json!({ "keys": keys }).to_string().as_bytes()).map(|()| found)
    };
    let with = |name: &str, value: &str| {
        let mut key = provider.key("one");
        key[name] = value.into();
        key
    };
    let secret = json!({ "kty": "oct", "k": "AAAA", "kid": "secret" });
    let found = add(&[provider.key("one"), secret.clone(), json!({ "kty": "new" })]).unwrap();
    assert_eq!(format!("{found:?}"), r#"{"one"}"#);
    for unusable in [with("use", "enc"), with("alg", "RS256"), with("crv", "P-521"), secret] {
        assert!(add(&[unusable]).is_err());
    }
    assert!(add(&[]).is_ok() && Keys::default().add(0, b"{}").is_err());
}
