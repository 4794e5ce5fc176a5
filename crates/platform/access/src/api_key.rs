//! API keys: `esk_ID_SECRET`. The server stores a hash of the whole key, and finds it by the ID.

use std::fmt::{self, Write};

use ring::digest::{SHA256, digest};

/// Prefix of every key, by which secret scanners find it.
const PREFIX: &str = "esk_";
/// Random bytes of an ID.
pub const ID_BYTES: usize = 8;
/// Random bytes of a secret. Nobody can guess it, so a plain hash is enough.
pub const SECRET_BYTES: usize = 32;
/// Shortest admin key, in bytes.
const ADMIN_KEY_BYTES_MIN: usize = 32;
/// Bytes of a key as text.
const LENGTH: usize = PREFIX.len() + 2 * ID_BYTES + 1 + 2 * SECRET_BYTES;

/// An API key with its secret.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKey(String);

impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ApiKey({})", self.id())
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string does not fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

impl ApiKey {
    /// A new key of random bytes.
    #[must_use]
    pub fn new(id: [u8; ID_BYTES], secret: &[u8; SECRET_BYTES]) -> Self {
        Self(format!("{PREFIX}{}_{}", hex(&id), hex(secret)))
    }

    /// True if a text looks like an API key, and not like a token.
    #[must_use]
    pub fn is_one(text: &str) -> bool {
        text.starts_with(PREFIX)
    }

    /// Parses a key.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        let is_hex = |part: &str| part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
        let is_one =
            text.len() == LENGTH && id.len() == 2 * ID_BYTES && is_hex(id) && is_hex(secret);
        is_one.then(|| Self(text.to_owned()))
    }

    /// The ID, which is not secret.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.0[PREFIX.len()..PREFIX.len() + 2 * ID_BYTES]
    }

    /// The whole key, for its owner.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The hash that the server stores.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        hash(&self.0)
    }
}

/// The hash of a secret that nobody can guess.
#[must_use]
pub fn hash(secret: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref());
    hash
}

/// An admin key that is too short, or more than one line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key needs {} characters or more, in one line", ADMIN_KEY_BYTES_MIN)]
pub struct InvalidAdminKey;

/// The hash of the admin key in the text of its file.
///
/// # Errors
/// If it is too short, or more than one line.
pub fn admin_key(text: &str) -> Result<[u8; 32], InvalidAdminKey> {
    let key = text.trim();
    if key.len() < ADMIN_KEY_BYTES_MIN || key.contains(char::is_whitespace) {
        return Err(InvalidAdminKey);
    }
    Ok(hash(key))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn api_key_round_trips_and_malformed_keys_are_rejected() {
        let key = ApiKey::new([0xab; ID_BYTES], &[7; SECRET_BYTES]);
        assert_eq!(key.reveal().len(), LENGTH);
        assert_eq!(key.id(), "abababababababab");
        assert_eq!(ApiKey::read(key.reveal()), Some(key.clone()));
        assert_eq!(format!("{key:?}"), "ApiKey(abababababababab)");
        let other = ApiKey::new([0xab; ID_BYTES], &[8; SECRET_BYTES]);
        assert_ne!(key.hash(), other.hash());
        let text = key.reveal();
        for bad in ["", "esk_", &text[..LENGTH - 1], &text.to_uppercase(), &text.replace('_', "-")]
        {
            assert_eq!(ApiKey::read(bad), None, "{bad}");
        }
        assert_eq!(ApiKey::read(&text.replacen("ab", "ä", 1)), None);
    }
}
