//! Recognizes the inactive copies that an import makes from history files.
//!
//! The API describes them as running. But a copy's run ID derives from the run ID in its history.

use everspan_proto::common::WorkflowExecution;
use everspan_types::RunId;

use crate::fold::RunSteps;

/// The ID that an imported run gets if another namespace or workflow has the `usual` one.
#[must_use]
pub fn fallback_id(usual: RunId, namespace: &str, workflow_id: &str) -> RunId {
    usual.copy_id(&format!("{}:{namespace}{workflow_id}", namespace.len()))
}

/// False if the run ID alone shows that a run is no copy.
#[must_use]
pub fn may_be_copy(run_id: &str) -> bool {
    run_id.parse().map(RunId).is_ok_and(|id| id.0.get_version_num() == 5)
}

/// True if the run with these steps is the copy of a file. False if its history lacks the run ID.
#[must_use]
pub fn is_copy(steps: &RunSteps, namespace: &str, run: &WorkflowExecution) -> bool {
    let Ok(original) = steps.run_id.parse().map(RunId) else { return false };
    // Older servers do not write the workflow ID.
    [original.copy_id(&run.workflow_id), original.copy_id("")]
        .into_iter()
        .flat_map(|usual| [usual, fallback_id(usual, namespace, &run.workflow_id)])
        .any(|id| id.0.to_string() == run.run_id)
}
