//! Says which index rows have random keys: those that begin with an ID or with the value of an attribute.
//!
//! All other rows begin with a time, with a run ID that ascends, or with one of a few values.

use std::ops::Range;

use everspan_types::NamespaceId;
use uuid::Uuid;

use crate::rows::{KEYWORD, NUMBER, PARENT_WORKFLOW_ID, ROOT_RUN_ID, WORKFLOW_ID, index_from};

/// Ascending ranges of tags. Parents may be old, so their run IDs count too. Stored segments rely on these tags: a
/// release may add some, but must not remove any.
const RANDOM_TAGS: [Range<u8>; 4] = [
    WORKFLOW_ID..WORKFLOW_ID + 1,
    KEYWORD..KEYWORD + 1,
    PARENT_WORKFLOW_ID..ROOT_RUN_ID + 1,
    NUMBER..NUMBER + 1,
];
const NAMESPACE_BYTES: usize = 16;

/// True if an index row has a random key. `key` begins at its namespace.
#[must_use]
pub fn is_random_key(key: &[u8]) -> bool {
    matches!(key.get(NAMESPACE_BYTES..), Some([b'i', tag, ..]) if RANDOM_TAGS.iter().any(|tags| tags.contains(tag)))
}

/// The range of random keys that contains `key`, or else the next one. All keys begin at their namespace.
#[must_use]
pub fn random_range_from(key: &[u8]) -> Option<Range<Vec<u8>>> {
    let range = |namespace: u128, tags: &Range<u8>| {
        let first = |tag| index_from(&[], NamespaceId(Uuid::from_u128(namespace)), tag, &[]);
        first(tags.start)..first(tags.end)
    };
    let namespace =
        u128::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0)));
    let rest = key.get(NAMESPACE_BYTES..).unwrap_or_default();
    match RANDOM_TAGS.iter().find(|tags| rest < &[b'i', tags.end][..]) {
        Some(tags) => Some(range(namespace, tags)),
        None => Some(range(namespace.checked_add(1)?, &RANDOM_TAGS[0])),
    }
}
