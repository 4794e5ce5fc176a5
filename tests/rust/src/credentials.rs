//! Checks credentials from unknown clients: tokens, key sets, API keys and certificates.

use std::sync::LazyLock;

use everspan_access::{
    AccessError, CertificateSubject, Grant, Issuers, Keys, Tokens, api_key::ApiKey,
};
use everspan_types::rpc::Needs;

/// A key set with a key of each kind.
pub const KEY_SET: &str = r#"{"keys":[
{"kty":"EC","crv":"P-256","kid":"a","x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU","y":"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"},
{"kty":"RSA","kid":"b","e":"AQAB","n":"0vx7agoebGcQSuuPiLJXZptN9nndrQmbXEps2aiAFbWhM78LhWx4cbbfAAtVT86zwu1RK7aPFFxuhDR1L6tSoc_BJECPebWKRXjBZCiFV4n3oknjhMstn64tZ_2W-5JsGY4Hc5n9yBXArwl93lqt7_RN5w6Cf0h4QyQ5v-65YGjQR0_FDW2QvzqY368QQMicAtaSqzs8KJZgnYb9c7d0zgdAZHzu6qMQvRL5hajrn1n91CbOpbISD08qNLyrdkt-bFTWhAI4vMQFh6WeZu0fM4lFd2NcRwr3XPksINHaQ-G_xBniIqbw0Ls1jF44-csFCur-kEgU8awapJzKnqDKgw"}
]}"#;
/// A token that names one of these keys, with an invalid signature.
pub const TOKEN: &str = "eyJhbGciOiJFUzI1NiIsImtpZCI6ImEifQ.eyJzdWIiOiJtZSIsInBlcm1pc3Npb25zIjpbInN5c3RlbTphZG1pbiJdfQ.AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
/// A valid grant, as text.
pub const GRANT: &str = "/O=Acme/CN=worker -> payments:worker system:read";

fn tokens() -> Tokens {
    let claim = "permissions".to_owned();
    Tokens {
        claim,
        audiences: Vec::new(),
        issuers: Issuers::new(Vec::new(), None, &[]),
        client: None,
        pattern: None,
    }
}

/// Checks that any credentials are refused with a reason, and grant nothing.
///
/// # Panics
/// If they are accepted.
pub fn credentials(raw: &[u8]) {
    static KEYS: LazyLock<Keys> = LazyLock::new(|| {
        let mut keys = Keys::default();
        assert_eq!(keys.add(0, KEY_SET.as_bytes()), Ok(()));
        keys
    });
    let text = String::from_utf8_lossy(raw);
    let found = tokens().check(&text, &KEYS, 1.0);
    assert!(
        matches!(
            found,
            Err(AccessError::Bad(_) | AccessError::UnknownKey | AccessError::WrongKey(_))
        ),
        "{found:?}"
    );
    if let Some(key) = ApiKey::read(&text) {
        assert_eq!(key.reveal(), text);
        assert!(!format!("{key:?}").contains(key.reveal()));
    }
    let mut keys = Keys::default();
    if keys.add(0, raw).is_ok() {
        let found = tokens().check(TOKEN, &keys, 1.0);
        assert!(found.is_err(), "{found:?}");
    }
    if let Ok(grant) = text.parse::<Grant>() {
        assert_eq!(grant.to_string().parse(), Ok(grant));
    }
    if let Ok(subject) = CertificateSubject::of(raw) {
        assert!(!subject.caller(&[]).may(Needs::Read, None));
    }
}
