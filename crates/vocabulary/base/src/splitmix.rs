//! `SplitMix64` by Steele, Lea and Flood: numbers that look random and follow from a seed. Not for secrets.
//!
//! The numbers must never change. Run IDs, the owners of task queues and the workflows of a ramp follow from them,
//! and nodes of different releases have to agree on these.

/// The step of the generator's state: 2^64 divided by the golden ratio. Multiplying by it spreads small numbers.
pub const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// The mixing function: each bit of the result depends on all bits of `x`.
#[inline]
#[must_use]
pub const fn mix(x: u64) -> u64 {
    let x = scramble(x);
    x ^ (x >> 31)
}

/// [`mix`] without its last step, which changes the lower 33 bits.
#[inline]
pub const fn scramble(x: u64) -> u64 {
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb)
}

/// Advances a generator's state, and returns its next number. Any seed may be the first state.
#[inline]
pub const fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(GAMMA);
    mix(*state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splitmix_matches_reference_implementation() {
        let mut state = 1_234_567;
        let expected = [
            6_457_827_717_110_365_317,
            3_203_168_211_198_807_973,
            9_817_491_932_198_370_423,
            4_593_380_528_125_082_431,
            16_408_922_859_458_223_821,
        ];
        assert_eq!(expected.map(|_| next(&mut state)), expected);
        assert_eq!(mix(GAMMA), 0xe220_a839_7b1d_cdaf);
    }
}
