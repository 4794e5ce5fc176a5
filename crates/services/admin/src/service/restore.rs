//! Restores a backup, and deletes the runs that were erased since.
//!
//! If the restore point lies within a split or merge, the moving workflows get `UNAVAILABLE`, and lists may omit
//! them until the thaw.

use std::{sync::Arc, time::Duration};

use everspan_admin_api::{BackupPart, Restored};
use everspan_backup::KEEPS_ERASED_HEADER;
use everspan_meta::{ClusterMode, ErasureChange, Namespace, Snapshot};
use everspan_types::{Error, Result, RunId};
use futures::{StreamExt, stream};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};
use tracing::warn;

use super::AdminService;

/// Longest wait for an archive's record of erasures. Its store may be gone with the old site.
const ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(5);
const NAMESPACES_AT_ONCE: usize = 32;
/// Most runs in one change of the meta group.
const RUNS_AT_ONCE: usize = 4_000;

pub(super) async fn restore(
    service: &AdminService,
    parts: Request<Streaming<BackupPart>>,
) -> Result<Response<Restored>, Status> {
    let keeps_erased = parts.metadata().contains_key(KEEPS_ERASED_HEADER);
    let restored = everspan_backup::restore(
        &service.placement,
        parts.into_inner(),
        Box::pin(inherit_erasures(service)),
    )
    .await?;
    if !keeps_erased {
        let known = service.placement.meta.snapshot().clone();
        let all: Vec<_> =
            known.by_id.values().map(|one| erase_or_warn(service, &known, one)).collect();
        stream::iter(all).buffer_unordered(NAMESPACES_AT_ONCE).collect::<()>().await;
    }
    Ok(Response::new(restored))
}

/// Adds the archives' erasures to the cluster's record, so that the shards give no worker a task of those runs.
async fn inherit_erasures(service: &AdminService) {
    let known = service.placement.meta.snapshot().clone();
    if matches!(known.mode(), ClusterMode::Primary | ClusterMode::Blocked) {
        let all: Vec<_> = known.by_id.values().map(|one| inherit(service, &known, one)).collect();
        // `erase_again` meets the same failures, and reports them.
        stream::iter(all).buffer_unordered(NAMESPACES_AT_ONCE).count().await;
    }
}

async fn inherit(service: &AdminService, known: &Snapshot, namespace: &Namespace) -> Result<()> {
    let (id, lists) = (namespace.id, archived_erasures(service, namespace).await?);
    let runs: Vec<RunId> = lists
        .iter()
        .rev()
        .flat_map(|list| list.iter().rev().copied())
        .filter(|run| !known.is_erased(id, *run))
        .collect();
    for some in runs.chunks(RUNS_AT_ONCE) {
        service.placement.meta.change_erasures(id, ErasureChange::Inherit(some.to_vec())).await?;
    }
    Ok(())
}

/// The sorted lists of the runs that a namespace's archive has erased.
async fn archived_erasures(
    service: &AdminService,
    namespace: &Namespace,
) -> Result<Vec<Arc<Vec<RunId>>>> {
    let read = async {
        let Some(reader) = service.frontend.archive_reader() else { return Ok(Vec::new()) };
        let Some(archive) = reader.open(namespace)? else { return Ok(Vec::new()) };
        archive.erased_runs().await
    };
    let recorded = timeout(ARCHIVE_WAIT_MAX, read).await;
    recorded.unwrap_or_else(|_| Err(Error::unavailable("the archive storage does not respond")))
}

/// A primary repeats the erasures in any case, so a failure does not fail the restore.
async fn erase_or_warn(service: &AdminService, known: &Snapshot, namespace: &Namespace) {
    if let Err(error) = erase_again(service, known, namespace).await {
        warn!(namespace = namespace.name, %error, "erased runs may stay until the restored cluster is promoted");
    }
}

async fn erase_again(
    service: &AdminService,
    known: &Snapshot,
    namespace: &Namespace,
) -> Result<()> {
    let recorded = archived_erasures(service, namespace).await;
    let (id, lists) = (namespace.id, recorded.as_deref().unwrap_or_default());
    let has_erasures = !lists.is_empty() || known.erased_runs(id).next().is_some();
    if has_erasures {
        let is_erased = |run: RunId| {
            known.is_erased(id, run) || lists.iter().any(|list| list.binary_search(&run).is_ok())
        };
        service.placement.shards.repeat_erasures(id, &is_erased).await?;
    }
    recorded.map(drop)
}
