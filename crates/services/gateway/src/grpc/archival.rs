//! The RPCs that change archives: their states and URIs, and the deletion of archived runs.

use std::time::Duration;

use everspan_archive_format::names;
use everspan_archiver::{ArchiveStores, WriteError, leave_note, newest_root};
use everspan_meta::{
    ArchivalRequest, ArchiveChange, ArchiveLocation, NamespaceArchive, UpdateOptions,
};
use everspan_proto::{
    common::WorkflowExecution, namespace::NamespaceConfig, workflowservice as api,
};
use everspan_shard::RunName;
use everspan_types::{
    Error, NamespaceId, Result, RunId, retention::CONFIRMED_FEATURE, size_limits::SizeOverrides,
};
use uuid::Uuid;

use super::{CallContext, Frontend};

/// Longest wait for the former store of an archive, which may be gone.
const NOTE_WAIT_MAX: Duration = Duration::from_secs(3);

impl Frontend {
    /// The stores below which namespaces may have their archives.
    #[must_use]
    pub fn archive_stores(&self) -> &ArchiveStores {
        &self.inner.archive_stores
    }

    /// Deletes a run. Its shard then has the archive delete it, also if only the archive still has it.
    pub(crate) async fn delete_workflow_execution(
        &self,
        cx: CallContext,
        r: api::DeleteWorkflowExecutionRequest,
    ) -> Result<api::DeleteWorkflowExecutionResponse> {
        let missing = match self.forward(cx.clone(), r.clone()).await {
            Err(missing @ Error::NotFound(_)) => missing,
            response => return response,
        };
        let namespace = self.inner.meta.snapshot().namespace(&r.namespace)?;
        let WorkflowExecution { workflow_id, run_id } = r.workflow_execution.unwrap_or_default();
        let named = run_id.parse().ok().map(RunId);
        let found = self.find_archived(&namespace, &workflow_id, named).await?;
        let run_id = found.ok_or(missing)?.key.run_id;
        if named.is_none() {
            // The shard has no current run after its deletion, but may still have this earlier one.
            let run =
                WorkflowExecution { workflow_id: workflow_id.clone(), run_id: run_id.to_string() };
            let r = api::DeleteWorkflowExecutionRequest { workflow_execution: Some(run), ..r };
            match Box::pin(self.forward(cx, r)).await {
                Err(Error::NotFound(_)) => {}
                response => return response,
            }
        }
        self.inner.shards.erase_archived(namespace.id, RunName { workflow_id, run_id }).await?;
        Ok(api::DeleteWorkflowExecutionResponse::default())
    }

    /// Checks a request that may begin an archive. None if it begins none.
    async fn new_archive(&self, r: ArchivalRequest) -> Result<Option<ArchivalRequest>> {
        let default_uri = match self.archive_stores().urls().next() {
            None if r.switches_on() => {
                let what =
                    "this server has no storage for archives: its operator must set archive.stores";
                return Err(Error::FailedPrecondition(what.into()));
            }
            Some(first) if r.switches_on() || r.uris().next().is_some() => first.to_owned(),
            _ => return Ok(None),
        };
        let mut uris: Vec<&str> = r.uris().collect();
        uris.dedup();
        uris.extend(uris.is_empty().then_some(default_uri.as_str()));
        for uri in uris {
            self.check_archival_uri(uri).await?;
        }
        Ok(Some(ArchivalRequest { default_uri, ..r }))
    }

    /// Checks that a namespace may have a URI, and that its store can keep an archive.
    async fn check_archival_uri(&self, uri: &str) -> Result<()> {
        let (stores, own) = (self.inner.archive_stores.clone(), uri.to_owned());
        let checked = tokio::task::spawn_blocking(move || stores.check(&own)).await;
        let checked = checked.map_err(|_| Error::unavailable("the node is stopping"))?;
        checked.map_err(|error| Error::invalid(format!("Invalid archival URI: {error}")))?;
        let unfit = |error| {
            Error::FailedPrecondition(format!("the storage cannot keep an archive: {error}"))
        };
        self.archive_stores().probe(uri).await.map_err(unfit)
    }

