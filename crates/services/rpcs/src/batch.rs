//! Finds which executions the request for a batch operation selects.

use std::collections::BTreeMap;

use everspan_proto::{
    batch::{BatchOperationUnpauseActivities, batch_operation_unpause_activities},
    common::{Execution, WorkflowExecution},
    enums::ExecutionType,
    workflowservice::{
        self as api, StartBatchOperationRequest, start_batch_operation_request::Operation,
    },
};
use everspan_types::{concurrency::StartRate, filter::quote};
use futures::{StreamExt, stream};

/// Most closed runs that are checked before a reset, and how many at once.
const CHECKED_RUNS_MAX: i32 = 500;
const CHECKS_AT_ONCE: usize = 8;

/// The type of the executions that a request applies to.
#[must_use]
pub fn execution_type(request: &StartBatchOperationRequest) -> ExecutionType {
    match request.operation {
        Some(
            Operation::TerminateActivitiesOperation(_)
            | Operation::CancelActivitiesOperation(_)
            | Operation::DeleteActivitiesOperation(_),
        ) => ExecutionType::Activity,
        Some(
            Operation::TerminateNexusOperationsOperation(_)
            | Operation::CancelNexusOperationsOperation(_)
            | Operation::DeleteNexusOperationsOperation(_),
        ) => ExecutionType::NexusOperation,
        _ => ExecutionType::Workflow,
    }
}

/// The executions that a request names, as the API shows them.
#[must_use]
pub fn named_executions(request: &StartBatchOperationRequest) -> Vec<Execution> {
    if !request.target_executions.is_empty() {
        return request.target_executions.clone();
    }
    // Clients still send deprecated fields. They name the same kind of execution as the operation.
    #[allow(deprecated)]
    let given = request.executions.iter();
    let kind = execution_type(request);
    let unified = given.map(|execution| Execution {
        r#type: kind as i32,
        business_id: execution.workflow_id.clone(),
        run_id: execution.run_id.clone(),
    });
    unified.collect()
}

/// The filter for a request's executions. It adds a condition for open ones if the operation has no effect on others.
#[must_use]
pub fn filter(request: &StartBatchOperationRequest) -> String {
    use batch_operation_unpause_activities::Activity;
    let mut query = request.visibility_query.clone();
    if let Some(Operation::UnpauseActivitiesOperation(unpause)) = &request.operation
        && let Some(Activity::Type(name)) = &unpause.activity
    {
        let paused = quote(&format!("property:activityType={name}"));
        query = format!("TemporalPauseInfo = {paused} AND ({query})");
    }
    match &request.operation {
        Some(
            Operation::DeletionOperation(_)
            | Operation::ResetOperation(_)
            | Operation::DeleteActivitiesOperation(_)
            | Operation::DeleteNexusOperationsOperation(_),
        ) => query,
        _ => format!("({query}) AND ({})", crate::counts::OPEN),
    }
}

/// The request for a job that unpauses all paused activities of a type, at up to `rate`.
#[must_use]
pub fn unpause_all(
    (namespace, job_id): (String, String),
    activity_type: &str,
    identity: String,
    rate: Option<StartRate>,
) -> StartBatchOperationRequest {
    let activity = Some(batch_operation_unpause_activities::Activity::Type(activity_type.into()));
    let unpause = BatchOperationUnpauseActivities { identity, activity, ..Default::default() };
    let per_second = rate.map(|rate| rate.starts as f32 / rate.period().as_secs_f32());
    StartBatchOperationRequest {
        namespace,
        job_id,
        visibility_query: "ExecutionStatus IN ('Running', 'Paused')".into(),
        reason: format!("Resume the activities of type {activity_type}"),
        max_operations_per_second: per_second.unwrap_or_default(),
        operation: Some(Operation::UnpauseActivitiesOperation(unpause)),
        ..Default::default()
    }
}

/// Why the activities that a rule has paused are not unpaused while it exists.
#[must_use]
pub fn rule_exists_text(rule_id: &str) -> String {
    format!(
        "the rule {rule_id} has paused some of these activities, and would pause them again. Delete it on the web \
         UI's Rules page, and resume again"
    )
}

/// The matches of a filter that later runs have replaced. A job does not reset them.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplacedRuns {
    pub count: u64,
    /// True if some runs were not checked, so that there may be more.
    pub is_partial: bool,
}

impl ReplacedRuns {
    /// Counts them with the caller's calls, which return None if they fail.
    pub async fn find(
        namespace: &str,
        filter: &str,
        list: impl AsyncFn(
            api::ListWorkflowExecutionsRequest,
        ) -> Option<api::ListWorkflowExecutionsResponse>,
        describe: impl AsyncFn(
            api::DescribeWorkflowExecutionRequest,
        ) -> Option<api::DescribeWorkflowExecutionResponse>,
    ) -> Self {
        let closed = "CloseTime IS NOT NULL";
        let query = match filter.trim() {
            "" => closed.to_owned(),
            filter => format!("({filter}) AND {closed}"),
        };
        let request = api::ListWorkflowExecutionsRequest {
            namespace: namespace.to_owned(),
            page_size: CHECKED_RUNS_MAX,
            query,
            ..Default::default()
        };
        let Some(page) = list(request).await else { return Self { count: 0, is_partial: true } };
        let mut runs = BTreeMap::<String, Vec<String>>::new();
        for run in page.executions.into_iter().filter_map(|info| info.execution) {
            runs.entry(run.workflow_id).or_default().push(run.run_id);
        }
        let describe = &describe;
        let counts = stream::iter(runs).map(|(workflow_id, runs)| async move {
            let execution = Some(WorkflowExecution { workflow_id, run_id: String::new() });
            let request = api::DescribeWorkflowExecutionRequest {
                namespace: namespace.to_owned(),
                execution,
            };
            let latest = describe(request).await?.workflow_execution_info?.execution?.run_id;
            Some(runs.iter().filter(|run| **run != latest).count() as u64)
        });
        let mut counts = counts.buffer_unordered(CHECKS_AT_ONCE);
        let mut found = Self { count: 0, is_partial: !page.next_page_token.is_empty() };
        while let Some(count) = counts.next().await {
            // Further calls would each wait for the same shard.
            let Some(count) = count else { return Self { is_partial: true, ..found } };
            found.count += count;
        }
        found
    }

    /// The words before the number of the other matches.
    #[must_use]
    pub fn qualifier(self) -> &'static str {
        if self.is_partial { "at most " } else { "" }
    }
}
