//! Checks the events of one history against each other, and against their causes.

use std::collections::BTreeMap;

use everspan_execution::{convert::duration, fold};
use everspan_proto::{
    enums::EventType::{self, WorkflowExecutionPaused},
    history::{HistoryEvent, history_event::Attributes},
};

use crate::{
    histories::{Run, SCHEDULER, closes_activity, closing_status, time},
    record::{Observations, calls::CheckResult},
};

/// Event IDs ascend from 1. A run has one start event, the first, and one closing event, the last.
pub(super) fn shape(run: &Run) -> CheckResult {
    for (event, expected) in run.events.iter().zip(1..) {
        if event.event_id != expected {
            return Err(format!("event {} stands where {expected} should", event.event_id));
        }
        let is_first = event.event_type() == EventType::WorkflowExecutionStarted;
        if is_first != (expected == 1) {
            return Err(format!("event {expected} is {:?}", event.event_type()));
        }
    }
    let closes: Vec<i64> = run
        .events
        .iter()
        .filter(|e| closing_status(e.event_type()).is_some())
        .map(|e| e.event_id)
        .collect();
    let last = run.events.last().map_or(0, |e| e.event_id);
    match closes[..] {
        [] if run.is_closed_by_deletion() => {}
        [] => return Err("it is still open".into()),
        [close] if close == last => {}
        _ => return Err(format!("it closes at {closes:?}, and ends at {last}")),
    }
    let requested = run
        .events
        .iter()
        .filter(|e| e.event_type() == EventType::WorkflowExecutionCancelRequested)
        .count();
    if requested > 1 {
        return Err(format!("it was asked to cancel {requested} times"));
    }
    Ok(())
}

/// Workflow tasks follow each other: scheduled, started, closed.
pub(super) fn workflow_tasks(run: &Run) -> CheckResult {
    let (mut scheduled, mut started) = (0, 0);
    for event in &run.events {
        let id = event.event_id;
        let is_right = match &event.attributes {
            Some(Attributes::WorkflowTaskScheduledEventAttributes(_)) => {
                let is_right = scheduled == 0 && started == 0;
                scheduled = id;
                is_right
            }
            Some(Attributes::WorkflowTaskStartedEventAttributes(a)) => {
                let is_right = scheduled != 0 && a.scheduled_event_id == scheduled && started == 0;
                started = id;
                is_right
            }
            Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) => {
                let is_right = (a.scheduled_event_id, a.started_event_id) == (scheduled, started)
                    && started != 0;
                (scheduled, started) = (0, 0);
                is_right
            }
            Some(Attributes::WorkflowTaskFailedEventAttributes(a)) => {
                // A pause withdraws a task that waits for a worker.
                let is_taken_back = run
                    .events
                    .iter()
                    .any(|e| e.event_id == id + 1 && e.event_type() == WorkflowExecutionPaused);
                let is_right = (a.scheduled_event_id, a.started_event_id) == (scheduled, started)
                    && (started != 0 || is_taken_back && scheduled != 0);
                (scheduled, started) = (0, 0);
                is_right
            }
            Some(Attributes::WorkflowTaskTimedOutEventAttributes(a)) => {
                let is_right = (a.scheduled_event_id, a.started_event_id) == (scheduled, started)
                    && scheduled != 0;
                (scheduled, started) = (0, 0);
                is_right
            }
            _ => true,
        };
        if !is_right {
            return Err(format!("event {id}, {:?}, does not follow", event.event_type()));
        }
    }
    Ok(())
}

/// Each activity is scheduled, may be started, and is closed at most once.
pub(super) fn activities(run: &Run) -> CheckResult {
    let mut open: BTreeMap<i64, Option<i64>> = BTreeMap::new();
    for event in &run.events {
        match &event.attributes {
            Some(Attributes::ActivityTaskScheduledEventAttributes(_)) => {
                open.insert(event.event_id, None);
            }
            Some(Attributes::ActivityTaskStartedEventAttributes(a)) => {
                match open.get_mut(&a.scheduled_event_id) {
                    Some(started @ None) => *started = Some(event.event_id),
                    _ => return Err(format!("event {} starts no activity", event.event_id)),
                }
            }
            _ => {}
        }
        if let Some((scheduled, started)) = closes_activity(event) {
            let expected = open.remove(&scheduled).map(Option::unwrap_or_default);
            if expected != Some(started) {
                return Err(format!(
                    "event {} closes activity {scheduled}, started by {started}; that is {expected:?}",
                    event.event_id
                ));
            }
        }
    }
    Ok(())
}

