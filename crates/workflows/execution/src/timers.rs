//! The timers of a run. Each kind has a file with its deadline and its effect, and an entry in both `first_deadline`
//! and `wake_timers`. The shard keeps one wake-up for each run, at the earliest deadline.
//!
//! The timeouts of the run itself close it, so their effect is in `wake.rs`. Callbacks to outside addresses
//! have deadlines even after the close: see [`crate::nexus::delivery`].

mod activity;
mod fast_forward;
mod nexus;
mod user_timer;
mod workflow_task;

use everspan_types::Time;

use crate::{nexus::delivery::next_delivery, state::State, transaction::Transaction};

/// The run's next deadline, by the node's clock.
#[must_use]
pub fn next_deadline(state: &State) -> Option<Time> {
    if !state.is_running() {
        return None;
    }
    if let Some(schedule) = &state.schedule {
        return schedule.wake_at();
    }
    let next = first_deadline(state).map(|at| state.wall_clock(at));
    next.into_iter().chain(next_delivery(state)).chain(state.permits.first_deadline()).min()
}

/// The run's next deadline, by its own clock.
pub(crate) fn first_deadline(state: &State) -> Option<Time> {
    let deadlines = [
        state.info.run_expiration,
        state.info.execution_expiration,
        workflow_task::deadline(state),
        user_timer::deadline(state),
        activity::deadline(state),
        nexus::deadline(state),
        fast_forward::deadline(state),
    ];
    deadlines.into_iter().flatten().min()
}

impl Transaction<'_> {
    /// Handles every timer that is due, except the timeouts of the run.
    pub(crate) fn wake_timers(&mut self) {
        self.wake_first_task();
        self.wake_workflow_task();
        self.wake_user_timers();
        self.wake_activities();
        self.wake_nexus();
        self.wake_deliveries();
        self.wake_fast_forward();
        self.follow_late_workers();
    }
}
