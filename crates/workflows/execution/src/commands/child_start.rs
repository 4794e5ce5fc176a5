// Workers still send deprecated fields: control, namespace.
#![allow(deprecated)]

use everspan_proto::{
    command::StartChildWorkflowExecutionCommandAttributes,
    common::TimeSkippingStatePropagation,
    enums::{
        EventType, ParentClosePolicy, StartChildWorkflowExecutionFailedCause as FailedCause,
        WorkflowIdConflictPolicy, WorkflowIdReusePolicy, WorkflowTaskFailedCause as Cause,
    },
    history::{StartChildWorkflowExecutionInitiatedEventAttributes, history_event::Attributes},
    sdk::UserMetadata,
    workflowservice::StartWorkflowExecutionRequest,
};
use everspan_types::{Error, NamespaceId, QueueKey, TaskKind, merge_priority};

use super::{
    CommandContext, CommandEffects, CommandError, address_namespace, check_count, check_memo,
    check_search_attributes, check_size, queue_name, shown_queue,
};
use crate::{
    convert::{
        attributes_without_nil, checked_duration, memo_without_nil, normal_override, normal_queue,
        proto_duration,
    },
    message::Body,
    retry::RetryPolicy,
    start::timeouts,
    state::{Root, versioning::InheritedVersion},
    transaction::Transaction,
    versioning,
};

const CAUSE: Cause = Cause::BadStartChildExecutionAttributes;
const COMMAND: &str = "StartChildWorkflowExecutionCommand";

/// Initiates a child workflow.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    by: CommandContext<'_>,
    a: &StartChildWorkflowExecutionCommandAttributes,
    done: &mut CommandEffects,
) -> Result<(), CommandError> {
    let summary = by.summary.cloned();
    let namespace_id = address_namespace(tx, &a.namespace, CAUSE)?;
    let request = request(tx, a, summary.clone())?;
    let policy = match a.parent_close_policy() {
        ParentClosePolicy::Unspecified => ParentClosePolicy::Terminate,
        other => other,
    };
    let (time_skipping_config, time_skipping) = tx.time_skipping_of_child();
    let id = tx.write_with(
        EventType::StartChildWorkflowExecutionInitiated,
        Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(Box::new(
            StartChildWorkflowExecutionInitiatedEventAttributes {
                namespace: request.namespace.clone(),
                namespace_id: namespace_id.to_string(),
                workflow_id: request.workflow_id.clone(),
                workflow_type: request.workflow_type.clone(),
                task_queue: request.task_queue.clone(),
                input: request.input.clone(),
                workflow_execution_timeout: request.workflow_execution_timeout,
                workflow_run_timeout: request.workflow_run_timeout,
                workflow_task_timeout: request.workflow_task_timeout,
                parent_close_policy: policy as i32,
                control: a.control.clone(),
                workflow_task_completed_event_id: by.completed_event_id,
                workflow_id_reuse_policy: request.workflow_id_reuse_policy,
                retry_policy: request.retry_policy.clone(),
                cron_schedule: request.cron_schedule.clone(),
                header: request.header.clone(),
                memo: memo_without_nil(request.memo.as_ref()),
                search_attributes: attributes_without_nil(request.search_attributes.as_ref()),
                inherit_build_id: a.inherit_build_id,
                priority: a.priority.clone(),
                versioning_override: a.versioning_override.as_ref().map(normal_override),
                time_skipping_config: time_skipping_config.clone(),
                time_skipping_state_propagation: time_skipping,
            },
        )),
        summary,
    );
    let queue = request.task_queue.as_ref().map_or("", |queue| queue.name.as_str());
    if check_override(tx, a, namespace_id, queue).is_err() {
        tx.refuse_child(id, FailedCause::InvalidVersioningOverride);
        done.needs_workflow_task = true;
        return Ok(());
    }
    let info = &tx.state.info;
    let (inherited, given) = match &a.versioning_override {
        Some(given) => (InheritedVersion::default(), Some(normal_override(given))),
        None if tx.state.is_foreign(id) => (InheritedVersion::default(), None),
        None => tx.inherited_by_child(queue),
    };
    let request = Box::new(StartWorkflowExecutionRequest {
        versioning_override: given,
        // Run, event and, as in the Temporal server, the event's failover version.
        request_id: format!("{}:{id}:0", info.run_id),
        priority: merge_priority(info.priority.as_ref(), a.priority.as_ref()),
        time_skipping_config,
        ..request
    });
    tx.send_child_start(id, request, inherited, time_skipping);
    Ok(())
}

