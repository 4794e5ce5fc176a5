//! Decides what a start does if the workflow ID already has an open run.

use everspan_proto::{
    enums::{WorkflowIdConflictPolicy, WorkflowIdReusePolicy},
    workflowservice as api,
};

/// True if a start terminates the open run that it finds.
pub(crate) fn terminates(r: &api::StartWorkflowExecutionRequest) -> bool {
    terminates_open_run(r.workflow_id_conflict_policy(), r.workflow_id_reuse_policy)
}

pub(crate) fn terminates_open_run(conflict: WorkflowIdConflictPolicy, reuse: i32) -> bool {
    conflict == WorkflowIdConflictPolicy::TerminateExisting || reuse == TERMINATE_IF_RUNNING
}

#[allow(deprecated)]
pub(crate) const TERMINATE_IF_RUNNING: i32 = WorkflowIdReusePolicy::TerminateIfRunning as i32;
