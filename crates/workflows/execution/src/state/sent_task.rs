//! Identifies a started task on its way to a worker.

use std::time::Duration;

use smallvec::SmallVec;

use super::{Activity, State};

/// A workflow task whose timeout is no longer than this is left to it.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(10);

/// One start of a run's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SentTask {
    /// The activity's scheduled event. None for the workflow task.
    pub activity: Option<i64>,
    /// The stamp in the task's token.
    pub stamp: u32,
}

/// The tasks that one change starts.
pub type SentTasks = SmallVec<SentTask, 1>;

impl State {
    /// True if the run still waits for this task, and has no sign that a worker has it.
    #[must_use]
    pub fn awaits_sign_of(&self, task: SentTask) -> bool {
        let is_silent = |activity: &Activity| {
            activity.started.as_ref().is_some_and(|started| {
                started.stamp == task.stamp && activity.last_heartbeat_time < Some(started.time)
            })
        };
        self.is_running()
            && match task.activity {
                Some(id) => self.activities.get(&id).is_some_and(is_silent),
                None => self.started_workflow_task().is_some_and(|own| own.stamp == task.stamp),
            }
    }
}
