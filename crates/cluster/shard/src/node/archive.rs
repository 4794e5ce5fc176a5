//! Sends the requests about archives to the leaders of shards.

use std::{sync::Arc, time::Duration};

use everspan_proto::{common::WorkflowExecution, workflowservice as api};
use everspan_types::{Error, NamespaceId, Result, RunId, ShardId};
use everspan_visibility::Query;
use futures::{StreamExt, TryStreamExt, stream};

use crate::{
    call::{Request, ShardCall},
    node::{client::Shards, sending::RESPONSE_TIMEOUT},
    replica::message::requests,
    store::archive::calls::{ArchiveBacklog, ArchiveCall, ArchiveResponse, RunName},
};

/// How long an archive report waits for one shard.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Shards that a report queries at a time.
const QUERIED_AT_ONCE: usize = 32;
/// Runs that are deleted at a time.
const DELETED_AT_ONCE: usize = 16;
/// Runs that are listed at a time.
const LISTED_AT_ONCE: usize = 1_000;
/// Most redirects that a request to erase an archived run follows, while the run's hash slot moves between shards.
const REDIRECTIONS_MAX: usize = 8;

/// The runs and erasures that are pending for archives in the whole cluster.
#[derive(Clone, Debug, Default)]
pub struct ArchiveReport {
    /// The numbers of runs to archive and to erase, by shard and namespace. Entries without pending work are left out.
    pub backlogs: Vec<(ShardId, NamespaceId, ArchiveBacklog)>,
    /// The shards that did not answer.
    pub silent: Vec<ShardId>,
}

impl Shards {
    /// All shards of the cluster, and the version of the map from hash slots to shards. The version is none while slots
    /// move.
    #[must_use]
    pub fn layout(&self) -> (Vec<ShardId>, Option<u64>) {
        let version = self.moves().is_empty().then(|| self.map().latest().version);
        (self.routes().shards().collect(), version)
    }

    /// Sends a request about archiving to one shard.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the shard has no leader, or cannot write. `INTERNAL` if it cannot read its rows.
    pub async fn archive(&self, shard: ShardId, call: ArchiveCall) -> Result<ArchiveResponse> {
        self.archive_within(RESPONSE_TIMEOUT, shard, call).await
    }

    async fn archive_within(
        &self,
        wait: Duration,
        shard: ShardId,
        call: ArchiveCall,
    ) -> Result<ArchiveResponse> {
        let request = requests::archive(call);
        let answer = self.request_leader(shard, &request, wait);
        let late = |_| Err(Error::unavailable(format!("shard {shard} did not respond in time")));
        tokio::time::timeout(wait, answer).await.unwrap_or_else(late)
    }

    /// Asks all shards for the runs and erasures that are pending for the archive of a namespace, or of all namespaces.
    pub async fn report_archives(&self, namespace: Option<NamespaceId>) -> ArchiveReport {
        let request = |shard| async move {
            (
                shard,
                self.archive_within(REPORT_TIMEOUT, shard, ArchiveCall::Report(namespace)).await,
            )
        };
        let mut answers = stream::iter(self.layout().0).map(request).buffered(QUERIED_AT_ONCE);
        let mut report = ArchiveReport::default();
        while let Some((shard, answer)) = answers.next().await {
            match answer {
                Ok(ArchiveResponse::Backlogs(found)) => {
                    report.backlogs.extend(found.into_iter().map(|(of, waits)| (shard, of, waits)));
                }
                _ => report.silent.push(shard),
            }
        }
        report
    }

    /// Requests the erasure of a run from the archive. The run must no longer be on its shard.
    ///
    /// # Errors
    /// Those of [`Shards::archive`].
    pub async fn erase_archived(&self, namespace: NamespaceId, run: RunName) -> Result<()> {
        let shard = self.of(namespace, &run.workflow_id);
        self.archive_at_owner(shard, ArchiveCall::Erase(namespace, run)).await.map(drop)
    }

    /// Deletes runs on their shards. With `may_be_archived`, they are also erased from the archive, even if no shard
    /// has them.
    ///
    /// # Errors
    /// The first failure of a shard. Some runs may be deleted then.
    pub async fn delete_runs(
        &self,
        namespace: NamespaceId,
        runs: Vec<RunName>,
        may_be_archived: bool,
    ) -> Result<()> {
        let delete = |run: RunName| async move {
            let (workflow_id, run_id) = (run.workflow_id.clone(), run.run_id.to_string());
            let call = api::DeleteWorkflowExecutionRequest {
                workflow_execution: Some(WorkflowExecution { workflow_id, run_id }),
                ..Default::default()
            };
            let request = Request::new(
                namespace,
                run.workflow_id.clone(),
                call.into_call(),
                everspan_clock::now() + RESPONSE_TIMEOUT,
            );
            match self.call(request).await {
                Ok(_) | Err(Error::NotFound(_)) if may_be_archived => {
                    self.erase_archived(namespace, run).await
                }
                Ok(_) | Err(Error::NotFound(_)) => Ok(()),
                Err(error) => Err(error),
            }
        };
        stream::iter(runs).map(delete).buffer_unordered(DELETED_AT_ONCE).try_collect().await
    }

    /// Deletes again the runs of a namespace that were erased (permanently deleted), but that restoring a backup has
    /// brought back. This includes open runs.
    ///
    /// # Errors
    /// Those of [`Shards::delete_runs`].
    pub async fn repeat_erasures(
        &self,
        namespace: NamespaceId,
        is_erased: &(dyn Fn(RunId) -> bool + Sync),
    ) -> Result<()> {
        let (query, mut after) = (Arc::new(Query::everything()), None);
        loop {
            let page = self.list(namespace, query.clone(), after, LISTED_AT_ONCE).await?;
            let erased = page.records.into_iter().filter(|run| is_erased(run.run_id));
            let erased =
                erased.map(|run| RunName { workflow_id: run.workflow_id, run_id: run.run_id });
            let erased: Vec<RunName> = erased.collect();
            self.delete_runs(namespace, erased, false).await?;
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// True if a run was deleted, and the archive's writer has not acknowledged its erasure yet.
    ///
    /// # Errors
    /// Those of [`Shards::archive`].
    pub async fn is_erasure_pending(&self, namespace: NamespaceId, run: RunName) -> Result<bool> {
        let shard = self.of(namespace, &run.workflow_id);
        let answer = self.archive_at_owner(shard, ArchiveCall::FindErasure(namespace, run)).await?;
        Ok(matches!(answer, ArchiveResponse::Erasures(runs) if !runs.is_empty()))
    }

    async fn archive_at_owner(
        &self,
        mut shard: ShardId,
        call: ArchiveCall,
    ) -> Result<ArchiveResponse> {
        for _ in 0..REDIRECTIONS_MAX {
            match self.archive(shard, call.clone()).await {
                Err(Error::Elsewhere { shard: owner, .. }) => shard = owner,
                other => return other,
            }
        }
        Err(Error::unavailable("the workflow ID is moving to another shard"))
    }
}
