//! `everspan top`: the heaviest users of the cluster in the last minute.

mod disk;

use std::{
    cmp::Reverse,
    io::{IsTerminal, stdout},
    time::Duration,
};

use clap::{Args, ValueEnum};
use everspan_admin_api::{GetClusterTrafficRequest, GetTrafficRequest, Traffic, TrafficRow};
use everspan_client::{
    connect::{Client, NodeArgs, connection_failure, user_message},
    output::say,
    terminal::{self, Overflow, TextTable},
};
use everspan_types::amount::rough_size;
use tonic::{Code, Status};

use crate::{namespace::NamespaceFlag, output::OutputFlags};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Moves the cursor to the top of the terminal, and erases the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

/// Flags of `everspan top`.
#[derive(Debug, Args)]
#[command(mut_arg("namespace", |flag| flag.help("Show only this namespace [default: all, or your own if you may not read all]")))]
pub(crate) struct TopArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    namespace: NamespaceFlag,
    /// Sort the rows by calls or by bytes
    #[arg(long, value_name = "COLUMN", default_value = "calls")]
    by: SortColumn,
    /// Most rows in each table, up to 50
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=50))]
    limit: u8,
    /// Print once, even in a terminal
    #[arg(long)]
    once: bool,
    /// Show what fills the disk instead: history by workflow type, and the largest runs. Reads every stored run
    #[arg(long, conflicts_with = "by")]
    disk: bool,
    #[command(flatten)]
    output: OutputFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SortColumn {
    Calls,
    Bytes,
}

/// Runs the command.
///
/// # Errors
/// The message for the user.
pub(crate) fn run(args: &TopArgs) -> Result<(), String> {
    args.node.run(command(args))
}

async fn command(args: &TopArgs) -> Result<(), String> {
    let mut client = args.node.connect(args.disk).await.map_err(|e| e.to_string())?;
    let mut namespace = args.namespace.flag_value();
    let traffic = match read(&mut client, namespace.as_deref()).await {
        Err(status) if status.code() == Code::PermissionDenied && namespace.is_none() => {
            namespace = Some(args.namespace.name());
            read(&mut client, namespace.as_deref()).await
        }
        traffic => traffic,
    };
    let mut traffic = traffic.map_err(explain)?;
    let namespace = namespace.as_deref();
    if args.disk {
        return disk::show(args, client, (namespace, &traffic.stored)).await;
    }
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    let refreshes = args.output.is_text() && !args.once && !is_dumb && stdout().is_terminal();
    let mut trouble = String::new();
    loop {
        keep_heaviest(&mut traffic, args.by, args.limit.into());
        let format = |traffic: &Traffic| format_traffic(traffic, namespace, terminal::width());
        if !refreshes {
            return args.output.show(&traffic, || format(&traffic));
        }
        let screen = fit_height(&traffic, args.limit.into(), terminal::height(), |traffic| {
            format(traffic) + &trouble
        });
        say(&format!("{CLEAR}{screen}"));
        tokio::time::sleep(REFRESH_INTERVAL).await;
        // An overloaded or restarting node must not end the command.
        match read(&mut client, namespace).await {
            Ok(newer) => (traffic, trouble) = (newer, String::new()),
            Err(status) => {
                // The connection has worked, so it needs no advice about TLS.
                let why = connection_failure(&status).unwrap_or_else(|| explain(status));
                trouble = format!("\nOut of date: {}\n", terminal::escape(&why));
            }
        }
    }
}

async fn read(client: &mut Client, namespace: Option<&str>) -> Result<Traffic, Status> {
    let response = match namespace.map(str::to_owned) {
        Some(namespace) => client.get_traffic(GetTrafficRequest { namespace }).await,
        None => client.get_cluster_traffic(GetClusterTrafficRequest {}).await,
    };
    response.map(tonic::Response::into_inner)
}

fn explain(status: Status) -> String {
    match status.code() {
        Code::Unimplemented => "this command needs an Everspan server newer than 0.7".into(),
        _ => user_message(status),
    }
}

fn keep_heaviest(traffic: &mut Traffic, by: SortColumn, limit: usize) {
    if by == SortColumn::Bytes {
        let Traffic { namespaces, workflow_types, workflows, clients, .. } = traffic;
        for rows in [namespaces, workflow_types, workflows, clients] {
            rows.sort_by_key(|row| Reverse(row.bytes));
        }
    }
    keep_first(traffic, limit);
}

/// Formats sorted traffic with as many rows per table as fit the terminal: at most `limit`, and at least one.
fn fit_height(
    traffic: &Traffic,
    mut limit: usize,
    height: Option<usize>,
    format: impl Fn(&Traffic) -> String,
) -> String {
    let mut shown = traffic.clone();
    loop {
        let text = format(&shown);
        // The cursor takes the last line.
        if limit == 1 || height.is_none_or(|height| text.lines().count() < height) {
            return text;
        }
        limit -= 1;
        keep_first(&mut shown, limit);
    }
}

