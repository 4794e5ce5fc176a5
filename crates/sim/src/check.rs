//! The checker. It knows the API's promises and nothing of the implementation. It reads what clients and
//! workers saw, and the histories at the end.

mod linear;
mod messages;
mod order;
mod repetitions;
mod schedules;
mod stranger;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use everspan_execution::{convert::duration, fold};
use everspan_proto::{
    enums::EventType::{self, WorkflowExecutionPaused},
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::Error;

use crate::{
    histories::{Histories, Run, SCHEDULER, closes_activity, closing, time},
    record::{CallRecord, Observations, calls::AcknowledgedCall},
    violation::{Check, Violation},
};

/// Returns all violations.
pub(crate) fn check(record: &Observations, histories: &Histories) -> Vec<Violation> {
    let mut found = Vec::new();
    let ops: BTreeMap<&str, &CallRecord> =
        record.ops.iter().map(|op| (op.name.as_str(), op)).collect();
    for run in histories.runs.values() {
        let mut report = |check: Check, what: String| {
            found.push(Violation { check, what: format!("run {}: {what}", run.id) });
        };
        shape(run, &mut |what| report(Check::HistoryShape, what));
        workflow_tasks(run, &mut |what| report(Check::WorkflowTaskOrder, what));
        activities(run, &mut |what| report(Check::ActivityOrder, what));
        timers(run, record, &mut |what| report(Check::Timers, what));
        causes(run, &ops, &mut |what| report(Check::Causes, what));
        folded(run, &mut |what| report(Check::Fold, what));
    }
    for (check, audit) in AUDITS {
        let mut wrong = Vec::new();
        audit(record, histories, &mut wrong);
        found.extend(check.violations(wrong));
    }
    found
}

/// Adds the texts of one check's violations.
type Audit = fn(&Observations, &Histories, &mut Vec<String>);

/// The checks that span runs.
const AUDITS: &[(Check, Audit)] = &[
    (Check::Acknowledged, promises),
    (Check::ShownEvents, shown_events),
    (Check::Messages, messages::check),
    (Check::Linearizability, order::check),
    (Check::NodeRetries, repetitions::check),
    (Check::Schedules, schedules::check),
    (Check::Versions, versions::check),
    (Check::Tenants, |record, _, wrong| stranger::check(record, wrong)),
    (Check::OneOpenRun, one_open_run),
    (Check::RequestIds, |_, histories, wrong| once(histories, wrong)),
];

/// Each event that a node showed is in the final history.
fn shown_events(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    for run in histories.runs.values() {
        for event in run.events.iter().filter(|event| !record.is_as_seen(&run.id, event)) {
            wrong.push(format!("event {} of run {} is not what was shown", event.event_id, run.id));
        }
    }
    for (run, event) in record.seen.keys() {
        let is_there = histories
            .runs
            .get(run)
            .is_some_and(|r| r.events.last().is_some_and(|last| last.event_id >= *event));
        if !is_there && !is_deleted(record, histories, run) {
            wrong.push(format!("event {event} of run {run} was shown and is gone"));
        }
    }
}

/// True if the run may have been deleted.
fn is_deleted(record: &Observations, histories: &Histories, run: &str) -> bool {
    !histories.runs.contains_key(run)
        && record
            .known_runs
            .iter()
            .any(|(id, runs)| histories.deleted.contains(id) && runs.iter().any(|r| r == run))
}

/// The histories contain the effect of every acknowledged call.
fn promises(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    for op in &record.ops {
        let is_promised = !histories.deleted.contains(&op.request.workflow_id);
        for (at, reply) in op.acknowledged() {
            let promise = AcknowledgedCall { op, at, reply, histories };
            if is_promised && let Err(what) = (op.kind.check)(&promise) {
                let (name, kind, workflow_id) = (&op.name, op.kind.name, &op.request.workflow_id);
                wrong.push(format!("{name} ({kind} of {workflow_id}) was acknowledged: {what}"));
            }
        }
        for left in &op.left {
            if let Err(Error::AlreadyStarted { run_id, .. }) = &left.result
                && !histories.runs.contains_key(run_id)
                && is_promised
            {
                wrong.push(format!("{} was told of run {run_id}, which does not exist", op.name));
            }
            if let Err(Error::Internal(what) | Error::Damaged(what)) = &left.result {
                wrong.push(format!("{} got an internal error: {what}", op.name));
            }
        }
    }
}

/// Event IDs ascend from 1. A run has one start event, the first, and one closing event, the last.
fn shape(run: &Run, report: &mut dyn FnMut(String)) {
    for (event, expected) in run.events.iter().zip(1..) {
        if event.event_id != expected {
            report(format!("event {} stands where {expected} should", event.event_id));
        }
        let is_first = event.event_type() == EventType::WorkflowExecutionStarted;
        if is_first != (expected == 1) {
            report(format!("event {expected} is {:?}", event.event_type()));
        }
    }
    let closes: Vec<i64> = run
        .events
        .iter()
        .filter(|e| closing(e.event_type()).is_some())
        .map(|e| e.event_id)
        .collect();
    let last = run.events.last().map_or(0, |e| e.event_id);
    match closes[..] {
        [] => report("it is still open".into()),
        [close] if close == last => {}
        _ => report(format!("it closes at {closes:?}, and ends at {last}")),
    }
    let requested = run
        .events
        .iter()
        .filter(|e| e.event_type() == EventType::WorkflowExecutionCancelRequested)
        .count();
    if requested > 1 {
        report(format!("it was asked to cancel {requested} times"));
    }
}

/// Workflow tasks follow each other: scheduled, started, closed.
fn workflow_tasks(run: &Run, report: &mut dyn FnMut(String)) {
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
            report(format!("event {id}, {:?}, does not follow", event.event_type()));
        }
    }
}

