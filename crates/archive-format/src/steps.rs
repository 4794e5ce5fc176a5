//! Derives the rows of a run's activities, children and timers from its history.

use std::collections::HashMap;

use bytes::Bytes;
use everspan_proto::{
    enums::EventType,
    failure::{Failure, failure::FailureInfo},
    history::{HistoryEvent, history_event::Attributes},
    workflow::PendingActivityInfo,
};
use everspan_types::Time;
use everspan_visibility::Record;
use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};

use crate::{
    columns::{activities as activity, children as child, timers as timer},
    error::{Result, damaged},
    histories::first_field_slices,
    order::micros,
    table::{Cell, Row, Table},
};

/// Longest message or type of a failure in a row, in bytes. The history has the whole text.
const FAILURE_BYTES_MAX: usize = 1000;
/// The number of the field `event_type` in a `HistoryEvent`.
const EVENT_TYPE_FIELD: u32 = 3;

/// The rows of one run in the tables of steps, in the order of their first events.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StepRows {
    pub activities: Vec<Row>,
    pub children: Vec<Row>,
    pub timers: Vec<Row>,
}

impl StepRows {
    /// Takes the rows of a table. `workflows` has none.
    pub fn take(&mut self, table: Table) -> Vec<Row> {
        self.of(table).map(std::mem::take).unwrap_or_default()
    }

    fn of(&mut self, table: Table) -> Option<&mut Vec<Row>> {
        match table {
            Table::Workflows => None,
            Table::Activities => Some(&mut self.activities),
            Table::Children => Some(&mut self.children),
            Table::Timers => Some(&mut self.timers),
        }
    }
}

/// Collects the steps of one run, open or closed, from its events in order.
#[derive(Debug)]
pub struct Steps {
    /// The columns that name the run. All tables of steps begin with them.
    run: [Cell; 4],
    is_closed: bool,
    rows: StepRows,
}

impl Steps {
    /// Begins the steps of this run.
    #[must_use]
    pub fn new(record: &Record) -> Steps {
        let run = [
            text(&record.workflow_id),
            Cell::Text(record.run_id.to_string()),
            text(&record.workflow_type),
            record.close_time.map_or(Cell::Null, |time| Cell::Time(micros(time))),
        ];
        Steps { run, is_closed: record.close_time.is_some(), rows: StepRows::default() }
    }

    /// Adds the events of an encoded `History`, which may be a part of the whole.
    ///
    /// # Errors
    /// If the bytes are no history.
    pub fn add_encoded(&mut self, history: &Bytes) -> Result<()> {
        for event in first_field_slices(history) {
            let event = event.ok_or_else(|| damaged("a history", "it holds no events"))?;
            if may_be_step(event) {
                let event = HistoryEvent::decode(history.slice_ref(event));
                self.add(&event.map_err(|e| damaged("a history", e))?);
            }
        }
        Ok(())
    }

    /// Adds the next event.
    pub fn add(&mut self, event: &HistoryEvent) {
        let Some(attributes) = &event.attributes else { return };
        let time = event.event_time.as_ref().map(|time| micros(Time::from_proto(time)));
        let time = time.map_or(Cell::Null, Cell::Time);
        self.add_activity(event.event_id, &time, attributes);
        self.add_child(event.event_id, &time, attributes);
        self.add_timer(event.event_id, &time, attributes);
    }

    /// True if the events so far lack the end of an activity.
    #[must_use]
    pub fn has_open_activities(&self) -> bool {
        self.rows.activities.iter().any(is_open)
    }

    /// Adds the attempts of activities that have not ended, from the run's description. Call it after the last event.
    pub fn add_pending(&mut self, pending: &[PendingActivityInfo]) {
        let by_id: HashMap<&str, &PendingActivityInfo> =
            pending.iter().map(|info| (info.activity_id.as_str(), info)).collect();
        // An activity that has ended may have the same ID.
        for row in self.rows.activities.iter_mut().filter(|row| is_open(row)) {
            let found = row[activity::ACTIVITY_ID].as_text().and_then(|id| by_id.get(id).copied());
            let Some(info) = found else { continue };
            let start = info.last_started_time.as_ref().map(|time| micros(Time::from_proto(time)));
            if start.is_some() || info.attempt > 1 || info.last_failure.is_some() {
                let start = start.map_or(Cell::Null, Cell::Time);
                let (worker, failure) = (&info.last_worker_identity, info.last_failure.as_ref());
                set_attempt(row, info.attempt, &start, worker, failure.map(cells));
            }
        }
    }

    /// The rows of all steps so far.
    #[must_use]
    pub fn finish(self) -> StepRows {
        self.rows
    }

    /// The status of a step whose end the history does not have.
    fn open_status(&self, while_open: &str) -> Cell {
        text(if self.is_closed { "Unfinished" } else { while_open })
    }

