//! Ends a long poll early, with the response that its timeout would give.
//!
//! Only the shard knows that response, such as a page token or an update's stage. So the request is repeated in a form
//! that does not wait, which leaders of every release understand.

use everspan_clock::now;
use everspan_proto::{
    enums::UpdateWorkflowExecutionLifecycleStage as Stage, update::WaitPolicy,
    workflowservice::execute_multi_operation_request::operation::Operation,
};
use everspan_types::{Error, Result};

use crate::{
    call::{Call, Reply, Request},
    decisions::history_poll::LONG_POLL_MARGIN,
    node::client::Shards,
};

impl Request {
    /// True if the call waits, and its timeout is a response after which the client asks again.
    #[must_use]
    pub fn is_long_poll(&self) -> bool {
        self.call.waits() && !matches!(self.call, Call::QueryWorkflow(_))
    }
}

fn update_wait_policy(call: &mut Call) -> Option<&mut Option<WaitPolicy>> {
    match call {
        Call::UpdateWorkflowExecution(r) => Some(&mut r.wait_policy),
        Call::PollWorkflowExecutionUpdate(r) => Some(&mut r.wait_policy),
        Call::ExecuteMultiOperation(r) => match r.operations.last_mut()?.operation.as_mut()? {
            Operation::UpdateWorkflow(update) => Some(&mut update.wait_policy),
            Operation::StartWorkflow(_) => None,
        },
        _ => None,
    }
}

impl Shards {
    /// Returns the response that a long poll would get at its timeout. Call it after dropping its [`Self::send_call`].
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn end_long_poll(&self, mut request: Request) -> Result<Reply> {
        if let Some(policy) = update_wait_policy(&mut request.call) {
            // The update's ID makes the repetition harmless.
            *policy = Some(WaitPolicy { lifecycle_stage: Stage::Admitted.into() });
            return self.call(request).await;
        }
        // The others wait until the margin before their deadline. A busy shard or an election needs more time.
        let (deadline, mut timeout) = (request.deadline, LONG_POLL_MARGIN);
        loop {
            request.deadline = deadline.min(now() + timeout);
            match self.send_call(&mut request).await {
                Err(Error::DeadlineExceeded(_) | Error::Unavailable(_))
                    if request.deadline < deadline =>
                {
                    timeout *= 2
                }
                reply => return reply,
            }
        }
    }
}
