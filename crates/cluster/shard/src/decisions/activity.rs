//! Standalone activities, which have no workflow.

use everspan_execution::{
    standalone::{SCHEDULED_EVENT_ID, activity},
    state::sent_task::SentTask,
};
use everspan_proto::{
    history::{ActivityTaskScheduledEventAttributes, history_event::Attributes},
    workflowservice as api,
};
use everspan_storage::Batch;
use everspan_types::{Error, Result, TaskRef, Time};

use crate::{
    call::{Call, Reply, standalone::StandaloneStart},
    decisions::context::{CallCx, CallResult},
    outcome::Outcome,
    run::Run,
    shard::Shard,
};

impl Run {
    pub(crate) fn start_activity_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::StartActivityExecutionRequest,
    ) -> CallResult {
        let (shard, out) = (&mut *cx.shard, &mut *cx.out);
        let start = StandaloneStart::of_activity(&r);
        let mut reply =
            self.answer_repeated_standalone_start(CallCx { shard, out, ..cx }, &start)?;
        if let Some(Reply::StartActivityExecution(response)) = &mut reply {
            // The first reply may be lost, and no poll gets this attempt.
            response.eager_activity_task = self.eager_task(cx.shard, &r)?;
            let started = self.state.the_activity().and_then(|activity| activity.started.as_ref());
            if let Some(started) = started.filter(|_| response.eager_activity_task.is_some()) {
                let task = SentTask { activity: Some(SCHEDULED_EVENT_ID), stamp: started.stamp };
                cx.shard.unconfirmed.record_repeat((self.id(), task), &mut cx.out.batch);
            }
        }
        Ok(reply)
    }

    /// Starts the first attempt of a new standalone activity, and returns its task for the start's response. None if a
    /// start delay, a concurrency limit or a workflow rule holds the activity back.
    pub(crate) fn start_eagerly(
        &mut self,
        shard: &mut Shard,
        now: Time,
        r: &api::StartActivityExecutionRequest,
        out: &mut Outcome,
    ) -> Option<api::PollActivityTaskQueueResponse> {
        let activity = self.state.the_activity()?;
        let task =
            TaskRef::Activity { scheduled_event_id: SCHEDULED_EVENT_ID, stamp: activity.stamp };
        // An activity that waits for its start delay or for a permit has no task.
        self.state.waiting_task(&task)?;
        let limits = shard.gates.limits(self.state.info.namespace);
        if !self.state.is_permitted(&limits, &task, now)
            || shard.store.view.pause_by_rule(&self.state, activity, now).is_some()
        {
            return None;
        }
        let event = shard.store.event_with(&out.batch, self.id(), SCHEDULED_EVENT_ID).ok()?;
        self.change(shard, now, out, |tx| tx.start_the_activity_eagerly(r)).ok()?;
        self.activity_task(event, self.state.the_activity()?.clone()).ok()
    }

    /// The task of a standalone activity's first attempt, if this same request started it eagerly and it is still
    /// running.
    fn eager_task(
        &self,
        shard: &Shard,
        r: &api::StartActivityExecutionRequest,
    ) -> Result<Option<api::PollActivityTaskQueueResponse>> {
        let activity = self.state.the_activity().filter(|activity| {
            let is_own = activity.started.as_ref().is_some_and(|s| s.request_id == r.request_id);
            is_own && self.state.is_running() && self.state.activity_workers.is_first_eager
        });
        let Some(activity) = activity.filter(|_| r.request_eager_execution) else {
            return Ok(None);
        };
        self.activity_task(self.event(shard, SCHEDULED_EVENT_ID)?, activity.clone()).map(Some)
    }

    pub(crate) fn describe_activity_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::DescribeActivityExecutionRequest,
    ) -> CallResult {
        self.watch(cx, Call::DescribeActivityExecution(Box::new(r)))
    }

    pub(crate) fn poll_activity_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::PollActivityExecutionRequest,
    ) -> CallResult {
        self.watch(cx, Call::PollActivityExecution(Box::new(r)))
    }

    pub(crate) fn request_cancel_activity_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::RequestCancelActivityExecutionRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.request_cancel_activity(&r))?;
        Ok(Some(Reply::RequestCancelActivityExecution(Box::default())))
    }

    pub(crate) fn terminate_activity_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::TerminateActivityExecutionRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.terminate_activity(&r))?;
        Ok(Some(Reply::TerminateActivityExecution(Box::default())))
    }

    pub(crate) fn delete_activity_execution(
        &mut self,
        cx: CallCx<'_>,
        _: api::DeleteActivityExecutionRequest,
    ) -> CallResult {
        self.delete(cx.shard, cx.now, cx.out)?;
        Ok(Some(Reply::DeleteActivityExecution(Box::default())))
    }

    pub(crate) fn pause_activity_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::PauseActivityExecutionRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.pause_the_activity(&r))?;
        Ok(Some(Reply::PauseActivityExecution(Box::default())))
    }

    pub(crate) fn unpause_activity_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::UnpauseActivityExecutionRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.unpause_the_activity(&r))?;
        Ok(Some(Reply::UnpauseActivityExecution(Box::default())))
    }

    pub(crate) fn reset_activity_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::ResetActivityExecutionRequest,
    ) -> CallResult {
        let original = self.scheduled_attributes(cx.shard, r.restore_original_options)?;
        self.change(cx.shard, cx.now, cx.out, |t| t.reset_the_activity(&r, original.as_ref()))?;
        Ok(Some(Reply::ResetActivityExecution(Box::default())))
    }

    pub(crate) fn update_activity_execution_options(
        &mut self,
        cx: CallCx<'_>,
        r: api::UpdateActivityExecutionOptionsRequest,
    ) -> CallResult {
        let original = self.scheduled_attributes(cx.shard, r.restore_original)?;
        let options = self
            .change(cx.shard, cx.now, cx.out, |t| t.update_the_activity(&r, original.as_ref()))?;
        let activity_options = Some(options);
        Ok(Some(Reply::UpdateActivityExecutionOptions(Box::new(
            api::UpdateActivityExecutionOptionsResponse { activity_options },
        ))))
    }

    /// The attributes of the event that scheduled the activity. None unless `is_requested`.
    fn scheduled_attributes(
        &self,
        shard: &Shard,
        is_requested: bool,
    ) -> Result<Option<ActivityTaskScheduledEventAttributes>> {
        if !is_requested {
            return Ok(None);
        }
        match shard.store.event(self.id(), SCHEDULED_EVENT_ID)?.attributes {
            Some(Attributes::ActivityTaskScheduledEventAttributes(a)) => Ok(Some(a)),
            _ => Err(Error::internal("an activity's scheduled event has an unexpected type")),
        }
    }

    pub(crate) fn description_of_activity(
        &self,
        shard: &Shard,
        batch: &Batch,
        now: Time,
        r: &api::DescribeActivityExecutionRequest,
    ) -> Result<Reply> {
        let events = self.all_events(shard, batch)?;
        let mut described = activity::describe(&self.state, &events, now, r);
        described.long_poll_token = self.bookmark(shard, batch, described.long_poll_token)?;
        Ok(Reply::DescribeActivityExecution(Box::new(described)))
    }

    /// The reply to a client that waits for the activity's end; none while it is open.
    pub(crate) fn outcome_of_activity(&self, shard: &Shard, batch: &Batch) -> CallResult {
        if self.state.is_running() {
            return Ok(None);
        }
        let last = self.last_event(shard, batch)?;
        Ok(Some(Reply::PollActivityExecution(Box::new(api::PollActivityExecutionResponse {
            run_id: self.id().to_string(),
            outcome: activity::outcome(&self.state, &last),
            propagated_nexus_serialization_context: self.state.nexus_context(),
        }))))
    }
}
