//! Human-readable descriptions of history events.

use everspan_history::{RunSteps, is_about_tasks};
use everspan_proto::{
    common::{Payload, RetryPolicy},
    enums::WorkflowTaskFailedCause,
    failure::Failure,
    history::{HistoryEvent, history_event::Attributes},
    update::outcome,
};

use super::{
    failure,
    step_labels::{summary, timer_name, type_or_name},
};
use crate::pieces::{
    payload::{self, list},
    text, time,
};

/// The description of a history event. It borrows the event's payloads and failure.
#[derive(Debug, Default)]
pub(crate) struct EventText<'e> {
    /// The event's title, such as "Activity scheduled".
    pub(crate) what: &'static str,
    /// The event's subject: an activity's or a child's type, or a timer's or a signal's name.
    pub(crate) name: String,
    /// Additional text shown beside the name, such as who caused the event.
    pub(crate) extra: String,
    pub(crate) data: &'e [Payload],
    pub(crate) failure: Option<&'e Failure>,
    /// Settings such as timeouts, shown when the event is expanded.
    pub(crate) facts: Vec<String>,
}

impl<'e> EventText<'e> {
    fn new(what: &'static str, name: impl Into<String>) -> Self {
        Self { what, name: name.into(), ..Self::default() }
    }

    fn extra(self, extra: impl Into<String>) -> Self {
        Self { extra: extra.into(), ..self }
    }

    fn data(self, data: &'e [Payload]) -> Self {
        Self { data, ..self }
    }

    fn failure(self, failure: Option<&'e Failure>) -> Self {
        Self { failure, ..self }
    }

    fn facts(mut self, facts: impl IntoIterator<Item = Option<String>>) -> Self {
        self.facts.extend(facts.into_iter().flatten());
        self
    }

    /// Summarizes the event on one line: its failure if it has one, and otherwise its payloads.
    pub(crate) fn brief(&self) -> String {
        self.failure.map_or_else(|| payload::brief(self.data), failure::headline)
    }

    /// The full text of the event's payloads and failure.
    pub(crate) fn whole(&self) -> String {
        let data = (!self.data.is_empty()).then(|| payload::whole(self.data));
        let parts = data.into_iter().chain(self.failure.map(failure::whole));
        parts.collect::<Vec<_>>().join("\n\n")
    }
}

const BY: &str = "by ";

fn by(identity: &str) -> String {
    if identity.is_empty() { String::new() } else { format!("{BY}{identity}") }
}

/// Formats an authenticated caller's name and kind, such as "alice (token)".
pub(crate) fn principal(kind: &str, name: &str) -> String {
    match kind {
        // Their names say what they are.
        "api-key" | "admin-key" | "" => name.to_owned(),
        "jwt" => format!("{name} (token)"),
        _ => format!("{name} ({kind})"),
    }
}