fn keep_first(traffic: &mut Traffic, limit: usize) {
    let Traffic { namespaces, workflow_types, workflows, clients, stored, .. } = traffic;
    for rows in [namespaces, workflow_types, workflows, clients] {
        rows.truncate(limit);
    }
    stored.truncate(limit);
}

/// Lays out a table whose first `numbers` columns are aligned to the right. The others lose their middle if it is too
/// wide.
fn table(mut rows: Vec<Vec<String>>, numbers: usize, width: Option<usize>) -> String {
    for column in 0..numbers {
        let widest = rows.iter().map(|row| row[column].len()).max().unwrap_or(0).max(7);
        rows.iter_mut().for_each(|row| row[column] = format!("{:>widest$}", row[column]));
    }
    let overflow = |column| if column < numbers { Overflow::Keep } else { Overflow::CutMiddle };
    let columns: Vec<_> = (0..rows.first().map_or(0, Vec::len)).map(overflow).collect();
    TextTable::new(&columns, width).format(&rows)
}

fn format_traffic(traffic: &Traffic, namespace: Option<&str>, width: Option<usize>) -> String {
    let scope = namespace.map(|name| format!("the namespace {}", terminal::escape(name)));
    let scope = |otherwise: &str| scope.clone().unwrap_or_else(|| otherwise.to_owned());
    let mut out = match traffic.namespaces.is_empty() {
        true => format!("No traffic in {} in the last minute\n", scope("any namespace")),
        false => format!("Traffic in {} in the last minute\n", scope("all namespaces")),
    };
    for node in &traffic.missing_nodes {
        out += &format!("Not counted: node {node}, which does not respond\n");
    }
    let lists = [
        (&traffic.namespaces, "WRITTEN", None),
        (&traffic.workflow_types, "WRITTEN", Some("WORKFLOW TYPE")),
        (&traffic.workflows, "WRITTEN", Some("WORKFLOW ID")),
        (&traffic.clients, "SENT", Some("CLIENT")),
    ];
    for (rows, bytes, name) in lists.into_iter().filter(|(rows, ..)| !rows.is_empty()) {
        let has_namespace = namespace.is_none() || name.is_none();
        let line = |[calls, bytes, of, own]: [String; 4]| -> Vec<String> {
            [Some(calls), Some(bytes), has_namespace.then_some(of), name.map(|_| own)]
                .into_iter()
                .flatten()
                .collect()
        };
        let cells = |row: &TrafficRow| {
            line([
                row.calls.to_string(),
                rough_size(row.bytes),
                row.namespace.clone(),
                row.name.clone(),
            ])
        };
        let head = line(["CALLS", bytes, "NAMESPACE", name.unwrap_or("")].map(str::to_owned));
        out += "\n";
        out += &table([head].into_iter().chain(rows.iter().map(cells)).collect(), 2, width);
    }
    if !traffic.stored.is_empty() {
        let head = ["OPEN", "STORED", "NAMESPACE"].map(str::to_owned).to_vec();
        let rows = traffic.stored.iter().map(|history| {
            vec![
                history.open_executions.to_string(),
                rough_size(history.bytes),
                history.namespace.clone(),
            ]
        });
        out += "\nOpen executions and stored history (--disk shows more)\n";
        out += &table([head].into_iter().chain(rows).collect(), 2, width);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str, calls: u64, bytes: u64) -> TrafficRow {
        TrafficRow { namespace: "shop".into(), name: name.into(), calls, bytes }
    }

    #[test]
    fn tables_lose_their_last_rows_to_fit_a_short_terminal() {
        let rows: Vec<_> = (0..5).map(|n| row(&format!("order-{n}"), 9 - n, 1)).collect();
        let traffic = Traffic { workflows: rows.clone(), clients: rows, ..Traffic::default() };
        let lines = |height| {
            let text = fit_height(&traffic, 5, height, |shown| format_traffic(shown, None, None));
            text.lines().count()
        };
        assert_eq!([None, Some(16), Some(15), Some(3)].map(lines), [15, 15, 13, 7]);
    }

    #[test]
    fn traffic_is_sorted_cut_and_escaped_and_names_the_missing_nodes() {
        let mut traffic = Traffic {
            namespaces: vec![row("", 12_000, 9_500_000)],
            workflows: vec![row("meter", 9_000, 1_000), row("big\u{1b}[2J", 3, 9_000_000)],
            missing_nodes: vec![3],
            ..Traffic::default()
        };
        keep_heaviest(&mut traffic, SortColumn::Bytes, 1);
        assert_eq!(
            format_traffic(&traffic, Some("shop"), None).lines().collect::<Vec<_>>(),
            [
                "Traffic in the namespace shop in the last minute",
                "Not counted: node 3, which does not respond",
                "",
                "  CALLS  WRITTEN  NAMESPACE",
                "  12000   9.5 MB  shop",
                "",
                "  CALLS  WRITTEN  WORKFLOW ID",
                r"      3   9.0 MB  big\u{1b}[2J",
            ]
        );
    }
}
