//! Reads the state of a run on the old server: whether it is open, and what closed it.

use everspan_history::{Standstill, next_run_id};
use everspan_proto::{
    common::WorkflowExecution,
    enums::WorkflowExecutionStatus as Status,
    history::history_event::Attributes,
    workflow::{PendingChildExecutionInfo, WorkflowExecutionInfo},
    workflowservice as api,
};
use everspan_types::retention::Retention;

use crate::{
    destination::Destination,
    error::{Result, none_if_missing},
    histories,
    remote::Remote,
    steps::SourceStatus,
    unknown_fields::UnknownFields,
};

/// Prefixes of the reasons with which a migration terminates a run. The new address follows.
const MOVED: &str = "this workflow moved to ";
const MERGED: &str = "this run's signals went to its workflow at ";
const DROPPED: &str = "this run repeated the start of its workflow at ";
/// Prefix of the reason of an undo's reset. The new address follows.
pub(crate) const RETURNED: &str = "returned from ";
/// Reason in the event when the server terminates a child, since its parent closed.
pub(crate) const BY_PARENT: &str = "by parent close policy";
/// Identity of the command in the histories of both servers.
pub(crate) const IDENTITY: &str = "everspan import";

/// The old server, and the namespace there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'r> {
    pub(crate) remote: &'r Remote,
    pub(crate) namespace: &'r str,
}

/// Why a run was terminated on the old server, if a migration may be the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It continues on another server.
    Moved(Destination),
    /// It is a duplicate run, and its signals went to the workflow that had moved.
    Merged,
    /// It is a duplicate run of a workflow that has closed.
    Dropped,
    /// The reset of an undo took its workflow ID.
    Displaced,
    /// Its parent closed, and no migration did that.
    ByParent,
}

impl Ending {
    fn of(reason: &str) -> Option<Self> {
        match reason.strip_prefix(MOVED) {
            Some(to) => Some(Self::Moved(Destination::parse(to))),
            None if reason.starts_with(MERGED) => Some(Self::Merged),
            None if reason.starts_with(DROPPED) => Some(Self::Dropped),
            None if reason.starts_with(RETURNED) => Some(Self::Displaced),
            None => (reason == BY_PARENT).then_some(Self::ByParent),
        }
    }

    fn reason(&self, address: &str) -> String {
        match self {
            Self::Moved(to) => format!("{MOVED}{to}"),
            Self::Merged => format!("{MERGED}{address}"),
            Self::Dropped => format!("{DROPPED}{address}"),
            Self::Displaced => format!("{RETURNED}{address}"),
            Self::ByParent => BY_PARENT.to_owned(),
        }
    }
}

/// A run of a family on the old server.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) execution: WorkflowExecution,
    /// Index of its parent in the family.
    pub(crate) parent: Option<usize>,
    pub(crate) on_source: SourceStatus,
    pub(crate) description: api::DescribeWorkflowExecutionResponse,
    /// Fields of its description that this release does not know.
    pub(crate) unknown_fields: UnknownFields,
    /// The run that follows it, if it closed.
    pub(crate) next_run: Option<String>,
    /// True if a reset began that run.
    pub(crate) is_reset: bool,
    pub(crate) ending: Option<Ending>,
    /// Names a parent or a child that cannot move with it.
    pub(crate) distant_relative: Option<String>,
}

impl Member {
    pub(crate) fn info(&self) -> Option<&WorkflowExecutionInfo> {
        self.description.workflow_execution_info.as_ref()
    }

    /// The run that started it as a child.
    pub(crate) fn named_parent(&self) -> Option<&WorkflowExecution> {
        self.info()?.parent_execution.as_ref()
    }

    /// Its destination, if a move to a server other than `this_server` has ended it.
    pub(crate) fn moved_elsewhere(&self, this_server: &Destination) -> Option<&Destination> {
        match &self.ending {
            Some(Ending::Moved(to))
                if self.on_source == SourceStatus::Ended && to.differs_from(this_server) =>
            {
                Some(to)
            }
            _ => None,
        }
    }

    /// True if a migration ended it as a duplicate run.
    pub(crate) fn is_ended_duplicate_run(&self) -> bool {
        matches!(self.ending, Some(Ending::Merged | Ending::Dropped))
    }

    /// Another run of its workflow ID. An empty `run_id` names the latest.
    pub(crate) fn sibling(&self, run_id: &str) -> WorkflowExecution {
        execution(&self.execution.workflow_id, run_id)
    }