impl Transaction<'_> {
    /// Sends the message that starts the child workflow of event `event_id`. It uses the oldest message variant that
    /// can carry everything that the child inherits.
    pub(crate) fn send_child_start(
        &mut self,
        event_id: i64,
        request: Box<StartWorkflowExecutionRequest>,
        inherited: InheritedVersion,
        time_skipping: Option<TimeSkippingStatePropagation>,
    ) {
        let (info, workflow_id) = (&self.state.info, request.workflow_id.clone());
        let root = info.root.clone().unwrap_or_else(|| Root {
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id.to_string(),
        });
        let has_ancestry = info.parent.is_some() && !self.state.is_foreign(event_id);
        let body = match time_skipping {
            _ if has_ancestry => {
                let (inherited, ancestry) = (Box::new(inherited), self.state.ancestry_of_child());
                Body::StartDescendant { request, root, inherited, time_skipping, ancestry }
            }
            Some(time_skipping) => {
                Body::StartChildAhead { request, root, inherited, time_skipping }
            }
            None if inherited == InheritedVersion::default() => Body::StartChild { request, root },
            None => Body::StartVersionedChild { request, root, inherited },
        };
        let message = self.message(&workflow_id, event_id, body);
        self.messages.push(message);
    }
}

/// Checks the versioning override of the child.
fn check_override(
    tx: &Transaction<'_>,
    a: &StartChildWorkflowExecutionCommandAttributes,
    namespace: NamespaceId,
    queue: &str,
) -> Result<(), Error> {
    let Some(given) = &a.versioning_override else { return Ok(()) };
    let key = QueueKey { namespace, kind: TaskKind::Workflow, name: queue.to_owned() };
    versioning::check(given, queue, |version| tx.ctx.routing.has(&key, version))
}

