//! Splits a history into what a worker has handled and the workflow task that is still pending.

use std::time::{Duration, SystemTime};

use everspan_execution::fold::closing_status;
use everspan_proto::{
    enums::{EventType, TimeoutType, WorkflowTaskFailedCause},
    history::{
        HistoryEvent, WorkflowTaskCompletedEventAttributes, WorkflowTaskStartedEventAttributes,
        history_event::Attributes,
    },
};

/// A task that is scheduled this soon after another one's completion may be a heartbeat.
const HEARTBEAT_GAP_MAX: Duration = Duration::from_millis(20);

/// Why a run's pending workflow task fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StuckTaskCause {
    Code,
    /// The task has no new events. An update is recorded only after a worker accepts it.
    Update,
    Server(WorkflowTaskFailedCause),
}

pub(crate) fn is_closed(events: &[HistoryEvent]) -> bool {
    events.last().is_some_and(|event| closing_status(event.event_type()).is_some())
}

pub(crate) fn time_of(event: &HistoryEvent) -> Option<SystemTime> {
    event.event_time?.try_into().ok()
}

pub(crate) fn last_index(events: &[HistoryEvent], kind: EventType) -> Option<usize> {
    events.iter().rposition(|event| event.event_type() == kind)
}

pub(crate) fn next_id(events: &[HistoryEvent]) -> i64 {
    events.last().map_or(1, |event| event.event_id + 1)
}

/// The events through the commands of the last completed task. Empty if there is no such task.
pub(crate) fn handled_events(events: &[HistoryEvent]) -> &[HistoryEvent] {
    let Some(completed) = last_index(events, EventType::WorkflowTaskCompleted) else { return &[] };
    let commands = events[completed + 1..].iter().take_while(|e| is_of_command(e.event_type()));
    &events[..=completed + commands.count()]
}

/// What [`handled_events`] was before the last task completed.
pub(crate) fn before_last_task(events: &[HistoryEvent]) -> &[HistoryEvent] {
    handled_events(&events[..last_index(events, EventType::WorkflowTaskCompleted).unwrap_or(0)])
}

/// True if the worker may have completed its last task only to gain time for a local activity.
pub(crate) fn ends_in_heartbeat(events: &[HistoryEvent]) -> bool {
    let (done, rest) = events.split_at(handled_events(events).len());
    let scheduled = rest.iter().find(|e| e.event_type() == EventType::WorkflowTaskScheduled);
    let times = done.last().and_then(time_of).zip(scheduled.and_then(time_of));
    times
        .is_some_and(|(end, next)| next.duration_since(end).unwrap_or_default() < HEARTBEAT_GAP_MAX)
}

/// None unless the run is open and its pending task has failed.
pub(crate) fn stuck_cause(events: &[HistoryEvent]) -> Option<StuckTaskCause> {
    use WorkflowTaskFailedCause as C;
    if is_closed(events) {
        return None;
    }
    let rest = &events[handled_events(events).len()..];
    let mut inputs = rest.iter().take_while(|e| e.event_type() != EventType::WorkflowTaskStarted);
    let is_for_update = inputs.all(|event| {
        matches!(
            event.event_type(),
            EventType::WorkflowTaskScheduled | EventType::WorkflowExecutionUpdateAdmitted
        )
    });
    rest.iter().rev().find_map(|event| match event.attributes.as_ref()? {
        Attributes::WorkflowTaskTimedOutEventAttributes(a) => {
            (a.timeout_type() == TimeoutType::StartToClose).then_some(StuckTaskCause::Code)
        }
        Attributes::WorkflowTaskFailedEventAttributes(a) => match a.cause() {
            C::UnhandledCommand
            | C::ResetWorkflow
            | C::ResetStickyTaskQueue
            | C::ForceCloseCommand
            | C::FailoverCloseCommand => None,
            C::Unspecified | C::WorkflowWorkerUnhandledFailure if is_for_update => {
                Some(StuckTaskCause::Update)
            }
            C::Unspecified | C::WorkflowWorkerUnhandledFailure | C::NonDeterministicError => {
                Some(StuckTaskCause::Code)
            }
            cause => Some(StuckTaskCause::Server(cause)),
        },
        _ => None,
    })
}

