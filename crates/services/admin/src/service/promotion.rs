//! The commands that make a cluster the primary. `promote` does all steps; the others do one, behind the same guards.

use std::{fmt::Display, sync::Arc};

use everspan_admin_api::{
    ArchiveStatus, AttachArchiveRequest, PromoteRequest, Promoted, TakeOverArchiveRequest, status,
};
use everspan_archiver::{WriteError, moved_to, newest_root};
use everspan_backup::{
    continuous::{step_down_reply, unstopped_refusal},
    ownership::{GuardError, reclaim},
};
use everspan_meta::{ClusterMode, NamespaceArchive};
use everspan_types::{Error, Result, error_text::ACCEPT_LOSS};
use futures::future::{join_all, try_join_all};
use tonic::Status;

use super::{
    AdminService, archive,
    archive_owner::{check_archive_owner, is_copy},
};

/// Most archives that are checked or taken over at once.
const ARCHIVES_AT_ONCE: usize = 32;
/// Most moves of one archive that a take-over follows.
const MOVES_MAX: usize = 8;
/// Archives share their store's claim, whose changes would refuse each other.
static RECLAIMING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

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
                false => take_stores(service, mode, &request).await.map_err(with_all_overrides)?,
            };
            if reply.must_step_down.is_some() {
                return Ok(reply);
            }
            let snapshot = service.placement.meta.snapshot().clone();
            if let Some(block) = snapshot.block() {
                return Err(Error::FailedPrecondition(format!(
                    "this cluster stays blocked: {}",
                    block.reason
                )));
            }
            service.placement.settle_role().await?;
            reply.took_subscriptions = service.notifier.take_over().await?;
            reply.was_primary = mode == ClusterMode::Primary && reply == Promoted::default();
            reply.epoch = snapshot.role.writes().map_or(0, |writes| writes.epoch);
            Ok(Promoted { former_mode: mode.name().to_owned(), ..reply })
        }
    }
}

/// Adds to a refusal that offers `--accept-loss` all else that the flag would override.
fn with_all_overrides(error: GuardError) -> Error {
    match error {
        GuardError::Overridable(what) => precondition_error(format!(
            "{what}. --accept-loss skips all checks: that no other cluster writes the backup or an archive, that \
             this cluster has the newest data, and that the backup and archive storage is complete"
        )),
        GuardError::Other(other) => other,
    }
}

async fn serve_without_stores(service: &AdminService, mode: ClusterMode) -> Result<Promoted> {
    let snapshot = service.placement.meta.snapshot().clone();
    let claim = snapshot.claim(&everspan_meta::StoreName::Backup);
    let serves = mode == ClusterMode::Primary && service.placement.meta.invites_clients();
    if !serves && claim.is_none_or(|claim| claim.lasting_block().is_none() || claim.is_recovered())
    {
        service.backup.serve_unconfirmed().await?;
        everspan_backup::thaw(&service.placement).await?;
    }
    Ok(Promoted::default())
}

/// Changes nothing unless all guards pass.
async fn take_stores(
    service: &AdminService,
    mode: ClusterMode,
    request: &PromoteRequest,
) -> Result<Promoted, GuardError> {
    let accepts_loss = request.accept_loss;
    let check_archives = async {
        let archives = if accepts_loss { Vec::new() } else { DesiredArchive::all(service, false) };
        for some in archives.chunks(ARCHIVES_AT_ONCE) {
            try_join_all(some.iter().map(|archive| archive.check(service, true))).await?;
        }
        Ok::<(), GuardError>(())
    };
    // Each guard watches its owner for seconds. One after the other, the first verdict would be outdated.
    let (backup, checked) =
        tokio::join!(service.backup.check_take_over(accepts_loss), check_archives);
    let backup = backup?;
    checked?;
    let owner = backup.as_ref().and_then(|checked| checked.unleased_owner.as_ref());
    if let Some(reply) = owner.and_then(|owner| step_down_reply(owner, request)) {
        return Ok(reply?);
    }
    // An archive whose store fails is given up only by a command that has nothing else to do.
    let takes_failing = accepts_loss && backup.is_none() && mode == ClusterMode::Primary;
    let archives = DesiredArchive::all(service, takes_failing);
    // From here on, the work goes on if the caller goes away.
    let service = service.clone();
    let work = tokio::spawn(async move {
        if backup.is_some() && mode == ClusterMode::Frozen {
            service.backup.block_until_taken().await?;
        }
        everspan_backup::thaw(&service.placement).await?;
        let took_backup = backup.is_some();
        let restore_point = backup.as_ref().and_then(|checked| checked.restore_point_time);
        let restore_point =
            restore_point.map(|time| time.to_proto().to_string()).unwrap_or_default();
        if let Some(checked) = backup {
            service.backup.take_over(checked).await?;
            service.placement.settle_role().await?;
        }
        let mut failures = Vec::new();
        for some in archives.chunks(ARCHIVES_AT_ONCE) {
            let ends = join_all(some.iter().map(|archive| archive.take(&service))).await;
            for (archive, end) in some.iter().zip(ends) {
                failures.extend(
                    end.err().map(|e| format!("namespace {:?}: {}", archive.name, e.message())),
                );
            }
        }
        if let Some(first) = failures.first() {
            let text = format!(
                "this cluster is the primary, but does not write {} of its archives. Fix this, and repeat the \
                 command: {first}",
                failures.len()
            );
            // The archive's writer, which may be another node, stores its failure as a text.
            return Err(match first.contains(ACCEPT_LOSS) {
                true => GuardError::Overridable(text),
                false => precondition_error(text).into(),
            });
        }
        let archives = archives.into_iter().map(|archive| archive.name).collect();
        Ok(Promoted { took_backup, archives, moment: restore_point, ..Promoted::default() })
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
            return refuse("the node has no backup storage: set backup.to on all nodes");
        }
        ClusterMode::Primary | ClusterMode::Blocked => {
            service.backup.check_take_over(false).await?
        }
        _ => None,
    };
    let Some(checked) = checked else {
        return refuse("the backup is not blocked; see `everspan backup status`");
    };
    if let Some(owner) = &checked.unleased_owner {
        return Err(unstopped_refusal(owner));
    }
    service.backup.take_over(checked).await?;
    service.placement.settle_role().await?;
    service.notifier.take_over().await.map(drop)
}

