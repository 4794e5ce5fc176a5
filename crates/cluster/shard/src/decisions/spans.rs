//! Builds tracing spans for the runs that a change closes, and for their activities, timers, children and Nexus
//! operations.

use everspan_execution::{RetriedAttempt, State, Transition, state::Info};
use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    failure::Failure,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::{Time, failure};

use crate::{
    outcome::{Effect, Outcome},
    run::Run,
    run_spans::{RunSpan, RunTrace, SpanSampling, span_id},
    store::ShardStore,
};

/// The outcome of a step that was still pending when its run closed.
const UNFINISHED: &str = "unfinished";
/// Most such steps of a run that get a span.
const UNFINISHED_MAX: usize = 200;

/// For an event that ends an activity, timer, child or Nexus operation: the ID of the event that began it, the ID of
/// its last attempt's start (or 0), and the outcome.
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

/// The failure in an event that ends a step or a run.
fn failure_of(event: &HistoryEvent) -> Option<&Failure> {
    use Attributes as A;
    match event.attributes.as_ref()? {
        A::ActivityTaskFailedEventAttributes(a) => a.failure.as_ref(),
        A::ActivityTaskTimedOutEventAttributes(a) => a.failure.as_ref(),
        A::ChildWorkflowExecutionFailedEventAttributes(a) => a.failure.as_ref(),
        A::NexusOperationFailedEventAttributes(a) => a.failure.as_ref(),
        A::NexusOperationTimedOutEventAttributes(a) => a.failure.as_ref(),
        A::WorkflowExecutionFailedEventAttributes(a) => a.failure.as_ref(),
        _ => None,
    }
}

/// Adds OpenTelemetry's attribute for the class of an error. An error without a type is classed by its outcome.
fn add_error_type(span: &mut RunSpan, error_type: Option<String>, outcome: &str) {
    if span.is_error {
        let error_type = error_type.filter(|name| !name.is_empty());
        span.texts.push(("error.type", error_type.unwrap_or_else(|| outcome.to_owned())));
    }
}

/// Adds the summary that the workflow's code gave a step or run, unless it is encoded. `first` is its first event.
fn add_summary(span: &mut RunSpan, first: &HistoryEvent) {
    let payload = first.user_metadata.as_ref().and_then(|metadata| metadata.summary.as_ref());
    let is_json = |encoding: &bytes::Bytes| encoding == "json/plain";
    let plain = payload.filter(|payload| payload.metadata.get("encoding").is_some_and(is_json));
    let summary = plain.and_then(|payload| serde_json::from_slice::<String>(&payload.data).ok());
    span.texts.extend(summary.map(|summary| ("everspan.summary", summary)));
}

fn time_of(event: &HistoryEvent) -> Time {
    event.event_time.as_ref().map_or(Time::ZERO, Time::from_proto)
}

/// Builds the tracing spans for one change of a run.
struct SpanMaker<'a> {
    info: &'a Info,
    trace: RunTrace,
    store: &'a ShardStore,
    out: &'a Outcome,
}

