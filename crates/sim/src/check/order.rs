//! Checks the order of calls and events. Each workflow ID behaves as if its calls had come one after the
//! other. Events that were shown stay visible. Lists contain every run that was acknowledged before.

use std::collections::{BTreeMap, BTreeSet};

use everspan_proto::{
    enums::{EventType, WorkflowExecutionStatus as Status},
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_shard::call::{Call, Reply};
use everspan_types::{Error, Time};

use super::linear::{TimedCall, contradiction};
use crate::{
    histories::{Histories, Run},
    payload,
    record::{CallRecord, Observations, SentReply},
};

/// Adds all violations to `wrong`.
pub(crate) fn check(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    let ids: BTreeSet<&String> = histories.runs.values().map(|r| &r.workflow_id).collect();
    // If the nodes' clocks differ, the order of an ID's runs is unknown.
    for id in ids.into_iter().filter(|id| record.skew.is_zero() && !histories.deleted.contains(*id))
    {
        let order = RunOrder::new(histories, id);
        let ops = record.ops.iter().filter(|op| op.request.workflow_id == *id);
        let calls = ops.flat_map(|op| calls(op, &order)).collect();
        report(id, contradiction(calls), wrong);
    }
    for run in histories.runs.values() {
        report(&run.id, contradiction(sights(record, run)), wrong);
    }
    lists(record, histories, wrong);
}

fn report(of: &str, found: Option<(TimedCall, TimedCall)>, wrong: &mut Vec<String>) {
    if let Some((first, second)) = found {
        wrong.push(format!(
            "{of}: {} was answered at {:?}, and {}, asked at {:?}, was answered as if before that",
            first.name, first.answered, second.name, second.requested_at
        ));
    }
}

/// The runs of a workflow ID in order. Their events are numbered consecutively, across all runs.
struct RunOrder<'a> {
    runs: Vec<PlacedRun<'a>>,
}

struct PlacedRun<'a> {
    run: &'a Run,
    /// Position of the event before the run's first.
    base: u64,
    start: u64,
    /// `u64::MAX` while the run is open.
    close: u64,
    /// Start of the next run.
    next: u64,
    /// True if no run was open between this one and the next.
    has_gap: bool,
}

impl<'a> RunOrder<'a> {
    fn new(histories: &'a Histories, id: &str) -> Self {
        let mut runs: Vec<&Run> = histories.of(id).collect();
        runs.sort_by_key(|r| (r.started_at, r.closed_at));
        let mut base = 1;
        let mut placed: Vec<PlacedRun<'a>> = Vec::new();
        for run in runs {
            let start = base + place_of_id(run.copied_up_to + 1);
            let last = base + place_of_id(run.events.last().map_or(0, |e| e.event_id));
            let close = if run.closed_at.is_some() { last } else { u64::MAX };
            if let Some(before) = placed.last_mut() {
                before.next = start;
                // A run that replaces another starts at the moment when the other closes.
                before.has_gap = before.run.closed_at.is_some_and(|at| at < run.started_at);
            }
            placed.push(PlacedRun { run, base, start, close, next: u64::MAX, has_gap: true });
            base = last + 1;
        }
        Self { runs: placed }
    }

    fn get(&self, run_id: &str) -> Option<&PlacedRun<'a>> {
        self.runs.iter().find(|placed| placed.run.id == run_id)
    }

    /// Positions of the events for which `is_it` is true. There may be several: a duplicated call can reach
    /// two runs.
    fn events(&self, is_it: impl Fn(&HistoryEvent) -> bool) -> Vec<(u64, u64)> {
        let places = self.runs.iter().flat_map(|placed| {
            let events = placed.run.own_events().filter(|e| is_it(e));
            events.map(|e| placed.base + place_of_id(e.event_id))
        });
        places.map(|place| (place, place + 1)).collect()
    }

    /// Ranges in which no run is open.
    fn gaps(&self) -> Vec<(u64, u64)> {
        let first = (0, self.runs.first().map_or(u64::MAX, |placed| placed.start));
        let gaps = self.runs.iter().filter(|placed| placed.has_gap && placed.close < placed.next);
        std::iter::once(first).chain(gaps.map(|placed| (placed.close, placed.next))).collect()
    }
}

