//! Gives `ResetActivity` a request ID.
//!
//! The API has no field for it, so it is appended to the request's `identity`, which no event or row records.

const SEPARATOR: &str = " everspan-request:";

/// Builds the `identity` of a `ResetActivity` request that is deduplicated by `request_id`.
#[must_use]
pub fn identity(caller: &str, request_id: &str) -> String {
    format!("{caller}{SEPARATOR}{request_id}")
}

/// Extracts the request ID that was appended to the `identity` of a `ResetActivity` request. Empty if there is none.
pub(crate) fn request_id(identity: &str) -> &str {
    identity.split_once(SEPARATOR).map_or("", |(_, id)| id)
}
