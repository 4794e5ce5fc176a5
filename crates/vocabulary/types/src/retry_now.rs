//! Requests that retry a run's failing workflow task and waiting activities immediately.
//!
//! The API has no such call, so it is an update of workflow options with a reserved path in its mask. That gives it the
//! `write` role and a batch operation. Other servers change nothing for it: they reject the path, or respond
//! with the run's options, which [`response`] never has.

use everspan_proto::{
    batch::BatchOperationUpdateWorkflowExecutionOptions,
    common::WorkflowExecution,
    workflow::WorkflowExecutionOptions,
    workflowservice::{
        UpdateWorkflowExecutionOptionsRequest, UpdateWorkflowExecutionOptionsResponse,
    },
};
use prost_types::FieldMask;

use crate::Time;

const PATH: &str = "everspan.retry_now";
const WORKFLOW_TASK: &str = ".workflow_task";
const ACTIVITY: &str = ".activity.";

/// The error if the server is not Everspan.
pub const UNSUPPORTED: &str =
    "only Everspan supports an immediate retry; wait for the automatic retry";

/// What a request retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryScope<'a> {
    /// The workflow task and all activities.
    All,
    WorkflowTask,
    /// The activity with this ID.
    Activity(&'a str),
}

impl<'a> RetryScope<'a> {
    /// None for an ordinary update of options.
    #[must_use]
    pub fn of(request: &'a UpdateWorkflowExecutionOptionsRequest) -> Option<Self> {
        let [path] = request.update_mask.as_ref()?.paths.as_slice() else { return None };
        match path.strip_prefix(PATH)? {
            "" => Some(Self::All),
            WORKFLOW_TASK => Some(Self::WorkflowTask),
            rest => rest.strip_prefix(ACTIVITY).map(Self::Activity),
        }
    }

    /// True if the scope covers this workflow task or activity.
    #[must_use]
    pub fn includes(self, step: Self) -> bool {
        self == Self::All || self == step
    }

    fn mask(self) -> FieldMask {
        let path = match self {
            Self::All => PATH.to_owned(),
            Self::WorkflowTask => format!("{PATH}{WORKFLOW_TASK}"),
            Self::Activity(id) => format!("{PATH}{ACTIVITY}{id}"),
        };
        FieldMask { paths: vec![path] }
    }
}

/// The request for one run.
#[must_use]
pub fn request(
    namespace: String,
    run: WorkflowExecution,
    scope: RetryScope<'_>,
    identity: String,
) -> UpdateWorkflowExecutionOptionsRequest {
    UpdateWorkflowExecutionOptionsRequest {
        namespace,
        workflow_execution: Some(run),
        workflow_execution_options: Some(WorkflowExecutionOptions::default()),
        update_mask: Some(scope.mask()),
        identity,
    }
}

/// The operation of a batch job that retries everything in each run.
#[must_use]
pub fn batch_operation(identity: String) -> BatchOperationUpdateWorkflowExecutionOptions {
    BatchOperationUpdateWorkflowExecutionOptions {
        identity,
        workflow_execution_options: Some(WorkflowExecutionOptions::default()),
        update_mask: Some(RetryScope::All.mask()),
    }
}

/// A shard's response. `retried` is None if nothing was waiting for a retry.
#[must_use]
#[allow(deprecated)]
pub fn response(retried: Option<Time>) -> UpdateWorkflowExecutionOptionsResponse {
    UpdateWorkflowExecutionOptionsResponse {
        workflow_execution_options: None,
        update_time: retried.map(Time::to_proto),
    }
}

/// Whether anything was retried. None if the shard does not support the request.
#[must_use]
#[allow(deprecated)]
pub fn is_retried(response: &UpdateWorkflowExecutionOptionsResponse) -> Option<bool> {
    response.workflow_execution_options.is_none().then_some(response.update_time.is_some())
}

/// Replaces the error of a server that rejects the reserved path with [`UNSUPPORTED`]. It has no type to match on.
#[must_use]
pub fn explain(error: &str) -> &str {
    if error.contains(&format!("invalid path \"{PATH}")) { UNSUPPORTED } else { error }
}
