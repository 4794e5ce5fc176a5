//! Reads the mode that the server states for an imported run. The API's status calls such a run Running.

use everspan_proto::{
    workflow::WorkflowExecutionInfo, workflowservice::DescribeWorkflowExecutionResponse,
};

/// Why an open run has no timers and no tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standstill {
    /// It never runs.
    InactiveCopy,
    /// It runs once its import is complete.
    Importing,
}

impl Standstill {
    /// The search attribute with the mode.
    pub const ATTRIBUTE: &str = "EverspanRunMode";

    /// None for a live or a closed run.
    #[must_use]
    pub fn of(info: &WorkflowExecutionInfo) -> Option<Self> {
        let attributes = info.search_attributes.as_ref().filter(|_| info.close_time.is_none())?;
        match &attributes.indexed_fields.get(Self::ATTRIBUTE)?.data[..] {
            b"\"InactiveCopy\"" => Some(Self::InactiveCopy),
            b"\"Importing\"" => Some(Self::Importing),
            _ => None,
        }
    }

    /// The same, from a description.
    #[must_use]
    pub fn from_description(description: &DescribeWorkflowExecutionResponse) -> Option<Self> {
        Self::of(description.workflow_execution_info.as_ref()?)
    }

    /// What people see in place of the status.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::InactiveCopy => "Read-only import",
            Self::Importing => "Importing",
        }
    }

    /// Ends the sentence "It does not run …".
    #[must_use]
    pub fn until(self) -> &'static str {
        match self {
            Self::InactiveCopy => "until you import its history with --begin",
            Self::Importing => "until its import is complete",
        }
    }
}
