//! What identifies a run.

use everspan_execution::{
    standalone::{StandaloneKind, not_found_error},
    state::Info,
};
use everspan_types::{Error, NamespaceId, RunId};

/// Identifies a run by namespace, workflow ID and run ID. Rows are stored by the run ID alone. But callers, workflows
/// and imported histories can name any run ID, so every lookup for them takes a key, and checks all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunKey<'a> {
    pub namespace: NamespaceId,
    pub workflow_id: &'a str,
    pub run_id: RunId,
}

impl<'a> RunKey<'a> {
    /// The key of the run that `info` describes.
    #[must_use]
    pub fn of(info: &'a Info) -> Self {
        Self { namespace: info.namespace, workflow_id: &info.workflow_id, run_id: info.run_id }
    }

    /// The key of another run of the same workflow ID.
    pub(crate) fn with_run(self, run_id: RunId) -> Self {
        Self { run_id, ..self }
    }

    /// The error if no run has this key.
    pub(crate) fn not_found(self) -> Error {
        let Self { workflow_id, run_id, .. } = self;
        if StandaloneKind::of(workflow_id).is_some() {
            return not_found_error(workflow_id);
        }
        Error::not_found(format!(
            "workflow execution not found for workflow ID \"{workflow_id}\" and run ID \"{run_id}\""
        ))
    }
}
