//! The names and summaries that the web UI shows for the steps of a run.

use std::borrow::Cow;

use everspan_history::{RunStep, RunSteps, StepKind, StepWording};
use everspan_proto::{
    common::Payload,
    history::{HistoryEvent, history_event::Attributes},
};
use uuid::Uuid;

use crate::pieces::{encoded::PayloadFormat, markdown, payload, text, time};

/// Longest summary of a step, in characters.
const SUMMARY_MAX: usize = 200;
/// The name of a local activity whose type only a codec can read.
const UNNAMED: &str = "unnamed";

pub(crate) const WORDING: StepWording = StepWording {
    payload: type_name,
    summary: step_summary,
    timer: timer_name,
    duration: time::exactly,
};

fn type_name(name: &Payload) -> String {
    if payload::needs_codec(name) { UNNAMED.into() } else { payload::plain(name) }
}

/// The type of a local activity, if the SDK passed it through the codec, as those for Java and Go do.
fn encoded_type(event: &HistoryEvent) -> Option<String> {
    let Some(Attributes::MarkerRecordedEventAttributes(marker)) = &event.attributes else {
        return None;
    };
    let found = marker.details.get("type").or(marker.details.get("data"))?.payloads.first()?;
    (payload::needs_codec(found) && found.data.len() <= payload::ENCODED_BRIEF_MAX)
        .then(|| payload::decoded_or(found, PayloadFormat::ActivityType, UNNAMED.into()))
}

/// A step's summary, preceded by its type if that is encoded. An encoded type cannot be the name: steps are grouped by
/// name, and no two ciphertexts are equal.
fn step_summary(event: &HistoryEvent) -> Option<String> {
    encoded_type(event)
        .into_iter()
        .chain(summary(event))
        .reduce(|name, summary| format!("{name}: {summary}"))
}

/// True for the IDs that SDKs give children by default: a UUID, to which Go appends "_5".
pub(crate) fn is_generated_id(id: &str) -> bool {
    let (uuid, number) = id.split_once('_').unwrap_or((id, ""));
    Uuid::parse_str(uuid).is_ok() && number.bytes().all(|b| b.is_ascii_digit())
}

/// The type name of an activity or child workflow, or the name of any other step, such as a timer.
pub(crate) fn type_or_name(step: &RunStep) -> &str {
    step.type_name.as_deref().unwrap_or(&step.name)
}

/// The name and the summary that the web UI shows for one step of a run, such as an activity or child workflow.
pub(crate) fn labels(step: &RunStep) -> (&str, Option<&str>) {
    match step.summary.as_deref() {
        Some(summary) if step.kind == StepKind::LocalActivity && &*step.name == UNNAMED => {
            (summary, None)
        }
        summary if step.kind == StepKind::Child && is_generated_id(&step.id) => {
            (type_or_name(step), summary)
        }
        summary => (&*step.name, summary),
    }
}

/// Returns a run's steps under the display names that [`labels`] gives them. Use the result only for display, since
/// steps of one type may get different names.
pub(crate) fn with_display_names(steps: &RunSteps) -> Cow<'_, RunSteps> {
    let mut labelled = Cow::Borrowed(steps);
    for (at, step) in steps.all.iter().enumerate() {
        let (name, _) = labels(step);
        if name != &*step.name {
            labelled.to_mut().all[at].name = name.into();
        }
    }
    labelled
}

/// The summary that the workflow's code gave a command, without markup.
pub(crate) fn summary(event: &HistoryEvent) -> Option<String> {
    let summary = event.user_metadata.as_ref()?.summary.as_ref()?;
    let summary = markdown::plain(&text::short(
        &payload::display_text(summary, PayloadFormat::Summary),
        SUMMARY_MAX,
    ));
    Some(summary).filter(|text| !text.is_empty())
}

