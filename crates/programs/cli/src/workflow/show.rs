//! `everspan workflow show`.

use clap::Args;
use everspan_api_json::output::message_to_json;
use everspan_client::terminal::{self, Overflow};
use everspan_history::next_run_id;
use everspan_proto::{
    common::{Payloads, WorkflowExecution},
    history::{HistoryEvent, history_event::Attributes},
};

use super::{
    error::Result,
    flags::{RunFlags, TimeFormat},
    history::{HistoryOrder, HistoryPages},
    json, outcome,
    printer::Printer,
    session::Session,
    text,
};

/// Most characters of an event's details in the table.
const DETAILS_MAX: usize = 200;
/// Fewest columns in which the table has times. In fewer, they would cut the names of events.
const WIDTH_WITH_TIME_MIN: usize = 64;

#[derive(Debug, Args)]
pub(crate) struct ShowFlags {
    #[command(flatten)]
    run: RunFlags,
    /// Wait for new events until the workflow ends. Text output also follows its subsequent runs
    #[arg(long, short = 'f')]
    follow: bool,
    /// Show all fields of each event
    #[arg(long)]
    detailed: bool,
    /// Show the newest event first
    #[arg(long, conflicts_with = "follow")]
    reverse: bool,
}

pub(super) async fn show(session: &Session<'_>, flags: &ShowFlags) -> Result<()> {
    let (out, execution) = (&session.out, flags.run.execution());
    let order = match (flags.follow, flags.reverse) {
        (true, _) => HistoryOrder::Follow,
        (_, true) => HistoryOrder::Reverse,
        _ => HistoryOrder::Forward,
    };
    if out.is_json() {
        let mut list = out.json_list_within("{\"events\":[", "]}");
        let mut pages = HistoryPages::new(session, &execution, order);
        while let Some(events) = pages.next().await? {
            events.iter().try_for_each(|event| list.print(&replayable(event)?))?;
        }
        return list.finish();
    }
    match print_events(session, execution, order, flags.detailed).await? {
        Some(close) => out.line("").and_then(|()| outcome::print_card(out, &close)),
        None => Ok(()),
    }
}

/// The JSON text of an event. The replayers of SDKs do not read the shorthand of payloads.
pub(super) fn replayable(event: &HistoryEvent) -> Result<String> {
    Ok(message_to_json(event, false)?)
}

/// Prints a history as text. Returns the event that closed the last run, if it is closed.
pub(super) async fn print_events(
    session: &Session<'_>,
    mut execution: WorkflowExecution,
    order: HistoryOrder,
    is_detailed: bool,
) -> Result<Option<HistoryEvent>> {
    let out = &session.out;
    let has_time = terminal::width().is_none_or(|width| width >= WIDTH_WITH_TIME_MIN);
    let columns = select_cells(
        vec![Overflow::Keep, Overflow::Keep, Overflow::Keep, Overflow::CutEnd],
        has_time,
    );
    let head = select_cells(vec!["ID", "TIME", "EVENT", "DETAILS"], has_time);
    loop {
        let mut table = out.table(&head, &columns);
        let (mut pages, mut close) = (HistoryPages::new(session, &execution, order), None);
        while let Some(events) = pages.next().await? {
            if is_detailed {
                events.iter().try_for_each(|event| print_fields(out, event))?;
            } else {
                table.print(
                    events.iter().map(|event| select_cells(row(out, event), has_time)).collect(),
                )?;
            }
            close = close.or(events.into_iter().find(|event| outcome::status(event).is_some()));
        }
        match close.as_ref().and_then(next_run_id) {
            Some(run_id) if order == HistoryOrder::Follow => {
                run_id.clone_into(&mut execution.run_id)
            }
            _ => return Ok(close),
        }
        out.next_card("Next run", &[("Run ID", execution.run_id.clone())])?;
        out.line("")?;
    }
}

/// Removes the column of times, unless the table has it.
fn select_cells<T>(mut cells: Vec<T>, has_time: bool) -> Vec<T> {
    if !has_time {
        cells.remove(1);
    }
    cells
}

fn name(event: &HistoryEvent) -> String {
    text::enum_name(event.event_type().as_str_name(), "EVENT_TYPE_")
}

