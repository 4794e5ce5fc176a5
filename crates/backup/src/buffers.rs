//! The size of the buffers with which a restore and a standby move rows.

use everspan_memory::budget;

/// Least and most bytes of a buffer.
const BYTES: (usize, usize) = (2 << 20, 32 << 20);
/// A buffer takes one part in this many of the budget. A standby has three, and copies of their rows.
const BUDGET_PARTS: usize = 64;

/// Bytes of one buffer. A command has no budget, and gets the most.
pub(crate) fn buffer_bytes() -> usize {
    (budget().limit() / BUDGET_PARTS).clamp(BYTES.0, BYTES.1)
}