fn place_of_id(event_id: i64) -> u64 {
    u64::try_from(event_id).unwrap_or(0)
}

/// The answers to a call, each with the positions at which it is true.
fn calls<'a>(op: &'a CallRecord, order: &'a RunOrder<'a>) -> impl Iterator<Item = TimedCall> + 'a {
    let mut is_written = false;
    op.left.iter().filter_map(move |left| {
        let (places, is_write) =
            places(op, left, order).filter(|(places, _)| !places.is_empty())?;
        // A write that is answered twice happened once: the first answer counts.
        if is_write && std::mem::replace(&mut is_written, true) {
            return None;
        }
        let requested_at =
            if is_write { op.sent.first() } else { op.sent.get(left.attempt as usize - 1) };
        let name = format!("{} ({})", op.name, op.kind.name);
        Some(TimedCall { name, requested_at: *requested_at?, answered: left.sent, places })
    })
}

fn places(
    op: &CallRecord,
    left: &SentReply,
    order: &RunOrder<'_>,
) -> Option<(Vec<(u64, u64)>, bool)> {
    let write = |places| Some((places, true));
    let read = |places| Some((places, false));
    match (&op.request.call, &left.result) {
        // Several workers may have got the Nexus request and start the workflow under one ID.
        (Call::StartWorkflowExecution(r), _) if !r.completion_callbacks.is_empty() => None,
        (Call::StartWorkflowExecution(_), Ok(reply)) => {
            let Reply::StartWorkflowExecution(r) = &**reply else { return None };
            let placed = order.get(&r.run_id)?;
            if placed.run.started_by == op.name {
                return write(vec![(placed.start, placed.start + 1)]);
            }
            read(vec![(placed.start, placed.close)])
        }
        (Call::StartWorkflowExecution(_), Err(Error::AlreadyStarted { run_id, .. })) => {
            let placed = order.get(run_id)?;
            read(vec![(placed.start, placed.next)])
        }
        (Call::SignalWorkflowExecution(_) | Call::SignalWithStartWorkflowExecution(_), Ok(_)) => {
            write(order.events(|event| match &event.attributes {
                Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) => {
                    payload::read(a.input.as_ref()) == op.name
                }
                _ => false,
            }))
        }
        (Call::TerminateWorkflowExecution(_), Ok(_)) => {
            write(order.events(|event| match &event.attributes {
                Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a)) => {
                    a.reason == op.name
                }
                _ => false,
            }))
        }
        (Call::SignalWorkflowExecution(r), Err(Error::NotFound(_)))
            if r.workflow_execution.as_ref().is_some_and(|e| e.run_id.is_empty()) =>
        {
            read(order.gaps())
        }
        (Call::TerminateWorkflowExecution(r), Err(Error::NotFound(_)))
            if r.workflow_execution.as_ref().is_some_and(|e| e.run_id.is_empty()) =>
        {
            read(order.gaps())
        }
        (Call::RequestCancelWorkflowExecution(r), Ok(_)) => {
            // Success means that a cancel was requested, by this call or before, or that the run is closed.
            let named = r.workflow_execution.as_ref().map_or("", |e| e.run_id.as_str());
            let runs = order.runs.iter().filter(|p| named.is_empty() || p.run.id == named);
            read(runs.filter_map(|placed| requested_or_closed(placed, !named.is_empty())).collect())
        }
        (Call::DescribeWorkflowExecution(r), Ok(reply)) => {
            let Reply::DescribeWorkflowExecution(reply) = &**reply else { return None };
            let info = reply.workflow_execution_info.as_ref()?;
            let placed = order.get(&info.execution.as_ref()?.run_id)?;
            let is_named = r.execution.as_ref().is_some_and(|e| !e.run_id.is_empty());
            let end = if is_named { u64::MAX } else { placed.next };
            read(vec![if is_open(info.status) {
                (placed.start, placed.close)
            } else {
                (placed.close, end)
            }])
        }
        _ => None,
    }
}

