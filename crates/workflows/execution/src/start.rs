//! The first events of a run: started by a client, as a child, or as the next run of a chain.

mod next;

use std::time::Duration;

use everspan_proto::{
    common::{Payloads, TimeSkippingStatePropagation, WorkflowExecution},
    enums::{ContinueAsNewInitiator as Initiator, EventType},
    failure::Failure,
    history::{HistoryEvent, WorkflowExecutionStartedEventAttributes, history_event::Attributes},
    workflow::{ResetPoints, versioning_override::Override},
    workflowservice::StartWorkflowExecutionRequest,
};
use everspan_types::{
    NamespaceId, Priority, QueueKey, Result, RunId, TaskKind, Version, concurrency::KnownLimits,
};

pub use self::next::may_repeat;
pub(crate) use self::next::next_run_id;

use crate::{
    convert::{
        attributes_without_nil, duration, memo_without_nil, normal_override, normal_queue,
        proto_duration,
    },
    cron,
    permits::PassedPermits,
    retry::RetryPolicy,
    signal::Signal,
    state::{Parent, Root, State, time_skipping, versioning::InheritedVersion},
    transaction::{Ctx, Transaction, Transition},
};

/// The input for a new run.
#[derive(Clone, Debug)]
pub struct Start<'a> {
    pub namespace: NamespaceId,
    /// The new run.
    pub run_id: RunId,
    /// The start request, validated by the gateway.
    pub request: &'a StartWorkflowExecutionRequest,
    /// A signal that comes with the start.
    pub signal: Option<Signal>,
    /// For a child workflow, its parent and the root of its tree.
    pub parent: Option<(Parent, Root)>,
    /// Data from the previous run of the chain.
    pub chain: Option<Chain>,
    /// The inherited version, from the parent or the previous run.
    pub inherited: InheritedVersion,
    /// The time skipping state inherited from the parent or the previous run.
    pub time_skipping: Option<TimeSkippingStatePropagation>,
}

/// Data from the previous run of a chain.
#[derive(Clone, Debug)]
pub struct Chain {
    /// The previous run.
    pub continued_run_id: RunId,
    /// The first run of the chain.
    pub first_run_id: RunId,
    /// Attempt under the retry policy, from 1.
    pub attempt: i32,
    /// Why the chain has another run.
    pub initiator: Initiator,
    /// When the whole chain times out.
    pub expiration: Option<prost_types::Timestamp>,
    /// Delay of the first workflow task.
    pub backoff: Duration,
    /// The last result in the chain.
    pub last_completion_result: Option<Payloads>,
    /// Failure of the previous run.
    pub continued_failure: Option<Failure>,
    /// Reset points of the previous runs.
    pub reset_points: Option<ResetPoints>,
    /// A lower bound, exclusive, for the `task_id` of the new run's events.
    pub last_task_id: i64,
}

/// Starts a run. `ctx.now` is a time of the node's clock. The caller handles an open run with the same
/// workflow ID.
///
/// # Errors
/// `INVALID_ARGUMENT` for an invalid retry policy or cron schedule.
pub fn start(ctx: Ctx<'_>, start: Start<'_>) -> Result<(State, Transition)> {
    start_with_permits(ctx, start, PassedPermits::default())
}

