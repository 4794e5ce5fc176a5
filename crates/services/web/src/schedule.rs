//! Schedules as people read and write them. All of it is pure.

pub(crate) mod day;
pub(crate) mod overlap;
pub(crate) mod spans;
