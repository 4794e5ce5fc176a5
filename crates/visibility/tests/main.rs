//! All tests of this folder in one program, which is linked once.

#![allow(clippy::unwrap_used)]

mod evaluator;
mod filters;
mod golden;
mod literals;
mod merge;
mod planner;
mod sums;
mod table;
