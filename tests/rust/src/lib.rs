//! Tests that need several crates or the checkout itself.
//!
//! What lives here: `tests/tidy.rs` and `tests/names.rs` check the project's rules for code and documents.
//! [`fuzz`], [`credentials`] and [`strangers`] check that any input is handled; `tests/fuzz.rs` and the
//! targets in `fuzz/` call them. [`clients`] has valid messages for them to damage. `tests/calls.rs` checks
//! what clients' libraries hide of a gRPC call. [`node`] starts the node for both. What may not: tests of a
//! single crate, which belong in that crate.

pub mod clients;
pub mod credentials;
pub mod fuzz;
pub mod fuzz_text;
pub mod layout;
pub mod node;
pub mod strangers;
