//! Checks messages between executions by their histories. Each request gets one answer, each answer has a
//! request, and what an answer reports did happen.

use std::collections::BTreeMap;

use everspan_proto::{
    enums::{EventType, ParentClosePolicy},
    history::{HistoryEvent, history_event::Attributes},
};

use crate::{
    commands::nexus::called,
    histories::{Histories, Run, answer, closes_operation, closing},
    payload,
    record::{Issuer, Observations},
    setup::SETTLED,
};

/// Adds all violations to `wrong`.
pub(crate) fn check(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    for run in histories.runs.values() {
        let mut report = |what: String| wrong.push(format!("run {}: {what}", run.id));
        answers(run, histories, &mut report);
        parent(run, record, histories, &mut report);
        operations(run, histories, &mut report);
        updates(run, &mut report);
        if let Some(next) = new_run(run)
            && !histories.deleted.contains(&run.workflow_id)
            && histories.runs.get(next).is_none_or(|n| n.follows != run.id)
        {
            report(format!("run {next}, which is to follow it, does not"));
        }
    }
    signals_once(histories, wrong);
}

/// The next run of the chain, as the closing event names it.
fn new_run(run: &Run) -> Option<&str> {
    let id = match run.events.last()?.attributes.as_ref()? {
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a) => &a.new_execution_run_id,
        Attributes::WorkflowExecutionCompletedEventAttributes(a) => &a.new_execution_run_id,
        Attributes::WorkflowExecutionFailedEventAttributes(a) => &a.new_execution_run_id,
        Attributes::WorkflowExecutionTimedOutEventAttributes(a) => &a.new_execution_run_id,
        _ => return None,
    };
    (!id.is_empty()).then_some(id)
}

/// A request of a run to another execution: to start a child, to signal or to cancel.
#[derive(Default)]
struct ExternalRequest<'a> {
    signal: Option<String>,
    workflow_id: &'a str,
    /// The child's first run and the event that reports its start, once it started.
    child: Option<(&'a str, i64)>,
    is_over: bool,
}

fn answers(run: &Run, histories: &Histories, report: &mut dyn FnMut(String)) {
    let mut open: BTreeMap<i64, ExternalRequest<'_>> = BTreeMap::new();
    for event in &run.events {
        match &event.attributes {
            Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a)) => {
                let requested =
                    ExternalRequest { workflow_id: &a.workflow_id, ..ExternalRequest::default() };
                open.insert(event.event_id, requested);
            }
            Some(Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(a)) => {
                let workflow_id =
                    a.workflow_execution.as_ref().map_or("", |e| e.workflow_id.as_str());
                let signal = Some(payload::read(a.input.as_ref()));
                let requested =
                    ExternalRequest { workflow_id, signal, ..ExternalRequest::default() };
                open.insert(event.event_id, requested);
            }
            Some(Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a)) => {
                let workflow_id =
                    a.workflow_execution.as_ref().map_or("", |e| e.workflow_id.as_str());
                open.insert(
                    event.event_id,
                    ExternalRequest { workflow_id, ..ExternalRequest::default() },
                );
            }
            _ => {}
        }
        let Some(answer) = answer(event) else { continue };
        let (id, initiated) = (event.event_id, answer.initiated_event_id);
        let Some(requested) = open.get_mut(&initiated).filter(|requested| !requested.is_over)
        else {
            report(format!("event {id} answers event {initiated}, which waits for nothing"));
            continue;
        };
        if answer.started_event_id != requested.child.map_or(0, |(_, event)| event) {
            report(format!("event {id} names another start of the child than there was"));
        }
        requested.is_over = answer.is_last;
        let is_promised = !histories.deleted.contains(requested.workflow_id);
        match &event.attributes {
            Some(Attributes::ChildWorkflowExecutionStartedEventAttributes(a)) => {
                if requested.child.is_some() {
                    report(format!("event {id} starts a child for the second time"));
                }
                let child = a.workflow_execution.as_ref().map_or("", |e| e.run_id.as_str());
                requested.child = Some((child, id));
                let is_there = histories.runs.get(child).is_some_and(|c| {
                    c.workflow_id == requested.workflow_id
                        && c.parent.as_ref().is_some_and(|(parent, event)| {
                            *event == initiated
                                && (*parent == run.id || initiated <= run.copied_up_to)
                        })
                });
                if is_promised && !is_there {
                    report(format!("its child {child} is nobody's, or another's"));
                }
            }
            Some(Attributes::ExternalWorkflowExecutionSignaledEventAttributes(_)) => {
                let name = requested.signal.clone().unwrap_or_default();
                let has_it = histories
                    .of(requested.workflow_id)
                    .any(|target| target.signals.contains(&name));
                if is_promised && !has_it {
                    report(format!("{} never got signal {name}", requested.workflow_id));
                }
            }
            Some(Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(_)) => {
                let was_requested = histories
                    .of(requested.workflow_id)
                    .any(|target| target.cancel_requested.is_some() || target.closed_at.is_some());
                if is_promised && !was_requested {
                    report(format!("{} was never asked to cancel", requested.workflow_id));
                }
            }
            _ => child_close(event, requested, is_promised, histories, report),
        }
    }
}

