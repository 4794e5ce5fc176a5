//! Shows and changes the archive of a namespace.

mod attach;
mod give_up;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use everspan_admin_api::{
    AbandonArchiveRequest, ArchiveContents, ArchiveStatus, GetArchiveRequest,
    SetArchiveRetentionRequest, TakeOverArchiveRequest, status,
};
use everspan_archive_format::{DayEntry, Root, names};
use everspan_archiver::{WriteError, first_kept_day, newest_root};
use everspan_gateway::TenantCall;
use everspan_meta::{
    ArchiveChange, ArchiveOrderKind, ArchiveTakeOver, ClusterMode, MetaHandle, Namespace,
    NamespaceArchive,
};
use everspan_shard::ArchiveBacklog;
use everspan_types::{Error, NamespaceId, Result};
use tonic::{Request, Status};

pub(super) use self::{attach::attach, give_up::give_up};
use super::AdminService;

/// How long a status waits for the store.
const STORE_MAX: Duration = Duration::from_secs(2);
/// How long a take-over waits for the writer, which may read a catalogue for each day.
const TAKE_OVER_MAX: Duration = Duration::from_secs(600);
/// How long a new retention waits until the store has it.
const RETENTION_STORED_MAX: Duration = Duration::from_secs(5);
const DAY_SECONDS: u64 = 24 * 3_600;
/// Longest retention of an archive, short of none.
const RETENTION_DAYS_MAX: u32 = 36_500;
/// Most namespaces that an error names.
const NAMED_MAX: usize = 20;

/// A retention of so many days. 0 is none.
fn retention_of(days: u32) -> Option<Duration> {
    (days > 0).then(|| Duration::from_secs(u64::from(days) * DAY_SECONDS))
}

fn contents_of(root: &Root, proposed_days: u32) -> ArchiveContents {
    let visible = |entry: &DayEntry| entry.runs.saturating_sub(entry.deleted.runs);
    let days = || root.unexpired_days().iter().filter(|entry| visible(entry) > 0);
    let first_kept = first_kept_day(everspan_clock::now(), retention_of(proposed_days));
    let expiring = days().filter(|entry| entry.day < first_kept).map(visible).sum();
    let runs = days().map(visible).sum();
    ArchiveContents {
        runs,
        bytes: root.days.iter().map(|entry| entry.bytes).sum(),
        first_day: days().next().map(|entry| entry.day.to_string()).unwrap_or_default(),
        last_day: days().next_back().map(|entry| entry.day.to_string()).unwrap_or_default(),
        deleted_runs: root.days.iter().map(|entry| entry.deleted.runs).sum(),
        expired_runs: root.days.iter().map(visible).sum::<u64>() - runs,
        expiring_runs: (proposed_days > 0).then_some(expiring),
        orphans: 0,
    }
}

impl AdminService {
    /// What the store has, and the number of its newest root, or 0. None if it does not answer in time.
    async fn archive_contents(
        &self,
        archive: &NamespaceArchive,
        proposed_days: u32,
    ) -> Option<(Option<ArchiveContents>, u64)> {
        let folders = self.frontend.archive_stores().folders(archive).ok()?;
        let root =
            tokio::time::timeout(STORE_MAX, newest_root(&folders.tables)).await.ok()?.ok()?;
        let Some(root) = root else { return Some((None, 0)) };
        let mut contents = contents_of(&root, proposed_days);
        if !root.skipped.is_empty() {
            let both = futures::future::try_join(
                folders.tables.list(names::ORPHANS),
                folders.histories.list(names::ORPHANS),
            );
            let (tables, histories) = tokio::time::timeout(STORE_MAX, both).await.ok()?.ok()?;
            let orphans: BTreeSet<String> = tables.into_iter().chain(histories).collect();
            contents.orphans = u64::try_from(orphans.len()).unwrap_or(u64::MAX);
        }
        Some((Some(contents), root.number))
    }

    /// Waits until the store has the retention of an archive, or the archive has a problem.
    async fn await_stored_retention(&self, namespace: NamespaceId) -> Option<()> {
        let meta = &self.placement.meta;
        loop {
            let changed = meta.changed();
            let archive = meta.snapshot().archives.get(&namespace).cloned()?;
            let folders = self.frontend.archive_stores().folders(&archive).ok()?;
            let stored = newest_root(&folders.tables).await.ok()?.and_then(|root| root.settings);
            if !archive.problem.is_empty()
                || stored.is_some_and(|s| s.retention() == archive.retention)
            {
                break;
            }
            changed.await;
        }
        Some(())
    }

