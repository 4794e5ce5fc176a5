//! A stable hash that serves as the source of randomness. It must not change with a release, or a seed would give other
//! faults.

use everspan_base::splitmix;

/// FNV-1a with 64 bits.
const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0100_0000_01b3;

/// A number from 0 to `below` - 1 that depends only on `seed`, `parts` and `count`.
pub(crate) fn draw(seed: u64, parts: &[&str], count: u32, below: u64) -> u64 {
    let mut hash = OFFSET;
    let mut add = |bytes: &[u8]| {
        for byte in bytes {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(PRIME);
        }
    };
    add(&seed.to_le_bytes());
    for part in parts {
        add(part.as_bytes());
        // No part contains this byte, so parts cannot run into each other.
        add(&[0xff]);
    }
    add(&count.to_le_bytes());
    // Mixing spreads the last bytes over all bits.
    splitmix::mix(hash) % below.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_draws_for_a_seed_are_stable_across_releases() {
        let draws: Vec<u64> =
            (0..8).map(|n| draw(7, &["order-1", "lost-answer"], n, 100)).collect();
        assert_eq!(draws, [66, 47, 63, 59, 19, 23, 33, 36]);
    }

    #[test]
    fn random_draws_are_uniformly_distributed() {
        let mut hits = [0_u32; 10];
        for n in 0..10_000 {
            hits[draw(1, &["w", "x"], n, 10) as usize] += 1;
        }
        assert!(hits.iter().all(|hits| (850..1_150).contains(hits)), "{hits:?}");
        assert_ne!(draw(1, &["ab", "c"], 0, u64::MAX), draw(1, &["a", "bc"], 0, u64::MAX));
    }
}
