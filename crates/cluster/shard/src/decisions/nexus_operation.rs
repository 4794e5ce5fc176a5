//! Standalone Nexus operations, which have no workflow.

use everspan_execution::standalone::operation;
use everspan_proto::{enums::NexusOperationWaitStage as Stage, workflowservice as api};
use everspan_storage::Batch;
use everspan_types::{Result, Time};

use crate::{
    call::{Call, Reply, standalone::StandaloneStart},
    decisions::context::{CallCx, CallResult},
    run::Run,
    shard::Shard,
};

impl Run {
    pub(crate) fn start_nexus_operation_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::StartNexusOperationExecutionRequest,
    ) -> CallResult {
        self.answer_repeated_standalone_start(cx, &StandaloneStart::of_operation(&r))
    }

    pub(crate) fn describe_nexus_operation_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::DescribeNexusOperationExecutionRequest,
    ) -> CallResult {
        self.watch(cx, Call::DescribeNexusOperationExecution(Box::new(r)))
    }

    pub(crate) fn poll_nexus_operation_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::PollNexusOperationExecutionRequest,
    ) -> CallResult {
        self.watch(cx, Call::PollNexusOperationExecution(Box::new(r)))
    }

    pub(crate) fn request_cancel_nexus_operation_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::RequestCancelNexusOperationExecutionRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.request_cancel_operation(&r))?;
        Ok(Some(Reply::RequestCancelNexusOperationExecution(Box::default())))
    }

    pub(crate) fn terminate_nexus_operation_execution(
        &mut self,
        cx: CallCx<'_>,
        r: api::TerminateNexusOperationExecutionRequest,
    ) -> CallResult {
        self.change(cx.shard, cx.now, cx.out, |t| t.terminate_operation(&r))?;
        Ok(Some(Reply::TerminateNexusOperationExecution(Box::default())))
    }

    pub(crate) fn delete_nexus_operation_execution(
        &mut self,
        cx: CallCx<'_>,
        _: api::DeleteNexusOperationExecutionRequest,
    ) -> CallResult {
        self.delete(cx.shard, cx.now, cx.out)?;
        Ok(Some(Reply::DeleteNexusOperationExecution(Box::default())))
    }

    pub(crate) fn description_of_operation(
        &self,
        shard: &Shard,
        batch: &Batch,
        now: Time,
        r: &api::DescribeNexusOperationExecutionRequest,
    ) -> Result<Reply> {
        let events = self.all_events(shard, batch)?;
        let mut described = operation::describe(&self.state, &events, now, r);
        described.long_poll_token = self.bookmark(shard, batch, described.long_poll_token)?;
        Ok(Reply::DescribeNexusOperationExecution(Box::new(described)))
    }

    /// The reply to a client that waits for a Nexus operation to start or close. None until it has.
    pub(crate) fn stage_of_operation(
        &self,
        shard: &Shard,
        batch: &Batch,
        r: &api::PollNexusOperationExecutionRequest,
    ) -> Result<Option<Reply>> {
        let stage = operation::stage(&self.state);
        let requested =
            if r.wait_stage() == Stage::Started { Stage::Started } else { Stage::Closed };
        if (stage as i32) < requested as i32 {
            return Ok(None);
        }
        let last = self.last_event(shard, batch)?;
        let answer = operation::poll(&self.state, &last);
        Ok(Some(Reply::PollNexusOperationExecution(Box::new(answer))))
    }
}
