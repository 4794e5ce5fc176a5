//! Finds the archived runs of a deletion by filter, after the job has deleted those on the shards.
//!
//! A run leaves its shard only after the archive has it, so this order misses none. The archive lists a deleted run
//! until its writer has erased it. The job passes over such runs, and so counts each once.

use std::collections::BTreeSet;

use bytes::Bytes;
use everspan_meta::{BatchCursor, BatchOrder, BatchTarget};
use everspan_proto::{
    common::WorkflowExecution,
    workflowservice::{self as api, start_batch_operation_request::Operation},
};
use everspan_rpcs::{Rpcs, Sender, batch};
use everspan_shard::RunName;
use everspan_types::RunId;
use tonic::{Code, Status};

use super::{
    attempt::outcome,
    job::AttemptOutcome,
    targets::{LOOKUP_MAX, PAGE, TargetPage},
};

/// True if the job deletes workflows.
pub(super) fn is_deletion(order: &BatchOrder) -> bool {
    matches!(order.request.operation, Some(Operation::DeletionOperation(_)))
}

/// Lists the next archived runs that match, and that nobody has deleted yet.
///
/// # Errors
/// `INVALID_ARGUMENT` if the job can never continue. Other codes while the archive or a shard cannot be read.
pub(super) async fn find<R: Rpcs, F: Future<Output = Result<bool, Status>>>(
    rpcs: &R,
    order: &BatchOrder,
    token: &Bytes,
    is_erasure_pending: impl Fn(RunName) -> F,
) -> Result<TargetPage, Status> {
    let (server, namespace) = (Sender::server(LOOKUP_MAX), &order.request.namespace);
    let list = api::ListArchivedWorkflowExecutionsRequest {
        namespace: namespace.clone(),
        page_size: i32::try_from(PAGE).unwrap_or(i32::MAX),
        next_page_token: token.clone(),
        query: batch::filter(&order.request),
    };
    let page = rpcs.call(&list, &server).await?;
    // After a restore, the archive may have a run with two close times.
    let mut runs = BTreeSet::new();
    for listed in page.executions.into_iter().filter_map(|info| info.execution) {
        let run_id = listed.run_id.parse().map_err(|_| Status::internal("a run ID is invalid"))?;
        runs.insert(RunName { workflow_id: listed.workflow_id, run_id: RunId(run_id) });
    }
    let mut targets = Vec::new();
    for run in runs {
        let (workflow_id, run_id) = (run.workflow_id.clone(), run.run_id.to_string());
        if is_erasure_pending(run).await? {
            continue;
        }
        // The writer may have finished the erasure since the list was read.
        let target = BatchTarget { workflow_id: workflow_id.clone(), run_id: run_id.clone() };
        let describe = api::DescribeWorkflowExecutionRequest {
            namespace: namespace.clone(),
            execution: Some(WorkflowExecution { workflow_id, run_id }),
        };
        match rpcs.call(&describe, &server).await {
            Err(error) if error.code() == Code::NotFound => {}
            Err(error) if outcome(&Err(error.clone())) == AttemptOutcome::Later => {
                return Err(error);
            }
            // The deletion reports any other error.
            _ => targets.push(target),
        }
    }
    let next = page.next_page_token;
    let next = if next.is_empty() { BatchCursor::End } else { BatchCursor::Archived(next) };
    Ok(TargetPage { targets, next, total: None })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_proto::workflow::WorkflowExecutionInfo;
    use everspan_types::Time;
    use futures::{FutureExt, future::ready};
    use uuid::Uuid;

    use super::*;
    use crate::testing::{ScriptedRpcs, answer};

    const LIST: &str = "ListArchivedWorkflowExecutions";
    const DESCRIBE: &str = "DescribeWorkflowExecution";

    #[test]
    fn batch_job_over_archived_runs_skips_runs_already_deleted() {
        let info = |id: &str| WorkflowExecutionInfo {
            execution: Some(WorkflowExecution {
                workflow_id: id.into(),
                run_id: Uuid::nil().to_string(),
            }),
            ..Default::default()
        };
        let listed = api::ListArchivedWorkflowExecutionsResponse {
            executions: ["erased", "kept", "kept", "pending"].map(info).into(),
            next_page_token: "next".into(),
        };
        let order = BatchOrder { id: Uuid::nil(), start_time: Time::ZERO, request: Box::default() };
        let page = |kept| {
            let erased = Err(Status::not_found("erased"));
            let rpcs =
                ScriptedRpcs::new([(LIST, answer(&listed)), (DESCRIBE, erased), (DESCRIBE, kept)]);
            let is_pending = |run: RunName| ready(Ok(run.workflow_id == "pending"));
            find(&rpcs, &order, &Bytes::new(), is_pending).now_or_never().unwrap()
        };
        let found = page(Ok(Vec::new())).unwrap();
        let ids: Vec<&str> = found.targets.iter().map(|t| t.workflow_id.as_str()).collect();
        assert_eq!((ids, &found.next), (vec!["kept"], &BatchCursor::Archived("next".into())));
        assert!(page(Err(Status::unavailable("the store is gone"))).is_err());
    }
}