/// Builds and checks the start request, with defaults filled in.
fn request(
    tx: &Transaction<'_>,
    a: &StartChildWorkflowExecutionCommandAttributes,
    user_metadata: Option<UserMetadata>,
) -> Result<StartWorkflowExecutionRequest, CommandError> {
    let info = &tx.state.info;
    let limit = tx.ctx.limits.id_length_max;
    let bad = |reason: String| Err(CommandError::task(CAUSE, reason));
    let (namespace_id, namespace) = tx.state.namespace_of(info.next_event_id);
    let (id, kind) = (&a.workflow_id, a.workflow_type.clone().unwrap_or_default().name);
    let named = format!("WorkflowId={id} WorkflowType={kind} Namespace={namespace}");
    if id.is_empty() {
        return bad(format!(
            "Required field WorkflowId is not set on {COMMAND}. WorkflowType={kind} \
             Namespace={namespace}"
        ));
    }
    if kind.is_empty() {
        return bad(format!(
            "Required field WorkflowType is not set on {COMMAND}. WorkflowId={id} \
             Namespace={namespace}"
        ));
    }
    if id.len() > limit {
        return bad(format!(
            "WorkflowId on {COMMAND} exceeds length limit. WorkflowId={id} Length={} \
             Limit={limit} WorkflowType={kind} Namespace={namespace}",
            id.len()
        ));
    }
    if kind.len() > limit {
        return bad(format!(
            "WorkflowType on {COMMAND} exceeds length limit. WorkflowId={id} \
             WorkflowType={kind} Length={} Limit={limit} Namespace={namespace}",
            kind.len()
        ));
    }
    for (timeout, name) in [
        (&a.workflow_execution_timeout, "WorkflowExecutionTimeout"),
        (&a.workflow_run_timeout, "WorkflowRunTimeout"),
        (&a.workflow_task_timeout, "WorkflowTaskTimeout"),
    ] {
        if let Err(e) = checked_duration(timeout.as_ref()) {
            return bad(format!("Invalid {name} on {COMMAND}: {e}. {named}"));
        }
    }
    let retry_policy = match &a.retry_policy {
        None => None,
        Some(policy) => match RetryPolicy::from_proto(policy) {
            Ok(policy) => Some(policy.to_proto()),
            Err(e) => {
                return bad(format!("invalid WorkflowRetryPolicy on {COMMAND}: {e}. {named}"));
            }
        },
    };
    if let Err(e) = crate::cron::validate(&a.cron_schedule, tx.ctx.now) {
        return bad(format!("invalid CronSchedule on {COMMAND}: {e}. {named}"));
    }
    check_search_attributes(a.search_attributes.as_ref())?;
    let queue = match queue_name(a.task_queue.as_ref(), &info.task_queue, limit) {
        Ok(queue) => queue,
        Err(e) => {
            let shown = shown_queue(a.task_queue.as_ref(), &info.task_queue);
            return bad(format!("invalid TaskQueue on {COMMAND}: {e}. {named} TaskQueue={shown}"));
        }
    };
    match check_override(tx, a, namespace_id, &queue) {
        // The workflow learns later that a version is missing, since that may change.
        Ok(()) | Err(Error::FailedPrecondition(_)) => {}
        Err(e) => return bad(format!("{e} on {COMMAND}. {named}")),
    }
    check_size(
        tx,
        a.input.as_ref(),
        CAUSE,
        "StartChildWorkflowExecutionCommandAttributes. Input exceeds size limit.",
    )?;
    check_memo(
        tx,
        a.memo.as_ref(),
        CAUSE,
        "StartChildWorkflowExecutionCommandAttributes.Memo exceeds size limit.",
    )?;
    tx.check_start_sizes(a.input.as_ref(), a.memo.as_ref())
        .map_err(|e| CommandError::task(CAUSE, e))?;
    check_count(
        tx.state.children.len(),
        (tx.ctx.limits.pending_children_max, "pending_children_max"),
        Cause::PendingChildWorkflowsLimitExceeded,
        "pending child workflow executions",
    )?;
    let reuse = match a.workflow_id_reuse_policy() {
        WorkflowIdReusePolicy::Unspecified => WorkflowIdReusePolicy::AllowDuplicate,
        other => other,
    };
    let mut request = StartWorkflowExecutionRequest {
        namespace: namespace.to_owned(),
        workflow_id: id.clone(),
        workflow_type: a.workflow_type.clone(),
        task_queue: Some(normal_queue(&queue)),
        input: a.input.clone(),
        workflow_execution_timeout: a.workflow_execution_timeout,
        workflow_run_timeout: a.workflow_run_timeout,
        workflow_task_timeout: a.workflow_task_timeout,
        workflow_id_reuse_policy: reuse as i32,
        workflow_id_conflict_policy: WorkflowIdConflictPolicy::Fail as i32,
        retry_policy,
        cron_schedule: a.cron_schedule.clone(),
        memo: a.memo.clone(),
        search_attributes: a.search_attributes.clone(),
        header: a.header.clone(),
        user_metadata,
        ..StartWorkflowExecutionRequest::default()
    };
    let (run_timeout, task_timeout) = timeouts(tx.ctx, &request);
    request.workflow_run_timeout = Some(proto_duration(run_timeout));
    request.workflow_task_timeout = Some(proto_duration(task_timeout));
    Ok(request)
}
