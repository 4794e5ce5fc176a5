//! Wakes a run at its deadline. The run's own timeouts close it, and other timers fire. An early wake-up finds nothing
//! due and has no effect.

use everspan_proto::enums::{RetryState, TimeoutType};
use everspan_types::Time;

use crate::{convert::timeout_failure, start::next_run_id, transaction::Transaction};

impl Transaction<'_> {
    /// Handles everything that is due.
    pub fn wake(&mut self) {
        if !self.state.is_running() {
            return;
        }
        self.woken_attempts = Some(self.state.control_queues.iter().map(|(id, _)| *id).collect());
        let effects = |tx: &Self| {
            (tx.events.len(), tx.tasks.len(), tx.state.buffered.len(), tx.state.info.first_task_at)
        };
        let before = effects(self);
        self.wake_due();
        if before == effects(self) {
            // The wake-up was too early. Do not write a speculative task because of it.
            self.speculative_stamp = None;
        }
    }

    fn wake_due(&mut self) {
        let now = self.ctx.now;
        let due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        if due(self.state.info.execution_expiration) {
            return self.time_out(RetryState::Timeout, String::new());
        }
        if due(self.state.info.run_expiration) {
            return self.time_out_run();
        }
        self.wake_timers();
    }

    /// Closes the run at its timeout. Another run may follow.
    fn time_out_run(&mut self) {
        let failure = timeout_failure("workflow timeout", TimeoutType::StartToClose);
        let (retry_state, next) = self.after_failure(&failure);
        self.time_out(retry_state, next_run_id(next.as_ref()));
        if let Some(next) = next {
            self.repeat(next);
        }
    }
}
