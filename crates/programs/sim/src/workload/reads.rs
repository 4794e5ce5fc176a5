//! Checks the replies to reads. Each shows a state that its run had between the request and the reply.

use everspan_execution::State;
use everspan_proto::{
    enums::{EventType, HistoryEventFilterType},
    history::HistoryEvent,
};
use everspan_shard::call::{Call, Reply};

use crate::{
    histories::Run,
    payload,
    record::{
        calls::{AcknowledgedCall, CheckResult, ensure},
        own_events,
    },
};

/// A query gets its own answer, from a worker that has seen all earlier signals. Only a paused run rejects it.
pub(super) fn check_query(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Reply::QueryWorkflow(r) = p.reply else { return Err("another reply".into()) };
    if r.query_rejected.is_some() {
        return p.must_have_state("was paused", |_, state| state.is_paused());
    }
    let answer = payload::read(r.query_result.as_ref());
    let [name, run_id, seen] = answer.split(' ').collect::<Vec<_>>()[..] else {
        return Err(format!("got the answer {answer:?}"));
    };
    ensure(name == p.op.name, "got the answer to another query")?;
    let seen = seen.parse().unwrap_or(0);
    p.must_have_state(&format!("had only the signals of {answer}"), |run, state| {
        let is_signal = |e: &HistoryEvent| e.event_type() == EventType::WorkflowExecutionSignaled;
        // A workflow never handles the signals after its last task.
        let has_ended =
            run.closed.at <= p.span.until && seen >= run.state.info.previous_started_event_id;
        run.id == run_id && (has_ended || !run.events_of(state).skip(seen as usize).any(is_signal))
    })
}

pub(super) fn check_describe(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Reply::DescribeWorkflowExecution(r) = p.reply else { return Err("another reply".into()) };
    let Some(info) = &r.workflow_execution_info else { return Err("nothing described".into()) };
    p.must_have_state("was as described", |run, state| {
        info.execution.as_ref().is_some_and(|execution| execution.run_id == run.id)
            && info.status == state.info.status
            && info.history_length == state.info.next_event_id - 1
    })
}

pub(super) fn history_read(p: &AcknowledgedCall<'_>) -> CheckResult {
    let (Call::GetWorkflowExecutionHistory(request), Reply::GetWorkflowExecutionHistory(r)) =
        (&p.op.request.call, p.reply)
    else {
        return Err("another reply".into());
    };
    let shown = &r.history.as_ref().ok_or("no history")?.events;
    if request.history_event_filter_type() == HistoryEventFilterType::CloseEvent {
        return p
            .must_have_state("had that end", |run, state| has_end(p, run, state, shown.last()));
    }
    p.must_have_state("had that history", |run, state| {
        let stored = run.events_before(state.info.next_event_id);
        match shown.strip_prefix(stored) {
            // The events of a transient or speculative task.
            Some(rest) => own_events(rest) == rest.len(),
            None => stored.starts_with(shown) && !r.next_page_token.is_empty(),
        }
    })
}

fn has_end(p: &AcknowledgedCall<'_>, run: &Run, state: &State, end: Option<&HistoryEvent>) -> bool {
    match end {
        None => state.is_running(),
        Some(_) if p.span.until < run.closed.at => false,
        Some(end) if run.is_closed_by_deletion() => {
            end.event_type() == EventType::WorkflowExecutionTerminated
        }
        Some(_) => run.events.last() == end,
    }
}

pub(super) fn reverse_read(p: &AcknowledgedCall<'_>) -> CheckResult {
    let Reply::GetWorkflowExecutionHistoryReverse(r) = p.reply else {
        return Err("another reply".into());
    };
    let shown = &r.history.as_ref().ok_or("no history")?.events;
    let length = if r.next_page_token.is_empty() { usize::MAX } else { shown.len() };
    p.must_have_state("had that history", |run, state| {
        run.events_before(state.info.next_event_id).iter().rev().take(length).eq(shown)
    })
}
