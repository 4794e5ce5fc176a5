//! All tests of this folder in one program, which is linked once.

mod common;
mod divergence;
mod golden;
mod keeping;
mod node;
mod overlap;
mod replicas;
mod retention;
mod runner;
mod scrub;
