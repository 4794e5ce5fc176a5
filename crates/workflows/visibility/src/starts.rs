//! The index of start times.
//!
//! Lists have open runs by their start, but closed runs by their close. So each closed run has an index row under the
//! class of its duration. Within one class, a range of start times maps to a range of close times that is only slightly
//! wider. A search merges these ranges of all classes, and still reads in the order of lists.

/// Durations below two to this power, in microseconds, share class 0. That is about a second.
const SHORT_BITS: u32 = 20;
/// Bits after the highest one that distinguish classes. The durations of a class differ by an eighth at most.
const FINE_BITS: u32 = 3;

/// The class of a duration in microseconds. The last one has all durations from about 130 years on.
pub(crate) fn class_of(duration: i64) -> u8 {
    let Some(bits) = duration.checked_ilog2().filter(|bits| *bits >= SHORT_BITS) else { return 0 };
    let fine = (duration >> (bits - FINE_BITS)) - (1 << FINE_BITS);
    u8::try_from(1 + (i64::from(bits - SHORT_BITS) << FINE_BITS) + fine).unwrap_or(u8::MAX)
}

/// The shortest duration of a class.
pub(crate) fn shortest(class: u8) -> i64 {
    let Some(n) = class.checked_sub(1) else { return 0 };
    let (bits, fine) = (SHORT_BITS + u32::from(n >> FINE_BITS), i64::from(n) % (1 << FINE_BITS));
    ((1 << FINE_BITS) + fine) << (bits - FINE_BITS)
}

/// The longest duration of a class.
pub(crate) fn longest(class: u8) -> i64 {
    class.checked_add(1).map_or(i64::MAX, |next| shortest(next) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_duration_buckets_cover_all_durations_without_gaps() {
        for class in 1..=u8::MAX {
            assert_eq!(class_of(shortest(class)), class);
            assert_eq!(class_of(shortest(class) - 1), class - 1);
        }
        assert_eq!((class_of(0), class_of(i64::MAX)), (0, u8::MAX));
    }
}
