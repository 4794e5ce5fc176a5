//! Reads archives, on any node.
//!
//! Each read lists the roots first, so it sees every run that a shard has deleted and none that is erased. All other
//! objects never change, and the node caches their decoded parts. If the writer removes an object during a
//! read, the read begins again from the newer root.
//!
//! Per namespace, a node runs 16 reads by ID and 4 lists at a time. Others wait up to 8 seconds, and then get
//! `RESOURCE_EXHAUSTED`. A missing object gives `UNAVAILABLE`, never `NOT_FOUND`; a damaged one gives `INTERNAL`.

mod cache;
mod descent;
mod find;
mod history;
mod metrics;
mod scan;
mod source;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use everspan_archive_format::{Root, history_location, names};
use everspan_memory::Holder;
use everspan_meta::{ArchiveChange, MetaHandle, Namespace};
use everspan_proto::enums::{ResourceExhaustedCause, ResourceExhaustedScope};
use everspan_types::{Error, NamespaceId, PerNamespace, Result, RunId};
use futures::{FutureExt, future::BoxFuture};
use tokio::{sync::Semaphore, time::timeout};

pub use self::{
    find::ArchivedRun,
    history::{ArchivedEvents, EventRange},
    scan::{RunScope, ScanPage, ScanRequest},
};
use self::{
    metrics::measure,
    source::{NodeResources, PartSource, ReadError, ReadResult, unavailable},
};
use crate::{ArchiveFolders, ArchiveStores};

/// Lookups and pages of histories that a node reads at a time for one namespace.
const LOOKUPS_MAX: usize = 16;
/// Scans that a node runs at a time for one namespace.
const SCANS_MAX: usize = 4;
/// Longest wait of a read for its permit. It is longer than the wait for a store that does not respond.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(8);
/// How often a read begins again because the writer has removed an object.
const ATTEMPTS_MAX: usize = 5;

/// Reads the archives of all namespaces. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct ArchiveReader(Arc<ReaderState>);

#[derive(Debug)]
struct ReaderState {
    meta: MetaHandle,
    stores: ArchiveStores,
    node: Arc<NodeResources>,
    shares: PerNamespace<NamespaceShare>,
}

/// What bounds the reads of one namespace.
#[derive(Debug)]
struct NamespaceShare {
    lookups: Semaphore,
    scans: Semaphore,
    holder: Arc<Holder>,
}

impl Default for NamespaceShare {
    fn default() -> Self {
        let (lookups, scans) = (Semaphore::new(LOOKUPS_MAX), Semaphore::new(SCANS_MAX));
        Self { lookups, scans, holder: Arc::default() }
    }
}

impl ArchiveReader {
    /// A reader of the archives that the meta group names, in these stores.
    #[must_use]
    pub fn new(meta: MetaHandle, stores: ArchiveStores) -> Self {
        let shares = PerNamespace::new(NamespaceShare::default);
        Self(Arc::new(ReaderState { meta, stores, node: Arc::default(), shares }))
    }

    /// True if the settings allow any store for archives.
    #[must_use]
    pub fn has_stores(&self) -> bool {
        self.0.stores.urls().next().is_some()
    }

    /// True if archival is on for the namespace, or once was.
    #[must_use]
    pub fn has_archive(&self, namespace: &Namespace) -> bool {
        self.0.meta.snapshot().archives.contains_key(&namespace.id)
    }

    /// The reader of a namespace's archive. None if it has none.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this node's settings do not allow the archive's store.
    pub fn open(&self, namespace: &Namespace) -> Result<Option<NamespaceReader>> {
        let snapshot = self.0.meta.snapshot();
        let Some(archive) = snapshot.archives.get(&namespace.id) else { return Ok(None) };
        let folders = self.0.stores.folders(archive).map_err(unavailable)?;
        let share = self.0.shares.of(namespace.id);
        let (holder, node) = (share.holder.clone(), self.0.node.clone());
        let (is_begun, promised_root) = (archive.is_begun, archive.promised_root);
        let source =
            PartSource { namespace: namespace.id, folders, is_begun, promised_root, holder, node };
        Ok(Some(NamespaceReader { source, share, meta: Some(self.0.meta.clone()) }))
    }