impl SpanMaker<'_> {
    /// Builds a span whose parent is the run's span.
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
            link: None,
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

    fn event(&self, id: i64) -> Option<HistoryEvent> {
        self.store.event_with(&self.out.batch, self.info.run_id, id).ok()
    }

    /// The span of the run, which `last` closes.
    fn of_run(&self, last: Option<&HistoryEvent>) -> RunSpan {
        let info = self.info;
        let status = Status::try_from(info.status).unwrap_or_default().as_str_name();
        let outcome = status.trim_start_matches("WORKFLOW_EXECUTION_STATUS_").to_lowercase();
        let times = (info.start_time, info.close_time.unwrap_or(info.start_time));
        let name = format!("workflow {}", info.workflow_type);
        let mut span = self.span(name, span_id(info.run_id, 0, 0), times, &outcome);
        add_error_type(&mut span, last.and_then(failure_of).map(failure::error_type), &outcome);
        self.event(1).inspect(|first| add_summary(&mut span, first));
        span.texts.push(("everspan.first_run_id", info.first_run_id.to_string()));
        RunSpan { parent_id: self.trace.parent_id, link: self.trace.previous_run(info), ..span }
    }

    fn of_retried(&self, attempt: &RetriedAttempt) -> RunSpan {
        let error = &attempt.error;
        // An operator's reset repeats the numbers of attempts.
        let nanos = i64::try_from(error.time.since(Time::ZERO).as_nanos()).unwrap_or(1);
        let id = span_id(self.info.run_id, attempt.scheduled_event_id, nanos);
        let name = format!("activity {}", attempt.activity_type);
        let outcome = if attempt.is_timeout { "timed_out" } else { "failed" };
        let mut span = self.span(name, id, (attempt.scheduled_time, error.time), outcome);
        add_error_type(&mut span, Some(attempt.error_type.clone()), outcome);
        self.event(attempt.scheduled_event_id).inspect(|first| add_summary(&mut span, first));
        span.texts.push(("everspan.task_queue", attempt.task_queue.clone()));
        if let Some(started) = attempt.started_time {
            add_attempt(&mut span, error.attempt, started, &error.worker);
        }
        span
    }

    /// The span of the activity, timer, child or Nexus operation that `end` ends. None for other events, or if its
    /// first event cannot be read.
    fn of_step(&self, end: &HistoryEvent) -> Option<RunSpan> {
        let (first, started, outcome) = step_end(end)?;
        let mut span = self.of_step_until(first, time_of(end), outcome)?;
        add_error_type(&mut span, failure_of(end).map(failure::error_type), outcome);
        if let Some(event) = (started > 0).then(|| self.event(started)).flatten()
            && let Some(Attributes::ActivityTaskStartedEventAttributes(a)) = &event.attributes
        {
            add_attempt(&mut span, a.attempt, time_of(&event), &a.identity);
        }
        Some(span)
    }

    /// The spans of the steps that are still pending when their run closes. One of them is often the reason.
    fn of_unfinished(&self, state: &State) -> Vec<RunSpan> {
        let end = self.info.close_time.unwrap_or(self.info.start_time);
        let steps = state.activities.values().map(|activity| activity.scheduled_event_id);
        let steps = steps
            .chain(state.children.values().map(|child| child.initiated_event_id))
            .chain(state.nexus.iter().map(|(id, _)| *id))
            .chain(state.timers.values().map(|timer| timer.started_event_id));
        let span = |first: i64| {
            let mut span = self.of_step_until(first, end, UNFINISHED)?;
            if let Some(activity) = state.activities.get(&first)
                && let Some(started) = &activity.started
            {
                add_attempt(&mut span, activity.attempt, started.time, &started.identity);
            }
            Some(span)
        };
        steps.take(UNFINISHED_MAX).filter_map(span).collect()
    }

    /// The span of the step that event `first` began. That of an activity covers only its last attempt.
    fn of_step_until(&self, first: i64, end: Time, outcome: &str) -> Option<RunSpan> {
        let (run, begin) = (self.info.run_id, self.event(first)?);
        let mut span =
            self.span(String::new(), span_id(run, first, 0), (time_of(&begin), end), outcome);
        add_summary(&mut span, &begin);
        match begin.attributes? {
            Attributes::ActivityTaskScheduledEventAttributes(a) => {
                span.name = format!("activity {}", a.activity_type?.name);
                span.texts.extend(a.task_queue.map(|queue| ("everspan.task_queue", queue.name)));
                let errors = self.store.activity_errors(run, first).ok().flatten();
                if let Some(previous) = errors.as_ref().and_then(|errors| errors.kept.last()) {
                    span.start = previous.retry_time.min(span.end);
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
    /// Adds to `out` a tracing span for each activity attempt, timer, child, Nexus operation and run that a transition
    /// ends. The transition's events must be in `out` already.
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
        let mut spans: Vec<_> = retried.chain(steps).collect();
        if t.closed {
            spans.extend(maker.of_unfinished(&self.state));
            spans.push(maker.of_run(t.events.last()));
        }
        out.effects.extend(spans.into_iter().map(|span| Effect::Span(Box::new(span))));
    }
}
