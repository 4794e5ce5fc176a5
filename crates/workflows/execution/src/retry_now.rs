//! Lets an operator skip a run's retry backoffs. The effect is as if their timers fired early: an activity keeps its
//! attempt count, heartbeat details and schedule-to-close deadline.

use everspan_proto::enums::TimeoutType;
use everspan_types::{Error, Result, retry_now::RetryScope};

use crate::{errors::run_closed_error, transaction::Transaction};

impl Transaction<'_> {
    /// Retries a failing workflow task, and activities that are in backoff. Returns false if there are none.
    ///
    /// # Errors
    /// `NOT_FOUND` on a closed run, `FAILED_PRECONDITION` on a paused one.
    pub fn retry_now(&mut self, scope: RetryScope<'_>) -> Result<bool> {
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        if self.state.is_paused() {
            return Err(Error::FailedPrecondition("the workflow is paused".into()));
        }
        let waiting = self.state.activities.values().filter(|activity| {
            activity.backoff_end().is_some()
                && scope.includes(RetryScope::Activity(&activity.activity_id))
        });
        let ids: Vec<i64> = waiting.map(|activity| activity.scheduled_event_id).collect();
        for id in &ids {
            if let Some(activity) = self.state.activities.get_mut(id) {
                activity.attempt_scheduled_time = self.ctx.now;
                activity.backoff_until = Some(self.ctx.now);
            }
            self.end_activity_backoff(*id);
        }
        // SDKs report only the first failure of a task. A later attempt stays started until it times out.
        let retries_task = scope.includes(RetryScope::WorkflowTask)
            && self.state.started_workflow_task().is_some_and(|task| task.attempt > 1);
        if retries_task {
            self.time_out_workflow_task(TimeoutType::StartToClose);
            // As after a new event, so that the SDK reports whether the code now fails in another way.
            self.state.info.workflow_task_attempt = 1;
            self.schedule_next_workflow_task();
        }
        let is_retried = retries_task || !ids.is_empty();
        self.is_soft = !is_retried;
        Ok(is_retried)
    }
}
