//! Timeouts of workflow tasks, and the delayed first task of a run.

use everspan_proto::enums::TimeoutType;
use everspan_types::Time;

use crate::{state::State, transaction::Transaction};

/// When the current workflow task times out, or when the delayed first task is due.
pub(super) fn deadline(state: &State) -> Option<Time> {
    let info = &state.info;
    // The replica that has the run in memory watches the timeout of a speculative task.
    let task = info.workflow_task.as_ref().filter(|t| !t.is_speculative);
    let task = task.and_then(|task| match task.started_time {
        Some(started) => Some(started + task.timeout),
        None => Some(task.scheduled_time + task.schedule_to_start?),
    });
    info.first_task_at.into_iter().chain(task).min()
}

impl Transaction<'_> {
    pub(super) fn wake_workflow_task(&mut self) {
        let Some(task) = &self.state.info.workflow_task else { return };
        let (at, kind) = match (task.started_time, task.schedule_to_start) {
            (Some(started), _) => (started + task.timeout, TimeoutType::StartToClose),
            (None, Some(wait)) => (task.scheduled_time + wait, TimeoutType::ScheduleToStart),
            (None, None) => return,
        };
        if at <= self.ctx.now {
            self.time_out_workflow_task(kind);
            self.schedule_next_workflow_task();
        }
    }

    /// Schedules the first task once its delay is over.
    pub(super) fn wake_first_task(&mut self) {
        if self.state.info.first_task_at.is_some_and(|at| at <= self.ctx.now) {
            self.state.info.first_task_at = None;
            self.ensure_workflow_task();
        }
    }
}
