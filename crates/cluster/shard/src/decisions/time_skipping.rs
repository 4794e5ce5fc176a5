//! Long polls that wait until a workflow's clock reaches the end of a fast-forward.

use everspan_proto::{
    common::WorkflowExecution, enums::FastForwardPollingResult as Result, workflowservice as api,
};
use everspan_types::Time;

use crate::{
    call::{Call, Reply, Request},
    decisions::context::{CallCx, CallResult},
    run::Run,
};

// SDKs recognize the first error by its text.
const OTHER: &str =
    "the requested fast_forward_id does not match the execution's current fast-forward";
const WAS_RESET: &str = "the fast-forward was reset";
const ENDED: &str = "the execution ended before the fast-forward completed";
const DISABLED: &str = "time skipping was disabled before the fast-forward completed";

impl Run {
    pub(crate) fn poll_workflow_execution_time_skipping(
        &mut self,
        cx: CallCx<'_>,
        r: api::PollWorkflowExecutionTimeSkippingRequest,
    ) -> CallResult {
        self.watch(cx, Call::PollWorkflowExecutionTimeSkipping(Box::new(r)))
    }

    /// The reply to a client that waits for a fast-forward (a skip of the workflow's clock); none while that is in
    /// progress. `target` is the time at which it was to end when the client began to wait.
    pub(crate) fn fast_forward_result(
        &self,
        r: &api::PollWorkflowExecutionTimeSkippingRequest,
        target: Option<Time>,
    ) -> Option<Reply> {
        let skipping = &self.state.time_skipping;
        let current =
            skipping.fast_forward().filter(|known| known.fast_forward_id == r.fast_forward_id);
        let failed = match current {
            None => OTHER,
            Some(_) if target != skipping.target => WAS_RESET,
            Some(known) if known.has_completed => {
                return Some(self.fast_forward_reply(Result::FastForwardCompleted, ""));
            }
            // Not the API's newer result INCOMPLETE: released SDKs would poll again for ever.
            Some(_) if !self.state.is_running() => ENDED,
            Some(_) if !skipping.is_enabled() => DISABLED,
            Some(_) => return None,
        };
        Some(self.fast_forward_reply(Result::FastForwardFailed, failed))
    }

    /// The reply to a client whose wait for a fast-forward timed out.
    pub(crate) fn fast_forward_timeout_reply(&self) -> Reply {
        self.fast_forward_reply(Result::PollTimeout, "")
    }

    fn fast_forward_reply(&self, result: Result, failed_reason: &str) -> Reply {
        Reply::PollWorkflowExecutionTimeSkipping(Box::new(
            api::PollWorkflowExecutionTimeSkippingResponse {
                fast_forward_polling_result: result as i32,
                failed_reason: failed_reason.to_owned(),
                fast_forward_info: self.state.time_skipping.fast_forward(),
            },
        ))
    }

    /// Builds the long poll to forward to the next run, if that run has taken over this run's pending fast-forward (a
    /// skip of the workflow's clock).
    pub(crate) fn request_for_next_run(
        &self,
        watched_call: &Call,
        deadline: Time,
    ) -> Option<Request> {
        let Call::PollWorkflowExecutionTimeSkipping(r) = watched_call else { return None };
        let info = &self.state.info;
        let is_pending = self.state.time_skipping.pending_target().is_some();
        let has_next = !self.state.is_running() && !info.new_run_id.is_empty();
        (has_next && is_pending).then(|| {
            let workflow_execution = Some(WorkflowExecution {
                workflow_id: info.workflow_id.clone(),
                run_id: info.new_run_id.clone(),
            });
            let request = api::PollWorkflowExecutionTimeSkippingRequest {
                workflow_execution,
                ..(**r).clone()
            };
            Request::new(
                info.namespace,
                info.workflow_id.clone(),
                Call::PollWorkflowExecutionTimeSkipping(Box::new(request)),
                deadline,
            )
        })
    }
}