    async fn archive_status(&self, namespace: &Namespace) -> ArchiveStatus {
        self.archive_status_with(namespace, 0).await
    }

    async fn archive_status_with(
        &self,
        namespace: &Namespace,
        proposed_days: u32,
    ) -> ArchiveStatus {
        let stores = self.frontend.archive_stores();
        let none = ArchiveStatus {
            namespace: namespace.name.clone(),
            stores: stores.urls().map(str::to_owned).collect(),
            ..ArchiveStatus::default()
        };
        let Some(archive) = self.placement.meta.snapshot().archives.get(&namespace.id).cloned()
        else {
            return none;
        };
        let report = self.placement.shards.report_archives(Some(namespace.id));
        let (report, contents) =
            tokio::join!(report, self.archive_contents(&archive, proposed_days));
        let (contents, root) = contents.unzip();
        // An idle writer has not noticed yet.
        let problem = match root.filter(|root| archive.is_begun && *root < archive.promised_root) {
            Some(0) => WriteError::Lost.to_string(),
            Some(_) => WriteError::outdated(archive.promised_root).to_string(),
            // No writer runs that could report it.
            None if archive.problem.is_empty() && self.frontend.mode() == ClusterMode::Blocked => {
                self.frontend.mode_reason().unwrap_or_default()
            }
            None if archive.problem.is_empty()
                && !report.silent.is_empty()
                && self.frontend.mode().takes_changes() =>
            {
                format!(
                    "shards that do not respond: {}. See `everspan cluster status`",
                    report.silent.len()
                )
            }
            None => archive.problem.clone(),
        };
        let mut backlog = ArchiveBacklog::default();
        report.backlogs.iter().for_each(|(_, _, more)| backlog.add(*more));
        let orders = self.placement.meta.snapshot().archive_orders.get(&namespace.id).cloned();
        for order in orders.unwrap_or_default().iter().filter(|o| o.kind == ArchiveOrderKind::Erase)
        {
            let erasures = u64::try_from(order.runs.len()).unwrap_or(0);
            backlog.add(ArchiveBacklog {
                erasures,
                oldest: Some(everspan_clock::now()),
                ..ArchiveBacklog::default()
            });
        }
        let days = |retention: Duration| u32::try_from(retention.as_secs() / DAY_SECONDS).ok();
        ArchiveStatus {
            exists: true,
            keeps_histories: archive.keeps_histories,
            keeps_lists: archive.keeps_lists,
            tables_url: stores.folder_url(&archive.visibility_uri, namespace.id),
            histories_url: stores.folder_url(&archive.history_uri, namespace.id),
            retention_days: archive.retention.and_then(days).unwrap_or(0),
            pending_runs: backlog.runs,
            pending_erasures: backlog.erasures,
            has_more_pending: backlog.is_cut_off || !report.silent.is_empty(),
            oldest_pending_ms: backlog.oldest.map(|since| {
                u64::try_from(everspan_clock::now().since(since).as_millis()).unwrap_or(u64::MAX)
            }),
            is_marking: archive.is_on() && archive.marked != archive.generation,
            problem,
            contents: contents.flatten(),
            ..none
        }
    }
}

pub(super) async fn get(
    service: &AdminService,
    request: &Request<GetArchiveRequest>,
) -> Result<ArchiveStatus, Status> {
    let (extensions, namespace) = (request.extensions(), request.get_ref().namespace.as_str());
    let path = "/everspan.admin.v1.Admin/GetArchive";
    let days = request.get_ref().proposed_retention_days;
    let show = |namespace: Arc<Namespace>| async move {
        Ok(service.archive_status_with(&namespace, days).await)
    };
    let call = TenantCall { extensions, path, is_change: false, namespace };
    service.frontend.serve_tenant_even_if_soft_deleted(call, show).await
}

