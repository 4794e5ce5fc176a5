//! Finds which executions the request for a batch operation selects.

use everspan_proto::{
    batch::batch_operation_unpause_activities,
    common::Execution,
    enums::ExecutionType,
    workflowservice::{StartBatchOperationRequest, start_batch_operation_request::Operation},
};
use everspan_types::filter::quoted;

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
pub fn named(request: &StartBatchOperationRequest) -> Vec<Execution> {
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
        let paused = quoted(&format!("property:activityType={name}"));
        query = format!("TemporalPauseInfo = {paused} AND ({query})");
    }
    match &request.operation {
        Some(
            Operation::DeletionOperation(_)
            | Operation::ResetOperation(_)
            | Operation::DeleteActivitiesOperation(_)
            | Operation::DeleteNexusOperationsOperation(_),
        ) => query,
        _ => format!("({query}) AND (ExecutionStatus = 'Running' OR ExecutionStatus = 'Paused')"),
    }
}
