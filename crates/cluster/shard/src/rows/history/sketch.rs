//! Estimates how much of an earlier history row a new one repeats, without decompressing the earlier one.
//!
//! A *fingerprint* is the hash of about 56 bytes. Only the content decides which positions have one, so repeated text
//! has the same fingerprints wherever it has moved. A *sketch* is a small, evenly spaced sample of a row's fingerprints.
//! Sketches are stored, so a change of the hash would make them useless, although every row would stay readable.

/// One position in `2^DENSITY_BITS` has a fingerprint.
const DENSITY_BITS: u32 = 7;
/// Least distance between two fingerprints, in bytes. It bounds their number for any content.
const DISTANCE_MIN: usize = 16;
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
/// A sketch has one fingerprint for this many bytes of its row, but no fewer or more than the following.
const BYTES_PER_SAMPLE: usize = 2 << 10;
const SAMPLES_MIN: usize = 8;
const SAMPLES_MAX: usize = 64;

/// All fingerprints of a row.
pub(super) struct Fingerprints {
    sorted: Vec<u32>,
    pub(super) sketch: Vec<u32>,
}

impl Fingerprints {
    pub(super) fn of(row: &[u8]) -> Self {
        let (mut all, mut window, mut next) = (Vec::new(), 0_u64, 0);
        for (at, byte) in row.iter().enumerate() {
            window = (window << 1).wrapping_add(u64::from(*byte));
            let hash = window.wrapping_mul(MULTIPLIER);
            if hash >> (u64::BITS - DENSITY_BITS) == 1 && at >= next {
                all.extend(u32::try_from(hash >> 24 & u64::from(u32::MAX)));
                next = at + DISTANCE_MIN;
            }
        }
        let count = (row.len() / BYTES_PER_SAMPLE).clamp(SAMPLES_MIN, SAMPLES_MAX).min(all.len());
        let sketch = (0..count).map(|n| all[all.len() * (2 * n + 1) / (2 * count)]).collect();
        all.sort_unstable();
        Self { sorted: all, sketch }
    }

    /// Estimates how many bytes of another row, which has this sketch and length, occur in this one.
    pub(super) fn shared_bytes(&self, sketch: &[u32], len: usize) -> usize {
        let found = sketch.iter().filter(|sample| self.sorted.binary_search(sample).is_ok());
        found.count() * len / sketch.len().max(1)
    }
}
