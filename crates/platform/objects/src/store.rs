//! Requests to one store.

use std::{
    fmt,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;

use crate::{
    StoreError, StoreLocation, StoreOptions,
    backend::{Backend, BackendError, WriteMode, run_blocking},
    bucket::BucketBackend,
    directory::Directory,
    envelope::{seal, unseal},
    keys,
    location::{Medium, is_part_of_prefix},
};

/// Longest name of an object. S3 allows 1,024 bytes with the prefix.
const NAME_BYTES_MAX: usize = 512;

/// The objects below one URL. Cloning is cheap. Every request ends within a bounded time.
///
/// A name has letters, digits, `.`, `-`, `_`, `=` and `+` between slashes, and no part of it begins with a dot. Any
/// other is [`StoreError::Invalid`]. A missing bucket or directory is [`StoreError::Unavailable`], never an empty
/// store.
#[derive(Clone)]
pub struct ObjectStore(Arc<OpenStore>);

struct OpenStore {
    location: StoreLocation,
    backend: Box<dyn Backend>,
    /// Read for each object, so that new keys count at once.
    key_file: Option<PathBuf>,
    allows_unencrypted: bool,
    /// True once a probe has passed. Callers then rely on conditions, so `create` never writes without one.
    has_passed_probe: AtomicBool,
}

impl fmt::Debug for ObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ObjectStore").field(&self.url()).finish()
    }
}

fn is_name_part(part: &str) -> bool {
    is_part_of_prefix(part) && !part.starts_with('.')
}

pub(crate) fn check_name(name: &str) -> Result<(), StoreError> {
    if name.len() <= NAME_BYTES_MAX && name.split('/').all(is_name_part) {
        return Ok(());
    }
    Err(StoreError::Invalid(format!("{name:?} is not the name of an object")))
}

impl ObjectStore {
    /// Opens a store, without a request to it. It checks the files that the options name.
    ///
    /// # Errors
    /// [`StoreError::Invalid`].
    pub fn open(url: &str, options: &StoreOptions) -> Result<Self, StoreError> {
        let location = StoreLocation::parse(url)?;
        keys::read(options.key_file.as_deref())?;
        let backend: Box<dyn Backend> = match location.medium.clone() {
            Medium::Directory(path) => Box::new(Directory::new(path, options.creates_directory)),
            Medium::Bucket(bucket) => Box::new(BucketBackend::new(bucket, options)?),
        };
        Ok(Self(Arc::new(OpenStore {
            location,
            backend,
            key_file: options.key_file.clone(),
            allows_unencrypted: options.allows_unencrypted,
            has_passed_probe: false.into(),
        })))
    }

    /// The URL, without secrets.
    #[must_use]
    pub fn url(&self) -> &str {
        self.0.location.as_str()
    }

    /// Writes an object, and returns its stored size.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`]; [`StoreError::Invalid`] for a body above [`crate::OBJECT_BYTES_MAX`].
    pub async fn put(&self, name: &str, body: Bytes) -> Result<u64, StoreError> {
        let stored = self.seal(name, body).await?;
        self.overwrite(name, stored).await
    }

    /// Writes an object unless one has its name. Succeeds if that one has the same body. A store without
    /// [conditions](Self::honours_conditions) may replace the object.
    ///
    /// # Errors
    /// [`StoreError::Exists`], and those of [`Self::put`].
    pub async fn create(&self, name: &str, body: Bytes) -> Result<u64, StoreError> {
        let stored = self.seal(name, body.clone()).await?;
        let size = stored.len() as u64;
        let Some(found) = self.write_new(name, stored).await? else { return Ok(size) };
        let (size, own_name) = (found.len() as u64, name.to_owned());
        let is_same = self.with_keys(name, move |keys, allows_unencrypted| {
            Ok(unseal(&own_name, &found, keys, allows_unencrypted).is_ok_and(|found| found == body))
        });
        if is_same.await? { Ok(size) } else { Err(StoreError::Exists { name: name.into() }) }
    }

    /// Writes stored bytes unless an object has the name. Returns that object's stored bytes then.
    pub(crate) async fn write_new(
        &self,
        name: &str,
        stored: Bytes,
    ) -> Result<Option<Bytes>, StoreError> {
        let backend = &self.0.backend;
        let found = match backend.write(name, stored.clone(), WriteMode::Create).await {
            Ok(()) => return Ok(None),
            Err(BackendError::Exists) => match backend.read(name).await {
                Err(BackendError::Missing) => {
                    Err(BackendError::Failed("the object exists, but cannot be read yet".into()))
                }
                found => found,
            },
            Err(BackendError::Unsupported(_))
                if !self.0.has_passed_probe.load(Ordering::Relaxed) =>
            {
                match backend.read(name).await {
                    Err(BackendError::Missing) => {
                        return self.overwrite(name, stored).await.map(|_| None);
                    }
                    found => found,
                }
            }
            Err(error) => Err(error),
        };
        found.map(Some).map_err(|error| self.failure("write", name, error))
    }

    pub(crate) fn backend(&self) -> &dyn Backend {
        self.0.backend.as_ref()
    }