    /// True if it is the child that a parent lists, or a later run of that child.
    pub(crate) fn is_child(&self, child: &PendingChildExecutionInfo, of: &Self) -> bool {
        let first = self.info().map_or("", |info| info.first_run_id.as_str());
        child.workflow_id == self.execution.workflow_id
            && match (child.run_id.as_str(), first) {
                // The parent has not learned of the start.
                ("", _) => self.named_parent() == Some(&of.execution),
                (run_id, _) if run_id == self.execution.run_id => true,
                // Older servers do not tell the first run.
                (_, "") => self
                    .named_parent()
                    .is_some_and(|named| named.workflow_id == of.execution.workflow_id),
                (run_id, first) => run_id == first,
            }
    }

    /// Its entry for a child that it still counts as running.
    pub(crate) fn pending_child(&self, child: &Self) -> Option<&PendingChildExecutionInfo> {
        self.description.pending_children.iter().find(|pending| child.is_child(pending, self))
    }
}

pub(crate) fn execution(workflow_id: &str, run_id: &str) -> WorkflowExecution {
    WorkflowExecution { workflow_id: workflow_id.to_owned(), run_id: run_id.to_owned() }
}

pub(crate) fn is_open(status: Status) -> bool {
    matches!(status, Status::Running | Status::Paused)
}

/// True if the copy of a closed run must not become the latest of its workflow ID: the source's `latest` run is
/// deleted, or may expire first. Otherwise a bulk retry of the copy could repeat work that the later run completed.
pub(crate) fn is_replaced(
    run: &WorkflowExecution,
    latest: Option<&api::DescribeWorkflowExecutionResponse>,
    retention: Retention,
) -> bool {
    latest.and_then(|latest| latest.workflow_execution_info.as_ref()).is_none_or(|latest| {
        latest.execution.as_ref() != Some(run)
            && retention.of_status(latest.status) < retention.closed
    })
}

