//! Names the rows of a shard whose keys are random, so that the database can write their changes together.
//!
//! Queues and wake-ups are not among them. They are read from their start, where deletions in segments would pile up.

use std::ops::Range;

use everspan_storage::RandomKeys;
use everspan_visibility::{is_random_key, random_range_from};

use super::keys::{CURRENT, EXTRA_INDEX, VALUE_INDEX, VISIBILITY};

/// The latest runs of workflow IDs, the index of requests, and the list indexes of IDs and attributes.
pub const RANDOM_KEYS: RandomKeys = RandomKeys { contains, range_from };

/// The first bytes of keys that are all random, and of keys of which some are. Each list ascends, and so do both.
const WHOLE_KINDS: [u8; 2] = [CURRENT, b'k'];
const INDEX_KINDS: [u8; 3] = [VISIBILITY[0], EXTRA_INDEX[0], VALUE_INDEX[0]];

fn contains(key: &[u8]) -> bool {
    key.split_first().is_some_and(|(kind, rest)| {
        WHOLE_KINDS.contains(kind) || (INDEX_KINDS.contains(kind) && is_random_key(rest))
    })
}

fn range_from(key: &[u8]) -> Option<Range<Vec<u8>>> {
    let (&first, rest) = key.split_first().unwrap_or((&0, &[]));
    if let Some(kind) = WHOLE_KINDS.into_iter().find(|kind| *kind >= first) {
        return Some(vec![kind]..vec![kind + 1]);
    }
    INDEX_KINDS.into_iter().filter(|kind| *kind >= first).find_map(|kind| {
        let range = random_range_from(if kind == first { rest } else { &[] })?;
        Some([&[kind], &range.start[..]].concat()..[&[kind], &range.end[..]].concat())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys around every boundary of a range, in ascending order.
    fn boundary_keys() -> Vec<Vec<u8>> {
        let mut keys = vec![Vec::new()];
        for kind in *b"bcdhklrvwxyz" {
            keys.extend([vec![kind], vec![kind, 7]]);
            for namespace in [[0; 16], [7; 16], [0xff; 16]] {
                let start = [&[kind][..], &namespace].concat();
                let tagged = (0..14).flat_map(|tag| [vec![b'i', tag], vec![b'i', tag, 0xff]]);
                let ends = tagged.chain([vec![], vec![b'a'], vec![b'i'], vec![b'p', 1]]);
                keys.extend(ends.map(|end| [&start[..], &end].concat()));
            }
        }
        keys.sort_unstable();
        keys
    }

    #[test]
    fn ranges_contain_exactly_the_random_keys_and_skip_none() {
        let keys = boundary_keys();
        for (at, key) in keys.iter().enumerate() {
            let range = range_from(key);
            let is_in_range = range.as_ref().is_some_and(|range| range.contains(key));
            assert_eq!(is_in_range, contains(key), "{key:?}");
            assert!(range.as_ref().is_none_or(|range| range.end > *key), "{key:?}");
            if let Some(next) = keys[at..].iter().find(|later| contains(later)) {
                assert!(range.is_some_and(|range| range.start <= *next), "{key:?} skips {next:?}");
            }
        }
    }
}
