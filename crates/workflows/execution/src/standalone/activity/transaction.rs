//! Eager starts, cancellation and termination of standalone activities by clients.

use everspan_proto::{
    common::{Payload, Payloads},
    workflowservice::{
        RequestCancelActivityExecutionRequest, StartActivityExecutionRequest,
        TerminateActivityExecutionRequest,
    },
};
use everspan_types::{Poller, Result};

use crate::{
    activity::StandaloneStatus, standalone_id::SCHEDULED_EVENT_ID, state::standalone::EndRequest,
    transaction::Transaction,
};

impl Transaction<'_> {
    /// Hands the first attempt of a new standalone activity directly to the client that started the activity.
    ///
    /// # Errors
    /// `NOT_FOUND` if the activity is not available to workers now.
    pub fn start_the_activity_eagerly(&mut self, r: &StartActivityExecutionRequest) -> Result<()> {
        let stamp = self.state.the_activity().ok_or_else(|| self.state.not_found_error())?.stamp;
        let poller = Poller {
            identity: r.identity.clone(),
            request_id: r.request_id.clone(),
            queue: self.state.info.task_queue.clone(),
            ..Poller::default()
        };
        self.start_activity(SCHEDULED_EVENT_ID, stamp, &poller)?;
        self.state.activity_workers.is_first_eager = true;
        Ok(())
    }

    /// Requests cancellation of the activity. It is canceled immediately if no attempt is running. The call is
    /// idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the activity is closed, or after another cancel request.
    pub fn request_cancel_activity(
        &mut self,
        r: &RequestCancelActivityExecutionRequest,
    ) -> Result<()> {
        let standing = StandaloneStatus::of(self.state);
        let closed = standing.refuse("activity is in terminal state");
        let by = EndRequest::new(&r.request_id, &r.identity, &r.reason);
        if !self.record_cancel_request(by, closed)? {
            return Ok(());
        }
        let is_waiting = matches!(standing, StandaloneStatus::Scheduled | StandaloneStatus::Paused);
        if let Some(standalone) = self.standalone_mut() {
            standalone.reset = None;
        }
        if let Some(activity) = self.the_activity_mut() {
            activity.cancel_requested = true;
            activity.reset = false;
            // The activity will not continue, so its pause ends.
            activity.paused = None;
        }
        if is_waiting {
            let details = Payloads { payloads: vec![text(&r.reason)] };
            self.close_canceled_activity(SCHEDULED_EVENT_ID, Some(details), &r.identity);
        }
        Ok(())
    }

    /// Terminates the activity at once, without involving a worker. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the activity is closed.
    pub fn terminate_activity(&mut self, r: &TerminateActivityExecutionRequest) -> Result<()> {
        let closed = StandaloneStatus::of(self.state).refuse("invalid transition from");
        let by = EndRequest::new(&r.request_id, &r.identity, &r.reason);
        self.terminate_standalone(by, closed)
    }
}

/// Encodes a text as a payload.
fn text(text: &str) -> Payload {
    Payload {
        metadata: [("encoding".to_owned(), bytes::Bytes::from_static(b"json/plain"))].into(),
        data: crate::convert::json_string(text).into(),
        ..Payload::default()
    }
}