    /// Reads and checks an object.
    ///
    /// # Errors
    /// [`StoreError::Missing`], [`StoreError::Damaged`], [`StoreError::Unavailable`]; [`StoreError::Invalid`] without
    /// the object's key.
    pub async fn get(&self, name: &str) -> Result<Bytes, StoreError> {
        check_name(name)?;
        let stored = self.0.backend.read(name).await.map_err(|e| self.failure("read", name, e))?;
        let own_name = name.to_owned();
        self.with_keys(name, move |keys, allows| unseal(&own_name, &stored, keys, allows)).await
    }

    /// Like [`Self::get`], but None if the first key encrypts the object.
    ///
    /// # Errors
    /// Those of [`Self::get`].
    pub async fn get_unless_under_first_key(
        &self,
        name: &str,
    ) -> Result<Option<Bytes>, StoreError> {
        check_name(name)?;
        let stored = self.0.backend.read(name).await.map_err(|e| self.failure("read", name, e))?;
        let own_name = name.to_owned();
        self.with_keys(name, move |keys, allows| {
            match unseal(&own_name, &stored, keys.get(..1).unwrap_or_default(), false) {
                Ok(_) => Ok(None),
                Err(_) => unseal(&own_name, &stored, keys, allows).map(Some),
            }
        })
        .await
    }

    /// The full names of the objects and folders directly in a folder, in order. Some stores name empty folders too.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`].
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let folder = folder.trim_end_matches('/');
        let prefix = if folder.is_empty() {
            String::new()
        } else {
            check_name(folder)?;
            format!("{folder}/")
        };
        let parts = self.0.backend.list(folder).await;
        let parts = parts.map_err(|error| self.failure("list", &format!("{folder}/"), error))?;
        let parts = parts.iter().filter(|part| is_name_part(part));
        let mut names: Vec<String> = parts.map(|part| format!("{prefix}{part}")).collect();
        names.sort();
        names.dedup();
        Ok(names)
    }

    /// Deletes objects. Missing ones are no error.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`].
    pub async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        names.iter().try_for_each(|name| check_name(name))?;
        self.0.backend.delete(names).await.map_err(|error| self.failure("delete", "objects", error))
    }

    /// True if the store refuses a conditional write of an object that exists, and takes one of a new object. A store
    /// passes in two round trips, and is not asked again.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`].
    pub async fn honours_conditions(&self) -> Result<bool, StoreError> {
        if self.0.has_passed_probe.load(Ordering::Relaxed) {
            return Ok(true);
        }
        let name = format!("probes/{}", uuid::Uuid::new_v4().simple());
        let stored = self.seal(&name, Bytes::new()).await?;
        let write = || self.0.backend.write(&name, stored.clone(), WriteMode::Create);
        let second = match futures::join!(write(), write()) {
            // Writes that overlapped prove nothing about an object that exists.
            (Ok(()), Ok(())) => write().await,
            // Both find the object if an attempt lost its reply.
            (Ok(()), second)
            | (second, Ok(()) | Err(BackendError::Exists))
            | (Err(BackendError::Exists), second) => second,
            (Err(BackendError::Unsupported(_)), _) => return Ok(false),
            (Err(error), _) => return Err(self.failure("write", &name, error)),
        };
        // A probe that stays behind is a few bytes, and does not change the result.
        let _ = self.0.backend.delete(vec![name.clone()]).await;
        match second {
            Ok(()) | Err(BackendError::Unsupported(_)) => Ok(false),
            Err(BackendError::Exists) => {
                self.0.has_passed_probe.store(true, Ordering::Relaxed);
                Ok(true)
            }
            Err(error) => Err(self.failure("write", &name, error)),
        }
    }

    pub(crate) async fn overwrite(&self, name: &str, stored: Bytes) -> Result<u64, StoreError> {
        let size = stored.len() as u64;
        let written = self.0.backend.write(name, stored, WriteMode::Overwrite).await;
        written.map(|()| size).map_err(|error| self.failure("write", name, error))
    }

    async fn seal(&self, name: &str, body: Bytes) -> Result<Bytes, StoreError> {
        check_name(name)?;
        let own_name = name.to_owned();
        self.with_keys(name, move |keys, _| seal(&own_name, &body, keys.first())).await
    }

    /// The IDs of the keys that the key file has now.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] if the file cannot be read.
    pub async fn key_ids(&self) -> Result<Vec<String>, StoreError> {
        self.with_keys("the key file", |keys, _| {
            Ok(keys.iter().map(|k| k.id.to_string()).collect())
        })
        .await
    }

    /// Runs `work` off the runtime's threads, with the present keys and `allows_unencrypted`.
    async fn with_keys<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&[keys::MasterKey], bool) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = self.0.clone();
        let run = move || work(&keys::read(store.key_file.as_deref())?, store.allows_unencrypted);
        run_blocking(run).await.map_err(|error| self.failure("process", name, error))?
    }

    pub(crate) fn failure(&self, verb: &str, name: &str, error: BackendError) -> StoreError {
        let name = name.to_owned();
        match error {
            BackendError::Missing => StoreError::Missing { name },
            BackendError::Exists => StoreError::Exists { name },
            BackendError::TooLarge => {
                StoreError::Damaged { name, reason: "it is too large".into() }
            }
            BackendError::Unsupported(reason) | BackendError::Failed(reason) => {
                StoreError::Unavailable(format!("cannot {verb} {name} in {}: {reason}", self.url()))
            }
        }
    }
}
