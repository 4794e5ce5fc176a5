//! A replay's report as text.

use everspan_client::terminal::{escape, escape_lines};
use everspan_replay::{ReplayReport, RunGroup};

use crate::matching_runs::runs;

/// Groups of one outcome that the text shows.
const GROUPS_MAX: usize = 20;

/// What the text says about the selected runs.
pub(super) struct ReplayWording {
    /// Such as "open workflows".
    pub(super) noun: &'static str,
    /// The command that retries them, unless they come from files.
    pub(super) retry: Option<String>,
    pub(super) takes_patches: bool,
}

fn count(groups: &[RunGroup]) -> u64 {
    groups.iter().map(|group| group.count).sum()
}

fn subject(group: &RunGroup) -> String {
    let example = escape(group.examples.first().map_or("", String::as_str));
    match group.count {
        1 => example.into(),
        count => format!("{count} runs such as {example}"),
    }
}

fn lines(groups: &[RunGroup], line: fn(&RunGroup) -> String) -> String {
    let (shown, hidden) = groups.split_at(groups.len().min(GROUPS_MAX));
    let more = (!hidden.is_empty()).then(|| format!("  and {} more: see --json\n", count(hidden)));
    shown.iter().map(line).chain(more).collect()
}

fn problem_line(group: &RunGroup) -> String {
    let RunGroup { workflow_type, reason, event_id, .. } = group;
    let kind = if workflow_type.is_empty() { String::new() } else { format!("{workflow_type}, ") };
    let position = event_id.map(|id| format!("at event {id} ")).unwrap_or_default();
    format!("  {}{}: {position}{}\n", escape(&kind), subject(group), escape(reason))
}

fn problem_with_trace(group: &RunGroup) -> String {
    // The Java SDK puts the trace of a failed query into its message.
    let trace = if group.stack_trace.is_empty() { &group.error } else { &group.stack_trace };
    if *trace == group.reason {
        return problem_line(group);
    }
    format!("{}    {}\n", problem_line(group), escape_lines(trace, 4))
}

fn fixed_line(group: &RunGroup) -> String {
    let words = match group.count {
        1 => "gets past its failing task. Next it",
        _ => "get past their failing tasks. Next they",
    };
    format!("{} {words} would {}.\n", subject(group), escape(&group.reason))
}

pub(super) fn text(report: &ReplayReport, wording: ReplayWording) -> String {
    let ReplayWording { noun, retry, takes_patches } = wording;
    let (all, broken, skipped) = (report.runs, count(&report.broken), count(&report.not_replayed));
    let (passed, stuck) = (report.passed, report.still_failing);
    let mut text = match (all, broken) {
        (0, _) => format!("There are no {noun} to replay.\n"),
        (_, 0) if count(&report.fixed) == all || skipped == all => String::new(),
        (_, 0) if passed == 0 => format!("None of {all} {noun} was replayed.\n"),
        (_, 0) if skipped > 0 => format!("{passed} of {all} {noun} passed.\n"),
        (_, 0) => format!("Replayed {passed} of {all} {noun}, and none would break.\n"),
        _ if stuck == broken => format!("{broken} of {all} {noun} would still fail.\n"),
        _ if stuck > 0 => {
            format!("{broken} of {all} {noun} would break, including {stuck} already stuck.\n")
        }
        _ => format!("{broken} of {all} {noun} would break.\n"),
    };
    text += &lines(
        &report.broken,
        if stuck > 0 || all == 1 { problem_with_trace } else { problem_line },
    );
    if stuck > 0 && !takes_patches {
        text += "If the fix is behind a new patch, pass --run-local-activities. Local activities then run for real.\n";
    }
    if skipped > 0 {
        text += &format!("{} could not be judged.\n", runs(skipped));
        text += &lines(&report.not_replayed, problem_line);
    }
    text += &lines(&report.fixed, fixed_line);
    if !report.fixed.is_empty() && !takes_patches {
        text += "Not checked: payload sizes and search attributes. --run-local-activities checks them.\n";
    }
    if let Some(retry) = retry.filter(|_| !report.fixed.is_empty() && broken == 0) {
        text += &format!("After you deploy the fix, run: {}\n", escape(&retry));
    }
    let left_out = [
        (report.outside_sample, "with the same steps as a sample that passed"),
        (report.pinned_to_other_versions, "pinned to another version"),
        (report.without_tasks, "without a workflow task to check"),
        (report.deleted, "whose history is gone"),
    ];
    for (count, why) in left_out.into_iter().filter(|(count, _)| *count > 0) {
        text += &format!("Left out: {} {why}.\n", runs(count));
    }
    if !report.edited_timers.is_empty() {
        text +=
            &format!("Note: a duration was edited in {}.\n", runs(count(&report.edited_timers)));
        text += &lines(&report.edited_timers, problem_line);
    }
    if report.signals_partly_checked > 0 {
        text += &format!(
            "Note: the check for lost signals was incomplete for {}. This happens with a codec, with a worker that \
             you start yourself, and with long histories in Go.\n",
            runs(report.signals_partly_checked)
        );
    }
    for namespace in &report.other_namespaces {
        text += &format!(
            "Note: a worker of the namespace {} got histories, since none of theirs polled the queue. Its code \
             or its codec may differ.\n",
            escape(namespace)
        );
    }
    if report.worker_namespaces.len() > 1 {
        let names: Vec<_> = report.worker_namespaces.iter().map(|name| escape(name)).collect();
        text += &format!(
            "Note: the worker polls several namespaces. Check each one: {}.\n",
            names.join(", ")
        );
    }
    text
}
