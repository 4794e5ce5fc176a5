//! Extracts facts from a run's history, and finds inconsistencies within it.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    time::Duration,
};

use everspan_proto::{
    enums::{PendingActivityState, TimeoutType},
    failure::{Failure, failure::FailureInfo},
    history::{HistoryEvent, history_event::Attributes},
    workflow::PendingActivityInfo,
};
use everspan_types::{Time, lost_attempt};

/// Longest reason of a repetition, in characters.
const REASON_MAX: usize = 80;
/// The server recovers a lost attempt sooner than this.
const STRANDED_AFTER: Duration = Duration::from_secs(15);

/// An activity that ran again, and why.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Repetition {
    /// The activity's type.
    pub activity: String,
    /// Why the last attempt but one ended.
    pub reason: String,
}

/// What the history of a run holds.
#[derive(Clone, Debug, Default)]
pub struct RunFacts {
    /// Request IDs of signals.
    pub(crate) signals: HashSet<String>,
    /// IDs of accepted updates.
    pub(crate) accepted: HashSet<String>,
    /// IDs of completed updates.
    pub(crate) completed: HashSet<String>,
    /// Scheduled events of completed activities.
    pub(crate) activities: HashSet<i64>,
    pub(crate) is_cancel_requested: bool,
    pub(crate) is_terminated: bool,
    pub(crate) is_closed: bool,
    /// What no history may hold.
    pub(crate) wrong: Vec<String>,
    /// The scheduled events and numbers of the attempts that timed out, or have run for [`STRANDED_AFTER`].
    pub(crate) unanswered: Vec<(i64, i32)>,
    /// The same of those that the server retried, since they may not have reached a worker.
    pub(crate) presumed_lost: Vec<(i64, i32)>,
    /// How often activities ran again.
    pub repetitions: BTreeMap<Repetition, u32>,
    /// Other runs of the workflow that the events name.
    pub other_runs: BTreeSet<String>,
    events: i64,
    types: HashMap<i64, String>,
    /// The last scheduled event of each activity ID.
    scheduled: HashMap<String, i64>,
    /// The last attempt of each closed activity.
    attempts: HashMap<i64, i32>,
    timers: HashMap<i64, Time>,
    once: HashSet<(i32, i64)>,
}

impl RunFacts {
    /// Number of events.
    #[must_use]
    pub fn events(&self) -> i64 {
        self.events
    }

    /// Takes the next event.
    pub fn take(&mut self, event: &HistoryEvent) {
        self.events += 1;
        if event.event_id != self.events {
            let what = format!("event {} follows event {}", event.event_id, self.events - 1);
            self.wrong.push(what);
            self.events = event.event_id;
        }
        if self.is_closed {
            self.wrong.push(format!("event {} comes after the run's close event", event.event_id));
        }
        if let Some(attributes) = &event.attributes {
            self.read_event(event, attributes);
        }
    }

    /// Takes a pending activity, after all events.
    pub fn take_pending(&mut self, now: Time, activity: &PendingActivityInfo) {
        let Some(&event) = self.scheduled.get(&activity.activity_id) else { return };
        self.record_retry(event, activity.attempt, activity.last_failure.as_ref());
        let started = activity.last_started_time.as_ref().map(Time::from_proto);
        if activity.state() == PendingActivityState::Started
            && started.is_some_and(|at| now.since(at) >= STRANDED_AFTER)
        {
            self.unanswered.push((event, activity.attempt));
        }
    }

    /// Records why the attempt before this one ended. Nothing tells that of earlier ones.
    fn record_retry(&mut self, event: i64, attempt: i32, failure: Option<&Failure>) {
        let Some(failure) = failure else { return };
        if matches!(failure.failure_info, Some(FailureInfo::TimeoutFailureInfo(_))) {
            self.unanswered.push((event, attempt - 1));
        } else if lost_attempt::is_lost_task(failure) {
            self.presumed_lost.push((event, attempt - 1));
        }
    }

    /// Records something that must happen only once for the event that requested it.
    fn happens_once(&mut self, event: &HistoryEvent, requested: i64) {
        if !self.once.insert((event.event_type, requested)) {
            let kind = event.event_type().as_str_name().trim_start_matches("EVENT_TYPE_");
            self.wrong.push(format!("{kind} was recorded twice for event {requested}"));
        }
    }

    fn close(&mut self, next_run: &str) {
        self.is_closed = true;
        self.record_run(next_run);
    }

    fn record_run(&mut self, run: &str) {
        if !run.is_empty() {
            self.other_runs.insert(run.to_owned());
        }
    }

