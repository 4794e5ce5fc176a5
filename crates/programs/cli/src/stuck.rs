//! `everspan stuck`: the stuck executions, and their causes.

mod all_namespaces;
mod descendants;

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use clap::Args;
use everspan_admin_api::{ListStuckRequest, StuckExecutions, StuckGroup};

use everspan_client::connect::{Client, NodeArgs, user_message};
use everspan_client::terminal::{self, escape};
use everspan_proto::workflowservice::workflow_service_client::WorkflowServiceClient;
use everspan_types::{
    concurrency::ConcurrencyScope,
    duration::rough,
    remedy::{RemedyCommands, flag, namespace_flag, pause_command, retry_lost_command},
    size_limits::is_sdk_payload_error,
    stuck::StuckCause,
};
use serde::Serialize;

use self::descendants::Descendants;
use crate::namespace::NamespaceFlag;
use crate::output::OutputFlags;

/// Exit code if something is stuck, or may be. 1 stands for a failed command, and 2 for wrong flags.
const STUCK: u8 = 3;
/// Ends an answer that a bound has cut.
const CUT: &str = "More may be stuck: a check failed, or there are more queues or causes than the server looks at";
/// Columns of the output to a pipe or a file.
const WIDTH_DEFAULT: usize = 80;
const WIDTH_MIN: usize = 40;

/// Flags of `everspan stuck`.
#[derive(Debug, Args)]
pub(crate) struct StuckArgs {
    /// Which node to ask.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) namespace: NamespaceFlag,
    /// Check only the latest run of this workflow
    #[arg(long, short = 'w', value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) workflow_id: Option<String>,
    /// Check every namespace that you may read
    #[arg(long, conflicts_with_all = ["namespace", "workflow_id"])]
    pub(crate) all_namespaces: bool,
    /// Also print the filter that lists the executions of each cause
    #[arg(long)]
    pub(crate) filters: bool,
    #[command(flatten)]
    pub(crate) output: OutputFlags,
}

/// Runs the command.
///
/// # Errors
/// The message for the user.
pub(crate) fn run(args: &StuckArgs) -> Result<ExitCode, String> {
    args.node.run(command(args))
}

async fn command(args: &StuckArgs) -> Result<ExitCode, String> {
    let connection = args.node.connection(false).await.map_err(|e| e.to_string())?;
    let mut client = Client::new(connection.clone());
    let workflows = WorkflowServiceClient::new(connection);
    if args.all_namespaces {
        return all_namespaces::report(args, &client, workflows).await.map(exit_code);
    }
    let workflow_id = args.workflow_id.clone().unwrap_or_default();
    let request =
        ListStuckRequest { namespace: args.namespace.name(), workflow_id, ..Default::default() };
    let found = client.list_stuck(request).await.map_err(user_message)?.into_inner();
    let namespace = args.namespace.name();
    let descendants = match &args.workflow_id {
        Some(id) => Descendants::check(client, workflows, &namespace, id).await,
        None => Descendants::default(),
    };
    args.output.show(&JsonReport { found: &found, descendants: &descendants }, || {
        format_causes(&found, &namespace, args.filters, terminal::width())
            + &descendants.format(output_width(terminal::width()))
            + &advice(&found, args, terminal::width())
    })?;
    Ok(exit_code(is_fine(&found)))
}

/// The JSON output for one namespace or workflow.
#[derive(Serialize)]
struct JsonReport<'a> {
    #[serde(flatten)]
    found: &'a StuckExecutions,
    #[serde(flatten)]
    descendants: &'a Descendants,
}

fn is_fine(found: &StuckExecutions) -> bool {
    found.groups.is_empty() && !found.is_cut
}

fn exit_code(is_fine: bool) -> ExitCode {
    if is_fine { ExitCode::SUCCESS } else { ExitCode::from(STUCK) }
}

fn output_width(terminal_width: Option<usize>) -> usize {
    terminal_width.unwrap_or(WIDTH_DEFAULT).max(WIDTH_MIN)
}