/// The name of the timer that an event starts: its summary or its ID. `None` if it has only a number or UUID from the
/// SDK.
pub(crate) fn timer_name(event: &HistoryEvent, id: &str) -> Option<String> {
    let is_generated = id.bytes().all(|b| b.is_ascii_digit()) || Uuid::parse_str(id).is_ok();
    summary(event).or_else(|| (!is_generated).then(|| id.to_owned()))
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use everspan_history::StepEnd;
    use everspan_proto::{
        common,
        history::{self as h, history_event::Attributes},
    };
    use everspan_types::Time;

    use super::*;

    /// The time `ms` milliseconds after the tests' start time.
    pub(crate) fn at(ms: u64) -> Time {
        Time::from_millis(1_797_930_131_204 + ms)
    }

    pub(crate) fn event(id: i64, ms: u64, attributes: Attributes) -> HistoryEvent {
        HistoryEvent {
            event_id: id,
            event_time: Some(at(ms).to_proto()),
            attributes: Some(attributes),
            ..HistoryEvent::default()
        }
    }

    pub(crate) fn scheduled(id: i64, ms: u64, name: &str) -> HistoryEvent {
        let activity_type = Some(common::ActivityType { name: name.into() });
        let a = h::ActivityTaskScheduledEventAttributes {
            activity_type,
            activity_id: id.to_string(),
            ..Default::default()
        };
        event(id, ms, Attributes::ActivityTaskScheduledEventAttributes(a))
    }

    pub(crate) fn started(id: i64, ms: u64, of: i64, attempt: i32) -> HistoryEvent {
        let a = h::ActivityTaskStartedEventAttributes {
            scheduled_event_id: of,
            attempt,
            ..Default::default()
        };
        event(id, ms, Attributes::ActivityTaskStartedEventAttributes(a))
    }

    pub(crate) fn completed(id: i64, ms: u64, of: i64) -> HistoryEvent {
        let a = h::ActivityTaskCompletedEventAttributes {
            scheduled_event_id: of,
            ..Default::default()
        };
        event(id, ms, Attributes::ActivityTaskCompletedEventAttributes(a))
    }

    pub(crate) fn task_done(id: i64, ms: u64) -> HistoryEvent {
        let done = Attributes::WorkflowTaskCompletedEventAttributes(Default::default());
        let event_type = everspan_proto::enums::EventType::WorkflowTaskCompleted.into();
        HistoryEvent { event_type, ..event(id, ms, done) }
    }

    pub(crate) fn timer(id: i64, ms: u64, name: &str, seconds: i64) -> HistoryEvent {
        let a = h::TimerStartedEventAttributes {
            timer_id: name.into(),
            start_to_fire_timeout: Some(prost_types::Duration { seconds, nanos: 0 }),
            ..Default::default()
        };
        event(id, ms, Attributes::TimerStartedEventAttributes(a))
    }

    pub(crate) fn fired(id: i64, ms: u64, of: i64) -> HistoryEvent {
        let a = h::TimerFiredEventAttributes { started_event_id: of, ..Default::default() };
        event(id, ms, Attributes::TimerFiredEventAttributes(a))
    }

    pub(crate) fn signal(id: i64, ms: u64, name: &str) -> HistoryEvent {
        let a = h::WorkflowExecutionSignaledEventAttributes {
            signal_name: name.into(),
            ..Default::default()
        };
        event(id, ms, Attributes::WorkflowExecutionSignaledEventAttributes(a))
    }

    pub(crate) fn steps_from_events(events: &[HistoryEvent]) -> RunSteps {
        let mut steps = RunSteps::default();
        events.iter().for_each(|event| steps.fold_with(event, &WORDING));
        steps
    }

    #[test]
    fn activity_step_records_last_attempt_and_outcome() {
        let steps = steps_from_events(&[
            scheduled(5, 0, "AuthorizeCard"),
            started(6, 3_000, 5, 2),
            completed(7, 3_600, 5),
            scheduled(8, 4_000, "AuthorizeCard"),
        ]);
        let [first, second] = &steps.all[..] else { panic!("{steps:?}") };
        assert_eq!((first.attempts, first.end(), first.last), (2, StepEnd::Completed, 7));
        assert_eq!((first.started, first.closed), (Some(at(3_000)), Some(at(3_600))));
        assert!(second.is_open() && Arc::ptr_eq(&first.name, &second.name));
        assert_eq!(steps.by_event(8).unwrap().first, 8);
    }

    #[test]
    fn next_timer_is_earliest_pending_one() {
        let steps = steps_from_events(&[
            timer(5, 0, "long", 60),
            timer(6, 0, "short", 5),
            timer(7, 0, "fired", 1),
            fired(8, 1_000, 7),
        ]);
        let next = steps.next_timer().unwrap();
        assert_eq!((&*next.name, next.fire_time()), ("short", Some(at(5_000))));
    }

    #[test]
    fn history_event_applied_twice_is_recorded_once() {
        let events = [task_done(4, 0), signal(5, 10, "go")];
        let mut steps = steps_from_events(&events);
        steps.fold(&events[1]);
        assert_eq!((steps.all.len(), steps.next, steps.task_events), (1, 6, 1));
        assert_eq!(steps.points, [4]);
        assert_eq!(steps.times, Some((at(0), at(10))));
    }
}
