//! Finds the runs that have to move together: open workflows that are parent and child of each other.

use std::{collections::BTreeSet, time::Duration};

use everspan_proto::{
    common::WorkflowExecution, enums::ParentClosePolicy, workflow::PendingChildExecutionInfo,
    workflowservice as api,
};
use tokio::time::sleep;

use crate::{
    error::{Error, Result, none_if_missing},
    source::{Ending, Member, Source, execution},
    steps::SourceStatus,
};

/// Most runs in a family.
const MEMBERS_MAX: usize = 10_000;
/// How long the command waits for something that a server normally does at once.
pub(crate) const SETTLE_ATTEMPTS_MAX: usize = 20;
pub(crate) const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Source<'_> {
    /// Finds the family of a run, parents before their children.
    pub(crate) async fn family(&self, execution: &WorkflowExecution) -> Result<Vec<Member>> {
        self.family_of(self.top(execution).await?).await
    }

    /// Finds the root of a run's family: the member that no parent in this namespace waits for.
    pub(crate) async fn top(&self, execution: &WorkflowExecution) -> Result<Member> {
        let mut top = self.inspect(execution, None).await?;
        while let Some(mut parent) = self.waiting_parent(&top).await? {
            if parent.ending == Some(Ending::ByParent) {
                parent = self.inspect(&parent.execution, None).await?;
            }
            if !matches!(parent.on_source, SourceStatus::Open | SourceStatus::Ended) {
                break;
            }
            top = parent;
        }
        top.distant_relative = self.foreign_parent(&top).await?;
        Ok(top)
    }

    /// Finds the family that begins with `top`, parents before their children.
    pub(crate) async fn family_of(&self, top: Member) -> Result<Vec<Member>> {
        let mut known = BTreeSet::from([top.execution.workflow_id.clone()]);
        let (mut family, mut at) = (vec![top], 0);
        while let Some(parent) = family.get_mut(at) {
            let children = self.children(parent, at, &mut known).await?;
            family.extend(children);
            at += 1;
        }
        Ok(family)
    }

    /// Finds the children of the member at index `at`, and records in that member if one is missing. `known` has the
    /// workflow IDs of the family: children that it has are skipped, and the others are added to it.
    pub(crate) async fn children(
        &self,
        parent: &mut Member,
        at: usize,
        known: &mut BTreeSet<String>,
    ) -> Result<Vec<Member>> {
        let (mut children, mut missing) = (Vec::new(), None);
        if !matches!(parent.on_source, SourceStatus::Open | SourceStatus::Ended) {
            return Ok(children);
        }
        for pending in &parent.description.pending_children {
            if known.contains(&pending.workflow_id) {
                continue;
            }
            // A family that has begun to end has to move, whatever its size.
            if known.len() >= MEMBERS_MAX && parent.on_source == SourceStatus::Open {
                return Err(Error::Invalid(format!(
                    "more than {MEMBERS_MAX} workflows are linked as parents and children"
                )));
            }
            match self.child(parent, pending).await? {
                Some(child) => {
                    known.insert(pending.workflow_id.clone());
                    children.push(Member { parent: Some(at), ..child });
                }
                // It has not started.
                None if pending.run_id.is_empty() => {}
                None => missing = Some(&pending.workflow_id),
            }
        }
        if let Some(id) = missing {
            parent.distant_relative =
                Some(format!("its child {id:?} is in another namespace, or was deleted"));
        }
        Ok(children)
    }

    /// The latest run of a child.
    pub(crate) async fn child(
        &self,
        parent: &Member,
        pending: &PendingChildExecutionInfo,
    ) -> Result<Option<Member>> {
        let inspect_child = async |run_id: &str| {
            none_if_missing(self.inspect(&execution(&pending.workflow_id, run_id), None).await)
        };
        let latest = inspect_child("").await?.filter(|latest| latest.is_child(pending, parent));
        if pending.run_id.is_empty() {
            // A closed one may be an earlier child with the same ID.
            return Ok(latest.filter(|child| {
                matches!(child.on_source, SourceStatus::Open | SourceStatus::Ended)
            }));
        }
        if latest.is_some() {
            return Ok(latest);
        }
        // The child has closed, and somebody else uses its ID.
        let mut run = inspect_child(&pending.run_id).await?;
        while let Some(next) = run.as_ref().and_then(|run| run.next_run.clone()) {
            run = inspect_child(&next).await?;
        }
        Ok(run)
    }

    /// Names the parent of an open run, if it waits in another namespace or cannot be read there.
    async fn foreign_parent(&self, child: &Member) -> Result<Option<String>> {
        let Some(named) = child.named_parent().filter(|_| child.on_source == SourceStatus::Open)
        else {
            return Ok(None);
        };
        let Some(id) = self.foreign_namespace_id(child).await? else { return Ok(None) };
        let waits = async {
            let request = api::DescribeNamespaceRequest { id, ..Default::default() };
            let described = self.remote.describe_namespace(request).await?;
            let namespace = described.namespace_info.unwrap_or_default().name;
            let remote = self.remote.of(&namespace);
            let source = Source { remote: &remote, namespace: &namespace };
            let mut parent = source.inspect(named, None).await?;
            while let Some(next) = parent.next_run.as_ref().filter(|_| parent.is_reset) {
                parent = source.inspect(&parent.sibling(next), None).await?;
            }
            Ok(parent.on_source == SourceStatus::Open && parent.pending_child(child).is_some())
        };
        let id = &named.workflow_id;
        Ok(match none_if_missing(waits.await) {
            Ok(Some(true)) => Some(format!("its parent {id:?} waits for it in another namespace")),
            Ok(_) => None,
            Err(error) => {
                Some(format!("its parent {id:?} in another namespace cannot be read ({error})"))
            }
        })
    }

    /// Waits until the old server has notified a child that its parent closed by itself. Otherwise the child would
    /// escape its `ParentClosePolicy`.
    pub(crate) async fn await_close_policy(&self, child: &Member) -> Result<()> {
        let Some(parent) = self.waiting_parent(child).await? else { return Ok(()) };
        let policy =
            parent.pending_child(child).map(PendingChildExecutionInfo::parent_close_policy);
        if parent.on_source == SourceStatus::Open || policy == Some(ParentClosePolicy::Abandon) {
            return Ok(());
        }
        for _ in 0..SETTLE_ATTEMPTS_MAX {
            let now = self.inspect(&child.execution, None).await?;
            let extended = now.description.workflow_extended_info.as_ref();
            let is_cancelled = policy == Some(ParentClosePolicy::RequestCancel)
                && extended.is_some_and(|info| info.cancel_requested);
            if now.on_source != SourceStatus::Open || is_cancelled {
                break;
            }
            sleep(SETTLE_POLL_INTERVAL).await;
        }
        Ok(())
    }
}
