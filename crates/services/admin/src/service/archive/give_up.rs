//! Discards the damaged parts of one day of an archive.

use std::{sync::Arc, time::Duration};

use everspan_admin_api::{ArchiveDamage, GiveUpArchiveDamageRequest};
use everspan_archiver::{ArchiveSession, WriteError, newest_root};
use everspan_meta::{ArchiveChange, ArchiveOrder, ArchiveOrderKind};
use everspan_types::{Error, Result};
use uuid::Uuid;

use crate::service::AdminService;

/// How long the call waits for the writer, which rewrites the day.
const WRITER_MAX: Duration = Duration::from_secs(600);

fn precondition_error(error: impl ToString) -> Error {
    Error::FailedPrecondition(error.to_string())
}

pub(in crate::service) async fn give_up(
    service: &AdminService,
    request: &GiveUpArchiveDamageRequest,
) -> Result<ArchiveDamage> {
    let (meta, name) = (&service.placement.meta, &request.namespace);
    let namespace = meta.snapshot().namespace(name)?.id;
    let archive = meta.snapshot().archives.get(&namespace).cloned();
    let archive = archive
        .ok_or_else(|| precondition_error(format!("the namespace {name} has no archive")))?;
    let folders =
        service.frontend.archive_stores().folders(&archive).map_err(precondition_error)?;
    let root = newest_root(&folders.tables).await.map_err(precondition_error)?;
    let root = root.ok_or_else(|| {
        precondition_error("the archive storage shows no archive: see `everspan archive status`")
    })?;
    let day = root.days.iter().map(|entry| entry.day).find(|day| day.to_string() == request.day);
    let day = day.ok_or_else(|| {
        Error::not_found(format!(
            "the archive has no day {:?}; write it as 2026-12-31",
            request.day
        ))
    })?;
    let mut reader =
        ArchiveSession::new(Arc::new(folders.tables), Arc::new(folders.histories), 0, 0);
    let damage = reader.inspect_damage(day).await.map_err(precondition_error)?;
    if request.accepts_loss && !damage.objects.is_empty() {
        if archive.writer != meta.snapshot().cluster_id {
            return Err(precondition_error(WriteError::Foreign));
        }
        let kind = ArchiveOrderKind::GiveUp { day: day.0, losses_max: damage.losses() };
        let id = Uuid::new_v4();
        let order = ArchiveOrder { id, kind, runs: Vec::new() };
        meta.change_archive(namespace, ArchiveChange::Order(order)).await?;
        let ended = tokio::time::timeout(WRITER_MAX, meta.await_archive_order(namespace, id)).await;
        ended.map_err(|_| {
            precondition_error("the archiver has not finished, and continues in the background")
        })?;
        // A day that changes has no damage that holds it up.
        let is_left = match reader.inspect_damage(day).await {
            Err(WriteError::Overtaken) => false,
            left => !left.map_err(precondition_error)?.objects.is_empty(),
        };
        if is_left {
            return Err(precondition_error(
                "more damage was found during the operation: check the archive storage, and repeat the command",
            ));
        }
    }
    let (runs, histories, steps) = (damage.runs, damage.histories, damage.steps);
    Ok(ArchiveDamage { objects: damage.objects.into_iter().collect(), runs, histories, steps })
}