/// The authenticated caller that caused an event, in words.
pub(crate) fn principal_of(event: &HistoryEvent) -> Option<String> {
    event.principal.as_ref().map(|caller| principal(&caller.r#type, &caller.name))
}

fn limit(duration: Option<&prost_types::Duration>, words: &str) -> Option<String> {
    time::span(duration).map(|duration| format!("{} {words}", time::exactly(duration)))
}

/// Describes a retry policy, such as "first retry after 1 min, backoff ×2, maximum interval 15 min".
fn retries(policy: Option<&RetryPolicy>) -> Option<String> {
    let policy = policy?;
    let first = time::span(policy.initial_interval.as_ref())?;
    let factor = policy.backoff_coefficient;
    let mut text = format!("first retry after {}", time::exactly(first));
    if factor > 1.0 {
        text += &format!(", backoff ×{factor}");
    }
    if let Some(longest) = time::span(policy.maximum_interval.as_ref()) {
        text += &format!(", maximum interval {}", time::exactly(longest));
    }
    Some(match policy.maximum_attempts {
        ..=0 => text,
        1 => "one attempt only".into(),
        tries => format!("{text}, {tries} attempts in total"),
    })
}

fn queue(queue: Option<&everspan_proto::taskqueue::TaskQueue>) -> Option<String> {
    let queue = queue.filter(|queue| !queue.name.is_empty())?;
    Some(format!("queue {}", queue.name))
}

fn type_name(name: Option<&everspan_proto::common::WorkflowType>) -> String {
    name.map(|t| t.name.clone()).unwrap_or_default()
}

/// The name of the step (such as an activity) that began with event `first`, or "event N" if the history has not been
/// read that far.
fn of(steps: &RunSteps, first: i64) -> String {
    steps
        .by_event(first)
        .map_or_else(|| format!("event {first}"), |step| type_or_name(step).to_owned())
}

fn tries(steps: &RunSteps, first: i64) -> String {
    match steps.by_event(first).map_or(1, |step| step.attempts) {
        1 => String::new(),
        tries => format!("at attempt {tries}"),
    }
}

/// Builds the human-readable description of an event.
pub(crate) fn event_text<'e>(event: &'e HistoryEvent, steps: &RunSteps) -> EventText<'e> {
    let Some(attributes) = &event.attributes else {
        return EventText::new("Unknown event", "").extra("of a later release");
    };
    let text = own_of_run(attributes)
        .or_else(|| of_activity(event, attributes, steps))
        .or_else(|| of_child(attributes, steps))
        .or_else(|| of_operation(attributes, steps))
        .or_else(|| of_others(attributes, steps))
        .unwrap_or_else(|| EventText::new("Changed", event.event_type().as_str_name()));
    let Some(caller) = &event.principal else { return text };
    let caller = principal(&caller.r#type, &caller.name);
    // The identity is what the caller says about itself, so the principal comes first.
    match text.extra.strip_prefix(BY).map(|identity| format!("as {identity}")) {
        Some(identity) => text.extra(by(&caller)).facts([Some(identity)]),
        None if text.extra.is_empty() && is_by_client(attributes) => text.extra(by(&caller)),
        None => text.facts([Some(format!("caused by {caller}"))]),
    }
}

/// True for events that are the direct result of a client's request, such as a start or a signal.
fn is_by_client(attributes: &Attributes) -> bool {
    use Attributes as A;
    match attributes {
        A::WorkflowTaskFailedEventAttributes(a) => {
            a.cause() == WorkflowTaskFailedCause::ResetWorkflow
        }
        A::WorkflowExecutionStartedEventAttributes(_)
        | A::WorkflowExecutionSignaledEventAttributes(_)
        | A::WorkflowExecutionCancelRequestedEventAttributes(_)
        | A::WorkflowExecutionTerminatedEventAttributes(_)
        | A::WorkflowExecutionPausedEventAttributes(_)
        | A::WorkflowExecutionUnpausedEventAttributes(_)
        | A::WorkflowExecutionOptionsUpdatedEventAttributes(_) => true,
        _ => false,
    }
}

/// Describes the run's own lifecycle events and its workflow task events. `None` for other events.
fn own_of_run(attributes: &Attributes) -> Option<EventText<'_>> {
    use Attributes as A;
    Some(match attributes {
        A::WorkflowExecutionStartedEventAttributes(a) => {
            EventText::new("Started", type_name(a.workflow_type.as_ref()))
                .extra(by(&a.identity))
                .data(list(a.input.as_ref()))
                .facts([
                    queue(a.task_queue.as_ref()),
                    limit(a.workflow_execution_timeout.as_ref(), "execution timeout"),
                    limit(a.workflow_run_timeout.as_ref(), "run timeout"),
                    (!a.cron_schedule.is_empty()).then(|| format!("cron {}", a.cron_schedule)),
                    retries(a.retry_policy.as_ref()),
                ])
        }
        A::WorkflowExecutionCompletedEventAttributes(a) => {
            EventText::new("Completed", "").data(list(a.result.as_ref()))
        }
        A::WorkflowExecutionFailedEventAttributes(a) => {
            EventText::new("Failed", "").failure(a.failure.as_ref())
        }
        A::WorkflowExecutionTimedOutEventAttributes(_) => EventText::new("Timed out", ""),
        A::WorkflowExecutionCancelRequestedEventAttributes(a) => {
            EventText::new("Cancel requested", a.cause.clone()).extra(by(&a.identity))
        }
        A::WorkflowExecutionCanceledEventAttributes(a) => {
            EventText::new("Canceled", "").data(list(a.details.as_ref()))
        }
        A::WorkflowExecutionTerminatedEventAttributes(a) => {
            let text = EventText::new("Terminated", a.reason.clone()).extra(by(&a.identity));
            text.data(list(a.details.as_ref()))
        }
        A::WorkflowExecutionContinuedAsNewEventAttributes(a) => {
            let name = type_name(a.workflow_type.as_ref());
            EventText::new("Continued as new", name).data(list(a.input.as_ref()))
        }
        A::WorkflowTaskScheduledEventAttributes(a) => {
            let name = a.task_queue.as_ref().map(|queue| queue.name.clone()).unwrap_or_default();
            EventText::new("Task scheduled", name)
        }
        A::WorkflowTaskStartedEventAttributes(a) => {
            EventText::new("Task started", "").extra(by(&a.identity))
        }
        A::WorkflowTaskCompletedEventAttributes(a) => {
            EventText::new("Task completed", "").extra(by(&a.identity))
        }
        A::WorkflowTaskTimedOutEventAttributes(_) => EventText::new("Task timed out", ""),
        A::WorkflowTaskFailedEventAttributes(a)
            if a.cause() == WorkflowTaskFailedCause::ResetWorkflow =>
        {
            let reason = a.failure.as_ref().map(|failure| failure.message.clone());
            EventText::new("Reset", reason.unwrap_or_default())
        }
        A::WorkflowTaskFailedEventAttributes(a) => {
            let message = a.failure.as_ref().map_or("", |failure| failure.message.as_str());
            if a.identity == "everspan" && message.starts_with("fault:") {
                return Some(EventText::new("Task discarded", message));
            }
            let text = EventText::new("Workflow code failed", "").extra(by(&a.identity));
            text.failure(a.failure.as_ref())
        }
        A::WorkflowExecutionPausedEventAttributes(a) => {
            EventText::new("Paused", a.reason.clone()).extra(by(&a.identity))
        }
        A::WorkflowExecutionUnpausedEventAttributes(a) => {
            EventText::new("Resumed", a.reason.clone()).extra(by(&a.identity))
        }
        _ => return None,
    })
}

