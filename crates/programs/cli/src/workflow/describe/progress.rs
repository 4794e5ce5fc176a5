//! What a described run's worker and children say about it. Either may be missing, which does not fail the command.

use std::time::Duration;

use everspan_history::{METADATA_QUERY, current_details as details_in};
use everspan_proto::{
    common::WorkflowExecution,
    query::WorkflowQuery,
    workflow::PendingChildExecutionInfo,
    workflowservice::{DescribeWorkflowExecutionResponse, QueryWorkflowRequest},
};
use futures::future::join_all;

use super::causes::RunCauses;
use crate::workflow::session::Session;

const QUERY_WAIT_MAX: Duration = Duration::from_secs(1);
/// Most children that are checked, as in the web UI.
const CHILDREN_MAX: usize = 10;

/// What the workflow's code says about its progress. Empty unless a worker responds quickly.
pub(super) async fn current_details(
    session: &Session<'_>,
    run: &WorkflowExecution,
    described: &DescribeWorkflowExecutionResponse,
) -> String {
    // A query would wait for the pending task.
    if described.pending_workflow_task.is_some() {
        return String::new();
    }
    let request = QueryWorkflowRequest {
        namespace: session.namespace(),
        execution: Some(run.clone()),
        query: Some(WorkflowQuery { query_type: METADATA_QUERY.into(), ..Default::default() }),
        ..Default::default()
    };
    let reply = tokio::time::timeout(QUERY_WAIT_MAX, session.call(&request)).await;
    let result = reply.ok().and_then(|reply| reply.ok()?.query_result?.payloads.pop());
    result.as_ref().map(details_in).unwrap_or_default()
}

/// For each of the first children, why it is stuck; empty if it is not.
pub(super) async fn stuck_children(
    session: &Session<'_>,
    children: &[PendingChildExecutionInfo],
) -> Vec<String> {
    let checks = children.iter().take(CHILDREN_MAX).map(|child| async {
        let run = WorkflowExecution {
            workflow_id: child.workflow_id.clone(),
            run_id: child.run_id.clone(),
        };
        RunCauses::find(session, &run).await.first_cause()
    });
    join_all(checks).await
}