    fn new_row(&self, table: Table, event_id: i64) -> Row {
        let mut row = table.empty_row();
        row[..self.run.len()].clone_from_slice(&self.run);
        row[activity::EVENT_ID] = Cell::Int(event_id);
        row
    }

    fn row(&mut self, table: Table, event_id: i64) -> Option<&mut Row> {
        let rows = self.rows.of(table)?;
        let found = rows.binary_search_by_key(&Some(event_id), |r| r[activity::EVENT_ID].as_int());
        rows.get_mut(found.ok()?)
    }

    fn add_activity(&mut self, event_id: i64, time: &Cell, attributes: &Attributes) -> Option<()> {
        let (scheduled, status, failure) = match attributes {
            Attributes::ActivityTaskScheduledEventAttributes(a) => {
                let mut row = self.new_row(Table::Activities, event_id);
                row[activity::ACTIVITY_ID] = text(&a.activity_id);
                row[activity::TYPE] = optional(a.activity_type.as_ref().map(|t| &t.name));
                row[activity::STATUS] = self.open_status("Pending");
                row[activity::TASK_QUEUE] = optional(a.task_queue.as_ref().map(|q| &q.name));
                row[activity::SCHEDULE_TIME] = time.clone();
                self.rows.activities.push(row);
                return Some(());
            }
            Attributes::ActivityTaskStartedEventAttributes(a) => {
                let row = self.row(Table::Activities, a.scheduled_event_id)?;
                set_attempt(row, a.attempt, time, &a.identity, a.last_failure.as_ref().map(cells));
                return Some(());
            }
            Attributes::ActivityTaskCompletedEventAttributes(a) => {
                (a.scheduled_event_id, "Completed", None)
            }
            Attributes::ActivityTaskFailedEventAttributes(a) => {
                (a.scheduled_event_id, "Failed", a.failure.as_ref().map(cells))
            }
            Attributes::ActivityTaskTimedOutEventAttributes(a) => {
                (a.scheduled_event_id, "TimedOut", a.failure.as_ref().map(cells))
            }
            Attributes::ActivityTaskCanceledEventAttributes(a) => {
                (a.scheduled_event_id, "Canceled", None)
            }
            _ => return None,
        };
        let row = self.row(Table::Activities, scheduled)?;
        row[activity::STATUS] = text(status);
        row[activity::CLOSE_TIME] = time.clone();
        row[activity::DURATION] = seconds(&row[activity::START_TIME], time);
        row[activity::TOTAL_DURATION] = seconds(&row[activity::SCHEDULE_TIME], time);
        if let Some(failure) = failure {
            (row[activity::FAILURE_TYPE], row[activity::FAILURE_MESSAGE]) = failure;
        }
        Some(())
    }

    fn add_child(&mut self, event_id: i64, time: &Cell, attributes: &Attributes) -> Option<()> {
        let (initiated, status, failure) = match attributes {
            Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
                let mut row = self.new_row(Table::Children, event_id);
                row[child::CHILD_WORKFLOW_ID] = text(&a.workflow_id);
                row[child::TYPE] = optional(a.workflow_type.as_ref().map(|t| &t.name));
                row[child::STATUS] = self.open_status("Pending");
                row[child::TASK_QUEUE] = optional(a.task_queue.as_ref().map(|q| &q.name));
                row[child::SCHEDULE_TIME] = time.clone();
                self.rows.children.push(row);
                return Some(());
            }
            Attributes::ChildWorkflowExecutionStartedEventAttributes(a) => {
                let status = self.open_status("Running");
                let row = self.row(Table::Children, a.initiated_event_id)?;
                row[child::CHILD_RUN_ID] =
                    optional(a.workflow_execution.as_ref().map(|e| &e.run_id));
                row[child::STATUS] = status;
                row[child::START_TIME] = time.clone();
                return Some(());
            }
            Attributes::StartChildWorkflowExecutionFailedEventAttributes(a) => {
                let cause = a.cause().as_str_name();
                let cause =
                    cause.trim_start_matches("START_CHILD_WORKFLOW_EXECUTION_FAILED_CAUSE_");
                (a.initiated_event_id, "StartFailed", Some((text(cause), Cell::Null)))
            }
            Attributes::ChildWorkflowExecutionCompletedEventAttributes(a) => {
                (a.initiated_event_id, "Completed", None)
            }
            Attributes::ChildWorkflowExecutionFailedEventAttributes(a) => {
                (a.initiated_event_id, "Failed", a.failure.as_ref().map(cells))
            }
            Attributes::ChildWorkflowExecutionCanceledEventAttributes(a) => {
                (a.initiated_event_id, "Canceled", None)
            }
            Attributes::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
                (a.initiated_event_id, "TimedOut", None)
            }
            Attributes::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
                (a.initiated_event_id, "Terminated", None)
            }
            _ => return None,
        };
        let row = self.row(Table::Children, initiated)?;
        row[child::STATUS] = text(status);
        row[child::CLOSE_TIME] = time.clone();
        row[child::DURATION] = seconds(&row[child::START_TIME], time);
        (row[child::FAILURE_TYPE], row[child::FAILURE_MESSAGE]) = failure.unwrap_or_default();
        Some(())
    }

    fn add_timer(&mut self, event_id: i64, time: &Cell, attributes: &Attributes) -> Option<()> {
        let (started, status) = match attributes {
            Attributes::TimerStartedEventAttributes(a) => {
                let mut row = self.new_row(Table::Timers, event_id);
                row[timer::TIMER_ID] = text(&a.timer_id);
                row[timer::STATUS] = self.open_status("Pending");
                row[timer::START_TIME] = time.clone();
                if let Some(timeout) = &a.start_to_fire_timeout {
                    let seconds = timeout.seconds as f64 + f64::from(timeout.nanos) / 1e9;
                    row[timer::TIMEOUT] = Cell::Double(seconds);
                }
                self.rows.timers.push(row);
                return Some(());
            }
            Attributes::TimerFiredEventAttributes(a) => (a.started_event_id, "Fired"),
            Attributes::TimerCanceledEventAttributes(a) => (a.started_event_id, "Canceled"),
            _ => return None,
        };
        let row = self.row(Table::Timers, started)?;
        row[timer::STATUS] = text(status);
        row[timer::CLOSE_TIME] = time.clone();
        row[timer::DURATION] = seconds(&row[timer::START_TIME], time);
        Some(())
    }
}

