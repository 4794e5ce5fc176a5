// Workers still send deprecated fields: control, namespace.
#![allow(deprecated)]

use everspan_proto::{
    command::RequestCancelExternalWorkflowExecutionCommandAttributes,
    common::WorkflowExecution,
    enums::{
        CancelExternalWorkflowExecutionFailedCause as FailedCause, EventType,
        WorkflowTaskFailedCause as Cause,
    },
    history::{
        RequestCancelExternalWorkflowExecutionInitiatedEventAttributes, history_event::Attributes,
    },
    workflowservice::RequestCancelWorkflowExecutionRequest,
};
use everspan_types::RunId;

use super::{
    CommandContext, CommandEffects, CommandError, TargetError, address_namespace, check_count,
    check_target,
};
use crate::{
    message::{Body, request_id},
    transaction::{SERVER_IDENTITY, Transaction},
};

const CAUSE: Cause = Cause::BadRequestCancelExternalWorkflowExecutionAttributes;
const COMMAND: &str = "RequestCancelExternalWorkflowExecutionCommand";

/// Initiates a request to cancel another workflow.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    by: CommandContext<'_>,
    a: &RequestCancelExternalWorkflowExecutionCommandAttributes,
    _: &mut CommandEffects,
) -> Result<(), CommandError> {
    let summary = by.summary.cloned();
    let namespace_id = address_namespace(tx, &a.namespace, CAUSE)?;
    let execution =
        WorkflowExecution { workflow_id: a.workflow_id.clone(), run_id: a.run_id.clone() };
    let (id, run_id, namespace) = (&a.workflow_id, &a.run_id, &a.namespace);
    check_target(tx, &execution, CAUSE, |bad| match bad {
        TargetError::Missing => {
            format!("WorkflowId is not set on {COMMAND}. Namespace={namespace} RunId={run_id}")
        }
        TargetError::TooLong { length, limit } => format!(
            "WorkflowId on {COMMAND} exceeds length limit. WorkflowId={id} Length={length} \
             Limit={limit} RunId={run_id} Namespace={namespace}"
        ),
        TargetError::RunId => format!(
            "Invalid RunId set on {COMMAND}. WorkflowId={id} RunId={run_id} \
             Namespace={namespace}"
        ),
    })?;
    let is_same_task =
        |id: i64| id > by.completed_event_id && tx.state.namespace_of(id).0 == namespace_id;
    if tx
        .state
        .children
        .values()
        .any(|child| child.workflow_id == a.workflow_id && is_same_task(child.initiated_event_id))
    {
        return Err(CommandError::task(
            CAUSE,
            format!(
                "Start and RequestCancel for child workflow is not allowed in same workflow task. \
                 WorkflowId={} RunId={} Namespace={}",
                a.workflow_id, a.run_id, a.namespace
            ),
        ));
    }
    check_count(
        tx.state.external_cancels.len(),
        (tx.ctx.limits.pending_external_cancels_max, "pending_external_cancels_max"),
        Cause::PendingRequestCancelLimitExceeded,
        "pending requests to cancel external workflows",
    )?;
    let id = tx.write_with(
        EventType::RequestCancelExternalWorkflowExecutionInitiated,
        Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(
            RequestCancelExternalWorkflowExecutionInitiatedEventAttributes {
                workflow_task_completed_event_id: by.completed_event_id,
                namespace: a.namespace.clone(),
                namespace_id: namespace_id.to_string(),
                workflow_execution: Some(execution.clone()),
                control: a.control.clone(),
                child_workflow_only: a.child_workflow_only,
                reason: a.reason.clone(),
            },
        ),
        summary,
    );
    let info = &tx.state.info;
    if execution.workflow_id == info.workflow_id && namespace_id == info.namespace {
        // A workflow cannot cancel itself this way. As in the Temporal server.
        let failed = FailedCause::ExternalWorkflowExecutionNotFound as i32;
        let mut answer = tx.message(&execution.workflow_id, id, Body::CancelAnswer { failed });
        answer.run_id = Some(tx.state.info.run_id);
        tx.messages.push(answer);
        return Ok(());
    }
    let request = Box::new(RequestCancelWorkflowExecutionRequest {
        identity: SERVER_IDENTITY.into(),
        request_id: request_id(tx.ctx.now, info.run_id, id),
        reason: a.reason.clone(),
        ..RequestCancelWorkflowExecutionRequest::default()
    });
    let body = Body::Cancel { request, child_only: a.child_workflow_only, answer: true };
    let mut message = tx.message(&execution.workflow_id, id, body);
    message.run_id = execution.run_id.parse().ok().map(RunId);
    tx.messages.push(message);
    Ok(())
}