/// The causes, each in as many lines as it needs. Then what is not stuck itself.
fn format_causes(
    found: &StuckExecutions,
    namespace: &str,
    has_filters: bool,
    terminal_width: Option<usize>,
) -> String {
    let width = output_width(terminal_width);
    let mut out = String::new();
    let mut add = |start: &str, text: &str| out += &wrap_text(start, &escape(text), width);
    let has_estimate = found.groups.iter().any(|group| group.is_estimate);
    let count_width = if has_estimate { 12 } else { 6 };
    let row = |count: &str, age: &str| format!("{count:<count_width$} {age:<11} ");
    if !found.groups.is_empty() {
        add(&row("STUCK", "FOR"), "CAUSE");
    } else if !found.is_cut && !found.workflow_id.is_empty() {
        add("", &format!("Workflow {} is not stuck", found.workflow_id));
    } else if !found.is_cut {
        add("", &format!("Nothing is stuck in the namespace {namespace}"));
    }
    for group in &found.groups {
        let count =
            if group.count == 0 { "?".into() } else { about(group.count, group.is_estimate) };
        let age = (group.count > 0).then(|| rough(Duration::from_secs(group.seconds)));
        add(&row(&count, &age.unwrap_or_default()), &group.message);
    }
    if found.others > 0 {
        add(&row(&found.others.to_string(), ""), "Other causes");
    }
    let sum = found.groups.iter().map(|group| group.count).sum::<u64>() + found.others;
    if (1..sum).contains(&found.total) {
        let total = about(found.total, found.is_estimate);
        add("In all: ", &format!("{total}, since some executions have several causes"));
    }
    for schedule in &found.schedules {
        add("Warning: ", &schedule.message);
    }
    for warning in &found.warnings {
        add("Warning: ", &warning_text(warning));
    }
    for delay in &found.delays {
        add("Not stuck: ", &delay.message);
    }
    if found.is_cut {
        add("", CUT);
    }
    let listed = found.groups.iter().chain(&found.warnings);
    for group in listed.filter(|group| has_filters && !group.filter.is_empty()) {
        out += &format!("\n{}", wrap_text("", &escape(&group.message), width));
        // A script gets each filter on one line.
        out += &filter_lines(&escape(&group.filter), terminal_width.map_or(usize::MAX, |_| width));
    }
    out
}

/// A warning's sentence. That about paused work also has its count and age.
fn warning_text(group: &StuckGroup) -> String {
    let age = rough(Duration::from_secs(group.seconds));
    if group.cause == StuckCause::ScheduleStopped.name() {
        return format!("{} ({age} ago)", group.message);
    }
    if !StuckCause::PAUSES.iter().any(|cause| cause.name() == group.cause) {
        return group.message.clone();
    }
    let count =
        if group.is_estimate { "an unknown number".into() } else { group.count.to_string() };
    format!("{} ({count} waiting, paused {age} ago)", group.message)
}

/// The commands for whole types, task queues and schedules that help with these causes, each with its label.
fn incident_commands(found: &StuckExecutions, namespace: &str) -> Vec<(&'static str, String)> {
    let is = |group: &StuckGroup, cause: StuckCause| group.cause == cause.name();
    let held =
        || found.warnings.iter().chain(&found.delays).filter(|one| !is(one, StuckCause::Resuming));
    let paused: BTreeSet<_> =
        held().filter_map(|one| one.resume_scope.as_ref()?.read().ok()).collect();
    // One input is no outage of its whole type.
    let loses_workers = |name: &str| {
        found.groups.iter().any(|group| is(group, StuckCause::LosesWorkers) && group.detail == name)
    };
    let failing = found
        .groups
        .iter()
        .filter(|group| is(group, StuckCause::ActivityFails) && !loses_workers(&group.subject));
    let failing =
        failing.map(|one| ConcurrencyScope::ActivityType { activity_type: one.subject.clone() });
    let pause =
        failing.filter(|scope| !paused.contains(scope) && found.workflow_id.is_empty()).take(1);
    let mut all: Vec<_> = pause
        .filter_map(|scope| Some(("In an outage", pause_command("pause", namespace, &scope)?)))
        .collect();
    all.extend(
        paused
            .iter()
            .filter_map(|scope| Some(("To resume", pause_command("resume", namespace, scope)?))),
    );
    for group in held().filter(|group| is(group, StuckCause::ScheduleStopped)) {
        let flags = format!("{} {}", namespace_flag(namespace), flag("-s", &group.subject));
        all.push(("To resume", format!("everspan schedule toggle{flags} --unpause")));
    }
    let queues =
        found.groups.iter().map(|group| &group.unretried_queue).filter(|name| !name.is_empty());
    let queues: BTreeSet<_> = queues.collect();
    all.extend(
        queues.into_iter().map(|name| ("Automatically", retry_lost_command(namespace, name))),
    );
    all
}

