//! The index of start times.
//!
//! Lists have open runs by their start, but closed runs by their close. So each closed run has an index row under the
//! class of its duration. The runs of one class that started in a span closed in a span that is hardly longer. A search
//! merges these spans of all classes, and still reads in the order of lists.

use everspan_types::{NamespaceId, Result};

use crate::{
    Rows,
    plan::{NEVER, Span, Window},
    rows::{self, DURATION},
};

/// Durations below two to this power, in microseconds, share class 0. That is about a second.
const SHORT_BITS: u32 = 20;
/// Bits after the highest one that tell classes apart. The durations of a class differ by an eighth at most.
const FINE_BITS: u32 = 3;

/// The class of a duration in microseconds. The last one has all durations from about 130 years on.
pub(crate) fn class_of(duration: i64) -> u8 {
    let Some(bits) = duration.checked_ilog2().filter(|bits| *bits >= SHORT_BITS) else { return 0 };
    let fine = (duration >> (bits - FINE_BITS)) - (1 << FINE_BITS);
    u8::try_from(1 + (i64::from(bits - SHORT_BITS) << FINE_BITS) + fine).unwrap_or(u8::MAX)
}

/// The shortest duration of a class.
fn shortest(class: u8) -> i64 {
    let Some(n) = class.checked_sub(1) else { return 0 };
    let (bits, fine) = (SHORT_BITS + u32::from(n >> FINE_BITS), i64::from(n) % (1 << FINE_BITS));
    ((1 << FINE_BITS) + fine) << (bits - FINE_BITS)
}

/// The part of `within` that has the runs of a class which started in a span.
pub(crate) fn window(class: u8, started: Span, within: Window) -> Window {
    let latest = match class.checked_add(1) {
        Some(next) => started.1.saturating_add(shortest(next) - 1),
        None => i64::MAX,
    };
    let closed = Span(started.0.saturating_add(shortest(class)), latest);
    Window { open: NEVER, closed: closed.and(within.closed) }
}

/// The classes in which a namespace has runs, ascending.
pub(crate) fn classes(rows: &dyn Rows, prefix: &[u8], namespace: NamespaceId) -> Result<Vec<u8>> {
    let start = rows::index_from(prefix, namespace, DURATION, &[]);
    let end = rows::index_from(prefix, namespace, DURATION + 1, &[]);
    let (mut classes, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next
        && let Some((key, _)) = rows.scan(&[&start[..], &[from]].concat(), &end, 1)?.pop()
        && let Some(class) = key.get(start.len())
    {
        classes.push(*class);
        next = class.checked_add(1);
    }
    Ok(classes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_have_no_gaps() {
        for class in 1..=u8::MAX {
            assert_eq!(class_of(shortest(class)), class);
            assert_eq!(class_of(shortest(class) - 1), class - 1);
        }
        assert_eq!((class_of(0), class_of(i64::MAX)), (0, u8::MAX));
    }
}
