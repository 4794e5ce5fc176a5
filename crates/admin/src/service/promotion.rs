//! The commands by which a cluster takes charge. `promote` does all steps; the others do one, behind the same guards.

use std::sync::Arc;

use everspan_admin_api::{PromoteRequest, Promoted, TakeOverArchiveRequest};
use everspan_archiver::newest_root;
use everspan_backup::ownership::{alive_refusal, living_archive_owner, reclaim};
use everspan_meta::{ClusterMode, NamespaceArchive};
use everspan_types::{Error, Result};
use futures::future::{join_all, try_join_all};

use super::{AdminService, archive};

/// Most archives that are checked or taken over at once.
const ARCHIVES_AT_ONCE: usize = 32;

pub(super) async fn promote(service: &AdminService, request: PromoteRequest) -> Result<Promoted> {
    service.standby.catch_up().await?;
    let mode = service.frontend.mode();
    match mode {
        ClusterMode::Standby | ClusterMode::HandingOver | ClusterMode::Fenced => {
            service.standby.promote(request).await
        }
        ClusterMode::Restoring => {
            Err(Error::FailedPrecondition(service.frontend.mode_reason().unwrap_or_default()))
        }
        ClusterMode::Primary | ClusterMode::Blocked | ClusterMode::Frozen => {
            let mut reply = match request.without_fencing {
                true => serve_without_stores(service, mode).await?,
                false => take_stores(service, mode, request.accept_loss).await?,
            };
            let snapshot = service.placement.meta.snapshot().clone();
            if let Some(block) = snapshot.block() {
                return Err(Error::FailedPrecondition(format!(
                    "this cluster stays blocked: {}",
                    block.reason
                )));
            }
            service.placement.settle_role().await?;
            reply.was_primary = mode == ClusterMode::Primary && reply == Promoted::default();
            reply.epoch = snapshot.role.writes().map_or(0, |writes| writes.epoch);
            Ok(Promoted { former_mode: mode.name().to_owned(), ..reply })
        }
    }
}

async fn serve_without_stores(service: &AdminService, mode: ClusterMode) -> Result<Promoted> {
    let snapshot = service.placement.meta.snapshot().clone();
    let claim = snapshot.claim(&everspan_meta::StoreName::Backup);
    let serves = mode == ClusterMode::Primary && service.placement.meta.invites_clients();
    if !serves && claim.is_none_or(|claim| claim.lasting_block().is_none()) {
        service.backup.serve_unconfirmed().await?;
        everspan_backup::thaw(&service.placement).await?;
    }
    Ok(Promoted::default())
}

/// Changes nothing unless all guards pass.
async fn take_stores(
    service: &AdminService,
    mode: ClusterMode,
    accepts_loss: bool,
) -> Result<Promoted> {
    let backup = service.backup.check_take_over(accepts_loss).await?;
    // An archive whose store fails is given up only by a command that has nothing else to do.
    let takes_failing = accepts_loss && backup.is_none() && mode == ClusterMode::Primary;
    let snapshot = service.placement.meta.snapshot().clone();
    let mut archives: Vec<(String, Arc<NamespaceArchive>)> = Vec::new();
    for archive in snapshot.archives.values().filter(|a| !snapshot.is_archive_removed(a.namespace))
    {
        let is_foreign =
            archive.writer != snapshot.cluster_id || is_copy_of_writer(service, archive);
        if let Some(namespace) = snapshot.by_id.get(&archive.namespace)
            && (is_foreign || (takes_failing && !archive.problem.is_empty()))
        {
            archives.push((namespace.name.clone(), archive.clone()));
        }
    }
    for some in archives.chunks(ARCHIVES_AT_ONCE) {
        if !accepts_loss {
            try_join_all(
                some.iter().map(|(name, archive)| check_archive(service, name, archive, true)),
            )
            .await?;
        }
    }
    // From here on, the work goes on if the caller goes away.
    let service = service.clone();
    let work = tokio::spawn(async move {
        let mut reclaimed = std::collections::BTreeSet::new();
        for (_, archive) in &archives {
            if is_copy_of_writer(&service, archive) && reclaimed.insert(&archive.visibility_uri) {
                reclaim_store(&service, archive).await?;
            }
        }
        everspan_backup::thaw(&service.placement).await?;
        let took_backup = backup.is_some();
        if let Some(checked) = backup {
            service.backup.take_over(checked).await?;
        }
        let mut failures = Vec::new();
        for some in archives.chunks(ARCHIVES_AT_ONCE) {
            let ends = join_all(some.iter().map(|(name, _)| take_archive(&service, name))).await;
            failures.extend(ends.into_iter().filter_map(Result::err));
        }
        if let Some(first) = failures.first() {
            return Err(Error::FailedPrecondition(format!(
                "this cluster is the primary, but does not write {} of its archives. Fix this, and repeat the \
                 command: {first}",
                failures.len()
            )));
        }
        let archives = archives.into_iter().map(|(name, _)| name).collect();
        Ok(Promoted { took_backup, archives, ..Promoted::default() })
    });
    work.await.map_err(|_| Error::unavailable("the node is stopping"))?
}

