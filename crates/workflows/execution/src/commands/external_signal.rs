// Workers still send deprecated fields: control, namespace.
#![allow(deprecated)]

use everspan_proto::{
    command::SignalExternalWorkflowExecutionCommandAttributes,
    enums::{
        EventType, SignalExternalWorkflowExecutionFailedCause as FailedCause,
        WorkflowTaskFailedCause as Cause,
    },
    history::{SignalExternalWorkflowExecutionInitiatedEventAttributes, history_event::Attributes},
    workflowservice::SignalWorkflowExecutionRequest,
};
use everspan_types::RunId;

use super::{
    CommandContext, CommandEffects, CommandError, TargetError, address_namespace, check_count,
    check_size, check_target,
};
use crate::{
    message::{Body, request_id},
    transaction::{SERVER_IDENTITY, Transaction},
};

const CAUSE: Cause = Cause::BadSignalWorkflowExecutionAttributes;
const COMMAND: &str = "SignalExternalWorkflowExecutionCommand";

/// Initiates a signal to another workflow.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    by: CommandContext<'_>,
    a: &SignalExternalWorkflowExecutionCommandAttributes,
    _: &mut CommandEffects,
) -> Result<(), CommandError> {
    let summary = by.summary.cloned();
    let Some(execution) = &a.execution else {
        return Err(CommandError::task(CAUSE, format!("Execution is not set on {COMMAND}.")));
    };
    let namespace_id = address_namespace(tx, &a.namespace, CAUSE)?;
    let (id, run_id, namespace) = (&execution.workflow_id, &execution.run_id, &a.namespace);
    let signal = &a.signal_name;
    check_target(tx, execution, CAUSE, |bad| match bad {
        TargetError::Missing => format!(
            "WorkflowId is not set on {COMMAND}. Namespace={namespace} RunId={run_id} \
             SignalName={signal}"
        ),
        TargetError::TooLong { length, limit } => format!(
            "WorkflowId on {COMMAND} exceeds length limit. WorkflowId={id} Length={length} \
             Limit={limit} Namespace={namespace} RunId={run_id} SignalName={signal}"
        ),
        TargetError::RunId => format!(
            "Invalid RunId set on {COMMAND}. WorkflowId={id} Namespace={namespace} \
             RunId={run_id} SignalName={signal}"
        ),
    })?;
    if a.signal_name.is_empty() {
        return Err(CommandError::task(
            CAUSE,
            format!(
                "SignalName is not set on {COMMAND}. WorkflowId={} Namespace={} RunId={}",
                execution.workflow_id, a.namespace, execution.run_id
            ),
        ));
    }
    check_count(
        tx.state.external_signals.len(),
        (tx.ctx.limits.pending_external_signals_max, "pending_external_signals_max"),
        Cause::PendingSignalsLimitExceeded,
        "pending signals to external workflows",
    )?;
    check_size(
        tx,
        a.input.as_ref(),
        CAUSE,
        "SignalExternalWorkflowExecutionCommandAttributes.Input exceeds size limit.",
    )?;
    let id = tx.write_with(
        EventType::SignalExternalWorkflowExecutionInitiated,
        Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(
            SignalExternalWorkflowExecutionInitiatedEventAttributes {
                workflow_task_completed_event_id: by.completed_event_id,
                namespace: a.namespace.clone(),
                namespace_id: namespace_id.to_string(),
                workflow_execution: Some(execution.clone()),
                signal_name: a.signal_name.clone(),
                input: a.input.clone(),
                control: a.control.clone(),
                child_workflow_only: a.child_workflow_only,
                header: a.header.clone(),
            },
        ),
        summary,
    );
    let info = &tx.state.info;
    if execution.workflow_id == info.workflow_id && namespace_id == info.namespace {
        // A workflow cannot signal itself this way. As in the Temporal server.
        let failed = FailedCause::ExternalWorkflowExecutionNotFound as i32;
        let mut answer = tx.message(&execution.workflow_id, id, Body::SignalAnswer { failed });
        answer.run_id = Some(tx.state.info.run_id);
        tx.messages.push(answer);
        return Ok(());
    }
    let request = Box::new(SignalWorkflowExecutionRequest {
        signal_name: a.signal_name.clone(),
        input: a.input.clone(),
        identity: SERVER_IDENTITY.into(),
        request_id: request_id(tx.ctx.now, info.run_id, id),
        header: a.header.clone(),
        ..SignalWorkflowExecutionRequest::default()
    });
    let body = Body::Signal { request, child_only: a.child_workflow_only };
    let mut message = tx.message(&execution.workflow_id, id, body);
    message.run_id = execution.run_id.parse().ok().map(RunId);
    tx.messages.push(message);
    Ok(())
}