/// The close that is reported to a parent is the close of the last run in the child's chain.
fn child_close(
    event: &HistoryEvent,
    requested: &ExternalRequest<'_>,
    is_promised: bool,
    histories: &Histories,
    report: &mut dyn FnMut(String),
) {
    let reported = match &event.attributes {
        Some(Attributes::ChildWorkflowExecutionCompletedEventAttributes(a)) => {
            &a.workflow_execution
        }
        Some(Attributes::ChildWorkflowExecutionFailedEventAttributes(a)) => &a.workflow_execution,
        Some(Attributes::ChildWorkflowExecutionCanceledEventAttributes(a)) => &a.workflow_execution,
        Some(Attributes::ChildWorkflowExecutionTimedOutEventAttributes(a)) => &a.workflow_execution,
        Some(Attributes::ChildWorkflowExecutionTerminatedEventAttributes(a)) => {
            &a.workflow_execution
        }
        _ => return,
    };
    if !is_promised {
        return;
    }
    let (id, reported) = (event.event_id, reported.as_ref().map_or("", |e| e.run_id.as_str()));
    let Some(child) = histories.runs.get(reported) else {
        return report(format!("event {id} tells of run {reported}, which does not exist"));
    };
    // The child's own history must have the same kind of close, and no next run.
    let way = |name: &str| name.rsplit('_').next().unwrap_or_default().to_owned();
    let closes = child.events.last().filter(|e| closing(e.event_type()).is_some());
    let how = closes.map(|e| way(e.event_type().as_str_name()));
    if how.as_deref() != Some(way(event.event_type().as_str_name()).as_str()) {
        report(format!("event {id} tells of run {reported}, which ended otherwise: {how:?}"));
    }
    if new_run(child).is_some() {
        report(format!("event {id} tells that the child closed, but it goes on"));
    }
    let mut first = child;
    while let Some(before) = histories.runs.get(&first.follows) {
        first = before;
    }
    if requested.child.is_none_or(|(run, _)| run != first.id) && first.copied_up_to == 0 {
        report(format!("event {id} tells of run {reported}, which is of another chain"));
    }
}

/// A child's parent requested it, and only once. The parent's close policy is applied.
fn parent(run: &Run, record: &Observations, histories: &Histories, report: &mut dyn FnMut(String)) {
    let Some((parent_run, initiated)) = &run.parent else { return };
    let Some(parent) = histories.runs.get(parent_run) else {
        if histories.deleted.is_empty() {
            report(format!("its parent {parent_run} does not exist"));
        }
        return;
    };
    let requested = parent.events.iter().find(|e| e.event_id == *initiated);
    let Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(requested)) =
        requested.and_then(|e| e.attributes.as_ref())
    else {
        return report(format!("event {initiated} of its parent {parent_run} asks for no child"));
    };
    if requested.workflow_id != run.workflow_id {
        report(format!("its parent {parent_run} asked for {}", requested.workflow_id));
    }
    if run.follows.is_empty() && run.copied_up_to == 0 {
        let twin = histories.of(&run.workflow_id).find(|other| {
            other.id != run.id
                && other.parent == run.parent
                && other.follows.is_empty()
                && other.copied_up_to == 0
        });
        if let Some(twin) = twin {
            report(format!("runs {} and this one are the same child", twin.id));
        }
    }
    // The closer waits a minute before it terminates a run, so the parent closed long before.
    let ended_by = record.ops.iter().find(|op| op.name == run.terminated_for);
    // The policy does not apply to a child that closed, as its parent recorded, and was then reset.
    let has_answer = |e| answer(e).is_some_and(|a| a.is_last && a.initiated_event_id == *initiated);
    // Nor does it apply to a child that a client reset after it was terminated with its parent.
    let is_reset = record.reset_runs.contains(&run.workflow_id);
    // A reset parent leaves its children to the new run, which a client may have deleted since.
    let id = &parent.workflow_id;
    let is_taken_over = histories.of(id).any(|r| r.copied_up_to > 0)
        || (record.reset_runs.contains(id) && histories.deleted.contains(id));
    let is_orphan = !is_reset
        && ended_by.is_some_and(|op| op.issuer == Issuer::Closer)
        && !parent.events.iter().any(has_answer)
        && requested.parent_close_policy() == ParentClosePolicy::Terminate
        && parent
            .closed_at
            .is_some_and(|closed| run.closed_at.is_some_and(|ended| closed + SETTLED < ended))
        && !is_taken_over;
    if is_orphan {
        report(format!("it outlived its parent {parent_run}, which was to end it"));
    }
}

