//! The lanes of a run: its activities, timers, children, signals, updates and Nexus operations, each with its
//! beginning and its end. They are folded from the history, event by event.

use std::{collections::HashMap, sync::Arc, time::Duration};

use everspan_proto::{
    enums::{ParentClosePolicy, WorkflowIdReusePolicy, WorkflowTaskFailedCause},
    failure::Failure,
    history::{HistoryEvent, MarkerRecordedEventAttributes, history_event::Attributes},
};
use everspan_types::Time;
use uuid::Uuid;

use super::failure;
use crate::pieces::{markdown, payload, text, time};

/// Longest summary of a lane, in characters.
const SUMMARY_MAX: usize = 200;

/// What a lane is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum LaneKind {
    Activity,
    LocalActivity,
    Timer,
    Child,
    Signal,
    /// A signal that the run sent to another workflow.
    SentSignal,
    Update,
    Operation,
}

impl LaneKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Activity => "activity",
            Self::LocalActivity => "local activity",
            Self::SentSignal => "outgoing signal",
            Self::Timer => "timer",
            Self::Child => "child",
            Self::Signal => "signal",
            Self::Update => "update",
            Self::Operation => "Nexus operation",
        }
    }
}

/// How a lane ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LaneEnd {
    #[default]
    Open,
    Completed,
    /// It failed or timed out.
    Failed,
    /// It was cancelled or terminated.
    Ended,
}

/// One thing that a run did, or that happened to it.
#[derive(Clone, Debug)]
pub(crate) struct Lane {
    pub(crate) kind: LaneKind,
    /// What people call it. Many lanes share a name.
    pub(crate) name: Arc<str>,
    /// Its ID within the run: of an activity, a timer or a child workflow.
    pub(crate) id: Box<str>,
    /// The event that began it.
    pub(crate) first: i64,
    pub(crate) begun: Time,
    /// When its last try started.
    pub(crate) started: Option<Time>,
    /// The event that ended it.
    pub(crate) last: i64,
    pub(crate) closed: Option<Time>,
    pub(crate) end: LaneEnd,
    /// Number of the last try, from 1.
    pub(crate) tries: i32,
    /// When a timer fires.
    pub(crate) due: Option<Time>,
    /// False for a timer that has only the ID that an SDK gave it. Its name is then its duration.
    pub(crate) is_named: bool,
    /// What the workflow's code says about it, without markup. A timer has that as its name.
    pub(crate) summary: Option<Arc<str>>,
    /// The event that started its last try; 0 if there is none.
    pub(crate) started_event: i64,
    /// The event by which the run requested to cancel an activity; 0 if there is none.
    pub(crate) cancel_event: i64,
    /// The message of its failure's innermost cause.
    pub(crate) failure: Option<Arc<str>>,
    pub(crate) child: Option<ChildOptions>,
}

/// A child's type, what becomes of it when its parent closes, and whether its ID can start again.
#[derive(Clone, Debug)]
pub(crate) struct ChildOptions {
    pub(crate) workflow_type: Arc<str>,
    pub(crate) close: ParentClosePolicy,
    pub(crate) reuse: WorkflowIdReusePolicy,
}

/// The reset that began a run.
#[derive(Clone, Debug)]
pub(crate) struct ResetOrigin {
    /// The first event that differs from the base run.
    pub(crate) event: i64,
    pub(crate) base_run: String,
}

impl Lane {
    /// True for what came from outside. The workflow's code began all others.
    pub(crate) fn is_message(&self) -> bool {
        matches!(self.kind, LaneKind::Signal | LaneKind::Update)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.end == LaneEnd::Open
    }
}

/// A workflow task that ended: a point to reset to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ResetPoint {
    pub(crate) event: i64,
    pub(crate) time: Time,
}

