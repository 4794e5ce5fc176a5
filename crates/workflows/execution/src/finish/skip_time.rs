//! Advances the run's clock at the end of a change, if the run is only waiting for time to pass.

use everspan_types::Time;

use crate::{state::State, timers::first_deadline, transaction::Transaction};

impl State {
    /// True if the run only waits for time to pass. `now` is by its own clock.
    fn waits_for_time(&self, now: Time) -> bool {
        let is_backing_off = |end: Option<Time>| end.is_some_and(|at| at > now);
        self.is_running()
            && !self.is_paused()
            && self.info.workflow_task.is_none()
            && self.buffered.is_empty()
            && self.registry.is_empty()
            && self.children.is_empty()
            && self.external_signals.is_empty()
            && self.external_cancels.is_empty()
            && self.nexus.is_empty()
            && self.activities.values().all(|activity| is_backing_off(activity.backoff_end()))
    }
}

impl Transaction<'_> {
    /// Moves the run's clock to its next deadline, if the run only waits for time to pass.
    pub(super) fn skip_time(&mut self) {
        let now = self.ctx.now;
        if !self.state.time_skipping.is_enabled() || !self.state.waits_for_time(now) {
            return;
        }
        // Due work runs in this change, so do not skip over it.
        let Some(next) = first_deadline(self.state).filter(|at| *at > now) else { return };
        let is_last = self.state.time_skipping.pending_target() == Some(next);
        self.time_skipped(Some(next), is_last);
        self.flush_buffer();
        self.ctx.now = next;
    }
}