fn of_activity<'e>(
    event: &HistoryEvent,
    attributes: &'e Attributes,
    steps: &RunSteps,
) -> Option<EventText<'e>> {
    use Attributes as A;
    let new = |what, first| EventText::new(what, of(steps, first));
    Some(match attributes {
        A::ActivityTaskScheduledEventAttributes(a) => {
            let name = a.activity_type.as_ref().map(|t| t.name.clone()).unwrap_or_default();
            let text = EventText::new("Activity scheduled", name);
            text.extra(summary(event).unwrap_or_default()).data(list(a.input.as_ref())).facts([
                queue(a.task_queue.as_ref()),
                limit(a.start_to_close_timeout.as_ref(), "start-to-close timeout"),
                limit(a.schedule_to_close_timeout.as_ref(), "schedule-to-close timeout"),
                limit(a.schedule_to_start_timeout.as_ref(), "schedule-to-start timeout"),
                limit(a.heartbeat_timeout.as_ref(), "heartbeat timeout"),
                retries(a.retry_policy.as_ref()),
            ])
        }
        A::ActivityTaskStartedEventAttributes(a) => {
            let text = new("Activity started", a.scheduled_event_id).extra(by(&a.identity));
            text.failure(a.last_failure.as_ref())
        }
        A::ActivityTaskCompletedEventAttributes(a) => {
            new("Activity completed", a.scheduled_event_id)
                .extra(tries(steps, a.scheduled_event_id))
                .data(list(a.result.as_ref()))
        }
        A::ActivityTaskFailedEventAttributes(a) => new("Activity failed", a.scheduled_event_id)
            .extra(tries(steps, a.scheduled_event_id))
            .failure(a.failure.as_ref()),
        A::ActivityTaskTimedOutEventAttributes(a) => {
            new("Activity timed out", a.scheduled_event_id)
                .extra(tries(steps, a.scheduled_event_id))
                .failure(a.failure.as_ref())
        }
        A::ActivityTaskCancelRequestedEventAttributes(a) => {
            new("Activity cancel requested", a.scheduled_event_id)
        }
        A::ActivityTaskCanceledEventAttributes(a) => {
            new("Activity canceled", a.scheduled_event_id).data(list(a.details.as_ref()))
        }
        A::TimerStartedEventAttributes(a) => {
            let wait =
                time::exactly(time::span(a.start_to_fire_timeout.as_ref()).unwrap_or_default());
            match timer_name(event, &a.timer_id) {
                Some(name) => EventText::new("Timer set", name).extra(wait),
                None => EventText::new("Timer set", wait),
            }
        }
        A::TimerFiredEventAttributes(a) => new("Timer fired", a.started_event_id),
        A::TimerCanceledEventAttributes(a) => new("Timer canceled", a.started_event_id),
        _ => return None,
    })
}

