//! Speculative workflow tasks. Such a task only carries updates to the worker, and has no row and no event.
//! So a rejected update leaves no trace.
//!
//! The task becomes an ordinary one as soon as the run writes anything else. If the node dies, the task is
//! lost, and its token becomes stale.

use std::time::Duration;

use everspan_types::Time;

use crate::{
    state::State,
    transaction::{TaskChange, Transaction},
};

/// How long a task for updates may wait on the normal queue before it is scheduled again. As in the Temporal
/// server.
const SCHEDULE_TO_START: Duration = Duration::from_secs(5);

/// When the run's speculative task times out, by the node's clock. It has no stored wake-up, so the replica that has
/// the run in memory watches this deadline.
#[must_use]
pub fn speculative_deadline(state: &State) -> Option<Time> {
    let task = state.info.workflow_task.as_ref().filter(|t| t.is_speculative)?;
    let at = match task.started_time {
        Some(started) => started + task.timeout,
        None => task.scheduled_time + task.schedule_to_start?,
    };
    Some(state.wall_clock(at))
}

impl Transaction<'_> {
    /// Schedules a task for pending updates without offering it.
    pub(crate) fn schedule_speculative_workflow_task(&mut self) {
        let mut task = self.new_workflow_task(None);
        task.is_speculative = true;
        task.is_for_update = true;
        task.schedule_to_start.get_or_insert(SCHEDULE_TO_START);
        // The counter is lost with the task. The time distinguishes two lost tasks.
        task.stamp = (self.ctx.now.as_nanos() / 1_000) as u32;
        self.state.info.workflow_task_stamp = task.stamp;
        self.state.info.workflow_task = Some(task);
    }

    /// Turns a speculative (not yet stored) workflow task from an earlier change into an ordinary one, because this
    /// change writes events. The task's events precede the buffered ones.
    pub(crate) fn settle_speculative_workflow_task(&mut self) {
        let stamp = self.speculative_stamp;
        let Some(mut task) =
            self.state.info.workflow_task.take_if(|t| t.is_speculative && Some(t.stamp) == stamp)
        else {
            return;
        };
        debug_assert_eq!(task.scheduled_event_id, self.state.info.next_event_id);
        task.is_speculative = false;
        task.worker_version = None;
        self.write_scheduled(&task);
        if task.is_started() {
            self.write_started(&task, task.scheduled_event_id, "");
        }
        self.state.info.workflow_task = Some(task);
        if let Some(task) = self.waiting_workflow_task() {
            self.tasks.push(TaskChange::Keep(task));
        }
    }
}
