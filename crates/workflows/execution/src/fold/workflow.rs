//! Applies the events that start or reset a run, or change its memo or search attributes.

use everspan_proto::history::{
    HistoryEvent, UpsertWorkflowSearchAttributesEventAttributes,
    WorkflowExecutionStartedEventAttributes, WorkflowPropertiesModifiedEventAttributes,
};
use everspan_types::Time;

use super::{time_skipping, versioning};
use crate::{
    convert::{duration, is_nil, retype_keyword_list},
    retry::RetryPolicy,
    state::{ResetPoint, Root, State},
};

pub(super) fn apply_started(
    state: &mut State,
    a: &WorkflowExecutionStartedEventAttributes,
    event: &HistoryEvent,
    time: Time,
) {
    let info = &mut state.info;
    info.continued_run_id.clone_from(&a.continued_execution_run_id);
    info.cron_schedule.clone_from(&a.cron_schedule);
    info.root = a
        .root_workflow_execution
        .clone()
        .map(|r| Root { workflow_id: r.workflow_id, run_id: r.run_id });
    #[allow(deprecated)]
    let points = a.prev_auto_reset_points.iter().flat_map(|p| &p.points).map(|p| ResetPoint {
        run_id: p.run_id.clone(),
        build_id: p.build_id.clone(),
        binary_checksum: p.binary_checksum.clone(),
        completed_event_id: p.first_workflow_task_completed_id,
        time: p.create_time.as_ref().map_or(Time::ZERO, Time::from_proto),
        expire_time: p.expire_time.as_ref().map(Time::from_proto),
    });
    info.reset_points = points.collect();
    info.workflow_type = a.workflow_type.clone().unwrap_or_default().name;
    info.task_queue = a.task_queue.clone().unwrap_or_default().name;
    info.execution_timeout = duration(a.workflow_execution_timeout.as_ref());
    info.run_timeout = duration(a.workflow_run_timeout.as_ref());
    info.run_timeout_given = a.workflow_run_timeout.is_some();
    info.task_timeout = duration(a.workflow_task_timeout.as_ref());
    info.start_time = time;
    info.execution_time = time + duration(a.first_workflow_task_backoff.as_ref());
    info.execution_expiration = a.workflow_execution_expiration_time.as_ref().map(Time::from_proto);
    info.run_expiration =
        (!info.run_timeout.is_zero()).then(|| info.execution_time + info.run_timeout);
    info.attempt = a.attempt;
    info.retry_policy = a.retry_policy.as_ref().and_then(|p| RetryPolicy::from_proto(p).ok());
    info.memo = a.memo.clone().unwrap_or_default();
    info.search_attributes = a.search_attributes.clone().unwrap_or_default();
    info.retype_keyword_lists();
    info.priority = a.priority.clone();
    info.user_metadata = event.user_metadata.clone();
    state.set_nexus_context(a.propagated_nexus_serialization_context.as_ref());
    versioning::apply_started(state, a);
    time_skipping::apply_started(state, a, time);
    state.add_callbacks(&a.completion_callbacks, time, "", "");
}

pub(super) fn search_attributes_changed(
    state: &mut State,
    a: &UpsertWorkflowSearchAttributesEventAttributes,
) {
    let fields = &mut state.info.search_attributes.indexed_fields;
    for (name, value) in a.search_attributes.iter().flat_map(|s| &s.indexed_fields) {
        if is_nil(value) {
            fields.remove(name);
        } else {
            let mut value = value.clone();
            retype_keyword_list(&mut value);
            fields.insert(name.clone(), value);
        }
    }
}

pub(super) fn memo_changed(state: &mut State, a: &WorkflowPropertiesModifiedEventAttributes) {
    let fields = &mut state.info.memo.fields;
    for (name, value) in a.upserted_memo.iter().flat_map(|m| &m.fields) {
        if is_nil(value) {
            fields.remove(name);
        } else {
            fields.insert(name.clone(), value.clone());
        }
    }
}

impl State {
    /// Restarts the timeouts of the run, its pending activities and its Nexus operations at `now`, the time of a reset.
    pub(crate) fn begin_again(&mut self, now: Time) {
        let info = &mut self.info;
        info.original_start_time.get_or_insert(info.start_time);
        info.start_time = now;
        let timeout = |d: std::time::Duration| (!d.is_zero()).then(|| now + d);
        info.execution_expiration = timeout(info.execution_timeout);
        info.run_expiration = match (timeout(info.run_timeout), info.execution_expiration) {
            (Some(run), Some(execution)) => Some(run.min(execution)),
            (run, _) => run,
        };
        let ids: Vec<i64> = self.activities.iter().map(|(id, _)| *id).collect();
        for id in ids {
            if let Some(activity) = self.activities.get_mut(&id) {
                activity.count_from(now);
                activity.attempt_scheduled_time = now;
            }
        }
        let ids: Vec<i64> = self.nexus.iter().map(|(id, _)| *id).collect();
        for id in ids {
            if let Some(operation) = self.nexus.get_mut(&id) {
                operation.scheduled_time = now;
                operation.started_time = operation.started_time.map(|_| now);
            }
        }
    }
}
