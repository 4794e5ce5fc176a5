//! Commands of simulated workflows. To add a kind of command, add a row to [`COMMANDS`]: a function that
//! makes one, and the type of its event.

mod families;
pub(crate) mod nexus;

use std::collections::{BTreeMap, BTreeSet};

use everspan_proto::{
    command::{self as commandpb, Command, command::Attributes},
    common::{ActivityType, Memo, Payload, RetryPolicy},
    enums::{CommandType, EventType},
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
    history::{HistoryEvent, history_event::Attributes as EventAttributes},
};

use self::{
    families::{cancel_external, child, continue_as_new, search_attributes, signal_external},
    nexus::{operation, operation_cancel},
};
use crate::{
    histories::{answer, closes_operation},
    payload,
    rng::Rng,
    setup::{QUEUE, Setup},
    workload::{millis, queue},
};

/// A run's state, as a worker derives it from the history.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunView {
    pub(crate) last_event: i64,
    pub(crate) started: i64,
    /// Scheduled events of open activities.
    pub(crate) activities: BTreeSet<i64>,
    /// Names of running timers, by started event.
    pub(crate) timers: BTreeMap<i64, String>,
    /// Initiated events without a final answer: open children, signals and cancel requests.
    pub(crate) others: BTreeSet<i64>,
    /// Open Nexus operations by scheduled event, and whether their cancellation was requested.
    pub(crate) operations: BTreeMap<i64, bool>,
    /// Updates that are accepted and not completed.
    pub(crate) updates: BTreeSet<String>,
    pub(crate) cancel_requested: bool,
    /// Last event that a task showed before it was part of the history. It may never become part of it.
    pub(crate) shown_up_to: i64,
}

impl RunView {
    /// Adds new events. Returns false if there is a gap before them.
    pub(crate) fn extend(&mut self, events: &[HistoryEvent]) -> bool {
        for event in events {
            if event.event_id <= self.last_event {
                continue;
            }
            // The task's events are part of the history now, and are not sent again.
            let became_so =
                self.shown_up_to > self.last_event && event.event_id == self.shown_up_to + 1;
            if event.event_id != self.last_event + 1 && !became_so {
                return false;
            }
            self.last_event = event.event_id;
            self.see(event);
        }
        true
    }

    fn see(&mut self, event: &HistoryEvent) {
        match &event.attributes {
            Some(EventAttributes::ActivityTaskScheduledEventAttributes(_)) => {
                self.activities.insert(event.event_id);
            }
            Some(EventAttributes::ActivityTaskCompletedEventAttributes(a)) => {
                self.activities.remove(&a.scheduled_event_id);
            }
            Some(EventAttributes::ActivityTaskFailedEventAttributes(a)) => {
                self.activities.remove(&a.scheduled_event_id);
            }
            Some(EventAttributes::ActivityTaskTimedOutEventAttributes(a)) => {
                self.activities.remove(&a.scheduled_event_id);
            }
            Some(EventAttributes::ActivityTaskCanceledEventAttributes(a)) => {
                self.activities.remove(&a.scheduled_event_id);
            }
            Some(EventAttributes::TimerStartedEventAttributes(a)) => {
                self.timers.insert(event.event_id, a.timer_id.clone());
            }
            Some(EventAttributes::TimerFiredEventAttributes(a)) => {
                self.timers.remove(&a.started_event_id);
            }
            Some(EventAttributes::TimerCanceledEventAttributes(a)) => {
                self.timers.remove(&a.started_event_id);
            }
            Some(EventAttributes::WorkflowExecutionCancelRequestedEventAttributes(_)) => {
                self.cancel_requested = true;
            }
            Some(EventAttributes::WorkflowExecutionUpdateAcceptedEventAttributes(a)) => {
                self.updates.insert(a.protocol_instance_id.clone());
            }
            Some(EventAttributes::WorkflowExecutionUpdateCompletedEventAttributes(a)) => {
                self.updates.remove(&a.meta.clone().unwrap_or_default().update_id);
            }
            Some(
                EventAttributes::StartChildWorkflowExecutionInitiatedEventAttributes(_)
                | EventAttributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(_)
                | EventAttributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(_),
            ) => {
                self.others.insert(event.event_id);
            }
            Some(EventAttributes::NexusOperationScheduledEventAttributes(_)) => {
                self.operations.insert(event.event_id, false);
            }
            Some(EventAttributes::NexusOperationCancelRequestedEventAttributes(a)) => {
                self.operations
                    .entry(a.scheduled_event_id)
                    .and_modify(|requested| *requested = true);
            }
            _ => {
                if let Some(id) = closes_operation(event) {
                    self.operations.remove(&id);
                }
                if let Some(answer) = answer(event)
                    && answer.is_last
                {
                    self.others.remove(&answer.initiated_event_id);
                }
            }
        }
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.activities.is_empty()
            && self.timers.is_empty()
            && self.others.is_empty()
            && self.operations.is_empty()
            && self.updates.is_empty()
    }
}

