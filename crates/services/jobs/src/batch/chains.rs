//! Follows workflows that continue in another run while a job signals, cancels, terminates, resets or deletes them.
//!
//! A listed run may close before its turn: the call then goes to the latest run of its chain. A run may also close
//! before it is listed, and its successor is at the top of the list, which the job has passed. So the job ends with a
//! search for the runs that closed meanwhile. Request IDs name the chain, so each call takes effect once.

use std::sync::Arc;

use bytes::Bytes;
use everspan_meta::{BatchCursor, BatchOrder, BatchTarget, Namespace, type_name};
use everspan_proto::{
    common::WorkflowExecution,
    workflow::WorkflowExecutionInfo,
    workflowservice::{self as api, start_batch_operation_request::Operation},
};
use everspan_rpcs::{Rpcs, Sender, batch};
use everspan_shard::Shards;
use everspan_types::{Error, NamespaceId, Time, filter::quote};
use everspan_visibility::{AttributeType, PageToken, Query, Record};
use tonic::{Code, Status};

use super::{
    attempt::outcome,
    job::AttemptOutcome,
    targets::{PAGE, TargetPage},
};

/// True for a deletion by filter that began under protocol 14. It counts runs, not workflows.
pub(super) fn deletes_successors(order: &BatchOrder) -> bool {
    order.id.get_version_num() == 7
        && matches!(order.request.operation, Some(Operation::DeletionOperation(_)))
        && !order.request.visibility_query.trim().is_empty()
}

/// Deletes a run, and those that have continued it since the job began and match the filter.
///
/// # Errors
/// The status of the call that failed.
pub(super) async fn delete_with_successors<R: Rpcs>(
    rpcs: &R,
    server: &Sender,
    order: &BatchOrder,
    target: &BatchTarget,
) -> Result<(), Status> {
    let namespace = &order.request.namespace;
    let BatchTarget { workflow_id, run_id } = target.clone();
    let execution = Some(WorkflowExecution { workflow_id, run_id });
    let call = api::DescribeWorkflowExecutionRequest {
        namespace: namespace.clone(),
        execution: execution.clone(),
    };
    let listed = match rpcs.call(&call, server).await {
        Ok(described) => described.workflow_execution_info.unwrap_or_default(),
        Err(error) if outcome(&Err(error.clone())) == AttemptOutcome::Later => return Err(error),
        Err(_) => return delete(rpcs, server, namespace, execution).await,
    };
    let closed = listed.close_time.as_ref().map(Time::from_proto);
    // The listed run goes last, so that another attempt still finds the chain.
    if closed.is_some_and(|at| at >= order.start_time) {
        delete_successors(rpcs, server, order, target, &listed.first_run_id).await?;
    }
    delete(rpcs, server, namespace, execution).await?;
    if closed.is_none() {
        // It may have continued since its description.
        delete_successors(rpcs, server, order, target, &listed.first_run_id).await?;
    }
    Ok(())
}

async fn delete_successors<R: Rpcs>(
    rpcs: &R,
    server: &Sender,
    order: &BatchOrder,
    target: &BatchTarget,
    first_run_id: &str,
) -> Result<(), Status> {
    let (request, began) = (&order.request, order.start_time.to_proto());
    let (filter, id) = (&request.visibility_query, quoted_ids(std::slice::from_ref(target)));
    let call = api::ListWorkflowExecutionsRequest {
        namespace: request.namespace.clone(),
        query: format!("({filter}) AND WorkflowId = {id} AND StartTime >= '{began}'"),
        ..Default::default()
    };
    loop {
        let mut is_done = true;
        for run in rpcs.call(&call, server).await?.executions {
            // Lists do not name a run's chain.
            let describe = api::DescribeWorkflowExecutionRequest {
                namespace: request.namespace.clone(),
                execution: run.execution,
            };
            let info = match rpcs.call(&describe, server).await {
                Err(error) if error.code() == Code::NotFound => None,
                described => described?.workflow_execution_info,
            };
            if info.is_some_and(|info| info.first_run_id == first_run_id) {
                delete(rpcs, server, &request.namespace, describe.execution).await?;
                is_done = false;
            }
        }
        if is_done {
            return Ok(());
        }
    }
}

