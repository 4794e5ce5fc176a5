//! Resets runs, and fetches what a reset's preview needs in addition to the history.

use std::collections::HashMap;

use everspan_proto::{workflow::WorkflowExecutionInfo, workflowservice as api};
use everspan_types::reset_guard;
use futures::future;
use tonic::{Code, Status};
use uuid::Uuid;

use super::watch;
use crate::{
    run::{RunName, state::is_open},
    visit::Visit,
};

/// Describes the latest run of the workflow that `run` belongs to.
pub(crate) async fn latest_run(
    visit: &Visit,
    run: &RunName,
) -> Result<WorkflowExecutionInfo, Status> {
    let latest = RunName { run: String::new(), ..run.clone() };
    Ok(watch::describe(visit, &latest).await?.workflow_execution_info.unwrap_or_default())
}

/// Describes a workflow's latest run like [`latest_run`], but returns an empty description if that run is deleted.
pub(crate) async fn latest_or_deleted(
    visit: &Visit,
    run: &RunName,
) -> Result<WorkflowExecutionInfo, Status> {
    match latest_run(visit, run).await {
        Err(status) if status.code() == Code::NotFound => Ok(WorkflowExecutionInfo::default()),
        found => found,
    }
}

/// The run ID of a described workflow execution; empty if it has none.
pub(crate) fn run_id(info: &WorkflowExecutionInfo) -> &str {
    info.execution.as_ref().map_or("", |execution| &execution.run_id)
}

/// Returns whether each child workflow is still open, keyed by the ID of the event that initiated it. Omits children
/// that the user may not see.
pub(crate) async fn running_children(
    visit: &Visit,
    children: Vec<(i64, String, String)>,
) -> Result<HashMap<i64, bool>, Status> {
    let runs = |(event, namespace, id): (i64, String, String)| async move {
        let child = RunName { namespace, id, run: String::new() };
        match latest_run(visit, &child).await {
            Ok(info) => Ok(Some((event, is_open(info.status())))),
            Err(status) if status.code() == Code::NotFound => Ok(Some((event, false))),
            Err(status) if status.code() == Code::PermissionDenied => Ok(None),
            Err(status) => Err(status),
        }
    };
    Ok(future::try_join_all(children.into_iter().map(runs)).await?.into_iter().flatten().collect())
}

/// Resets a run to an event, and returns the new run's ID. `latest` is the workflow's latest run as the user saw it.
/// The request ID is derived from the run, the event and `latest`, so the call is idempotent across users. The shard
/// refuses it if another run has started since.
pub(crate) async fn reset(
    visit: &Visit,
    run: &RunName,
    (point, latest): (i64, &str),
    reason: &str,
) -> Result<String, Status> {
    let name = format!("reset {} {point} {latest}", run.run);
    let unique = Uuid::new_v5(&Uuid::NAMESPACE_OID, name.as_bytes()).to_string();
    let request = api::ResetWorkflowExecutionRequest {
        namespace: run.namespace.clone(),
        workflow_execution: Some(run.execution()),
        reason: reason.to_owned(),
        workflow_task_finish_event_id: point,
        request_id: reset_guard::request_id(latest, &unique),
        identity: visit.identity(),
        ..Default::default()
    };
    Ok(visit.call(&request).await?.run_id)
}