pub(super) async fn take_over_archive(
    service: &AdminService,
    name: &str,
) -> Result<ArchiveStatus, Status> {
    let snapshot = service.placement.meta.snapshot().clone();
    snapshot.refusal().map_or(Ok(()), Err).map_err(status)?;
    let known = snapshot.archives.get(&snapshot.namespace(name).map_err(status)?.id);
    let known = known.ok_or_else(|| Status::failed_precondition("the namespace has no archive"))?;
    let archive = DesiredArchive::new(service, name, known);
    archive.check(service, false).await.map_err(|e| status(e.into()))?;
    archive.take(service).await
}

fn precondition_error(reason: impl ToString) -> Error {
    Error::FailedPrecondition(reason.to_string())
}

/// An archive that this cluster is to write.
struct DesiredArchive {
    /// The name of its namespace.
    name: String,
    archive: Arc<NamespaceArchive>,
    /// True if its writer has this cluster's ID.
    has_duplicate: bool,
}

impl DesiredArchive {
    fn new(service: &AdminService, name: &str, archive: &Arc<NamespaceArchive>) -> Self {
        Self {
            name: name.to_owned(),
            archive: archive.clone(),
            has_duplicate: is_copy(service, &archive.visibility_uri),
        }
    }

    /// Those of other clusters, and perhaps those that fail for any reason.
    fn all(service: &AdminService, takes_failing: bool) -> Vec<Self> {
        let snapshot = service.placement.meta.snapshot();
        let kept = snapshot.archives.values().filter(|a| !snapshot.is_archive_removed(a.namespace));
        let all = kept
            .filter_map(|a| Some(Self::new(service, &snapshot.by_id.get(&a.namespace)?.name, a)));
        all.filter(|Self { archive, has_duplicate, .. }| {
            *has_duplicate
                || archive.writer != snapshot.cluster_id
                || archive.problem == WriteError::Foreign.to_string()
                || (takes_failing && !archive.problem.is_empty())
        })
        .collect()
    }

    /// Checks that its owner is silent. With `needs_all`, the store must also have all that it once had.
    async fn check(&self, service: &AdminService, needs_all: bool) -> Result<(), GuardError> {
        let Self { name, archive, .. } = self;
        let text = |problem: &dyn Display| format!("the archive of namespace {name:?}: {problem}");
        let refuse = |problem: &dyn Display| precondition_error(text(problem));
        let folders = service.frontend.archive_stores().folders(archive).map_err(|e| refuse(&e))?;
        if let Some(request) = self.follow_move(service).await {
            let dry_run = AttachArchiveRequest { is_dry_run: true, ..request };
            let found = archive::attach(service, &dry_run).await;
            return found.map(drop).map_err(|error| {
                let problem = format!("it has moved to {}: {error}", dry_run.tables_url);
                match error {
                    GuardError::Overridable(_) => GuardError::Overridable(text(&problem)),
                    GuardError::Other(_) => refuse(&problem).into(),
                }
            });
        }
        let root = newest_root(&folders.tables).await.map_err(|e| refuse(&e))?;
        if needs_all
            && archive.is_begun
            && root.as_ref().is_none_or(|root| root.number < archive.promised_root)
        {
            return Err(GuardError::Overridable(text(
                &"the archive storage lacks some or all of it. Check that it is mounted and up to date. To \
                    continue without the missing runs, add --accept-loss",
            )));
        }
        let owner = root.and_then(|root| root.owner.parse().ok()).unwrap_or(archive.writer);
        check_archive_owner(service, &archive.visibility_uri, owner, "cluster promote").await
    }

    /// The request that attaches the archive's new folder, if it has moved since this cluster's data was written.
    async fn follow_move(&self, service: &AdminService) -> Option<AttachArchiveRequest> {
        let stores = service.frontend.archive_stores();
        let mut urls = moved_to(&stores.folders(&self.archive).ok()?.tables).await.ok()??;
        for _ in 0..MOVES_MAX {
            let Ok(folder) = stores.folder(&urls[1]) else { break };
            let Ok(Some(next)) = moved_to(&folder).await else { break };
            urls = next;
        }
        let ([histories_url, tables_url], namespace) = (urls, self.name.clone());
        Some(AttachArchiveRequest { namespace, histories_url, tables_url, ..Default::default() })
    }

    async fn take(&self, service: &AdminService) -> Result<ArchiveStatus, Status> {
        let taken = match self.follow_move(service).await {
            Some(request) => {
                archive::attach(service, &request).await.map_err(|e| status(e.into()))?
            }
            None => {
                archive::take_over(
                    service,
                    &TakeOverArchiveRequest { namespace: self.name.clone() },
                )
                .await?
            }
        };
        // Only now, since an ordinary turn of the writer would accept the duplicate's deletions.
        if self.has_duplicate {
            let _alone = RECLAIMING.lock().await;
            let found =
                service.frontend.archive_stores().claimed_store(&self.archive.visibility_uri);
            let (name, store) = found.map_err(|error| status(precondition_error(error)))?;
            reclaim(&service.placement.meta, &name, store).await.map_err(status)?;
        }
        Ok(taken)
    }
}