    fn read_event(&mut self, event: &HistoryEvent, attributes: &Attributes) {
        use Attributes as A;
        match attributes {
            A::WorkflowExecutionStartedEventAttributes(a) => {
                self.record_run(&a.continued_execution_run_id);
                self.record_run(&a.first_execution_run_id);
            }
            A::WorkflowExecutionSignaledEventAttributes(a) => {
                let id = &a.request_id;
                if !id.is_empty() && !self.signals.insert(id.clone()) {
                    self.wrong
                        .push(format!("the signal with the request ID {id} was recorded twice"));
                }
            }
            A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
                let meta = a.accepted_request.as_ref().and_then(|request| request.meta.as_ref());
                let id = meta.map_or(&a.protocol_instance_id, |meta| &meta.update_id);
                if !self.accepted.insert(id.clone()) {
                    self.wrong.push(format!("the update {id} was accepted twice"));
                }
            }
            A::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
                let id = a.meta.as_ref().map(|meta| meta.update_id.clone()).unwrap_or_default();
                if !self.completed.insert(id.clone()) {
                    self.wrong.push(format!("the update {id} was completed twice"));
                }
            }
            A::WorkflowExecutionCancelRequestedEventAttributes(_) => {
                self.is_cancel_requested = true;
            }
            A::WorkflowTaskCompletedEventAttributes(a) => {
                self.happens_once(event, a.scheduled_event_id);
            }
            A::ActivityTaskScheduledEventAttributes(a) => {
                let name = a.activity_type.as_ref().map(|kind| kind.name.clone());
                self.types.insert(event.event_id, name.unwrap_or_default());
                self.scheduled.insert(a.activity_id.clone(), event.event_id);
            }
            A::ActivityTaskStartedEventAttributes(a) => {
                self.happens_once(event, a.scheduled_event_id);
                self.attempts.insert(a.scheduled_event_id, a.attempt);
                self.record_retry(a.scheduled_event_id, a.attempt, a.last_failure.as_ref());
                if a.attempt > 1 {
                    let activity = self.types.get(&a.scheduled_event_id).cloned();
                    let repetition = Repetition {
                        activity: activity.unwrap_or_default(),
                        reason: reason(a.last_failure.as_ref()),
                    };
                    let times = u32::try_from(a.attempt - 1).unwrap_or(0);
                    *self.repetitions.entry(repetition).or_default() += times;
                }
            }
            A::ActivityTaskTimedOutEventAttributes(a) => {
                let attempt = self.attempts.get(&a.scheduled_event_id);
                self.unanswered.extend(attempt.map(|attempt| (a.scheduled_event_id, *attempt)));
            }
            A::ActivityTaskCompletedEventAttributes(a) => {
                self.happens_once(event, a.scheduled_event_id);
                self.activities.insert(a.scheduled_event_id);
            }
            A::ChildWorkflowExecutionStartedEventAttributes(a) => {
                self.happens_once(event, a.initiated_event_id);
            }
            A::ChildWorkflowExecutionCompletedEventAttributes(a) => {
                self.happens_once(event, a.initiated_event_id);
            }
            A::ExternalWorkflowExecutionSignaledEventAttributes(a) => {
                self.happens_once(event, a.initiated_event_id);
            }
            A::NexusOperationStartedEventAttributes(a) => {
                self.happens_once(event, a.scheduled_event_id);
            }
            A::NexusOperationCompletedEventAttributes(a) => {
                self.happens_once(event, a.scheduled_event_id);
            }
            A::TimerStartedEventAttributes(a) => {
                let wait = a.start_to_fire_timeout.as_ref();
                let wait = wait
                    .copied()
                    .and_then(everspan_types::duration::from_proto)
                    .unwrap_or_default();
                self.timers.insert(event.event_id, time(event) + wait);
            }
            A::TimerFiredEventAttributes(a) => match self.timers.remove(&a.started_event_id) {
                None => self.wrong.push(format!("timer {} fired twice", a.timer_id)),
                Some(due) if time(event) < due => {
                    self.wrong.push(format!("timer {} fired too early", a.timer_id));
                }
                Some(_) => {}
            },
            A::WorkflowExecutionCompletedEventAttributes(a) => self.close(&a.new_execution_run_id),
            A::WorkflowExecutionFailedEventAttributes(a) => self.close(&a.new_execution_run_id),
            A::WorkflowExecutionTimedOutEventAttributes(a) => self.close(&a.new_execution_run_id),
            A::WorkflowExecutionContinuedAsNewEventAttributes(a) => {
                self.close(&a.new_execution_run_id);
            }
            A::WorkflowExecutionCanceledEventAttributes(_) => self.close(""),
            A::WorkflowExecutionTerminatedEventAttributes(_) => {
                self.is_terminated = true;
                self.close("");
            }
            _ => {}
        }
    }
}

