//! Checks children against their parents: the start, the reported close, and the close policy.

use everspan_proto::{
    common::WorkflowExecution,
    enums::{ParentClosePolicy, WorkflowExecutionStatus as Status},
    history::{StartChildWorkflowExecutionInitiatedEventAttributes, history_event::Attributes},
};

use crate::{
    histories::{Commit, Histories, Run, TimeSpan, answer},
    record::{Observations, calls::CheckResult},
};

fn request(
    parent: &Run,
    id: i64,
) -> Result<&StartChildWorkflowExecutionInitiatedEventAttributes, String> {
    match parent.attributes(id) {
        Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a)) => Ok(a),
        _ => Err(format!("event {id} of run {} asks for no child", parent.id)),
    }
}

/// True if this event of the parent began the child's chain. A reset may have copied the event.
fn is_child(child: &Run, parent: &Run, initiated: i64, histories: &Histories) -> bool {
    let Some((named, event)) = &child.parent else { return false };
    let writer = |run| &histories.writer(run, initiated).id;
    *event == initiated && histories.runs.get(named).map(writer) == Some(writer(parent))
}

/// A child's parent requested it, and it started once.
pub(super) fn requested_once(run: &Run, _: &Observations, histories: &Histories) -> CheckResult {
    let Some((parent, initiated)) = &run.parent else { return Ok(()) };
    let parent = histories.run(parent)?;
    if request(parent, *initiated)?.workflow_id != run.workflow_id {
        return Err(format!("its parent {} asked for another workflow ID", parent.id));
    }
    let mut earlier = histories.of(&run.workflow_id).filter(|other| {
        // "repeated requests" in compatibility.md: a deletion forgets the start, which a reset parent repeats.
        let is_forgotten =
            || parent.reset.is_some() && histories.is_deleted_since(other, run.created);
        run.is_first_of_chain()
            && other.is_first_of_chain()
            && other.created < run.created
            && !is_forgotten()
    });
    match earlier.find(|other| is_child(other, parent, *initiated, histories)) {
        Some(duplicate_run) => Err(format!("run {} is the same child", duplicate_run.id)),
        None => Ok(()),
    }
}

/// The run and the status in a child's report.
fn report_of(attributes: &Attributes) -> Option<(&WorkflowExecution, Status)> {
    let (execution, status) = match attributes {
        Attributes::ChildWorkflowExecutionStartedEventAttributes(a) => {
            (&a.workflow_execution, Status::Running)
        }
        Attributes::ChildWorkflowExecutionCompletedEventAttributes(a) => {
            (&a.workflow_execution, Status::Completed)
        }
        Attributes::ChildWorkflowExecutionFailedEventAttributes(a) => {
            (&a.workflow_execution, Status::Failed)
        }
        Attributes::ChildWorkflowExecutionCanceledEventAttributes(a) => {
            (&a.workflow_execution, Status::Canceled)
        }
        Attributes::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
            (&a.workflow_execution, Status::TimedOut)
        }
        Attributes::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
            (&a.workflow_execution, Status::Terminated)
        }
        _ => return None,
    };
    Some((execution.as_ref()?, status))
}

/// A parent is told of its own children, and of the close of the last run in their chains.
pub(super) fn reports(run: &Run, _: &Observations, histories: &Histories) -> CheckResult {
    for event in run.events.iter().filter(|event| event.event_id > run.copied_up_to) {
        let report = event.attributes.as_ref().and_then(report_of);
        let (Some((execution, status)), Some(answer)) = (report, answer(event)) else { continue };
        let (id, child) = (event.event_id, histories.run(&execution.run_id)?);
        if !is_child(child, run, answer.initiated_event_id, histories) {
            return Err(format!("event {id} tells of run {}, which is not that child", child.id));
        }
        let has_ended = child.closed <= run.commit_of(id) && child.next_run().is_none();
        // "resets" in compatibility.md: "A deleted child counts as terminated."
        let is_deleted = run.reset.is_some()
            && status == Status::Terminated
            && histories.is_deleted_since(child, run.commit_of(id));
        let is_true = is_deleted || (has_ended && child.status == status as i32);
        if answer.is_last && !is_true {
            return Err(format!("event {id} tells of run {}, which did not end so", child.id));
        }
    }
    Ok(())
}

/// Once the messages of a run's close have arrived, its pending children have ended or were asked to cancel.
pub(super) fn close_policies(run: &Run, histories: &Histories) -> CheckResult {
    let heir = histories.of(&run.workflow_id).find(|next| next.created == run.closed);
    // A run that ends by its own reset leaves the children from before the reset point to its heir.
    let own_heir =
        heir.filter(|heir| heir.reset.as_ref().is_some_and(|reset| reset.base == run.id));
    for (initiated, _) in run.state.children.iter().filter(|_| run.closed != Commit::NEVER) {
        if own_heir.is_some_and(|heir| *initiated <= heir.copied_up_to) {
            continue;
        }
        let request = request(run, *initiated)?;
        let (id, policy) = (&request.workflow_id, request.parent_close_policy());
        // A later reset starts a child that this run never got. The policy applies when that reset run closes.
        let is_of_later_run = |child: &Run| {
            let starter = child.parent.as_ref().and_then(|(named, _)| histories.runs.get(named));
            starter.is_some_and(|starter| starter.created > run.closed)
        };
        let child = histories
            .of(id)
            .find(|child| is_child(child, run, *initiated, histories) && !is_of_later_run(child));
        let Some(child) = child.filter(|_| policy != ParentClosePolicy::Abandon) else { continue };
        if heir.is_some_and(|heir| is_child(child, heir, *initiated, histories)) {
            // The policy applies when the reset run closes.
            continue;
        }
        let from = run.closed.max(child.created);
        let span = TimeSpan::between(from, histories.delivered_by(from));
        let is_applied = histories.targets(id, "", span).any(|(latest, state)| {
            let is_asked =
                policy == ParentClosePolicy::RequestCancel && state.info.cancel_requested;
            let has_ended = !state.is_running() || latest.first_run != child.first_run;
            latest.created >= child.created && (is_asked || has_ended)
        });
        let is_deleted = child.created < from && histories.lacks(id, "", span);
        if !is_applied && !is_deleted {
            return Err(format!(
                "its child {} of event {initiated} escaped the policy {policy:?}",
                child.id
            ));
        }
    }
    Ok(())
}