/// The commands that help with these causes, each with its label. The first target must be one workflow.
pub(crate) fn remedies(
    groups: &[StuckGroup],
    targets: &[RemedyCommands],
) -> Vec<(&'static str, String)> {
    use StuckCause::{ActivityFails, CodeFails, LosesWorkers, TaskLost, WorkerGone};
    let has = |cause: StuckCause| groups.iter().any(|group| group.cause == cause.name());
    let mut found = Vec::new();
    if groups
        .iter()
        .any(|group| group.cause == CodeFails.name() && !is_sdk_payload_error(&group.detail))
    {
        found.extend(targets.iter().map(|target| ("Test a fix", target.replay())));
    }
    if has(CodeFails) || has(ActivityFails) {
        found.extend(targets.iter().map(|target| ("Once fixed", target.retry())));
    }
    let one = |cause: StuckCause| targets.first().filter(|_| has(cause));
    found.extend(one(LosesWorkers).map(|target| ("To hold it", target.pause_activity())));
    found.extend(one(TaskLost).map(|target| ("If it never ran", target.reset_activity())));
    let gone: Vec<_> = groups.iter().filter(|group| group.cause == WorkerGone.name()).collect();
    let worker = match gone[..] {
        [] => return found,
        // A line break could fall within a name that has a space.
        [only] if !only.subject.contains(' ') => &only.subject,
        _ => "IDENTITY",
    };
    found.extend(targets.iter().map(|target| ("To run again", target.retry_attempts_of(worker))));
    found
}

/// The suggested commands below the causes. Empty if none applies.
fn advice(found: &StuckExecutions, args: &StuckArgs, terminal_width: Option<usize>) -> String {
    let (namespace, address_flag) = (args.namespace.name(), args.node.address_flag());
    let width = output_width(terminal_width);
    let (targets, command_width) = match &args.workflow_id {
        // A line break could fall within the ID.
        Some(id) => (vec![RemedyCommands::for_workflow(&namespace, id)], usize::MAX),
        None => {
            let one = RemedyCommands::for_workflow(&namespace, "ID");
            (vec![one, RemedyCommands::for_filter(&namespace, "FILTER")], width - 2)
        }
    };
    let targets: Vec<_> =
        targets.into_iter().map(|target| target.with_server_flags(&address_flag)).collect();
    let (mut out, mut previous) = (String::new(), "");
    let remedies = remedies(&found.groups, &targets);
    let has_filter = args.workflow_id.is_none()
        && remedies.iter().any(|(_, command)| command.contains("--query"));
    let remedies = remedies.into_iter().map(|(label, command)| (label, command, command_width));
    let others = incident_commands(found, &namespace).into_iter().map(|(label, command)| {
        // A line break must not fall within a name.
        let fits = |word: &str| label.len() + columns(word) + 4 <= width;
        let may_wrap = !command.contains(['"', '\'']) && command.split(' ').all(fits);
        (label, command + &address_flag, if may_wrap { width - 2 } else { usize::MAX })
    });
    for (label, command, command_width) in remedies.chain(others) {
        let start =
            if label == previous { " ".repeat(label.len() + 2) } else { format!("{label}: ") };
        // With backslashes, a copy of several lines is still one command.
        out +=
            &wrap_text(&start, &escape(&command), command_width).trim_end().replace('\n', " \\\n");
        out.push('\n');
        previous = label;
    }
    if out.is_empty() {
        return out;
    }
    let is_retried = |group: &StuckGroup| {
        group.cause == StuckCause::WorkerGone.name() && group.unretried_queue.is_empty()
    };
    if found.groups.iter().any(is_retried) {
        let text = "the task queue retries the attempts once their worker has missed two heartbeats, except last attempts";
        out += &wrap_text("Or wait: ", text, width);
    }
    if has_filter && !args.filters {
        out += &wrap_text("", "--filters prints the FILTER of each cause", width);
    }
    format!("\n{out}")
}