/// Each Nexus operation is started once and then closed once. Its outcome is that of the workflow that its
/// handler started.
fn operations(run: &Run, histories: &Histories, report: &mut dyn FnMut(String)) {
    let mut open: BTreeMap<i64, Option<String>> = BTreeMap::new();
    for event in &run.events {
        let id = event.event_id;
        match &event.attributes {
            Some(Attributes::NexusOperationScheduledEventAttributes(_)) => {
                open.insert(id, None);
            }
            Some(Attributes::NexusOperationStartedEventAttributes(a)) => {
                match open.get_mut(&a.scheduled_event_id) {
                    Some(begun @ None) => *begun = Some(called(&a.request_id)),
                    _ => report(format!("event {id} starts no Nexus operation")),
                }
            }
            _ => {}
        }
        let Some(scheduled) = closes_operation(event) else { continue };
        let Some(begun) = open.remove(&scheduled) else {
            report(format!("event {id} closes no Nexus operation"));
            continue;
        };
        let Some(begun) = begun.filter(|id| !histories.deleted.contains(id)) else { continue };
        let closes: Vec<EventType> = histories
            .of(&begun)
            .filter(|run| new_run(run).is_none())
            .filter_map(|run| Some(run.events.last()?.event_type()))
            .collect();
        let is_right = match event.event_type() {
            EventType::NexusOperationCompleted => {
                closes.contains(&EventType::WorkflowExecutionCompleted)
            }
            EventType::NexusOperationCanceled => {
                closes.contains(&EventType::WorkflowExecutionCanceled)
            }
            EventType::NexusOperationFailed => closes.iter().any(|close| {
                !matches!(
                    close,
                    EventType::WorkflowExecutionCompleted | EventType::WorkflowExecutionCanceled
                )
            }),
            // The operation timed out.
            _ => true,
        };
        if !is_right {
            report(format!("event {id} tells of {begun}, which ended otherwise: {closes:?}"));
        }
    }
}

/// Each update is accepted once, and then completed once.
fn updates(run: &Run, report: &mut dyn FnMut(String)) {
    let mut open: BTreeMap<&str, bool> = BTreeMap::new();
    for event in &run.events {
        match &event.attributes {
            Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a))
                if open.insert(&a.protocol_instance_id, true).is_some() =>
            {
                report(format!("update {} is accepted twice", a.protocol_instance_id));
            }
            Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a)) => {
                let id = a.meta.as_ref().map_or("", |m| m.update_id.as_str());
                if open.insert(id, false) != Some(true) {
                    report(format!("update {id} is completed out of turn"));
                }
            }
            _ => {}
        }
    }
}

/// Only one run receives a signal that a workflow sent. Workflows that were reset are skipped: a reset
/// copies signals.
fn signals_once(histories: &Histories, wrong: &mut Vec<String>) {
    let mut taken: BTreeMap<&str, &Run> = BTreeMap::new();
    for run in histories.runs.values() {
        if histories.of(&run.workflow_id).any(|r| r.copied_up_to > 0) {
            continue;
        }
        for event in &run.events {
            let Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) = &event.attributes
            else {
                continue;
            };
            if a.external_workflow_execution.is_none() {
                continue;
            }
            let name = run.signals.iter().find(|s| **s == payload::read(a.input.as_ref()));
            let Some(name) = name else { continue };
            if let Some(other) = taken.insert(name, run)
                && other.id != run.id
            {
                wrong.push(format!("runs {} and {} both have signal {name}", other.id, run.id));
            }
        }
    }
}