/// The history as if its pending task, or else its first one, had completed without commands.
pub(crate) fn with_pending_task(
    events: &[HistoryEvent],
    now: SystemTime,
) -> Option<Vec<HistoryEvent>> {
    let done = handled_events(events).len();
    let last = |kind| last_index(events, kind).filter(|index| *index >= done);
    let scheduled = last(EventType::WorkflowTaskScheduled);
    if is_closed(events) || (done > 0 && scheduled.is_none()) {
        return None;
    }
    let ended = last(EventType::WorkflowTaskFailed).max(last(EventType::WorkflowTaskTimedOut));
    let started = last(EventType::WorkflowTaskStarted).filter(|index| Some(*index) > ended);
    let mut events = events[..started.unwrap_or(events.len())].to_vec();
    let real = events.len();
    let scheduled_event_id = match scheduled.filter(|index| Some(*index) > ended) {
        Some(index) => events.get(index)?.event_id,
        None => schedule_task(&mut events),
    };
    run_task(&mut events, scheduled_event_id);
    events[real..].iter_mut().for_each(|event| event.event_time = Some(now.into()));
    Some(events)
}

/// Appends an event with the time of the previous one, and returns its ID.
pub(crate) fn append(
    events: &mut Vec<HistoryEvent>,
    kind: EventType,
    attributes: Attributes,
) -> i64 {
    let (event_id, event_time) = (next_id(events), events.last().and_then(|e| e.event_time));
    let (event_type, attributes) = (kind.into(), Some(attributes));
    events.push(HistoryEvent {
        event_id,
        event_time,
        event_type,
        attributes,
        ..Default::default()
    });
    event_id
}

pub(crate) fn schedule_task(events: &mut Vec<HistoryEvent>) -> i64 {
    let scheduled = Attributes::WorkflowTaskScheduledEventAttributes(Default::default());
    append(events, EventType::WorkflowTaskScheduled, scheduled)
}

pub(crate) fn start_task(events: &mut Vec<HistoryEvent>, scheduled_event_id: i64) -> i64 {
    let started = WorkflowTaskStartedEventAttributes { scheduled_event_id, ..Default::default() };
    let started = Attributes::WorkflowTaskStartedEventAttributes(started);
    append(events, EventType::WorkflowTaskStarted, started)
}

/// Appends the start and the completion of a task.
pub(crate) fn run_task(events: &mut Vec<HistoryEvent>, scheduled_event_id: i64) {
    let started_event_id = start_task(events, scheduled_event_id);
    let completed = WorkflowTaskCompletedEventAttributes {
        scheduled_event_id,
        started_event_id,
        ..Default::default()
    };
    let completed = Attributes::WorkflowTaskCompletedEventAttributes(completed);
    append(events, EventType::WorkflowTaskCompleted, completed);
}

pub(crate) fn is_of_command(kind: EventType) -> bool {
    use EventType as E;
    matches!(
        kind,
        E::ActivityTaskScheduled
            | E::ActivityTaskCancelRequested
            | E::TimerStarted
            | E::TimerCanceled
            | E::MarkerRecorded
            | E::StartChildWorkflowExecutionInitiated
            | E::SignalExternalWorkflowExecutionInitiated
            | E::RequestCancelExternalWorkflowExecutionInitiated
            | E::NexusOperationScheduled
            | E::NexusOperationCancelRequested
            | E::UpsertWorkflowSearchAttributes
            | E::WorkflowPropertiesModified
            | E::WorkflowExecutionUpdateAccepted
            | E::WorkflowExecutionUpdateCompleted
            | E::WorkflowExecutionUpdateRejected
            | E::WorkflowExecutionCompleted
            | E::WorkflowExecutionFailed
            | E::WorkflowExecutionCanceled
            | E::WorkflowExecutionContinuedAsNew
    )
}