    /// [`NamespaceReader::scan`]. The page is empty if the namespace has no archive.
    ///
    /// # Errors
    /// Those of [`NamespaceReader`].
    pub async fn scan(&self, namespace: &Namespace, request: ScanRequest) -> Result<ScanPage> {
        let Some(reader) = self.open(namespace)? else { return Ok(ScanPage::default()) };
        reader.scan(&request).await
    }

    /// [`NamespaceReader::find`]. None if the namespace has no archive.
    ///
    /// # Errors
    /// Those of [`NamespaceReader`].
    pub async fn find(
        &self,
        namespace: &Namespace,
        workflow_id: &str,
        run: Option<RunId>,
    ) -> Result<Option<ArchivedRun>> {
        let Some(reader) = self.open(namespace)? else { return Ok(None) };
        reader.find(workflow_id, run).await
    }
}

/// Reads the archive of one namespace.
///
/// Its reads fail with `UNAVAILABLE` if the store is gone or lacks an object, with `INTERNAL` if an object is damaged,
/// and with `RESOURCE_EXHAUSTED` if the namespace reads too much at a time.
#[derive(Clone, Debug)]
pub struct NamespaceReader {
    source: PartSource,
    share: Arc<NamespaceShare>,
    /// None outside a server.
    meta: Option<MetaHandle>,
}

impl NamespaceReader {
    /// A reader outside a server, with a cache of its own.
    #[must_use]
    pub fn new(namespace: NamespaceId, folders: ArchiveFolders) -> Self {
        let share = Arc::<NamespaceShare>::default();
        let (holder, node) = (share.holder.clone(), Arc::default());
        let source =
            PartSource { namespace, folders, is_begun: true, promised_root: 0, holder, node };
        Self { source, share, meta: None }
    }