/// Each activity is scheduled, may be started, and is closed at most once.
fn activities(run: &Run, report: &mut dyn FnMut(String)) {
    let mut open: BTreeMap<i64, Option<i64>> = BTreeMap::new();
    for event in &run.events {
        match &event.attributes {
            Some(Attributes::ActivityTaskScheduledEventAttributes(_)) => {
                open.insert(event.event_id, None);
            }
            Some(Attributes::ActivityTaskStartedEventAttributes(a)) => {
                match open.get_mut(&a.scheduled_event_id) {
                    Some(started @ None) => *started = Some(event.event_id),
                    _ => report(format!("event {} starts no activity", event.event_id)),
                }
            }
            _ => {}
        }
        if let Some((scheduled, started)) = closes_activity(event) {
            let expected = open.remove(&scheduled).map(Option::unwrap_or_default);
            if expected != Some(started) {
                report(format!(
                    "event {} closes activity {scheduled}, started by {started}; that is {expected:?}",
                    event.event_id
                ));
            }
        }
    }
}

/// Timers fire once and not early, by the times in the history and by the node's clock.
fn timers(run: &Run, record: &Observations, report: &mut dyn FnMut(String)) {
    let mut running: BTreeMap<i64, &HistoryEvent> = BTreeMap::new();
    for event in &run.events {
        match &event.attributes {
            Some(Attributes::TimerStartedEventAttributes(_)) => {
                running.insert(event.event_id, event);
            }
            Some(Attributes::TimerCanceledEventAttributes(a))
                if running.remove(&a.started_event_id).is_none() =>
            {
                report(format!("event {} cancels no timer", event.event_id));
            }
            Some(Attributes::TimerFiredEventAttributes(a)) => {
                let Some(begun) = running.remove(&a.started_event_id) else {
                    report(format!("event {} fires no timer", event.event_id));
                    continue;
                };
                let Some(Attributes::TimerStartedEventAttributes(b)) = &begun.attributes else {
                    continue;
                };
                let due = time(begun) + duration(b.start_to_fire_timeout.as_ref());
                if time(event) < due {
                    report(format!("timer {} fired at {:?}, due {due:?}", a.timer_id, time(event)));
                }
                let seen = record.seen.get(&(run.id.clone(), event.event_id));
                if let Some(seen) = seen.filter(|s| s.node_time + record.skew < due) {
                    let at = seen.node_time;
                    report(format!("timer {} was seen to fire at {at:?}, due {due:?}", a.timer_id));
                }
            }
            _ => {}
        }
    }
}