/// Timers fire once and not early, by the times in the history and by the node's clock.
pub(super) fn timers(run: &Run, record: &Observations) -> CheckResult {
    let mut running: BTreeMap<i64, &HistoryEvent> = BTreeMap::new();
    for event in &run.events {
        match &event.attributes {
            Some(Attributes::TimerStartedEventAttributes(_)) => {
                running.insert(event.event_id, event);
            }
            Some(Attributes::TimerCanceledEventAttributes(a))
                if running.remove(&a.started_event_id).is_none() =>
            {
                return Err(format!("event {} cancels no timer", event.event_id));
            }
            Some(Attributes::TimerFiredEventAttributes(a)) => {
                let Some(begun) = running.remove(&a.started_event_id) else {
                    return Err(format!("event {} fires no timer", event.event_id));
                };
                let Some(Attributes::TimerStartedEventAttributes(b)) = &begun.attributes else {
                    continue;
                };
                let due = time(begun) + duration(b.start_to_fire_timeout.as_ref());
                if time(event) < due {
                    return Err(format!(
                        "timer {} fired at {:?}, due {due:?}",
                        a.timer_id,
                        time(event)
                    ));
                }
                let seen = record.seen.get(&(run.id.clone(), event.event_id));
                if let Some(seen) = seen.filter(|s| s.node_time + record.skew < due) {
                    let at = seen.node_time;
                    return Err(format!(
                        "timer {} was seen to fire at {at:?}, due {due:?}",
                        a.timer_id
                    ));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// An event that a call causes names a call that was sent to this workflow.
pub(super) fn causes(run: &Run, record: &Observations) -> CheckResult {
    for event in run.own_events() {
        let by = match &event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) if run.is_first() => {
                &a.identity
            }
            // `messages.rs` checks what other executions caused.
            Some(Attributes::WorkflowExecutionSignaledEventAttributes(a))
                if a.external_workflow_execution.is_none() =>
            {
                &a.identity
            }
            Some(Attributes::WorkflowExecutionCancelRequestedEventAttributes(a))
                if a.external_workflow_execution.is_none() =>
            {
                &a.identity
            }
            Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) => &a.identity,
            Some(Attributes::ActivityTaskCompletedEventAttributes(a)) => &a.identity,
            _ => continue,
        };
        if by.starts_with(SCHEDULER) {
            // `schedules.rs` checks these.
            continue;
        }
        let is_caused = record
            .op(by)
            .is_some_and(|op| op.first_sent.is_some() && op.request.workflow_id == run.workflow_id);
        if !is_caused {
            return Err(format!("event {} was caused by nobody ({by})", event.event_id));
        }
    }
    Ok(())
}

/// Replaying the events gives the stored state.
pub(super) fn replay_matches_state(run: &Run) -> CheckResult {
    let held = run.state.buffered.values().map(|b| &b.0);
    let (mut read, mut stored) = (fold::replay(&run.events, held), run.state.clone());
    for state in [&mut read, &mut stored] {
        // The encoding reveals in which order the entries were written, and that order is random.
        for value in state.info.search_attributes.indexed_fields.values_mut() {
            value.metadata.remove("encoding");
        }
    }
    let (folded, stored) = (fold::durable(&read), fold::durable(&stored));
    if folded != stored {
        return Err(format!("history folds to {folded:?}, and stored is {stored:?}"));
    }
    Ok(())
}

/// Each update is accepted once, and then completed once.
pub(super) fn updates(run: &Run) -> CheckResult {
    let mut open: BTreeMap<&str, bool> = BTreeMap::new();
    for event in &run.events {
        match &event.attributes {
            Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a))
                if open.insert(&a.protocol_instance_id, true).is_some() =>
            {
                return Err(format!("update {} is accepted twice", a.protocol_instance_id));
            }
            Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a)) => {
                let id = a.meta.as_ref().map_or("", |m| m.update_id.as_str());
                if open.insert(id, false) != Some(true) {
                    return Err(format!("update {id} is completed out of turn"));
                }
            }
            _ => {}
        }
    }
    Ok(())
}
