//! Fetches and decodes the parts of one namespace's archive.

use std::{
    any::Any,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_archive_format::{
    Day, DayCatalogue, DayEntry, ErasuresFile, Footer, FormatError, Root, TableFile, names,
};
use everspan_memory::{Claim, Holder, Pool, Reservation, budget};
use everspan_objects::{PlainFolder, StoreError};
use everspan_types::{Error, NamespaceId, RunId};
use tokio::{sync::Semaphore, time::timeout};

use super::cache::PartCache;
use crate::ArchiveFolders;

/// Longest wait for the list of roots. It is the first request of a read, and shows whether the store is there.
const LIST_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest wait for a part of an object.
const GET_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a root stays in the cache. A store that has lost an archive uses the numbers of roots again.
const ROOT_AGE_MAX: Duration = Duration::from_secs(10);
/// Files up to this size are fetched whole, and stay in the cache.
const SMALL_FILE_BYTES: u64 = 96 << 10;
/// Parts that a node decodes at a time, for all namespaces together.
const DECODERS: usize = 2;

/// Why a read failed.
#[derive(Debug)]
pub(super) enum ReadError {
    /// An object is not there. A newer root may no longer name it.
    Missing(String),
    Other(Error),
}

pub(super) type ReadResult<T> = Result<T, ReadError>;

impl From<StoreError> for ReadError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Missing { name } => ReadError::Missing(name),
            StoreError::Damaged { .. } => {
                ReadError::Other(Error::internal(format!("the archive's {error}")))
            }
            _ => ReadError::Other(unavailable(error)),
        }
    }
}

/// The error for an object that does not decode. An operator needs its name to put it back.
pub(super) fn unreadable(object: &str, error: &FormatError) -> ReadError {
    ReadError::Other(Error::internal(format!("{object}: {error}")))
}

pub(super) fn unavailable(reason: impl std::fmt::Display) -> Error {
    Error::unavailable(format!("the archive cannot be read: {reason}"))
}

/// What the readers of all namespaces share.
#[derive(Debug)]
pub(super) struct NodeResources {
    cache: PartCache,
    decoders: Arc<Semaphore>,
    pub(super) requests: AtomicU64,
}

impl Default for NodeResources {
    fn default() -> Self {
        let decoders = Arc::new(Semaphore::new(DECODERS));
        Self { cache: PartCache::default(), decoders, requests: AtomicU64::new(0) }
    }
}

/// The objects of one namespace.
#[derive(Clone, Debug)]
pub(super) struct PartSource {
    pub(super) namespace: NamespaceId,
    pub(super) folders: ArchiveFolders,
    /// True if the store has had a root.
    pub(super) is_begun: bool,
    /// The store had this root before the read began. A take-over that succeeds writes a later one.
    pub(super) promised_root: u64,
    pub(super) holder: Arc<Holder>,
    pub(super) node: Arc<NodeResources>,
}

struct FetchedRoot {
    root: Arc<Root>,
    fetched: Instant,
}

impl PartSource {
    pub(super) fn get_cached<T: Any + Send + Sync>(&self, name: &str) -> Option<Arc<T>> {
        self.node.cache.get(self.namespace, name)
    }

    pub(super) fn keep<T: Any + Send + Sync>(&self, name: &str, value: T, bytes: usize) -> Arc<T> {
        self.node.cache.put((self.namespace, name), value, bytes)
    }

    /// Waits for memory. A read has one reservation at a time, so reads cannot deadlock.
    pub(super) async fn reserve(&self, bytes: usize) -> Reservation {
        let namespace = Some(self.holder.clone());
        budget().reserve(Claim { namespace, ..Claim::new(Pool::Reads, bytes) }).await
    }

