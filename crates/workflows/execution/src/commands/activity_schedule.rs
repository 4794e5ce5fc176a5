use everspan_proto::{
    command::ScheduleActivityTaskCommandAttributes,
    enums::{EventType, WorkflowTaskFailedCause as Cause},
    history::{ActivityTaskScheduledEventAttributes, history_event::Attributes},
};

use super::{CommandContext, CommandEffects, CommandError, check_internal_queue, check_size};
use crate::{
    activity::ActivityTimeouts,
    convert::{normal_queue, proto_duration},
    retry::RetryPolicy,
    transaction::Transaction,
};

const CAUSE: Cause = Cause::BadScheduleActivityAttributes;

/// Schedules an activity.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    by: CommandContext<'_>,
    a: &ScheduleActivityTaskCommandAttributes,
    done: &mut CommandEffects,
) -> Result<(), CommandError> {
    let summary = by.summary.cloned();
    let bad = |reason: String| CommandError::task(CAUSE, reason);
    let limits = tx.ctx.limits;
    let Some(queue) = &a.task_queue else { return Err(bad("taskQueue is not set".into())) };
    let queue = &queue.name;
    if queue.is_empty() {
        return Err(bad("missing task queue name".into()));
    }
    let kind = a.activity_type.clone().unwrap_or_default().name;
    if queue.len() > limits.id_length_max {
        return Err(bad("taskQueue length exceeds limit".into()));
    }
    check_internal_queue(queue, &tx.state.info.task_queue).map_err(bad)?;
    if a.session_options.as_ref().is_some_and(|options| options.placement.is_some()) {
        return Err(bad("sessions are experimental, and not implemented by Everspan".into()));
    }
    if a.activity_id.is_empty() {
        return Err(bad("activityId is not set".into()));
    }
    if kind.is_empty() {
        return Err(bad("activityType is not set".into()));
    }
    let retry = RetryPolicy::from_proto(&a.retry_policy.clone().unwrap_or_default())
        .map_err(|e| bad(e.to_string()))?;
    for (id, field) in [(&a.activity_id, "activityId"), (&kind, "activityType")] {
        if id.len() > limits.id_length_max {
            return Err(bad(format!(
                "{field} exceeds length limit. Length={} Limit={}",
                id.len(),
                limits.id_length_max
            )));
        }
    }
    everspan_types::check_priority(a.priority.as_ref())
        .map_err(|e| bad(format!("invalid priorities: {e}")))?;
    let timeouts = ActivityTimeouts::derive(a, tx.state.info.run_timeout).map_err(bad)?;
    check_size(
        tx,
        a.input.as_ref(),
        CAUSE,
        "ScheduleActivityTaskCommandAttributes.Input exceeds size limit.",
    )?;
    super::check_count(
        tx.state.activities.len(),
        (limits.pending_activities_max, "pending_activities_max"),
        Cause::PendingActivitiesLimitExceeded,
        "pending activities",
    )?;
    if tx.state.activities.by_activity_id(&a.activity_id).is_some() {
        return Err(CommandError::task(
            Cause::ScheduleActivityDuplicateId,
            format!(
                "invalid history builder state for action: add-activitytask-scheduled-event, \
                 ActivityID: {}",
                a.activity_id
            ),
        ));
    }
    let task_queue = normal_queue(queue);
    let id = tx.write_with(
        EventType::ActivityTaskScheduled,
        Attributes::ActivityTaskScheduledEventAttributes(
            #[allow(deprecated)]
            ActivityTaskScheduledEventAttributes {
                activity_id: a.activity_id.clone(),
                activity_type: a.activity_type.clone(),
                task_queue: Some(task_queue),
                header: a.header.clone(),
                input: a.input.clone(),
                schedule_to_close_timeout: Some(proto_duration(timeouts.schedule_to_close)),
                schedule_to_start_timeout: Some(proto_duration(timeouts.schedule_to_start)),
                start_to_close_timeout: Some(proto_duration(timeouts.start_to_close)),
                heartbeat_timeout: Some(proto_duration(timeouts.heartbeat)),
                workflow_task_completed_event_id: by.completed_event_id,
                retry_policy: Some(retry.to_proto()),
                use_workflow_build_id: a.use_workflow_build_id,
                priority: a.priority.clone(),
                session_options: None,
            },
        ),
        summary,
    );
    // A worker can only start activities of its own queue and version eagerly, and none that needs a permit.
    let is_eager = a.request_eager_execution
        && *queue == tx.state.info.task_queue
        && tx.state.is_settled()
        && tx.needs_no_permit(id);
    let is_paused = tx.state.is_paused();
    if is_eager && !is_paused {
        done.eager.push(id);
    }
    if is_eager || is_paused {
        tx.withhold_activity(id);
    } else {
        tx.offer_activity(id);
    }
    Ok(())
}
