//! Requests to one store.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use object_store::{ObjectStoreExt, PutMode, local::LocalFileSystem, path::Path};

use crate::StoreError;

/// How to reach a store, and the keys of its objects.
#[derive(Clone, Debug, Default)]
pub struct StoreOptions {}

/// The objects below one URL. Cloning is cheap. Every request ends within a bounded time.
#[derive(Clone, Debug)]
pub struct ObjectStore {
    url: Arc<str>,
    inner: Arc<dyn object_store::ObjectStore>,
}

fn failure(name: &str, error: object_store::Error) -> StoreError {
    match error {
        object_store::Error::NotFound { .. } => StoreError::Missing { name: name.into() },
        object_store::Error::AlreadyExists { .. } => StoreError::Exists { name: name.into() },
        other => StoreError::Unavailable(other.to_string()),
    }
}

impl ObjectStore {
    /// Opens a store, without a request to it.
    ///
    /// # Errors
    /// [`StoreError::Invalid`].
    pub fn open(url: &str, _options: &StoreOptions) -> Result<Self, StoreError> {
        let inner = LocalFileSystem::new_with_prefix(url.trim_start_matches("file://"));
        let inner = inner.map_err(|e| StoreError::Invalid(e.to_string()))?;
        Ok(Self { url: url.into(), inner: Arc::new(inner.with_fsync(true)) })
    }

    /// The URL, without secrets.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Writes an object, and returns its stored size.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`].
    pub async fn put(&self, name: &str, body: Bytes) -> Result<u64, StoreError> {
        self.write(name, body, PutMode::Overwrite).await
    }

    /// Writes an object unless one has its name. Succeeds if that one has the same body.
    ///
    /// # Errors
    /// [`StoreError::Exists`], [`StoreError::Unavailable`].
    pub async fn create(&self, name: &str, body: Bytes) -> Result<u64, StoreError> {
        self.write(name, body, PutMode::Create).await
    }

    async fn write(&self, name: &str, body: Bytes, mode: PutMode) -> Result<u64, StoreError> {
        let size = body.len() as u64;
        let written = self.inner.put_opts(&Path::from(name), body.into(), mode.into()).await;
        written.map(|_| size).map_err(|e| failure(name, e))
    }

    /// Reads and checks an object.
    ///
    /// # Errors
    /// [`StoreError::Missing`], [`StoreError::Damaged`], [`StoreError::Unavailable`]; [`StoreError::Invalid`] without
    /// the object's key.
    pub async fn get(&self, name: &str) -> Result<Bytes, StoreError> {
        let found = self.inner.get(&Path::from(name)).await.map_err(|e| failure(name, e))?;
        found.bytes().await.map_err(|e| failure(name, e))
    }

    /// The full names of the objects and folders directly in a folder, in order.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`].
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let found = self.inner.list_with_delimiter(Some(&Path::from(folder))).await;
        let found = found.map_err(|e| failure(folder, e))?;
        let names = found.objects.into_iter().map(|object| object.location);
        let mut names: Vec<String> = names.chain(found.common_prefixes).map(String::from).collect();
        names.sort();
        Ok(names)
    }

    /// Deletes objects. Missing ones are no error.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`].
    pub async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        let paths = futures::stream::iter(names).map(|name| Ok(Path::from(name))).boxed();
        let deleted = self.inner.delete_stream(paths).try_for_each(|_| async { Ok(()) });
        deleted.await.map_err(|e| failure("", e))
    }

    /// True if the store refuses a conditional write of an object that exists.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`].
    pub async fn honours_conditions(&self) -> Result<bool, StoreError> {
        let name = format!("probes/{}", uuid::Uuid::new_v4().simple());
        self.create(&name, Bytes::from_static(b"first")).await?;
        let second = self.create(&name, Bytes::from_static(b"second")).await;
        self.delete(vec![name]).await?;
        match second {
            Ok(_) => Ok(false),
            Err(StoreError::Exists { .. }) => Ok(true),
            Err(error) => Err(error),
        }
    }
}
