//! Checks the requests that start batch operations. The error messages are the Temporal server's, in its order.

use everspan_proto::{
    batch::{
        batch_operation_reset_activities, batch_operation_unpause_activities,
        batch_operation_update_activity_options,
    },
    enums::{ExecutionType, ResetType},
    workflowservice::{StartBatchOperationRequest, start_batch_operation_request::Operation},
};
use everspan_rpcs::batch::execution_type;
use everspan_types::{Error, Result};

const NO_ACTIVITY: &str = "Either activity type must be set, or match all should be set to true";

fn invalid<T>(text: impl Into<String>) -> Result<T> {
    Err(Error::invalid(text))
}

/// Name of an operation in the Temporal server's errors.
fn name(operation: &Operation) -> String {
    let name = match operation {
        Operation::TerminationOperation(_) => "TerminationOperation",
        Operation::SignalOperation(_) => "SignalOperation",
        Operation::CancellationOperation(_) => "CancellationOperation",
        Operation::DeletionOperation(_) => "DeletionOperation",
        Operation::ResetOperation(_) => "ResetOperation",
        Operation::UpdateWorkflowOptionsOperation(_) => "UpdateWorkflowOptionsOperation",
        Operation::UnpauseActivitiesOperation(_) => "UnpauseActivitiesOperation",
        Operation::ResetActivitiesOperation(_) => "ResetActivitiesOperation",
        Operation::UpdateActivityOptionsOperation(_) => "UpdateActivityOptionsOperation",
        Operation::CancelActivitiesOperation(_) => "CancelActivitiesOperation",
        Operation::TerminateActivitiesOperation(_) => "TerminateActivitiesOperation",
        Operation::DeleteActivitiesOperation(_) => "DeleteActivitiesOperation",
        Operation::CancelNexusOperationsOperation(_) => "CancelNexusOperationsOperation",
        Operation::TerminateNexusOperationsOperation(_) => "TerminateNexusOperationsOperation",
        Operation::DeleteNexusOperationsOperation(_) => "DeleteNexusOperationsOperation",
    };
    format!("*workflowservice.StartBatchOperationRequest_{name}")
}

fn type_name(kind: ExecutionType) -> &'static str {
    match kind {
        ExecutionType::Workflow => "Workflow",
        ExecutionType::Activity => "Activity",
        ExecutionType::NexusOperation => "NexusOperation",
        ExecutionType::Unspecified => "Unspecified",
    }
}

/// Validates a request on its own.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub(crate) fn check(r: &StartBatchOperationRequest) -> Result<()> {
    // Clients still send deprecated fields.
    #[allow(deprecated)]
    let has_executions = !r.executions.is_empty();
    let selectors =
        [!r.visibility_query.is_empty(), has_executions, !r.target_executions.is_empty()];
    let selectors = selectors.into_iter().filter(|is_set| *is_set).count();
    let Some(operation) = r.operation.as_ref().filter(|_| !r.reason.is_empty() && selectors > 0)
    else {
        return invalid(
            "must provide required parameters: BatchType,Reason,Namespace, AND one of (Query OR \
             Executions OR TargetExecutions)",
        );
    };
    if r.job_id.is_empty() {
        return invalid("JobId is not set on request.");
    }
    if selectors > 1 {
        return invalid(
            "visibility query, executions, and target executions are mutually exclusive",
        );
    }
    for (position, execution) in r.target_executions.iter().enumerate() {
        let (kind, required) = (type_name(execution.r#type()), type_name(execution_type(r)));
        if kind != required {
            return invalid(format!(
                "target_executions[{position}] has type {kind}, but operation {} requires {required}",
                name(operation)
            ));
        }
    }
    check_operation(operation)
}

fn check_operation(operation: &Operation) -> Result<()> {
    match operation {
        Operation::SignalOperation(o) if o.signal.is_empty() => invalid("must provide signal name"),
        Operation::UpdateWorkflowOptionsOperation(o) => {
            if o.workflow_execution_options.is_none() {
                return invalid("must provide UpdateOptions");
            }
            if o.update_mask.is_none() {
                return invalid("must provide UpdateMask");
            }
            Ok(())
        }
        Operation::ResetOperation(o) => {
            #[allow(deprecated)]
            let kind = o.reset_type;
            match &o.options {
                Some(options) if options.target.is_none() => invalid("batch reset missing target"),
                Some(_) => Ok(()),
                None => match ResetType::try_from(kind) {
                    Ok(ResetType::Unspecified) => invalid("unknown batch reset type Unspecified"),
                    Ok(_) => Ok(()),
                    Err(_) => invalid(format!("unknown batch reset type {kind}")),
                },
            }
        }
        Operation::UnpauseActivitiesOperation(o) => {
            use batch_operation_unpause_activities::Activity;
            match &o.activity {
                None => invalid("activity filter must be set"),
                Some(Activity::Type(name)) if name.is_empty() => invalid(NO_ACTIVITY),
                Some(Activity::MatchAll(false)) => invalid(NO_ACTIVITY),
                Some(_) => Ok(()),
            }
        }
        Operation::ResetActivitiesOperation(o) => {
            use batch_operation_reset_activities::Activity;
            match &o.activity {
                None => invalid("must provide ActivityType or MatchAll"),
                Some(Activity::Type(name)) if name.is_empty() => invalid(NO_ACTIVITY),
                Some(Activity::MatchAll(false)) => invalid(NO_ACTIVITY),
                Some(_) => Ok(()),
            }
        }
        Operation::UpdateActivityOptionsOperation(o) => {
            use batch_operation_update_activity_options::Activity;
            match (&o.activity_options, o.restore_original) {
                (Some(_), true) => {
                    return invalid("cannot set both activity options and restore original");
                }
                (None, false) => {
                    return invalid(
                        "Either activity type must be set, or restore original should be set to \
                         true",
                    );
                }
                _ => {}
            }
            match &o.activity {
                // The Temporal server accepts this, and then fails for each execution.
                None => invalid(NO_ACTIVITY),
                Some(Activity::Type(name)) if name.is_empty() => invalid(NO_ACTIVITY),
                Some(Activity::MatchAll(false)) => invalid(NO_ACTIVITY),
                Some(_) => Ok(()),
            }
        }
        _ => Ok(()),
    }
}
