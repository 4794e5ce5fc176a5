//! Operators' commands on a run and its activities, and eager activities, which reach a worker
//! without a poll.

use everspan_execution::{
    OriginalOptions, ResetOptions, Selector, UnpauseOptions, convert,
    requests::RequestKind,
    select,
    state::{Activity, pause::Pause},
};
use everspan_proto::{
    history::{HistoryEvent, history_event::Attributes},
    workflowservice::{
        self as api, pause_activity_request as pause, reset_activity_request as reset,
        unpause_activity_request as unpause, update_activity_options_request as options,
    },
};
use everspan_types::{Error, Result, merge_priority, retry_now};

use crate::{
    call::{Reply, options::CallOptions},
    decisions::context::{CallCx, CallResult},
    run::Run,
    shard::Shard,
};

impl Run {
    pub(crate) fn pause_activity(
        &mut self,
        cx: CallCx<'_>,
        r: api::PauseActivityRequest,
    ) -> CallResult {
        let which = match r.activity.as_ref().ok_or_else(no_activity_named)? {
            pause::Activity::Id(id) => Selector::Id(id),
            pause::Activity::Type(name) => Selector::Type(name),
        };
        let pause = Pause {
            time: self.state.clock(cx.now),
            identity: r.identity.clone(),
            reason: r.reason.clone(),
            request_id: r.request_id.clone(),
        };
        self.change(cx.shard, cx.now, cx.out, |t| t.pause_activities(which, &pause))?;
        Ok(Some(Reply::PauseActivity(Box::default())))
    }

    pub(crate) fn unpause_activity(
        &mut self,
        cx: CallCx<'_>,
        r: api::UnpauseActivityRequest,
    ) -> CallResult {
        let which = match r.activity.as_ref().ok_or_else(no_activity_named)? {
            unpause::Activity::Id(id) => Selector::Id(id),
            unpause::Activity::Type(name) => Selector::Type(name),
            unpause::Activity::UnpauseAll(_) => Selector::All,
        };
        let how = UnpauseOptions {
            reset_attempts: r.reset_attempts,
            reset_heartbeat: r.reset_heartbeat,
            jitter: convert::duration(r.jitter.as_ref()),
        };
        self.change(cx.shard, cx.now, cx.out, |t| t.unpause_activities(which, how))?;
        Ok(Some(Reply::UnpauseActivity(Box::default())))
    }

    pub(crate) fn reset_activity(
        &mut self,
        cx: CallCx<'_>,
        r: api::ResetActivityRequest,
    ) -> CallResult {
        let which = match r.activity.as_ref().ok_or_else(no_activity_named)? {
            reset::Activity::Id(id) => Selector::Id(id),
            reset::Activity::Type(name) => Selector::Type(name),
            reset::Activity::MatchAll(_) => Selector::All,
        };
        // The gateway does not limit its length.
        let id = cx.options.map(|options| options.request_id.as_str());
        let id = which
            .request_id(id.filter(|id| id.len() <= cx.shard.limits.id_length_max).unwrap_or(""));
        if self.state.has_request(RequestKind::ResetActivity, &id) {
            return Ok(Some(Reply::ResetActivity(Box::default())));
        }
        let how = ResetOptions {
            reset_heartbeat: r.reset_heartbeat,
            keep_paused: r.keep_paused,
            jitter: convert::duration(r.jitter.as_ref()),
        };
        let originals = self.originals(cx.shard, which, r.restore_original_options)?;
        self.change(cx.shard, cx.now, cx.out, |t| t.reset_activities(which, how, &originals))?;
        if !id.is_empty() {
            self.state.record_request(RequestKind::ResetActivity, &id);
            self.record_rows(cx.shard, cx.out);
        }
        Ok(Some(Reply::ResetActivity(Box::default())))
    }

    pub(crate) fn update_activity_options(
        &mut self,
        cx: CallCx<'_>,
        r: api::UpdateActivityOptionsRequest,
    ) -> CallResult {
        let which = match r.activity.as_ref().ok_or_else(no_activity_named)? {
            options::Activity::Id(id) => Selector::Id(id),
            options::Activity::Type(name) => Selector::Type(name),
            options::Activity::MatchAll(_) => Selector::All,
        };
        let originals = self.originals(cx.shard, which, r.restore_original)?;
        let options = self.change(cx.shard, cx.now, cx.out, |t| {
            t.update_activity_options(which, &r, &originals)
        })?;
        Ok(Some(Reply::UpdateActivityOptions(Box::new(api::UpdateActivityOptionsResponse {
            activity_options: Some(options),
        }))))
    }

