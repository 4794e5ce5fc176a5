//! Recognizes calls that clients repeat with the same request ID because they got no reply.
//!
//! A run knows the requests that it handled (`everspan_execution::requests`). But a call without a
//! run ID goes to the latest run of its workflow ID. By then that may be another run: the first one
//! continued as new, was retried, or was followed by its next cron run. So the shard also checks
//! the run before the latest, and the first run of the chain. Only starts, resets and the messages
//! that a reset repeats search other runs of the ID.
//! Updates have rules of their own, in [`super::repeated_update`].

use std::{cell::Cell, time::Duration};

use everspan_execution::{
    message::{Body, Message},
    requests::RequestKind,
    state::Info,
};
use everspan_proto::{
    common::{
        Link,
        link::{Variant, WorkflowEvent},
    },
    workflowservice as api,
};
use everspan_types::{Result, RunId, Time};
use uuid::Uuid;

use crate::{
    call::{Call, Reply},
    run::Run,
    run_key::RunKey,
    shard::Shard,
};

/// The key by which a run recognizes a repeated call. None for calls without a request ID, or those
/// recognized in other ways.
fn known_as(call: &Call) -> Option<String> {
    let (kind, id) = match call {
        Call::SignalWorkflowExecution(r) => (None, &r.request_id),
        Call::SignalWithStartWorkflowExecution(r) => (None, &r.request_id),
        Call::RequestCancelWorkflowExecution(r) => (Some(RequestKind::Cancel), &r.request_id),
        Call::PauseWorkflowExecution(r) => (Some(RequestKind::Pause), &r.request_id),
        Call::UnpauseWorkflowExecution(r) => (Some(RequestKind::Unpause), &r.request_id),
        _ => return None,
    };
    let key = || kind.map_or_else(|| id.clone(), |kind| kind.key(id));
    (!id.is_empty()).then(key)
}

/// The reply to a signal that a run has taken.
pub(crate) fn signaled(run: RunId) -> Reply {
    let event = WorkflowEvent { run_id: run.to_string(), ..Default::default() };
    let link = Link { variant: Some(Variant::WorkflowEvent(event)) };
    Reply::SignalWorkflowExecution(Box::new(api::SignalWorkflowExecutionResponse {
        link: Some(link),
    }))
}

/// How far the clock of another node may be ahead.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);

impl Run {
    /// The reply to a call without a run ID, if an earlier run of the chain already handled it.
    pub(crate) fn done_earlier(&self, shard: &Shard, call: &Call) -> Result<Option<Reply>> {
        let info = &self.state.info;
        if info.continued_run_id.is_empty() || call.names_run() {
            return Ok(None);
        }
        let before = Uuid::parse_str(&info.continued_run_id).ok().map(RunId);
        if let (Call::ResetWorkflowExecution(r), Some(before)) = (call, before) {
            let first =
                shard.head(self.key().with_run(info.first_run_id))?.and_then(|head| head.reset_to);
            for run in [Some(before), first.map(|to| to.run_id)].into_iter().flatten() {
                let head = shard.head(self.key().with_run(run))?;
                let id = head.map(|head| head.reset_request_id).unwrap_or_default();
                if !id.is_empty() && id == r.request_id {
                    return Ok(Some(crate::decisions::reset::reply(run)));
                }
            }
            return Ok(None);
        }
        if let (Call::StartWorkflowExecution(r), Some(before)) = (call, before) {
            return self.attached_earlier(shard, r, before);
        }
        let Some(key) = known_as(call) else { return Ok(None) };
        for run in before.into_iter().chain([info.first_run_id]) {
            if !shard.has_done(self.key().with_run(run), &key)? {
                continue;
            }
            return Ok(Some(match call {
                Call::SignalWithStartWorkflowExecution(_) => {
                    Reply::SignalWithStartWorkflowExecution(Box::new(
                        api::SignalWithStartWorkflowExecutionResponse {
                            run_id: run.to_string(),
                            first_execution_run_id: info.first_run_id.to_string(),
                            ..Default::default()
                        },
                    ))
                }
                Call::RequestCancelWorkflowExecution(_) => {
                    Reply::RequestCancelWorkflowExecution(Box::default())
                }
                Call::PauseWorkflowExecution(_) => Reply::PauseWorkflowExecution(Box::default()),
                Call::UnpauseWorkflowExecution(_) => {
                    Reply::UnpauseWorkflowExecution(Box::default())
                }
                _ => signaled(run),
            }));
        }
        Ok(None)
    }

    /// True if an earlier run of the workflow ID has taken a signal or a cancel request. A sender repeats them after
    /// its reset.
    pub(crate) fn received_earlier(
        &self,
        shard: &Shard,
        now: Time,
        message: &Message,
    ) -> Result<bool> {
        let id = match &message.body {
            Body::Signal { request, .. } => &request.request_id,
            Body::Cancel { request, answer: true, .. } => &request.request_id,
            _ => return Ok(false),
        };
        // The ID has the time of the first sending, so that other messages cost no search.
        let sent = Uuid::parse_str(id).ok().and_then(|id| id.get_timestamp());
        let is_older = sent.map(|sent| sent.to_unix()).is_some_and(|(seconds, nanos)| {
            let millis = seconds.saturating_mul(1_000).saturating_add(u64::from(nanos / 1_000_000));
            // The sender's clock may be ahead: a little on another node, and far if its run skips time.
            let sent = Time::from_millis(millis);
            sent <= self.state.info.start_time + CLOCK_SKEW_MAX || sent > now + CLOCK_SKEW_MAX
        });
        if !is_older || message.run_id.is_some() {
            return Ok(false);
        }
        let failure = Cell::new(None);
        let has_it = |head: &Info| {
            let has_done = || shard.has_done(RunKey::of(head), id);
            head.cancel_request_id == *id
                || has_done().map_err(|e| failure.set(Some(e))) != Ok(false)
        };
        let found = shard.find_earlier(self.key(), has_it)?;
        failure.take().map_or(Ok(found.is_some()), Err)
    }

    /// The reply to a start that attached to the run before this one.
    fn attached_earlier(
        &self,
        shard: &Shard,
        r: &api::StartWorkflowExecutionRequest,
        before: RunId,
    ) -> Result<Option<Reply>> {
        if r.on_conflict_options.is_none() {
            return Ok(None);
        }
        let Some(head) = shard.head(self.key().with_run(before))? else { return Ok(None) };
        if !shard.has_attached(&head, &r.request_id)? {
            return Ok(None);
        }
        let response = api::StartWorkflowExecutionResponse {
            run_id: before.to_string(),
            first_execution_run_id: head.first_run_id.to_string(),
            status: head.status,
            ..Default::default()
        };
        Ok(Some(Reply::StartWorkflowExecution(Box::new(response))))
    }
}
