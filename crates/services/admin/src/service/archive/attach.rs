//! Attaches an existing archive to a namespace.

use std::sync::Arc;

use everspan_admin_api::{ArchiveStatus, AttachArchiveRequest};
use everspan_archiver::{ArchiveFolders, ArchiveStores, WriteError, newest_root};
use everspan_backup::ownership::GuardError;
use everspan_meta::{ArchiveChange, ArchiveLocation, Snapshot};
use everspan_types::{Error, NamespaceId, Result};

use super::{AdminService, NAMED_MAX, STORE_MAX, TAKE_OVER_MAX, await_take_over, contents_of};

fn precondition_error(reason: impl std::fmt::Display) -> Error {
    Error::FailedPrecondition(reason.to_string())
}

pub(in crate::service) async fn attach(
    service: &AdminService,
    r: &AttachArchiveRequest,
) -> Result<ArchiveStatus, GuardError> {
    let (meta, stores) = (&service.placement.meta, service.frontend.archive_stores());
    let snapshot = Arc::clone(&meta.snapshot());
    let namespace = snapshot.namespace(&r.namespace)?;
    let [histories_url, tables_url] = match (r.histories_url.as_str(), r.tables_url.as_str()) {
        ("", "") => of_deleted_namespace(&snapshot, stores, &namespace.name).await?,
        ("", both) => [both, both].map(|url| url.trim_end_matches('/').to_owned()),
        (histories, tables) => [histories, tables].map(|url| url.trim_end_matches('/').to_owned()),
    };
    let id = checked_id(stores, &tables_url).await?;
    if histories_url != tables_url && checked_id(stores, &histories_url).await? != id {
        return Err(Error::invalid("the two folders belong to different archives").into());
    }
    let former = former_namespaces(&snapshot, stores, namespace.id, id)?;
    let folder = |url| stores.folder(url).map_err(precondition_error);
    let folders =
        ArchiveFolders { tables: folder(&tables_url)?, histories: folder(&histories_url)? };
    let (own, root) = (
        snapshot.archives.get(&namespace.id),
        newest_root(&folders.tables).await.map_err(precondition_error)?,
    );
    if own.is_none() && root.is_none() {
        return Err(Error::not_found(format!("{tables_url} has no archive")).into());
    }
    let root = root.unwrap_or_default();
    if !r.accepts_loss {
        if let Ok(owner) = root.owner.parse() {
            crate::service::archive_owner::check_archive_owner(
                service,
                &tables_url,
                owner,
                "archive attach",
            )
            .await?;
        }
        let promised_root = own.map_or(0, |own| own.promised_root);
        folders.check_complete(&root, promised_root).await.map_err(|error| match error {
            WriteError::Partial(_) => GuardError::Overridable(format!(
                "{error}. Copy the rest, name the folder of the histories, or discard the runs and histories in \
                 the missing files with --accept-loss"
            )),
            error => precondition_error(error).into(),
        })?;
    }
    if r.is_dry_run {
        let (namespace, contents) = (namespace.name.clone(), Some(contents_of(&root, 0)));
        return Ok(ArchiveStatus {
            namespace,
            tables_url,
            histories_url,
            contents,
            ..ArchiveStatus::default()
        });
    }
    let location = ArchiveLocation {
        history_uri: histories_url,
        visibility_uri: tables_url,
        root: root.number,
    };
    let retention = root.settings.and_then(|stored| stored.retention());
    meta.change_archive(namespace.id, ArchiveChange::Attach { location, retention, former })
        .await?;
    let before = own.map_or(0, |own| own.generation);
    let late = |_| {
        Error::DeadlineExceeded(
            "the archiver has not finished, and continues in the background".into(),
        )
    };
    tokio::time::timeout(TAKE_OVER_MAX, await_take_over(meta, namespace.id, before))
        .await
        .map_err(late)??;
    Ok(service.archive_status(&namespace).await)
}

/// The deleted namespaces whose archive has this folder. Fails if a namespace would have two archives, or share one.
fn former_namespaces(
    snapshot: &Snapshot,
    stores: &ArchiveStores,
    namespace: NamespaceId,
    folder: NamespaceId,
) -> Result<Vec<NamespaceId>> {
    let mut former = Vec::new();
    for (id, archive) in &snapshot.archives {
        match (*id == namespace, stores.folder_id(archive) == folder) {
            (true, false) => {
                return Err(precondition_error(
                    "the namespace has another archive. Choose a namespace that never had archival on",
                ));
            }
            (false, true) if snapshot.is_archive_removed(*id) => former.push(*id),
            (false, true) => {
                let name = snapshot.by_id.get(id).map_or("", |other| &other.name);
                return Err(precondition_error(format!(
                    "the namespace {name} already uses this archive"
                )));
            }
            _ => {}
        }
    }
    Ok(former)
}

/// Checks the folder of an archive and its store. For a folder above archives, the error lists them.
async fn checked_id(stores: &ArchiveStores, url: &str) -> Result<NamespaceId> {
    let folder = stores.folder(url).map_err(precondition_error)?;
    if let Some((_, id)) = stores.split_folder(url) {
        return stores.probe(url).await.map(|()| id).map_err(precondition_error);
    }
    let mut names = folder.list("").await.map_err(precondition_error)?;
    names.retain(|name| name.parse::<uuid::Uuid>().is_ok());
    let mut lines = vec![format!("name the folder of one archive. {url} has {}:", names.len())];
    for name in names.iter().take(NAMED_MAX) {
        let url = format!("{url}/{name}");
        let root = newest_root(&stores.folder(&url).map_err(precondition_error)?).await;
        lines.push(match root {
            Ok(root) => {
                let root = root.unwrap_or_default();
                let name = root.settings.as_ref().map_or("unknown", |stored| &stored.namespace);
                let has = contents_of(&root, 0);
                format!(
                    "{url} (namespace {name}, runs: {}, days: {} to {})",
                    has.runs, has.first_day, has.last_day
                )
            }
            Err(error) => format!("{url} ({error})"),
        });
    }
    lines.extend((names.len() > NAMED_MAX).then(|| "and more".to_owned()));
    Err(Error::invalid(lines.join(" ")))
}

/// The folders of the histories and the tables of the deleted namespace that had a name.
async fn of_deleted_namespace(
    snapshot: &Snapshot,
    stores: &ArchiveStores,
    name: &str,
) -> Result<[String; 2]> {
    let mut found = Vec::new();
    for (id, archive) in &snapshot.archives {
        if snapshot.is_archive_removed(*id)
            && !archive.writer.is_nil()
            && let Ok(folders) = stores.folders(archive)
            && let Ok(Ok(Some(root))) =
                tokio::time::timeout(STORE_MAX, newest_root(&folders.tables)).await
            && root.settings.as_ref().is_some_and(|stored| stored.namespace == name)
        {
            found.push(archive.uris().map(|uri| stores.folder_url(uri, *id)));
        }
    }
    match &found[..] {
        [only] => Ok(only.clone()),
        _ => Err(Error::not_found(format!(
            "the namespace has no archive, and the storage has {} of deleted namespaces with its name. `everspan \
             archive attach STORE` lists the archives in a storage location",
            found.len()
        ))),
    }
}