/// Input for a function that makes a command.
pub(crate) struct CommandDraft<'a> {
    pub(crate) rng: &'a mut Rng,
    pub(crate) view: &'a RunView,
    /// Unique in the simulation.
    pub(crate) name: String,
}

/// A row of [`COMMANDS`].
#[derive(Debug)]
pub(crate) struct CommandKind {
    /// Part of the IDs of its commands.
    pub(crate) name: &'static str,
    pub(crate) weight: u32,
    /// Returns none if the run has nothing to apply the command to.
    pub(crate) make: fn(&mut CommandDraft<'_>) -> Option<Command>,
    pub(crate) command: CommandType,
    /// The event that the command adds when its task is completed.
    pub(crate) event: EventType,
    /// True if it closes the run, and so must be the last command.
    pub(crate) closes: bool,
}

macro_rules! row {
    ($name:literal, $weight:literal, $make:ident, $command:ident => $event:ident) => {
        row!($name, $weight, $make, $command => $event, false)
    };
    ($name:literal, $weight:literal, $make:ident, $command:ident => $event:ident, $closes:literal) => {
        CommandKind {
            name: $name,
            weight: $weight,
            make: $make,
            command: CommandType::$command,
            event: EventType::$event,
            closes: $closes,
        }
    };
}

/// All kinds of commands.
pub(crate) const COMMANDS: &[CommandKind] = &[
    row!("activity", 30, activity, ScheduleActivityTask => ActivityTaskScheduled),
    row!("activity-cancel", 8, activity_cancel, RequestCancelActivityTask => ActivityTaskCancelRequested),
    row!("timer", 20, timer, StartTimer => TimerStarted),
    row!("timer-cancel", 8, timer_cancel, CancelTimer => TimerCanceled),
    row!("marker", 8, marker, RecordMarker => MarkerRecorded),
    row!("memo", 4, memo, ModifyWorkflowProperties => WorkflowPropertiesModified),
    row!("attributes", 3, search_attributes, UpsertWorkflowSearchAttributes => UpsertWorkflowSearchAttributes),
    row!("child", 12, child, StartChildWorkflowExecution => StartChildWorkflowExecutionInitiated),
    row!("signal-other", 8, signal_external, SignalExternalWorkflowExecution => SignalExternalWorkflowExecutionInitiated),
    row!("cancel-other", 4, cancel_external, RequestCancelExternalWorkflowExecution => RequestCancelExternalWorkflowExecutionInitiated),
    row!("operation", 10, operation, ScheduleNexusOperation => NexusOperationScheduled),
    row!("operation-cancel", 4, operation_cancel, RequestCancelNexusOperation => NexusOperationCancelRequested),
    row!("bad-activity", 2, bad_activity, ScheduleActivityTask => ActivityTaskScheduled),
    row!("bad-timer", 2, bad_timer, CancelTimer => TimerCanceled),
    row!("complete", 4, complete, CompleteWorkflowExecution => WorkflowExecutionCompleted, true),
    row!("fail", 2, fail, FailWorkflowExecution => WorkflowExecutionFailed, true),
    row!("fail-once", 3, fail_once, FailWorkflowExecution => WorkflowExecutionFailed, true),
    row!("continue", 4, continue_as_new, ContinueAsNewWorkflowExecution => WorkflowExecutionContinuedAsNew, true),
    row!("cancel", 2, cancel, CancelWorkflowExecution => WorkflowExecutionCanceled, true),
];

/// The event that a command adds.
pub(crate) fn event_of(command: CommandType) -> Option<EventType> {
    COMMANDS.iter().find(|k| k.command == command).map(|k| k.event)
}

pub(crate) fn command(kind: CommandType, attributes: Attributes) -> Option<Command> {
    Some(Command { command_type: kind as i32, attributes: Some(attributes), ..Command::default() })
}

fn activity(d: &mut CommandDraft<'_>) -> Option<Command> {
    let attempts = [0, 1, 1, 2, 5][d.rng.below(5)];
    let heartbeat = d.rng.chance(40).then(|| millis(d.rng, 500, 5_000)).flatten();
    let close = d.rng.chance(60).then(|| millis(d.rng, 1_000, 40_000)).flatten();
    let start = d.rng.chance(30).then(|| millis(d.rng, 500, 20_000)).flatten();
    command(
        CommandType::ScheduleActivityTask,
        Attributes::ScheduleActivityTaskCommandAttributes(
            commandpb::ScheduleActivityTaskCommandAttributes {
                activity_id: d.name.clone(),
                activity_type: Some(ActivityType { name: crate::setup::ACTIVITY_TYPE.into() }),
                task_queue: queue(QUEUE),
                input: payload::text(&d.name),
                schedule_to_close_timeout: close,
                schedule_to_start_timeout: start,
                start_to_close_timeout: millis(d.rng, 500, 25_000),
                heartbeat_timeout: heartbeat,
                retry_policy: Some(RetryPolicy {
                    initial_interval: millis(d.rng, 100, 2_000),
                    backoff_coefficient: 1.5,
                    maximum_interval: millis(d.rng, 2_000, 5_000),
                    maximum_attempts: attempts,
                    ..RetryPolicy::default()
                }),
                ..Default::default()
            },
        ),
    )
}

/// Two children for a run that has none. It then only waits for them.
pub(crate) fn family(rng: &mut Rng, view: &RunView, name: &str) -> Vec<Command> {
    let count = if view.others.is_empty() { 2 } else { 0 };
    let draft = |n| child(&mut CommandDraft { rng, view, name: format!("{name}.{n}.family") });
    (0..count).filter_map(draft).collect()
}

/// More activities for a run that has few, so that some wait for the permits of concurrency limits.
pub(crate) fn crowd(rng: &mut Rng, view: &RunView, name: &str) -> Vec<Command> {
    let count = if view.activities.len() < 3 { rng.below(4) } else { 0 };
    let draft = |n| activity(&mut CommandDraft { rng, view, name: format!("{name}.{n}.crowd") });
    (0..count).filter_map(draft).collect()
}

fn activity_cancel(d: &mut CommandDraft<'_>) -> Option<Command> {
    let open: Vec<i64> = d.view.activities.iter().copied().collect();
    let scheduled_event_id = *d.rng.pick(&open)?;
    command(
        CommandType::RequestCancelActivityTask,
        Attributes::RequestCancelActivityTaskCommandAttributes(
            commandpb::RequestCancelActivityTaskCommandAttributes { scheduled_event_id },
        ),
    )
}

fn timer(d: &mut CommandDraft<'_>) -> Option<Command> {
    // Only a few names, so that they are reused.
    let timer_id = format!("timer{}", d.rng.below(4));
    if d.view.timers.values().any(|t| *t == timer_id) && d.rng.chance(90) {
        return None;
    }
    let start_to_fire_timeout = millis(d.rng, 1, 15_000);
    command(
        CommandType::StartTimer,
        Attributes::StartTimerCommandAttributes(commandpb::StartTimerCommandAttributes {
            timer_id,
            start_to_fire_timeout,
        }),
    )
}

fn timer_cancel(d: &mut CommandDraft<'_>) -> Option<Command> {
    let running: Vec<&String> = d.view.timers.values().collect();
    let timer_id = (*d.rng.pick(&running)?).clone();
    command(
        CommandType::CancelTimer,
        Attributes::CancelTimerCommandAttributes(commandpb::CancelTimerCommandAttributes {
            timer_id,
        }),
    )
}

fn marker(d: &mut CommandDraft<'_>) -> Option<Command> {
    command(
        CommandType::RecordMarker,
        Attributes::RecordMarkerCommandAttributes(commandpb::RecordMarkerCommandAttributes {
            marker_name: d.name.clone(),
            ..Default::default()
        }),
    )
}

fn memo(d: &mut CommandDraft<'_>) -> Option<Command> {
    // Only one field: the order of a map's fields on the wire is random, whatever the seed.
    let value = Payload { data: d.name.clone().into(), ..Payload::default() };
    let upserted_memo = Some(Memo { fields: [("memo".to_owned(), value)].into() });
    command(
        CommandType::ModifyWorkflowProperties,
        Attributes::ModifyWorkflowPropertiesCommandAttributes(
            commandpb::ModifyWorkflowPropertiesCommandAttributes { upserted_memo },
        ),
    )
}

fn bad_activity(d: &mut CommandDraft<'_>) -> Option<Command> {
    command(
        CommandType::ScheduleActivityTask,
        Attributes::ScheduleActivityTaskCommandAttributes(
            commandpb::ScheduleActivityTaskCommandAttributes {
                activity_id: d.name.clone(),
                activity_type: Some(ActivityType { name: "without timeouts".into() }),
                task_queue: queue(QUEUE),
                ..Default::default()
            },
        ),
    )
}

fn bad_timer(_: &mut CommandDraft<'_>) -> Option<Command> {
    command(
        CommandType::CancelTimer,
        Attributes::CancelTimerCommandAttributes(commandpb::CancelTimerCommandAttributes {
            timer_id: "never started".into(),
        }),
    )
}

pub(crate) fn complete(d: &mut CommandDraft<'_>) -> Option<Command> {
    command(
        CommandType::CompleteWorkflowExecution,
        Attributes::CompleteWorkflowExecutionCommandAttributes(
            commandpb::CompleteWorkflowExecutionCommandAttributes {
                result: payload::text(&d.name),
            },
        ),
    )
}

/// An application failure with this message.
pub(crate) fn failure(message: &str, non_retryable: bool) -> Option<Failure> {
    Some(Failure {
        message: message.to_owned(),
        failure_info: Some(FailureInfo::ApplicationFailureInfo(ApplicationFailureInfo {
            r#type: "Simulated".into(),
            non_retryable,
            ..Default::default()
        })),
        ..Failure::default()
    })
}

fn fail(d: &mut CommandDraft<'_>) -> Option<Command> {
    command(
        CommandType::FailWorkflowExecution,
        Attributes::FailWorkflowExecutionCommandAttributes(
            commandpb::FailWorkflowExecutionCommandAttributes { failure: failure(&d.name, true) },
        ),
    )
}

/// Can be retried: if the run has a retry policy, another run follows.
fn fail_once(d: &mut CommandDraft<'_>) -> Option<Command> {
    command(
        CommandType::FailWorkflowExecution,
        Attributes::FailWorkflowExecutionCommandAttributes(
            commandpb::FailWorkflowExecutionCommandAttributes { failure: failure(&d.name, false) },
        ),
    )
}

fn cancel(d: &mut CommandDraft<'_>) -> Option<Command> {
    if !d.view.cancel_requested {
        return None;
    }
    command(
        CommandType::CancelWorkflowExecution,
        Attributes::CancelWorkflowExecutionCommandAttributes(Default::default()),
    )
}

/// Up to three commands. A command that closes the run comes last.
pub(crate) fn draw(rng: &mut Rng, setup: &Setup, view: &RunView, name: &str) -> Vec<Command> {
    let mut commands = Vec::new();
    for n in 0..rng.below(4) {
        let kind = rng.weighted(COMMANDS, |k| setup.weight(k.name, k.weight));
        let mut draft = CommandDraft { rng, view, name: format!("{name}.{n}.{}", kind.name) };
        if let Some(command) = (kind.make)(&mut draft) {
            commands.push(command);
            if kind.closes {
                break;
            }
        }
    }
    commands
}