async fn delete<R: Rpcs>(
    rpcs: &R,
    server: &Sender,
    namespace: &str,
    workflow_execution: Option<WorkflowExecution>,
) -> Result<(), Status> {
    let call =
        api::DeleteWorkflowExecutionRequest { namespace: namespace.to_owned(), workflow_execution };
    match rpcs.call(&call, server).await {
        Err(error) if error.code() != Code::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// True if the caller chose this very run.
pub(super) fn is_named_run(order: &BatchOrder, target: &BatchTarget) -> bool {
    batch::named_executions(&order.request).iter().any(|given| given.run_id == target.run_id)
}

/// A run, and the latest one of its workflow ID if that is of the same chain.
pub(super) struct ChainEnds {
    pub(super) listed: WorkflowExecutionInfo,
    pub(super) latest: Option<WorkflowExecution>,
}

impl ChainEnds {
    /// Describes a target's chain.
    ///
    /// # Errors
    /// `NOT_FOUND` if the run is deleted, or the status of the call that failed.
    pub(super) async fn of<R: Rpcs>(
        rpcs: &R,
        server: &Sender,
        namespace: &str,
        target: &BatchTarget,
    ) -> Result<Self, Status> {
        let describe = |run_id: &str| api::DescribeWorkflowExecutionRequest {
            namespace: namespace.to_owned(),
            execution: Some(WorkflowExecution {
                workflow_id: target.workflow_id.clone(),
                run_id: run_id.to_owned(),
            }),
        };
        let (of_listed, of_latest) = (describe(&target.run_id), describe(""));
        let listed =
            rpcs.call(&of_listed, server).await?.workflow_execution_info.unwrap_or_default();
        if listed.close_time.is_none() {
            return Ok(Self { latest: listed.execution.clone(), listed });
        }
        let latest = match rpcs.call(&of_latest, server).await {
            Err(error) if error.code() == Code::NotFound => None,
            described => described?.workflow_execution_info,
        };
        let latest = latest.filter(|latest| latest.first_run_id == listed.first_run_id);
        Ok(Self { listed, latest: latest.and_then(|latest| latest.execution) })
    }

    /// True if the listed run was open at some time during the job.
    pub(super) fn was_open(&self, order: &BatchOrder) -> bool {
        self.listed.close_time.as_ref().is_none_or(|at| Time::from_proto(at) >= order.start_time)
    }

    /// The first run, which stands for the chain in request IDs.
    pub(super) fn first(&self, target: &BatchTarget) -> BatchTarget {
        BatchTarget { run_id: self.listed.first_run_id.clone(), ..target.clone() }
    }
}

/// The next workflows that were open when the job began, and are in another run now. That run matches the filter, or the
/// earlier one did while it was open.
///
/// # Errors
/// If the filter is not valid, or a shard does not answer.
pub(super) async fn find_continued(
    shards: &Shards,
    namespace: &Namespace,
    order: &BatchOrder,
    token: &Bytes,
) -> Result<TargetPage, Error> {
    let parse = |text: &str| {
        let custom = |name: &str| {
            AttributeType::from_name(type_name((*namespace.attributes.get(name)?).try_into().ok()?))
        };
        Query::parse_at(text, &custom, order.start_time).map(Arc::new)
    };
    let (filter, began) = (&order.request.visibility_query, order.start_time.to_proto());
    let mut query = format!("CloseTime >= '{began}' AND StartTime <= '{began}'");
    if matches!(order.request.operation, Some(Operation::ResetOperation(_))) {
        query += " AND ExecutionStatus != 'Terminated'";
    }
    let after = if token.is_empty() { None } else { Some(PageToken::from_bytes(token)?.cursor) };
    let closed = shards.list(namespace.id, parse(&query)?, after, PAGE).await?;
    let next = closed.next.map(|cursor| PageToken { query: 0, cursor, now: None }.to_bytes());
    let next = next.map_or(BatchCursor::End, BatchCursor::Continued);
    let mut page = TargetPage { targets: Vec::new(), next, total: None };
    if closed.records.is_empty() {
        return Ok(page);
    }
    let target = |run: &Record| BatchTarget {
        workflow_id: run.workflow_id.clone(),
        run_id: run.run_id.to_string(),
    };
    let ids = quoted_ids(&closed.records.iter().map(target).collect::<Vec<_>>());
    let open = format!(
        "WorkflowId IN ({ids}) AND (ExecutionStatus = 'Running' OR ExecutionStatus = 'Paused')"
    );
    let matching =
        list_all(shards, namespace.id, parse(&format!("({filter}) AND {open}"))?).await?;
    let (open, filter) = (list_all(shards, namespace.id, parse(&open)?).await?, parse(filter)?);
    for run in &closed.records {
        let follows = |next: &Record| next.first_run_id == run.first_run_id;
        if let Some(successor) = matching.iter().find(|next| follows(next)) {
            page.targets.push(target(successor));
        } else if order.follows_chains()
            && open.iter().any(follows)
            && filter.matched_while_open(run)
        {
            page.targets.push(target(run));
        }
    }
    Ok(page)
}

fn quoted_ids(runs: &[BatchTarget]) -> String {
    runs.iter().map(|run| quote(&run.workflow_id)).collect::<Vec<_>>().join(", ")
}

async fn list_all(
    shards: &Shards,
    namespace: NamespaceId,
    query: Arc<Query>,
) -> Result<Vec<Record>, Error> {
    let (mut records, mut after) = (Vec::new(), None);
    loop {
        let page = shards.list(namespace, query.clone(), after, PAGE).await?;
        records.extend(page.records);
        after = page.next;
        if after.is_none() {
            return Ok(records);
        }
    }
}
