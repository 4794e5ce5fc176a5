//! The steps that import a run or a schedule from another server.

use bytes::Bytes;
use everspan_execution::{
    State,
    import::ImportedRun,
    schedule::{ScheduleStep, WORKFLOW_ID_PREFIX},
    state::import::ImportStage,
};
use everspan_types::{Error, NamespaceId, RunId};
use serde::{Deserialize, Serialize};

use crate::run_key::RunKey;

/// A step of an import. Every step is idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ImportStep {
    /// Reports the import's progress, and changes nothing.
    Describe,
    /// Appends events to the imported run's history. The first events create the run.
    Events {
        first_event_id: i64,
        /// An encoded `History`.
        history: Bytes,
        /// True if the run is closed on the source server. It then does not replace an existing latest run of its
        /// workflow ID. Also true for imports from files, whose last step decides which run is the latest.
        is_closed: bool,
    },
    /// Marks the imported history as complete, for a run that will continue on this server.
    Complete {
        /// The other server's last `DescribeWorkflowExecutionResponse`.
        description: Bytes,
        /// The ID of the open parent run of the imported run, if any.
        parent_run_id: Option<RunId>,
    },
    /// Marks the imported history as complete, for a run that will not execute here: it is closed, or a read-only
    /// import.
    Keep,
    Begin,
    /// Deactivates an imported run that was activated on this server, but has made no progress yet.
    Return,
    /// Deletes an imported run that was not activated yet, or a closed run that came from a file.
    Discard,
    /// Reads a standalone execution, also from a frozen shard. The answer is [`StandaloneRows`].
    ExportStandalone,
    /// Creates a standalone execution, unless the run exists.
    Standalone(StandaloneRows),
    /// Marks the history of a run that will not execute here as complete, like `Keep`. But the run does not become the
    /// latest of its workflow ID, even if that ID has no other run.
    KeepReplaced,
}

/// The state and the history of a standalone activity or Nexus operation, as its shard stores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandaloneRows {
    /// The rows of the run's state, as pairs of key within the run and value.
    pub rows: Vec<(Bytes, Bytes)>,
    /// An encoded `History`.
    pub history: Bytes,
    /// True if this run is the latest one of its activity or operation ID.
    pub is_latest: bool,
}

impl ImportStep {
    /// True if the step creates its run: it has the first events, or a whole standalone execution.
    #[must_use]
    pub fn creates_run(&self) -> bool {
        matches!(self, Self::Events { first_event_id: 1, .. } | Self::Standalone(_))
    }

    /// Size in bytes of the events and rows that this import step adds.
    pub(crate) fn history_bytes(&self) -> usize {
        match self {
            Self::Events { history, .. } => history.len(),
            Self::Standalone(StandaloneRows { rows, history, .. }) => {
                history.len() + rows.iter().map(|(_, value)| value.len()).sum::<usize>()
            }
            _ => 0,
        }
    }
}

/// A call that imports a run from another server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImportCall {
    pub run: ImportedRun,
    pub step: ImportStep,
}

/// A call that imports a schedule from another server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduleImportCall {
    pub namespace: NamespaceId,
    pub namespace_name: String,
    pub schedule_id: String,
    pub step: ScheduleStep,
}

impl ScheduleImportCall {
    pub(crate) fn workflow_id(&self) -> String {
        format!("{WORKFLOW_ID_PREFIX}{}", self.schedule_id)
    }
}

pub(crate) fn key_of(run: &ImportedRun) -> RunKey<'_> {
    RunKey { namespace: run.namespace, workflow_id: &run.workflow_id, run_id: run.run_id }
}

/// The error for an import whose run ID belongs to another run already.
pub(crate) fn run_id_taken(run: RunId) -> Error {
    Error::AlreadyExists(format!(
        "the run ID {run} is already in use on this server, by another namespace or workflow ID"
    ))
}

/// The progress of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportProgress {
    /// False if there is no such run.
    pub exists: bool,
    /// The stage of the import. None if the run was not imported, or was imported as a closed run.
    pub stage: Option<ImportStage>,
    /// ID of the next event; 1 without a run.
    pub next_event_id: i64,
    /// The `task_id` of the last event in the imported run's history.
    pub last_task_id: i64,
    pub is_closed: bool,
    /// True if the imported run was activated here, and nothing has changed it since. See [`State::is_untouched`].
    pub is_untouched: bool,
}

impl ImportProgress {
    /// The progress to report if the run does not exist.
    pub(crate) fn not_found() -> Self {
        Self { next_event_id: 1, ..Self::default() }
    }

    pub(crate) fn of(state: &State) -> Self {
        Self {
            exists: true,
            stage: state.import.as_ref().map(|import| import.stage),
            next_event_id: state.info.next_event_id,
            last_task_id: state.info.last_task_id,
            is_closed: state.info.close_time.is_some(),
            is_untouched: state.is_untouched(),
        }
    }
}
