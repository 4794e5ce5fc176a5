//! Measures the cost of a continuous backup: the same one-activity workflows with `backup.to` and without. The runs
//! alternate, because the load of a shared machine changes over time.

use std::{
    net::SocketAddr,
    num::{NonZeroU16, NonZeroU32},
    path::Path,
    process::Command,
    sync::mpsc::{self, RecvTimeoutError},
    time::{Duration, Instant},
};

use clap::Args;

use crate::{
    Result,
    load::{Load, Scenario},
    nodes::print_ratios,
    report::Report,
    server::{self, DataLocation, Server, binary, scratch, value},
};

/// Interval at which the age of the newest restore point is read.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for a backup or a standby to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(900);
const OBJECTS: &str = "everspan_backup_objects_total";
const BYTES: &str = "everspan_backup_written_bytes_total";

/// Options of `backup`.
#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// Number of pairs of runs for each number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Number of workflows in each run; a run should last several times `backup.interval_ms`
    #[arg(short, default_value_t = 60_000)]
    n: u64,
    /// Numbers of nodes
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    nodes: Vec<u16>,
    /// Starts in a second [default: as many as the server takes]
    #[arg(long)]
    rate: Option<NonZeroU32>,
    /// Time without calls after the last run with a backup, in which objects are counted
    #[arg(long, default_value_t = 30)]
    idle_seconds: u64,
    #[command(flatten)]
    server: server::Options,
}

/// The results of a run with a backup.
struct Backed {
    report: Report,
    /// Time from the end of the load until a restore point had all of it.
    tail: Duration,
    objects: f64,
    bytes: f64,
    age_s_max: f64,
}

impl Backup {
    pub(crate) async fn print(&self) -> Result {
        for &nodes in &self.nodes {
            let mut pairs = Vec::new();
            for round in 1..=self.rounds {
                let with = self.with_backup(nodes, round == self.rounds).await?;
                let without = self.without_backup(nodes, with.tail).await?;
                pairs.push((with, without));
            }
            println!(
                "\n[nodes: {nodes}] The middle of {} pairs, the least and the most:",
                self.rounds
            );
            let all = |what, figure: &dyn Fn(&Backed, &Report) -> f64| {
                print_ratios(
                    what,
                    pairs.iter().map(|(with, without)| figure(with, without)).collect(),
                );
            };
            let ratio = |what, figure: fn(&Report) -> f64| {
                all(what, &|with, without| figure(&with.report) / figure(without));
            };
            ratio("CPU of an echo, with a backup / without", Report::cpu_ms);
            ratio("p99 of a start, with / without", |report| report.calls.quantile_ms(0.99));
            ratio("p99 of a whole echo, with / without", |report| report.ends.quantile_ms(0.99));
            ratio("echoes a second, with / without", Report::per_second);
            let n = self.n as f64;
            all("bytes written to the store for an echo", &|with, _| with.bytes / n);
            all("objects written for 1,000 echoes", &|with, _| 1000.0 * with.objects / n);
            all("highest age of the newest moment, in seconds", &|with, _| with.age_s_max);
            println!();
        }
        Ok(())
    }

    async fn with_backup(&self, nodes: u16, idles: bool) -> Result<Backed> {
        let store = scratch(&self.server, DataLocation::Disk)?;
        let server = start_with_store(&self.server, nodes, "EVERSPAN_BACKUP_TO", store.path())?;
        await_restore_point(&self.server, &server).await?;
        let (objects, bytes) = (total(&server, OBJECTS)?, total(&server, BYTES)?);
        let (mut report, age_s_max) = self.echo(&server).await?;
        let ended = Instant::now();
        // The last echoes cost their share only when they are shipped.
        await_restore_point(&self.server, &server).await?;
        let tail = ended.elapsed();
        report.after = server.usage()?;
        println!("[nodes: {nodes}, backup] {report}");
        let (all_objects, all_bytes) = (total(&server, OBJECTS)?, total(&server, BYTES)?);
        if idles {
            tokio::time::sleep(Duration::from_secs(self.idle_seconds)).await;
            println!(
                "[nodes: {nodes}, backup] idle for {} s: {} objects, {} bytes",
                self.idle_seconds,
                total(&server, OBJECTS)? - all_objects,
                total(&server, BYTES)? - all_bytes,
            );
        }
        Ok(Backed {
            report,
            tail,
            objects: all_objects - objects,
            bytes: all_bytes - bytes,
            age_s_max,
        })
    }