/// All lanes of a run, as far as its history was read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lanes {
    pub(crate) all: Vec<Lane>,
    /// The next event to fold.
    pub(crate) next: i64,
    /// Places in `all`, by the event that began the lane.
    by_event: HashMap<i64, usize>,
    names: HashMap<Box<str>, Arc<str>>,
    pub(crate) points: Vec<ResetPoint>,
    /// Number of events that only pass work to workers.
    pub(crate) task_events: i64,
    /// Time of the first and of the latest event.
    pub(crate) times: Option<(Time, Time)>,
    /// The latest reset in the history.
    pub(crate) origin: Option<ResetOrigin>,
    /// The event by which somebody requested to cancel the run.
    pub(crate) cancel_event: Option<i64>,
    /// Names of admitted updates by their IDs. The event that accepts one lacks its request.
    admitted: HashMap<String, String>,
    /// The latest event that scheduled a workflow task.
    task_scheduled: i64,
}

/// A lane's beginning.
struct Begun<'e> {
    kind: LaneKind,
    name: &'e str,
    id: &'e str,
}

/// True for events that only pass work to workers. The events beside them say what it was.
pub(crate) fn is_about_tasks(attributes: &Attributes) -> bool {
    use Attributes as A;
    matches!(
        attributes,
        A::WorkflowTaskScheduledEventAttributes(_)
            | A::WorkflowTaskStartedEventAttributes(_)
            | A::WorkflowTaskCompletedEventAttributes(_)
            | A::ActivityTaskStartedEventAttributes(_)
            | A::ChildWorkflowExecutionStartedEventAttributes(_)
    )
}

/// The summary that the workflow's code gave a command, without markup.
pub(crate) fn summary(event: &HistoryEvent) -> Option<String> {
    let summary = event.user_metadata.as_ref()?.summary.as_ref()?;
    let summary = markdown::plain(&text::short(&payload::plain(summary), SUMMARY_MAX));
    Some(summary).filter(|text| !text.is_empty())
}

/// The name of the timer that an event starts. SDKs give timers numbers or UUIDs, which are no names.
pub(crate) fn timer_name(event: &HistoryEvent, id: &str) -> Option<String> {
    let is_generated = id.bytes().all(|b| b.is_ascii_digit()) || Uuid::parse_str(id).is_ok();
    summary(event).or_else(|| (!is_generated).then(|| id.to_owned()))
}

/// The type of the local activity whose result a marker records. Each SDK has its own format.
fn local_activity(marker: &MarkerRecordedEventAttributes) -> Option<String> {
    if !matches!(marker.marker_name.as_str(), "core_local_activity" | "LocalActivity") {
        return None;
    }
    let field = |name: &str| marker.details.get(name)?.payloads.first();
    let in_data = field("data").and_then(|data| {
        let data: serde_json::Value = serde_json::from_slice(&data.data).ok()?;
        Some(data["activity_type"].as_str().or(data["ActivityType"].as_str())?.to_owned())
    });
    in_data.or_else(|| field("type").map(payload::plain)).or_else(|| Some("unnamed".into()))
}

/// The failure with which an event ends a lane.
fn failure_in(attributes: &Attributes) -> Option<&Failure> {
    use Attributes as A;
    match attributes {
        A::ActivityTaskFailedEventAttributes(a) => a.failure.as_ref(),
        A::ActivityTaskTimedOutEventAttributes(a) => a.failure.as_ref(),
        A::ChildWorkflowExecutionFailedEventAttributes(a) => a.failure.as_ref(),
        A::NexusOperationFailedEventAttributes(a) => a.failure.as_ref(),
        A::NexusOperationTimedOutEventAttributes(a) => a.failure.as_ref(),
        A::MarkerRecordedEventAttributes(a) => a.failure.as_ref(),
        _ => None,
    }
}

impl Lanes {
    /// Folds the next event. Those that were folded already change nothing.
    pub(crate) fn fold(&mut self, event: &HistoryEvent) {
        if event.event_id < self.next {
            return;
        }
        self.next = event.event_id + 1;
        let at = time::read(event.event_time.as_ref()).unwrap_or_default();
        self.times = Some((self.times.map_or(at, |(first, _)| first), at));
        let Some(attributes) = &event.attributes else { return };
        self.fold_tasks(event.event_id, at, attributes);
        self.fold_beginning(event, at, attributes);
        self.fold_end(event.event_id, at, attributes);
    }

