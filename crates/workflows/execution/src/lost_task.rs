//! Recovers a started task that did not reach its worker, or may not have, without waiting for its timeout.
//!
//! Nexus requests and most workflow tasks need none of this: they time out within ten seconds, and are retried.

use everspan_proto::enums::TimeoutType;
use everspan_types::{Error, Result, lost_attempt};

use crate::{state::sent_task::SentTask, transaction::Transaction};

impl Transaction<'_> {
    /// Offers a task to workers again. `is_unsent` is true if it has certainly not left the server, so that an activity
    /// repeats the same attempt. Otherwise the attempt counts.
    ///
    /// # Errors
    /// `NOT_FOUND` unless [`State::awaits_sign_of`] the task; `FAILED_PRECONDITION` if the activity may have run, and
    /// must not run again.
    pub fn recover_task(&mut self, task: SentTask, is_unsent: bool) -> Result<()> {
        let ended = || Error::not_found("the task has arrived or ended");
        if !self.state.awaits_sign_of(task) {
            return Err(ended());
        }
        let Some(id) = task.activity else {
            self.time_out_workflow_task(TimeoutType::StartToClose);
            self.schedule_next_workflow_task();
            return Ok(());
        };
        if is_unsent {
            self.take_back_attempt(id);
            return Ok(());
        }
        let activity = self.state.activities.get(&id).ok_or_else(ended)?;
        if !activity.has_attempt_left() {
            return Err(Error::FailedPrecondition("the activity has no attempt left".into()));
        }
        self.end_lost_attempt(id, &lost_attempt::lost_task_failure())
    }
}
