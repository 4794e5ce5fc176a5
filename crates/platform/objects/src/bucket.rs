//! A store in a cloud's bucket.

use std::{
    error::Error,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use async_trait::async_trait;
use bytes::Bytes;
use everspan_outbound::{Error as SendError, ServiceClient};
use futures::StreamExt;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, path::Path};
use parking_lot::Mutex;

use crate::{
    CloudVariables, StoreError, StoreOptions,
    backend::{Backend, BackendError, WriteMode, run_blocking},
    clouds::Connection,
    location::{Bucket, Cloud},
    transport::{Refusal, Transport},
};

/// Most characters of a store's own words in a message.
const REASON_CHARS_MAX: usize = 400;

/// The objects below a prefix of a bucket.
#[derive(Clone)]
pub(crate) struct BucketBackend(Arc<Shared>);

struct Shared {
    bucket: Bucket,
    options: StoreOptions,
    transport: Transport,
    session: Mutex<Option<Arc<BucketSession>>>,
    /// True once the bucket has asked for checksums. Others get none, since some servers refuse the header.
    needs_checksums: AtomicBool,
}

/// A client, and the credentials from which it was built.
struct BucketSession {
    variables: CloudVariables,
    client: Arc<dyn ObjectStore>,
}

impl Shared {
    /// The client for the present credentials. It may read files.
    fn session(&self) -> Result<Arc<BucketSession>, StoreError> {
        let Self { bucket, options, transport, session, needs_checksums } = self;
        let mut variables = options.present_variables()?;
        if bucket.cloud == Cloud::S3 && needs_checksums.load(Ordering::Relaxed) {
            variables.0.entry("AWS_CHECKSUM_ALGORITHM".into()).or_insert_with(|| "sha256".into());
        }
        let mut session = session.lock();
        if let Some(same) = session.as_ref().filter(|session| session.variables == variables) {
            return Ok(same.clone());
        }
        let client = Connection { bucket, options, variables: &variables, transport }.client()?;
        Ok(session.insert(Arc::new(BucketSession { variables, client })).clone())
    }
}

fn innermost(error: &object_store::Error) -> &(dyn Error + 'static) {
    let mut cause: &(dyn Error + 'static) = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}

impl BucketSession {
    /// Takes only the innermost error. The outer ones have URLs, and those may have tokens.
    fn failure(&self, error: &object_store::Error) -> BackendError {
        let cause = innermost(error);
        let reason = self.variables.redact(&cause.to_string());
        let reason = reason.chars().map(|c| if c.is_control() { ' ' } else { c });
        let reason = reason.take(REASON_CHARS_MAX).collect();
        if cause.downcast_ref() == Some(&SendError::TooLarge) {
            BackendError::TooLarge
        } else if cause.downcast_ref().is_some_and(Refusal::is_unsupported) {
            BackendError::Unsupported(reason)
        } else {
            BackendError::Failed(reason)
        }
    }
}

impl BucketBackend {
    pub(crate) fn new(bucket: Bucket, options: &StoreOptions) -> Result<Self, StoreError> {
        let client = ServiceClient::new(options.authority_file.as_deref());
        let client = client.map_err(|e| StoreError::Invalid(format!("the storage's CA: {e}")))?;
        let (options, transport) = (options.clone(), Transport(client));
        let shared = Shared {
            bucket,
            options,
            transport,
            session: Mutex::default(),
            needs_checksums: false.into(),
        };
        shared.session()?;
        Ok(Self(Arc::new(shared)))
    }

    async fn session(&self) -> Result<Arc<BucketSession>, BackendError> {
        let shared = self.0.clone();
        run_blocking(move || shared.session())
            .await?
            .map_err(|e| BackendError::Failed(e.to_string()))
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.0.bucket.prefix))
    }
}

#[async_trait]
impl Backend for BucketBackend {
    async fn write(&self, name: &str, stored: Bytes, mode: WriteMode) -> Result<(), BackendError> {
        let session = self.session().await?;
        let put = if mode == WriteMode::Create { PutMode::Create } else { PutMode::Overwrite };
        let path = self.path(name);
        let mut written =
            session.client.put_opts(&path, stored.clone().into(), put.clone().into()).await;
        if written
            .as_ref()
            .is_err_and(|e| innermost(e).downcast_ref().is_some_and(Refusal::needs_checksum))
        {
            self.0.needs_checksums.store(true, Ordering::Relaxed);
            written = self.session().await?.client.put_opts(&path, stored.into(), put.into()).await;
        }
        match written {
            Ok(_) => Ok(()),
            Err(
                object_store::Error::AlreadyExists { .. }
                | object_store::Error::Precondition { .. },
            ) if mode == WriteMode::Create => Err(BackendError::Exists),
            Err(error) => Err(session.failure(&error)),
        }
    }

    async fn read(&self, name: &str) -> Result<Bytes, BackendError> {
        let session = self.session().await?;
        match session.client.get(&self.path(name)).await {
            Ok(found) => found.bytes().await.map_err(|error| session.failure(&error)),
            Err(object_store::Error::NotFound { .. }) => Err(BackendError::Missing),
            Err(error) => Err(session.failure(&error)),
        }
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        let session = self.session().await?;
        match session.client.get_range(&self.path(name), range).await {
            Ok(found) => Ok(found),
            Err(object_store::Error::NotFound { .. }) => Err(BackendError::Missing),
            Err(error) => Err(session.failure(&error)),
        }
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, BackendError> {
        let (session, folder) = (self.session().await?, self.path(folder));
        let found = session.client.list_with_delimiter(Some(&folder)).await;
        let found = found.map_err(|error| session.failure(&error))?;
        let paths = found.objects.into_iter().map(|object| object.location);
        // Some tools mark a folder by an object with its name.
        let paths = paths.chain(found.common_prefixes).filter(|path| *path != folder);
        Ok(paths.filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), BackendError> {
        let session = self.session().await?;
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut results = session.client.delete_stream(futures::stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(session.failure(&error)),
            }
        }
        Ok(())
    }
}
