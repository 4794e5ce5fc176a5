//! The spans of a run's trace: one for the run, and one for each activity attempt, timer, child and Nexus operation.
//!
//! Each is made when its subject ends, from what the shard has anyway. IDs derive from the run's ID, so every leader
//! computes the same ones, and nothing is stored.

use std::collections::HashMap;

use everspan_execution::{RetriedAttempt, Transition, gate::fingerprint, state::Info};
use everspan_proto::{
    common::Payload,
    enums::WorkflowExecutionStatus as Status,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::{RunId, Time};
use uuid::Uuid;

use crate::{
    outcome::{Effect, Outcome},
    run::Run,
    store::ShardStore,
};

/// Which runs are traced, unless their start has a trace context.
#[derive(Clone, Copy, Debug)]
pub struct SpanSampling {
    /// One in so many top-level runs, with their children. 0: none.
    pub one_in: u32,
}

/// A span that has ended. It contains no payloads and no error messages.
#[derive(Clone, Debug, PartialEq)]
pub struct RunSpan {
    pub trace_id: u128,
    pub span_id: u64,
    /// 0 for the root of a trace.
    pub parent_id: u64,
    pub name: String,
    pub start: Time,
    pub end: Time,
    pub is_error: bool,
    pub texts: Vec<(&'static str, String)>,
    pub numbers: Vec<(&'static str, i64)>,
}

/// The place of a run's own span.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct RunTrace {
    trace_id: u128,
    parent_id: u64,
}

impl RunTrace {
    /// None if the run is not sampled.
    fn of(info: &Info, header: &HashMap<String, Payload>, sampling: SpanSampling) -> Option<Self> {
        if let Some((trace, is_sampled)) =
            traceparent(header).as_deref().and_then(parse_traceparent)
        {
            return is_sampled.then_some(trace);
        }
        let root = info.root.as_ref().and_then(|root| Uuid::parse_str(&root.run_id).ok());
        let root = root.unwrap_or(info.run_id.0);
        let is_sampled =
            fingerprint(root.as_bytes()).checked_rem(sampling.one_in.into()) == Some(0);
        let parent =
            info.parent.as_ref().map(|parent| span_id(parent.run_id, parent.initiated_event_id, 0));
        is_sampled.then_some(Self { trace_id: root.as_u128(), parent_id: parent.unwrap_or(0) })
    }
}

/// The SDKs' tracing interceptors put a JSON object under `_tracer-data`. Others write a JSON string.
fn traceparent(header: &HashMap<String, Payload>) -> Option<String> {
    let payload = header.get("_tracer-data").or_else(|| header.get("traceparent"))?;
    let value: serde_json::Value = serde_json::from_slice(&payload.data).ok()?;
    Some(value.get("traceparent").unwrap_or(&value).as_str()?.to_owned())
}

/// The caller's span, and whether it is sampled.
fn parse_traceparent(text: &str) -> Option<(RunTrace, bool)> {
    let mut parts = text.split('-').skip(1);
    let mut next = |digits: usize| {
        u128::from_str_radix(parts.next().filter(|part| part.len() == digits)?, 16).ok()
    };
    let (trace_id, parent_id, flags) = (next(32)?, u64::try_from(next(16)?).ok()?, next(2)?);
    (trace_id != 0 && parent_id != 0).then_some((RunTrace { trace_id, parent_id }, flags & 1 == 1))
}

/// `event_id` is the one that began the step, or 0 for the run.
fn span_id(run: RunId, event_id: i64, discriminator: i64) -> u64 {
    let parts = [&run.0.as_bytes()[..], &event_id.to_be_bytes(), &discriminator.to_be_bytes()];
    fingerprint(&parts.concat()).max(1)
}

/// For an event that ends a step: the event that began it, the one that started its last attempt, and the outcome.
fn step_end(event: &HistoryEvent) -> Option<(i64, i64, &'static str)> {
    use Attributes as A;
    Some(match event.attributes.as_ref()? {
        A::ActivityTaskCompletedEventAttributes(a) => {
            (a.scheduled_event_id, a.started_event_id, "completed")
        }
        A::ActivityTaskFailedEventAttributes(a) => {
            (a.scheduled_event_id, a.started_event_id, "failed")
        }
        A::ActivityTaskTimedOutEventAttributes(a) => {
            (a.scheduled_event_id, a.started_event_id, "timed_out")
        }
        A::ActivityTaskCanceledEventAttributes(a) => {
            (a.scheduled_event_id, a.started_event_id, "canceled")
        }
        A::TimerFiredEventAttributes(a) => (a.started_event_id, 0, "completed"),
        A::TimerCanceledEventAttributes(a) => (a.started_event_id, 0, "canceled"),
        A::StartChildWorkflowExecutionFailedEventAttributes(a) => {
            (a.initiated_event_id, 0, "failed")
        }
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => {
            (a.initiated_event_id, 0, "completed")
        }
        A::ChildWorkflowExecutionFailedEventAttributes(a) => (a.initiated_event_id, 0, "failed"),
        A::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
            (a.initiated_event_id, 0, "timed_out")
        }
        A::ChildWorkflowExecutionCanceledEventAttributes(a) => {
            (a.initiated_event_id, 0, "canceled")
        }
        A::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
            (a.initiated_event_id, 0, "terminated")
        }
        A::NexusOperationCompletedEventAttributes(a) => (a.scheduled_event_id, 0, "completed"),
        A::NexusOperationFailedEventAttributes(a) => (a.scheduled_event_id, 0, "failed"),
        A::NexusOperationTimedOutEventAttributes(a) => (a.scheduled_event_id, 0, "timed_out"),
        A::NexusOperationCanceledEventAttributes(a) => (a.scheduled_event_id, 0, "canceled"),
        _ => return None,
    })
}

