//! The runs that a restore copies: all, or the workflows that a query matches, with their families.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everspan_proto::{common::WorkflowExecution, workflow::WorkflowExecutionInfo};
use futures::{StreamExt, TryStreamExt, stream};
use tonic::Code;
use uuid::Uuid;

use crate::{
    error::{Error, Result, none_if_missing},
    lists,
    source::{Member, Source, execution},
    steps::SourceStatus,
};

/// Runs that are worked on at the same time.
const AT_ONCE: usize = 32;

/// The runs of a restore.
#[derive(Debug)]
pub(super) enum Selected {
    All,
    /// Whole chains of runs. This is all that a restore keeps in memory for each workflow.
    Chains {
        /// The IDs of the first runs, by workflow ID.
        first_runs: BTreeMap<String, Vec<Uuid>>,
        relatives: u64,
    },
}

fn first_run(info: &WorkflowExecutionInfo) -> Uuid {
    info.first_run_id.parse().unwrap_or_default()
}

/// Describes a listed run, because lists do not name its first run.
async fn describe_listed_run(
    from: Source<'_>,
    listed: &WorkflowExecutionInfo,
) -> Result<WorkflowExecutionInfo> {
    let run = listed.execution.clone().unwrap_or_default();
    let description = from.describe(&run.workflow_id, &run.run_id).await?;
    Ok(description.workflow_execution_info.unwrap_or_default())
}

/// Adds the chain of a run. Returns false if it was there.
fn insert(first_runs: &mut BTreeMap<String, Vec<Uuid>>, info: &WorkflowExecutionInfo) -> bool {
    let id = info.execution.as_ref().map(|run| run.workflow_id.clone()).unwrap_or_default();
    let chains = first_runs.entry(id).or_insert_with(|| Vec::with_capacity(1));
    let is_new = !chains.contains(&first_run(info));
    if is_new {
        chains.push(first_run(info));
    }
    is_new
}

impl Selected {
    /// Evaluates a query on the backup.
    ///
    /// # Errors
    /// If the query is invalid, or matches nothing.
    pub(super) async fn find(from: Source<'_>, query: &str) -> Result<Self> {
        if query.trim().is_empty() {
            return Ok(Self::All);
        }
        let (mut first_runs, mut token) = (BTreeMap::new(), Bytes::new());
        loop {
            let (runs, next) = match lists::page(from.remote, from.namespace, query, token).await {
                Err(Error::Call { code: Code::InvalidArgument, message, .. }) => {
                    return Err(Error::Invalid(format!("--query: {message}")));
                }
                page => page?,
            };
            let mut runs =
                stream::iter(&runs).map(|run| describe_listed_run(from, run)).buffered(AT_ONCE);
            while let Some(info) = runs.try_next().await? {
                insert(&mut first_runs, &info);
            }
            token = next;
            if token.is_empty() {
                break;
            }
        }
        if first_runs.is_empty() {
            return Err(Error::Invalid(
                "--query matches no workflow. It applies to the workflows as they were at the time of the backup"
                    .into(),
            ));
        }
        let mut unvisited: Vec<String> = first_runs.keys().cloned().collect();
        let mut relatives = 0;
        while !unvisited.is_empty() {
            let ids = unvisited.split_off(unvisited.len().saturating_sub(AT_ONCE));
            let visits = ids.iter().map(|id| relatives_of(from, id, &first_runs[id]));
            for info in futures::future::try_join_all(visits).await?.into_iter().flatten() {
                if insert(&mut first_runs, &info) {
                    relatives += 1;
                    unvisited.extend(info.execution.map(|run| run.workflow_id));
                }
            }
        }
        Ok(Self::Chains { first_runs, relatives })
    }

    pub(super) fn is_whole(&self) -> bool {
        matches!(self, Self::All)
    }

    pub(super) fn relatives(&self) -> u64 {
        if let Self::Chains { relatives, .. } = self { *relatives } else { 0 }
    }

    /// True if runs of this workflow ID are selected.
    pub(super) fn has(&self, workflow_id: &str) -> bool {
        match self {
            Self::All => true,
            Self::Chains { first_runs, .. } => first_runs.contains_key(workflow_id),
        }
    }

    /// Calls `visit` for each selected run that meets `condition`, a list filter, for several at once.
    pub(super) async fn for_each(
        &self,
        from: Source<'_>,
        condition: &str,
        visit: &impl AsyncFn(WorkflowExecution, WorkflowExecutionInfo) -> Result<()>,
    ) -> Result<()> {
        let visit_list = async |query: String, chains: Option<&[Uuid]>, at_once: usize| {
            let mut token = Bytes::new();
            loop {
                let (runs, next) = lists::page(from.remote, from.namespace, &query, token).await?;
                let visit = async |info: WorkflowExecutionInfo| {
                    if let Some(chains) = chains
                        && !chains.contains(&first_run(&describe_listed_run(from, &info).await?))
                    {
                        return Ok(());
                    }
                    visit(info.execution.clone().unwrap_or_default(), info).await
                };
                stream::iter(runs).map(Ok).try_for_each_concurrent(at_once, visit).await?;
                token = next;
                if token.is_empty() {
                    return Ok(());
                }
            }
        };
        let Self::Chains { first_runs, .. } = self else {
            return visit_list(condition.to_owned(), None, AT_ONCE).await;
        };
        let visits = stream::iter(first_runs).map(Ok);
        // The runs of one ID go one by one, so the one that closed last becomes the latest.
        let visit_id = |(id, chains): (&String, _)| {
            let query = format!("{} AND {condition}", lists::runs_of(id));
            visit_list(query, Some(Vec::as_slice(chains)), 1)
        };
        visits.try_for_each_concurrent(AT_ONCE, visit_id).await
    }
}

/// The parent that waits for the open run of a workflow ID, and its children, if that run is in one of `chains`.
async fn relatives_of(
    from: Source<'_>,
    workflow_id: &str,
    chains: &[Uuid],
) -> Result<Vec<WorkflowExecutionInfo>> {
    let latest = none_if_missing(from.inspect(&execution(workflow_id, ""), None).await)?;
    let is_selected = |run: &Member| run.info().is_some_and(|i| chains.contains(&first_run(i)));
    let is_open = |run: &Member| run.on_source == SourceStatus::Open;
    let Some(mut run) = latest.filter(is_open).filter(is_selected) else { return Ok(Vec::new()) };
    let parent = from.waiting_parent(&run).await?.filter(is_open);
    let children = from.children(&mut run, 0, &mut BTreeSet::new()).await?;
    let relatives = parent.into_iter().chain(children);
    Ok(relatives.filter_map(|run| run.description.workflow_execution_info).collect())
}
