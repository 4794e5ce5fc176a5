//! Stores of objects: buckets and directories.
//!
//! What lives here: URLs and keys of stores, and the compression, checksums and encryption of objects. What may not:
//! what objects mean.

mod error;
mod store;

pub use error::StoreError;
pub use store::{ObjectStore, StoreOptions};