fn about(count: u64, is_estimate: bool) -> String {
    format!("{}{count}", if is_estimate { "about " } else { "" })
}

/// The columns that a text takes at most. Characters from the first wide one on count twice.
fn columns(text: &str) -> usize {
    text.chars().map(|c| 1 + usize::from(c >= '\u{1100}')).sum()
}

/// Fills lines after `start` with the text. Further lines begin below the text's first column.
fn wrap_text(start: &str, text: &str, width: usize) -> String {
    let room = width.saturating_sub(start.len());
    let (mut lines, mut line) = (Vec::new(), String::new());
    for word in text.split(' ') {
        if !line.is_empty() && columns(&line) + 1 + columns(word) > room {
            lines.push(std::mem::take(&mut line));
        }
        line.extend((!line.is_empty()).then_some(' '));
        for c in word.chars() {
            if columns(&line) + columns(c.encode_utf8(&mut [0; 4])) > room {
                lines.push(std::mem::take(&mut line));
            }
            line.push(c);
        }
    }
    lines.push(line);
    format!("{start}{}\n", lines.join(&format!("\n{}", " ".repeat(start.len()))))
}

/// A filter in lines. It breaks only outside its literals, so that a copy of it still works.
fn filter_lines(filter: &str, width: usize) -> String {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let words = filter.split(|c| {
        is_quoted ^= c == '\'' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        c == ' ' && !is_quoted
    });
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut().filter(|line| columns(line) + 1 + columns(word) <= width) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(format!("  {word}")),
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(message: &str, count: u64) -> StuckGroup {
        StuckGroup { message: message.into(), count, seconds: 4_270, ..StuckGroup::default() }
    }

    #[test]
    fn lost_task_and_lost_workers_have_a_command_for_one_activity() {
        let of = |cause: &str| StuckGroup { cause: cause.into(), ..group("", 1) };
        let targets = [RemedyCommands::for_workflow("shop", "order-7")];
        let found = remedies(&[of("task_lost"), of("loses_workers")], &targets);
        assert_eq!(
            found.into_iter().map(|(_, command)| command).collect::<Vec<_>>(),
            [
                "everspan activity pause -n shop -w order-7 --activity-id ACTIVITY",
                "temporal activity reset -n shop -w order-7 --activity-id ACTIVITY",
            ]
        );
    }

    #[test]
    fn stuck_causes_are_wrapped_to_terminal_width() {
        let groups = vec![
            group("pay fails: \u{1b}[2J the bank refused the card again", 212),
            group("No worker polls queue mail", 2),
            group("Shard 3 has no leader", 0),
        ];
        let delays = vec![group("All 2 workers are busy", 1)];
        let found = StuckExecutions { groups, others: 4, delays, ..StuckExecutions::default() };
        assert_eq!(
            format_causes(&found, "shop", false, Some(50)).lines().collect::<Vec<_>>(),
            [
                "STUCK  FOR         CAUSE",
                r"212    1 h 11 min  pay fails: \u{1b}[2J the bank",
                "                   refused the card again",
                "2      1 h 11 min  No worker polls queue mail",
                "?                  Shard 3 has no leader",
                "4                  Other causes",
                "Not stuck: All 2 workers are busy",
            ]
        );
        assert_eq!(
            format_causes(&StuckExecutions::default(), "shop", true, None),
            "Nothing is stuck in the namespace shop\n"
        );
        let cut = StuckExecutions { is_cut: true, ..StuckExecutions::default() };
        assert_eq!(format_causes(&cut, "shop", false, Some(100)), format!("{CUT}\n"));
    }

    #[test]
    fn wrapping_splits_long_words_but_not_filter_literals() {
        assert_eq!(wrap_text("> ", "東京東京東 ab", 8), "> 東京東\n  京東\n  ab\n");
        assert_eq!(filter_lines(r"A = 'x \' y' AND B", 12), "  A =\n  'x \\' y'\n  AND B\n");
    }
}