/// An event that a call causes names a call that was sent to this workflow.
fn causes(run: &Run, ops: &BTreeMap<&str, &CallRecord>, report: &mut dyn FnMut(String)) {
    for event in &run.events {
        let by = match &event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) if run.is_first() => {
                &a.identity
            }
            // `check_messages` checks what other executions caused.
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
            // `check_schedules` checks these.
            continue;
        }
        // A reset copies signals of other executions without their sender.
        let is_taken_over = run.copied_up_to > 0 && !by.starts_with("op");
        let is_caused = ops
            .get(by.as_str())
            .is_some_and(|op| op.first_sent.is_some() && op.request.workflow_id == run.workflow_id);
        if !is_caused && !is_taken_over {
            report(format!("event {} was caused by nobody ({by})", event.event_id));
        }
    }
}

/// Replaying the events gives the stored state.
fn folded(run: &Run, report: &mut dyn FnMut(String)) {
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
        report(format!("history folds to {folded:?}, and stored is {stored:?}"));
    }
}

/// A workflow ID has at most one open run at a time.
fn one_open_run(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    let ids: BTreeSet<&String> = histories.runs.values().map(|r| &r.workflow_id).collect();
    for id in ids {
        let mut runs: Vec<&Run> = histories.of(id).collect();
        // A run that replaces another starts at the moment when the other closes.
        runs.sort_by_key(|r| (r.started_at, r.closed_at));
        for pair in runs.windows(2) {
            if pair[0].closed_at.is_none_or(|closed| closed > pair[1].started_at + record.skew) {
                wrong.push(format!(
                    "workflow {id} had two open runs: {} from {:?} to {:?}, {} from {:?}",
                    pair[0].id,
                    pair[0].started_at,
                    pair[0].closed_at,
                    pair[1].id,
                    pair[1].started_at
                ));
            }
        }
    }
}

/// Requests are idempotent: one request ID has one effect.
fn once(histories: &Histories, wrong: &mut Vec<String>) {
    let mut starts: BTreeMap<&str, Vec<&Run>> = BTreeMap::new();
    let mut completions: BTreeSet<&str> = BTreeSet::new();
    for run in histories.runs.values() {
        if run.is_first() {
            starts.entry(&run.started_by).or_default().push(run);
        }
        // A reset copies the signals of all runs after its base. Several of them may have the same signal,
        // and each contributes it once.
        let is_known = |signal: &String| {
            let others = histories.of(&run.workflow_id).filter(|other| other.id != run.id);
            let times = |run: &Run| run.signals.iter().filter(|s| *s == signal).count();
            run.copied_up_to > 0 && times(run) <= others.map(times).sum()
        };
        let mut signals = BTreeSet::new();
        for signal in &run.signals {
            if !signals.insert(signal) && !is_known(signal) {
                wrong.push(format!("run {} has signal {signal} twice", run.id));
            }
        }
        for event in run.own_events() {
            if let Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) = &event.attributes
                && !completions.insert(&a.identity)
            {
                wrong.push(format!("{} completed two workflow tasks", a.identity));
            }
        }
    }
    for (name, mut runs) in starts {
        runs.sort_by_key(|r| (r.started_at, r.closed_at));
        for pair in runs.windows(2) {
            // Only the latest run's request ID is remembered, as in the Temporal server: another run in
            // between makes the server forget it. Signal-with-start is exempt.
            let is_forgotten = histories.deleted.contains(&pair[0].workflow_id)
                || pair[0].signals.iter().any(|s| s == name)
                || histories.of(&pair[0].workflow_id).any(|r| {
                    r.id != pair[0].id
                        && r.id != pair[1].id
                        && r.started_at >= pair[0].started_at
                        && r.started_at <= pair[1].started_at
                });
            if !is_forgotten {
                wrong.push(format!("{name} started runs {} and {}", pair[0].id, pair[1].id));
            }
        }
    }
}
