//! Collects stuck runs and task queue backlogs from all shards.

use std::time::Duration;

use everspan_execution::{RunBlockers, RunDependency};
use everspan_types::{
    Error, NamespaceId, Result, ShardId,
    run_report::{RunReport, RunSize},
};
use futures::future::try_join_all;
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use crate::{
    node::{client::Shards, sending::RESPONSE_TIMEOUT},
    replica::message::{TypedRequest, requests},
    store::{blockers::BlockersCall, run_report::RunReportQuery},
    summaries::{
        instances::{LostAttempt, LostAttemptsQuery},
        queue_totals::BacklogReport,
        stuck::StuckFacts,
    },
};

/// How long a report searches for the leader of a shard. It is short, since a missing leader is itself worth reporting.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

impl Shards {
    /// The stuck runs of a namespace, or of all, by shard. None stands for a shard whose leader does not answer.
    ///
    /// # Errors
    /// `INTERNAL` if a shard cannot read its rows.
    pub async fn stuck(
        &self,
        namespace: Option<NamespaceId>,
    ) -> Result<Vec<(ShardId, Option<StuckFacts>)>> {
        self.request_from_leaders(requests::stuck(namespace), namespace.is_none()).await
    }

    /// What blocks one run. None if there is no such run.
    ///
    /// # Errors
    /// `UNAVAILABLE` if its shard has no leader.
    pub async fn blockers(&self, call: BlockersCall) -> Result<Option<RunBlockers>> {
        let shard = self.of(call.namespace, &call.workflow_id);
        self.request_leader(shard, &requests::blockers(call), LEADER_SEARCH_TIMEOUT).await
    }

    /// A run's size, earlier activity errors and timers, which its API description lacks. None if there is no such run.
    ///
    /// # Errors
    /// As for [`Self::blockers`].
    pub async fn run_report(&self, query: RunReportQuery) -> Result<Option<RunReport>> {
        let shard = self.of(query.run.namespace, &query.run.workflow_id);
        self.request_leader(shard, &requests::run_report(query), LEADER_SEARCH_TIMEOUT).await
    }

    /// Everything about a run that has a limit. None if it is closed or missing.
    ///
    /// # Errors
    /// As for [`Self::blockers`].
    pub async fn run_size(&self, run: BlockersCall) -> Result<Option<RunSize>> {
        let (shard, request) = (self.of(run.namespace, &run.workflow_id), requests::run_size(run));
        Ok(self.request_leader(shard, &request, LEADER_SEARCH_TIMEOUT).await?.map(|size| size.0))
    }

    /// The next retryable attempts of lost worker processes, from each shard that has a leader. Call it after
    /// [`Self::stuck`], which makes a new leader find its long-running attempts.
    ///
    /// # Errors
    /// As for [`Self::stuck`].
    pub async fn lost_attempts(&self, query: LostAttemptsQuery) -> Result<Vec<LostAttempt>> {
        let found = self.request_from_leaders(requests::lost_attempts(query), false).await?;
        Ok(found.into_iter().filter_map(|(_, attempts)| attempts).flatten().collect())
    }

    /// The only thing that a workflow waits for. None if anything else may let it continue: see [`RunDependency::of`].
    ///
    /// # Errors
    /// As for [`Self::blockers`].
    pub async fn dependency(&self, call: BlockersCall) -> Result<Option<RunDependency>> {
        let shard = self.of(call.namespace, &call.workflow_id);
        self.request_leader(shard, &requests::dependency(call), LEADER_SEARCH_TIMEOUT).await
    }

    /// The waiting tasks of a namespace, or of all, by shard: see [`crate::Summaries::backlogs`]. None stands for a
    /// shard whose leader does not answer.
    ///
    /// # Errors
    /// `INTERNAL` if a shard cannot read its rows.
    pub async fn backlogs(
        &self,
        namespace: Option<NamespaceId>,
    ) -> Result<Vec<(ShardId, Option<BacklogReport>)>> {
        self.request_from_leaders(requests::backlogs(namespace), namespace.is_none()).await
    }

    /// Sends a request to the leaders of all shards. A request about all namespaces serves metrics: a shard that fails
    /// or is slow then yields `None`, so that the figures of the others stay current.
    async fn request_from_leaders<T>(
        &self,
        request: TypedRequest<T>,
        is_of_all: bool,
    ) -> Result<Vec<(ShardId, Option<T>)>> {
        let (routes, request) = (self.routes(), &request);
        let asked = routes.shards().map(|shard| async move {
            let ask = move |node| self.request_on(node, shard, request, RESPONSE_TIMEOUT);
            let until = Instant::now() + RESPONSE_TIMEOUT;
            let found = routes.find_within(LEADER_SEARCH_TIMEOUT, shard, until, true, ask);
            let found = match is_of_all {
                true => timeout_at(until, found).await.unwrap_or(Err(Error::unavailable("slow"))),
                false => found.await,
            };
            match found {
                Ok(answer) => Ok((shard, Some(answer))),
                Err(Error::Unavailable(_)) => Ok((shard, None)),
                Err(error) if is_of_all => {
                    debug!(%shard, %error, "a shard cannot report its waiting work");
                    Ok((shard, None))
                }
                Err(error) => Err(error),
            }
        });
        try_join_all(asked).await
    }
}