pub(super) async fn thaw(service: &AdminService) -> Result<bool> {
    service.standby.catch_up().await?;
    match service.frontend.mode() {
        ClusterMode::Frozen => service.backup.check_thaw().await?,
        ClusterMode::Blocked => {
            return Err(Error::FailedPrecondition(
                service.frontend.mode_reason().unwrap_or_default(),
            ));
        }
        _ => {}
    }
    everspan_backup::thaw(&service.placement).await
}

pub(super) async fn take_over_backup(service: &AdminService) -> Result<()> {
    service.standby.catch_up().await?;
    let refuse = |what: &str| Err(Error::FailedPrecondition(what.to_owned()));
    let checked = match service.frontend.mode() {
        _ if service.backup.store().is_none() => {
            return refuse("the node has no store: set backup.to on all nodes");
        }
        ClusterMode::Primary | ClusterMode::Blocked => {
            service.backup.check_take_over(false).await?
        }
        _ => None,
    };
    let Some(checked) = checked else {
        return refuse("the backup is not blocked; see `everspan backup status`");
    };
    service.backup.take_over(checked).await?;
    service.placement.settle_role().await
}

/// The guard of `everspan archive take-over`.
pub(super) async fn check_archive_of(service: &AdminService, name: &str) -> Result<()> {
    let snapshot = service.placement.meta.snapshot().clone();
    snapshot.refusal().map_or(Ok(()), Err)?;
    let Some(archive) = snapshot.archives.get(&snapshot.namespace(name)?.id) else { return Ok(()) };
    check_archive(service, name, archive, false).await?;
    if is_copy_of_writer(service, archive) { reclaim_store(service, archive).await } else { Ok(()) }
}

/// True if another cluster with this one's ID has written to the archive's store, or to that of the backup.
fn is_copy_of_writer(service: &AdminService, archive: &NamespaceArchive) -> bool {
    let snapshot = service.placement.meta.snapshot();
    let store = service.frontend.archive_stores().claimed_by(archive).ok();
    let block = store.and_then(|(name, _)| snapshot.claim(&name)?.block.clone());
    block.iter().chain(snapshot.block()).any(|block| block.cause == everspan_meta::BlockCause::Copy)
}

/// Checks that the archive's owner is silent. With `needs_all`, the store must also have all that it once had.
async fn check_archive(
    service: &AdminService,
    name: &str,
    archive: &NamespaceArchive,
    needs_all: bool,
) -> Result<()> {
    let what = format!("the archive of namespace {name:?}");
    let refuse =
        |problem: &dyn std::fmt::Display| Error::FailedPrecondition(format!("{what}: {problem}"));
    let stores = service.frontend.archive_stores();
    let (_, store) = stores.claimed_by(archive).map_err(|e| refuse(&e))?;
    let folders = stores.folders(archive).map_err(|e| refuse(&e))?;
    let root = newest_root(&folders.tables).await.map_err(|e| refuse(&e))?;
    if needs_all
        && archive.is_begun
        && root.as_ref().is_none_or(|root| root.number < archive.promised_root)
    {
        return Err(refuse(
            &"the store lacks some or all of it. Check that it is mounted and up to date. To go on \
            without the missing runs, add --accept-loss",
        ));
    }
    let owner = root.and_then(|root| root.owner.parse().ok()).unwrap_or(archive.writer);
    if owner == service.placement.meta.snapshot().cluster_id && !is_copy_of_writer(service, archive)
    {
        return Ok(());
    }
    let instead = "Stop it first. To run a frozen copy beside it, use `everspan cluster thaw`";
    living_archive_owner(store, owner)
        .await?
        .map_or(Ok(()), |owner| Err(alive_refusal(&owner, &what, instead)))
}

/// Makes any other cluster with this ID the copy in the archive's store.
async fn reclaim_store(service: &AdminService, archive: &NamespaceArchive) -> Result<()> {
    match service.frontend.archive_stores().claimed_by(archive) {
        Ok((name, store)) => reclaim(&service.placement.meta, &name, store).await,
        Err(error) => Err(Error::FailedPrecondition(error.to_string())),
    }
}

async fn take_archive(service: &AdminService, name: &str) -> Result<(), String> {
    let failure = |what: &str| format!("namespace {name:?}: {what}");
    let request = TakeOverArchiveRequest { namespace: name.to_owned() };
    archive::take_over(service, &request)
        .await
        .map(drop)
        .map_err(|status| failure(status.message()))
}
