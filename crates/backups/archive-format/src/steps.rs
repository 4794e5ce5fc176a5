//! Derives the rows of a run's activities, children and timers from its history.

use bytes::Bytes;
use everspan_history::{RunStep, RunSteps, StepKind, StepOutcome};
use everspan_proto::{enums::EventType, history::HistoryEvent, workflow::PendingActivityInfo};
use everspan_types::Time;
use everspan_visibility::Record;
use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};

use crate::{
    columns::{activities as activity, children as child, timers as timer},
    error::{Result, damage_error},
    histories::first_field_slices,
    order::micros,
    table::{Cell, Row, Table},
};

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
        match table {
            Table::Workflows => Vec::new(),
            Table::Activities => std::mem::take(&mut self.activities),
            Table::Children => std::mem::take(&mut self.children),
            Table::Timers => std::mem::take(&mut self.timers),
        }
    }
}

/// Collects the steps of one run, open or closed, from its events in order.
#[derive(Debug)]
pub struct Steps {
    /// The columns that name the run. All tables of steps begin with them.
    run: [Cell; 4],
    is_closed: bool,
    steps: RunSteps,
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
        Steps { run, is_closed: record.close_time.is_some(), steps: RunSteps::default() }
    }

    /// Adds the events of an encoded `History`, which may be a part of the whole.
    ///
    /// # Errors
    /// If the bytes are no history.
    pub fn add_encoded(&mut self, history: &Bytes) -> Result<()> {
        for event in first_field_slices(history) {
            let event = event.ok_or_else(|| damage_error("a history", "it holds no events"))?;
            if may_be_step(event) {
                let event = HistoryEvent::decode(history.slice_ref(event));
                self.add(&event.map_err(|e| damage_error("a history", e))?);
            }
        }
        Ok(())
    }

    /// Adds the next event.
    pub fn add(&mut self, event: &HistoryEvent) {
        self.steps.fold(event);
    }

    /// True if the events so far lack the end of an activity.
    #[must_use]
    pub fn has_open_activities(&self) -> bool {
        self.steps.open(StepKind::Activity).next().is_some()
    }

    /// Adds the attempts of activities that have not ended, from the run's description. Call it after the last event.
    pub fn add_pending(&mut self, pending: &[PendingActivityInfo]) {
        self.steps.add_pending(pending);
    }

    /// The rows of all steps so far. A step that had ended before a reset has its row in the earlier run only.
    #[must_use]
    pub fn finish(self) -> StepRows {
        let mut rows = StepRows::default();
        for step in self.steps.own() {
            match step.kind {
                StepKind::Activity => rows.activities.push(self.activity_row(step)),
                StepKind::Child => rows.children.push(self.child_row(step)),
                StepKind::Timer => rows.timers.push(self.timer_row(step)),
                _ => {}
            }
        }
        rows
    }

    fn status(&self, step: &RunStep) -> Cell {
        text(match step.outcome {
            None if self.is_closed => "Unfinished",
            None if step.kind == StepKind::Child && step.started.is_some() => "Running",
            None => "Pending",
            Some(StepOutcome::Completed) if step.kind == StepKind::Timer => "Fired",
            Some(StepOutcome::Completed) => "Completed",
            Some(StepOutcome::Failed) => "Failed",
            Some(StepOutcome::StartFailed) => "StartFailed",
            Some(StepOutcome::TimedOut) => "TimedOut",
            Some(StepOutcome::Canceled) => "Canceled",
            Some(StepOutcome::Terminated) => "Terminated",
        })
    }

    fn new_row(&self, table: Table, event_id: i64) -> Row {
        let mut row = table.empty_row();
        row[..self.run.len()].clone_from_slice(&self.run);
        row[activity::EVENT_ID] = Cell::Int(event_id);
        row
    }

    fn activity_row(&self, step: &RunStep) -> Row {
        let mut row = self.new_row(Table::Activities, step.first);
        row[activity::ACTIVITY_ID] = text(&step.id);
        row[activity::TYPE] = optional(step.type_name.as_deref());
        row[activity::STATUS] = self.status(step);
        row[activity::TASK_QUEUE] = optional(step.task_queue.as_deref());
        row[activity::SCHEDULE_TIME] = time(Some(step.begun));
        row[activity::START_TIME] = time(step.started);
        row[activity::CLOSE_TIME] = time(step.closed);
        row[activity::DURATION] = seconds(step.started, step.closed);
        (row[activity::FAILURE_TYPE], row[activity::FAILURE_MESSAGE]) = failure(step);
        row[activity::TOTAL_DURATION] = seconds(Some(step.begun), step.closed);
        if let Some(worker) = &step.worker {
            row[activity::ATTEMPTS] = Cell::Int(step.attempts.into());
            row[activity::WORKER] = text(worker);
        }
        if step.attempts == 1 {
            row[activity::QUEUE_WAIT] = seconds(Some(step.begun), step.started);
        }
        row
    }

    fn child_row(&self, step: &RunStep) -> Row {
        let mut row = self.new_row(Table::Children, step.first);
        row[child::CHILD_WORKFLOW_ID] = text(&step.id);
        row[child::CHILD_RUN_ID] = optional(step.child.as_ref().and_then(|c| c.run_id.as_deref()));
        row[child::TYPE] = optional(step.type_name.as_deref());
        row[child::STATUS] = self.status(step);
        row[child::TASK_QUEUE] = optional(step.task_queue.as_deref());
        row[child::SCHEDULE_TIME] = time(Some(step.begun));
        row[child::START_TIME] = time(step.started);
        row[child::CLOSE_TIME] = time(step.closed);
        row[child::DURATION] = seconds(step.started, step.closed);
        (row[child::FAILURE_TYPE], row[child::FAILURE_MESSAGE]) = failure(step);
        row
    }

    fn timer_row(&self, step: &RunStep) -> Row {
        let mut row = self.new_row(Table::Timers, step.first);
        row[timer::TIMER_ID] = text(&step.id);
        row[timer::STATUS] = self.status(step);
        row[timer::START_TIME] = time(Some(step.begun));
        row[timer::CLOSE_TIME] = time(step.closed);
        row[timer::DURATION] = seconds(Some(step.begun), step.closed);
        row[timer::TIMEOUT] = step.timeout.map_or(Cell::Null, |d| Cell::Double(d.as_secs_f64()));
        row
    }
}

/// False for the most frequent events that belong to no row. It decodes only the first fields of an encoded event.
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

fn text(text: &str) -> Cell {
    Cell::Text(text.to_owned())
}

fn optional(value: Option<&str>) -> Cell {
    value.map_or(Cell::Null, text)
}

/// Null for zero too, which stands for an event without a time.
fn time(time: Option<Time>) -> Cell {
    time.filter(|time| *time != Time::ZERO).map_or(Cell::Null, |time| Cell::Time(micros(time)))
}

/// Never negative, although the clocks of two leaders may differ.
fn seconds(from: Option<Time>, to: Option<Time>) -> Cell {
    let times = time(from).as_time().zip(time(to).as_time());
    times.map_or(Cell::Null, |(from, to)| Cell::Double((to - from).max(0) as f64 / 1e6))
}

/// The type and the message of a step's latest failure. A child that did not start has only a cause.
fn failure(step: &RunStep) -> (Cell, Cell) {
    match &step.last_failure {
        Some([cause, _]) if step.outcome == Some(StepOutcome::StartFailed) => {
            (text(cause), Cell::Null)
        }
        Some([kind, message]) => (text(kind), text(message)),
        None => (Cell::Null, Cell::Null),
    }
}
