//! All tests of this folder in one program, which is linked once.

#![allow(clippy::unwrap_used)]

mod evaluator;
mod filters;
mod golden;
mod groups;
mod literals;
mod merge;
mod now;
mod planner;
mod reads;
mod sorted;
mod table;
mod totals;
