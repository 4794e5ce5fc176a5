//! Checks the sizes of a run: the events and bytes of its history, and the bytes of its state.
//!
//! Failures stored for retries do not count against `limits.state_bytes_max`, unlike in Temporal. A run or schedule
//! that already exceeds the limit is not bounded by it, and may start larger runs. An oversized child or
//! continue-as-new fails the workflow task.

use everspan_proto::common::{Memo, Payloads};
use everspan_proto::failure::Failure;
use everspan_types::{
    Error, Limits, Result,
    run_report::RunSize,
    size_limits::{ExceededSize, SizeKind},
};
use prost::Message;

use super::Transaction;
use crate::state::State;

/// An exceeded size limit: Temporal's error text, and the size and the limit.
type ExceededRunSize = (&'static str, ExceededSize);

/// Returns the limit that a history of `history` bytes or a state of `state` bytes exceeds, if any.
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

    /// The numbers that the run's limits apply to, without its IDs and start time.
    #[must_use]
    pub fn sizes(&self) -> RunSize {
        let signed = |size: usize| i64::try_from(size).unwrap_or(i64::MAX);
        RunSize {
            events: self.info.next_event_id - 1,
            bytes: self.info.history_bytes,
            signals: self.info.signal_count,
            updates: signed(self.updates.len()),
            state_bytes: if self.is_standalone() { 0 } else { signed(self.bytes()) },
            activities: signed(self.activities.len()),
            children: signed(self.children.len()),
            operations: signed(self.nexus.len()),
            ..RunSize::default()
        }
    }

    /// The size that counts against `limits.state_bytes_max`. It is exact only near that limit.
    pub(crate) fn limited_bytes(&self, limits: &Limits) -> usize {
        match self.bytes() {
            _ if self.is_standalone() => 0,
            bytes if bytes <= limits.state_bytes_max => bytes,
            bytes => bytes.saturating_sub(self.attempt_bytes()),
        }
    }

    /// Size of the data that the server records about attempts, such as failures. The workflow cannot reduce it, so it
    /// does not count toward terminating the run.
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

/// Whether a change has checked the run's size limits yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SizeCheck {
    /// Not checked yet: the end of the change does it. Holds the size of the state before the change.
    Due(usize),
    /// Already checked. Holds the reason to terminate the run, if any.
    Done(Option<ExceededRunSize>),
}

impl Transaction<'_> {
    /// Checks the input and memo sizes of a child or of the next run. A run that already exceeds the state limit may
    /// pass its memo on.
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

    /// Returns true if a signal of this size fits the run's limits. Otherwise the end of the change terminates the run,
    /// and the signal must not be recorded: a retry would be acknowledged, and a reset would deliver it.
    pub(crate) fn reserve_signal(&mut self, bytes: usize) -> bool {
        let info = &self.state.info;
        let events = self.state.buffered.len() + 1 + usize::from(info.workflow_task.is_none());
        let exceeded = self.exceeded_limit(events, info.buffered_bytes + bytes);
        self.size_check = SizeCheck::Done(exceeded);
        exceeded.is_none()
    }

    /// The size of this change's events and of the buffered ones. Zero for a run's first change, which is checked
    /// separately.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        if self.first_event_id <= 1 {
            return 0;
        }
        let own: usize = self.events.iter().map(Message::encoded_len).sum();
        own + self.state.info.buffered_bytes
    }

    /// Returns the limit that the run would exceed if its history grew by `events` events and `bytes` bytes.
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
