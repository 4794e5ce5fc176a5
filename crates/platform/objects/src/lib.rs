//! Object storage in buckets and directories.
//!
//! What lives here: URLs and keys of stores, and the compression, checksums and encryption of objects. What may not:
//! what objects mean.
//!
//! A request ends after 5 seconds without progress, and is retried once. After a 429 or 503, it is retried for 5
//! seconds. Checksums are sent once a bucket requires them, as with Object Lock. Without `s3:ListBucket`, S3 reports a
//! missing object as access denied.

mod backend;
mod bucket;
mod clouds;
mod directory;
mod envelope;
mod error;
mod external_account;
mod keys;
mod location;
mod options;
mod plain;
mod secret_file;
mod store;
mod transport;

pub use envelope::OBJECT_BYTES_MAX;
pub use error::StoreError;
pub use keys::new_key_line;
pub use location::StoreLocation;
pub use options::{CloudVariables, StoreOptions};
pub use plain::PlainFolder;
pub use store::ObjectStore;