/// The range in which a run's cancel was requested already, or the run is closed.
fn requested_or_closed(placed: &PlacedRun<'_>, is_named: bool) -> Option<(u64, u64)> {
    let is_request =
        |e: &&HistoryEvent| e.event_type() == EventType::WorkflowExecutionCancelRequested;
    let requested_at = placed.run.events.iter().find(is_request);
    let requested_at = requested_at.map(|event| placed.base + place_of_id(event.event_id));
    let from = requested_at.unwrap_or(placed.close);
    let to = if is_named { u64::MAX } else { placed.next };
    (from < to).then_some((from, to))
}

fn is_open(status: i32) -> bool {
    [Status::Running as i32, Status::Paused as i32].contains(&status)
}

/// What was seen of a run's history, as calls. Once an event was shown, the history is at least that long.
fn sights(record: &Observations, run: &Run) -> Vec<TimedCall> {
    let events = record.seen.range((run.id.clone(), 0)..=(run.id.clone(), i64::MAX));
    let shown = events.map(|((_, event), seen)| TimedCall {
        name: format!("event {event}"),
        requested_at: seen.first,
        answered: seen.first,
        places: vec![(place_of_id(*event), u64::MAX)],
    });
    let described = record.ops.iter().filter(|op| op.request.workflow_id == run.workflow_id);
    let described = described.flat_map(|op| {
        op.left.iter().filter_map(|left| {
            let Ok(reply) = &left.result else { return None };
            let Reply::DescribeWorkflowExecution(reply) = &**reply else { return None };
            let info = reply.workflow_execution_info.as_ref()?;
            let length = place_of_id(info.history_length);
            (info.execution.as_ref()?.run_id == run.id).then(|| TimedCall {
                name: format!("{}, which has {length} events,", op.name),
                requested_at: op.sent.get(left.attempt as usize - 1).copied().unwrap_or(Time::ZERO),
                answered: left.sent,
                places: vec![(length, length + 1)],
            })
        })
    });
    shown.chain(described).collect()
}

/// A list contains each run that a client knew before it asked. Runs that were known to be closed are
/// listed as closed.
fn lists(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    let mut known: BTreeMap<&str, (Time, Time)> = BTreeMap::new();
    for ((run, event), seen) in &record.seen {
        let Some(found) = histories.runs.get(run) else { continue };
        if histories.deleted.contains(&found.workflow_id) {
            continue;
        }
        let (there, closed) = known.entry(run).or_insert((Time::MAX, Time::MAX));
        *there = (*there).min(seen.first);
        let is_last = found.events.last().is_some_and(|e| e.event_id == *event);
        if is_last && found.closed_at.is_some() {
            *closed = (*closed).min(seen.first);
        }
    }
    for op in &record.ops {
        for left in &op.left {
            let Ok(reply) = &left.result else { continue };
            if let Reply::StartWorkflowExecution(r) = &**reply
                && !histories.deleted.contains(&op.request.workflow_id)
            {
                let (there, _) = known.entry(&r.run_id).or_insert((Time::MAX, Time::MAX));
                *there = (*there).min(left.sent);
            }
        }
    }
    for list in &record.lists {
        for (run, (there, closed)) in &known {
            let status = list.runs.get(*run);
            if *there < list.requested_at && status.is_none() {
                wrong.push(format!(
                    "run {run} was known at {there:?}, and a list of {:?} lacks it",
                    list.requested_at
                ));
            }
            if *closed < list.requested_at && status.is_some_and(|status| is_open(*status)) {
                wrong.push(format!(
                    "run {run} was closed at {closed:?}, and is open in a list of {:?}",
                    list.requested_at
                ));
            }
        }
    }
}
