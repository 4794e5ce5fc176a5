//! Resets one workflow of a batch operation: finds the event to reset to, then resets the run.

use everspan_clock::now;
use everspan_history::{
    HistoryPager,
    reset::{ResetTargetError, TaskSearch, build_point},
};
use everspan_meta::{BatchOrder, BatchTarget};
use everspan_proto::{
    batch::BatchOperationReset,
    common::{WorkflowExecution, reset_options::Target},
    enums::ResetType,
    workflowservice as api,
};
use everspan_rpcs::{Rpcs, Sender};
use everspan_types::reset_guard;
use tonic::{Code, Status};

use super::{
    attempt::request_id,
    chains::{ChainEnds, is_named_run},
};

/// Page size for reading a history.
const PAGE_EVENTS: i32 = 1_000;

/// Resets a workflow as a job's operation says.
///
/// # Errors
/// `FAILED_PRECONDITION` if there is nothing to reset to or the run has been replaced, or the status of the call that failed.
pub(super) async fn reset<R: Rpcs>(
    rpcs: &R,
    server: &Sender,
    order: &BatchOrder,
    target: &BatchTarget,
    operation: BatchOperationReset,
) -> Result<(), Status> {
    let request = &order.request;
    let mut run = ResetRun {
        rpcs,
        server,
        namespace: &request.namespace,
        execution: WorkflowExecution {
            workflow_id: target.workflow_id.clone(),
            run_id: target.run_id.clone(),
        },
    };
    // Clients still send deprecated fields.
    #[allow(deprecated)]
    let (reset_type, old_reapply) = (operation.reset_type(), operation.reset_reapply_type);
    let options = operation.options.unwrap_or_default();
    let to = options.target.clone().unwrap_or(match reset_type {
        ResetType::LastWorkflowTask => Target::LastWorkflowTask(()),
        _ => Target::FirstWorkflowTask(()),
    });
    let mut once = request_id(order, target);
    if order.follows_chains() && !is_named_run(order, target) {
        let chain =
            ChainEnds::of(rpcs, server, &request.namespace, target).await.map_err(no_history)?;
        once = request_id(order, &chain.first(target));
        // Only a chain that was open during the job can be found twice, so its request ID never has the condition.
        let goes_on = chain.was_open(order);
        match chain.latest.filter(|_| goes_on) {
            // An event ID means nothing in another run.
            Some(_) if matches!(to, Target::WorkflowTaskId(_)) => {}
            Some(latest) => run.execution = latest,
            None => once = reset_guard::request_id(&target.run_id, &once),
        }
    }
    let event = match to {
        Target::FirstWorkflowTask(()) => run.workflow_task(false).await?,
        Target::LastWorkflowTask(()) => run.workflow_task(true).await?,
        Target::WorkflowTaskId(id) => id,
        Target::BuildId(build) => run.reset_point(&build, options.current_run_only).await?,
    };
    #[allow(deprecated)]
    let reset_reapply_type =
        if options.target.is_some() { options.reset_reapply_type } else { old_reapply };
    #[allow(deprecated)]
    let call = api::ResetWorkflowExecutionRequest {
        namespace: request.namespace.clone(),
        workflow_execution: Some(run.execution),
        reason: request.reason.clone(),
        request_id: once,
        workflow_task_finish_event_id: event,
        reset_reapply_type,
        reset_reapply_exclude_types: options.reset_reapply_exclude_types,
        post_reset_operations: operation.post_reset_operations,
        identity: operation.identity,
    };
    rpcs.call(&call, server).await.map(drop)
}

/// The run that will be reset.
struct ResetRun<'a, R> {
    rpcs: &'a R,
    server: &'a Sender,
    namespace: &'a str,
    execution: WorkflowExecution,
}

