//! Gives `ResetActivity` a request ID.
//!
//! The API has no field for it, so the identity carries it, which no event or row records. Nodes of earlier releases
//! ignore it.

const SEPARATOR: &str = " everspan-request:";

/// Builds the `identity` of a `ResetActivity` request that is deduplicated by `request_id`.
#[must_use]
pub fn identity(caller: &str, request_id: &str) -> String {
    format!("{caller}{SEPARATOR}{request_id}")
}

/// The request ID in an identity; empty if it has none.
pub(crate) fn request_id(identity: &str) -> &str {
    identity.split_once(SEPARATOR).map_or("", |(_, id)| id)
}
