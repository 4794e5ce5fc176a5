//! Measures how work grows with nodes: the same one-activity workflows on clusters of several sizes, and what their
//! nodes send while idle. The sizes alternate, because the load of a shared machine changes over time.

use std::{
    num::NonZeroU32,
    time::{Duration, Instant},
};

use clap::Args;

use crate::{
    Result,
    load::{Load, Scenario},
    server::{self, DataLocation, Server},
};

/// Time after the start in which shards fall asleep, and unused connections close.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// Options of `scale`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("shards", |shards| shards.default_value("18")))]
pub(crate) struct Scale {
    /// Sizes of the clusters; ratios are relative to the first
    #[arg(long, value_delimiter = ',', default_value = "3,5,9", value_parser = clap::value_parser!(u16).range(2..=100))]
    nodes: Vec<u16>,
    /// Number of runs of each size
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Number of workflows in each run
    #[arg(short, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..))]
    n: u64,
    /// Starts a second for each node, so that all sizes are equally busy [default: no limit]
    #[arg(long)]
    rate_per_node: Option<NonZeroU32>,
    /// Length of the idle time, in seconds; 0: do not measure it
    #[arg(long, default_value_t = 15)]
    idle_seconds: u64,
    #[command(flatten)]
    server: server::Options,
}

/// The figures of one run, with their names.
type Figures = Vec<(String, f64)>;

/// What all nodes together have used and sent so far.
fn totals(server: &Server) -> Result<[(&'static str, f64); 9]> {
    let pages = server.scrape()?;
    let sum = |prefix: &str| -> f64 {
        let lines = pages.iter().flat_map(|page| page.lines());
        let series = lines.filter(|line| line.starts_with(prefix));
        series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    };
    let requests = |topic| 2.0 * sum(&format!("everspan_peer_requests_total{{topic=\"{topic}\"}}"));
    let log = sum("everspan_log_sent_messages_total");
    Ok([
        ("ms of processor time", server.usage()?.cpu_s * 1e3),
        ("messages", log + 2.0 * sum("everspan_peer_requests_total")),
        ("  of the log", log),
        ("  with shards", requests("shards")),
        ("  with brokers", requests("brokers")),
        ("  heartbeats", requests("heartbeat")),
        ("writes to other nodes", sum("everspan_peer_writes_total")),
        ("bytes to other nodes", sum("everspan_peer_sent_bytes_total")),
        ("fsyncs", sum("everspan_log_write_seconds_count")),
    ])
}

fn growth(what: &str, before: &[(&str, f64)], after: &[(&str, f64)], count: f64) -> Figures {
    let pairs = before.iter().zip(after);
    pairs.map(|((name, from), (_, to))| (format!("{what}: {name}"), (to - from) / count)).collect()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    f64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2])
}

impl Scale {
    async fn measure(&self, nodes: u16) -> Result<Figures> {
        let server =
            Server::start_nodes(&self.server, DataLocation::Disk, self.server.shards, nodes)?;
        let mut idle = Figures::new();
        if self.idle_seconds > 0 {
            tokio::time::sleep(SETTLE_TIME).await;
            let (before, began) = (totals(&server)?, Instant::now());
            tokio::time::sleep(Duration::from_secs(self.idle_seconds)).await;
            let node_seconds = began.elapsed().as_secs_f64() * f64::from(nodes);
            idle = growth("idle node, a second", &before, &totals(&server)?, node_seconds);
        }
        // The defaults of `echo`.
        let load =
            Load { n: self.n, starters: 64, pollers: 32, size: 100, ..Load::of(Scenario::Echo) };
        let rate = self.rate_per_node.zip(NonZeroU32::new(nodes.into()));
        let rate = rate.map(|(rate, nodes)| rate.saturating_mul(nodes));
        let before = totals(&server)?;
        let report = Load { rate, is_spread: true, insists: true, ..load }.run(&server).await?;
        println!("[nodes: {nodes}] {report}");
        if report.done < self.n {
            return Err(format!("only {} of {} workflows have ended", report.done, self.n).into());
        }
        Ok([growth("echo", &before, &totals(&server)?, report.done as f64), idle].concat())
    }

    pub(crate) async fn print(&self) -> Result {
        let mut rounds: Vec<Vec<Figures>> = Vec::new();
        for _ in 0..self.rounds {
            let mut round = Vec::new();
            for nodes in &self.nodes {
                round.push(self.measure(*nodes).await?);
            }
            rounds.push(round);
        }
        println!("\nMedians of {} rounds, with the ratio to {} nodes:", self.rounds, self.nodes[0]);
        let heads: Vec<String> = self.nodes.iter().map(|n| format!("{n:>12} nodes")).collect();
        println!("{:44}{}", "", heads.concat());
        for (row, (name, _)) in rounds[0][0].iter().enumerate() {
            let cell = |size: usize| {
                let values = rounds.iter().map(|round| round[size][row].1);
                let firsts = rounds.iter().map(|round| round[0][row].1);
                let ratio =
                    median(values.clone().zip(firsts).map(|(v, first)| v / first).collect());
                let ratio = if ratio.is_finite() { format!("({ratio:.2})") } else { String::new() };
                format!("{:>11.2}{ratio:>7}", median(values.collect()))
            };
            let cells: Vec<String> = (0..self.nodes.len()).map(cell).collect();
            println!("{name:44}{}", cells.concat());
        }
        Ok(())
    }
}
