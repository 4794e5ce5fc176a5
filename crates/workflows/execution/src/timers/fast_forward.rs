//! The end of a fast-forward of the run's own clock.

use everspan_types::Time;

use crate::{state::State, transaction::Transaction};

/// When the fast-forward ends.
pub(super) fn deadline(state: &State) -> Option<Time> {
    state.time_skipping.pending_target()
}

impl Transaction<'_> {
    /// Ends time skipping if the run's clock has reached the end of the fast-forward in real time, without a skip.
    pub(super) fn wake_fast_forward(&mut self) {
        let target = self.state.time_skipping.pending_target();
        if target.is_some_and(|at| at <= self.ctx.now) {
            self.time_skipped(None, true);
        }
    }
}