/// False for the most frequent events that belong to no step. It decodes only the first fields of an encoded event.
fn may_be_step(event: &[u8]) -> bool {
    !matches!(
        event_type(event),
        Some(
            EventType::WorkflowExecutionStarted
                | EventType::WorkflowExecutionCompleted
                | EventType::WorkflowExecutionSignaled
                | EventType::WorkflowTaskScheduled
                | EventType::WorkflowTaskStarted
                | EventType::WorkflowTaskCompleted
                | EventType::MarkerRecorded
        )
    )
}

fn event_type(mut event: &[u8]) -> Option<EventType> {
    loop {
        match decode_key(&mut event).ok()? {
            (EVENT_TYPE_FIELD, WireType::Varint) => {
                let number = i32::try_from(decode_varint(&mut event).ok()?).ok()?;
                return EventType::try_from(number).ok();
            }
            (field, wire) => skip_field(wire, field, &mut event, DecodeContext::default()).ok()?,
        }
    }
}

fn is_open(row: &Row) -> bool {
    row[activity::CLOSE_TIME] == Cell::Null
}

/// Records an activity's last attempt, with the failure of the one before it.
fn set_attempt(
    row: &mut Row,
    attempt: i32,
    start: &Cell,
    worker: &str,
    failure: Option<(Cell, Cell)>,
) {
    row[activity::START_TIME] = start.clone();
    row[activity::ATTEMPTS] = Cell::Int(attempt.into());
    row[activity::WORKER] = text(worker);
    if attempt <= 1 {
        row[activity::QUEUE_WAIT] = seconds(&row[activity::SCHEDULE_TIME], start);
    }
    if let Some(failure) = failure {
        (row[activity::FAILURE_TYPE], row[activity::FAILURE_MESSAGE]) = failure;
    }
}

fn text(text: &str) -> Cell {
    Cell::Text(text.to_owned())
}

fn optional(value: Option<&String>) -> Cell {
    value.map_or(Cell::Null, |value| text(value))
}

/// Never negative, although the clocks of two leaders may differ.
fn seconds(from: &Cell, to: &Cell) -> Cell {
    let times = from.as_time().zip(to.as_time());
    times.map_or(Cell::Null, |(from, to)| Cell::Double((to - from).max(0) as f64 / 1e6))
}

/// The type and the message of a failure.
fn cells(failure: &Failure) -> (Cell, Cell) {
    let kind = match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) if !info.r#type.is_empty() => &info.r#type,
        Some(FailureInfo::ApplicationFailureInfo(_)) => "ApplicationFailure",
        Some(FailureInfo::TimeoutFailureInfo(_)) => "TimeoutFailure",
        Some(FailureInfo::CanceledFailureInfo(_)) => "CanceledFailure",
        Some(FailureInfo::TerminatedFailureInfo(_)) => "TerminatedFailure",
        Some(FailureInfo::ServerFailureInfo(_)) => "ServerFailure",
        Some(FailureInfo::ActivityFailureInfo(_)) => "ActivityFailure",
        Some(FailureInfo::ChildWorkflowExecutionFailureInfo(_)) => "ChildWorkflowFailure",
        _ => "Failure",
    };
    (cut(kind), cut(&failure.message))
}

fn cut(whole: &str) -> Cell {
    let end = (0..=whole.len().min(FAILURE_BYTES_MAX)).rfind(|end| whole.is_char_boundary(*end));
    text(&whole[..end.unwrap_or(0)])
}