fn time(event: &HistoryEvent) -> Time {
    event.event_time.as_ref().map_or(Time::ZERO, Time::from_proto)
}

/// Why an attempt ended, in a few words.
fn reason(failure: Option<&Failure>) -> String {
    let Some(failure) = failure else { return "unknown".into() };
    if let Some(FailureInfo::TimeoutFailureInfo(timeout)) = &failure.failure_info {
        return match timeout.timeout_type() {
            TimeoutType::Heartbeat => "its worker sent no heartbeat in time",
            TimeoutType::StartToClose => "its worker did not respond in time",
            _ => "it took too long",
        }
        .into();
    }
    let first = failure.message.lines().next().unwrap_or_default();
    first.chars().take(REASON_MAX).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use everspan_proto::{
        common::ActivityType, enums::EventType, failure::TimeoutFailureInfo, history as h,
    };

    use super::*;

    /// The facts of a run with these events. Each comes a second after the one before.
    pub(crate) fn run(events: Vec<(EventType, Attributes)>) -> RunFacts {
        let mut facts = RunFacts::default();
        for (n, (kind, attributes)) in (1_i64..).zip(events) {
            facts.take(&HistoryEvent {
                event_id: n,
                event_type: kind.into(),
                event_time: Some(
                    (Time::ZERO + std::time::Duration::from_secs(n.unsigned_abs())).to_proto(),
                ),
                attributes: Some(attributes),
                ..Default::default()
            });
        }
        facts
    }

    pub(crate) fn signal(request_id: &str) -> (EventType, Attributes) {
        let a = h::WorkflowExecutionSignaledEventAttributes {
            request_id: request_id.into(),
            ..Default::default()
        };
        let attributes = Attributes::WorkflowExecutionSignaledEventAttributes(a);
        (EventType::WorkflowExecutionSignaled, attributes)
    }

    fn timer(seconds: i64) -> (EventType, Attributes) {
        let a = h::TimerStartedEventAttributes {
            start_to_fire_timeout: Some(prost_types::Duration { seconds, nanos: 0 }),
            ..Default::default()
        };
        (EventType::TimerStarted, Attributes::TimerStartedEventAttributes(a))
    }

    fn fired(started_event_id: i64) -> (EventType, Attributes) {
        let a = h::TimerFiredEventAttributes { started_event_id, ..Default::default() };
        (EventType::TimerFired, Attributes::TimerFiredEventAttributes(a))
    }

    #[test]
    fn history_check_detects_timer_fired_early_or_twice() {
        assert_eq!(run(vec![timer(1), fired(1)]).wrong, [""; 0]);
        let early = run(vec![timer(2), fired(1)]).wrong;
        assert!(early[0].contains("too early"), "{early:?}");
        let twice = run(vec![timer(1), fired(1), fired(1)]).wrong;
        assert!(twice[0].contains("fired twice"), "{twice:?}");
    }

    #[test]
    fn history_check_detects_gaps_duplicates_and_events_after_close() {
        let mut gap = run(vec![signal("a")]);
        gap.take(&HistoryEvent { event_id: 3, ..Default::default() });
        assert_eq!(gap.wrong, ["event 3 follows event 1"]);
        let twice = run(vec![signal("a"), signal("b"), signal("a")]).wrong;
        assert!(twice[0].contains("request ID a was recorded twice"), "{twice:?}");
        let end = Attributes::WorkflowExecutionTerminatedEventAttributes(Default::default());
        let late = run(vec![(EventType::WorkflowExecutionTerminated, end), signal("a")]).wrong;
        assert_eq!(late, ["event 2 comes after the run's close event"]);
    }

    #[test]
    fn history_check_records_why_activity_was_retried() {
        let scheduled = h::ActivityTaskScheduledEventAttributes {
            activity_type: Some(ActivityType { name: "charge".into() }),
            ..Default::default()
        };
        let timeout = TimeoutFailureInfo {
            timeout_type: TimeoutType::StartToClose.into(),
            ..Default::default()
        };
        let started = h::ActivityTaskStartedEventAttributes {
            scheduled_event_id: 1,
            attempt: 3,
            last_failure: Some(Failure {
                failure_info: Some(FailureInfo::TimeoutFailureInfo(timeout)),
                ..Default::default()
            }),
            ..Default::default()
        };
        let facts = run(vec![
            (
                EventType::ActivityTaskScheduled,
                Attributes::ActivityTaskScheduledEventAttributes(scheduled),
            ),
            (
                EventType::ActivityTaskStarted,
                Attributes::ActivityTaskStartedEventAttributes(started),
            ),
        ]);
        let repetition = Repetition {
            activity: "charge".into(),
            reason: "its worker did not respond in time".into(),
        };
        assert_eq!(facts.repetitions, [(repetition, 2)].into());
    }
}
