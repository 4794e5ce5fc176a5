//! Maps the stored order of rows to the orders of `ORDER BY`.
//!
//! In every order, a run has a position of 32 bytes that ascends along the list. So cursors, pages and merges work the
//! same way in all of them. Close times tie by start time, and start times by run ID.

use everspan_types::filter::ListOrder;

use crate::{
    Record,
    rows::{self, SORT, Sort},
};

/// An order in which rows can be read without sorting them.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ScanOrder {
    /// True if the earliest run comes first, among open runs and among closed ones.
    pub(crate) is_reversed: bool,
    is_open_last: bool,
}

impl ScanOrder {
    /// The scan for a list. By start time, it reads open runs first, and so misses none that closes meanwhile.
    pub(crate) fn of(order: ListOrder) -> Self {
        Self { is_reversed: order.is_ascending(), is_open_last: order.is_by_close() }
    }

    /// Converts SORT to a position in the scan, or back.
    pub(crate) fn convert(self, sort: Sort) -> Sort {
        let mut converted = if self.is_reversed { sort.map(|byte| !byte) } else { sort };
        // The first byte only tells open runs from closed ones.
        converted[0] = if self.is_open_last { !sort[0] } else { sort[0] };
        converted
    }
}

/// The position of a record in a list.
pub(crate) fn position(order: ListOrder, record: &Record) -> Sort {
    position_of(order, rows::sort(record))
}

/// The same, from SORT. A position by start time does not change when the run closes.
pub(crate) fn position_of(order: ListOrder, sort: Sort) -> Sort {
    if !order.is_by_start() {
        return ScanOrder::of(order).convert(sort);
    }
    let mut position = [0_u8; SORT];
    position[..SORT - 8].copy_from_slice(&sort[8..]);
    if order.is_ascending() { position.map(|byte| !byte) } else { position }
}

/// The start time at a position of a list by start time, in microseconds.
pub(crate) fn start_at(order: ListOrder, position: &Sort) -> i64 {
    let bits = u64::from_be_bytes(std::array::from_fn(|i| position[i]));
    i64::try_from(if order.is_ascending() { bits } else { !bits }).unwrap_or(i64::MAX)
}

/// The position right after another one.
pub(crate) fn next_position(mut sort: Sort) -> Option<Sort> {
    for byte in sort.iter_mut().rev() {
        let (next, wraps) = byte.overflowing_add(1);
        *byte = next;
        if !wraps {
            return Some(sort);
        }
    }
    None
}

/// The position right before another one.
pub(crate) fn previous_position(mut sort: Sort) -> Option<Sort> {
    for byte in sort.iter_mut().rev() {
        let (next, wraps) = byte.overflowing_sub(1);
        *byte = next;
        if !wraps {
            return Some(sort);
        }
    }
    None
}
