//! Long polls that wait for an execution to change, start or end, or for its clock to be fast-forwarded.

use everspan_execution::standalone::LongPollToken;
use everspan_storage::Batch;
use everspan_types::{Error, Result, Time};

use crate::{
    call::{Call, Reply},
    decisions::{
        context::{CallCx, CallResult},
        history_poll::{LONG_POLL_MARGIN, LONG_POLL_MAX},
    },
    outcome::{Effect, Outcome},
    rows::bookmark::Bookmark,
    run::{Run, waiters::Watcher},
    shard::Shard,
};

/// Most clients that wait on one execution.
const WATCHERS_MAX: usize = 1_000;

impl Run {
    /// Answers a long poll at once if its condition holds. Otherwise registers the client as a watcher.
    pub(crate) fn watch(&mut self, cx: CallCx<'_>, watched_call: Call) -> CallResult {
        let CallCx { shard, now, id: call, deadline: caller_deadline, out, .. } = cx;
        if let Some(request) = self.request_for_next_run(&watched_call, caller_deadline) {
            out.effects.push(Effect::Route(call, Box::new(request)));
            return Ok(None);
        }
        let target = self.state.time_skipping.target;
        if let Some(reply) = self.view(shard, &Batch::default(), now, (&watched_call, target))? {
            return Ok(Some(reply));
        }
        if self.watchers.len() >= WATCHERS_MAX {
            return Err(Error::unavailable("too many clients wait on this execution"));
        }
        let deadline = (now + LONG_POLL_MAX).min(caller_deadline - LONG_POLL_MARGIN).max(now);
        self.watchers.push(Watcher { call, deadline, caller_deadline, watched_call, target });
        Ok(None)
    }

    /// The reply to a waiting client; none if it must keep waiting. `target` is the end of the
    /// fast-forward when the wait began. `batch` is about to be written.
    fn view(
        &self,
        shard: &Shard,
        batch: &Batch,
        now: Time,
        (watched_call, target): (&Call, Option<Time>),
    ) -> Result<Option<Reply>> {
        match watched_call {
            Call::DescribeActivityExecution(r)
                if self.has_changed(shard, batch, &r.long_poll_token)? =>
            {
                self.description_of_activity(shard, batch, now, r).map(Some)
            }
            Call::DescribeNexusOperationExecution(r)
                if self.has_changed(shard, batch, &r.long_poll_token)? =>
            {
                self.description_of_operation(shard, batch, now, r).map(Some)
            }
            Call::PollActivityExecution(_) => self.outcome_of_activity(shard, batch),
            Call::PollNexusOperationExecution(r) => self.stage_of_operation(shard, batch, r),
            Call::PollWorkflowExecutionTimeSkipping(r) => Ok(self.fast_forward_result(r, target)),
            _ => Ok(None),
        }
    }

    /// True if the execution differs from the state in the client's long-poll token. After a restore, it may even be
    /// older. Always true without a token.
    fn has_changed(&self, shard: &Shard, batch: &Batch, token: &[u8]) -> Result<bool> {
        if token.is_empty() {
            return Ok(true);
        }
        let Bookmark { position, seen } = Bookmark::from_bytes(token);
        let position = LongPollToken::from_bytes(&position)?;
        if position.run_id != self.id() {
            return Err(Error::invalid("long poll token does not match execution"));
        }
        if !self.state.is_running() || self.state.info.transitions != position.transitions {
            return Ok(true);
        }
        seen.map_or(Ok(false), |seen| Ok(self.seen_run(shard, batch)? != seen))
    }

    /// Answers the long polls on this execution whose condition now holds, or that have timed out. Clients that timed
    /// out poll again.
    pub(crate) fn answer_watchers(&mut self, shard: &Shard, now: Time, out: &mut Outcome) {
        for watcher in std::mem::take(&mut self.watchers) {
            if let Some(request) =
                self.request_for_next_run(&watcher.watched_call, watcher.caller_deadline)
            {
                out.effects.push(Effect::Route(watcher.call, Box::new(request)));
                continue;
            }
            let watched = (&watcher.watched_call, watcher.target);
            let answer = match self.view(shard, &out.batch, now, watched).transpose() {
                Some(answer) => answer,
                None if watcher.deadline > now => {
                    self.watchers.push(watcher);
                    continue;
                }
                None => self.timeout_reply(&watcher.watched_call),
            };
            out.effects.push(Effect::Reply(watcher.call, answer));
        }
    }

    /// The reply to a client whose wait timed out.
    fn timeout_reply(&self, watched_call: &Call) -> Result<Reply> {
        Ok(match watched_call {
            Call::DescribeActivityExecution(_) => Reply::DescribeActivityExecution(Box::default()),
            Call::PollActivityExecution(_) => Reply::PollActivityExecution(Box::default()),
            Call::DescribeNexusOperationExecution(_) => {
                Reply::DescribeNexusOperationExecution(Box::default())
            }
            Call::PollNexusOperationExecution(_) => {
                Reply::PollNexusOperationExecution(Box::default())
            }
            Call::PollWorkflowExecutionTimeSkipping(_) => self.fast_forward_timeout_reply(),
            other => {
                return Err(Error::internal(format!(
                    "{} does not support long polling",
                    other.name()
                )));
            }
        })
    }
}