    /// Counts the CPU time of `tail` after the load too, as the run with a backup does.
    async fn without_backup(&self, nodes: u16, tail: Duration) -> Result<Report> {
        let server =
            Server::start_nodes(&self.server, DataLocation::Disk, self.server.shards, nodes)?;
        let (mut report, _) = self.echo(&server).await?;
        tokio::time::sleep(tail).await;
        report.after = server.usage()?;
        println!("[nodes: {nodes}, none  ] {report}");
        Ok(report)
    }

    /// Runs the echoes. Also returns the highest age of the newest restore point, in seconds. Reading it costs the
    /// server time, so runs without a backup read it too.
    async fn echo(&self, server: &Server) -> Result<(Report, f64)> {
        let load = Load {
            n: self.n,
            starters: 64,
            pollers: 32,
            size: 100,
            rate: self.rate,
            // Otherwise the time of a whole echo measures only the backlog.
            unfinished_max: NonZeroU16::new(128),
            ..Load::of(Scenario::Echo)
        };
        let (running, end) = mpsc::channel::<()>();
        let nodes = server.http.clone();
        let sampler = tokio::task::spawn_blocking(move || {
            let age = |at: &SocketAddr| value(*at, "everspan_backup_age_seconds");
            let mut highest = 0.0;
            while end.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                highest = nodes.iter().map(age).fold(highest, f64::max);
            }
            highest
        });
        let report = load.run(server).await?;
        drop(running);
        if report.lost > 0 {
            return Err(format!("not all echoes ended: {report}").into());
        }
        Ok((report, sampler.await?))
    }
}

/// Starts nodes with a directory as the value of `variable`.
pub(crate) fn start_with_store(
    options: &server::Options,
    nodes: u16,
    variable: &str,
    store: &Path,
) -> Result<Server> {
    let store = std::path::absolute(store)?;
    let store = store.to_string_lossy();
    let settings = [(variable, &*store)];
    Server::start_nodes_with(options, DataLocation::Disk, options.shards, nodes, &settings)
}

/// Sum of a metric over all its labels and all nodes.
fn total(server: &Server, metric: &str) -> Result<f64> {
    let sample = |line: &str| line.strip_prefix(metric)?.rsplit(' ').next()?.parse::<f64>().ok();
    Ok(server.scrape()?.iter().flat_map(|text| text.lines()).filter_map(sample).sum())
}

/// Waits until a restore point has all that was acknowledged before this call.
pub(crate) async fn await_restore_point(options: &server::Options, server: &Server) -> Result {
    let since = Instant::now();
    await_status(options, server, |json, requested| {
        let age = json.split_once("\"age_ms\":").and_then(|(_, rest)| {
            rest.trim_start().split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
        });
        age.is_some_and(|ms| Duration::from_millis(ms) < requested - since)
    })
    .await
}

/// Waits until `everspan backup status` is healthy, and `holds` accepts its JSON and the time of the request.
pub(crate) async fn await_status(
    options: &server::Options,
    server: &Server,
    holds: impl Fn(&str, Instant) -> bool,
) -> Result {
    let mut command = Command::new(binary(options)?);
    command.args(["backup", "status", "--json", "--address", &server.grpc[0].to_string()]);
    let began = Instant::now();
    loop {
        let requested = Instant::now();
        let output = command.output()?;
        let json = String::from_utf8_lossy(&output.stdout);
        if output.status.success() && holds(&json, requested) {
            return Ok(());
        }
        if began.elapsed() > CATCH_UP_TIMEOUT {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(format!("not caught up after {CATCH_UP_TIMEOUT:?}: {json} {error}").into());
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
