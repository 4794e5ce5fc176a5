//! `everspan schedule describe` and `list`.

use clap::Args;
use everspan_api_json::output::message_to_json;
use everspan_calendar::words;
use everspan_client::terminal::Overflow;
use everspan_proto::{
    schedule::{ScheduleActionResult, ScheduleInfo, ScheduleListEntry},
    workflowservice::DescribeScheduleResponse,
};
use everspan_types::duration;
use everspan_types::stuck::stopping_failure;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use prost::{Message, Name};
use prost_types::Timestamp;

use crate::api_client::{
    error::Result,
    flags::TimeFormat,
    overlap::OverlapPolicy,
    printer::{self, Printer},
    schedules::workflow_of,
    session::Session,
    text,
};

/// Next times and recent runs that a description shows.
const SHOWN_MAX: usize = 5;

#[derive(Debug, Args)]
pub(crate) struct ListFlags {
    /// A filter on the schedules' own search attributes
    #[arg(long, short = 'q', value_name = "FILTER")]
    query: Option<String>,
    /// Add the notes
    #[arg(long, short = 'l')]
    long: bool,
}

/// Temporal's CLI prints the payloads of schedules without shorthand.
fn to_json<M: Message + Name>(message: &M) -> Result<String> {
    Ok(message_to_json(message, false)?)
}

fn state(is_paused: bool) -> String {
    if is_paused { "Paused" } else { "Active" }.into()
}

pub(super) async fn list(session: &Session<'_>, flags: &ListFlags) -> Result<()> {
    let out = &session.out;
    let all = session.list_schedules(flags.query.as_deref().unwrap_or_default()).await?;
    if out.is_json() {
        let mut json = out.json_list();
        all.iter().try_for_each(|entry| json.print(&to_json(entry)?))?;
        return json.finish();
    }
    if all.is_empty() {
        printer::warn(&format!("no schedules found in the namespace {}", session.namespace()));
    }
    let head = ["STATE", "SCHEDULE ID", "TYPE", "WHEN", "NEXT", "LAST", "NOTES"];
    let head = &head[..head.len() - usize::from(!flags.long)];
    let row = |entry: ScheduleListEntry| {
        let info = entry.info.unwrap_or_default();
        let mut row = vec![
            if info.paused && stopping_failure(&info.notes).is_some() {
                "Paused by failure".into()
            } else {
                state(info.paused)
            },
            entry.schedule_id,
            info.workflow_type.unwrap_or_default().name,
            words::line_with_zone(&info.spec.unwrap_or_default()),
            out.time(info.future_action_times.first().copied().filter(|_| !info.paused)),
            out.time(info.recent_actions.last().and_then(|action| action.actual_time)),
        ];
        row.extend(flags.long.then_some(info.notes));
        row
    };
    let columns = [Overflow::Keep, Overflow::CutMiddle, Overflow::CutEnd, Overflow::CutEnd];
    out.table(head, &columns).print(all.into_iter().map(row).collect())
}

/// A time on the schedule's own clock, unless the user asked for another format.
fn local_time(out: &Printer, time: Timestamp, zone: &TimeZone) -> String {
    let shown = out.time(Some(time));
    match jiff::Timestamp::from_second(time.seconds) {
        Ok(at) if out.time_format == TimeFormat::Relative => {
            format!(
                "{}, {shown}",
                at.to_zoned_datetime(zone.clone()).strftime("%a %Y-%m-%d %H:%M:%S %Z")
            )
        }
        _ => shown,
    }
}

fn recent_runs(out: &Printer, info: &ScheduleInfo) -> String {
    let line = |action: &ScheduleActionResult| {
        let id = action.start_workflow_result.clone().unwrap_or_default().workflow_id;
        let status = text::status(action.start_workflow_status());
        format!("{id}: {status}, started {}", out.time(action.actual_time))
    };
    info.recent_actions.iter().rev().take(SHOWN_MAX).map(line).collect::<Vec<_>>().join("\n")
}

pub(super) fn print(out: &Printer, id: &str, found: DescribeScheduleResponse) -> Result<()> {
    if out.is_json() {
        return out.json(&to_json(&found)?);
    }
    let (schedule, info) = (found.schedule.unwrap_or_default(), found.info.unwrap_or_default());
    let workflow = workflow_of(&schedule).cloned().unwrap_or_default();
    let (spec, own) = (schedule.spec.unwrap_or_default(), schedule.state.unwrap_or_default());
    let policies = schedule.policies.unwrap_or_default();
    let zone = TimeZoneDatabase::bundled().get(&spec.timezone_name).unwrap_or(TimeZone::UTC);
    let time =
        |time: Option<Timestamp>| time.map(|at| local_time(out, at, &zone)).unwrap_or_default();
    let next: Vec<String> =
        info.future_action_times.iter().take(SHOWN_MAX).map(|at| time(Some(*at))).collect();
    let span = |span| duration::positive(span).map(duration::in_words).unwrap_or_default();
    let count = |count: i64| if count > 0 { count.to_string() } else { String::new() };
    let fields = [
        ("ID", id.to_owned()),
        ("State", state(own.paused)),
        ("Notes", own.notes),
        ("When", words::lines(&spec).join("\n")),
        ("From", time(spec.start_time)),
        ("Until", time(spec.end_time)),
        ("Jitter", span(spec.jitter)),
        (
            if own.paused { "Next if resumed" } else { "Next" },
            if next.is_empty() { "None".into() } else { next.join("\n") },
        ),
        (
            "Starts left",
            if own.limited_actions { own.remaining_actions.to_string() } else { String::new() },
        ),
        ("Workflow type", workflow.workflow_type.unwrap_or_default().name),
        ("Workflow ID", workflow.workflow_id),
        ("Task queue", workflow.task_queue.unwrap_or_default().name),
        ("Input", text::payloads(workflow.input.as_ref())),
        ("Overlap policy", format!("{:?}", OverlapPolicy::of(policies.overlap_policy))),
        ("Catch-up window", span(policies.catchup_window)),
        ("On failure", if policies.pause_on_failure { "Pause" } else { "" }.into()),
        ("Memo", text::entries(found.memo.as_ref().map(|memo| &memo.fields))),
        (
            "Search attributes",
            text::entries(found.search_attributes.as_ref().map(|all| &all.indexed_fields)),
        ),
        ("Started", count(info.action_count)),
        ("Skipped", count(info.overlap_skipped + info.buffer_dropped)),
        ("Missed", count(info.missed_catchup_window)),
        ("Buffered", count(info.buffer_size)),
        ("Recent runs", recent_runs(out, &info)),
    ];
    out.card("Schedule", &fields)
}