fn of_child<'e>(attributes: &'e Attributes, steps: &RunSteps) -> Option<EventText<'e>> {
    use Attributes as A;
    let new = |what, first| {
        let id = steps.by_event(first).map_or("", |step| &*step.id);
        EventText::new(what, of(steps, first)).extra(id)
    };
    Some(match attributes {
        A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
            EventText::new("Child initiated", type_name(a.workflow_type.as_ref()))
                .extra(a.workflow_id.clone())
                .data(list(a.input.as_ref()))
                .facts([
                    queue(a.task_queue.as_ref()),
                    limit(a.workflow_execution_timeout.as_ref(), "execution timeout"),
                    limit(a.workflow_run_timeout.as_ref(), "run timeout"),
                    retries(a.retry_policy.as_ref()),
                ])
        }
        A::StartChildWorkflowExecutionFailedEventAttributes(a) => {
            let why = a.cause().as_str_name().to_lowercase().replace('_', " ");
            let why = why.rsplit_once("cause ").map(|(_, why)| why.to_owned()).unwrap_or(why);
            new("Child did not start", a.initiated_event_id).extra(why)
        }
        A::ChildWorkflowExecutionStartedEventAttributes(a) => {
            new("Child started", a.initiated_event_id)
        }
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => {
            new("Child completed", a.initiated_event_id).data(list(a.result.as_ref()))
        }
        A::ChildWorkflowExecutionFailedEventAttributes(a) => {
            new("Child failed", a.initiated_event_id).failure(a.failure.as_ref())
        }
        A::ChildWorkflowExecutionCanceledEventAttributes(a) => {
            new("Child canceled", a.initiated_event_id).data(list(a.details.as_ref()))
        }
        A::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
            new("Child timed out", a.initiated_event_id)
        }
        A::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
            new("Child terminated", a.initiated_event_id)
        }
        _ => return None,
    })
}

fn of_operation<'e>(attributes: &'e Attributes, steps: &RunSteps) -> Option<EventText<'e>> {
    use Attributes as A;
    let new = |what, first| EventText::new(what, of(steps, first));
    Some(match attributes {
        A::NexusOperationScheduledEventAttributes(a) => {
            EventText::new("Operation called", format!("{}.{}", a.service, a.operation))
                .extra(format!("at {}", a.endpoint))
                .data(a.input.as_slice())
                .facts([
                    limit(a.schedule_to_close_timeout.as_ref(), "schedule-to-close timeout"),
                    limit(a.schedule_to_start_timeout.as_ref(), "schedule-to-start timeout"),
                    limit(a.start_to_close_timeout.as_ref(), "start-to-close timeout"),
                ])
        }
        A::NexusOperationStartedEventAttributes(a) => {
            new("Operation started", a.scheduled_event_id)
        }
        A::NexusOperationCompletedEventAttributes(a) => {
            new("Operation completed", a.scheduled_event_id).data(a.result.as_slice())
        }
        A::NexusOperationFailedEventAttributes(a) => {
            new("Operation failed", a.scheduled_event_id).failure(a.failure.as_ref())
        }
        A::NexusOperationTimedOutEventAttributes(a) => {
            new("Operation timed out", a.scheduled_event_id).failure(a.failure.as_ref())
        }
        A::NexusOperationCanceledEventAttributes(a) => {
            new("Operation canceled", a.scheduled_event_id).failure(a.failure.as_ref())
        }
        A::NexusOperationCancelRequestedEventAttributes(a) => {
            new("Operation cancel requested", a.scheduled_event_id)
        }
        A::NexusOperationCancelRequestCompletedEventAttributes(a) => {
            new("Cancel request sent", a.scheduled_event_id)
        }
        A::NexusOperationCancelRequestFailedEventAttributes(a) => {
            new("Cancel request failed", a.scheduled_event_id).failure(a.failure.as_ref())
        }
        _ => return None,
    })
}

