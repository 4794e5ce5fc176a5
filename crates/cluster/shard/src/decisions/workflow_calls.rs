//! Clients' calls on workflows. Longer handlers have modules of their own.

use everspan_execution as execution;
use everspan_proto::{
    common::{
        Link,
        link::{Variant, WorkflowEvent},
    },
    workflowservice as api,
};

use crate::{
    call::Reply,
    decisions::context::{CallCx, CallResult},
    run::Run,
};

impl Run {
    pub(crate) fn start_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::StartWorkflowExecutionRequest,
    ) -> CallResult {
        self.answer_repeated_start(cx.shard, cx.now, &r, cx.out)
    }

    pub(crate) fn signal_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::SignalWorkflowExecutionRequest,
    ) -> CallResult {
        self.check_first_run(cx.options.map_or("", |options| &options.if_first_run))?;
        self.change(cx.shard, cx.now, cx.out, |t| t.signal((&r).into()))?;
        let event = WorkflowEvent { run_id: self.id().to_string(), ..Default::default() };
        let link = Some(Link { variant: Some(Variant::WorkflowEvent(event)) });
        Ok(Some(Reply::SignalWorkflowExecution(Box::new(api::SignalWorkflowExecutionResponse {
            link,
        }))))
    }

    pub(crate) fn signal_with_start_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::SignalWithStartWorkflowExecutionRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.signal_with_start((&r).into()))?;
        Ok(Some(Reply::SignalWithStartWorkflowExecution(Box::new(
            api::SignalWithStartWorkflowExecutionResponse {
                run_id: self.id().to_string(),
                first_execution_run_id: self.state.info.first_run_id.to_string(),
                started: false,
                ..Default::default()
            },
        ))))
    }

    pub(crate) fn request_cancel_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::RequestCancelWorkflowExecutionRequest,
    ) -> CallResult {
        self.check_first_run(&r.first_execution_run_id)?;
        self.change(cx.shard, cx.now, cx.out, |t| t.request_cancel(&r))?;
        if r.workflow_execution.as_ref().is_none_or(|named| named.run_id.is_empty()) {
            self.record_cancel(cx.shard, &r.request_id, cx.out);
        }
        Ok(Some(Reply::RequestCancelWorkflowExecution(Box::default())))
    }

    pub(crate) fn terminate_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::TerminateWorkflowExecutionRequest,
    ) -> CallResult {
        self.check_first_run(&r.first_execution_run_id)?;
        self.change(cx.shard, cx.now, cx.out, |t| t.terminate(&r))?;
        Ok(Some(Reply::TerminateWorkflowExecution(Box::default())))
    }

    pub(crate) fn delete_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        _: api::DeleteWorkflowExecutionRequest,
    ) -> CallResult {
        self.delete(cx.shard, cx.now, cx.out)
    }

    pub(crate) fn reset_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::ResetWorkflowExecutionRequest,
    ) -> CallResult {
        let if_latest_run = cx.options.and_then(|options| options.if_latest_run.as_deref());
        self.reset(cx.shard, cx.now, &r, if_latest_run, cx.out)
    }

    pub(crate) fn describe_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        _: api::DescribeWorkflowExecutionRequest,
    ) -> CallResult {
        let described = execution::describe(&self.state, cx.now);
        Ok(Some(Reply::DescribeWorkflowExecution(Box::new(described))))
    }

    pub(crate) fn get_workflow_execution_history(
        &mut self,
        cx: CallCx<'_>,
        r: api::GetWorkflowExecutionHistoryRequest,
    ) -> CallResult {
        self.get_history(cx.shard, cx.now, cx.id, &r, cx.deadline)
    }

    pub(crate) fn get_workflow_execution_history_reverse(
        &mut self,
        cx: CallCx<'_>,
        r: api::GetWorkflowExecutionHistoryReverseRequest,
    ) -> CallResult {
        self.get_history_reverse(cx.shard, &r).map(Some)
    }

    pub(crate) fn query_workflow(
        &mut self,
        cx: CallCx<'_>,
        r: api::QueryWorkflowRequest,
    ) -> CallResult {
        self.query(cx, &r)
    }

    pub(crate) fn update_workflow_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::UpdateWorkflowExecutionRequest,
    ) -> CallResult {
        self.update(cx, r)
    }

    pub(crate) fn poll_workflow_execution_update(
        &mut self,
        cx: CallCx<'_>,
        r: api::PollWorkflowExecutionUpdateRequest,
    ) -> CallResult {
        self.poll_update(cx, &r)
    }

    pub(crate) fn execute_multi_operation(
        &mut self,
        cx: CallCx<'_>,
        r: api::ExecuteMultiOperationRequest,
    ) -> CallResult {
        self.multi_operation(cx, r)
    }

    pub(crate) fn reset_sticky_task_queue(
        &mut self,
        cx: CallCx<'_>,
        _: api::ResetStickyTaskQueueRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.reset_sticky())?;
        Ok(Some(Reply::ResetStickyTaskQueue(Box::default())))
    }
}