impl Source<'_> {
    pub(crate) async fn describe(
        &self,
        workflow_id: &str,
        run_id: &str,
    ) -> Result<api::DescribeWorkflowExecutionResponse> {
        let execution = execution(workflow_id, run_id);
        Ok(self.remote.description(self.namespace, &execution).await?.0)
    }

    /// Reads the state of a run. `parent` is the index of its parent in the family.
    pub(crate) async fn inspect(
        &self,
        execution: &WorkflowExecution,
        parent: Option<usize>,
    ) -> Result<Member> {
        let mut member = Member { parent, ..self.inspect_alone(execution).await? };
        // The end of a parent ends its children, and theirs.
        let mut above: Option<Member> = None;
        while above.as_ref().unwrap_or(&member).ending == Some(Ending::ByParent) {
            above = self.waiting_parent(above.as_ref().unwrap_or(&member)).await?;
            if above.is_none() {
                break;
            }
        }
        if let Some(ending @ Ending::Moved(_)) = above.and_then(|above| above.ending) {
            member.ending = Some(ending);
            if member.on_source == SourceStatus::Closed {
                member.on_source = SourceStatus::Ended;
            }
        }
        Ok(member)
    }

    /// True if a run closed by itself, and another one has its workflow ID now.
    pub(crate) async fn is_superseded(&self, execution: &WorkflowExecution) -> Result<bool> {
        let run = self.inspect(execution, None).await?;
        Ok(match run.on_source {
            SourceStatus::Open | SourceStatus::Ended => false,
            SourceStatus::Continued => true,
            SourceStatus::Closed => none_if_missing(self.describe_member(&run.sibling("")).await)?
                .is_some_and(|latest| latest.execution != run.execution),
        })
    }

    /// Reads the state of a run, without checking what closed its parent.
    async fn inspect_alone(&self, execution: &WorkflowExecution) -> Result<Member> {
        let mut member = self.describe_member(execution).await?;
        if member.on_source == SourceStatus::Open {
            return Ok(member);
        }
        let event = histories::close_event(self.remote, self.namespace, &member.execution).await?;
        if let Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a)) =
            event.as_ref().and_then(|event| event.attributes.as_ref())
        {
            member.ending = Ending::of(&a.reason);
        }
        let reset = self.reset_run(&member).await?;
        member.is_reset = reset.is_some();
        member.next_run = reset.or(event.as_ref().and_then(next_run_id).map(str::to_owned));
        member.on_source = match member.ending {
            _ if member.next_run.is_some() => SourceStatus::Continued,
            Some(Ending::Moved(_)) => SourceStatus::Ended,
            _ => SourceStatus::Closed,
        };
        Ok(member)
    }

    /// A run as its description shows it: open or closed.
    async fn describe_member(&self, execution: &WorkflowExecution) -> Result<Member> {
        let (description, unknown_fields) =
            self.remote.description(self.namespace, execution).await?;
        let info = description.workflow_execution_info.as_ref();
        let is_open = info.is_some_and(|info| is_open(info.status()));
        Ok(Member {
            execution: info.and_then(|info| info.execution.as_ref()).unwrap_or(execution).clone(),
            parent: None,
            on_source: if is_open { SourceStatus::Open } else { SourceStatus::Closed },
            description,
            unknown_fields,
            next_run: None,
            is_reset: false,
            ending: None,
            distant_relative: None,
        })
    }

    /// The run that a reset of a closed run began.
    async fn reset_run(&self, member: &Member) -> Result<Option<String>> {
        if let Some(extended) = &member.description.workflow_extended_info {
            return Ok(Some(extended.reset_run_id.clone()).filter(|id| !id.is_empty()));
        }
        // Older servers, such as 1.24, do not name it. It has the first event of the run that was reset.
        let Some(latest) = none_if_missing(self.describe_member(&member.sibling("")).await)? else {
            return Ok(None);
        };
        if latest.execution == member.execution {
            return Ok(None);
        }
        let original = async |run: &WorkflowExecution| {
            let first = histories::first_events(self.remote, self.namespace, run).await?;
            Result::<_>::Ok(
                histories::start_attributes(&first).map(|a| a.original_execution_run_id.clone()),
            )
        };
        let is_reset = original(&member.execution).await? == original(&latest.execution).await?;
        Ok(is_reset.then_some(latest.execution.run_id))
    }

    /// The parent run that waits for a child, or that waited when it was closed from outside.
    ///
    /// The latest run of the parent's ID need not be that one: a client may have started another since.
    pub(crate) async fn waiting_parent(&self, child: &Member) -> Result<Option<Member>> {
        let Some(named) = child.named_parent() else { return Ok(None) };
        if self.foreign_namespace_id(child).await?.is_some() {
            return Ok(None);
        }
        let mut parent = none_if_missing(self.inspect_alone(named).await)?;
        let mut is_missing = parent.is_none();
        while let Some(reset) = parent.take_if(|parent| parent.is_reset) {
            let next = reset.sibling(&reset.next_run.clone().unwrap_or_default());
            parent = none_if_missing(self.inspect_alone(&next).await)?;
            is_missing = parent.is_none();
        }
        // A run that was reset expires before the one that replaces it.
        if is_missing {
            parent = none_if_missing(self.inspect_alone(&execution(&named.workflow_id, "")).await)?;
        }
        parent.take_if(|run| {
            Standstill::from_description(&run.description) == Some(Standstill::InactiveCopy)
        });
        Ok(parent.filter(|parent| parent.pending_child(child).is_some()))
    }

    /// ID of the namespace of a child's parent, if that is another one.
    pub(crate) async fn foreign_namespace_id(&self, child: &Member) -> Result<Option<String>> {
        let id = child.info().map_or("", |info| info.parent_namespace_id.as_str());
        if id.is_empty() || id == self.remote.namespace_id(self.namespace).await? {
            return Ok(None);
        }
        Ok(Some(id.to_owned()))
    }

    /// Terminates a run, and reads its state again: it may have closed by itself, or with its parent. `address` is that
    /// of this server.
    pub(crate) async fn end(&self, run: &Member, ending: Ending, address: &str) -> Result<Member> {
        let request = api::TerminateWorkflowExecutionRequest {
            namespace: self.namespace.to_owned(),
            workflow_execution: Some(run.execution.clone()),
            reason: ending.reason(address),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        if none_if_missing(self.remote.terminate_workflow_execution(request).await)?.is_none() {
            return self.inspect(&run.execution, run.parent).await;
        }
        let on_source = if matches!(ending, Ending::Moved(_)) {
            SourceStatus::Ended
        } else {
            SourceStatus::Closed
        };
        let ended = self.describe_member(&run.execution).await?;
        Ok(Member { parent: run.parent, on_source, ending: Some(ending), ..ended })
    }
}
