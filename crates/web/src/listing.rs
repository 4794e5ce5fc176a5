//! Lists and counts of a namespace's executions: workflows, and activities and Nexus operations without a workflow.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use everspan_proto::{
    activity::ActivityExecutionListInfo,
    common::Payload,
    enums::{
        ActivityExecutionStatus as ActivityStatus,
        NexusOperationExecutionStatus as OperationStatus, WorkflowExecutionStatus as Status,
    },
    nexus_api::NexusOperationExecutionListInfo,
    workflow::WorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_types::Time;

use crate::{
    counts::StatusCounts,
    paths::Address,
    pieces::{payload, time},
    visit::Visit,
};

/// A kind of executions that has lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ExecutionKind {
    Workflow,
    Activity,
    Operation,
}

/// All kinds, in the order in which readers choose.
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
    /// Only workflows have it.
    pub(crate) info: Option<WorkflowExecutionInfo>,
}

/// A page of a list.
#[derive(Debug, Default)]
pub(crate) struct ListedPage {
    pub(crate) rows: Vec<Listed>,
    /// Where the next page begins; empty at the end.
    pub(crate) next: String,
}

/// The status of an activity without a workflow, in the words of workflows.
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

/// The same of a Nexus operation.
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

fn page<L: Into<Listed>>(found: Vec<L>, next: &Bytes) -> ListedPage {
    ListedPage {
        rows: found.into_iter().map(Into::into).collect(),
        next: BASE64_URL_SAFE_NO_PAD.encode(next),
    }
}

fn status_counts(groups: impl IntoIterator<Item = (Vec<Payload>, i64)>) -> StatusCounts {
    let one = |(values, count): (Vec<Payload>, i64)| {
        Some((payload::plain(values.first()?), u64::try_from(count).ok()?))
    };
    groups.into_iter().filter_map(one).collect()
}

impl ExecutionKind {
    /// The segment of addresses.
    pub(crate) fn segment(self) -> &'static str {
        match self {
            Self::Workflow => "workflows",
            Self::Activity => "activities",
            Self::Operation => "operations",
        }
    }

    /// What people call many of them.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Workflow => "Workflows",
            Self::Activity => "Activities",
            Self::Operation => "Nexus operations",
        }
    }

    /// What people call one of them.
    pub(crate) fn one(self) -> &'static str {
        match self {
            Self::Workflow => "workflow",
            Self::Activity => "activity",
            Self::Operation => "Nexus operation",
        }
    }

    /// The fields of filters that have the ID and the type.
    pub(crate) fn fields(self) -> (&'static str, &'static str) {
        match self {
            Self::Workflow => ("WorkflowId", "WorkflowType"),
            Self::Activity => ("ActivityId", "ActivityType"),
            Self::Operation => ("OperationId", "Operation"),
        }
    }

    /// The address of an execution.
    pub(crate) fn address(self, namespace: &str, id: &str, run: &str) -> String {
        Address::within(namespace, &[self.segment(), id, run]).get()
    }

    /// Asks for a page of a list. `after` is [`ListedPage::next`], or empty.
    pub(crate) async fn list(
        self,
        visit: &Visit,
        (namespace, filter): (&str, &str),
        size: i32,
        after: &str,
    ) -> Result<ListedPage, tonic::Status> {
        let next_page_token = BASE64_URL_SAFE_NO_PAD.decode(after).unwrap_or_default().into();
        let (namespace, query, page_size) = (namespace.to_owned(), filter.to_owned(), size);
        Ok(match self {
            Self::Workflow => {
                let request = api::ListWorkflowExecutionsRequest {
                    namespace,
                    query,
                    page_size,
                    next_page_token,
                };
                let found = visit.call(&request).await?;
                page(found.executions, &found.next_page_token)
            }
            Self::Activity => {
                let request = api::ListActivityExecutionsRequest {
                    namespace,
                    query,
                    page_size,
                    next_page_token,
                };
                let found = visit.call(&request).await?;
                page(found.executions, &found.next_page_token)
            }
            Self::Operation => {
                let request = api::ListNexusOperationExecutionsRequest {
                    namespace,
                    query,
                    page_size,
                    next_page_token,
                };
                let found = visit.call(&request).await?;
                page(found.operations, &found.next_page_token)
            }
        })
    }

    /// Counts executions by status.
    pub(crate) async fn count(
        self,
        visit: &Visit,
        namespace: &str,
        filter: &str,
    ) -> Result<StatusCounts, tonic::Status> {
        let query = format!("{filter} GROUP BY ExecutionStatus").trim_start().to_owned();
        let namespace = namespace.to_owned();
        Ok(match self {
            Self::Workflow => {
                let found =
                    visit.call(&api::CountWorkflowExecutionsRequest { namespace, query }).await?;
                status_counts(found.groups.into_iter().map(|g| (g.group_values, g.count)))
            }
            Self::Activity => {
                let found =
                    visit.call(&api::CountActivityExecutionsRequest { namespace, query }).await?;
                status_counts(found.groups.into_iter().map(|g| (g.group_values, g.count)))
            }
            Self::Operation => {
                let request = api::CountNexusOperationExecutionsRequest { namespace, query };
                let found = visit.call(&request).await?;
                status_counts(found.groups.into_iter().map(|g| (g.group_values, g.count)))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_have_names() {
        let value = |text: &'static str| Payload { data: text.into(), ..Payload::default() };
        let counts = status_counts([(vec![value("\"Running\"")], 7), (vec![], 1)]);
        assert_eq!(counts, StatusCounts::from([("Running".into(), 7)]));
    }

    #[test]
    fn what_closed_has_a_duration() {
        let at = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
        let info =
            WorkflowExecutionInfo { start_time: at(5), close_time: at(7), ..Default::default() };
        assert_eq!(Listed::from(info.clone()).took, Some(Duration::from_secs(2)));
        assert_eq!(Listed::from(WorkflowExecutionInfo { close_time: None, ..info }).took, None);
    }
}
