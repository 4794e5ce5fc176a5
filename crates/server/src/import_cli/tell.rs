//! Progress and reports of an import, for people.

use std::{
    cell::Cell,
    io::{IsTerminal, Write},
    time::{Duration, Instant},
};

use everspan_migration::Report;

use crate::output::{cells, table};

/// Interval between progress lines.
const TOLD: Duration = Duration::from_secs(1);
/// Most refusals that are listed. `--json` has more.
const LISTED_MAX: usize = 20;
/// Most task queues that are listed.
const QUEUES_MAX: usize = 50;

/// Prints progress to standard error, if a person may read it.
#[derive(Debug)]
pub(super) struct Progress {
    is_told: bool,
    last: Cell<Instant>,
}

impl Progress {
    pub(super) fn new(is_json: bool) -> Self {
        let is_told = !is_json || std::io::stderr().is_terminal();
        Self { is_told, last: Cell::new(Instant::now()) }
    }

    pub(super) fn line(&self, line: impl FnOnce() -> String) {
        if self.is_told && self.last.get().elapsed() >= TOLD {
            self.last.set(Instant::now());
            // A closed pipe does not stop the command.
            let _ = writeln!(std::io::stderr(), "{}", line());
        }
    }

    pub(super) fn tell(&self, report: &Report) {
        self.line(|| {
            let Report { namespace, runs, closed, refused, .. } = report;
            format!("{namespace}: {runs} open and {closed} closed workflows, {refused} refused")
        });
    }
}

/// The report on one namespace.
pub(super) fn told(report: &Report, is_plan: bool) -> String {
    let mut text = format!("Namespace {}\n", report.namespace);
    for setting in &report.settings {
        text += &format!("  {} {setting}\n", if is_plan { "makes" } else { "made" });
    }
    let verb = if is_plan { "can move" } else { "moved" };
    if report.returned > 0 {
        text += &format!("  {} workflows are back on the old server\n", report.returned);
    } else {
        text += &format!("  {} open workflows {verb}", report.runs);
        if report.relatives > 0 {
            text += &format!(", {} of them as parents or children of others", report.relatives);
        }
        text += "\n";
    }
    if report.closed > 0 {
        let verb = if is_plan { "can be copied" } else { "copied" };
        text += &format!("  {} closed workflows {verb}\n", report.closed);
    }
    if is_plan {
        text += &plan(report);
    }
    if report.has_new_starts {
        text += "  new workflows kept beginning on the old server\n";
    }
    if report.refused > 0 {
        text += &format!("  {} workflows cannot move:\n", report.refused);
        for run in report.refusals.iter().take(LISTED_MAX) {
            text += &format!("    {} ({}): {}\n", run.workflow_id, run.run_id, run.reason);
        }
        if report.refusals.len() > LISTED_MAX {
            text += "    …and others: --json lists 1,000\n";
        }
    }
    text
}

/// What only a plan has.
fn plan(report: &Report) -> String {
    let mut text = format!(
        "  {} events, {:.1} MB: about {} s at this rate\n",
        report.events,
        report.bytes as f64 / 1e6,
        report.seconds
    );
    if report.started_activities > 0 {
        text += &format!(
            "  {} activities are under way. Stop the workers and wait for them, or their attempts time out here\n",
            report.started_activities
        );
    }
    if !report.task_queues.is_empty() {
        let mut rows = vec![cells(["  TASK QUEUE", "WORKFLOWS", "WORKERS ON THE OLD SERVER"])];
        let mut queues: Vec<_> = report.task_queues.iter().collect();
        queues.sort_by_key(|(_, queue)| (!queue.has_workers, std::cmp::Reverse(queue.runs)));
        rows.extend(queues.iter().take(QUEUES_MAX).map(|(name, queue)| {
            let workers = if queue.has_workers { "yes: stop them before the move" } else { "no" };
            cells([&format!("  {name}"), &queue.runs.to_string(), workers])
        }));
        text += &table(&rows);
        if queues.len() > QUEUES_MAX {
            text += "  …and others: --json lists them\n";
        }
    }
    text
}