/// Like [`start`], for a run that inherits concurrency-limit permits from the previous one.
fn start_with_permits(
    ctx: Ctx<'_>,
    start: Start<'_>,
    permits: PassedPermits,
) -> Result<(State, Transition)> {
    let request = start.request;
    let retry_policy = request.retry_policy.as_ref().map(RetryPolicy::from_proto).transpose()?;
    let mut state = State::default();
    let skipped = time_skipping::skipped_before(start.time_skipping.as_ref());
    if !skipped.is_zero() {
        state.time_skipping.skipped = skipped;
    }
    let wall_clock = ctx;
    let ctx = Ctx { now: state.clock(ctx.now), ..ctx };
    let first_run_id = start.chain.as_ref().map_or(start.run_id, |c| c.first_run_id);
    state.info.namespace = start.namespace;
    state.info.namespace_name = request.namespace.clone();
    state.info.workflow_id = request.workflow_id.clone();
    state.info.run_id = start.run_id;
    state.info.first_run_id = first_run_id;
    state.info.start_request_id = request.request_id.clone();
    let may_be_eager =
        request.request_eager_execution && may_be_eager(ctx, &start) && is_unlimited(ctx, request);
    let (parent, root) = start.parent.unzip();
    state.info.last_task_id = start.chain.as_ref().map_or(0, |c| c.last_task_id);
    // The event has the parent's run only as text. These are its IDs.
    state.info.parent.clone_from(&parent);

    let execution_timeout = duration(request.workflow_execution_timeout.as_ref());
    let (run_timeout, task_timeout) = timeouts(ctx, request);
    let backoff = match &start.chain {
        Some(chain) => chain.backoff,
        None if !request.cron_schedule.is_empty() => {
            cron::backoff(&request.cron_schedule, ctx.now, ctx.now).unwrap_or_default()
        }
        None => duration(request.workflow_start_delay.as_ref()),
    };
    // A worker cannot reserve its slot for a delayed task, nor for one of another version.
    let is_eager = may_be_eager && backoff.is_zero();
    let expiration = match &start.chain {
        Some(chain) => chain.expiration,
        None => (!execution_timeout.is_zero()).then(|| {
            let delay = duration(request.workflow_start_delay.as_ref());
            (ctx.now + execution_timeout + delay).to_proto()
        }),
    };
    let chain = start.chain;
    let initiator = match &chain {
        Some(chain) => chain.initiator,
        None if !request.cron_schedule.is_empty() => Initiator::CronSchedule,
        None => Initiator::Unspecified,
    };

    let mut tx = Transaction::new(&mut state, wall_clock);
    tx.take_passed_permits(permits, false);
    let mut attributes = WorkflowExecutionStartedEventAttributes {
        workflow_type: request.workflow_type.clone(),
        parent_workflow_namespace: parent
            .as_ref()
            .map(|p| p.namespace_name.clone())
            .unwrap_or_default(),
        parent_workflow_namespace_id: parent
            .as_ref()
            .map(|p| p.namespace.to_string())
            .unwrap_or_default(),
        parent_workflow_execution: parent.as_ref().map(|p| WorkflowExecution {
            workflow_id: p.workflow_id.clone(),
            run_id: p.run_id.to_string(),
        }),
        parent_initiated_event_id: parent.as_ref().map_or(0, |p| p.initiated_event_id),
        root_workflow_execution: root
            .map(|r| WorkflowExecution { workflow_id: r.workflow_id, run_id: r.run_id }),
        task_queue: request.task_queue.as_ref().map(|q| normal_queue(&q.name)),
        input: request.input.clone(),
        workflow_execution_timeout: request.workflow_execution_timeout,
        workflow_run_timeout: (!run_timeout.is_zero())
            .then(|| proto_duration(run_timeout))
            .or(request.workflow_run_timeout),
        workflow_task_timeout: Some(proto_duration(task_timeout)),
        continued_execution_run_id: chain
            .as_ref()
            .map(|c| c.continued_run_id.to_string())
            .unwrap_or_default(),
        initiator: initiator as i32,
        continued_failure: {
            let mut failure =
                chain.as_ref().map_or(&request.continued_failure, |c| &c.continued_failure).clone();
            crate::convert::cut_causes(failure.as_mut());
            failure
        },
        last_completion_result: chain.as_ref().map_or_else(
            || request.last_completion_result.clone(),
            |c| c.last_completion_result.clone(),
        ),
        original_execution_run_id: start.run_id.to_string(),
        first_execution_run_id: first_run_id.to_string(),
        identity: request.identity.clone(),
        retry_policy: retry_policy.as_ref().map(RetryPolicy::to_proto),
        attempt: chain.as_ref().map_or(1, |c| c.attempt),
        workflow_execution_expiration_time: expiration,
        cron_schedule: request.cron_schedule.clone(),
        first_workflow_task_backoff: (initiator != Initiator::Workflow || !backoff.is_zero())
            .then(|| proto_duration(backoff)),
        versioning_override: request.versioning_override.as_ref().map(normal_override),
        memo: memo_without_nil(request.memo.as_ref()),
        search_attributes: attributes_without_nil(request.search_attributes.as_ref()),
        prev_auto_reset_points: chain.and_then(|c| c.reset_points),
        header: request.header.clone(),
        workflow_id: request.workflow_id.clone(),
        priority: request.priority.clone(),
        completion_callbacks: request.completion_callbacks.clone(),
        eager_execution_accepted: is_eager,
        time_skipping_config: request.time_skipping_config.clone(),
        time_skipping_state_propagation: start.time_skipping,
        propagated_nexus_serialization_context: request
            .propagated_nexus_serialization_context
            .clone(),
        ..WorkflowExecutionStartedEventAttributes::default()
    };
    start.inherited.fill(&mut attributes);
    tx.write_event(HistoryEvent {
        event_time: Some(ctx.now.to_proto()),
        event_type: EventType::WorkflowExecutionStarted as i32,
        user_metadata: request.user_metadata.clone(),
        links: request.links.clone(),
        attributes: Some(Attributes::WorkflowExecutionStartedEventAttributes(Box::new(attributes))),
        ..HistoryEvent::default()
    });
    if let Some(signal) = start.signal {
        tx.take_signal(signal);
        tx.flush_buffer();
    }
    if is_eager {
        tx.schedule_workflow_task(None);
        let target = tx.resolve_target();
        tx.begin_workflow_task(&request.identity, &request.request_id, None, false);
        tx.follow_worker(target);
    } else if backoff.is_zero() {
        tx.ensure_workflow_task();
    } else {
        tx.state.info.first_task_at = Some(ctx.now + backoff);
    }
    let transition = tx.finish();
    Ok((state, transition))
}