pub(super) async fn set_retention(
    service: &AdminService,
    request: &Request<SetArchiveRetentionRequest>,
) -> Result<ArchiveStatus, Status> {
    let (extensions, SetArchiveRetentionRequest { namespace, days }) =
        (request.extensions(), request.get_ref());
    let path = "/everspan.admin.v1.Admin/SetArchiveRetention";
    let set = |namespace: Arc<Namespace>| async move {
        if *days > RETENTION_DAYS_MAX {
            let what =
                format!("the retention of an archive can be at most {RETENTION_DAYS_MAX} days");
            return Err(Error::invalid(what));
        }
        let change = ArchiveChange::SetRetention(retention_of(*days));
        service.placement.meta.change_archive(namespace.id, change).await?;
        // The status shows why the store does not take it.
        let _ = tokio::time::timeout(
            RETENTION_STORED_MAX,
            service.await_stored_retention(namespace.id),
        )
        .await;
        Ok(service.archive_status(&namespace).await)
    };
    let call = TenantCall { extensions, path, is_change: true, namespace };
    service.frontend.serve_tenant_even_if_soft_deleted(call, set).await
}

pub(super) async fn take_over(
    service: &AdminService,
    request: &TakeOverArchiveRequest,
) -> Result<ArchiveStatus, Status> {
    let meta = &service.placement.meta;
    let namespace = meta.snapshot().namespace(&request.namespace).map_err(status)?;
    let before = meta.snapshot().archives.get(&namespace.id).map_or(0, |known| known.generation);
    meta.change_archive(namespace.id, ArchiveChange::TakeOver).await.map_err(status)?;
    let late = |_| {
        let what = "the archiver has not finished, and continues in the background. See `everspan archive status`";
        Err(Error::DeadlineExceeded(what.into()))
    };
    let ended = tokio::time::timeout(TAKE_OVER_MAX, await_take_over(meta, namespace.id, before));
    ended.await.unwrap_or_else(late).map_err(status)?;
    Ok(service.archive_status(&namespace).await)
}

/// Waits for the result of a take-over whose generation is after `before`.
async fn await_take_over(meta: &MetaHandle, namespace: NamespaceId, before: u32) -> Result<()> {
    loop {
        let changed = meta.changed();
        let archive = meta.snapshot().archives.get(&namespace).cloned();
        let archive = archive.ok_or_else(|| Error::not_found("the archive is removed"))?;
        match &archive.take_over {
            _ if archive.generation <= before => {}
            Some(ArchiveTakeOver::Requested(_))
                if archive.problem.starts_with(&archive.take_over_problem()) =>
            {
                return Err(Error::FailedPrecondition(archive.problem.clone()));
            }
            Some(ArchiveTakeOver::Requested(_)) => {}
            Some(ArchiveTakeOver::Failed(reason)) => {
                return Err(Error::FailedPrecondition(format!("the take-over failed: {reason}")));
            }
            None => return Ok(()),
        }
        changed.await;
    }
}

pub(super) async fn abandon(
    service: &AdminService,
    request: &AbandonArchiveRequest,
) -> Result<ArchiveStatus> {
    let meta = &service.placement.meta;
    let snapshot = Arc::clone(&meta.snapshot());
    let is_waiting =
        |a: &&Arc<NamespaceArchive>| snapshot.is_archive_removed(a.namespace) && !a.writer.is_nil();
    let waiting: Vec<_> = snapshot.archives.values().filter(is_waiting).collect();
    let Some(archive) = waiting.iter().find(|a| a.namespace.to_string() == request.namespace_id)
    else {
        let failing = waiting.iter().filter(|archive| !archive.problem.is_empty());
        let ids: Vec<String> = failing.take(NAMED_MAX).map(|a| a.namespace.to_string()).collect();
        let ids = if ids.is_empty() { "none".to_owned() } else { ids.join(", ") };
        return Err(Error::not_found(format!(
            "no deleted namespace with this ID has an archive. Deleted namespaces whose archives cannot be \
             removed: {ids}"
        )));
    };
    let stores = service.frontend.archive_stores();
    meta.change_archive(archive.namespace, ArchiveChange::Abandon).await?;
    Ok(ArchiveStatus {
        tables_url: stores.folder_url(&archive.visibility_uri, archive.namespace),
        histories_url: stores.folder_url(&archive.history_uri, archive.namespace),
        ..ArchiveStatus::default()
    })
}