/// Describes signals, updates, markers, requests to other workflows, and changes of attributes and options.
fn of_others<'e>(attributes: &'e Attributes, steps: &RunSteps) -> Option<EventText<'e>> {
    use Attributes as A;
    let id = |execution: Option<&everspan_proto::common::WorkflowExecution>| {
        execution.map(|e| format!("to {}", e.workflow_id)).unwrap_or_default()
    };
    Some(match attributes {
        A::WorkflowExecutionSignaledEventAttributes(a) => {
            let text = EventText::new("Signal", a.signal_name.clone()).extra(by(&a.identity));
            text.data(list(a.input.as_ref()))
        }
        A::WorkflowExecutionUpdateAdmittedEventAttributes(a) => {
            let input = a.request.as_ref().and_then(|r| r.input.as_ref());
            let name = input.map(|i| i.name.clone()).unwrap_or_default();
            EventText::new("Update arrived", name).data(list(input.and_then(|i| i.args.as_ref())))
        }
        A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
            let request = a.accepted_request.as_ref();
            let input = request.and_then(|r| r.input.as_ref());
            let name = input.map(|i| i.name.clone()).unwrap_or_default();
            EventText::new("Update accepted", name).data(list(input.and_then(|i| i.args.as_ref())))
        }
        A::WorkflowExecutionUpdateRejectedEventAttributes(a) => {
            EventText::new("Update rejected", "").failure(a.failure.as_ref())
        }
        A::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
            let id = || a.meta.as_ref().map(|meta| meta.update_id.clone()).unwrap_or_default();
            let step = steps.by_event(a.accepted_event_id);
            let name = step.map_or_else(id, |step| step.name.to_string());
            let text = EventText::new("Update completed", name);
            match a.outcome.as_ref().and_then(|outcome| outcome.value.as_ref()) {
                Some(outcome::Value::Success(result)) => text.data(&result.payloads),
                Some(outcome::Value::Failure(failure)) => text.failure(Some(failure)),
                None => text,
            }
        }
        A::MarkerRecordedEventAttributes(a) => {
            let text = EventText::new("Marker", a.marker_name.clone());
            let first = a.details.iter().min_by_key(|(name, _)| name.as_str());
            let first = a.details.get_key_value("result").or(first);
            text.data(first.map_or(&[], |(_, data)| &data.payloads)).failure(a.failure.as_ref())
        }
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => {
            let text = EventText::new("Signal initiated", a.signal_name.clone());
            text.extra(id(a.workflow_execution.as_ref())).data(list(a.input.as_ref()))
        }
        A::SignalExternalWorkflowExecutionFailedEventAttributes(a) => {
            EventText::new("Signal not sent", "").extra(id(a.workflow_execution.as_ref()))
        }
        A::ExternalWorkflowExecutionSignaledEventAttributes(a) => {
            EventText::new("Signal sent", "").extra(id(a.workflow_execution.as_ref()))
        }
        A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a) => {
            EventText::new("Cancel initiated", "").extra(id(a.workflow_execution.as_ref()))
        }
        A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => {
            EventText::new("Cancel not sent", "").extra(id(a.workflow_execution.as_ref()))
        }
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => {
            EventText::new("Cancel sent", "").extra(id(a.workflow_execution.as_ref()))
        }
        A::UpsertWorkflowSearchAttributesEventAttributes(a) => {
            let fields = a.search_attributes.iter().flat_map(|all| all.indexed_fields.keys());
            let mut names: Vec<&str> = fields.map(String::as_str).collect();
            names.sort_unstable();
            EventText::new("Search attributes set", names.join(", "))
        }
        A::WorkflowPropertiesModifiedEventAttributes(a) => {
            let fields = a.upserted_memo.iter().flat_map(|memo| memo.fields.keys());
            let mut names: Vec<&str> = fields.map(String::as_str).collect();
            names.sort_unstable();
            EventText::new("Memo changed", names.join(", "))
        }
        A::WorkflowExecutionOptionsUpdatedEventAttributes(a) => {
            EventText::new("Options changed", "").extra(by(&a.identity))
        }
        A::WorkflowExecutionTimeSkippingTransitionedEventAttributes(a) => {
            let to = time::read(a.target_time.as_ref()).map(|to| time::full(to).in_utc());
            EventText::new("Time skipped", "")
                .extra(to.map_or(String::new(), |to| format!("to {to}")))
        }
        _ => return None,
    })
}

