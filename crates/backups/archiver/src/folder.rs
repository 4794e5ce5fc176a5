//! The requests that a writer sends to a store.

use std::{fmt::Debug, ops::Range};

use async_trait::async_trait;
use bytes::Bytes;
use everspan_objects::{PlainFolder, StoreError};

use crate::memory::with_memory_accounting;

/// A folder of objects, with the methods of [`PlainFolder`]. Tests have one that fails and stops between requests.
#[async_trait]
#[allow(missing_docs, clippy::missing_errors_doc, reason = "as in `PlainFolder`")]
pub trait Folder: Debug + Send + Sync {
    async fn put(&self, name: &str, body: Bytes) -> Result<(), StoreError>;
    async fn create(&self, name: &str, body: Bytes) -> Result<(), StoreError>;
    async fn get(&self, name: &str) -> Result<Bytes, StoreError>;
    async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError>;
    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError>;
    async fn delete(&self, names: Vec<String>) -> Result<(), StoreError>;
}

#[async_trait]
impl Folder for PlainFolder {
    async fn put(&self, name: &str, body: Bytes) -> Result<(), StoreError> {
        self.put(name, body).await
    }

    async fn create(&self, name: &str, body: Bytes) -> Result<(), StoreError> {
        self.create(name, body).await
    }

    async fn get(&self, name: &str) -> Result<Bytes, StoreError> {
        self.get(name).await.map(with_memory_accounting)
    }

    async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        self.get_range(name, range).await.map(with_memory_accounting)
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        self.list(folder).await
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        self.delete(names).await
    }
}