fn time_of(event: &HistoryEvent) -> Time {
    event.event_time.as_ref().map_or(Time::ZERO, Time::from_proto)
}

/// Makes the spans of one change.
struct SpanMaker<'a> {
    info: &'a Info,
    trace: RunTrace,
    store: &'a ShardStore,
    out: &'a Outcome,
}

impl SpanMaker<'_> {
    /// A child of the run's span.
    fn span(
        &self,
        name: String,
        span_id: u64,
        (start, end): (Time, Time),
        outcome: &str,
    ) -> RunSpan {
        let info = self.info;
        RunSpan {
            trace_id: self.trace.trace_id,
            span_id,
            parent_id: self::span_id(info.run_id, 0, 0),
            name,
            start,
            end: end.max(start),
            is_error: matches!(outcome, "failed" | "timed_out" | "terminated"),
            texts: vec![
                ("everspan.namespace", info.namespace_name.clone()),
                ("everspan.workflow_id", info.workflow_id.clone()),
                ("everspan.run_id", info.run_id.to_string()),
                ("everspan.outcome", outcome.to_owned()),
            ],
            numbers: Vec::new(),
        }
    }

    fn of_run(&self) -> RunSpan {
        let info = self.info;
        let status = Status::try_from(info.status).unwrap_or_default().as_str_name();
        let outcome = status.trim_start_matches("WORKFLOW_EXECUTION_STATUS_").to_lowercase();
        let times = (info.start_time, info.close_time.unwrap_or(info.start_time));
        let name = format!("workflow {}", info.workflow_type);
        let span = self.span(name, span_id(info.run_id, 0, 0), times, &outcome);
        RunSpan { parent_id: self.trace.parent_id, ..span }
    }

    fn of_retried(&self, attempt: &RetriedAttempt) -> RunSpan {
        let error = &attempt.error;
        // An operator's reset repeats the numbers of attempts.
        let nanos = i64::try_from(error.time.since(Time::ZERO).as_nanos()).unwrap_or(1);
        let id = span_id(self.info.run_id, attempt.scheduled_event_id, nanos);
        let name = format!("activity {}", attempt.activity_type);
        let mut span = self.span(name, id, (attempt.scheduled_time, error.time), "failed");
        span.texts.push(("everspan.task_queue", attempt.task_queue.clone()));
        if let Some(started) = attempt.started_time {
            add_attempt(&mut span, error.attempt, started, &error.worker);
        }
        span
    }

    /// None if the event ends no step, or if that step cannot be read.
    fn of_step(&self, end: &HistoryEvent) -> Option<RunSpan> {
        let (first, started, outcome) = step_end(end)?;
        let run = self.info.run_id;
        let read = |id| self.store.event_with(&self.out.batch, run, id).ok();
        let begin = read(first)?;
        let times = (time_of(&begin), time_of(end));
        let mut span = self.span(String::new(), span_id(run, first, 0), times, outcome);
        match begin.attributes? {
            Attributes::ActivityTaskScheduledEventAttributes(a) => {
                span.name = format!("activity {}", a.activity_type?.name);
                span.texts.extend(a.task_queue.map(|queue| ("everspan.task_queue", queue.name)));
                let errors = self.store.activity_errors(run, first).ok().flatten();
                if let Some(previous) = errors.as_ref().and_then(|errors| errors.kept.last()) {
                    span.start = previous.retry_time.min(span.end);
                }
                if let Some(event) = (started > 0).then(|| read(started)).flatten()
                    && let Some(Attributes::ActivityTaskStartedEventAttributes(a)) =
                        &event.attributes
                {
                    add_attempt(&mut span, a.attempt, time_of(&event), &a.identity);
                }
            }
            Attributes::TimerStartedEventAttributes(_) => span.name = "timer".into(),
            Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
                span.name = format!("child {}", a.workflow_type?.name);
                span.texts.push(("everspan.child_workflow_id", a.workflow_id));
            }
            Attributes::NexusOperationScheduledEventAttributes(a) => {
                span.name = format!("nexus {}.{}", a.service, a.operation);
            }
            _ => return None,
        }
        Some(span)
    }
}

