//! Finds the executions of a batch operation, page by page.

use std::time::Duration;

use everspan_meta::{BatchCursor, BatchOrder, BatchTarget};
use everspan_proto::{
    activity::ActivityExecutionListInfo,
    common::{Execution, WorkflowExecution},
    enums::{ExecutionType, WorkflowExecutionStatus},
    nexus_api::NexusOperationExecutionListInfo,
    workflow::WorkflowExecutionInfo,
    workflowservice::{
        self as api, StartBatchOperationRequest, start_batch_operation_request::Operation,
    },
};
use everspan_rpcs::{Rpcs, Sender, batch};
use everspan_types::Time;
use futures::future::try_join_all;
use tonic::{Code, Status};
use uuid::Uuid;

use super::{attempt::outcome, job::AttemptOutcome};

/// Number of executions on a page.
pub(super) const PAGE: usize = 100;
/// Timeout for a count or a description.
pub(super) const LOOKUP_MAX: Duration = Duration::from_secs(60);
/// Timeout for a page. Its search may read all executions of the namespace, and would begin again after a timeout.
pub(super) const SEARCH_MAX: Duration = Duration::from_secs(24 * 3_600);

/// Executions of a batch operation.
pub(super) struct TargetPage {
    pub(super) targets: Vec<BatchTarget>,
    /// The position after them.
    pub(super) next: BatchCursor,
    /// Number of all executions, if it was counted.
    pub(super) total: Option<u64>,
}

/// Lists the next executions of a job.
///
/// # Errors
/// `INVALID_ARGUMENT` if the job can never continue.
pub(super) async fn find<R: Rpcs>(
    rpcs: &R,
    order: &BatchOrder,
    cursor: &BatchCursor,
) -> Result<TargetPage, Status> {
    let server = Sender::server(LOOKUP_MAX);
    let request = &order.request;
    if request.visibility_query.is_empty() {
        return next_named_targets(rpcs, request, cursor).await;
    }
    let (namespace, query) = (request.namespace.clone(), batch::filter(request));
    let kind = batch::execution_type(request);
    let total = if *cursor == BatchCursor::Start {
        // The total is corrected at the end, so a count that fails must not delay the job.
        let (namespace, query) = (namespace.clone(), query.clone());
        let counted = if kind == ExecutionType::Activity {
            let count = api::CountActivityExecutionsRequest { namespace, query };
            rpcs.call(&count, &server).await.map(|counted| counted.count)
        } else if kind == ExecutionType::NexusOperation {
            let count = api::CountNexusOperationExecutionsRequest { namespace, query };
            rpcs.call(&count, &server).await.map(|counted| counted.count)
        } else {
            let count = api::CountWorkflowExecutionsRequest { namespace, query };
            rpcs.call(&count, &server).await.map(|counted| counted.count)
        };
        Some(counted.map_or(0, |count| u64::try_from(count).unwrap_or(0)))
    } else {
        None
    };
    let next_page_token = match cursor {
        BatchCursor::Page(token) => token.clone(),
        _ => bytes::Bytes::new(),
    };
    let server = Sender::server(SEARCH_MAX);
    let page_size = i32::try_from(PAGE).unwrap_or(i32::MAX);
    let (targets, next) = if kind == ExecutionType::Activity {
        let list =
            api::ListActivityExecutionsRequest { namespace, page_size, next_page_token, query };
        let page = rpcs.call(&list, &server).await?;
        let target = |e: ActivityExecutionListInfo| BatchTarget {
            workflow_id: e.activity_id,
            run_id: e.run_id,
        };
        (page.executions.into_iter().map(target).collect(), page.next_page_token)
    } else if kind == ExecutionType::NexusOperation {
        let list = api::ListNexusOperationExecutionsRequest {
            namespace,
            page_size,
            next_page_token,
            query,
        };
        let page = rpcs.call(&list, &server).await?;
        let target = |e: NexusOperationExecutionListInfo| BatchTarget {
            workflow_id: e.operation_id,
            run_id: e.run_id,
        };
        (page.operations.into_iter().map(target).collect(), page.next_page_token)
    } else {
        let list =
            api::ListWorkflowExecutionsRequest { namespace, page_size, next_page_token, query };
        let page = rpcs.call(&list, &server).await?;
        let infos = page.executions.into_iter().filter(|info| !was_reset(order, info));
        let executions = infos.filter_map(|info| info.execution);
        let targets =
            executions.map(|e| BatchTarget { workflow_id: e.workflow_id, run_id: e.run_id });
        (targets.collect(), page.next_page_token)
    };
    let next = if next.is_empty() { BatchCursor::End } else { BatchCursor::Page(next) };
    Ok(TargetPage { targets, next, total })
}

/// True if this job has reset the run, or created it by a reset. The first appears again as a closed run further down
/// the list, and the second may appear too.
fn was_reset(order: &BatchOrder, info: &WorkflowExecutionInfo) -> bool {
    let is_since = |time: &Option<prost_types::Timestamp>| {
        time.as_ref().map(Time::from_proto).is_some_and(|at| at > order.start_time)
    };
    matches!(order.request.operation, Some(Operation::ResetOperation(_)))
        && is_since(&info.close_time)
        && (info.status() == WorkflowExecutionStatus::Terminated || is_since(&info.start_time))
}

/// The next of the executions that the request names.
async fn next_named_targets<R: Rpcs>(
    rpcs: &R,
    request: &StartBatchOperationRequest,
    cursor: &BatchCursor,
) -> Result<TargetPage, Status> {
    let all = batch::named_executions(request);
    let from = match cursor {
        BatchCursor::Given(from) => usize::try_from(*from).unwrap_or(usize::MAX),
        _ => 0,
    };
    let page = all.iter().skip(from).take(PAGE);
    let targets = try_join_all(page.map(|e| current_run(rpcs, request, e))).await?;
    let at = from.saturating_add(PAGE);
    let next = if at < all.len() { BatchCursor::Given(at as u64) } else { BatchCursor::End };
    Ok(TargetPage { targets, next, total: Some(all.len() as u64) })
}

