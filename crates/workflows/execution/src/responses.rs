//! Handles a worker's response to its workflow task: a completion, a failure, or a response that is too large.

mod completion;
mod eager;
mod failure;

use everspan_types::{Error, Result, TaskRef, TaskToken};

pub use self::completion::WorkflowTaskCompletion;

use crate::{
    state::{State, WorkflowTask},
    transaction::Transaction,
};

impl State {
    /// Returns the workflow task of a worker's token.
    ///
    /// # Errors
    /// `NOT_FOUND` if the worker no longer has the task.
    pub fn check_workflow_task(&self, token: &TaskToken) -> Result<&WorkflowTask> {
        let is_meant = |task: &&WorkflowTask| {
            let (scheduled_event_id, stamp) = (task.scheduled_event_id, task.stamp);
            self.is_running()
                && token.started_event_id == task.started_event_id
                && token.attempt == task.attempt
                && token.task == TaskRef::Workflow { scheduled_event_id, stamp }
        };
        let task = self.started_workflow_task().filter(is_meant);
        task.ok_or_else(|| Error::not_found("Workflow task not found."))
    }
}

impl Transaction<'_> {
    /// The task of a worker's token, if the worker still has it.
    fn task_of(&self, token: &TaskToken) -> Result<WorkflowTask> {
        self.state.check_workflow_task(token).cloned()
    }
}