/// True for events that only pass work to workers.
pub(crate) fn is_minor(event: &HistoryEvent) -> bool {
    event.attributes.as_ref().is_some_and(is_about_tasks)
}

/// Formats the time since the run's start: "386 ms", "1:28:53".
pub(crate) fn after_start(since: std::time::Duration) -> String {
    let seconds = since.as_secs();
    match seconds {
        ..60 => time::took(since),
        60..3_600 => format!("{}:{:02}", seconds / 60, seconds % 60),
        _ => {
            let hours = text::number(seconds / 3_600);
            format!("{hours}:{:02}:{:02}", seconds / 60 % 60, seconds % 60)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use everspan_proto::history as h;

    use super::{
        super::step_labels::tests::{
            completed, event, scheduled, started, steps_from_events, timer,
        },
        *,
    };

    #[test]
    fn activity_completion_event_names_activity_and_attempt() {
        let events = [scheduled(5, 0, "AuthorizeCard"), started(6, 1, 5, 2), completed(7, 2, 5)];
        let steps = steps_from_events(&events);
        let text = event_text(&events[2], &steps);
        assert_eq!((text.what, text.name.as_str()), ("Activity completed", "AuthorizeCard"));
        assert_eq!(text.extra, "at attempt 2");
        // The history was not read so far.
        assert_eq!(event_text(&events[2], &RunSteps::default()).name, "event 5");
        assert!(is_minor(&events[1]) && !is_minor(&events[2]));
    }

    #[test]
    fn event_description_includes_timeouts_and_retry_policy() {
        let retry_policy = RetryPolicy {
            initial_interval: Some(prost_types::Duration { seconds: 60, nanos: 0 }),
            backoff_coefficient: 2.0,
            maximum_interval: Some(prost_types::Duration { seconds: 900, nanos: 0 }),
            ..RetryPolicy::default()
        };
        let a = h::ActivityTaskScheduledEventAttributes {
            start_to_close_timeout: Some(prost_types::Duration { seconds: 30, nanos: 0 }),
            retry_policy: Some(retry_policy),
            ..Default::default()
        };
        let event = event(5, 0, Attributes::ActivityTaskScheduledEventAttributes(a));
        assert_eq!(
            event_text(&event, &RunSteps::default()).facts.join(" · "),
            "30 s start-to-close timeout · first retry after 1 min, backoff ×2, maximum interval 15 min"
        );
        let set = timer(5, 0, "cooling-off", 3_600);
        assert_eq!(event_text(&set, &steps_from_events(std::slice::from_ref(&set))).extra, "1 h");
    }

    #[test]
    fn unknown_events_get_fallback_description() {
        assert_eq!(
            event_text(&HistoryEvent::default(), &RunSteps::default()).what,
            "Unknown event"
        );
        let all = event(
            1,
            0,
            Attributes::WorkflowPropertiesModifiedExternallyEventAttributes(Default::default()),
        );
        assert_eq!(event_text(&all, &RunSteps::default()).what, "Changed");
    }

    #[test]
    fn elapsed_time_uses_clock_format_from_one_minute() {
        for (ms, text) in
            [(386, "386 ms"), (4_500, "4.5 s"), (92_000, "1:32"), (5_333_000, "1:28:53")]
        {
            assert_eq!(after_start(Duration::from_millis(ms)), text);
        }
    }
}
