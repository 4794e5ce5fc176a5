//! Checks the sizes of a run: the events and bytes of its history, and the bytes of its state.
//!
//! Failures stored for retries do not count against `limits.state_bytes_max`, unlike in Temporal. A run or schedule
//! that already exceeds the limit is not bounded by it, and may start larger runs. An oversized child or
//! continue-as-new fails the workflow task.

use everspan_proto::common::{Memo, Payloads};
use everspan_proto::failure::Failure;
use everspan_types::{
    Error, Limits, Result,
    size_limits::{ExceededSize, SizeKind},
};
use prost::Message;

use super::Transaction;
use crate::state::State;

/// Temporal's text for a limit that a run exceeds, and the figures.
type ExceededRunSize = (&'static str, ExceededSize);

/// The limit that a history and a state of so many bytes exceed.
fn exceeded_bytes(limits: &Limits, history: i64, state: usize) -> Option<ExceededRunSize> {
    let of_state = || ExceededSize::of_payload(state, limits.state_bytes_max);
    match ExceededSize::of_history(SizeKind::HistoryBytes, history, limits.history_bytes_max) {
        Some(exceeded) => Some(("Workflow history size exceeds limit.", exceeded)),
        None => of_state().map(|exceeded| ("Workflow mutable state size exceeds limit.", exceeded)),
    }
}

fn check_bytes(limits: &Limits, namespace: &str, history: i64, state: usize) -> Result<()> {
    let exceeded = exceeded_bytes(limits, history, state);
    exceeded.map_or(Ok(()), |(text, size)| Err(Error::invalid(size.message(text, namespace))))
}

/// Checks the input and the memo of a run that starts later, when no caller waits for a reply.
///
/// # Errors
/// `INVALID_ARGUMENT` if that run would be too large.
pub fn check_start_sizes(
    limits: &Limits,
    namespace: &str,
    input: Option<&Payloads>,
    memo: Option<&Memo>,
) -> Result<()> {
    let memo = memo.map_or(0, Message::encoded_len);
    let history = memo + input.map_or(0, Message::encoded_len);
    check_bytes(limits, namespace, i64::try_from(history).unwrap_or(i64::MAX), memo)
}

impl State {
    /// Checks a run that a client has started, before it is stored.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it is too large.
    pub fn check_sizes(&self, limits: &Limits) -> Result<()> {
        check_bytes(
            limits,
            &self.info.namespace_name,
            self.info.history_bytes,
            self.limited_bytes(limits),
        )
    }

    /// The size that counts against the limit of the state. It is exact only near that limit.
    pub(crate) fn limited_bytes(&self, limits: &Limits) -> usize {
        match self.bytes() {
            _ if self.is_standalone() => 0,
            bytes if bytes <= limits.state_bytes_max => bytes,
            bytes => bytes.saturating_sub(self.attempt_bytes()),
        }
    }

    /// What the server records of attempts. The workflow cannot shorten that, so it never terminates the run.
    fn attempt_bytes(&self) -> usize {
        let size = |failure: &Option<Failure>| failure.as_ref().map_or(0, Message::encoded_len);
        let activities =
            self.activities.values().map(|a| size(&a.last_failure) + a.last_worker_identity.len());
        let operations = self.nexus.values().map(|o| {
            size(&o.start.last_failure)
                + o.cancel.as_ref().map_or(0, |c| size(&c.request.last_failure))
        });
        activities.chain(operations).sum::<usize>() + self.deliveries.bytes()
    }
}

/// How far a change is with the check of the run's sizes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SizeCheck {
    /// The end of the change checks them. It has the size of the state before the change.
    Due(usize),
    /// Has the reason to terminate the run, if there is one.
    Done(Option<ExceededRunSize>),
}

impl Transaction<'_> {
    /// Checks a child or the next run. A run that is too large already may pass its memo on.
    pub(crate) fn check_start_sizes(
        &self,
        input: Option<&Payloads>,
        memo: Option<&Memo>,
    ) -> Result<()> {
        let limits = self.ctx.limits;
        let is_larger =
            matches!(self.size_check, SizeCheck::Due(before) if before > limits.state_bytes_max);
        check_start_sizes(
            limits,
            &self.state.info.namespace_name,
            input,
            memo.filter(|_| !is_larger),
        )
    }

    /// Checks the sizes before a signal is recorded. If it does not fit, the end of the change terminates the run. The
    /// signal must leave no trace then, or a retry would be acknowledged, and a reset would deliver it.
    pub(crate) fn reserve_signal(&mut self, bytes: usize) -> bool {
        let info = &self.state.info;
        let events = self.state.buffered.len() + 1 + usize::from(info.workflow_task.is_none());
        let exceeded = self.exceeded_limit(events, info.buffered_bytes + bytes);
        self.size_check = SizeCheck::Done(exceeded);
        exceeded.is_none()
    }

    /// The size of this change's events and of the buffered ones. A start has its own check.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        if self.first_event_id <= 1 {
            return 0;
        }
        let own: usize = self.events.iter().map(Message::encoded_len).sum();
        own + self.state.info.buffered_bytes
    }

    /// The reason to terminate the run, if its history grows by so many events and bytes.
    pub(crate) fn exceeded_limit(&self, events: usize, bytes: usize) -> Option<ExceededRunSize> {
        let before = match self.size_check {
            SizeCheck::Due(before) => before,
            SizeCheck::Done(exceeded) => return exceeded,
        };
        let (info, limits) = (&self.state.info, self.ctx.limits);
        let sum = |size: i64, more: usize| size.saturating_add_unsigned(more as u64);
        // A larger run was imported so, or is older than the limit, or follows such a run.
        let was_within = before <= limits.state_bytes_max && self.first_event_id > 1;
        let (kind, count) = (SizeKind::HistoryEvents, sum(info.next_event_id - 1, events));
        if let Some(exceeded) = ExceededSize::of_history(kind, count, limits.history_events_max) {
            Some(("Workflow history count exceeds limit.", exceeded))
        } else {
            let state = if was_within { self.state.limited_bytes(limits) } else { 0 };
            exceeded_bytes(limits, sum(info.history_bytes, bytes), state)
        }
    }
}
