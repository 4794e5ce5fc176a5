//! Formats and parses parts of schedules. Nothing here does I/O.

pub(crate) mod day;
pub(crate) mod overlap;
pub(crate) mod spans;