    /// The requests to stores so far, of all readers that share this one's cache.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.source.node.requests.load(Relaxed)
    }

    /// Finds a run. Without a run ID, the one that closed last.
    pub fn find<'a>(
        &'a self,
        workflow_id: &'a str,
        run: Option<RunId>,
    ) -> BoxFuture<'a, Result<Option<ArchivedRun>>> {
        let read =
            move |root: Arc<Root>| async move { self.source.find(&root, workflow_id, run).await };
        measure("run", Option::is_some, self.read(&self.share.lookups, read)).boxed()
    }

    /// True if the archive had such a run a few seconds ago. It saves the list of roots, for callers that can do
    /// without a reply. False if the archive cannot be read at once.
    pub fn had_recently<'a>(
        &'a self,
        workflow_id: &'a str,
        run: Option<RunId>,
    ) -> BoxFuture<'a, bool> {
        let find = async move {
            // Such reads must not take the permits of others.
            let lookups = &self.share.lookups;
            let is_idle = lookups.available_permits() > LOOKUPS_MAX / 2;
            let _permit = lookups.try_acquire().ok().filter(|_| is_idle)?;
            let root = match self.source.recent_root() {
                Some(root) => root,
                None => self.source.root().await.ok()?,
            };
            self.source.find(&root, workflow_id, run).await.ok()?
        };
        find.map(|found| found.is_some()).boxed()
    }

    /// The erased runs that the store has recorded. Each list is sorted.
    pub fn erased_runs(&self) -> BoxFuture<'_, Result<Vec<Arc<Vec<RunId>>>>> {
        let read = move |root: Arc<Root>| async move {
            let mut lists = Vec::new();
            for file in &root.erasures {
                lists.push(self.source.erased_runs(*file).await?);
            }
            Ok(lists)
        };
        async move { self.read(&self.share.lookups, read).await }.boxed()
    }

    /// True if the run was erased. With a workflow ID, also if it is the copy of an erased run's history file.
    pub fn is_erased<'a>(
        &'a self,
        run: RunId,
        copy_of: Option<&'a str>,
    ) -> BoxFuture<'a, Result<bool>> {
        let read = move |root: Arc<Root>| async move {
            for file in &root.erasures {
                let (erased, id) =
                    (self.source.erased_runs(*file).await?, copy_of.map(str::to_owned));
                let search = move || {
                    let has_original = |id: String| erased.iter().any(|e| e.copy_id(&id) == run);
                    Ok(erased.binary_search(&run).is_ok() || id.is_some_and(has_original))
                };
                if self.source.decode(names::ERASURES, search).await? {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        let find = async move {
            // The promised root has every erasure that has ended. So an import need not list the roots for each run.
            if let Some(root) = self.source.recent_root()
                && root.number >= self.source.promised_root
                && let Ok(is_erased) = read(root).await
            {
                return Ok(is_erased);
            }
            self.read(&self.share.lookups, read).await
        };
        find.boxed()
    }

    /// Finds a run as [`Self::find`] does, and reads a page of its history. The page is absent if the run was archived
    /// without its history.
    pub fn history<'a>(
        &'a self,
        workflow_id: &'a str,
        run: Option<RunId>,
        range: EventRange,
    ) -> BoxFuture<'a, Result<Option<(ArchivedRun, Option<ArchivedEvents>)>>> {
        let read = move |root: Arc<Root>| async move {
            let Some(run) = self.source.find(&root, workflow_id, run).await? else {
                return Ok(None);
            };
            let Some(location) = history_location(&run.row) else { return Ok(Some((run, None))) };
            let events = self.source.events(&run, location, range).await?;
            Ok(Some((run, Some(events))))
        };
        measure("history", Option::is_some, self.read(&self.share.lookups, read)).boxed()
    }

    /// Reads rows for about half a second, latest close first.
    pub fn scan<'a>(&'a self, request: &'a ScanRequest) -> BoxFuture<'a, Result<ScanPage>> {
        self.scan_in(RunScope::Visible, request)
    }

    /// Like [`Self::scan`], but it may read runs that are in their grace period.
    pub fn scan_in<'a>(
        &'a self,
        scope: RunScope,
        request: &'a ScanRequest,
    ) -> BoxFuture<'a, Result<ScanPage>> {
        let read =
            move |root: Arc<Root>| async move { self.source.scan(&root, scope, request).await };
        measure("scan", |_| true, self.read(&self.share.scans, read)).boxed()
    }

    /// Waits for a permit, and reads from the newest root.
    async fn read<T, F: Future<Output = ReadResult<T>>>(
        &self,
        permits: &Semaphore,
        read: impl Fn(Arc<Root>) -> F,
    ) -> Result<T> {
        let _permit = timeout(PERMIT_WAIT_MAX, permits.acquire()).await.map_err(|_| too_many())?;
        let mut missing = String::new();
        for _ in 0..ATTEMPTS_MAX {
            let done = match self.source.root().await {
                Ok(root) => read(root).await,
                Err(error) => Err(error),
            };
            match done {
                Ok(value) => return Ok(value),
                Err(ReadError::Missing(name)) if name == missing => break,
                Err(ReadError::Missing(name)) => missing = name,
                Err(ReadError::Other(error)) => {
                    if matches!(error, Error::Internal(_)) {
                        self.source.forget_all();
                        self.report_damage(&error);
                    }
                    return Err(error);
                }
            }
        }
        let error = unavailable(format!("object {missing} is missing"));
        self.report_damage(&error);
        Err(error)
    }

    /// Tells the writer of a damaged object that it can rebuild, through the archive's problem.
    fn report_damage(&self, error: &Error) {
        let (namespace, problem) = (self.source.namespace, error.to_string());
        let can_be_rebuilt = problem.contains(".idx") || problem.contains("catalogue/day=");
        let Some(meta) = self.meta.clone().filter(|_| can_be_rebuilt) else { return };
        if meta.snapshot().archives.get(&namespace).is_some_and(|known| known.problem.is_empty()) {
            // If this fails, the next read reports it.
            tokio::spawn(async move {
                meta.change_archive(namespace, ArchiveChange::SetProblem(problem)).await
            });
        }
    }
}

fn too_many() -> Error {
    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::ConcurrentLimit,
        scope: ResourceExhaustedScope::Namespace,
        message: "too many reads of this namespace's archive at a time".into(),
    }
}