/// Resolves a named execution to its current run, so that the job does not affect later chains.
async fn current_run<R: Rpcs>(
    rpcs: &R,
    request: &StartBatchOperationRequest,
    given: &Execution,
) -> Result<BatchTarget, Status> {
    let (workflow_id, run_id) = (given.business_id.clone(), given.run_id.clone());
    if !run_id.is_empty() {
        return Ok(BatchTarget { workflow_id, run_id });
    }
    let server = Sender::server(LOOKUP_MAX);
    let namespace = request.namespace.clone();
    let kind = batch::execution_type(request);
    let found = if kind == ExecutionType::Activity {
        let activity_id = workflow_id.clone();
        let describe =
            api::DescribeActivityExecutionRequest { namespace, activity_id, ..Default::default() };
        rpcs.call(&describe, &server).await.map(|described| described.run_id)
    } else if kind == ExecutionType::NexusOperation {
        let operation_id = workflow_id.clone();
        let describe = api::DescribeNexusOperationExecutionRequest {
            namespace,
            operation_id,
            ..Default::default()
        };
        rpcs.call(&describe, &server).await.map(|described| described.run_id)
    } else {
        let execution = Some(WorkflowExecution { workflow_id: workflow_id.clone(), run_id });
        let describe = api::DescribeWorkflowExecutionRequest { namespace, execution };
        rpcs.call(&describe, &server).await.map(|described| {
            let info = described.workflow_execution_info.unwrap_or_default();
            info.execution.unwrap_or_default().run_id
        })
    };
    let run_id = match found {
        Ok(run_id) => run_id,
        // The execution does not exist. Later runs must not be affected.
        Err(error) if error.code() == Code::NotFound => Uuid::nil().to_string(),
        Err(error) => match outcome(&Err(error.clone())) {
            AttemptOutcome::Later => return Err(error),
            // The operation will report the error.
            AttemptOutcome::Done | AttemptOutcome::Failed => String::new(),
        },
    };
    Ok(BatchTarget { workflow_id, run_id })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures::FutureExt;

    use super::*;
    use crate::testing::{ScriptedRpcs, answer};

    fn order(request: StartBatchOperationRequest) -> BatchOrder {
        BatchOrder { id: Uuid::nil(), start_time: Time::from_millis(5), request: Box::new(request) }
    }

    fn info(workflow_id: &str, close_ms: u64) -> WorkflowExecutionInfo {
        let (workflow_id, run_id) = (workflow_id.to_owned(), "r".to_owned());
        let mut info = WorkflowExecutionInfo {
            execution: Some(WorkflowExecution { workflow_id, run_id }),
            close_time: Some(Time::from_millis(close_ms).to_proto()),
            ..Default::default()
        };
        info.set_status(WorkflowExecutionStatus::Terminated);
        info
    }

    #[test]
    fn batch_targets_omit_runs_created_by_same_reset_job() {
        let counted = api::CountWorkflowExecutionsResponse { count: 7, ..Default::default() };
        let listed = api::ListWorkflowExecutionsResponse {
            executions: vec![info("old", 4), info("reset", 6)],
            next_page_token: "next".into(),
        };
        let reset = order(StartBatchOperationRequest {
            visibility_query: "WorkflowType = 'a'".into(),
            operation: Some(Operation::ResetOperation(Default::default())),
            ..Default::default()
        });
        let rpcs = ScriptedRpcs::new([
            ("CountWorkflowExecutions", answer(&counted)),
            ("ListWorkflowExecutions", answer(&listed)),
        ]);
        let page = find(&rpcs, &reset, &BatchCursor::Start).now_or_never().unwrap().unwrap();
        let found: Vec<&str> = page.targets.iter().map(|t| t.workflow_id.as_str()).collect();
        assert_eq!((found, page.total), (vec!["old"], Some(7)));
        assert_eq!(page.next, BatchCursor::Page("next".into()));
    }

    #[test]
    fn batch_target_without_run_id_resolves_to_current_run() {
        const DESCRIBE: &str = "DescribeWorkflowExecution";
        let execution = |workflow_id: &str, run_id: &str| Execution {
            business_id: workflow_id.into(),
            run_id: run_id.into(),
            ..Default::default()
        };
        let named = order(StartBatchOperationRequest {
            target_executions: vec![execution("a", "x"), execution("b", ""), execution("c", "")],
            ..Default::default()
        });
        let described = api::DescribeWorkflowExecutionResponse {
            workflow_execution_info: Some(info("b", 0)),
            ..Default::default()
        };
        let rpcs = ScriptedRpcs::new([
            (DESCRIBE, answer(&described)),
            (DESCRIBE, Err(Status::not_found("c"))),
        ]);
        let page = find(&rpcs, &named, &BatchCursor::Start).now_or_never().unwrap().unwrap();
        let runs: Vec<&str> = page.targets.iter().map(|t| t.run_id.as_str()).collect();
        assert_eq!(runs, ["x", "r", "00000000-0000-0000-0000-000000000000"]);
        assert_eq!((page.next, page.total), (BatchCursor::End, Some(3)));
        let busy = ScriptedRpcs::new([(DESCRIBE, Err(Status::unavailable("later")))]);
        assert!(find(&busy, &named, &BatchCursor::Start).now_or_never().unwrap().is_err());
    }
}