fn row(out: &Printer, event: &HistoryEvent) -> Vec<String> {
    // Relative times would hide the distances between events.
    let format = if out.time_format == TimeFormat::Raw { TimeFormat::Raw } else { TimeFormat::Iso };
    let mut details = event.attributes.as_ref().map(details).unwrap_or_default();
    if let Some((end, _)) = details.char_indices().nth(DETAILS_MAX) {
        details.replace_range(end.., "…");
    }
    vec![event.event_id.to_string(), text::time(event.event_time, format), name(event), details]
}

/// What tells an event from others of its type.
fn details(attributes: &Attributes) -> String {
    use Attributes as A;
    let call = |name: Option<&String>, input: &Option<Payloads>| {
        format!("{}({})", name.map_or("", String::as_str), text::payloads(input.as_ref()))
    };
    match attributes {
        A::WorkflowExecutionStartedEventAttributes(a) => {
            call(a.workflow_type.as_ref().map(|t| &t.name), &a.input)
        }
        A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
            call(a.workflow_type.as_ref().map(|t| &t.name), &a.input)
        }
        A::ActivityTaskScheduledEventAttributes(a) => {
            call(a.activity_type.as_ref().map(|t| &t.name), &a.input)
        }
        A::WorkflowExecutionSignaledEventAttributes(a) => call(Some(&a.signal_name), &a.input),
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => {
            call(Some(&a.signal_name), &a.input)
        }
        A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
            let input = a.accepted_request.as_ref().and_then(|request| request.input.as_ref());
            input.map(|input| call(Some(&input.name), &input.args)).unwrap_or_default()
        }
        A::WorkflowExecutionCompletedEventAttributes(a) => text::payloads(a.result.as_ref()),
        A::ActivityTaskCompletedEventAttributes(a) => text::payloads(a.result.as_ref()),
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => text::payloads(a.result.as_ref()),
        A::WorkflowExecutionFailedEventAttributes(a) => text::failure_line(a.failure.as_ref()),
        A::WorkflowTaskFailedEventAttributes(a) => text::failure_line(a.failure.as_ref()),
        A::ActivityTaskFailedEventAttributes(a) => text::failure_line(a.failure.as_ref()),
        A::ActivityTaskTimedOutEventAttributes(a) => text::failure_line(a.failure.as_ref()),
        A::ChildWorkflowExecutionFailedEventAttributes(a) => text::failure_line(a.failure.as_ref()),
        A::NexusOperationFailedEventAttributes(a) => text::failure_line(a.failure.as_ref()),
        A::ActivityTaskStartedEventAttributes(a) => {
            format!("attempt {} on {}", a.attempt, a.identity)
        }
        A::ChildWorkflowExecutionStartedEventAttributes(a) => {
            a.workflow_execution.clone().unwrap_or_default().workflow_id
        }
        A::TimerStartedEventAttributes(a) => {
            let duration = a.start_to_fire_timeout.unwrap_or_default();
            match duration.seconds {
                ..60 => duration.to_string(),
                seconds => text::span(seconds.unsigned_abs()),
            }
        }
        A::NexusOperationScheduledEventAttributes(a) => format!("{} of {}", a.operation, a.service),
        A::MarkerRecordedEventAttributes(a) => a.marker_name.clone(),
        A::WorkflowExecutionCancelRequestedEventAttributes(a) => a.cause.clone(),
        A::WorkflowExecutionTerminatedEventAttributes(a) => a.reason.clone(),
        _ => String::new(),
    }
}

fn print_fields(out: &Printer, event: &HistoryEvent) -> Result<()> {
    let fields = json::flatten(&out.to_json(event)?);
    let fields = fields.iter().filter(|(path, _)| path != "eventId" && path != "eventType");
    let fields: Vec<(&str, String)> = fields
        .map(|(path, value)| {
            let own = path.split_once('.').filter(|(first, _)| first.ends_with("EventAttributes"));
            (own.map_or(path.as_str(), |(_, rest)| rest), value.clone())
        })
        .collect();
    out.card(&format!("{} {}", event.event_id, name(event)), &fields)
}
