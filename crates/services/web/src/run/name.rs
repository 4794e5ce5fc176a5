//! Identifies a run.

use everspan_proto::common::WorkflowExecution;

/// A run: its namespace, workflow ID and run ID.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RunName {
    pub(crate) namespace: String,
    pub(crate) id: String,
    pub(crate) run: String,
}

impl RunName {
    /// Converts the workflow ID and run ID to the API's `WorkflowExecution`.
    pub(crate) fn execution(&self) -> WorkflowExecution {
        WorkflowExecution { workflow_id: self.id.clone(), run_id: self.run.clone() }
    }
}
