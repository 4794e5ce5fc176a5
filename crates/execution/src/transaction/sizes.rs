//! Checks the sizes of a run: the events and bytes of its history, and the bytes of its state.

use super::Transaction;

/// How far a change is with the check of the run's sizes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SizeCheck {
    /// The end of the change checks them. It has the size of the state before the change.
    Due(usize),
    /// Has the reason to terminate the run, if there is one.
    Done(Option<&'static str>),
}

impl Transaction<'_> {
    /// Checks the sizes before a signal is recorded. If it does not fit, the end of the change terminates the run. The
    /// signal must leave no trace then, or a retry would be acknowledged, and a reset would deliver it.
    pub(crate) fn reserve_signal(&mut self, bytes: usize) -> bool {
        let info = &self.state.info;
        let events = self.state.buffered.len() + 1 + usize::from(info.workflow_task.is_none());
        let exceeded = self.exceeded_limit(events, info.buffered_bytes + bytes);
        self.size_check = SizeCheck::Done(exceeded);
        exceeded.is_none()
    }

    /// The size of this change's events and of the buffered ones. Those of a start count from the next change on.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        if self.first_event_id <= 1 {
            return 0;
        }
        let own: usize = self.events.iter().map(prost::Message::encoded_len).sum();
        own + self.state.info.buffered_bytes
    }

    /// The reason to terminate the run, if its history grows by so many events and bytes.
    pub(crate) fn exceeded_limit(&self, events: usize, bytes: usize) -> Option<&'static str> {
        let before = match self.size_check {
            SizeCheck::Due(before) => before,
            SizeCheck::Done(exceeded) => return exceeded,
        };
        let (info, limits) = (&self.state.info, self.ctx.limits);
        let sum = |size: i64, more: usize| size.saturating_add_unsigned(more as u64);
        // A larger run was started or imported so, or is older than the limit.
        let was_within = before <= limits.state_bytes_max && self.first_event_id > 1;
        if sum(info.next_event_id - 1, events) > limits.history_events_max {
            Some("Workflow history count exceeds limit.")
        } else if sum(info.history_bytes, bytes) > limits.history_bytes_max {
            Some("Workflow history size exceeds limit.")
        } else if was_within
            && !self.state.is_standalone()
            && self.state.bytes() > limits.state_bytes_max
        {
            Some("Workflow mutable state size exceeds limit.")
        } else {
            None
        }
    }
}