    fn fold_tasks(&mut self, id: i64, time: Time, attributes: &Attributes) {
        use Attributes as A;
        self.task_events += i64::from(is_about_tasks(attributes));
        if let A::WorkflowTaskCompletedEventAttributes(_)
        | A::WorkflowTaskFailedEventAttributes(_)
        | A::WorkflowTaskTimedOutEventAttributes(_) = attributes
        {
            self.points.push(ResetPoint { event: id, time });
        }
        match attributes {
            A::WorkflowTaskScheduledEventAttributes(_) => self.task_scheduled = id,
            A::WorkflowTaskFailedEventAttributes(a)
                if a.cause() == WorkflowTaskFailedCause::ResetWorkflow =>
            {
                self.origin = Some(ResetOrigin { event: id, base_run: a.base_run_id.clone() });
            }
            // No worker took the first task in time. A reset offers it again.
            A::WorkflowExecutionTimedOutEventAttributes(_)
                if self.points.is_empty() && self.task_scheduled > 0 =>
            {
                self.points.push(ResetPoint { event: id, time });
            }
            A::WorkflowExecutionCancelRequestedEventAttributes(_) => self.cancel_event = Some(id),
            _ => {}
        }
    }

    fn fold_beginning(&mut self, event: &HistoryEvent, at: Time, attributes: &Attributes) {
        use Attributes as A;
        let name = |name: &Option<String>| name.clone().unwrap_or_default();
        let begun = match attributes {
            A::ActivityTaskScheduledEventAttributes(a) => {
                let name = name(&a.activity_type.as_ref().map(|t| t.name.clone()));
                (LaneKind::Activity, name, a.activity_id.as_str())
            }
            A::TimerStartedEventAttributes(a) => {
                let wait = time::span(a.start_to_fire_timeout.as_ref()).unwrap_or(Duration::ZERO);
                let name = timer_name(event, &a.timer_id);
                let is_named = name.is_some();
                let name = name.unwrap_or_else(|| time::exactly(wait));
                let begun = Begun { kind: LaneKind::Timer, name: &name, id: &a.timer_id };
                self.begin(begun, event.event_id, at);
                if let Some(lane) = self.all.last_mut() {
                    (lane.due, lane.is_named) = (Some(at + wait), is_named);
                }
                return;
            }
            A::MarkerRecordedEventAttributes(a) => {
                let Some(name) = local_activity(a) else { return };
                (LaneKind::LocalActivity, name, "")
            }
            A::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => {
                (LaneKind::SentSignal, a.signal_name.clone(), "")
            }
            A::WorkflowExecutionUpdateAdmittedEventAttributes(a) => {
                let request = a.request.as_ref();
                if let Some((meta, input)) =
                    request.and_then(|r| r.meta.as_ref().zip(r.input.as_ref()))
                {
                    self.admitted.insert(meta.update_id.clone(), input.name.clone());
                }
                return;
            }
            A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
                (LaneKind::Child, a.workflow_id.clone(), a.workflow_id.as_str())
            }
            A::NexusOperationScheduledEventAttributes(a) => {
                (LaneKind::Operation, format!("{}.{}", a.service, a.operation), "")
            }
            A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
                let input = a.accepted_request.as_ref().and_then(|r| r.input.as_ref());
                let id = a.protocol_instance_id.as_str();
                let admitted = self.admitted.remove(id);
                (LaneKind::Update, name(&input.map(|i| i.name.clone()).or(admitted)), id)
            }
            A::WorkflowExecutionSignaledEventAttributes(a) => {
                let begun = Begun { kind: LaneKind::Signal, name: &a.signal_name, id: "" };
                self.begin(begun, event.event_id, at);
                return self.end(event.event_id, event.event_id, at, LaneEnd::Completed);
            }
            _ => return,
        };
        let (kind, name, id) = begun;
        self.begin(Begun { kind, name: &name, id }, event.event_id, at);
        let summary = summary(event).map(|summary| self.shared(&summary));
        let child = match attributes {
            A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => Some(ChildOptions {
                workflow_type: self.shared(a.workflow_type.as_ref().map_or("", |t| &t.name)),
                close: a.parent_close_policy(),
                reuse: a.workflow_id_reuse_policy(),
            }),
            _ => None,
        };
        if let Some(lane) = self.all.last_mut() {
            (lane.summary, lane.child) = (summary, child);
        }
    }

    fn fold_end(&mut self, id: i64, at: Time, attributes: &Attributes) {
        use Attributes as A;
        use LaneEnd::{Completed, Ended, Failed};
        let (first, end) = match attributes {
            A::ActivityTaskStartedEventAttributes(a) => {
                return self.start(a.scheduled_event_id, id, at, a.attempt);
            }
            A::ActivityTaskCancelRequestedEventAttributes(a) => {
                if let Some(lane) = self.by_event_mut(a.scheduled_event_id) {
                    lane.cancel_event = id;
                }
                return;
            }
            A::ChildWorkflowExecutionStartedEventAttributes(a) => {
                return self.start(a.initiated_event_id, id, at, 1);
            }
            A::NexusOperationStartedEventAttributes(a) => {
                return self.start(a.scheduled_event_id, id, at, 1);
            }
            A::ActivityTaskCompletedEventAttributes(a) => (a.scheduled_event_id, Completed),
            A::ActivityTaskFailedEventAttributes(a) => (a.scheduled_event_id, Failed),
            A::ActivityTaskTimedOutEventAttributes(a) => (a.scheduled_event_id, Failed),
            A::ActivityTaskCanceledEventAttributes(a) => (a.scheduled_event_id, Ended),
            A::TimerFiredEventAttributes(a) => (a.started_event_id, Completed),
            A::TimerCanceledEventAttributes(a) => (a.started_event_id, Ended),
            A::StartChildWorkflowExecutionFailedEventAttributes(a) => {
                (a.initiated_event_id, Failed)
            }
            A::ChildWorkflowExecutionCompletedEventAttributes(a) => {
                (a.initiated_event_id, Completed)
            }
            A::ChildWorkflowExecutionFailedEventAttributes(a) => (a.initiated_event_id, Failed),
            A::ChildWorkflowExecutionTimedOutEventAttributes(a) => (a.initiated_event_id, Failed),
            A::ChildWorkflowExecutionCanceledEventAttributes(a) => (a.initiated_event_id, Ended),
            A::ChildWorkflowExecutionTerminatedEventAttributes(a) => (a.initiated_event_id, Ended),
            A::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
                (a.accepted_event_id, Completed)
            }
            A::NexusOperationCompletedEventAttributes(a) => (a.scheduled_event_id, Completed),
            A::NexusOperationFailedEventAttributes(a) => (a.scheduled_event_id, Failed),
            A::NexusOperationTimedOutEventAttributes(a) => (a.scheduled_event_id, Failed),
            A::NexusOperationCanceledEventAttributes(a) => (a.scheduled_event_id, Ended),
            A::MarkerRecordedEventAttributes(a) if a.failure.is_some() => (id, Failed),
            A::MarkerRecordedEventAttributes(_) => (id, Completed),
            A::ExternalWorkflowExecutionSignaledEventAttributes(a) => {
                (a.initiated_event_id, Completed)
            }
            A::SignalExternalWorkflowExecutionFailedEventAttributes(a) => {
                (a.initiated_event_id, Failed)
            }
            _ => return,
        };
        self.end(first, id, at, end);
        let failure = failure_in(attributes).map(|f| self.shared(&failure::root_message(f)));
        if let Some(lane) = self.by_event_mut(first) {
            lane.failure = failure;
        }
    }

    /// One copy of a text for all lanes that have it.
    fn shared(&mut self, text: &str) -> Arc<str> {
        if let Some(known) = self.names.get(text) {
            return known.clone();
        }
        let shared: Arc<str> = text.into();
        self.names.insert(text.into(), shared.clone());
        shared
    }

    fn begin(&mut self, begun: Begun<'_>, event: i64, at: Time) {
        let name = self.shared(begun.name);
        self.by_event.insert(event, self.all.len());
        self.all.push(Lane {
            kind: begun.kind,
            name,
            id: begun.id.into(),
            first: event,
            begun: at,
            started: None,
            last: 0,
            closed: None,
            end: LaneEnd::Open,
            tries: 1,
            due: None,
            is_named: true,
            summary: None,
            started_event: 0,
            cancel_event: 0,
            failure: None,
            child: None,
        });
    }

    fn start(&mut self, first: i64, event: i64, at: Time, attempt: i32) {
        if let Some(lane) = self.by_event_mut(first) {
            (lane.started, lane.started_event) = (Some(at), event);
            lane.tries = attempt.max(1);
        }
    }

    fn end(&mut self, first: i64, event: i64, at: Time, end: LaneEnd) {
        if let Some(lane) = self.by_event_mut(first) {
            (lane.last, lane.closed, lane.end) = (event, Some(at), end);
        }
    }

    fn by_event_mut(&mut self, event: i64) -> Option<&mut Lane> {
        self.by_event.get(&event).and_then(|place| self.all.get_mut(*place))
    }

    /// The lane that an event began.
    pub(crate) fn by_event(&self, event: i64) -> Option<&Lane> {
        self.by_event.get(&event).and_then(|place| self.all.get(*place))
    }

    /// The open timer that fires first.
    pub(crate) fn next_timer(&self) -> Option<&Lane> {
        let timers = self.all.iter().filter(|lane| lane.kind == LaneKind::Timer && lane.is_open());
        timers.min_by_key(|lane| lane.due)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_proto::{common, history as h};

    use super::*;

    /// A moment of the tests, in milliseconds after their first.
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
        event(id, ms, Attributes::WorkflowTaskCompletedEventAttributes(Default::default()))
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

    pub(crate) fn folded(events: &[HistoryEvent]) -> Lanes {
        let mut lanes = Lanes::default();
        events.iter().for_each(|event| lanes.fold(event));
        lanes
    }

    #[test]
    fn an_activity_has_its_last_try_and_its_end() {
        let lanes = folded(&[
            scheduled(5, 0, "AuthorizeCard"),
            started(6, 3_000, 5, 2),
            completed(7, 3_600, 5),
            scheduled(8, 4_000, "AuthorizeCard"),
        ]);
        let [first, second] = &lanes.all[..] else { panic!("{lanes:?}") };
        assert_eq!((first.tries, first.end, first.last), (2, LaneEnd::Completed, 7));
        assert_eq!((first.started, first.closed), (Some(at(3_000)), Some(at(3_600))));
        assert!(second.is_open() && Arc::ptr_eq(&first.name, &second.name));
        assert_eq!(lanes.by_event(8).unwrap().first, 8);
    }

    #[test]
    fn the_next_timer_is_the_first_that_fires() {
        let lanes = folded(&[
            timer(5, 0, "long", 60),
            timer(6, 0, "short", 5),
            timer(7, 0, "fired", 1),
            fired(8, 1_000, 7),
        ]);
        let next = lanes.next_timer().unwrap();
        assert_eq!((&*next.name, next.due), ("short", Some(at(5_000))));
    }

    #[test]
    fn events_are_folded_once() {
        let events = [task_done(4, 0), signal(5, 10, "go")];
        let mut lanes = folded(&events);
        lanes.fold(&events[1]);
        assert_eq!((lanes.all.len(), lanes.next, lanes.task_events), (1, 6, 1));
        assert_eq!(lanes.points, [ResetPoint { event: 4, time: at(0) }]);
        assert_eq!(lanes.times, Some((at(0), at(10))));
    }
}