impl<R: Rpcs> ResetRun<'_, R> {
    /// Event ID of the first or the last completed workflow task. If none was completed, the event after the first
    /// scheduled one.
    async fn workflow_task(&self, is_last: bool) -> Result<i64, Status> {
        let mut pager = HistoryPager::new(self.namespace, self.execution.clone(), PAGE_EVENTS);
        let (rpcs, server, mut search) = (self.rpcs, self.server, TaskSearch::default());
        loop {
            let page = match is_last {
                true => pager.backward(|call| async move { rpcs.call(&call, server).await }).await,
                false => pager.forward(|call| async move { rpcs.call(&call, server).await }).await,
            };
            let Some(events) = page.map_err(no_history)? else {
                return search.fallback().ok_or_else(|| no_point(ResetTargetError::NoTask));
            };
            if let Some(event) = search.find(&events) {
                return Ok(event);
            }
        }
    }

    /// Finds the first workflow task that a build completed. It may be in an earlier run, which is then the one to
    /// reset.
    async fn reset_point(&mut self, build: &str, only_current: bool) -> Result<i64, Status> {
        let call = api::DescribeWorkflowExecutionRequest {
            namespace: self.namespace.to_owned(),
            execution: Some(self.execution.clone()),
        };
        let described = self.rpcs.call(&call, self.server).await?;
        let info = described.workflow_execution_info.unwrap_or_default();
        let current = info.execution.unwrap_or_default().run_id;
        let points = info.auto_reset_points.unwrap_or_default().points;
        let point = build_point(points, build, now(), only_current.then_some(&*current));
        let (run_id, event) = point.map_err(no_point)?;
        self.execution.run_id = run_id;
        Ok(event)
    }
}

fn no_point(why: ResetTargetError) -> Status {
    Status::failed_precondition(why.to_string())
}

/// A missing history counts as a failure of the reset, unlike a closed execution.
fn no_history(error: Status) -> Status {
    match error.code() {
        Code::NotFound => Status::failed_precondition(error.message()),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use everspan_proto::{
        enums::EventType,
        history::{History, HistoryEvent},
    };
    use futures::FutureExt;

    use super::*;
    use crate::testing::{ScriptedRpcs, answer};

    const FORWARDS: &str = "GetWorkflowExecutionHistory";

    fn page(
        events: &[(i64, EventType)],
        next: &'static str,
    ) -> api::GetWorkflowExecutionHistoryResponse {
        let event = |(event_id, kind): &(i64, EventType)| HistoryEvent {
            event_id: *event_id,
            event_type: *kind as i32,
            ..HistoryEvent::default()
        };
        api::GetWorkflowExecutionHistoryResponse {
            history: Some(History { events: events.iter().map(event).collect() }),
            next_page_token: next.into(),
            ..Default::default()
        }
    }

    fn first_task(rpcs: &ScriptedRpcs) -> Result<i64, Status> {
        let (server, execution) = (Sender::server(Duration::from_secs(1)), Default::default());
        let run = ResetRun { rpcs, server: &server, namespace: "n", execution };
        run.workflow_task(false).now_or_never().unwrap()
    }

    #[test]
    fn batch_reset_finds_first_workflow_task_on_later_history_page() {
        use EventType::{WorkflowExecutionStarted, WorkflowTaskCompleted, WorkflowTaskScheduled};
        let first = page(&[(1, WorkflowExecutionStarted), (2, WorkflowTaskScheduled)], "more");
        let second = page(&[(4, WorkflowTaskCompleted), (9, WorkflowTaskCompleted)], "and more");
        let rpcs = ScriptedRpcs::new([(FORWARDS, answer(&first)), (FORWARDS, answer(&second))]);
        assert_eq!(first_task(&rpcs).unwrap(), 4);
        assert_eq!(rpcs.unused_answers(), 0);
        let open = page(&[(2, WorkflowTaskScheduled), (3, EventType::WorkflowTaskStarted)], "");
        assert_eq!(first_task(&ScriptedRpcs::new([(FORWARDS, answer(&open))])).unwrap(), 3);
    }

    #[test]
    fn batch_reset_fails_for_run_without_reset_point() {
        let scheduled = answer(&page(&[(2, EventType::WorkflowTaskScheduled)], ""));
        for lost in [Err(Status::not_found("gone")), answer(&page(&[], "")), scheduled] {
            let refusal = first_task(&ScriptedRpcs::new([(FORWARDS, lost)])).unwrap_err();
            assert_eq!(refusal.code(), Code::FailedPrecondition);
        }
    }
}
