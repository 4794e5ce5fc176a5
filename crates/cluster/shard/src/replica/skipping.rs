//! Checks of a test server before it skips time: is work in progress, and what is due next?

use everspan_types::{Result, RunId, Time};

use crate::{
    call::CallId,
    replica::{Replica, message::Driver},
    rows::wake::WakeRange,
};

/// Number of pending timers that are read at a time.
const PAGE: usize = 100;

impl<D: Driver> Replica<D> {
    /// True if no input is on its way to a run, to the log or to another shard.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.is_active_leader()
            && self.is_settled()
            && !self.budget.has_waiting()
            && self.outbox.receivers().is_empty()
            && self.runs.iter().all(|(_, loaded)| loaded.pending == 0)
    }

    /// True if this call is still unanswered, and its caller is still connected.
    pub(crate) fn is_waiting(&self, driver: &D, call: CallId) -> bool {
        self.callers.waiting.get(&call).is_some_and(|caller| !driver.is_gone(caller))
    }

    /// When the next timer of a run or a rate limit is due, ignoring the runs for which `is_left_out` is true.
    pub(crate) fn next_due(&self, is_left_out: impl Fn(&RunId) -> bool) -> Result<Option<Time>> {
        let mut due = self.shard.gates.next_wake();
        for (range, first) in WakeRange::all(&self.shard.store.table)? {
            let mut unread = Some(first);
            while let Some(start) = unread.filter(|(at, _)| *at < due) {
                let (wakes, next) = range.page(&self.shard.store.table, start, PAGE)?;
                if let Some((at, _)) = wakes.into_iter().find(|(_, run)| !is_left_out(run)) {
                    due = due.min(at);
                }
                unread = next;
            }
        }
        Ok((due < Time::MAX).then_some(due))
    }
}
