//! `everspan stuck`: the executions that wait for somebody, and why.

use std::process::ExitCode;

use clap::Args;
use everspan_admin_api::{ListStuckRequest, StuckExecutions, StuckGroup};

use everspan_client::connect::NodeArgs;
use everspan_client::connect::{self, user_message};
use everspan_client::output::{cells, say, table};

/// Exit code if something is stuck, or may be. 1 stands for a failed command, and 2 for wrong flags.
const STUCK: u8 = 3;
/// Ends an answer that a bound has cut.
const CUT: &str =
    "More may be stuck: the namespace has more queues or causes than the server looks at\n";

/// Flags of `everspan stuck`.
#[derive(Debug, Args)]
pub(crate) struct StuckArgs {
    /// Which node to ask.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Name of the namespace
    #[arg(long, value_name = "NAME", default_value = "default", env = "TEMPORAL_NAMESPACE")]
    pub(crate) namespace: String,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Runs the command.
///
/// # Errors
/// The message for the user.
pub(crate) fn run(args: &StuckArgs) -> Result<ExitCode, String> {
    connect::run(command(args))
}

async fn command(args: &StuckArgs) -> Result<ExitCode, String> {
    let mut client = args.node.connect(false).await.map_err(|e| e.to_string())?;
    let request = ListStuckRequest { namespace: args.namespace.clone() };
    let found = client.list_stuck(request).await.map_err(user_message)?.into_inner();
    if args.json {
        say(&(serde_json::to_string_pretty(&found).map_err(|e| e.to_string())? + "\n"));
    } else {
        say(&listed(&found));
    }
    let is_fine = found.groups.is_empty() && !found.is_cut;
    Ok(if is_fine { ExitCode::SUCCESS } else { ExitCode::from(STUCK) })
}

/// One line for each cause.
fn listed(found: &StuckExecutions) -> String {
    if found.groups.is_empty() {
        return if found.is_cut { CUT } else { "Nothing is stuck\n" }.into();
    }
    let mut rows = vec![cells(["EXECUTIONS", "SINCE", "CAUSE", "FILTER"])];
    rows.extend(found.groups.iter().map(|group| {
        let count = if group.count == 0 { "?".into() } else { group.count.to_string() };
        // Whole seconds.
        let since = group.since.get(..19).map(|since| format!("{since}Z")).unwrap_or_default();
        cells([&count, &since, &sentence(group), &group.filter])
    }));
    if found.others > 0 {
        rows.push(cells([&found.others.to_string(), "", "Other causes"]));
    }
    table(&rows) + if found.is_cut { CUT } else { "" }
}

fn sentence(group: &StuckGroup) -> String {
    let StuckGroup { cause, subject, detail, .. } = group;
    let why = if detail.is_empty() { String::new() } else { format!(": {detail}") };
    match cause.as_str() {
        "no_worker" => format!("No worker polls queue {subject}"),
        "activity_fails" => format!("{subject} fails{why}"),
        "code_fails" => format!("Workflow code of {subject} fails{why}"),
        "no_leader" => format!("Shard {subject} has no leader"),
        // A newer node may know more causes.
        other => format!("{other} {subject}{why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_a_line() {
        let group = |cause: &str, detail: &str, count| StuckGroup {
            cause: cause.into(),
            subject: "mail".into(),
            detail: detail.into(),
            count,
            since: if count > 0 { "2026-12-22T09:12:04.5Z".into() } else { String::new() },
            filter: "f".into(),
        };
        let groups = vec![
            group("no_worker", "", 212),
            group("activity_fails", "connection refused", 61),
            group("code_fails", "", 13),
            group("no_leader", "", 0),
        ];
        let text = listed(&StuckExecutions { groups, others: 4, is_cut: false });
        let lines: Vec<&str> = text.lines().skip(1).collect();
        assert_eq!(
            lines,
            [
                "212         2026-12-22T09:12:04Z  No worker polls queue mail      f",
                "61          2026-12-22T09:12:04Z  mail fails: connection refused  f",
                "13          2026-12-22T09:12:04Z  Workflow code of mail fails     f",
                "?                                 Shard mail has no leader        f",
                "4                                 Other causes",
            ]
        );
        assert_eq!(listed(&StuckExecutions::default()), "Nothing is stuck\n");
        assert_eq!(listed(&StuckExecutions { is_cut: true, ..StuckExecutions::default() }), CUT);
    }
}
