//! What buckets and directories have in common: stored bytes under names.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;

/// Whether a write may replace an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteMode {
    Overwrite,
    Create,
}

/// A failed request. No text has a secret.
#[derive(Debug)]
pub(crate) enum BackendError {
    /// The store is there, and the object is not.
    Missing,
    Exists,
    TooLarge,
    /// The store does not implement the request, such as a conditional write.
    Unsupported(String),
    Failed(String),
}

/// A bucket or a directory. Names are checked before they get here.
#[async_trait]
pub(crate) trait Backend: Send + Sync {
    async fn write(&self, name: &str, stored: Bytes, mode: WriteMode) -> Result<(), BackendError>;
    async fn read(&self, name: &str) -> Result<Bytes, BackendError>;
    /// A part that is not empty. It is shorter if the object ends before it.
    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError>;
    /// The last parts of the names directly in a folder, in any order.
    async fn list(&self, folder: &str) -> Result<Vec<String>, BackendError>;
    /// Missing objects are no error.
    async fn delete(&self, names: Vec<String>) -> Result<(), BackendError>;
}

/// Runs work that blocks, or that takes long, off the runtime's threads.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BackendError> {
    let stopped = |_| BackendError::Failed("the process is stopping".into());
    tokio::task::spawn_blocking(work).await.map_err(stopped)
}
