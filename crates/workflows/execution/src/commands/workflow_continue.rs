use std::time::Duration;

use everspan_proto::{
    command::ContinueAsNewWorkflowExecutionCommandAttributes,
    common::WorkflowType,
    enums::{EventType, WorkflowTaskFailedCause as Cause},
    history::{WorkflowExecutionContinuedAsNewEventAttributes, history_event::Attributes},
    workflowservice::StartWorkflowExecutionRequest,
};

use super::{
    CommandContext, CommandEffects, CommandError, check_memo, check_search_attributes, check_size,
    queue_name, shown_queue,
};
use crate::{
    convert::{
        attributes_without_nil, checked_duration, memo_without_nil, normal_queue, proto_duration,
    },
    cron,
    retry::RetryPolicy,
    start::timeouts,
    transaction::Transaction,
};

const CAUSE: Cause = Cause::BadContinueAsNewAttributes;
const COMMAND: &str = "ContinueAsNewWorkflowExecutionCommand";

/// Applies a continue-as-new command: closes the run and starts the next.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    by: CommandContext<'_>,
    a: &ContinueAsNewWorkflowExecutionCommandAttributes,
    _: &mut CommandEffects,
) -> Result<(), CommandError> {
    let summary = by.summary.cloned();
    let a = complete(tx, a)?;
    let run_id = tx.next_run_id();
    tx.continue_as(&a, run_id).map_err(|e| CommandError::task(CAUSE, e))?;
    tx.withdraw_all();
    tx.write_with(
        EventType::WorkflowExecutionContinuedAsNew,
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(Box::new(
            #[allow(deprecated)]
            WorkflowExecutionContinuedAsNewEventAttributes {
                new_execution_run_id: run_id.to_string(),
                workflow_type: a.workflow_type,
                task_queue: a.task_queue,
                input: a.input,
                workflow_run_timeout: a.workflow_run_timeout,
                workflow_task_timeout: a.workflow_task_timeout,
                workflow_task_completed_event_id: by.completed_event_id,
                backoff_start_interval: a.backoff_start_interval,
                initiator: a.initiator,
                failure: a.failure,
                last_completion_result: a.last_completion_result,
                header: a.header,
                memo: memo_without_nil(a.memo.as_ref()),
                search_attributes: attributes_without_nil(a.search_attributes.as_ref()),
                inherit_build_id: a.inherit_build_id,
                initial_versioning_behavior: a.initial_versioning_behavior,
            },
        )),
        summary,
    );
    Ok(())
}

/// Validates a continue-as-new command, and fills in its missing options from the current run.
fn complete(
    tx: &Transaction<'_>,
    a: &ContinueAsNewWorkflowExecutionCommandAttributes,
) -> Result<ContinueAsNewWorkflowExecutionCommandAttributes, CommandError> {
    let mut a = a.clone();
    let info = &tx.state.info;
    let limit = tx.ctx.limits.id_length_max;
    let kind = match a.workflow_type.take().map(|t| t.name) {
        Some(name) if !name.is_empty() => name,
        _ => info.workflow_type.clone(),
    };
    if kind.len() > limit {
        return Err(CommandError::task(
            CAUSE,
            format!(
                "WorkflowType on {COMMAND} exceeds length limit. WorkflowType={kind} Length={} \
                 Limit={limit}",
                kind.len()
            ),
        ));
    }
    let queue = queue_name(a.task_queue.as_ref(), &info.task_queue, limit).map_err(|e| {
        CommandError::task(
            CAUSE,
            format!(
                "error validating {COMMAND} TaskQueue: {e}. WorkflowType={kind} TaskQueue={}",
                shown_queue(a.task_queue.as_ref(), &info.task_queue)
            ),
        )
    })?;
    let shown = shown_queue(a.task_queue.as_ref(), &info.task_queue);
    for (timeout, name) in [
        (&a.workflow_run_timeout, "WorkflowRunTimeout"),
        (&a.workflow_task_timeout, "WorkflowTaskTimeout"),
        (&a.backoff_start_interval, "BackoffStartInterval"),
    ] {
        checked_duration(timeout.as_ref()).map_err(|e| {
            CommandError::task(
                CAUSE,
                format!("Invalid {name} on {COMMAND}: {e}. WorkflowType={kind} TaskQueue={shown}"),
            )
        })?;
    }
    if let Some(policy) = &a.retry_policy {
        RetryPolicy::from_proto(policy).map_err(|e| {
            CommandError::task(
                CAUSE,
                format!(
                    "invalid WorkflowRetryPolicy on {COMMAND}: {e}. WorkflowType={kind} \
                     TaskQueue={shown}"
                ),
            )
        })?;
    }
    cron::validate(&a.cron_schedule, tx.ctx.now).map_err(|e| {
        let reason = format!("{e} on {COMMAND}. WorkflowType={kind} TaskQueue={shown}");
        CommandError::task(CAUSE, reason)
    })?;
    check_search_attributes(a.search_attributes.as_ref())?;
    check_size(
        tx,
        a.input.as_ref(),
        CAUSE,
        "ContinueAsNewWorkflowExecutionCommandAttributes. Input exceeds size limit.",
    )?;
    check_memo(
        tx,
        a.memo.as_ref(),
        CAUSE,
        "ContinueAsNewWorkflowExecutionCommandAttributes. Memo exceeds size limit.",
    )?;
    tx.check_start_sizes(a.input.as_ref(), a.memo.as_ref())
        .map_err(|e| CommandError::task(CAUSE, e))?;
    let or = |d: Option<prost_types::Duration>, inherited: Duration| match d {
        Some(d) if d.seconds != 0 || d.nanos != 0 => Some(d),
        _ => Some(proto_duration(inherited)),
    };
    let (run_timeout, task_timeout) = timeouts(
        tx.ctx,
        &StartWorkflowExecutionRequest {
            workflow_execution_timeout: Some(proto_duration(info.execution_timeout)),
            workflow_run_timeout: or(a.workflow_run_timeout, info.run_timeout),
            workflow_task_timeout: or(a.workflow_task_timeout, info.task_timeout),
            ..StartWorkflowExecutionRequest::default()
        },
    );
    a.workflow_run_timeout = Some(proto_duration(run_timeout));
    a.workflow_task_timeout = Some(proto_duration(task_timeout));
    a.workflow_type = Some(WorkflowType { name: kind });
    a.task_queue = Some(normal_queue(&queue));
    Ok(a)
}
