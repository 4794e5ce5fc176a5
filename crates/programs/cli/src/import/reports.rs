//! Progress and reports of an import, for people.

use std::{
    cell::Cell,
    io::{IsTerminal, Write},
    time::{Duration, Instant},
};

use everspan_import::{Report, RunReport, ScheduleReport};
use everspan_types::amount::rough_size;

use super::args::Mode;
use crate::plural::{counted_as, pluralize};
use everspan_client::output::{cells, table};

/// Interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Most runs or schedules in a list. `--json` has more.
const LISTED_MAX: usize = 20;
/// Most task queues that are listed.
const QUEUES_MAX: usize = 50;

/// Prints progress to standard error, if a person may read it.
#[derive(Debug)]
pub(super) struct Progress {
    is_shown: bool,
    last: Cell<Instant>,
}

impl Progress {
    pub(super) fn new(is_json: bool) -> Self {
        let is_shown = !is_json || std::io::stderr().is_terminal();
        Self { is_shown, last: Cell::new(Instant::now()) }
    }

    pub(super) fn line(&self, line: impl FnOnce() -> String) {
        if self.is_shown && self.last.get().elapsed() >= PROGRESS_INTERVAL {
            self.last.set(Instant::now());
            // A closed pipe does not stop the command.
            let _ = writeln!(std::io::stderr(), "{}", line());
        }
    }

    pub(super) fn print(&self, report: &Report) {
        self.line(|| {
            let Report { namespace, runs, closed, refused, verified, .. } = report;
            format!(
                "{namespace}: {runs} open and {}, {refused} waiting or rejected, {verified} verified",
                pluralize(closed, "closed workflow")
            )
        });
    }
}

/// The report on one namespace.
pub(super) fn format_report(report: &Report, mode: Mode) -> String {
    let is_plan = mode == Mode::Plan;
    let mut text = format!("Namespace {}\n", report.namespace);
    for setting in &report.settings {
        let verb = match mode {
            Mode::Plan => "would set up",
            Mode::Undo => "returned",
            Mode::Move | Mode::Verify => "set up",
        };
        text += &format!("  {verb} {setting}\n");
    }
    for setting in &report.differing_settings {
        text += &format!("  left as it is: {setting}\n");
    }
    let verb = if is_plan { "can be migrated" } else { "moved" };
    if mode == Mode::Undo {
        text += &format!(
            "  {} back on the old server\n",
            counted_as(report.returned, "workflow is", "workflows are")
        );
        if report.open_here > 0 {
            text += &format!(
                "  {} still open on the new server\n",
                pluralize(report.open_here, "workflow")
            );
        }
    } else if mode != Mode::Verify {
        text += &format!("  {} {verb}", pluralize(report.runs, "open workflow"));
        if report.relatives > 0 {
            text += &format!(", {} of them as parents or children of others", report.relatives);
        }
        text += "\n";
    }
    if report.closed > 0 {
        let verb = if is_plan { "can be copied" } else { "copied" };
        text += &format!("  {} {verb}\n", pluralize(report.closed, "closed workflow"));
    }
    if report.inactive_copies > 0 {
        text += &format!(
            "  read-only imports skipped: {}. To migrate them, export them and import the files\n",
            report.inactive_copies
        );
    }
    if report.merged > 0 {
        let verb = if is_plan { "would be merged" } else { "merged" };
        let whose = if report.merged == 1 { "its workflow" } else { "their workflows" };
        text += &format!("  {} {verb} with {whose}\n", pluralize(report.merged, "duplicate run"));
    }
    text += &if is_plan { plan(report) } else { comparison(report) };
    if report.has_new_starts {
        text += "  workflows were still being started on the old server\n";
    }
    let run = |run: &RunReport| format!("{} ({}): {}", run.workflow_id, run.run_id, run.reason);
    let runs = |runs: &[RunReport]| runs.iter().map(run).collect::<Vec<_>>();
    let schedules = |schedules: &[ScheduleReport]| {
        let lines = schedules.iter().map(|one| format!("{}: {}", one.schedule_id, one.reason));
        (schedules.len() as u64, lines.collect::<Vec<_>>())
    };
    let staying = if mode == Mode::Undo { " cannot be returned" } else { " cannot be migrated" };
    for (noun, rest, (count, lines)) in [
        ("workflow", staying, (report.refused, runs(&report.refusals))),
        ("schedule", staying, schedules(&report.refused_schedules)),
        ("fault", " in workflows", (report.fault_count, runs(&report.faults))),
        ("fault", " in schedules", schedules(&report.schedule_faults)),
        ("warning", "", (report.warning_count, runs(&report.warnings))),
    ] {
        if count > 0 {
            text += &format!("  {}{rest}:\n", pluralize(count, noun));
        }
        for line in lines.iter().take(LISTED_MAX) {
            text += &format!("    {line}\n");
        }
        if lines.len() > LISTED_MAX {
            text += "    …and others: --json lists 1,000\n";
        }
    }
    text
}

/// What only a command has that compares both servers.
fn comparison(report: &Report) -> String {
    let mut text = format!(
        "  {} and {} verified on both servers\n",
        pluralize(report.verified, "workflow"),
        pluralize(report.verified_schedules, "schedule")
    );
    if report.remaining > 0 {
        text += &format!("  {} open on the old server\n", pluralize(report.remaining, "workflow"));
    }
    if report.started_activities > 0 {
        text += &format!(
            "  {} in progress. Such attempts time out, unless somebody completes them at the new address\n",
            counted_as(report.started_activities, "activity was", "activities were")
        );
    }
    text
}

/// What only a plan has.
fn plan(report: &Report) -> String {
    let mut text = format!(
        "  {}, {}: about {} s at this rate\n",
        pluralize(report.events, "event"),
        rough_size(report.bytes),
        report.seconds
    );
    if report.started_activities > 0 {
        text += &format!(
            "  {} in progress. The migration waits 30 s for them, except for the types in --async-activity\n",
            counted_as(report.started_activities, "activity is", "activities are")
        );
    }
    if !report.task_queues.is_empty() {
        let mut rows = vec![cells(["  TASK QUEUE", "WORKFLOWS", "WORKERS ON THE OLD SERVER"])];
        let mut queues: Vec<_> = report.task_queues.iter().collect();
        queues.sort_by_key(|(_, queue)| (!queue.has_workers, std::cmp::Reverse(queue.runs)));
        rows.extend(queues.iter().take(QUEUES_MAX).map(|(name, queue)| {
            let workers =
                if queue.has_workers { "yes: stop them before the migration" } else { "no" };
            cells([&format!("  {name}"), &queue.runs.to_string(), workers])
        }));
        text += &table(&rows);
        if queues.len() > QUEUES_MAX {
            text += "  …and others: --json lists them\n";
        }
    }
    text
}
