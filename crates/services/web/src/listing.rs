//! The rows of lists, for each kind of execution: workflows, and standalone activities and Nexus operations.

use std::time::Duration;

use everspan_proto::{
    activity::ActivityExecutionListInfo,
    enums::{
        ActivityExecutionStatus as ActivityStatus,
        NexusOperationExecutionStatus as OperationStatus, WorkflowExecutionStatus as Status,
    },
    nexus_api::NexusOperationExecutionListInfo,
    workflow::WorkflowExecutionInfo,
};
use everspan_types::Time;

use crate::{paths::Address, pieces::time};

/// A kind of execution that the web UI can list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ExecutionKind {
    Workflow,
    Activity,
    Operation,
}

/// All kinds of executions, in the order of the selector.
pub(crate) const KINDS: [ExecutionKind; 3] =
    [ExecutionKind::Workflow, ExecutionKind::Activity, ExecutionKind::Operation];

/// An execution in a list.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub(crate) id: String,
    pub(crate) run: String,
    /// The workflow's or the activity's type, or the operation's name.
    pub(crate) name: String,
    pub(crate) status: Status,
    pub(crate) started: Time,
    pub(crate) took: Option<Duration>,
    /// The API's full record. Set only for workflows.
    pub(crate) info: Option<WorkflowExecutionInfo>,
}

/// One page of an execution list.
#[derive(Debug, Default)]
pub(crate) struct ListedPage {
    pub(crate) rows: Vec<Listed>,
    /// The token of the next page; empty on the last page.
    pub(crate) next: String,
}

/// Maps a standalone activity's status to the equivalent workflow status.
pub(crate) fn activity_status(status: ActivityStatus) -> Status {
    match status {
        ActivityStatus::Unspecified => Status::Unspecified,
        ActivityStatus::Running => Status::Running,
        ActivityStatus::Completed => Status::Completed,
        ActivityStatus::Failed => Status::Failed,
        ActivityStatus::Canceled => Status::Canceled,
        ActivityStatus::Terminated => Status::Terminated,
        ActivityStatus::TimedOut => Status::TimedOut,
        ActivityStatus::Paused => Status::Paused,
    }
}

/// Maps a standalone Nexus operation's status to the equivalent workflow status.
pub(crate) fn operation_status(status: OperationStatus) -> Status {
    match status {
        OperationStatus::Unspecified => Status::Unspecified,
        OperationStatus::Running => Status::Running,
        OperationStatus::Completed => Status::Completed,
        OperationStatus::Failed => Status::Failed,
        OperationStatus::Canceled => Status::Canceled,
        OperationStatus::Terminated => Status::Terminated,
        OperationStatus::TimedOut => Status::TimedOut,
    }
}

impl From<WorkflowExecutionInfo> for Listed {
    fn from(info: WorkflowExecutionInfo) -> Self {
        let execution = info.execution.clone().unwrap_or_default();
        Self {
            id: execution.workflow_id,
            run: execution.run_id,
            name: info.r#type.as_ref().map(|t| t.name.clone()).unwrap_or_default(),
            status: info.status(),
            started: time::read(info.start_time.as_ref()).unwrap_or_default(),
            took: took(info.start_time.as_ref(), info.close_time.as_ref()),
            info: Some(info),
        }
    }
}

impl From<ActivityExecutionListInfo> for Listed {
    fn from(info: ActivityExecutionListInfo) -> Self {
        Self {
            status: activity_status(info.status()),
            started: time::read(info.schedule_time.as_ref()).unwrap_or_default(),
            took: took(info.schedule_time.as_ref(), info.close_time.as_ref()),
            name: info.activity_type.map(|t| t.name).unwrap_or_default(),
            id: info.activity_id,
            run: info.run_id,
            info: None,
        }
    }
}

impl From<NexusOperationExecutionListInfo> for Listed {
    fn from(info: NexusOperationExecutionListInfo) -> Self {
        Self {
            status: operation_status(info.status()),
            started: time::read(info.schedule_time.as_ref()).unwrap_or_default(),
            took: took(info.schedule_time.as_ref(), info.close_time.as_ref()),
            name: format!("{}.{}", info.service, info.operation),
            id: info.operation_id,
            run: info.run_id,
            info: None,
        }
    }
}

/// How long a closed execution took.
pub(crate) fn took(
    start: Option<&prost_types::Timestamp>,
    close: Option<&prost_types::Timestamp>,
) -> Option<Duration> {
    Some(time::read(close)?.since(time::read(start)?))
}

impl ExecutionKind {
    /// The URL path segment for this kind of execution, such as "workflows".
    pub(crate) fn segment(self) -> &'static str {
        match self {
            Self::Workflow => "workflows",
            Self::Activity => "activities",
            Self::Operation => "operations",
        }
    }

    /// The plural display name, such as "Workflows".
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Workflow => "Workflows",
            Self::Activity => "Activities",
            Self::Operation => "Nexus operations",
        }
    }

    /// The singular display name, such as "workflow".
    pub(crate) fn one(self) -> &'static str {
        match self {
            Self::Workflow => "workflow",
            Self::Activity => "activity",
            Self::Operation => "Nexus operation",
        }
    }

    /// The names of the filter fields for this kind's ID and type.
    pub(crate) fn fields(self) -> (&'static str, &'static str) {
        match self {
            Self::Workflow => ("WorkflowId", "WorkflowType"),
            Self::Activity => ("ActivityId", "ActivityType"),
            Self::Operation => ("OperationId", "Operation"),
        }
    }

    /// The URL of an execution.
    pub(crate) fn address(self, namespace: &str, id: &str, run: &str) -> String {
        Address::within(namespace, &[self.segment(), id, run]).get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_execution_has_duration_only_once_closed() {
        let at = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
        let info =
            WorkflowExecutionInfo { start_time: at(5), close_time: at(7), ..Default::default() };
        assert_eq!(Listed::from(info.clone()).took, Some(Duration::from_secs(2)));
        assert_eq!(Listed::from(WorkflowExecutionInfo { close_time: None, ..info }).took, None);
    }
}
