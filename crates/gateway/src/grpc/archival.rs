//! The RPCs that change archives: their states and URIs, and the deletion of archived runs.

use everspan_archiver::ArchiveStores;
use everspan_meta::{ArchivalRequest, ArchiveChange};
use everspan_proto::{
    common::WorkflowExecution, namespace::NamespaceConfig, workflowservice as api,
};
use everspan_shard::RunName;
use everspan_types::{Error, NamespaceId, Result, RunId};
use uuid::Uuid;

use super::{CallContext, Frontend};

impl Frontend {
    /// The stores below which namespaces may have their archives.
    #[must_use]
    pub fn archive_stores(&self) -> &ArchiveStores {
        &self.inner.archive_stores
    }

    /// Deletes a run. Its shard then has the archive erase it, also if only the archive still has it.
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
                    "this server has no store for archives: its operator must set archive.stores";
                return Err(Error::FailedPrecondition(what.into()));
            }
            Some(first) if r.switches_on() || r.uris().next().is_some() => first.to_owned(),
            _ => return Ok(None),
        };
        let stores = self.inner.archive_stores.clone();
        let check = move || {
            let checked = r.uris().try_for_each(|uri| stores.check(uri));
            checked.map_err(|error| Error::invalid(format!("Invalid archival URI: {error}")))?;
            Ok(Some(ArchivalRequest { default_uri, ..r }))
        };
        let stopping = |_| Err(Error::unavailable("the node is stopping"));
        tokio::task::spawn_blocking(check).await.unwrap_or_else(stopping)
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
        r: &api::UpdateNamespaceRequest,
    ) -> Result<api::UpdateNamespaceResponse> {
        let meta = &self.inner.meta;
        let archival = r.config.as_ref().map(|config| {
            ArchivalRequest::new(
                (config.history_archival_state, &config.history_archival_uri),
                (config.visibility_archival_state, &config.visibility_archival_uri),
            )
        });
        let archival = archival.transpose()?.filter(|wanted| *wanted != ArchivalRequest::default());
        let mut change = None;
        if let Some(archival) = archival {
            let id = meta.snapshot().namespace(&r.namespace)?.id;
            let has_archive = meta.snapshot().archives.contains_key(&id);
            let archival =
                if has_archive { Some(archival) } else { self.new_archive(archival).await? };
            change =
                archival.map(|archival| (id, ArchiveChange::Update(r.clone().into(), archival)));
        }
        let namespace = match change {
            Some((id, change)) => {
                meta.change_archive(id, change).await?;
                meta.snapshot().namespace(&r.namespace)?
            }
            None => meta.update(r).await?,
        };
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