    /// Moves an archive to the URIs of a request, if they are new and have a whole copy. Returns the rest of the request.
    async fn move_archive(
        &self,
        old: &NamespaceArchive,
        mut r: ArchivalRequest,
    ) -> Result<ArchivalRequest> {
        let (stores, mut new) = (self.archive_stores(), old.clone());
        // One URI moves all of an archive that has only one.
        let both = r.uris().next().filter(|_| old.history_uri == old.visibility_uri);
        let (both, id) = (both.unwrap_or_default().to_owned(), stores.folder_id(old));
        for (requested, uri) in [
            (&mut r.history_uri, &mut new.history_uri),
            (&mut r.visibility_uri, &mut new.visibility_uri),
        ] {
            let requested =
                if requested.is_empty() { both.clone() } else { std::mem::take(requested) };
            if !requested.is_empty() && requested != *uri {
                self.check_archival_uri(&requested).await?;
                *uri =
                    if id == old.namespace { requested } else { stores.folder_url(&requested, id) };
            }
        }
        if new.uris() == old.uris() {
            return Ok(r);
        }
        let check = async {
            let folders = stores.folders(&new)?;
            let root = newest_root(&folders.tables).await?.unwrap_or_default();
            folders.check_complete(&root, old.promised_root).await?;
            if old.is_begun && new.history_uri != new.visibility_uri {
                folders.histories.get(names::HISTORIES_MARKER).await?;
            }
            Ok::<_, WriteError>(root.number)
        };
        // The code and the first words are those of the Temporal server.
        let root = check.await.map_err(|error| {
            let [from, to] = [old, &new].map(|at| stores.folder_url(&at.visibility_uri, id));
            Error::invalid(format!(
                "Cannot update existing archival URI: {error}. Copy all of {from} to {to} first"
            ))
        })?;
        let location = ArchiveLocation {
            history_uri: new.history_uri.clone(),
            visibility_uri: new.visibility_uri.clone(),
            root,
        };
        self.meta().change_archive(old.namespace, ArchiveChange::Move(location)).await?;
        // The writer leaves the note too, but forgets the move if its node stops first.
        if self.writes_archive(old) {
            let _ = tokio::time::timeout(NOTE_WAIT_MAX, leave_note(stores, old, &new)).await;
        }
        Ok(r)
    }

    /// False if another cluster writes the archive, or if this one is known to be a copy.
    fn writes_archive(&self, archive: &NamespaceArchive) -> bool {
        let known = self.meta().snapshot();
        let store = self.archive_stores().claimed_store(&archive.visibility_uri);
        archive.writer == known.cluster_id
            && archive.problem != WriteError::Foreign.to_string()
            && store
                .is_ok_and(|(name, _)| known.claim(&name).is_none_or(|claim| claim.block.is_none()))
    }

    /// Registers a namespace, with an archive if the request wants one.
    pub(super) async fn register_with_archive(
        &self,
        r: api::RegisterNamespaceRequest,
    ) -> Result<()> {
        let archival = ArchivalRequest::new(
            (r.history_archival_state, &r.history_archival_uri),
            (r.visibility_archival_state, &r.visibility_archival_uri),
        )?;
        let (meta, max) = (&self.inner.meta, self.limits().namespaces_max);
        let Some(archival) = self.new_archive(archival).await? else {
            return meta.register(&r, max).await;
        };
        let change = ArchiveChange::Register(Box::new(r), max as u64, archival);
        meta.change_archive(NamespaceId(Uuid::new_v4()), change).await
    }

    /// Updates a namespace, and its archive if the request is about it.
    pub(super) async fn update_with_archive(
        &self,
        cx: &CallContext,
        r: &api::UpdateNamespaceRequest,
    ) -> Result<api::UpdateNamespaceResponse> {
        let meta = &self.inner.meta;
        let archival = r.config.as_ref().map(|config| {
            ArchivalRequest::new(
                (config.history_archival_state, &config.history_archival_uri),
                (config.visibility_archival_state, &config.visibility_archival_uri),
            )
        });
        let archival =
            archival.transpose()?.filter(|requested| *requested != ArchivalRequest::default());
        let mut change = None;
        if let Some(archival) = archival {
            let id = meta.snapshot().namespace(&r.namespace)?.id;
            let known = meta.snapshot().archives.get(&id).cloned();
            let archival = match known {
                Some(known) => Some(Box::pin(self.move_archive(&known, archival)).await?),
                None => self.new_archive(archival).await?,
            };
            if archival.is_some() && !meta.snapshot().archives.contains_key(&id) {
                let history_bytes = meta.snapshot().size_overrides(id).history_bytes;
                self.check_size_limits(
                    SizeOverrides { history_bytes, ..SizeOverrides::default() },
                    true,
                )?;
            }
            change = archival;
        }
        let is_confirmed = cx.client.has(CONFIRMED_FEATURE);
        let options = UpdateOptions { now_nanos: cx.now.as_nanos(), is_confirmed };
        let namespace = meta.update(r, change, options).await?;
        let mut response = namespace.updated_response();
        self.add_archival(namespace.id, response.config.as_mut());
        Ok(response)
    }

    pub(super) fn add_archival(&self, id: NamespaceId, config: Option<&mut NamespaceConfig>) {
        if let (Some(archive), Some(config)) =
            (self.inner.meta.snapshot().archives.get(&id), config)
        {
            archive.describe(config);
        }
    }
}