    pub(crate) fn update_workflow_execution_options(
        &mut self,
        cx: CallCx<'_>,
        r: api::UpdateWorkflowExecutionOptionsRequest,
    ) -> CallResult {
        let updated = if let Some(scope) = cx.options.and_then(CallOptions::retry_scope) {
            let is_retried = self.change(cx.shard, cx.now, cx.out, |t| t.retry_now(scope))?;
            self.after_workflow_task_change();
            retry_now::response(is_retried.then_some(cx.now))
        } else {
            self.change(cx.shard, cx.now, cx.out, |t| t.update_options(&r))?
        };
        Ok(Some(Reply::UpdateWorkflowExecutionOptions(Box::new(updated))))
    }

    pub(crate) fn pause_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::PauseWorkflowExecutionRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.pause(&r))?;
        Ok(Some(Reply::PauseWorkflowExecution(Box::default())))
    }

    pub(crate) fn unpause_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::UnpauseWorkflowExecutionRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.unpause(&r))?;
        Ok(Some(Reply::UnpauseWorkflowExecution(Box::default())))
    }

    /// Scheduled events of the selected activities, if the call restores their original options.
    fn originals(
        &self,
        shard: &Shard,
        which: Selector<'_>,
        is_requested: bool,
    ) -> Result<Vec<OriginalOptions>> {
        if !is_requested || !self.state.is_running() {
            return Ok(Vec::new());
        }
        let read = |id: i64| match shard.store.event(self.id(), id)?.attributes {
            Some(Attributes::ActivityTaskScheduledEventAttributes(attributes)) => {
                Ok(OriginalOptions { scheduled_event_id: id, attributes })
            }
            _ => Err(Error::invalid("ActivityTaskScheduledEvent is invalid")),
        };
        select(&self.state, which)?.into_iter().map(read).collect()
    }

    /// Builds the task that a worker gets for a started activity, from a poll or in the response to a workflow task
    /// completion. `event` is the event that scheduled the activity.
    pub(crate) fn activity_task(
        &self,
        event: HistoryEvent,
        activity: Activity,
    ) -> Result<api::PollActivityTaskQueueResponse> {
        let Some(Attributes::ActivityTaskScheduledEventAttributes(a)) = event.attributes else {
            return Err(Error::internal("the scheduled event has an unexpected type"));
        };
        let info = &self.state.info;
        let started = activity.started.unwrap_or_default();
        let is_standalone = self.state.is_standalone();
        let scheduled_time = if is_standalone { info.start_time } else { activity.scheduled_time };
        let token =
            self.state.activity_token(activity.scheduled_event_id, activity.attempt, started.stamp);
        Ok(api::PollActivityTaskQueueResponse {
            task_token: token.to_bytes(),
            workflow_type: (!is_standalone)
                .then(|| everspan_proto::common::WorkflowType { name: info.workflow_type.clone() }),
            workflow_execution: Some(if is_standalone {
                Default::default()
            } else {
                self.execution()
            }),
            activity_run_id: if is_standalone { info.run_id.to_string() } else { String::new() },
            activity_type: a.activity_type,
            activity_id: a.activity_id,
            header: a.header,
            input: a.input,
            heartbeat_details: activity.heartbeat_details,
            scheduled_time: Some(scheduled_time.to_proto()),
            current_attempt_scheduled_time: Some(activity.attempt_scheduled_time.to_proto()),
            started_time: Some(started.time.to_proto()),
            attempt: activity.attempt,
            // The current timeouts. The worker uses them for its attempt and its heartbeats.
            schedule_to_close_timeout: Some(convert::proto_duration(activity.schedule_to_close)),
            start_to_close_timeout: Some(convert::proto_duration(activity.start_to_close)),
            heartbeat_timeout: Some(convert::proto_duration(activity.heartbeat)),
            retry_policy: Some(activity.retry.to_proto()),
            priority: merge_priority(info.priority.as_ref(), activity.priority.as_ref()),
            scheduled_event_id: if is_standalone { 0 } else { activity.scheduled_event_id },
            propagated_nexus_serialization_context: is_standalone
                .then(|| self.state.nexus_context())
                .flatten(),
            ..Default::default()
        })
    }
}

fn no_activity_named() -> Error {
    Error::invalid("Either Activity.Id or Activity.Type should be set on request.")
}