    /// Decodes a part of an object, on a thread that may block.
    pub(super) async fn decode<T: Send + 'static>(
        &self,
        object: &str,
        work: impl FnOnce() -> Result<T, FormatError> + Send + 'static,
    ) -> ReadResult<T> {
        let permit = self.node.decoders.clone().acquire_owned().await;
        let done = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        done.await
            .map_err(|e| ReadError::Other(unavailable(e)))?
            .map_err(|e| unreadable(object, &e))
    }

    async fn request<T>(
        &self,
        most: Duration,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> ReadResult<T> {
        self.node.requests.fetch_add(1, Relaxed);
        let late = |_| ReadError::Other(unavailable("its storage does not respond"));
        Ok(timeout(most, request).await.map_err(late)??)
    }

    pub(super) async fn get_range(
        &self,
        folder: &PlainFolder,
        name: &str,
        range: Range<u64>,
    ) -> ReadResult<Bytes> {
        self.request(GET_TIME_MAX, folder.get_range(name, range)).await
    }

    /// A part of a table's or the index's file, which has `size` bytes.
    pub(super) async fn part(&self, name: &str, size: u64, range: Range<u64>) -> ReadResult<Bytes> {
        if size > SMALL_FILE_BYTES || range.end > size || range.is_empty() {
            return self.get_range(&self.folders.tables, name, range).await;
        }
        let whole = match self.get_cached::<Bytes>(name) {
            Some(whole) if whole.len() as u64 == size => whole,
            _ => {
                let whole = self.get_range(&self.folders.tables, name, 0..size).await?;
                // The response may be a part of a larger buffer.
                self.keep(name, Bytes::copy_from_slice(&whole), whole.len())
            }
        };
        Ok(whole.slice(range.start as usize..range.end as usize))
    }

    /// Drops all that was fetched unverified, so that a repaired file is fetched again.
    pub(super) fn forget_all(&self) {
        self.node.cache.clear(self.namespace);
    }

    /// The root that this node has fetched within the last seconds.
    pub(super) fn recent_root(&self) -> Option<Arc<Root>> {
        let known = self.get_cached::<FetchedRoot>(names::ROOTS)?;
        (known.fetched.elapsed() < ROOT_AGE_MAX).then(|| known.root.clone())
    }

    /// The newest root. It is empty before the first commit.
    pub(super) async fn root(&self) -> ReadResult<Arc<Root>> {
        let tables = &self.folders.tables;
        let listed = self.request(LIST_TIME_MAX, tables.list(names::ROOTS)).await?;
        let Some(number) = listed.iter().filter_map(|name| names::root_number(name)).max() else {
            if self.is_begun || self.promised_root > 0 {
                return Err(ReadError::Other(unavailable("its storage has lost it")));
            }
            return Ok(Arc::default());
        };
        if number < self.promised_root {
            let lost = names::root(self.promised_root);
            let reason = format!("its storage was rolled back to an older state, and lacks {lost}");
            return Err(ReadError::Other(unavailable(reason)));
        }
        if let Some(root) = self.recent_root().filter(|root| root.number == number) {
            return Ok(root);
        }
        let name = names::root(number);
        let bytes = self.request(GET_TIME_MAX, tables.get(&name)).await?;
        let size = bytes.len();
        let root = Arc::new(self.decode(&name, move || Root::decode(&bytes)).await?);
        self.keep(names::ROOTS, FetchedRoot { root: root.clone(), fetched: Instant::now() }, size);
        Ok(root)
    }

    pub(super) async fn catalogue(&self, entry: &DayEntry) -> ReadResult<Arc<DayCatalogue>> {
        let name = names::day_catalogue(entry.day, entry.number);
        if let Some(known) = self.get_cached(&name) {
            return Ok(known);
        }
        let bytes = self.request(GET_TIME_MAX, self.folders.tables.get(&name)).await?;
        let (size, entry) = (bytes.len(), *entry);
        let catalogue = self.decode(&name, move || DayCatalogue::decode(&entry, &bytes)).await?;
        Ok(self.keep(&name, catalogue, size))
    }

    pub(super) async fn erased_runs(&self, file: ErasuresFile) -> ReadResult<Arc<Vec<RunId>>> {
        let name = names::erasures(file.number);
        if let Some(known) = self.get_cached(&name) {
            return Ok(known);
        }
        let bytes = self.request(GET_TIME_MAX, self.folders.tables.get(&name)).await?;
        let size = bytes.len();
        let runs = self.decode(&name, move || file.decode(&bytes)).await?;
        Ok(self.keep(&name, runs, size))
    }

    pub(super) async fn footer(&self, day: Day, file: &TableFile) -> ReadResult<Arc<Footer>> {
        let name = names::table_file(file.table, day, file.number);
        let key = format!("{name} footer");
        if let Some(known) = self.get_cached(&key) {
            return Ok(known);
        }
        let bytes = self.part(&name, file.bytes, file.footer_range()).await?;
        let (size, file) = (bytes.len(), *file);
        let footer = self.decode(&name, move || Footer::decode(&file, bytes)).await?;
        Ok(self.keep(&key, footer, 2 * size))
    }
}
