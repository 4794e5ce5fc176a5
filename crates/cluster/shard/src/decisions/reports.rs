//! Handles workers' completions, failures, cancellations and heartbeats of tasks.

use everspan_execution::{ActivityRef, nexus};
use everspan_proto::{command::command::Attributes, workflowservice as api};
use everspan_types::{CallbackToken, Error, NexusToken, TaskToken, lost_attempt};

use crate::{
    call::Reply,
    decisions::context::{CallCx, CallResult},
    run::{
        Run,
        completion_pages::{self, PageResult},
        query::QueryStage,
    },
};

const TOO_LARGE: &str = "workflow task completion buffer size exceeds the per-workflow limit";

impl Run {
    /// Handles a workflow task completion, or a page of one.
    pub(crate) fn respond_workflow_task_completed(
        &mut self,
        cx: CallCx<'_>,
        mut r: api::RespondWorkflowTaskCompletedRequest,
    ) -> CallResult {
        let CallCx { shard, now, out, .. } = cx;
        if shard.store.view.has_rules(self.state.info.namespace, now) {
            // Workflow rules pause activities that wait for a worker, so an eager start must not
            // bypass them.
            for command in &mut r.commands {
                if let Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) =
                    &mut command.attributes
                {
                    a.request_eager_execution = false;
                }
            }
        }
        if r.page_number == 0 && !r.intermediate_page {
            return self.complete_workflow_task(shard, now, &r, out);
        }
        let task = TaskToken::from_bytes(&r.task_token)?;
        self.state.check_workflow_task(&task)?;
        let bytes_max =
            shard.limits_of(self.state.info.namespace).workflow_task_completion_bytes_max;
        let budget = &shard.completion_bytes;
        match completion_pages::take(&mut self.pages, &task, &mut r, bytes_max, budget)? {
            PageResult::More => Ok(Some(Reply::RespondWorkflowTaskCompleted(Box::default()))),
            PageResult::Whole(mut commands) => {
                commands.append(&mut r.commands);
                r.commands = commands;
                self.complete_workflow_task(shard, now, &r, out)
            }
            PageResult::TooLarge => {
                self.change(shard, now, out, |tx| {
                    tx.refuse_as_too_large(&task, TOO_LARGE, &r.identity)
                })?;
                Err(Error::invalid(TOO_LARGE))
            }
        }
    }

    pub(crate) fn respond_workflow_task_failed(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondWorkflowTaskFailedRequest,
    ) -> CallResult {
        let token = TaskToken::from_bytes(&r.task_token)?;
        self.change(cx.shard, cx.now, cx.out, |t| t.respond_workflow_task_failed(&token, &r))?;
        self.queries.shift(QueryStage::Attached, QueryStage::Buffered);
        Ok(Some(Reply::RespondWorkflowTaskFailed(Box::default())))
    }

    pub(crate) fn respond_query_task_completed(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondQueryTaskCompletedRequest,
    ) -> CallResult {
        self.answer_query(cx, &r).map(Some)
    }

    pub(crate) fn respond_activity_task_completed(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondActivityTaskCompletedRequest,
    ) -> CallResult {
        let token = TaskToken::from_bytes(&r.task_token)?;
        #[allow(deprecated)]
        let version = r.worker_version;
        self.change(cx.shard, cx.now, cx.out, |t| {
            t.complete_activity(ActivityRef::Token(&token), r.result, &r.identity, version)
        })?;
        Ok(Some(Reply::RespondActivityTaskCompleted(Box::default())))
    }

    pub(crate) fn respond_activity_task_completed_by_id(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondActivityTaskCompletedByIdRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| {
            t.complete_activity(ActivityRef::Id(&r.activity_id), r.result, &r.identity, None)
        })?;
        Ok(Some(Reply::RespondActivityTaskCompletedById(Box::default())))
    }

    pub(crate) fn respond_activity_task_failed(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondActivityTaskFailedRequest,
    ) -> CallResult {
        let token = TaskToken::from_bytes(&r.task_token)?;
        #[allow(deprecated)]
        let version = r.worker_version;
        self.change(cx.shard, cx.now, cx.out, |t| {
            let (which, last) = (ActivityRef::Token(&token), r.last_heartbeat_details);
            t.fail_activity(which, r.failure, last, &r.identity, version)
        })?;
        Ok(Some(Reply::RespondActivityTaskFailed(Box::default())))
    }

    pub(crate) fn respond_activity_task_failed_by_id(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondActivityTaskFailedByIdRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| {
            if let Some((started, failure)) =
                lost_attempt::attempt_start_time(&r).zip(r.failure.as_ref())
            {
                return t.retry_lost_attempt(&r.activity_id, started, failure);
            }
            let (which, last) = (ActivityRef::Id(&r.activity_id), r.last_heartbeat_details);
            t.fail_activity(which, r.failure, last, &r.identity, None)
        })?;
        Ok(Some(Reply::RespondActivityTaskFailedById(Box::default())))
    }

    pub(crate) fn respond_activity_task_canceled(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondActivityTaskCanceledRequest,
    ) -> CallResult {
        let token = TaskToken::from_bytes(&r.task_token)?;
        self.change(cx.shard, cx.now, cx.out, |t| {
            t.cancel_activity(ActivityRef::Token(&token), r.details, &r.identity)
        })?;
        Ok(Some(Reply::RespondActivityTaskCanceled(Box::default())))
    }

    pub(crate) fn respond_activity_task_canceled_by_id(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondActivityTaskCanceledByIdRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| {
            t.cancel_activity(ActivityRef::Id(&r.activity_id), r.details, &r.identity)
        })?;
        Ok(Some(Reply::RespondActivityTaskCanceledById(Box::default())))
    }

    pub(crate) fn record_activity_task_heartbeat(
        &mut self,
        cx: CallCx<'_>,
        r: api::RecordActivityTaskHeartbeatRequest,
    ) -> CallResult {
        let token = TaskToken::from_bytes(&r.task_token)?;
        let heartbeat = self.change(cx.shard, cx.now, cx.out, |t| {
            t.heartbeat_activity(ActivityRef::Token(&token), r.details, &r.identity)
        })?;
        Ok(Some(Reply::RecordActivityTaskHeartbeat(Box::new(
            api::RecordActivityTaskHeartbeatResponse {
                cancel_requested: heartbeat.cancel_requested,
                activity_paused: heartbeat.paused,
                activity_reset: heartbeat.reset,
            },
        ))))
    }

    pub(crate) fn record_activity_task_heartbeat_by_id(
        &mut self,
        cx: CallCx<'_>,
        r: api::RecordActivityTaskHeartbeatByIdRequest,
    ) -> CallResult {
        let heartbeat = self.change(cx.shard, cx.now, cx.out, |t| {
            t.heartbeat_activity(ActivityRef::Id(&r.activity_id), r.details, &r.identity)
        })?;
        Ok(Some(Reply::RecordActivityTaskHeartbeatById(Box::new(
            api::RecordActivityTaskHeartbeatByIdResponse {
                cancel_requested: heartbeat.cancel_requested,
                activity_paused: heartbeat.paused,
                activity_reset: heartbeat.reset,
            },
        ))))
    }

    pub(crate) fn respond_nexus_task_completed(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondNexusTaskCompletedRequest,
    ) -> CallResult {
        if let Ok(token) = CallbackToken::from_bytes(&r.task_token) {
            self.complete_operation(cx.shard, cx.now, &token, &r, cx.out)?;
            return Ok(Some(Reply::RespondNexusTaskCompleted(Box::default())));
        }
        let token = NexusToken::from_bytes(&r.task_token)?;
        let answer = nexus::HandlerReply::of(&r);
        self.change(cx.shard, cx.now, cx.out, |t| t.answer_nexus(&token, answer))?;
        self.check_repeated_operation(cx.shard, cx.now, token.scheduled_event_id, cx.out);
        Ok(Some(Reply::RespondNexusTaskCompleted(Box::default())))
    }

    pub(crate) fn respond_nexus_task_failed(
        &mut self,
        cx: CallCx<'_>,
        r: api::RespondNexusTaskFailedRequest,
    ) -> CallResult {
        let token = NexusToken::from_bytes(&r.task_token)?;
        let answer = nexus::HandlerReply::Error(Box::new(r.failure.unwrap_or_default()));
        self.change(cx.shard, cx.now, cx.out, |t| t.answer_nexus(&token, answer))?;
        Ok(Some(Reply::RespondNexusTaskFailed(Box::default())))
    }
}
