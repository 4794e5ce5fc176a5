//! Reports from workflows to the schedule that started them.

use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::RunId;
use everspan_types::stuck::{PAUSED_BY_FAILURE, PAUSED_BY_TIMEOUT};

use super::{SHOWN_MAX, ScheduleTransaction};
use crate::{
    fold::closing_status,
    state::schedule::{RecentAction, RunningWorkflow, StopMode},
};

impl ScheduleTransaction<'_> {
    /// Handles the start of an action's workflow.
    pub fn record_start(&mut self, number: i64, run_id: RunId) {
        let progress = &mut self.schedule.progress;
        let Some(starting) = progress.starting.remove(&number) else { return };
        progress.actions += 1;
        if progress.recent.len() >= SHOWN_MAX {
            progress.recent.remove(0);
        }
        progress.recent.push(RecentAction {
            number,
            time: starting.time,
            started: self.now,
            workflow_id: starting.workflow_id.clone(),
            run_id,
            status: Status::Running as i32,
        });
        if starting.is_alone {
            let workflow_id = starting.workflow_id;
            progress.running.push(RunningWorkflow {
                number,
                workflow_id,
                run_id,
                end: StopMode::ByItself,
            });
        }
    }

    /// Handles an action whose workflow ID is in use, which counts as skipped. Also handles an imported workflow
    /// that does not exist here.
    pub fn not_started(&mut self, number: i64) {
        let progress = &mut self.schedule.progress;
        progress.skipped += i64::from(progress.starting.remove(&number).is_some());
        progress.running.retain(|running| running.number != number);
    }

    /// Handles the close of the last run of an action's workflow.
    pub fn record_close(
        &mut self,
        number: i64,
        workflow_id: &str,
        first_run_id: RunId,
        event: &HistoryEvent,
    ) {
        self.record_start(number, first_run_id);
        let status = closing_status(event.event_type()).unwrap_or(Status::Unspecified);
        let progress = &mut self.schedule.progress;
        let running = progress.running.len();
        progress.running.retain(|running| running.number != number);
        let was_alone = progress.running.len() < running;
        if let Some(taken) = progress.recent.iter_mut().find(|taken| taken.number == number) {
            taken.status = status as i32;
        }
        let (mut failure, mut result) = (None, None);
        match &event.attributes {
            Some(Attributes::WorkflowExecutionCompletedEventAttributes(a)) => {
                result.clone_from(&a.result);
            }
            Some(Attributes::WorkflowExecutionFailedEventAttributes(a)) => {
                failure.clone_from(&a.failure);
            }
            _ => {}
        }
        let notes = match status {
            Status::Failed => {
                let message = failure.as_ref().map_or("", |f| f.message.as_str());
                Some(format!("{PAUSED_BY_FAILURE}{workflow_id}: {message}"))
            }
            Status::TimedOut => Some(format!("{PAUSED_BY_TIMEOUT}{workflow_id}")),
            _ => None,
        };
        if let Some(notes) = notes
            && self.schedule.policies().pause_on_failure
            && !self.schedule.is_paused()
        {
            let progress = &mut self.schedule.progress;
            progress.state.paused = true;
            progress.state.notes = notes;
            progress.conflict_token += 1;
        }
        // Overlapping workflows have no predecessor or successor.
        if !was_alone {
            return;
        }
        let last = &mut self.schedule.last;
        if status == Status::Completed {
            last.failure = None;
            last.result = result.or(last.result.take());
        } else if failure.is_some() {
            last.failure = failure;
        } else {
            return;
        }
        self.schedule.is_last_stored = false;
    }
}