fn add_attempt(span: &mut RunSpan, attempt: i32, started: Time, worker: &str) {
    let queued = i64::try_from(started.since(span.start).as_millis()).unwrap_or(i64::MAX);
    span.numbers.extend([("everspan.attempt", attempt.into()), ("everspan.queue_time_ms", queued)]);
    span.texts.push(("everspan.worker", worker.to_owned()));
}

impl Run {
    /// Adds the spans that a change ends. Its events must be in `out` already.
    pub(crate) fn record_spans(
        &mut self,
        store: &ShardStore,
        sampling: SpanSampling,
        t: &Transition,
        out: &mut Outcome,
    ) {
        let ends_something = t.closed
            || !t.retried_attempts.is_empty()
            || t.events.iter().any(|e| step_end(e).is_some());
        if !ends_something || self.state.is_standalone() || self.state.schedule.is_some() {
            return;
        }
        let info = &self.state.info;
        let trace = *self.trace.get_or_insert_with(|| {
            let Attributes::WorkflowExecutionStartedEventAttributes(started) =
                store.event_with(&out.batch, info.run_id, 1).ok()?.attributes?
            else {
                return None;
            };
            RunTrace::of(info, &started.header.unwrap_or_default().fields, sampling)
        });
        let Some(trace) = trace else { return };
        let maker = SpanMaker { info, trace, store, out };
        let retried = t.retried_attempts.iter().map(|attempt| maker.of_retried(attempt));
        let steps = t.events.iter().filter_map(|event| maker.of_step(event));
        let spans: Vec<_> = retried.chain(steps).chain(t.closed.then(|| maker.of_run())).collect();
        out.effects.extend(spans.into_iter().map(|span| Effect::Span(Box::new(span))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_traceparent_is_joined() {
        let (trace, span) = (format!("{:032x}", 7), format!("{:016x}", 9));
        let caller = RunTrace { trace_id: 7, parent_id: 9 };
        assert_eq!(parse_traceparent(&format!("00-{trace}-{span}-01")), Some((caller, true)));
        assert_eq!(parse_traceparent(&format!("00-{trace}-{span}-02")), Some((caller, false)));
        let zero = "0".repeat(32);
        for text in [String::new(), format!("00-{zero}-{span}-01"), format!("00-{trace}-9-01")] {
            assert_eq!(parse_traceparent(&text), None, "{text}");
        }
    }
}
