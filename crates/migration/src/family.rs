//! Finds the runs that have to move together: open workflows that are parent and child of each other.

use std::collections::BTreeSet;

use everspan_proto::{
    common::WorkflowExecution,
    enums::WorkflowExecutionStatus as Status,
    history::{HistoryEvent, history_event::Attributes},
    workflowservice as api,
};

use crate::{
    error::{Error, Result},
    histories,
    remote::Remote,
    steps::There,
};

/// Begins the reason with which a migration ends a run. The new address follows.
pub(crate) const MOVED: &str = "this workflow moved to ";
/// Reason in the event when the server terminates a child, since its parent closed.
const BY_PARENT: &str = "by parent close policy";
/// Most runs in a family.
const MEMBERS_MAX: usize = 10_000;

/// The old server, and the namespace there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'r> {
    pub(crate) remote: &'r Remote,
    pub(crate) namespace: &'r str,
}

/// A run of a family on the old server.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) execution: WorkflowExecution,
    /// Number of its parent in the family.
    pub(crate) parent: Option<usize>,
    pub(crate) there: There,
    pub(crate) description: api::DescribeWorkflowExecutionResponse,
    /// The run that follows it, if it closed.
    pub(crate) next_run: Option<String>,
}

impl Source<'_> {
    pub(crate) async fn describe(
        &self,
        workflow_id: &str,
        run_id: &str,
    ) -> Result<api::DescribeWorkflowExecutionResponse> {
        let execution =
            WorkflowExecution { workflow_id: workflow_id.to_owned(), run_id: run_id.to_owned() };
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: self.namespace.to_owned(),
            execution: Some(execution),
        };
        self.remote.describe_workflow_execution(request).await
    }

    /// Looks at a run. `parent` is the number of its parent in the family.
    pub(crate) async fn look(
        &self,
        execution: &WorkflowExecution,
        parent: Option<usize>,
    ) -> Result<Member> {
        let description = self.describe(&execution.workflow_id, &execution.run_id).await?;
        let info = description.workflow_execution_info.clone().unwrap_or_default();
        let execution = info.execution.clone().unwrap_or_else(|| execution.clone());
        let mut member =
            Member { execution, parent, there: There::Open, description, next_run: None };
        if matches!(info.status(), Status::Running | Status::Paused) {
            return Ok(member);
        }
        let reset = member.description.workflow_extended_info.as_ref().map(|i| &i.reset_run_id);
        let event = histories::close_event(self.remote, self.namespace, &member.execution).await?;
        let next = event.as_ref().and_then(histories::next_run);
        member.next_run = reset.filter(|id| !id.is_empty()).cloned().or(next.map(str::to_owned));
        let has_moved = match event {
            Some(event) => self.has_moved(event, &member.description).await?,
            None => false,
        };
        member.there = match has_moved {
            _ if member.next_run.is_some() => There::Continued,
            true => There::Ended,
            false => There::Closed,
        };
        Ok(member)
    }

    /// True if a run closed by itself, and another one has its workflow ID now.
    pub(crate) async fn is_superseded(&self, execution: &WorkflowExecution) -> Result<bool> {
        Ok(match self.look(execution, None).await?.there {
            There::Open | There::Ended => false,
            There::Continued => true,
            // Older servers, such as 1.24, do not name the run that a reset began.
            There::Closed => {
                let latest = match self.describe(&execution.workflow_id, "").await {
                    Err(error) if error.is_not_found() => return Ok(false),
                    latest => latest?.workflow_execution_info.and_then(|info| info.execution),
                };
                latest.is_some_and(|latest| latest.run_id != execution.run_id)
            }
        })
    }

    /// True if a migration closed the run with this last event, or the end of its parent by one.
    async fn has_moved(
        &self,
        mut event: HistoryEvent,
        description: &api::DescribeWorkflowExecutionResponse,
    ) -> Result<bool> {
        let parent_of = |description: &api::DescribeWorkflowExecutionResponse| {
            let info = description.workflow_execution_info.as_ref();
            info.and_then(|info| info.parent_execution.clone())
        };
        let mut parent = parent_of(description);
        loop {
            let Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a)) = &event.attributes
            else {
                return Ok(false);
            };
            if a.reason.starts_with(MOVED) {
                return Ok(true);
            }
            let Some(above) = parent.filter(|_| a.reason == BY_PARENT) else { return Ok(false) };
            // A reset may have given the parent another run.
            let description = match self.describe(&above.workflow_id, "").await {
                Err(error) if error.is_not_found() => return Ok(false),
                description => description?,
            };
            let info = description.workflow_execution_info.as_ref();
            let latest = info.and_then(|info| info.execution.clone()).unwrap_or(above);
            let closed = histories::close_event(self.remote, self.namespace, &latest).await?;
            let Some(closed) = closed else { return Ok(false) };
            (event, parent) = (closed, parent_of(&description));
        }
    }

    /// Finds the family of a run, parents before their children.
    pub(crate) async fn family(&self, execution: &WorkflowExecution) -> Result<Vec<Member>> {
        self.family_of(self.top(execution).await?).await
    }

    /// Finds the first member of a run's family: no parent waits for that one.
    pub(crate) async fn top(&self, execution: &WorkflowExecution) -> Result<Member> {
        let mut top = self.look(execution, None).await?;
        while let Some(parent) = self.parent_of(&top).await? {
            top = parent;
        }
        Ok(top)
    }

    /// Finds the family that begins with `top`, parents before their children.
    pub(crate) async fn family_of(&self, top: Member) -> Result<Vec<Member>> {
        let mut known = BTreeSet::from([top.execution.workflow_id.clone()]);
        let (mut family, mut at) = (vec![top], 0);
        while let Some(parent) = family.get(at) {
            let children = self.children(parent, at, &mut known).await?;
            family.extend(children);
            at += 1;
        }
        Ok(family)
    }

    /// Finds the children of the member with the number `at`. `known` has the workflow IDs of the family: these
    /// children are left out, and the others are added.
    pub(crate) async fn children(
        &self,
        parent: &Member,
        at: usize,
        known: &mut BTreeSet<String>,
    ) -> Result<Vec<Member>> {
        let mut children = Vec::new();
        if parent.there == There::Continued || parent.there == There::Closed {
            return Ok(children);
        }
        for child in &parent.description.pending_children {
            if child.run_id.is_empty() || known.contains(&child.workflow_id) {
                continue;
            }
            // A family that has begun to end has to move, whatever its size.
            if known.len() >= MEMBERS_MAX && parent.there == There::Open {
                return Err(Error::Invalid(format!(
                    "more than {MEMBERS_MAX} workflows are parent and child of each other"
                )));
            }
            // The child may have continued as new. The latest run of its ID is the open one.
            let latest =
                WorkflowExecution { workflow_id: child.workflow_id.clone(), run_id: String::new() };
            let found = match self.look(&latest, Some(at)).await {
                Err(error) if error.is_not_found() => continue,
                found => found?,
            };
            if is_of_chain(&found, &child.run_id) {
                known.insert(child.workflow_id.clone());
                children.push(found);
            }
        }
        Ok(children)
    }

    /// The parent of a run, if it still waits for the run.
    async fn parent_of(&self, child: &Member) -> Result<Option<Member>> {
        let info = child.description.workflow_execution_info.as_ref();
        let Some(named) = info.and_then(|info| info.parent_execution.clone()) else {
            return Ok(None);
        };
        // A reset may have given the parent another run.
        let latest =
            WorkflowExecution { workflow_id: named.workflow_id.clone(), run_id: String::new() };
        let parent = match self.look(&latest, None).await {
            Err(error) if error.is_not_found() => return Ok(None),
            parent => parent?,
        };
        let waits = parent
            .description
            .pending_children
            .iter()
            .any(|one| one.workflow_id == child.execution.workflow_id);
        let is_live = matches!(parent.there, There::Open | There::Ended);
        Ok(Some(parent).filter(|_| waits && is_live))
    }
}

/// True if the run belongs to the chain that began with `first_run_id`.
fn is_of_chain(member: &Member, first_run_id: &str) -> bool {
    let info = member.description.workflow_execution_info.as_ref();
    let first = info.map_or("", |info| info.first_run_id.as_str());
    // Older servers do not tell the first run.
    first.is_empty() || first == first_run_id || member.execution.run_id == first_run_id
}