/// True if no concurrency limit applies to a start.
fn is_unlimited(ctx: Ctx<'_>, request: &StartWorkflowExecutionRequest) -> bool {
    let KnownLimits::Some(limits) = ctx.concurrency else {
        return matches!(ctx.concurrency, KnownLimits::None);
    };
    let workflow_type = request.workflow_type.as_ref().map_or("", |kind| kind.name.as_str());
    let key = Priority::of(None, request.priority.as_ref()).fairness_key;
    let attribute = |name: &str| request.search_attributes.as_ref()?.indexed_fields.get(name);
    limits.workflow_gates(workflow_type, &key, attribute).is_empty()
}

/// True if worker versioning allows the starting worker to get the first task eagerly.
fn may_be_eager(ctx: Ctx<'_>, start: &Start<'_>) -> bool {
    let request = start.request;
    let by = Version::of_worker(request.eager_worker_deployment_options.as_ref());
    let given = request.versioning_override.as_ref().map(normal_override);
    if let Some(Override::Pinned(_) | Override::OneTime(_)) = given.and_then(|g| g.r#override) {
        return false;
    }
    let name = request.task_queue.as_ref().map(|queue| queue.name.clone()).unwrap_or_default();
    let queue = QueueKey { namespace: start.namespace, kind: TaskKind::Workflow, name };
    ctx.routing.target(&queue, &request.workflow_id, false).version == by
}

/// Run timeout and workflow task timeout of a start, with defaults. The execution timeout caps the run
/// timeout, which caps the task timeout.
pub(crate) fn timeouts(
    ctx: Ctx<'_>,
    request: &StartWorkflowExecutionRequest,
) -> (Duration, Duration) {
    let run = cap(
        duration(request.workflow_run_timeout.as_ref()),
        duration(request.workflow_execution_timeout.as_ref()),
    );
    let mut task = duration(request.workflow_task_timeout.as_ref());
    if task.is_zero() {
        task = ctx.limits.workflow_task_timeout_default;
    }
    (run, cap(task.min(ctx.limits.workflow_task_timeout_max), run))
}

/// Caps `timeout` at `max`. Zero means unlimited in both.
fn cap(timeout: Duration, max: Duration) -> Duration {
    match (timeout.is_zero(), max.is_zero()) {
        (_, true) => timeout,
        (true, false) => max,
        (false, false) => timeout.min(max),
    }
}
