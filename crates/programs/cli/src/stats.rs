//! `everspan stats`: starts, failures and durations by workflow and activity type.

use std::time::Duration;

use clap::Args;
use everspan_admin_api::{
    GetStatisticsRequest, Statistics, TypeStatistics,
    statistics::{change_text, percent_text, points_text},
};
use everspan_client::{
    connect::{NodeArgs, user_message},
    terminal::{self, Overflow, TextTable},
};
use everspan_types::duration::{self, rough};
use prost_types::Timestamp;
use tonic::Code;

use crate::{namespace::NamespaceFlag, output::OutputFlags};

/// Flags of `everspan stats`.
#[derive(Debug, Args)]
pub(crate) struct StatsArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    namespace: NamespaceFlag,
    /// Length of the period, from 10m to 397d
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = duration::flag)]
    since: Duration,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
///
/// # Errors
/// The message for the user.
pub(crate) fn run(args: &StatsArgs) -> Result<(), String> {
    let namespace = args.namespace.name();
    args.node.run(async {
        let mut client = args.node.connect(false).await.map_err(|e| e.to_string())?;
        let (namespace, period_seconds) = (namespace.clone(), args.since.as_secs());
        let request = GetStatisticsRequest { namespace, period_seconds, step_seconds: 0 };
        let response = client.get_statistics(request.clone()).await;
        let found = response.map_err(|status| match status.code() {
            Code::Unimplemented => "this command needs an Everspan server newer than 0.7".into(),
            _ => user_message(status),
        })?;
        let found = found.into_inner();
        args.output
            .show(&found, || format_statistics(&found, &request.namespace, terminal::width()))
    })
}

fn seconds_text(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".into(),
        Some(seconds @ ..1.0) => format!("{:.0} ms", seconds * 1_000.0),
        Some(seconds @ ..10.0) => format!("{seconds:.1} s"),
        Some(seconds) => rough(Duration::try_from_secs_f64(seconds).unwrap_or_default()),
    }
}

fn cells(row: &TypeStatistics) -> Vec<String> {
    let figures = row.figures();
    let with = |text: String, change: Option<String>| match change {
        Some(change) => format!("{text} ({change})"),
        None => text,
    };
    let share = figures.failed_percent().map_or("-".into(), percent_text);
    vec![
        row.name.clone(),
        row.open.map_or("?".into(), |open| open.to_string()),
        with(figures.started.to_string(), row.starts_change.and_then(change_text)),
        figures.retried.to_string(),
        figures.failed.to_string(),
        with(share, row.failed_points_change().and_then(points_text)),
        with(seconds_text(figures.p95_seconds), row.p95_change().and_then(change_text)),
        seconds_text(figures.wait_p95_seconds),
    ]
}

fn table(title: &str, rows: &[TypeStatistics], has_open: bool, width: Option<usize>) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let head = [title, "OPEN", "STARTS", "RETRIES", "FAILED", "SHARE", "P95", "QUEUE P95"];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    lines.extend(rows.iter().map(cells));
    if !has_open {
        lines.iter_mut().for_each(|line| drop(line.remove(1)));
    }
    let mut columns = vec![Overflow::Keep; lines[0].len()];
    columns[0] = Overflow::CutMiddle;
    format!("\n{}", TextTable::new(&columns, width).format(&lines))
}

fn format_statistics(found: &Statistics, namespace: &str, width: Option<usize>) -> String {
    let Statistics { start_time, counted_since, workflow_types, activity_types, new_failures } =
        found;
    let seconds = |text: &str| text.parse().ok().map(|time: Timestamp| time.seconds);
    let mut out = format!("Namespace {} since {start_time}\n", terminal::escape(namespace));
    if seconds(counted_since) > seconds(start_time) {
        out += &format!("Counting began at {counted_since}\n");
    }
    if workflow_types.is_empty() && activity_types.is_empty() {
        return out + "No workflow or activity ran\n";
    }
    out += &table("WORKFLOW TYPE", workflow_types, true, width);
    out += &table("ACTIVITY TYPE", activity_types, false, width);
    if !new_failures.is_empty() {
        out += "\nNew causes of failure\n";
    }
    for failure in new_failures {
        let sentence = format!("{}{}", failure.workflow_type, failure.words());
        out += &format!("{:>7}  {}\n", failure.runs, terminal::escape(&sentence));
    }
    if workflow_types.iter().any(|row| row.open.is_none()) {
        out += "\nOpen runs are unknown, because a shard did not respond\n";
    }
    if workflow_types.iter().chain(activity_types).any(|row| row.previous.is_some()) {
        out += "\nIn parentheses: the change against the period before\n";
    }
    out
}

#[cfg(test)]
mod tests {
    use everspan_admin_api::TypeFigures;

    use super::*;

    #[test]
    fn row_shows_each_figure_with_its_change_against_the_period_before() {
        let figures = |failed, p95| TypeFigures {
            started: 200,
            completed: 200 - failed,
            failed,
            p95_seconds: Some(p95),
            ..TypeFigures::default()
        };
        let row = TypeStatistics {
            name: "Order".into(),
            open: Some(3),
            period: Some(figures(82, 3.0)),
            previous: Some(figures(2, 1.0)),
            starts_change: Some(0.02),
            intervals: Vec::new(),
        };
        let expected = ["Order", "3", "200", "0", "82", "41% (+40 pt)", "3.0 s (×3.0)", "-"];
        assert_eq!(cells(&row), expected);
    }
}
