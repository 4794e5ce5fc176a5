//! One retry, from its plan to its output.

use everspan_proto::common::WorkflowExecution;
use everspan_types::Time;
use serde::Serialize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum RetryStatus {
    #[default]
    Planned,
    Retried,
    Skipped,
}

/// The retry of a run, or of one attempt in it.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RetryEntry {
    pub(super) workflow_id: String,
    pub(super) run_id: String,
    pub(super) status: RetryStatus,
    pub(super) step: Option<String>,
    pub(super) error: Option<String>,
    /// The earlier step that the user chose to go back to.
    #[serde(skip)]
    pub(super) from_step: Option<String>,
    /// The event to reset to.
    pub(super) event_id: Option<i64>,
    pub(super) new_run_id: Option<String>,
    pub(super) activity_id: Option<String>,
    /// The start of the attempt to end, if its worker is gone.
    #[serde(skip)]
    pub(super) attempt_start: Option<Time>,
    #[serde(skip)]
    pub(super) restarted_children: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// Why the retry may not help.
    pub(super) note: Option<String>,
    pub(super) skip_reason: Option<String>,
    /// True if it was skipped because the run moved on by itself after the plan was made.
    #[serde(skip)]
    pub(super) is_obsolete: bool,
}

impl RetryEntry {
    pub(super) fn new(run: &WorkflowExecution) -> Self {
        Self { workflow_id: run.workflow_id.clone(), run_id: run.run_id.clone(), ..Self::default() }
    }

    pub(super) fn run(&self) -> WorkflowExecution {
        WorkflowExecution { workflow_id: self.workflow_id.clone(), run_id: self.run_id.clone() }
    }

    pub(super) fn skip(&mut self, reason: &str) {
        (self.status, self.skip_reason) = (RetryStatus::Skipped, Some(reason.to_owned()));
    }

    pub(super) fn skip_as_obsolete(&mut self, reason: &str) {
        self.skip(reason);
        self.is_obsolete = true;
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let verb = match self.status {
            RetryStatus::Planned => "Would retry",
            RetryStatus::Retried => "Retried",
            RetryStatus::Skipped => "Skipped",
        };
        let mut head = format!("{verb} {}", self.workflow_id);
        head.extend(self.step.iter().map(|step| format!(" at {step}")));
        head.extend(self.error.iter().map(|error| format!(" ({error})")));
        head.extend(self.from_step.iter().map(|step| format!(" from {step}")));
        head.extend(self.new_run_id.iter().map(|run_id| format!(" as run {run_id}")));
        head.extend(self.skip_reason.iter().map(|reason| format!(": {reason}")));
        let remarks = self.warnings.iter().chain(&self.note).map(|remark| format!("  {remark}"));
        std::iter::once(head).chain(remarks).collect()
    }
}
